//! Sends echo calls to every other node at a steady rate.
//!
//! The fault-injection tests use these calls to simulate application traffic that shares the links
//! with Raft. A call succeeds only if the response is identical to the request.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_identity::NodeId;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{
    AlreadyRegistered, CallError, GroupId, Refusal, Registration, TransportHandle,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::lock::lock;
use super::process::one_line;
use super::status::{CallStatus, millis};

/// The group ID under which the echo service is registered. It is the third-highest ID, because
/// Raft group IDs count up from 0 and Quicraft reserves the two highest IDs.
const ECHO: GroupId = GroupId::new(u64::MAX - 2);

/// The timeout of an echo call.
///
/// The timeout is long so that a slow call is not counted as failed. Slow calls still show up as
/// the highest latency in the node's status, and a call fails immediately if its link closes.
const DEADLINE: Duration = Duration::from_secs(30);

/// The maximum number of echo calls in flight. Further calls are counted as failed, so that an
/// unresponsive peer cannot exhaust this node's memory.
const IN_FLIGHT: usize = 1024;

/// The reason why an echo call has failed.
#[derive(Debug, thiserror::Error)]
enum EchoError {
    #[error("{IN_FLIGHT} calls are in flight")]
    TooManyInFlight,
    #[error("the {bytes}-byte response differs from the request")]
    WrongResponse { bytes: usize },
    #[error(transparent)]
    Call(CallError),
}

/// Counts the successful and failed echo calls.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    answered: AtomicU64,
    failed: AtomicU64,
    slowest_ms: AtomicU64,
    last_failure: Mutex<Option<String>>,
}

impl Counters {
    pub(super) fn status(&self) -> CallStatus {
        CallStatus {
            answered: self.answered.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            slowest_ms: self.slowest_ms.load(Ordering::Relaxed),
            last_failure: lock(&self.last_failure).clone(),
        }
    }

    fn record(&self, result: Result<Duration, EchoError>) {
        match result {
            Ok(took) => {
                self.slowest_ms.fetch_max(millis(took), Ordering::Relaxed);
                self.answered.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                *lock(&self.last_failure) = Some(one_line(&error));
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// This node's echo client and server. Dropping the value stops both.
#[derive(Debug)]
pub(super) struct Calls {
    counters: Arc<Counters>,
    _serving: Registration,
    _calling: JoinSet<()>,
}

impl Calls {
    /// Serves echo calls, and makes `per_second` calls per second to `peers` in round-robin order.
    /// Returns `None` and starts nothing if `per_second` is 0.
    ///
    /// # Errors
    ///
    /// Returns [`AlreadyRegistered`] if another service is registered under the echo group ID.
    pub(super) fn start(
        transport: &TransportHandle,
        per_second: u64,
        peers: impl Iterator<Item = u64>,
    ) -> Result<Option<Self>, AlreadyRegistered> {
        if per_second == 0 {
            return Ok(None);
        }
        let peers = peers
            .filter_map(|peer| NodeId::new(peer).ok())
            .map(|peer| transport.peer(peer))
            .collect();
        let counters = Arc::new(Counters::default());
        let serving = transport.register(ECHO, Arc::new(Echo))?;
        let mut calling = JoinSet::new();
        calling.spawn(call_all(peers, per_second, Arc::clone(&counters)));
        Ok(Some(Self {
            counters,
            _serving: serving,
            _calling: calling,
        }))
    }

    pub(super) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }
}

/// Sends `per_second` echo calls per second until the task is aborted. The calls rotate through the
/// peers, and alternate between the control lane and the call lane. After a delay, the missed calls
/// are sent in a burst.
async fn call_all(peers: Vec<Peer>, per_second: u64, counters: Arc<Counters>) {
    let per_second = u32::try_from(per_second).unwrap_or(u32::MAX);
    let mut ticks = interval(Duration::from_secs(1) / per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let turns = peers
        .iter()
        .flat_map(|peer| [(peer, CallLane::Control), (peer, CallLane::Call)]);
    let mut calls = JoinSet::new();
    for (number, (peer, lane)) in (0_u64..).zip(turns.cycle()) {
        ticks.tick().await;
        // Remove the finished calls, so that only those in flight are counted.
        while calls.try_join_next().is_some() {}
        if calls.len() >= IN_FLIGHT {
            counters.record(Err(EchoError::TooManyInFlight));
            continue;
        }
        let peer = peer.clone();
        let counters = Arc::clone(&counters);
        calls.spawn(async move { counters.record(call(&peer, lane, number).await) });
    }
}

async fn call(peer: &Peer, lane: CallLane, number: u64) -> Result<Duration, EchoError> {
    let started = Instant::now();
    let body = Bytes::copy_from_slice(&number.to_le_bytes());
    // The echo service has only one method.
    let method = 0;
    let request = Request::new(ECHO, method, body.clone());
    match peer.call(lane, request, started + DEADLINE).await {
        Ok(response) if response == body => Ok(started.elapsed()),
        Ok(response) => Err(EchoError::WrongResponse {
            bytes: response.len(),
        }),
        Err(error) => Err(EchoError::Call(error)),
    }
}

/// A service that responds with the request's body.
struct Echo;

impl Service for Echo {
    fn call(&self, _: CallContext, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        std::future::ready(Ok(body)).boxed()
    }
}
