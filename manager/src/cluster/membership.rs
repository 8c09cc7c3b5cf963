//! Adds, moves and removes nodes and groups, as sequences of steps from the `change` module.
//!
//! Every call in this module can be repeated on any node, and resumes where the previous call
//! stopped.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::change::{Change, ChangeOptions, ChangeReport, Spreader};
use super::replicas::Replicas;
use super::spec::check_group_id;
use super::{Cluster, broadcast};
use crate::change::ChangeStep;
use crate::control::at_most;
use crate::error::ClusterError;
use crate::meta::{
    GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NewGroup, NodeRecord,
    NodeStanding,
};
use crate::{GroupAction, GroupName, compare};

/// Adds, moves and removes the cluster's nodes and groups.
pub(crate) struct Membership {
    cluster: Arc<Cluster>,
    replicas: Arc<Replicas>,
    pub(super) spreader: Spreader,
}

impl Membership {
    pub(super) fn new(cluster: &Arc<Cluster>, replicas: &Arc<Replicas>) -> Self {
        let spreader = Spreader {
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(replicas),
        };
        Self {
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(replicas),
            spreader,
        }
    }

    /// Begins a change to the membership of `node`.
    pub(super) fn change<'a>(&'a self, node: u64, options: &'a ChangeOptions) -> Change<'a> {
        Change::new(&self.cluster, &self.replicas, node, options)
    }

    /// Adds a node to the cluster, with the role `role` in `groups`.
    pub(crate) async fn add(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        role: GroupRole,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let mut change = self.change(record.node, options);
        admit(&change, record, groups, role).await?;
        change.add_to_groups().await?;
        Ok(change.into_report())
    }

    /// Sets the role of a node in `groups`, or removes it from them if `role` is `None`.
    pub(crate) async fn place(
        &self,
        node: u64,
        groups: GroupSelection,
        role: Option<GroupRole>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let mut change = self.change(node, options);
        let place = MetaCommand::Place {
            node,
            groups: groups.clone(),
            role,
        };
        if role.is_none() {
            change.demote(&groups, &place).await?;
        }
        change.record(ChangeStep::NotePlace, place).await?;
        change.settle(|name, _| groups.has(name)).await?;
        Ok(change.into_report())
    }

    /// Replaces the replica of `group` on `node` with a copy of the leader's state.
    pub(crate) async fn rebuild(
        &self,
        group: &GroupName,
        node: u64,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        let (cluster, deadline) = (&self.cluster, options.deadline);
        let failed = |reason: &str| ClusterError::NotRebuilt {
            node,
            group: group.clone(),
            reason: reason.to_owned(),
        };
        let only = || GroupSelection::Some([group.clone()].into());
        let state = cluster.current_state(deadline).await?;
        let role = state.groups.get(group).and_then(|it| it.role(node));
        let (groups, role) = (only(), role.or(Some(GroupRole::Voter)));
        state.check(&MetaCommand::Place {
            node,
            groups,
            role: None,
        })?;
        // A node that is down would keep its data, and could not be added again.
        if !cluster.responds(node, deadline).await {
            return Err(failed("the node does not respond; start it"));
        }
        self.place(node, only(), None, options).await?;
        // The node must get a snapshot, because replaying the log may be what made it differ. If
        // this fails, the comparison below shows whether that mattered.
        let client = cluster.directory.placed(group);
        let client = client.map_err(|error| failed(&error.to_string()))?;
        if let Ok(progress) = client.progress(deadline).await {
            for action in [GroupAction::Snapshot, GroupAction::Purge { upto: 1 }] {
                let leader = Some([progress.leader].into());
                broadcast::act(cluster, leader, only(), action, deadline).await;
            }
        }
        self.place(node, only(), role, options).await?;
        let compared = compare::request(&client, deadline).await;
        if compared.is_ok_and(|it| it.outvoted().contains(&node)) {
            return Err(failed(
                "it differs again; check that the state machine is deterministic",
            ));
        }
        Ok(())
    }

    /// Removes a node from all groups and from the cluster.
    pub(crate) async fn remove(
        &self,
        node: u64,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let mut change = self.change(node, options);
        let removed = async {
            change.evacuate().await?;
            self.spreader.add_substitutes(&change).await?;
            change.fill_meta_voters().await?;
            let leave = MetaCommand::Leave { node };
            change.demote(&GroupSelection::All, &leave).await?;
            change.record(ChangeStep::NoteLeaving, leave).await?;
            change.remove_from_groups().await
        };
        match removed.await {
            Ok(()) => {}
            Err(error @ ClusterError::Refused(_)) => return Err(error),
            // Peers disconnect a node as soon as it is removed, so a node that removes itself may
            // get an error although it has succeeded.
            Err(_) if node == self.cluster.me() && self.learns_of_removal(options).await => {}
            Err(error) => return Err(error),
        }
        Ok(change.into_report())
    }

    /// Waits briefly for a peer to report that this node was removed, and returns whether one did.
    async fn learns_of_removal(&self, options: &ChangeOptions) -> bool {
        let deadline = options.deadline.min(self.cluster.ask_deadline());
        let reason = timeout_at(deadline, self.cluster.excluded()).await;
        let removed = NodeStanding::Removed;
        matches!(reason, Ok(ClusterError::Gone { standing, .. }) if standing == removed)
    }

