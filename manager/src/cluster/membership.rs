//! The application's entry points for adding, moving and removing nodes and groups.
//!
//! Every call in this module can be repeated on any node, and resumes where the previous call
//! stopped.

use tokio::time::Instant;

use super::change::{Change, ChangeOptions, ChangeReport, ChangeStep};
use super::error::ClusterError;
use super::spec::free_number;
use crate::meta::{
    GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NewGroup, NodeRecord,
    NodeStanding,
};
use crate::{GroupName, RaftManager};

impl RaftManager {
    /// Adds a node to the cluster as a voter of `groups`.
    ///
    /// The node is admitted immediately. The call waits until the node is running, adds it to each
    /// group as a learner, and promotes it once it has nearly caught up. Each group is changed by
    /// its own leader, on whichever node that runs.
    ///
    /// If the node is already in the cluster, it is added to those of `groups` that it is not in
    /// yet, and keeps its role in the others. Use [`RaftManager::promote`] to make a learner a
    /// voter. If the node has not finished joining, the call also corrects its addresses.
    ///
    /// In a cluster with [zones](crate::zones), the manager afterwards demotes a voter of any group
    /// that would otherwise not survive the loss of a zone.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`]. Use [`ClusterError::is_retryable`] to decide whether to retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change stops partway. Call again on any node to resume it.
    pub async fn add_node(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.join(record, groups, GroupRole::Voter, options).await
    }

    /// Adds a node to the cluster as a learner of `groups`. A learner receives a group's log but
    /// does not vote.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn add_learner(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.join(record, groups, GroupRole::Learner, options).await
    }

    async fn join(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        role: GroupRole,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        record.validate()?;
        let cluster = self.cluster()?;
        let mut change = Change::new(&cluster, record.node, options);
        change.admit(record, groups, role).await?;
        change.take_in().await?;
        Ok(change.into_report())
    }

    /// Makes a node a voter of `groups`.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn promote(
        &self,
        node: u64,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.place(node, groups, Some(GroupRole::Voter), options)
            .await
    }

    /// Sets the role of a cluster node in `groups`, or removes it from them if `role` is `None`.
    ///
    /// A node can leave `meta` only through [`RaftManager::remove_node`], so
    /// [`GroupSelection::All`] with no role is refused.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn place(
        &self,
        node: u64,
        groups: GroupSelection,
        role: Option<GroupRole>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let cluster = self.cluster()?;
        let mut change = Change::new(&cluster, node, options);
        let place = MetaCommand::Place {
            node,
            groups: groups.clone(),
            role,
        };
        if role.is_none() {
            change.take_votes(&groups, &place).await?;
        }
        change.note(ChangeStep::NotePlace, place).await?;
        change.settle(|name, _| groups.has(name)).await?;
        Ok(change.into_report())
    }

    /// Permanently removes a node from all groups and from the cluster. The node's ID can never be
    /// used again.
    ///
    /// The node does not have to be running. It first gives up leading any group, and then stops
    /// being a voter. Once the node has left all groups, every peer closes its link to the node and
    /// reports the removal as the reason.
    ///
    /// If the node is a voter of the meta group, where [not all nodes
    /// vote](crate::META_VOTERS_MAX), another responsive node is first promoted to replace it. In a
    /// cluster with [zones](crate::zones), every group in which the node votes first gains a
    /// substitute, if a suitable node is available.
    ///
    /// A group refuses to remove a voter that it needs for a quorum while other voters are
    /// unresponsive. The error names the unresponsive voters: restart them, or remove them first.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`]. [`MetaRefusal::LastVoter`] names a group whose only voter is
    /// the node being removed.
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn remove_node(
        &self,
        node: u64,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let cluster = self.cluster()?;
        let mut change = Change::new(&cluster, node, options);
        change.add_substitutes().await?;
        change.fill_meta().await?;
        let leave = MetaCommand::Leave { node };
        change.take_votes(&GroupSelection::All, &leave).await?;
        change.note(ChangeStep::NoteLeaving, leave).await?;
        change.take_out().await?;
        Ok(change.into_report())
    }

    /// Replaces a lost node with a new one. Use this to recover from
    /// [`ClusterError::LostIdentity`].
    ///
    /// The new node gets the groups and roles of the old one, which is then removed as by
    /// [`RaftManager::remove_node`]. Returns the reports for the new node and the old node, in that
    /// order.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn replace_node(
        &self,
        old: u64,
        new: NodeRecord,
        options: &ChangeOptions,
    ) -> Result<(ChangeReport, ChangeReport), ClusterError> {
        let cluster = self.cluster()?;
        let mut change = Change::new(&cluster, new.node, options);
        change.succeed(old, &new).await?;
        // Copying the data takes time, during which the old node may be assigned another group.
        while has_more(&*cluster.current(options.deadline).await?, old, new.node) {
            change.succeed(old, &new).await?;
        }
        let taken_in = change.into_report();
        let left = self.remove_node(old, options).await?;
        Ok((taken_in, left))
    }

    /// Changes a node's addresses in the roster of every node and in the memberships of its groups.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn change_address(
        &self,
        node: u64,
        addresses: Vec<String>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        let cluster = self.cluster()?;
        let mut change = Change::new(&cluster, node, options);
        let moved = MetaCommand::Move { node, addresses };
        change.note(ChangeStep::NoteMove, moved).await?;
        change.settle(|_, group| group.role(node).is_some()).await?;
        Ok(change.into_report())
    }

    /// Creates a group and waits until it is bootstrapped. Each member node opens its replica
    /// through its group factory.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`]. After [`ClusterError::NotFormed`], which means that the deadline
    /// passed, the bootstrap continues in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not be created. It is safe to call again.
    pub async fn create_group(
        &self,
        group: NewGroup,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = self.cluster()?;
        free_number(&group)?;
        let (name, started) = (group.name.clone(), Instant::now());
        let created = MetaCommand::CreateGroup(group);
        cluster.note(created, deadline).await?;
        let is_founded = |state: &MetaState| state.groups.get(&name).is_some_and(|it| it.founded);
        let founded = cluster.once(deadline, is_founded).await;
        founded.map(drop).ok_or_else(|| cluster.not_formed(started))
    }

    /// Permanently deletes a group from the whole cluster. Its group ID is never reused.
    ///
    /// Every node shuts down its replica and has its factory destroy the data. The call returns
    /// once the deletion is recorded, before the nodes have done that. It deletes the group that
    /// has this name when the call starts, never one that is created later.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`] if the deletion was refused or could not be confirmed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not be deleted. It is safe to call again,
    /// unless the name may have been reused for a new group in the meantime.
    pub async fn delete_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = self.cluster()?;
        let state = cluster.current(deadline).await?;
        let Some(record) = state.groups.get(group) else {
            return Ok(());
        };
        // Include the ID: after a lost response, the command may be applied again once the name
        // belongs to another group.
        let removed = MetaCommand::RemoveGroup {
            group: group.clone(),
            id: record.id,
        };
        cluster.note(removed, deadline).await.map(drop)
    }
}

