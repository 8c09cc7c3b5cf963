//! What is done to groups of any type: the object-safe face of a group.

use std::any::Any;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig};
use quicraft_transport::GroupId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    ActionOutcome, Changed, Group, GroupAction, GroupGoal, GroupInner, GroupProgress, LocalRaft,
    Transferred,
};
use crate::forward::MemberError;
use crate::lock::lock;
use crate::watch::{self, GroupSample};
use crate::{ClusterNode, GroupName, NodeRecord, OperationError};

/// How a group stands on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Its name.
    pub name: GroupName,
    /// Its number on the wire.
    #[serde(with = "watch::number")]
    pub id: GroupId,
    /// Why it does not run any more, if it has failed.
    pub failure: Option<String>,
    /// The term, as openraft writes it.
    pub term: String,
    /// Who leads, as this node knows it.
    pub leader: Option<u64>,
    /// The voters, in the order of their ids.
    pub voters: Vec<u64>,
    /// The learners, in the order of their ids.
    pub learners: Vec<u64>,
    /// The last entry of the log.
    pub last_log_index: Option<u64>,
    /// The last applied entry.
    pub applied_index: Option<u64>,
    /// The last entry that the newest snapshot holds.
    pub snapshot_index: Option<u64>,
    /// On the leader: the time since a majority acknowledged that it leads.
    pub since_quorum: Option<Duration>,
}

