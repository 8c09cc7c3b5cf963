//! The cluster state that results from applying [`MetaCommand`]s. Applying a command is
//! deterministic, so the state is the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::{GroupRole, GroupSelection, MetaCommand, MetaRefusal, NewGroup};
use super::named::NamedState;
use super::node_record::{NodeRecord, NodeStanding};
use super::operations::Operations;
use super::release::ReleaseState;
use super::replication::Replication;
use super::zones::Zones;
use crate::GroupName;

/// The number of voters at which the `meta` group is full. Any further node joins that group as a
/// learner.
///
/// Seven voters tolerate three failures, and more voters would only slow down every cluster change.
/// A learner still has the full cluster state, and is promoted when a voter leaves. The limit
/// applies only to joining nodes: all initial members vote, as does any node
/// [promoted](crate::RaftManager::promote) in the `meta` group. A cluster with a replication factor
/// has at most [`META_REPLICAS`](crate::data::meta::replication::META_REPLICAS) voters instead.
pub(crate) const META_VOTERS_MAX: usize = 7;

/// The lowest reserved group ID. Every node uses the two highest IDs internally (see
/// [`GroupId`](quicraft_transport::GroupId)).
pub(crate) const NUMBERS_END: u64 = u64::MAX - 1;

/// A node's record and its membership state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeEntry {
    /// The node's record.
    pub record: NodeRecord,
    /// The node's membership state.
    pub standing: NodeStanding,
    /// Whether the node has registered, which means that it has stored the cluster ID. If a
    /// registered node has an empty disk, it is assumed to have lost its data.
    pub seated: bool,
}

/// The cluster's record of a group, including its desired members. The actual members are listed in
/// the group's own Raft membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupRecord {
    /// The group ID used on the wire.
    pub id: u64,
    /// The desired voters.
    pub voters: BTreeSet<u64>,
    /// The desired learners.
    pub learners: BTreeSet<u64>,
    /// The node that bootstraps the group.
    pub founder: u64,
    /// Whether the group has been bootstrapped. A group is never bootstrapped twice.
    pub founded: bool,
}

impl GroupRecord {
    /// Returns the desired role of `node` in the group, if it has one.
    pub fn role(&self, node: u64) -> Option<GroupRole> {
        if self.voters.contains(&node) {
            Some(GroupRole::Voter)
        } else if self.learners.contains(&node) {
            Some(GroupRole::Learner)
        } else {
            None
        }
    }

    pub(crate) fn place(&mut self, node: u64, role: Option<GroupRole>) {
        self.voters.remove(&node);
        self.learners.remove(&node);
        match role {
            Some(GroupRole::Voter) => {
                self.voters.insert(node);
            }
            Some(GroupRole::Learner) => {
                self.learners.insert(node);
            }
            None => {}
        }
        if !self.voters.contains(&self.founder) && !self.founded {
            self.founder = self.voters.first().copied().unwrap_or_default();
        }
    }
}

/// Returns the group called `name` only if it has the ID `id`, because a late command may arrive
/// after the name was reused.
fn group_with_id<'a>(
    groups: &'a mut BTreeMap<GroupName, GroupRecord>,
    name: &GroupName,
    id: u64,
) -> Option<&'a mut GroupRecord> {
    groups.get_mut(name).filter(|group| group.id == id)
}