/// Returns whether `node` is assigned to a group that `other` is not assigned to.
fn has_more(state: &MetaState, node: u64, other: u64) -> bool {
    let mut groups = state.groups.values();
    groups.any(|group| group.role(node).is_some() && group.role(other).is_none())
}

impl Change<'_> {
    /// Admits a node and assigns it to `groups`. A node that is still joining takes the addresses in
    /// `record`, because a mistyped address is a common reason why a node has not joined.
    async fn admit(
        &self,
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
        let joined = self.note(ChangeStep::NoteJoining, join.clone()).await;
        if !matches!(
            joined,
            Err(ClusterError::Refused(MetaRefusal::OtherAddress { .. }))
        ) {
            return joined;
        }
        let state = self.cluster.current(self.options.deadline).await?;
        if state.standing(node) != Some(NodeStanding::Joining) {
            return joined;
        }
        let moved = MetaCommand::Move { node, addresses };
        self.note(ChangeStep::NoteMove, moved).await?;
        self.note(ChangeStep::NoteJoining, join).await
    }

    /// Adds the node `new` to every group of the node `old`, with the same role in each group.
    async fn succeed(&mut self, old: u64, new: &NodeRecord) -> Result<(), ClusterError> {
        // Read the current state, because a group missing from a stale state would lose a voter.
        let state = self.cluster.current(self.options.deadline).await?;
        let standing = state.standing(old);
        let standing = standing.ok_or(MetaRefusal::UnknownNode { node: old })?;
        // If the old node is already leaving, an earlier call has recorded its groups for the new
        // node.
        if matches!(standing, NodeStanding::Joining | NodeStanding::Member) {
            let of = |role| {
                let roles = state.groups_of(old).filter(|it| it.1 == role);
                GroupSelection::Some(roles.map(|it| it.0.clone()).collect())
            };
            let learner = GroupRole::Learner;
            self.admit(new.clone(), of(learner), learner).await?;
            // A joining node is already in `meta`, so only `Place` can give it the old node's vote
            // there.
            let votes = MetaCommand::Place {
                node: new.node,
                groups: of(GroupRole::Voter),
                role: Some(GroupRole::Voter),
            };
            self.note(ChangeStep::NotePlace, votes).await?;
            self.note_vacating(old, Some(new.node)).await?;
        }
        self.take_in().await
    }
}