/// A group of any type config, as whatever is done to many groups sees it.
pub trait GroupOperations: Any + Send + Sync {
    /// Its name.
    fn name(&self) -> &GroupName;
    /// Its number on the wire.
    fn id(&self) -> GroupId;
    /// How it stands on this node.
    fn status(&self) -> GroupStatus;
    /// The same with what changes all the time, and what a leader knows of the others. It does not
    /// wait.
    fn sample(&self) -> GroupSample;
    /// Yields whenever its term, leader or members have changed, at once if they have since it
    /// started, and ends with its Raft. Changes that nobody took in between are one.
    fn moves(&self) -> BoxStream<'static, ()>;
    /// Accepts no proposal and no read of this node's host any more. Those of peers are still served,
    /// and the group can still be moved.
    fn refuse_requests(&self);
    /// Waits until the requests of this node's host are answered, and returns how many are not when
    /// the time is up. To be called after [`GroupOperations::refuse_requests`].
    /// Where another node leads now, it also waits for the proposals that peers had forwarded to this one.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    fn settle(&self, deadline: Instant) -> BoxFuture<'_, usize>;
    /// Takes it from the reach of peers and of this node's host, then shuts its Raft down, and waits until
    /// its state machine has applied what was queued for it. A second call waits for the same end. The
    /// manager still has the group then; [`RaftManager::remove_group`](crate::RaftManager::remove_group)
    /// does both.
    ///
    /// # Errors
    ///
    /// [`OperationError::Timeout`]: it has not ended in time, and may still write to what it has stored.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the Raft goes on ending by itself.
    fn shut_down(&self) -> BoxFuture<'_, Result<(), OperationError>>;
    /// Takes one step of the group towards a goal, at its leader, wherever that is, and returns the
    /// step. Ask again until it is [`GroupStep::Done`](crate::GroupStep::Done); whoever asks, and
    /// whatever became of an earlier attempt, the group goes on from where it is.
    ///
    /// Two that change the same group at once do not undo each other: each step holds only against
    /// the membership that it was planned on.
    ///
    /// # Errors
    ///
    /// [`OperationError`]; [`OperationError::is_retryable`] says whether to ask again.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the step may be taken or not; ask again.
    fn change(
        &self,
        goal: GroupGoal,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Changed, OperationError>>;
    /// How the group stands, as its leader sees it.
    ///
    /// # Errors
    ///
    /// [`OperationError`]; [`OperationError::is_retryable`] says whether to ask again.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    fn progress(&self, deadline: Instant) -> BoxFuture<'_, Result<GroupProgress, OperationError>>;
    /// Hands leadership to a voter, wherever the leader is, and waits until it has it.
    ///
    /// # Errors
    ///
    /// [`OperationError::Refused`] says that the node may not lead now, or who leads in its place;
    /// [`OperationError::is_retryable`] says whether to ask again.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, leadership may move or not.
    fn transfer(
        &self,
        to: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Transferred, OperationError>>;
    /// Does something on this node, and waits for what comes of it.
    ///
    /// # Errors
    ///
    /// [`OperationError::Timeout`], [`OperationError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the action goes on.
    fn act(
        &self,
        action: GroupAction,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ActionOutcome, OperationError>>;
    /// Founds the group with these voters, of which this node is one, and waits until the disk has them. A
    /// group that was founded already is left as it is.
    ///
    /// # Errors
    ///
    /// [`OperationError::InvalidNode`], [`OperationError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the group may be founded or not; call it again.
    fn found(&self, voters: Vec<NodeRecord>) -> BoxFuture<'_, Result<(), OperationError>>;
    /// Campaigns for the group that this node founded until it has its first leader, for as long as an
    /// election timeout; after that openraft campaigns by itself.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    fn elect_first(&self) -> BoxFuture<'_, ()>;
}

impl<C, SM> GroupOperations for Group<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    fn name(&self) -> &GroupName {
        Self::name(self)
    }

    fn id(&self) -> GroupId {
        Self::id(self)
    }

    fn status(&self) -> GroupStatus {
        self.inner.raft.status()
    }

    fn sample(&self) -> GroupSample {
        watch::sample(&self.inner.raft)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        watch::moves(&self.inner.raft)
    }

    fn refuse_requests(&self) {
        self.inner.client.origin.refuse();
    }

    fn settle(&self, deadline: Instant) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            self.inner.raft.settle_forwarded(deadline).await;
            self.inner.client.origin.settle(deadline).await
        })
    }

    fn shut_down(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        self.inner.shut_down().boxed()
    }

    fn change(
        &self,
        goal: GroupGoal,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Changed, OperationError>> {
        self.inner.client.change(goal, deadline).boxed()
    }

    fn progress(&self, deadline: Instant) -> BoxFuture<'_, Result<GroupProgress, OperationError>> {
        self.inner.client.progress(deadline).boxed()
    }

    fn transfer(
        &self,
        to: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Transferred, OperationError>> {
        self.inner.client.transfer(to, deadline).boxed()
    }

    fn act(
        &self,
        action: GroupAction,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ActionOutcome, OperationError>> {
        let (raft, started) = (&self.inner.raft, Instant::now());
        async move {
            match timeout_at(deadline, raft.act(action, deadline)).await {
                Ok(Ok(outcome)) => Ok(outcome),
                Ok(Err(MemberError::Failed(reason))) => Err(raft.origin.failed(reason)),
                Ok(Err(_)) | Err(_) => Err(OperationError::Timeout {
                    group: raft.origin.name.clone(),
                    limit: started.elapsed(),
                }),
            }
        }
        .boxed()
    }

    fn found(&self, voters: Vec<NodeRecord>) -> BoxFuture<'_, Result<(), OperationError>> {
        self.inner.raft.found(voters).boxed()
    }

    fn elect_first(&self) -> BoxFuture<'_, ()> {
        self.inner.raft.elect_first().boxed()
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.metrics().borrow_watched().clone();
        let (voters, learners) = self.split(metrics.membership_config.membership());
        let failure = metrics.running_state.as_ref().err();
        GroupStatus {
            name: self.origin.name.clone(),
            id: self.origin.id,
            failure: failure.map(ToString::to_string),
            term: metrics.current_term.to_string(),
            leader: self.leader_in(metrics.current_leader.as_ref(), metrics.state),
            voters,
            learners,
            last_log_index: metrics.last_log_index,
            applied_index: metrics.last_applied.index(),
            snapshot_index: metrics.snapshot.index(),
            since_quorum: metrics.last_quorum_acked.map(|at| at.elapsed()),
        }
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> GroupInner<C, SM> {
    async fn shut_down(&self) -> Result<(), OperationError> {
        let origin = &self.client.origin;
        origin.close();
        drop(lock(&self.registration).take());
        let limit = origin.config.shutdown_timeout;
        let raft = Raft::clone(&self.raft);
        // In a task that nobody drops: openraft would lose the end of its core, and panic in every request
        // that is still under way then.
        let ending = origin.handle.runtime().spawn(async move {
            let ended = raft.shutdown().await;
            ended.map_err(|error| error.to_string())
        });
        let ended = async {
            let ended = ending.await;
            self.machine.wait().await;
            ended.unwrap_or_else(|error| Err(error.to_string()))
        };
        match timeout(limit, ended).await {
            Ok(ended) => ended.map_err(|reason| origin.failed(reason)),
            Err(_) => Err(OperationError::Timeout {
                group: origin.name.clone(),
                limit,
            }),
        }
    }
}