/// The state of the cluster, as applied by its `meta` group.
///
/// Every release can deserialize the state that an earlier release serialized. Earlier releases can
/// deserialize this state as long as the cluster has used neither zones nor an active release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetaState {
    /// The cluster ID, or 0 before the cluster is bootstrapped.
    pub uid: u128,
    /// Every node that was ever in the cluster, including removed ones.
    pub nodes: BTreeMap<u64, NodeEntry>,
    /// All groups, including the `meta` group.
    pub groups: BTreeMap<GroupName, GroupRecord>,
    /// The `meta` group's name, once the cluster is bootstrapped.
    pub meta: Option<GroupName>,
    /// The IDs of deleted groups, other than named shards.
    pub retired: BTreeSet<u64>,
    /// The zones of the nodes and the zone settings of the groups, or `None` if the cluster has
    /// never used zones.
    pub zones: Option<Zones>,
    /// The application's active release, or `None` if the cluster has never switched to a release
    /// or held a switch back.
    pub release: Option<ReleaseState>,
    /// Whether the cluster was restored from a backup or recovered from a lost majority.
    pub is_restored: bool,
    /// The replication factors and the replica moves, or `None` if the cluster has never had a
    /// factor or paused rebalancing. It is set only after `release`.
    pub replication: Option<Replication>,
    /// The protocol version that the cluster has switched to, or `None` before its first switch. See
    /// [`RaftManager::active_protocol`](crate::RaftManager::active_protocol).
    pub protocol: Option<u16>,
    /// The operations that are in progress or have ended recently.
    pub operations: Operations,
    /// The IDs of the [read replicas](crate::RaftManager::add_read_replica), which vote in no group.
    pub read_replicas: BTreeSet<u64>,
    /// The names of the shards that the `quicraft` crate has created at run time. This field is not a
    /// stable API.
    #[doc(hidden)]
    pub named: NamedState,
}

impl MetaState {
    /// Returns the membership state of `node`, or `None` if it is unknown.
    pub fn standing(&self, node: u64) -> Option<NodeStanding> {
        self.nodes.get(&node).map(|entry| entry.standing)
    }

    /// Returns whether `node` has finished joining, and is not leaving.
    pub(crate) fn is_full_member(&self, node: u64) -> bool {
        self.standing(node) == Some(NodeStanding::Member)
    }

    /// Returns whether `group` is the group that holds this state.
    pub(crate) fn is_meta_group(&self, group: &GroupName) -> bool {
        self.meta.as_ref() == Some(group)
    }

