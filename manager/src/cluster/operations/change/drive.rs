//! Changes the membership of each group until it matches the membership recorded in the meta group.
//! Each group's leader is asked for one step at a time, and the leader chooses the step.
//!
//! A node can be added to the meta group as a learner without ever responding. The node therefore
//! stays in the joining state until it has received its first log entry, because a full member with
//! an empty disk is assumed to have lost its data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::stream::{self, StreamExt as _};
use quicraft_transport::internal::chance;
use quicraft_transport::internal::connection_state::Backoff;
use tokio::time::{Instant, sleep};

use super::{ChangeOptions, ChangeReport, GroupChange};
use crate::cluster::operations::joining;
use crate::cluster::replicas::Replicas;
use crate::cluster::settings::oldest_protocol::switched_state;
use crate::cluster::settings::releases;
use crate::cluster::{AskError, Cluster};
use crate::data::change::{ChangePoint, ChangeStep, Changed, GroupGoal, GroupStep, JointChange};
use crate::data::config::{ASK_TIMEOUT, RETRY_MAX, RETRY_MIN, STEP_TIMEOUT};
use crate::data::error::{ClusterError, cause};
use crate::data::meta::{GroupRecord, GroupRole, MetaCommand, MetaState, NodeStanding};
use crate::plan::joint::{VoteChange, Way, choose};
use crate::requests::control::{Close, at_most, method};
use crate::{Event, GroupName, OperationError};

/// The role that a membership change should give a node in each of its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The role recorded in the meta group. A vote may stay as it is until it can change together
    /// with another one.
    Recorded,
    /// Like `Recorded`, but no vote is deferred.
    Requested,
    /// Like `Recorded`, but the change also waits until the node has received part of the group's log.
    /// A joining node cannot become a full member before that.
    Replicating,
    /// The learner role in every group that the node belongs to, regardless of the recorded role.
    NoVote,
}

/// An in-progress membership change of one node, and the steps taken so far.
pub(in crate::cluster) struct Change<'a> {
    pub(in crate::cluster) cluster: &'a Cluster,
    /// Used when this node removes itself from a group.
    pub(super) replicas: &'a Arc<Replicas>,
    pub(in crate::cluster) node: u64,
    pub(in crate::cluster) options: &'a ChangeOptions,
    /// The ID of the recorded operation that the change belongs to, if any.
    pub(in crate::cluster) operation: Option<u64>,
    pub(in crate::cluster) started: Instant,
    groups: BTreeMap<GroupName, GroupChange>,
}

/// The result of asking a group's leader for a step.
enum Next {
    Took(ChangeStep),
    Done,
    /// The node's vote has to change, but [not yet](Way::Later).
    Deferred,
}

/// The request that makes a group's leader take the next step.
enum StepRequest {
    /// The leader chooses the step and takes it.
    Change,
    /// Like `Change`, but the leader must leave the votes as they are.
    Prepare,
    /// The leader changes several votes together.
    SetVoters(JointChange),
    /// No request is needed, because the node has its role.
    Nothing,
}

impl<'a> Change<'a> {
    pub(in crate::cluster) fn new(
        cluster: &'a Cluster,
        replicas: &'a Arc<Replicas>,
        node: u64,
        options: &'a ChangeOptions,
    ) -> Self {
        Self {
            cluster,
            replicas,
            node,
            options,
            operation: None,
            started: Instant::now(),
            groups: BTreeMap::new(),
        }
    }

    /// Returns the report of a change that has completed in every group.
    pub(in crate::cluster) fn into_report(self) -> ChangeReport {
        ChangeReport {
            node: self.node,
            groups: self.groups,
            took: self.started.elapsed(),
        }
    }

    /// Returns an up-to-date meta state.
    pub(in crate::cluster) async fn current_state(&self) -> Result<Arc<MetaState>, ClusterError> {
        switched_state(self.cluster, self.options.deadline).await
    }

    /// Notifies the observer that `step` is starting.
    pub(super) fn step_starting(
        &self,
        group: Option<&GroupName>,
        step: ChangeStep,
    ) -> impl Future<Output = ()> {
        let done = false;
        self.notify_step(group, step, done)
    }

    /// Notifies the observer that `step` is done, and emits an event.
    pub(super) fn step_done(
        &self,
        group: Option<&GroupName>,
        step: ChangeStep,
    ) -> impl Future<Output = ()> {
        let done = true;
        self.notify_step(group, step, done)
    }

