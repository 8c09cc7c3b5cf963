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
use crate::data::config::STEP_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::meta::{
    GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NodeStanding,
};
use crate::data::replication::MoveStage;
use crate::node::many::{Scan, pause_after_scan};
use crate::observation::peers::Table;
use crate::plan::voters::{assignments, is_eligible};
use crate::requests::control::at_most;

/// How long to wait for a leaving node to bootstrap the groups that it is responsible for. The wait
/// is limited because the node may be dead.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(10);

impl Change<'_> {
    /// Checks that the meta group would accept the command `leaving`. In a new cluster, this first
    /// waits for the leaving node to bootstrap its groups.
    async fn check(&self, leaving: &MetaCommand) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        cluster.current_state(self.options.deadline).await?;

        let has_bootstrapped =
            |state: &MetaState| !matches!(state.check(leaving), Err(MetaRefusal::Unfounded { .. }));
        // On timeout, the refusal below explains what is missing.
        let deadline = at_most(self.options.deadline, BOOTSTRAP_WAIT);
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

    /// Waits until the controller has given another replica to every group that would fall below
    /// its replication factor without this node, as far as the remaining nodes allow. If the node
    /// is down, this waits only for the moves that are possible, because the node cannot vote
    /// anyway.
    pub(in crate::cluster) async fn evacuate(&self, planner: &Planner) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        let node = self.node;
        let deadline = self.options.deadline;
        let mut changes = cluster.meta.changes();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            // No group relies on a node that has not finished joining.
            if state.replication.is_none() || state.standing(node) != Some(NodeStanding::Member) {
                return Ok(());
            }

            let table = cluster.peers().table();
            let mut remaining = awaited(&state, node);
            if !table.is_up(node) && !remaining.is_empty() {
                let planned = planner.plan(&state, &table, None).await;
                let receiving: BTreeSet<_> = planned
                    .into_iter()
                    .filter(|change| change.to.is_some())
                    .map(|change| change.group)
                    .collect();
                remaining.retain(|name| {
                    is_adding(&state, name)
                        || receiving.contains(name)
                        || lacks_majority(&state, &table, name)
                });
            }
            let Some(&first) = remaining.first() else {
                return Ok(());
            };

            let advice = if lacks_majority(&state, &table, first) {
                "; it has no majority, so start its nodes or run `quicraft repair`"
            } else if remaining.iter().any(|name| is_adding(&state, name)) {
                ""
            } else {
                "; if this lasts, start or remove the nodes that are down or have not finished \
                 joining, and check that the others have room"
            };
            let remaining = remaining.len();
            let group = first.clone();
            self.report(format_args!(
                "{remaining} replicas have yet to move, including {group}{advice}"
            ));
            if Instant::now() >= deadline {
                return Err(ClusterError::NotEvacuated {
                    node,
                    remaining,
                    group: Some(group),
                });
            }

            let groups = state.groups.len();
            drop(state);
            pause_after_scan(Scan::Status, groups).await;
            drop(timeout_at(deadline.min(cluster.ask_deadline()), changes.changed()).await);
        }
    }

    /// Gives the node's votes in the groups without a replication factor to other nodes, as far as
    /// the planner finds any. This does not leave the work to the meta group's leader, because that
    /// leader may run an older release.
    pub(in crate::cluster) async fn add_substitutes(
        &self,
        planner: &Planner,
    ) -> Result<(), ClusterError> {
        self.check(&MetaCommand::Leave { node: self.node }).await?;
        self.report(format_args!("other nodes are taking over its votes"));
        loop {
            match self.try_substitutes(planner).await {
                // Retry, because a substitute may have failed. The next attempt leaves it out.
                Err(_) if Instant::now() < self.options.deadline => self.cluster.pause().await,
                result => return result,
            }
        }
    }

    async fn try_substitutes(&self, planner: &Planner) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        let node = self.node;
        let state = cluster.meta.state();
        let needs_substitute = |name: &GroupName| {
            let is_placed = state.spread_settings(name).is_some() || *name == cluster.meta_name;
            let has_vote = state
                .groups
                .get(name)
                .is_some_and(|group| group.voters.contains(&node));
            has_vote && is_placed && state.replication_factor(name).is_none()
        };

        let mut table = cluster.peers().table();
        // A node that has only just died must not be chosen, so probe the choices first.
        let planned = loop {
            let mut planned = planner.plan(&state, &table, Some(node)).await;
            planned.retain(|change| change.to.is_some() && needs_substitute(&change.group));
            let chosen: Vec<_> = planned.iter().filter_map(|change| change.to).collect();
            table = cluster
                .monitor
                .refresh(chosen.clone(), self.options.deadline)
                .await;
            if chosen
                .iter()
                .all(|&substitute| table.may_receive(substitute))
            {
                break planned;
            }
        };

        let mut commands = assignments(&state, &planned);
        let mut options = self.options.clone();
        options.deadline = at_most(options.deadline, STEP_TIMEOUT);
        let table = &table;
        let options = &options;
        let mut work = Vec::new();
        for (name, record) in &state.groups {
            if !needs_substitute(name) {
                continue;
            }
            let commands = commands.remove(name).unwrap_or_default();
            let id = record.id;
            work.push(async move {
                self.record_each(commands).await?;
                // An earlier call may have recorded a substitute that is still catching up.
                let is_chosen =
                    |member, role| role == Some(GroupRole::Voter) && table.can_store(member, id);
                match_record(cluster, self.replicas, name, options, is_chosen).await
            });
        }

        let results: Vec<_> = stream::iter(work)
            .buffer_unordered(options.concurrency(cluster.config()))
            .collect()
            .await;
        results.into_iter().collect()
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
        self.drive(Target::NoVote, |name, group| {
            groups.has(name) && group.role(node).is_some()
        })
        .await
    }
}

/// Returns the nodes that could take over replicas from `node`.
fn substitutes(state: &MetaState, node: u64) -> Vec<u64> {
    state
        .nodes
        .keys()
        .copied()
        .filter(|&other| other != node && is_eligible(state, other))
        .collect()
}

/// Returns the groups that still need the vote of `node`, until a substitute has a replica.
fn awaited(state: &MetaState, node: u64) -> Vec<&GroupName> {
    let substitutes = substitutes(state, node);
    let mut awaited = Vec::new();
    for (name, group) in &state.groups {
        if !group.voters.contains(&node) {
            continue;
        }
        let is_meta = state.meta.as_ref() == Some(name);
        let is_free = |&substitute: &u64| match group.role(substitute) {
            Some(role) => is_meta && role == GroupRole::Learner,
            None => true,
        };
        let awaits_substitute = || state.lacks_replicas(name) && substitutes.iter().any(is_free);
        if is_adding(state, name) || awaits_substitute() {
            awaited.push(name);
        }
    }
    awaited
}

/// Returns whether too few of the voters that hold a replica of `group` are working to commit.
fn lacks_majority(state: &MetaState, table: &Table, group: &GroupName) -> bool {
    let voters = state
        .holders(group)
        .filter(|&node| state.role_in(group, node) == Some(GroupRole::Voter));
    let id = state.groups.get(group).map_or(0, |record| record.id);
    !table.verdict(id, voters).can_commit()
}

/// Returns whether a move is adding a voter to `group`.
fn is_adding(state: &MetaState, group: &GroupName) -> bool {
    state
        .replica_move(group)
        .is_some_and(|moving| moving.stage == MoveStage::Adding)
}
