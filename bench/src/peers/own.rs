//! Quicraft under test: two transports and one link, using only the public API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use quicraft_certs::NodeId;
use quicraft_transport::link::{CallLane, Peer, Request, SnapshotStreamBody};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{GroupId, Refusal, RefusalCode, Registration, Transport, TransportConfig};
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::nodes::{Nodes, SERVER};
use super::{CALL_LIMIT, Caller, REPLY, arrived};
use crate::Failure;

const GROUP: GroupId = GroupId::new(1);
/// The group used by every second caller, because one group may not use a link's entire call limit.
const OTHER_GROUP: GroupId = GroupId::new(2);

/// The receiver's read size, in bytes.
const READ_BYTES: usize = 256 * 1024;

/// A service that responds immediately and discards the data it receives.
struct Responder;

impl Service for Responder {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Ok(REPLY)))
    }

    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        Ok(requests.map(|_| Ok(REPLY)).boxed())
    }

    fn snapshot_stream(
        &self,
        _: CallContext,
        _: Bytes,
        mut body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(async move {
            let (mut received, mut buffer) = (0_u64, vec![0; READ_BYTES]);
            loop {
                match body.read(&mut buffer).await {
                    Ok(0) => return Ok(Bytes::copy_from_slice(&received.to_be_bytes())),
                    Ok(read) => received += read as u64,
                    Err(error) => {
                        return Err(Refusal::new(RefusalCode::Corrupt, error.to_string()));
                    }
                }
            }
        })
    }
}

/// A link between the two nodes. Dropping this closes it.
pub(crate) struct Quicraft {
    client: Transport,
    _server: Transport,
    _serving: [Registration; 2],
}

impl Quicraft {
    pub(crate) async fn start(nodes: &Nodes, config: TransportConfig) -> Result<Self, Failure> {
        let [client, server] = nodes.link(config).await?;
        let serving = [
            server.register(GROUP, Arc::new(Responder))?,
            server.register(OTHER_GROUP, Arc::new(Responder))?,
        ];
        Ok(Self {
            client,
            _server: server,
            _serving: serving,
        })
    }

    /// Returns a caller that uses `lane`.
    pub(crate) fn caller(&self, lane: CallLane) -> Result<OwnCaller, Failure> {
        let peer = self.client.peer(NodeId::new(SERVER)?);
        let group = GROUP;
        Ok(OwnCaller { peer, lane, group })
    }
}

#[derive(Clone)]
pub(crate) struct OwnCaller {
    peer: Peer,
    lane: CallLane,
    group: GroupId,
}

impl Caller for OwnCaller {
    fn numbered(&self, number: usize) -> Self {
        let group = [GROUP, OTHER_GROUP][number % 2];
        Self {
            group,
            ..self.clone()
        }
    }

    async fn call(&mut self, request: Bytes) -> Result<Bytes, Failure> {
        let request = Request::new(self.group, 0, request);
        let deadline = Instant::now() + CALL_LIMIT;
        Ok(self.peer.call(self.lane, request, deadline).await?)
    }
}

impl OwnCaller {
    /// Sends `count` chunks as a raw snapshot, and waits until the other end has received them all.
    pub(crate) async fn bulk(&self, chunk: Bytes, count: u64) -> Result<(), Failure> {
        let request = Request::new(GROUP, 0, Bytes::new());
        let bytes = chunk.len() as u64 * count;
        let chunks = stream::iter((0..count).map(|_| Ok(chunk.clone())));
        let reported = self
            .peer
            .snapshot_chunks(request, bytes, chunks, CALL_LIMIT);
        arrived(bytes, &reported.await?)
    }

    /// Sends batches on one append stream until `stop` is set, then waits for all responses.
    /// Returns the number of bytes acknowledged.
    pub(crate) async fn append(&self, batch: Bytes, stop: Arc<AtomicBool>) -> Result<u64, Failure> {
        let (mut sender, mut receiver) = self.peer.append_stream(GROUP, 0, CALL_LIMIT);
        let size = batch.len() as u64;
        let sending = async move {
            // Send at least one batch so that the rate is defined.
            sender.send(batch.clone()).await?;
            while !stop.load(Ordering::Relaxed) {
                sender.send(batch.clone()).await?;
            }
            // Dropping the sender ends the stream after the batches in flight.
            Ok::<_, Failure>(())
        };
        let receiving = async {
            let mut received = 0;
            while let Some(response) = receiver.next().await {
                response?;
                received += size;
            }
            Ok(received)
        };
        let ((), received) = tokio::try_join!(sending, receiving)?;
        Ok(received)
    }
}
