//! An application service that shares its links with Raft.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use quicraft_transport::link::{Peer, Request, SnapshotStreamBody};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{CallError, GroupId, Refusal, RefusalCode};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, sleep_until};

use crate::lock;

/// The group ID under which tests register the sink. No Raft group uses it.
pub const ECHO: GroupId = GroupId::new(9_000);

/// The append stream method that stores each request and responds with its length.
pub const STORE: u16 = 1;

/// The number of bytes read from a transfer at a time.
const CHUNK: usize = 64 * 1024;

/// The longest wake-up delay that the rate limiter compensates for.
const LATE_MAX: Duration = Duration::from_millis(100);

/// Sends `bytes` zeros to `group` as a snapshot, without buffering them, and returns the response.
pub async fn send_zeros(
    to: Peer,
    group: GroupId,
    bytes: u64,
    stall_limit: Duration,
) -> Result<Bytes, CallError> {
    let request = Request::new(group, 0, Bytes::new());
    let zeros = tokio::io::repeat(0).take(bytes);
    to.snapshot_stream(request, bytes, zeros, stall_limit).await
}

/// A service that echoes calls and append streams, and counts how often it receives each call body.
///
/// A call's method number is its response delay in milliseconds. Transfers and [`STORE`] streams
/// share one rate limit. Clones share the same sink, so a test can register one and inspect
/// another.
#[derive(Debug, Clone)]
pub struct Sink {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    bytes_per_second: u64,
    next: Mutex<Option<Instant>>,
    given: Mutex<HashMap<Bytes, u32>>,
}

impl Sink {
    /// Creates a sink that consumes transfers at this rate.
    pub fn new(bytes_per_second: u64) -> Self {
        let shared = Shared {
            bytes_per_second,
            next: Mutex::default(),
            given: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns the number of calls received with this body.
    pub fn given(&self, body: &Bytes) -> u32 {
        let given = lock(&self.shared.given);
        given.get(body).copied().unwrap_or(0)
    }

    /// Returns when the next chunk of `bytes` may be read.
    fn turn(&self, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut next = lock(&self.shared.next);
        // Compensate for late wake-ups, or the rate would depend on the test machine.
        let start = next.unwrap_or(now).max(now - LATE_MAX);
        let seconds = bytes as f64 / self.shared.bytes_per_second as f64;
        *next = Some(start + Duration::from_secs_f64(seconds));
        start
    }
}

impl Service for Sink {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let mut given = lock(&self.shared.given);
        *given.entry(body.clone()).or_default() += 1;
        drop(given);
        async move {
            if context.method > 0 {
                sleep(Duration::from_millis(context.method.into())).await;
            }
            Ok(body)
        }
        .boxed()
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        if context.method != STORE {
            return Ok(requests.map(Ok).boxed());
        }
        let sink = self.clone();
        let stored = requests.then(move |body| {
            let sink = sink.clone();
            async move {
                for chunk in body.chunks(CHUNK) {
                    sleep_until(sink.turn(chunk.len())).await;
                }
                Ok((body.len() as u64).to_be_bytes().to_vec().into())
            }
        });
        Ok(stored.boxed())
    }

    fn snapshot_stream(
        &self,
        _: CallContext,
        _: Bytes,
        mut body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let sink = self.clone();
        async move {
            let mut buffer = vec![0; CHUNK];
            let mut taken = 0_u64;
            loop {
                match body.read(&mut buffer).await {
                    Ok(0) => return Ok(taken.to_be_bytes().to_vec().into()),
                    Ok(read) => {
                        taken += read as u64;
                        sleep_until(sink.turn(read)).await;
                    }
                    Err(error) => {
                        return Err(Refusal::new(RefusalCode::Corrupt, error.to_string()));
                    }
                }
            }
        }
        .boxed()
    }
}