    /// Returns the desired voters of `group`, or none if the group does not exist.
    pub(crate) fn recorded_voters(&self, group: &GroupName) -> impl Iterator<Item = u64> + use<'_> {
        self.groups
            .get(group)
            .into_iter()
            .flat_map(|record| record.voters.iter().copied())
    }

    /// Returns the nodes that are allowed to connect. These are all nodes that have not been
    /// removed.
    pub fn admitted(&self) -> impl Iterator<Item = &NodeEntry> {
        self.nodes
            .values()
            .filter(|entry| entry.standing != NodeStanding::Removed)
    }

    /// Returns the desired role of `node` in `group`, if the group exists and the node has one.
    pub(crate) fn role_in(&self, group: &GroupName, node: u64) -> Option<GroupRole> {
        self.groups.get(group)?.role(node)
    }

    /// Returns the groups that `node` is assigned to, with its desired role in each.
    pub fn groups_of(&self, node: u64) -> impl Iterator<Item = (&GroupName, GroupRole)> {
        self.groups
            .iter()
            .filter_map(move |(name, group)| Some((name, group.role(node)?)))
    }

    /// Checks whether `command` would be accepted, without applying it.
    pub(crate) fn check(&self, command: &MetaCommand) -> Result<(), MetaRefusal> {
        self.clone().apply(command)
    }

    /// Applies a command. A refused command may be partly applied, so the caller must discard the
    /// state.
    pub(super) fn apply(&mut self, command: &MetaCommand) -> Result<(), MetaRefusal> {
        if self.changes_named_shard(command) {
            self.apply_change(command)?;
            self.update_replication();
            self.update_operations(command);
            return Ok(());
        }

        let nodes = self.nodes.clone();
        let last_operation = self.operations.last_id;
        let applied = self.apply_change(command);
        // Membership changes do not see the pending shards, whose members may now be wrong.
        if self.nodes != nodes || self.operations.last_id != last_operation {
            self.named.abandon_all();
        }
        self.update_zones();
        self.update_replication();
        self.update_read_replicas();
        self.update_operations(command);
        applied
    }

    /// Returns whether `command` only creates or deletes a named shard. Applying such a command scans no
    /// other groups, and changes nothing if the command is refused.
    pub(super) fn changes_named_shard(&self, command: &MetaCommand) -> bool {
        match command {
            MetaCommand::Named(_) => true,
            MetaCommand::RemoveGroup { id, .. } => self.named.reserves(*id),
            _ => false,
        }
    }

    /// Applies a command, without updating the derived parts of the state.
    pub(super) fn apply_change(&mut self, command: &MetaCommand) -> Result<(), MetaRefusal> {
        match command {
            MetaCommand::Found {
                uid,
                founder,
                joining,
                meta,
                groups,
            } => self.bootstrap(*uid, founder, joining, meta, groups),
            MetaCommand::Reset(state) => {
                self.clone_from(state);
                Ok(())
            }
            // This is allowed before bootstrap, because a new cluster switches to its release
            // before it has any groups.
            MetaCommand::Release(command) => {
                self.release.get_or_insert_default().apply(*command);
                Ok(())
            }
            MetaCommand::Protocol(version) => {
                self.switch_protocol(*version);
                Ok(())
            }
            // A new cluster also records its replication factors before bootstrap.
            MetaCommand::Replication(command) => self.apply_replication(command),
            // All other commands need a cluster that is bootstrapped, and so has an ID.
            _ if self.uid == 0 => Err(MetaRefusal::NotFounded),
            MetaCommand::Seat { node } => {
                self.joining_or_member_mut(*node)?.seated = true;
                Ok(())
            }
            MetaCommand::Join {
                record,
                groups,
                role,
            } => self.join(record, groups, *role),
            MetaCommand::Joined { node } => {
                self.joining_or_member_mut(*node)?.standing = NodeStanding::Member;
                Ok(())
            }
            MetaCommand::Leave { node } => self.leave(*node),
            MetaCommand::Left { node } => self.left(*node),
            MetaCommand::Move { node, addresses } => self.move_to(*node, addresses),
            MetaCommand::Place { node, groups, role } => self.place(*node, groups, *role),
            MetaCommand::CreateGroup(group) => self.create(group),
            MetaCommand::GroupFounded { group, id } => {
                if let Some(group) = group_with_id(&mut self.groups, group, *id) {
                    group.founded = true;
                }
                Ok(())
            }
            MetaCommand::NewFounder { group, id, founder } => {
                self.new_founder(group, *id, *founder)
            }
            MetaCommand::RemoveGroup { group, id } => self.remove_group(group, *id),
            MetaCommand::Zones(command) => self.apply_zones(command),
            MetaCommand::Operation(command) => self.apply_operation(command),
            MetaCommand::Named(command) => self.apply_named(command),
        }
    }

    fn bootstrap(
        &mut self,
        uid: u128,
        founder: &NodeRecord,
        joining: &[NodeRecord],
        meta: &NewGroup,
        groups: &[NewGroup],
    ) -> Result<(), MetaRefusal> {
        if self.uid != 0 {
            if self.uid != uid {
                return Err(MetaRefusal::Founded { uid: self.uid });
            }
            return Ok(());
        }

        self.uid = uid.max(1);
        self.enter(founder, NodeStanding::Member)?;
        self.entry_mut(founder.node)?.seated = true;
        for record in joining {
            self.enter(record, NodeStanding::Joining)?;
        }

        self.create(meta)?;
        self.group_mut(&meta.name)?.founded = true;
        self.meta = Some(meta.name.clone());
        if let Some(limit) = self.replication_factor(&meta.name) {
            // The bootstrap node keeps its vote, and counts towards the limit.
            let others = meta.voters.iter().filter(|&&node| node != founder.node);
            for &node in others.skip(limit - 1) {
                self.set_role(&meta.name, node, Some(GroupRole::Learner))?;
            }
        }

        for group in groups {
            self.create(group)?;
        }
        Ok(())
    }

    fn enter(&mut self, record: &NodeRecord, standing: NodeStanding) -> Result<(), MetaRefusal> {
        self.check_addresses(record)?;
        let entry = NodeEntry {
            record: record.clone(),
            standing,
            seated: false,
        };
        self.nodes.insert(record.node, entry);
        Ok(())
    }

    fn check_addresses(&self, record: &NodeRecord) -> Result<(), MetaRefusal> {
        record
            .validate()
            .map_err(|invalid| MetaRefusal::Invalid(invalid.to_string()))?;
        let others = self
            .admitted()
            .filter(|entry| entry.record.node != record.node);
        for other in others {
            let taken = &other.record.addresses;
            if let Some(address) = record
                .addresses
                .iter()
                .find(|address| taken.contains(address))
            {
                return Err(MetaRefusal::AddressTaken {
                    node: record.node,
                    address: address.clone(),
                    holder: other.record.node,
                });
            }
        }
        Ok(())
    }

    fn join(
        &mut self,
        record: &NodeRecord,
        groups: &GroupSelection,
        role: GroupRole,
    ) -> Result<(), MetaRefusal> {
        let node = record.node;
        let is_new = !self.nodes.contains_key(&node);
        if is_new {
            self.enter(record, NodeStanding::Joining)?;
        }
        let known = &self.joining_or_member_mut(node)?.record.addresses;
        if *known != record.addresses {
            return Err(MetaRefusal::OtherAddress {
                node,
                known: known.join(", "),
            });
        }

        if role == GroupRole::Voter {
            self.check_may_vote(node)?;
        } else if *groups == GroupSelection::All && self.records_read_replicas() {
            self.record_read_replica(node, is_new)?;
        }

        // Adding a node again cancels its removal, if the node is still being vacated.
        if let Some(replication) = &mut self.replication {
            let was_vacating = replication.vacating.remove(&node);
            if was_vacating && let Some(zones) = &mut self.zones {
                zones.vacating.remove(&node);
            }
        }

        let meta = self.meta.clone();
        if let Some(name) = &meta
            && let Some(group) = self.groups.get(name)
            && group.role(node).is_none()
        {
            let may_vote = group.voters.len() < META_VOTERS_MAX && !self.has_enough_voters(name);
            let role = if may_vote { role } else { GroupRole::Learner };
            self.set_role(name, node, Some(role))?;
        }

        // Keep existing roles, so that repeating the command changes nothing.
        for name in self.selected(groups)? {
            if self.is_meta_group(&name) {
                continue;
            }
            let is_wanted = role == GroupRole::Learner || !self.has_enough_voters(&name);
            if is_wanted && self.group_mut(&name)?.role(node).is_none() {
                self.set_role(&name, node, Some(role))?;
            }
        }
        Ok(())
    }

    /// Returns whether `group` has as many voters as its replication factor. A joining node becomes
    /// a voter of such a group only through rebalancing.
    fn has_enough_voters(&self, group: &GroupName) -> bool {
        self.replication_factor(group).is_some() && !self.lacks_replicas(group)
    }

    /// Gives `node` the role that the application has chosen for it in a group.
    fn set_role(
        &mut self,
        name: &GroupName,
        node: u64,
        role: Option<GroupRole>,
    ) -> Result<(), MetaRefusal> {
        let group = self.group_mut(name)?;
        let was_voter = group.voters.contains(&node);
        group.place(node, role);
        if let Some(zones) = &mut self.zones
            && let Some(group) = self.groups.get(name)
        {
            zones.placed(name, group, node, was_voter);
        }
        Ok(())
    }

    fn leave(&mut self, node: u64) -> Result<(), MetaRefusal> {
        if self.entry_mut(node)?.standing == NodeStanding::Removed {
            return Ok(());
        }
        let all: Vec<_> = self.groups.keys().cloned().collect();
        self.check_not_needed(node, &all)?;
        for group in self.groups.values_mut() {
            group.place(node, None);
        }
        self.entry_mut(node)?.standing = NodeStanding::Leaving;
        Ok(())
    }

    fn left(&mut self, node: u64) -> Result<(), MetaRefusal> {
        let entry = self.entry_mut(node)?;
        let standing = entry.standing;
        if matches!(standing, NodeStanding::Joining | NodeStanding::Member) {
            return Err(MetaRefusal::Standing { node, standing });
        }
        entry.standing = NodeStanding::Removed;
        Ok(())
    }

    fn move_to(&mut self, node: u64, addresses: &[String]) -> Result<(), MetaRefusal> {
        let entry = self.entry_mut(node)?;
        if entry.standing == NodeStanding::Removed {
            return Err(MetaRefusal::Standing {
                node,
                standing: entry.standing,
            });
        }
        let mut record = entry.record.clone();
        record.addresses = addresses.to_vec();
        self.check_addresses(&record)?;
        self.entry_mut(node)?.record = record;
        Ok(())
    }

    fn place(
        &mut self,
        node: u64,
        groups: &GroupSelection,
        role: Option<GroupRole>,
    ) -> Result<(), MetaRefusal> {
        self.joining_or_member_mut(node)?;
        let names = self.selected(groups)?;
        if role.is_none()
            && let Some(meta) = names.iter().find(|name| self.is_meta_group(name))
        {
            return Err(MetaRefusal::Meta {
                group: meta.clone(),
            });
        }
        if role != Some(GroupRole::Voter) {
            self.check_not_needed(node, &names)?;
        } else if !names.is_empty() {
            self.read_replicas.remove(&node);
        }
        for name in names {
            self.set_role(&name, node, role)?;
        }
        Ok(())
    }

    fn create(&mut self, new: &NewGroup) -> Result<(), MetaRefusal> {
        let group = new.name.clone();
        if let Some(known) = self.groups.get(&group) {
            let is_same = new.id.is_none_or(|id| id == known.id)
                && new.voters == known.voters
                && &new.learners - &self.read_replicas == &known.learners - &self.read_replicas;
            if !is_same {
                return Err(MetaRefusal::GroupExists { group });
            }
            return Ok(());
        }

        if self.named.has_set(group.family()) {
            return Err(MetaRefusal::Invalid(format!(
                "group {group} cannot be created, because the shards of its set are named"
            )));
        }
        if new.voters.is_empty() {
            return Err(MetaRefusal::Invalid(format!(
                "group {group} has no voter; give it at least one node"
            )));
        }
        if !new.voters.contains(&new.founder) {
            return Err(MetaRefusal::Invalid(format!(
                "group {group} cannot be bootstrapped by node {}, which is not one of its voters",
                new.founder
            )));
        }
        for &node in new.voters.iter().chain(&new.learners) {
            self.joining_or_member_mut(node)?;
        }
        for &node in &new.voters {
            self.check_may_vote(node)?;
        }
        let mut learners = &new.learners - &new.voters;
        // A read replica may have been added since the proposer chose the members.
        if self.records_read_replicas() {
            learners.extend(self.learners_of_new_groups());
        }

        let id = new.id.unwrap_or_else(|| self.next_group_id());
        let is_taken = self.groups.values().any(|group| group.id == id);
        if is_taken || self.retired.contains(&id) || self.named.reserves(id) {
            return Err(MetaRefusal::NumberTaken { group, id });
        }
        let record = GroupRecord {
            id,
            voters: new.voters.clone(),
            learners,
            founder: new.founder,
            founded: false,
        };
        self.groups.insert(group, record);
        Ok(())
    }

    fn new_founder(&mut self, name: &GroupName, id: u64, founder: u64) -> Result<(), MetaRefusal> {
        let is_registered = |node: u64| self.nodes.get(&node).is_some_and(|entry| entry.seated);
        let Some(group) = group_with_id(&mut self.groups, name, id) else {
            return Ok(());
        };
        if group.founded || group.founder == founder {
            return Ok(());
        }
        if is_registered(group.founder)
            || !is_registered(founder)
            || !group.voters.contains(&founder)
        {
            return Err(MetaRefusal::Founder {
                group: name.clone(),
                node: founder,
            });
        }
        group.founder = founder;
        Ok(())
    }

    fn remove_group(&mut self, name: &GroupName, id: u64) -> Result<(), MetaRefusal> {
        if self.is_meta_group(name) {
            return Err(MetaRefusal::Meta {
                group: name.clone(),
            });
        }
        if group_with_id(&mut self.groups, name, id).is_none() {
            return Ok(());
        }
        self.groups.remove(name);
        if let Some(zones) = &mut self.zones {
            zones.groups.remove(name);
        }
        if !self.named.unpublish(name, id) {
            self.retired.insert(id);
        }
        Ok(())
    }

    /// Deletes the groups `names`, other than the meta group, from a state that is not replicated.
    pub(crate) fn remove_groups(&mut self, names: Vec<GroupName>) {
        for name in names {
            if let Some(id) = self.groups.get(&name).map(|record| record.id) {
                // This is refused only for the meta group.
                drop(self.remove_group(&name, id));
            }
        }
        self.update_replication();
    }

    /// Returns the ID for a new group. This is one more than the highest ID ever used, or the
    /// lowest unused ID if the highest possible ID is taken.
    fn next_group_id(&self) -> u64 {
        let used = self
            .groups
            .values()
            .map(|group| group.id)
            .filter(|&id| !self.named.reserves(id))
            .chain(self.retired.iter().copied());
        let highest = used.clone().max().unwrap_or(0);
        let next = highest.saturating_add(1);
        if next < NUMBERS_END {
            return next;
        }
        let used: BTreeSet<_> = used.collect();
        (1..NUMBERS_END)
            .find(|id| !used.contains(id))
            .unwrap_or(next)
    }

    pub(crate) fn selected(&self, groups: &GroupSelection) -> Result<Vec<GroupName>, MetaRefusal> {
        if let GroupSelection::Some(names) = groups
            && let Some(unknown) = names.iter().find(|&name| !self.groups.contains_key(name))
        {
            return Err(MetaRefusal::UnknownGroup {
                group: unknown.clone(),
            });
        }
        Ok(self
            .groups
            .keys()
            .filter(|&name| groups.has(name))
            .cloned()
            .collect())
    }

    /// Checks that `node` can stop being a voter of each of `groups`.
    ///
    /// Returns an error if the node is a group's last voter, or if the node has registered and
    /// still has to bootstrap one of the groups.
    fn check_not_needed(&self, node: u64, groups: &[GroupName]) -> Result<(), MetaRefusal> {
        for name in groups {
            if let Some(record) = self.groups.get(name)
                && record.voters.len() == 1
                && record.voters.contains(&node)
            {
                return Err(MetaRefusal::LastVoter {
                    group: name.clone(),
                    node,
                });
            }
        }

        let is_registered = self.nodes.get(&node).is_some_and(|entry| entry.seated);
        if !is_registered {
            return Ok(());
        }
        for name in groups {
            if let Some(record) = self.groups.get(name)
                && record.founder == node
                && !record.founded
            {
                return Err(MetaRefusal::Unfounded {
                    group: name.clone(),
                    node,
                });
            }
        }
        Ok(())
    }

    /// Returns the entry of `node`, or an error if the node is unknown, leaving or removed.
    pub(crate) fn joining_or_member_mut(
        &mut self,
        node: u64,
    ) -> Result<&mut NodeEntry, MetaRefusal> {
        let entry = self.entry_mut(node)?;
        match entry.standing {
            NodeStanding::Joining | NodeStanding::Member => Ok(entry),
            standing => Err(MetaRefusal::Standing { node, standing }),
        }
    }

    pub(crate) fn entry_mut(&mut self, node: u64) -> Result<&mut NodeEntry, MetaRefusal> {
        self.nodes
            .get_mut(&node)
            .ok_or(MetaRefusal::UnknownNode { node })
    }

    fn group_mut(&mut self, name: &GroupName) -> Result<&mut GroupRecord, MetaRefusal> {
        self.groups
            .get_mut(name)
            .ok_or_else(|| MetaRefusal::UnknownGroup {
                group: name.clone(),
            })
    }
}
