//! A type-erased interface to the `meta` group.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use tokio::time::Instant;

use crate::data::meta::{ClusterNode, MetaCommand, MetaReply};
use crate::group::Group;
use crate::{GroupOperations, NodeAt, RequestError, RequestOptions};

/// This node's replica of the `meta` group.
pub(crate) trait MetaGroup: GroupOperations {
    /// Proposes a command to the current leader, and returns the command's log index and the reply.
    /// All meta commands are idempotent.
    fn record(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(u64, MetaReply), RequestError>>;
    /// Waits until the local meta state includes every write that was acknowledged before this
    /// call.
    fn read(&self, deadline: Instant) -> BoxFuture<'_, Result<u64, RequestError>>;
    /// Waits until the entry at `index` is applied locally.
    fn applied(&self, index: u64) -> BoxFuture<'_, ()>;
    /// Returns the ID of the leader, if this node knows it.
    ///
    /// The value is already up to date when [`GroupOperations::moves`] reports a change. In
    /// contrast, [`GroupOperations::status`] uses metrics that openraft publishes slightly later.
    fn leader(&self) -> Option<u64>;
    /// Returns the voters and learners in the latest membership of the local log.
    fn logged_members(&self) -> BoxFuture<'_, Vec<u64>>;
}

impl<C, SM> MetaGroup for Group<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    C::D: Clone + From<MetaCommand>,
    C::R: TryInto<MetaReply>,
    SM: RaftStateMachine<C>,
{
    fn record(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(u64, MetaReply), RequestError>> {
        async move {
            let options = RequestOptions::until(deadline).idempotent();
            let proposed = self.propose(command.into(), options).await?;
            let reply = proposed
                .response
                .try_into()
                .map_err(|_| RequestError::Failed {
                    group: self.name().clone(),
                    asked: NodeAt {
                        node: proposed.leader,
                        address: None,
                    },
                    reason: "the state machine did not return a MetaReply for a MetaCommand"
                        .to_owned(),
                })?;
            Ok((proposed.log_id.index(), reply))
        }
        .boxed()
    }

    fn read(&self, deadline: Instant) -> BoxFuture<'_, Result<u64, RequestError>> {
        Self::read(self, ReadPolicy::ReadIndex, deadline).boxed()
    }

    fn applied(&self, index: u64) -> BoxFuture<'_, ()> {
        async move {
            let applied = self
                .raft()
                .wait(None)
                .applied_index_at_least(Some(index), "meta")
                .await;
            if applied.is_err() {
                // The Raft has stopped and applies nothing more. Every caller has a deadline or is
                // cancelled with the cluster.
                std::future::pending::<()>().await;
            }
        }
        .boxed()
    }

    fn leader(&self) -> Option<u64> {
        self.inner.raft.named_leader()
    }

    fn logged_members(&self) -> BoxFuture<'_, Vec<u64>> {
        async move {
            // A Raft publishes its metrics before it serves its first request. If it has stopped
            // instead, the health report has the reason.
            drop(self.raft().with_raft_state(|_| ()).await);
            let status = GroupOperations::status(self);
            [status.voters, status.learners].concat()
        }
        .boxed()
    }
}