    /// Notifies the observer that a step is starting or done, and emits an event for a completed
    /// step.
    async fn notify_step(&self, group: Option<&GroupName>, step: ChangeStep, done: bool) {
        let node = self.node;
        if done && step != ChangeStep::AwaitLag {
            self.cluster.local.raise(Event::StepTaken {
                node,
                group: group.cloned(),
                step,
            });
        }
        if let Some(observer) = &self.options.observer {
            let point = ChangePoint {
                node,
                group: group.cloned(),
                step,
                done,
            };
            observer.at(point).await;
        }
    }

    /// Adds an admitted node to all of its groups, starting with the meta group.
    pub(in crate::cluster) async fn add_to_groups(&mut self) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        let node = self.node;
        // Read the current state first. If the local meta group has failed, its state is stale.
        cluster.current_state(self.options.deadline).await?;
        self.await_registration().await?;

        let is_meta = |name: &GroupName| *name == cluster.meta_name;
        self.drive(Target::Replicating, |name, _| is_meta(name))
            .await?;
        let is_own = |_: &GroupName, group: &GroupRecord| group.role(node).is_some();
        self.settle(|name, group| !is_meta(name) && is_own(name, group))
            .await?;

        if cluster.meta.state().standing(node) == Some(NodeStanding::Joining) {
            let joined = MetaCommand::Joined { node };
            self.record(ChangeStep::NoteMember, joined).await?;
            let took = self.started.elapsed();
            cluster.local.raise(Event::NodeAdded { node, took });
            // Votes may have been deferred while the node was joining.
            if cluster.meta.state().zones.is_some() {
                self.settle(is_own).await?;
            }
        }
        Ok(())
    }

    /// Removes a leaving node from all of its groups. The node is removed from the meta group last.
    pub(in crate::cluster) async fn remove_from_groups(&mut self) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        let node = self.node;
        self.settle(|name, _| *name != cluster.meta_name).await?;
        self.settle(|name, _| *name == cluster.meta_name).await?;

        let was_removed = cluster.meta.state().standing(node) == Some(NodeStanding::Removed);
        tokio::select! {
            biased;
            // This node no longer receives the log, so learning that it is excluded is its
            // confirmation.
            result = cluster.excluded(), if node == cluster.me() => match result {
                ClusterError::Gone { .. } => {}
                other => return Err(other),
            },
            recorded = self.record(ChangeStep::NoteRemoved, MetaCommand::Left { node }) => recorded?,
        }
        if !was_removed {
            let took = self.started.elapsed();
            cluster.local.raise(Event::NodeRemoved { node, took });
        }
        Ok(())
    }

    /// Waits until the joining node has registered, which means that it has stored the cluster ID.
    /// The node cannot join any group before that.
    async fn await_registration(&self) -> Result<(), ClusterError> {
        let node = self.node;
        let started = Instant::now();
        self.step_starting(None, ChangeStep::AwaitSeat).await;

        let is_registered =
            |state: &MetaState| state.nodes.get(&node).is_some_and(|entry| entry.seated);
        let registered = tokio::select! {
            biased;
            state = self.cluster.wait_until(self.options.deadline, is_registered) => state,
            error = releases::refusal_of(self.cluster, node) => return Err(error),
            never = async {
                loop {
                    self.report(format_args!("{}", joining::obstacle(self.cluster, node)));
                    sleep(self.cluster.config().watch_interval).await;
                }
            } => never,
        };
        let waited = started.elapsed();
        if registered.is_none() {
            let refusal = joining::refusal(self.cluster, node);
            return Err(refusal.unwrap_or(ClusterError::NotSeated { node, waited }));
        }

        self.step_done(None, ChangeStep::AwaitSeat).await;
        Ok(())
    }

    /// Gives the node the role that the meta group records for it, in each group that `chosen`
    /// selects.
    pub(in crate::cluster) async fn settle(
        &mut self,
        chosen: impl Fn(&GroupName, &GroupRecord) -> bool,
    ) -> Result<(), ClusterError> {
        self.drive(Target::Recorded, chosen).await
    }

    /// Works like [`settle`](Self::settle) for a role that an operator has asked for.
    pub(in crate::cluster) async fn settle_now(
        &mut self,
        chosen: impl Fn(&GroupName, &GroupRecord) -> bool,
    ) -> Result<(), ClusterError> {
        self.drive(Target::Requested, chosen).await
    }

    /// Makes the node a learner of `group`, whichever role is recorded for it.
    pub(in crate::cluster) async fn add_as_learner(
        &mut self,
        group: &GroupName,
    ) -> Result<(), ClusterError> {
        self.drive(Target::NoVote, |name, _| name == group).await
    }

    /// Gives the node the role that `target` describes, in each group that `chosen` selects.
    /// Several groups are changed concurrently.
    pub(super) async fn drive(
        &mut self,
        target: Target,
        chosen: impl Fn(&GroupName, &GroupRecord) -> bool,
    ) -> Result<(), ClusterError> {
        let state = self.cluster.meta.state();
        let mut groups: Vec<_> = state
            .groups
            .iter()
            .filter(|(name, group)| chosen(name, group))
            .map(|(name, _)| name.clone())
            .collect();
        // A group that no node runs keeps its slot until the deadline, so the others go first.
        groups.sort_by_cached_key(|name| self.cluster.progress.is_unused(&state, name));
        drop(state);
        self.drive_groups(target, groups).await
    }

    async fn drive_groups(
        &mut self,
        target: Target,
        groups: Vec<GroupName>,
    ) -> Result<(), ClusterError> {
        let total = groups.len();
        let parallelism = self.options.concurrency(self.cluster.config());
        let change = &*self;
        let done = &AtomicUsize::new(0);
        let report = &|waiting: &str| {
            let done = done.load(Ordering::Relaxed);
            let step = if target == Target::NoVote {
                "demotion"
            } else {
                "change"
            };
            change.report(format_args!(
                "the {step} of node {} is done in {done} of {total} groups{waiting}",
                change.node
            ));
        };
        report("");

        let changes = stream::iter(groups).map(|group| async move {
            let on_pause = |reason: &str| report(&format!("; in {group}, {reason}"));
            let result = change.drive_group(target, &group, on_pause).await;
            if result.is_ok() {
                done.fetch_add(1, Ordering::Relaxed);
            }
            report("");
            (group, result)
        });
        let results: Vec<_> = changes.buffer_unordered(parallelism).collect().await;

        let mut failed = BTreeMap::new();
        for (group, result) in results {
            match result {
                Ok(change) => {
                    let so_far = self.groups.entry(group).or_default();
                    so_far.steps.extend(change.steps);
                    so_far.took += change.took;
                }
                Err(error) => {
                    failed.insert(group, error);
                }
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        Err(ClusterError::Groups {
            node: self.node,
            total,
            failed,
        })
    }

    /// Gives the node its role in one group. Calls `on_pause` with the reason for each pause.
    async fn drive_group(
        &self,
        target: Target,
        group: &GroupName,
        on_pause: impl Fn(&str),
    ) -> Result<GroupChange, OperationError> {
        let started = Instant::now();
        let mut steps = Vec::new();
        let mut last = "the deadline passed before work on this group started".to_owned();
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while Instant::now() < self.options.deadline {
            // Read the state on every iteration, because the goal may have changed.
            let state = self.await_bootstrap(group).await?;
            let goal = goal(&state, self.node, target, group);
            let removed_from = removed_from(&state, self.node, group);
            // Release the state now. While it is in use, the next meta command would have to clone
            // it.
            drop(state);
            let next = match goal {
                Some(goal) => self.step(group, goal, target).await,
                // The group has been deleted, so it has no members.
                None => Ok(Next::Done),
            };
            match next {
                Ok(Next::Done) => {
                    if let Some(id) = removed_from {
                        self.notify_removed(group, id, &mut steps).await;
                    }
                    return Ok(GroupChange {
                        steps,
                        took: started.elapsed(),
                    });
                }
                Ok(Next::Deferred) => {
                    return Ok(GroupChange {
                        steps,
                        took: started.elapsed(),
                    });
                }
                Ok(Next::Took(ChangeStep::AwaitLag)) => {
                    if steps.last() != Some(&ChangeStep::AwaitLag) {
                        steps.push(ChangeStep::AwaitLag);
                    }
                    last = "the node is still catching up".to_owned();
                }
                Ok(Next::Took(step)) => {
                    steps.push(step);
                    backoff.reset();
                    continue;
                }
                Err(error) if self.may_retry(&error) => last = format!("{error:#}"),
                Err(error) => return Err(error),
            }
            on_pause(cause(&last));
            sleep(backoff.next_wait(chance::random())).await;
        }
        Err(self.unfinished(group, started, last))
    }

    /// Returns whether a step that has failed with `error` should be repeated. The local replica may
    /// have moved away during the step, and the next step then goes to the other replicas.
    fn may_retry(&self, error: &OperationError) -> bool {
        let cluster = self.cluster;
        let is_running = !cluster.local.table.is_stopping() && cluster.check_not_failed().is_ok();
        error.is_retryable() || (is_running && matches!(error, OperationError::Stopped { .. }))
    }

    pub(in crate::cluster) fn unfinished(
        &self,
        group: &GroupName,
        started: Instant,
        last: String,
    ) -> OperationError {
        OperationError::Unfinished {
            group: group.clone(),
            node: self.node,
            limit: started.elapsed(),
            last,
        }
    }

    /// Asks the group's leader to take the next step.
    async fn step(
        &self,
        group: &GroupName,
        goal: GroupGoal,
        target: Target,
    ) -> Result<Next, OperationError> {
        // During a repair, do not rely on the local replica to find the leader. The other survivors
        // of a repaired group still follow a leader that is lost.
        let is_repairing = self.cluster.meta.state().operations.repair().is_some();
        let client = if is_repairing {
            self.cluster.directory.placed(group)?
        } else {
            self.cluster.directory.find(group)?
        };
        // Limit each request, so that a failed one leaves time for retries.
        let deadline = at_most(self.options.deadline, STEP_TIMEOUT);

        let mut request = StepRequest::Change;
        if self.options.observer.is_some() || self.may_change_jointly(group) {
            let next = client.change(goal.clone().dry(), deadline).await?;
            if goal.changes_vote(next.step, next.voters.contains(&self.node)) {
                match self.way(group, target, &next) {
                    Way::Alone => {}
                    Way::Jointly(to) => {
                        let from = next.voters.iter().copied().collect();
                        request = StepRequest::SetVoters(JointChange { from, to });
                    }
                    Way::Later => return Ok(Next::Deferred),
                }
            } else if self.may_change_jointly(group) {
                // If another caller takes this step first, the leader would otherwise go on to change a
                // vote by itself.
                request = StepRequest::Prepare;
            }
            match ChangeStep::of(&next.step) {
                None => request = StepRequest::Nothing,
                // Send no request yet. If the learner caught up in the meantime, the leader would
                // promote it without the call to `way` above, and without notice to the observer.
                Some(ChangeStep::AwaitLag) => return Ok(self.await_lag(group).await),
                Some(step) => self.step_starting(Some(group), step).await,
            }
        }

        let step = match request {
            StepRequest::Change => client.change(goal, deadline).await?.step,
            StepRequest::Prepare => client.prepare(&goal, deadline).await?.step,
            StepRequest::SetVoters(joint) => match client.set_voters(&joint, deadline).await? {
                GroupStep::Promote if !joint.to.contains(&self.node) => GroupStep::Demote,
                step => step,
            },
            StepRequest::Nothing => GroupStep::Done,
        };
        if let Some(step) = ChangeStep::of(&step) {
            self.step_done(Some(group), step).await;
            return Ok(Next::Took(step));
        }
        if target == Target::Replicating && !self.has_log(group).await? {
            return Ok(self.await_lag(group).await);
        }
        Ok(Next::Done)
    }

    /// Notifies the observer that the node is still catching up.
    async fn await_lag(&self, group: &GroupName) -> Next {
        self.step_starting(Some(group), ChangeStep::AwaitLag).await;
        self.step_done(Some(group), ChangeStep::AwaitLag).await;
        Next::Took(ChangeStep::AwaitLag)
    }

    /// Returns whether several votes of `group` may have to change together.
    fn may_change_jointly(&self, group: &GroupName) -> bool {
        let state = self.cluster.meta.state();
        let mut members = state
            .groups
            .get(group)
            .into_iter()
            .flat_map(|record| record.voters.union(&record.learners));
        let has_exchange =
            members.any(|&member| member != self.node && state.is_losing_vote(group, member));
        has_exchange
            || state.replica_move(group).is_some()
            || state.spread_settings(group).is_some()
    }

    /// Chooses the way to take the step `next`, which changes the node's vote.
    fn way(&self, group: &GroupName, target: Target, next: &Changed) -> Way {
        if !self.may_change_jointly(group) {
            return Way::Alone;
        }
        let node = self.node;
        let voters: BTreeSet<_> = next.voters.iter().copied().collect();
        let change = VoteChange {
            group,
            node,
            voters: &voters,
            learners: &next.learners,
            is_forced: matches!(target, Target::Requested | Target::NoVote),
        };
        let cluster = self.cluster;
        let way = choose(&cluster.meta.state(), &cluster.peers().table(), change);
        tracing::debug!(
            target: "quicraft::cluster", node = cluster.me(), peer = node, %group, ?voters, ?way,
            "chose how to change a vote"
        );
        way
    }

    /// Returns whether a joining node has received part of the group's log.
    ///
    /// A node can be added as a learner without ever responding. If the node became a full member
    /// and crashed before storing any entry, it would appear to have lost its disk.
    async fn has_log(&self, group: &GroupName) -> Result<bool, OperationError> {
        let cluster = self.cluster;
        if cluster.meta.state().standing(self.node) != Some(NodeStanding::Joining) {
            return Ok(true);
        }
        let deadline = at_most(self.options.deadline, STEP_TIMEOUT);
        let replica = cluster.local.operations(group)?;
        let progress = replica.progress(deadline).await?;
        let is_lag_known = matches!(progress.lag.get(&self.node), Some(Some(_)));
        Ok(is_lag_known)
    }

    /// Waits until `group` is bootstrapped, and returns the cluster state. Before the bootstrap,
    /// the group has no leader that could change its membership.
    async fn await_bootstrap(&self, group: &GroupName) -> Result<Arc<MetaState>, OperationError> {
        let started = Instant::now();
        let is_bootstrapped =
            |state: &MetaState| state.groups.get(group).is_none_or(|record| record.founded);
        let state = self
            .cluster
            .wait_until(self.options.deadline, is_bootstrapped)
            .await;
        let last = "the group is not bootstrapped yet";
        state.ok_or_else(|| self.unfinished(group, started, last.to_owned()))
    }

    /// Notifies a node that it has been removed from a group.
    ///
    /// The notification is not retried. The group no longer depends on the node, and a node that
    /// was offline discovers the removal by itself.
    async fn notify_removed(&self, group: &GroupName, id: u64, steps: &mut Vec<ChangeStep>) {
        let cluster = self.cluster;
        let node = self.node;
        // Notify the node even if this call has not removed it, because an earlier caller may have
        // crashed between the removal and the notification. Only a completed removal from the
        // cluster rules that out.
        let has_just_left = steps.contains(&ChangeStep::Remove);
        let is_removed = cluster.meta.state().standing(node) == Some(NodeStanding::Removed);
        let was_notified = is_removed && !has_just_left;
        if *group == cluster.meta_name || was_notified {
            return;
        }

        self.step_starting(Some(group), ChangeStep::Close).await;
        match self.close(group, id).await {
            Ok(()) if has_just_left => steps.push(ChangeStep::Close),
            Ok(()) => {}
            Err(error) => tracing::debug!(
                target: "quicraft::cluster",
                node = cluster.me(), peer = node, group = %group, error = error.to_string(),
                "could not notify a node that it was removed from a group"
            ),
        }
        self.step_done(Some(group), ChangeStep::Close).await;
    }

    /// Asks the node to delete its replica of a group that it has left, and waits briefly for that.
    pub(in crate::cluster) async fn close(
        &self,
        group: &GroupName,
        id: u64,
    ) -> Result<(), AskError> {
        let cluster = self.cluster;
        let close = Close {
            group: group.clone(),
            id,
        };
        let deadline = at_most(self.options.deadline, ASK_TIMEOUT);
        if self.node == cluster.me() {
            Ok(self.replicas.close(&close, deadline).await?)
        } else {
            cluster
                .ask(self.node, method::CLOSE, &close, deadline)
                .await
        }
    }
}

/// Returns the role that `node` should have in `group`, as a goal to send to the group's leader.
/// Returns `None` if the group or the node no longer exists.
fn goal(state: &MetaState, node: u64, target: Target, group: &GroupName) -> Option<GroupGoal> {
    let record = state.nodes.get(&node)?.record.clone();
    let recorded = state.groups.get(group)?.role(node);
    let role = match target {
        Target::Recorded | Target::Requested | Target::Replicating => recorded,
        Target::NoVote => recorded.map(|_| GroupRole::Learner),
    };
    Some(GroupGoal::new(record, role))
}

/// Returns the ID of `group`, if the group exists and `node` should not be a member of it.
fn removed_from(state: &MetaState, node: u64, group: &GroupName) -> Option<u64> {
    let record = state.groups.get(group)?;
    if record.role(node).is_some() {
        return None;
    }
    Some(record.id)
}
