//! Serves the requests that peers send to a group. Raft RPCs are passed to the transport's Raft
//! service, and the manager's own requests to the [`RequestHandler`].
//!
//! Both kinds of request share one service, and are distinguished by method number. A node without
//! the group therefore refuses both kinds with the same code, and a group can be unregistered in
//! one step.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftTypeConfig, ReadPolicy};
use quicraft_transport::internal::RaftService;
use quicraft_transport::internal::raft_limits::APPEND_COMMIT_WINDOW;
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::openraft_010::SnapshotIo;
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{Refusal, RefusalCode};
use tokio::sync::Semaphore;

use super::LocalRaft;
use super::handler::{RequestHandler, policy_of};
use crate::ClusterNode;
use crate::requests::forward::batch::Commands;
use crate::requests::forward::method;

/// The service through which peers reach one group on this node.
pub(super) struct GroupService<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    handler: Arc<RequestHandler<C, SM>>,
    protocol: Box<dyn Service>,
    /// Calls [`RaftService::expedite_commits`].
    expedite_commits: Box<dyn Fn(Duration) + Send + Sync>,
    /// Limits the number of in-flight requests from peers. The local application has a separate
    /// limit, so that neither side can starve the other.
    requests: Arc<Semaphore>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> GroupService<C, SM> {
    pub(super) fn new<S>(
        raft: &Arc<LocalRaft<C, SM>>,
        handler: Arc<RequestHandler<C, SM>>,
        snapshots: S,
    ) -> Self
    where
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        let origin = &raft.origin;
        let ids = raft.ids.clone();
        let protocol =
            RaftService::unchecked(&origin.handle, origin.id, Raft::clone(raft), snapshots, ids)
                .guarded(Arc::clone(raft) as _)
                .with_batched_writes();
        Self {
            protocol: Box::new(protocol.clone()),
            expedite_commits: Box::new(move |within| protocol.expedite_commits(within)),
            requests: Arc::new(Semaphore::new(origin.config.requests_max)),
            handler,
        }
    }
}

impl<C, SM> Service for GroupService<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        if context.method < method::FIRST {
            return self.protocol.call(context, body);
        }
        if context.method == method::READ_POINT {
            (self.expedite_commits)(commit_delay_for_read(&body));
        }

        let requests = match context.method {
            method::PROPOSE_MANY => Commands::count(&body),
            _ => 1,
        };
        let admitted = Arc::clone(&self.requests).try_acquire_many_owned(requests);
        let handler = Arc::clone(&self.handler);
        async move {
            let Ok(_permit) = admitted else {
                let text = "too many forwarded requests for the group";
                return Err(Refusal::new(RefusalCode::Busy, text));
            };
            let from = context.from.node().get();
            handler
                .handle(context.method, from, body, context.deadline)
                .await
        }
        .boxed()
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        self.protocol.append_stream(context, requests)
    }

    fn snapshot_stream(
        &self,
        context: CallContext,
        head: Bytes,
        body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.protocol.snapshot_stream(context, head, body)
    }
}

/// Returns how long a commit update may wait after a peer has asked for a read point with
/// `request`.
///
/// The heartbeat that confirms a read also carries the commit index, unless the peer lags behind. A
/// short wait then often saves the update. A lease read needs no heartbeat.
fn commit_delay_for_read(request: &[u8]) -> Duration {
    match policy_of(request) {
        Ok(ReadPolicy::LeaseRead) => Duration::ZERO,
        Ok(ReadPolicy::ReadIndex) | Err(_) => APPEND_COMMIT_WINDOW,
    }
}
