//! The object-safe interface to a group, for operations that do not depend on its types.

use std::any::Any;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftTerm as _;
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use tokio::time::{Instant, timeout, timeout_at};

use super::snapshot::Covers;
use super::{
    ActionOutcome, Group, GroupAction, GroupInner, GroupSample, GroupStatus, LocalRaft, action,
    bootstrap,
};
use crate::data::backup::GroupSnapshot;
use crate::data::change::{Changed, GroupGoal, GroupProgress, Transferred};
use crate::requests::forward::MemberError;
use crate::{ClusterNode, GroupName, NodeRecord, OperationError};

/// A type-erased group, for code that operates on groups with different type configs.
pub trait GroupOperations: Any + Send + Sync {
    /// Returns the group's name.
    fn name(&self) -> &GroupName;
    /// Returns the group ID used on the wire.
    fn id(&self) -> GroupId;
    /// Returns the status of the group on this node.
    fn status(&self) -> GroupStatus;
    /// Returns the group's status together with values that change frequently. On the leader, the
    /// result also includes the replication progress of each follower. Does not block.
    fn sample(&self) -> GroupSample;
    /// If the group is [sleeping](crate::Timing::Adaptive), returns a future that completes when
    /// that may have changed. Until then, there is no need to sample the group again. Returns `None`
    /// if the group is awake or has a problem.
    fn until_disturbed(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
    /// Returns a stream that yields an item whenever the group's term, leader or membership
    /// changes.
    ///
    /// The stream yields immediately if such a change has happened since the group started, and
    /// ends when the Raft stops. Changes that happen between two polls are merged into one item.
    fn moves(&self) -> BoxStream<'static, ()>;
    /// Stops accepting proposals and reads from the local application. Requests from peers,
    /// membership changes and leadership transfers are still served.
    fn refuse_requests(&self);
    /// Waits for the local application's in-flight requests to finish, and returns how many remain
    /// at `deadline`. Call this after [`GroupOperations::refuse_requests`].
    ///
    /// If another node is now the leader, this also waits for proposals that peers forwarded to
    /// this node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    fn settle(&self, deadline: Instant) -> BoxFuture<'_, usize>;
    /// Stops serving peers and the local application, shuts down the Raft, and waits until the
    /// state machine has applied all queued entries.
    ///
    /// A second call waits for the same shutdown. The group stays registered with the manager. Use
    /// [`RaftManager::stop_group`](crate::RaftManager::stop_group) to both stop and remove it.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Timeout`] if the group did not stop in time. It may then still
    /// write to its storage.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the Raft continues to shut down in the background.
    fn shutdown(&self) -> BoxFuture<'_, Result<(), OperationError>>;
    /// Asks the group's leader to take one step towards `goal`, and returns the step that was
    /// taken. The leader may be on any node.
    ///
    /// Call this repeatedly until the step is
    /// [`GroupStep::Done`](crate::data::change::GroupStep::Done). Each call continues from the
    /// group's current membership, regardless of which node makes the call and how earlier attempts
    /// ended.
    ///
    /// Concurrent changes to the same group do not undo each other, because a step is applied only
    /// if the membership has not changed since the step was planned.
    ///
    /// # Errors
    ///
    /// Returns an [`OperationError`]. Use [`OperationError::is_retryable`] to decide whether to
    /// retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the step may or may not be taken. It is safe to call again.
    fn change(
        &self,
        goal: GroupGoal,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Changed, OperationError>>;
    /// Returns the group's membership and replication progress, as seen by its leader.
    ///
    /// # Errors
    ///
    /// Returns an [`OperationError`]. Use [`OperationError::is_retryable`] to decide whether to
    /// retry.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    fn progress(&self, deadline: Instant) -> BoxFuture<'_, Result<GroupProgress, OperationError>>;
    /// Transfers leadership to the voter `to` and waits until it is the leader. The current leader
    /// may be on any node.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Refused`] if `to` cannot become the leader now, or if another node
    /// became the leader instead. Use [`OperationError::is_retryable`] to decide whether to retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    fn transfer(
        &self,
        to: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Transferred, OperationError>>;
    /// Runs `action` on this node and waits for its outcome.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Timeout`] or [`OperationError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the action continues.
    fn act(
        &self,
        action: GroupAction,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ActionOutcome, OperationError>>;
    /// Bootstraps the group with `voters`, which must include this node, and waits until the
    /// membership is on disk. Does nothing if the group is already bootstrapped.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::InvalidNode`] or [`OperationError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not be bootstrapped. It is safe to call
    /// again.
    fn bootstrap(&self, voters: Vec<NodeRecord>) -> BoxFuture<'_, Result<(), OperationError>>;
    /// Starts elections in a group that this node has bootstrapped, until the group has its first
    /// leader. Gives up after one election timeout, when openraft's own election timer takes over.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    fn elect_first(&self) -> BoxFuture<'_, ()>;
    /// Opens a snapshot of the local replica that contains every write that was acknowledged before
    /// this call. [`RaftManager::backup`](crate::RaftManager::backup) uses this method.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::Timeout`] or [`OperationError::Failed`]. The default
    /// implementation always fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a snapshot that is being built is still completed.
    fn snapshot(&self, _deadline: Instant) -> BoxFuture<'_, Result<GroupSnapshot, OperationError>> {
        Box::pin(std::future::ready(Err(OperationError::Failed {
            group: self.name().clone(),
            reason: "it does not provide snapshots".to_owned(),
        })))
    }

    /// Opens a snapshot of everything that the local replica has applied. Unlike
    /// [`snapshot`](Self::snapshot), this needs no majority. However, the default implementation
    /// only calls `snapshot`.
    ///
    /// # Errors
    ///
    /// See [`GroupOperations::snapshot`].
    ///
    /// # Cancel safety
    ///
    /// See [`GroupOperations::snapshot`].
    fn local_snapshot(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<GroupSnapshot, OperationError>> {
        self.snapshot(deadline)
    }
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
        let raft = &self.inner.raft;
        raft.status_from(&raft.now.borrow_watched())
    }

    fn sample(&self) -> GroupSample {
        sample(&self.inner.raft)
    }

    fn until_disturbed(&self) -> Option<BoxFuture<'static, ()>> {
        let raft = &self.inner.raft;
        let is_at_rest = || sample(raft).is_at_rest(raft.origin.me());
        raft.timers.until_disturbed(&raft.raft, is_at_rest)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        moves(&self.inner.raft)
    }

    fn refuse_requests(&self) {
        self.inner.client.origin.refuse();
    }

    fn settle(&self, deadline: Instant) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            self.inner.handler.forwarded.settle(deadline).await;
            self.inner.client.origin.settle(deadline).await
        })
    }

    fn shutdown(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        self.inner.shutdown().boxed()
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
        let raft = &self.inner.raft;
        let started = Instant::now();
        async move {
            match timeout_at(deadline, action::run(raft, action, deadline)).await {
                Ok(Ok(outcome)) => Ok(outcome),
                Ok(Err(MemberError::Failed(reason))) => Err(raft.origin.failed(reason)),
                Ok(Err(_)) | Err(_) => Err(raft.origin.timed_out(started.elapsed())),
            }
        }
        .boxed()
    }

    fn bootstrap(&self, voters: Vec<NodeRecord>) -> BoxFuture<'_, Result<(), OperationError>> {
        bootstrap::initialize(&self.inner.raft, voters).boxed()
    }

    fn elect_first(&self) -> BoxFuture<'_, ()> {
        bootstrap::elect_first(&self.inner.raft).boxed()
    }

    fn snapshot(&self, deadline: Instant) -> BoxFuture<'_, Result<GroupSnapshot, OperationError>> {
        (self.inner.open_snapshot)(self.clone(), Covers::Acknowledged, deadline)
    }

    fn local_snapshot(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<GroupSnapshot, OperationError>> {
        (self.inner.open_snapshot)(self.clone(), Covers::Applied, deadline)
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> GroupInner<C, SM> {
    async fn shutdown(&self) -> Result<(), OperationError> {
        let origin = &self.client.origin;
        origin.close();
        drop(lock(&self.registration).take());

        let limit = origin.config.shutdown_timeout;
        let raft = Raft::clone(&self.raft);
        // Shut down in a separate task, so that the shutdown cannot be cancelled. Otherwise
        // openraft would lose the result of its core task and panic in every request still in
        // flight.
        let runtime = origin.handle.runtime();
        let task = runtime.spawn(async move { raft.shutdown().await });
        let stopped = async {
            let joined = task.await;
            self.machine.wait().await;
            match joined {
                Ok(result) => result.map_err(|error| origin.failed(error)),
                Err(error) => Err(origin.failed(error)),
            }
        };
        match timeout(limit, stopped).await {
            Ok(result) => result,
            Err(_) => Err(origin.timed_out(limit)),
        }
    }
}

/// Samples a group from openraft's published metrics, without blocking.
fn sample<C, SM>(raft: &LocalRaft<C, SM>) -> GroupSample
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let me = raft.origin.me();
    let metrics = raft.now.borrow_watched();
    // The last metrics of a stopped Raft are stale.
    let leads = metrics.replication.is_some() && metrics.running_state.is_ok();
    let followers = leads.then(|| {
        let members = raft.members(&metrics).into_values();
        members.filter(|member| member.node != me).collect()
    });
    GroupSample {
        status: raft.status_from(&metrics),
        voter_sets: raft.voter_sets(metrics.membership_config.membership()),
        membership_index: metrics.membership_config.log_id().index(),
        term: metrics.current_term.as_u64(),
        committed: metrics.local_committed.index(),
        closing: raft.origin.is_closed(),
        config: Arc::clone(raft.config()),
        has_leader: raft.has_leader(),
        asleep: raft.is_asleep(),
        unused: raft.is_unused(),
        dead_after: raft.silence(),
        followers,
    }
}

/// Returns a stream that yields whenever openraft publishes a new vote, leader or membership for
/// the group.
fn moves<C, SM>(raft: &LocalRaft<C, SM>) -> BoxStream<'static, ()>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let changes = raft.role_changes.clone();
    let moves = stream::unfold(changes, |mut changes| async move {
        changes.changed().await.ok()?;
        Some(((), changes))
    });
    moves.boxed()
}
