//! Prepares the departure of a node: other nodes take over its replicas and its votes, and the node
//! then becomes a learner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout_at};

use super::drive::{Change, Target};
use super::record::match_record;
use crate::GroupName;
use crate::cluster::operations::planner::Planner;
use crate::data::error::ClusterError;
use crate::data::meta::{
    GroupRecord, GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NodeStanding,
};
use crate::data::replication::MoveStage;
use crate::node::many::{Scan, pause_after_scan};
use crate::plan::voters::{assignments, is_eligible};
use crate::requests::control::at_most;

/// How long to wait for a leaving node to bootstrap the groups that it is responsible for. The wait
/// is limited because the node may be dead.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(10);

impl Change<'_> {
    /// Checks that the meta group would accept the command `leaving`. In a new cluster, this first
    /// waits for the leaving node to bootstrap its groups.
    async fn check(&self, leaving: &MetaCommand) -> Result<(), ClusterError> {
        let (cluster, deadline) = (self.cluster, self.options.deadline);
        cluster.current_state(deadline).await?;
        let has_bootstrapped = |state: &MetaState| {
            let refused = state.check(leaving).err();
            !matches!(refused, Some(MetaRefusal::Unfounded { .. }))
        };
        // On timeout, the refusal below explains what is missing.
        let deadline = at_most(deadline, BOOTSTRAP_WAIT);
        drop(cluster.wait_until(deadline, has_bootstrapped).await);
        Ok(cluster.meta.state().check(leaving)?)
    }

    /// Checks that the node can be removed from the cluster.
    pub(in crate::cluster) async fn check_removal(&self) -> Result<(), ClusterError> {
        let node = self.node;
        let checked = self.check(&MetaCommand::Leave { node }).await;
        let state = self.cluster.meta.state();
        match &checked {
            // The last voter may leave if another node can take the group over.
            Err(ClusterError::Refused(MetaRefusal::LastVoter { group, .. }))
                if state.replication_factor(group).is_some()
                    && !substitutes(&state, node).is_empty() =>
            {
                Ok(())
            }
            _ => checked,
        }
    }

    /// Waits until the controller has given another replica to every group with a factor that would
    /// lack one without this node, as far as the remaining nodes allow. A node that is down waits
    /// only for the moves that are possible, because its vote is worth nothing.
    pub(in crate::cluster) async fn evacuate(&self, planner: &Planner) -> Result<(), ClusterError> {
        let (cluster, node, deadline) = (self.cluster, self.node, self.options.deadline);
        let mut changes = cluster.meta.changes();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            // No group relies on a node that has not finished joining.
            if state.replication.is_none() || state.standing(node) != Some(NodeStanding::Member) {
                return Ok(());
            }
            let (table, mut remaining) = (cluster.peers().table(), awaited(&state, node));
            let is_lost = |name: &GroupName| {
                let voters = state
                    .holders(name)
                    .filter(|&it| state.role_in(name, it) == Some(GroupRole::Voter));
                let id = state.groups.get(name).map_or(0, |it| it.id);
                !table.judge(id, voters).can_commit()
            };
            if !table.is_up(node) && !remaining.is_empty() {
                let planned = planner.plan(&state, &table, None).await.into_iter();
                let planned =
                    BTreeSet::from_iter(planned.filter_map(|it| it.to.and(Some(it.group))));
                remaining.retain(|it| is_adding(&state, it) || planned.contains(it) || is_lost(it));
            }
            let Some(&first) = remaining.first() else {
                return Ok(());
            };
            let advice = if is_lost(first) {
                "; it has no majority, so start its nodes or run `quicraft repair`"
            } else if remaining.iter().any(|it| is_adding(&state, it)) {
                ""
            } else {
                "; if this lasts, start or remove the nodes that are down or have not finished \
                 joining, and check that the others have room"
            };
            let (remaining, group) = (remaining.len(), first.clone());
            self.report(format_args!(
                "{remaining} replicas have yet to move, including {group}{advice}"
            ));
            if Instant::now() >= deadline {
                let group = Some(group);
                return Err(ClusterError::NotEvacuated {
                    node,
                    remaining,
                    group,
                });
            }
            let groups = state.groups.len();
            drop(state);
            pause_after_scan(Scan::Status, groups).await;
            drop(timeout_at(deadline.min(cluster.ask_deadline()), changes.changed()).await);
        }
    }

    /// Gives the node's votes in the groups without a factor to other nodes, as far as the planner
    /// finds any. The meta group's leader may run an older release, so this does not wait for it.
    pub(in crate::cluster) async fn add_substitutes(
        &self,
        planner: &Planner,
    ) -> Result<(), ClusterError> {
        self.check(&MetaCommand::Leave { node: self.node }).await?;
        self.report(format_args!("other nodes are taking over its votes"));
        loop {
            match self.try_substitutes(planner).await {
                // A substitute may have failed, and is then left out by the next attempt.
                Err(_) if Instant::now() < self.options.deadline => self.cluster.pause().await,
                result => return result,
            }
        }
    }

    async fn try_substitutes(&self, planner: &Planner) -> Result<(), ClusterError> {
        let (cluster, node, state) = (self.cluster, self.node, self.cluster.meta.state());
        let is_own = |name: &GroupName| {
            let is_placed = state.spread_settings(name).is_some() || *name == cluster.meta_name;
            let votes = state
                .groups
                .get(name)
                .is_some_and(|it| it.voters.contains(&node));
            votes && is_placed && state.replication_factor(name).is_none()
        };
        let mut table = cluster.peers().table();
        // A node that has only just died must not be chosen, so probe the choices first.
        let planned = loop {
            let mut planned = planner.plan(&state, &table, Some(node)).await;
            planned.retain(|it| it.to.is_some() && is_own(&it.group));
            let chosen = Vec::from_iter(planned.iter().filter_map(|it| it.to));
            table = cluster
                .monitor
                .refresh(chosen.clone(), self.options.deadline)
                .await;
            if chosen.iter().all(|&it| table.may_receive(it)) {
                break planned;
            }
        };
        let mut commands = assignments(&state, &planned);
        let mut options = self.options.clone();
        options.deadline = at_most(options.deadline, cluster.config().step_timeout);
        let (table, options) = (&table, &options);
        let groups = state.groups.iter().filter(|it| is_own(it.0));
        let work = groups.map(|(name, record)| {
            let (commands, id) = (commands.remove(name).unwrap_or_default(), record.id);
            async move {
                self.record_each(commands).await?;
                // An earlier call may have recorded a substitute that is still catching up.
                let is_chosen =
                    |it, role| role == Some(GroupRole::Voter) && table.can_store(it, id);
                match_record(cluster, self.replicas, name, options, is_chosen).await
            }
        });
        let work = stream::iter(Vec::from_iter(work));
        let results = work.buffer_unordered(options.concurrency(cluster.config()));
        results.collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Demotes the node to learner in `groups`. Call this before proposing `leaving`, the command
    /// that removes the node's roles in those groups from the meta state.
    ///
    /// The order matters because a node that restarts opens the groups in which the meta state
    /// gives it a role. If the roles were removed first, the node would not open groups that still
    /// count it as a voter. A group that needs the node's vote could then never remove the node.
    ///
    /// The demotion leaves the roles in the meta state unchanged, also because a replacement node
    /// would inherit them.
    pub(in crate::cluster) async fn demote(
        &mut self,
        groups: &GroupSelection,
        leaving: &MetaCommand,
    ) -> Result<(), ClusterError> {
        // Do not remove any vote for a change that would be refused.
        self.check(leaving).await?;
        let node = self.node;
        let own = |name: &_, group: &GroupRecord| groups.has(name) && group.role(node).is_some();
        self.drive(Target::NoVote, own).await
    }
}

/// Returns the nodes that could take over replicas from `node`.
fn substitutes(state: &MetaState, node: u64) -> Vec<u64> {
    let others = state.nodes.keys().copied().filter(|&it| it != node);
    others.filter(|&it| is_eligible(state, it)).collect()
}

/// Returns the groups that still need the vote of `node`, until a substitute has a replica.
fn awaited(state: &MetaState, node: u64) -> Vec<&GroupName> {
    let substitutes = substitutes(state, node);
    let groups = state.groups.iter().filter(|&(name, group)| {
        let is_meta = state.meta.as_ref() == Some(name);
        let is_free = |&it: &u64| match group.role(it) {
            Some(role) => is_meta && role == GroupRole::Learner,
            None => true,
        };
        group.voters.contains(&node)
            && (is_adding(state, name)
                || state.lacks_replicas(name) && substitutes.iter().any(is_free))
    });
    groups.map(|(name, _)| name).collect()
}

/// Returns whether a move is adding a voter to `group`.
fn is_adding(state: &MetaState, group: &GroupName) -> bool {
    let moving = state.replica_move(group);
    moving.is_some_and(|it| it.stage == MoveStage::Adding)
}