    /// Gives the node `new` the roles of the node `old`, and then removes `old`.
    pub(crate) async fn replace(
        &self,
        old: u64,
        new: NodeRecord,
        options: &ChangeOptions,
    ) -> Result<(ChangeReport, ChangeReport), ClusterError> {
        let (cluster, deadline) = (&self.cluster, options.deadline);
        let mut change = self.change(new.node, options);
        copy_roles(&mut change, old, &new).await?;
        // Copying the data takes time, during which the old node may be assigned another group.
        while has_more(&*cluster.current_state(deadline).await?, old, new.node) {
            copy_roles(&mut change, old, &new).await?;
        }
        let added = change.into_report();
        let left = self.remove(old, options).await?;
        Ok((added, left))
    }

    /// Changes a node's addresses in the meta state and in its groups.
    pub(crate) async fn change_address(
        &self,
        node: u64,
        addresses: Vec<String>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let mut change = self.change(node, options);
        let moved = MetaCommand::Move { node, addresses };
        change.record(ChangeStep::NoteMove, moved).await?;
        change.settle(|_, group| group.role(node).is_some()).await?;
        Ok(change.into_report())
    }

    /// Creates a group, and waits until it is bootstrapped.
    pub(crate) async fn create_group(
        &self,
        mut group: NewGroup,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        check_group_id(&group)?;
        let (name, started) = (group.name.clone(), Instant::now());
        group.founder = self.bootstrap_node(&group, deadline).await;
        let created = MetaCommand::CreateGroup(group);
        cluster.record(created, deadline).await?;
        let is_ready = |state: &MetaState| state.groups.get(&name).is_some_and(|it| it.founded);
        let ready = cluster.wait_until(deadline, is_ready).await;
        ready
            .map(drop)
            .ok_or_else(|| cluster.progress.not_formed(started))
    }

    /// Returns the voter that should bootstrap `group`. This is the requested node, unless that is
    /// down and another voter is up. Once the choice is recorded, no other node may take over.
    async fn bootstrap_node(&self, group: &NewGroup, deadline: Instant) -> u64 {
        let (voters, requested) = (&group.voters, group.founder);
        // The meta group refuses a request for a node that is not a voter.
        if voters.len() > 1 && voters.contains(&requested) {
            for &node in voters.range(requested..).chain(voters.range(..requested)) {
                let half = deadline.saturating_duration_since(Instant::now()) / 2;
                if self.cluster.responds(node, at_most(deadline, half)).await {
                    return node;
                }
            }
        }
        requested
    }

    /// Records that the group with this name is deleted.
    pub(crate) async fn delete_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        let state = cluster.current_state(deadline).await?;
        let Some(record) = state.groups.get(group) else {
            return Ok(());
        };
        // Include the ID: after a lost response, the command may be applied again once the name
        // belongs to another group.
        let removed = MetaCommand::RemoveGroup {
            group: group.clone(),
            id: record.id,
        };
        cluster.record(removed, deadline).await.map(drop)
    }
}

/// Returns the roles of `node` that its replacement inherits. A role that is being moved ends up
/// elsewhere.
fn inherited(state: &MetaState, node: u64) -> impl Iterator<Item = (&GroupName, GroupRole)> {
    let is_moving = move |name| {
        state
            .replica_move(name)
            .is_some_and(|it| it.from == Some(node))
    };
    state.groups_of(node).filter(move |it| !is_moving(it.0))
}

/// Returns whether `other` has yet to inherit a role from `node`.
fn has_more(state: &MetaState, node: u64, other: u64) -> bool {
    let mut groups = inherited(state, node).filter_map(|it| state.groups.get(it.0));
    groups.any(|group| group.role(other).is_none())
}

/// Admits a node and assigns it to `groups`. A node that is still joining takes the addresses in
/// `record`, because a mistyped address is a common reason why a node has not joined.
async fn admit(
    change: &Change<'_>,
    record: NodeRecord,
    groups: GroupSelection,
    role: GroupRole,
) -> Result<(), ClusterError> {
    let (node, addresses) = (record.node, record.addresses.clone());
    let join = MetaCommand::Join {
        record,
        groups,
        role,
    };
    let joined = change.record(ChangeStep::NoteJoining, join.clone()).await;
    if !matches!(
        joined,
        Err(ClusterError::Refused(MetaRefusal::OtherAddress { .. }))
    ) {
        return joined;
    }
    let state = change.current_state().await?;
    if state.standing(node) != Some(NodeStanding::Joining) {
        return joined;
    }
    let moved = MetaCommand::Move { node, addresses };
    change.record(ChangeStep::NoteMove, moved).await?;
    change.record(ChangeStep::NoteJoining, join).await
}

/// Adds the node `new` to every group of the node `old`, with the same role in each group.
async fn copy_roles(
    change: &mut Change<'_>,
    old: u64,
    new: &NodeRecord,
) -> Result<(), ClusterError> {
    // Read the current state, because a group missing from a stale state would lose a voter.
    let state = change.current_state().await?;
    let standing = state.standing(old);
    let standing = standing.ok_or(MetaRefusal::UnknownNode { node: old })?;
    // If the old node is already leaving, an earlier call has recorded its groups for the new
    // node.
    if matches!(standing, NodeStanding::Joining | NodeStanding::Member) {
        let of = |role| {
            let roles = inherited(&state, old).filter(|it| it.1 == role);
            GroupSelection::Some(roles.map(|it| it.0.clone()).collect())
        };
        let learner = GroupRole::Learner;
        admit(change, new.clone(), of(learner), learner).await?;
        // A joining node is already in `meta`, so only `Place` can give it the old node's vote
        // there.
        let votes = MetaCommand::Place {
            node: new.node,
            groups: of(GroupRole::Voter),
            role: Some(GroupRole::Voter),
        };
        change.record(ChangeStep::NotePlace, votes).await?;
        change.record_evacuation(old).await?;
        change.record_vacating(old, Some(new.node)).await?;
    }
    change.add_to_groups().await
}
