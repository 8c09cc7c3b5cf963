//! The application's cluster configuration.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_transport::GroupId;

use super::join::identity::is_bootstrap_node;
use crate::GroupName;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState, NUMBERS_END, NewGroup, NodeRecord};
use crate::data::replication::ReplicationCommand;
use crate::data::zones::Zone;

/// The cluster configuration of a node. It is the same on all nodes, except for `me` and `zone`.
///
/// The full configuration is used only to bootstrap the cluster. Afterwards, the `meta` group
/// defines the cluster's nodes and groups.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ClusterSpec {
    /// This node's ID.
    pub me: u64,
    /// The cluster's initial members, including this node. A node that joins later lists itself and
    /// some existing members that it can contact. A node that lists only itself is a cluster of one,
    /// and [cannot grow](ClusterError::ListsOnlyItself) until it lists another member.
    pub members: Vec<NodeRecord>,
    /// The cluster's initial groups, besides `meta`. The bootstrap node rejects a group that names
    /// a node outside `members`.
    pub groups: Vec<NewGroup>,
    /// The initial groups that existed before the cluster. See [`ClusterSpec::taking_over`].
    pub taken_over: BTreeSet<GroupName>,
    /// Whether this node may bootstrap the cluster without a response from every member. Defaults
    /// to `false`.
    ///
    /// By setting this, the operator asserts that no member belongs to a cluster yet, including the
    /// members that do not respond. A node that lists only itself may then also have other nodes in
    /// its cluster. The assertion is false once the cluster exists, so set this for one start only.
    pub force_found: bool,
    /// This node's zone. Defaults to `None`. See [`ClusterSpec::in_zone`].
    pub zone: Option<Zone>,
    /// The initial replication factors, by the name of the family. See
    /// [`ClusterSpec::with_replication`].
    pub replication: BTreeMap<String, usize>,
}

impl ClusterSpec {
    /// Creates a configuration with the given members and no groups besides `meta`.
    pub fn new(me: u64, members: impl IntoIterator<Item = NodeRecord>) -> Self {
        Self {
            me,
            members: members.into_iter().collect(),
            groups: Vec::new(),
            taken_over: BTreeSet::new(),
            force_found: false,
            zone: None,
            replication: BTreeMap::new(),
        }
    }

    /// Sets this node's [zone](crate::zones), or leaves the recorded zone unchanged if `zone` is
    /// `None`.
    ///
    /// The node records the zone in the cluster when it first starts with this value. A zone that is
    /// set later with [`RaftManager::set_zone`](crate::RaftManager::set_zone) stays in effect until the
    /// value here changes.
    pub fn in_zone(mut self, zone: impl Into<Option<Zone>>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Gives a family of groups a [replication factor](crate::replication), unless the cluster has
    /// already recorded one for it. [`NewGroup::spread`] describes matching initial groups.
    pub fn with_replication(mut self, family: impl Into<String>, replicas: usize) -> Self {
        self.replication.insert(family.into(), replicas);
        self
    }

    /// Adds initial groups.
    pub fn with_groups(mut self, groups: impl IntoIterator<Item = NewGroup>) -> Self {
        self.groups.extend(groups);
        self
    }

    /// Adds an existing group, which currently runs outside a cluster, to the initial groups. The
    /// group keeps running while the cluster forms, and keeps its ID, its log and its members.
    /// `group` must list the current members exactly, and needs another name and ID than the meta group.
    ///
    /// Restart the nodes one at a time with this configuration. Each node opens the group with its
    /// [`GroupFactory`](crate::GroupFactory) immediately, before the node has joined the cluster.
    /// The group is never bootstrapped again. While this setting is present, every member keeps its
    /// existing `Node` value in the group's membership, because the group's previous network layer
    /// may still need that value.
    ///
    /// A cluster takes groups over only while it forms. If it has formed without this group, the node
    /// is [excluded](crate::RaftManager::excluded).
    pub fn taking_over(mut self, group: NewGroup, id: GroupId) -> Self {
        self.taken_over.insert(group.name.clone());
        self.groups.push(group.numbered(id.get()));
        self
    }

    /// Allows this node to bootstrap the cluster without responses from all members.
    pub const fn force_bootstrap(mut self) -> Self {
        self.force_found = true;
        self
    }

    /// Returns the IDs of the configured members.
    pub(super) fn configured(&self) -> BTreeSet<u64> {
        self.members.iter().map(|member| member.node).collect()
    }

    /// Returns whether this node must be the only one in its cluster, because it would bootstrap
    /// without asking any peer, and without the operator's word.
    pub(super) fn is_alone(&self) -> bool {
        self.members.len() == 1 && !self.force_found
    }

    /// Returns this node's configured record.
    pub(super) fn own(&self) -> Option<&NodeRecord> {
        self.members.iter().find(|member| member.node == self.me)
    }

    /// Returns the groups that existed before the cluster, with their IDs.
    pub(super) fn takeovers(&self) -> impl Iterator<Item = (&NewGroup, u64)> {
        self.groups
            .iter()
            .filter(|group| self.taken_over.contains(&group.name))
            .filter_map(|group| Some((group, group.id?)))
    }

    /// Returns whether a group existed before the cluster and is being taken over. A later group
    /// with the same name has another ID.
    pub(super) fn takes_over(&self, name: &GroupName, id: u64) -> bool {
        self.taken_over.contains(name)
            && self
                .takeovers()
                .any(|(group, taken)| group.name == *name && taken == id)
    }

    /// Validates the member list and the factors. `own` is the node ID in this node's certificate.
    pub(crate) fn validate(&self, own: u64) -> Result<(), ClusterError> {
        let mut ids = BTreeSet::new();
        for member in &self.members {
            member.validate()?;
            if !ids.insert(member.node) {
                return Err(ClusterError::Misconfigured {
                    node: member.node,
                    own,
                });
            }
        }
        if self.me != own {
            return Err(ClusterError::Misconfigured { node: self.me, own });
        }
        if !ids.contains(&self.me) {
            return Err(ClusterError::NotConfigured {
                node: self.me,
                members: ids,
            });
        }

        for (family, replicas) in self.replication.clone() {
            let factor = ReplicationCommand::Factor { family, replicas };
            MetaState::default().check(&MetaCommand::Replication(factor))?;
        }
        Ok(())
    }

    /// Checks that no group that is taken over has the name `meta` or the ID `id` of the meta group.
    pub(crate) fn validate_takeovers(
        &self,
        meta: &GroupName,
        id: GroupId,
    ) -> Result<(), MetaRefusal> {
        let id = id.get();
        for (NewGroup { name, .. }, taken) in self.takeovers() {
            if name == meta || taken == id {
                return Err(MetaRefusal::Invalid(format!(
                    "group {name} cannot be taken over, because the meta group has the same name or \
                     ID ({meta}, {id}); give the meta group an unused name and ID"
                )));
            }
        }
        Ok(())
    }

    /// Checks that the bootstrapped cluster `state` has, or once had, every group that is taken over.
    pub(super) fn validate_taken_over(&self, state: &MetaState) -> Result<(), MetaRefusal> {
        for (NewGroup { name, .. }, id) in self.takeovers() {
            let exists = state.groups.get(name).is_some_and(|record| record.id == id);
            if !exists && !state.retired.contains(&id) {
                return Err(MetaRefusal::Invalid(format!(
                    "group {name} with ID {id} cannot be taken over, because the cluster has already \
                     formed without it; remove the call to taking_over, or form the cluster again \
                     (docs/migrating.md)"
                )));
            }
        }
        Ok(())
    }

    /// Checks that the meta group would accept the bootstrap command built from this configuration.
    ///
    /// The check runs only on a node that may bootstrap the cluster. Any other node may have an
    /// outdated configuration, in which invalid groups and duplicate addresses do not matter.
    pub(crate) fn validate_bootstrap(
        &self,
        meta: &GroupName,
        id: GroupId,
    ) -> Result<(), MetaRefusal> {
        if !self.force_found && !is_bootstrap_node(self.me, &self.configured()) {
            return Ok(());
        }
        self.groups.iter().try_for_each(check_group_id)?;
        let placeholder_uid = 1;
        let command = self.bootstrap_command(placeholder_uid, meta, Some(id.get()));
        MetaState::default().check(&command)
    }

    /// Builds the bootstrap command from this configuration. This node becomes a member
    /// immediately, and all others start as joining.
    pub(super) fn bootstrap_command(
        &self,
        uid: u128,
        meta: &GroupName,
        id: Option<u64>,
    ) -> MetaCommand {
        let founder = match self.own() {
            Some(record) => record.clone(),
            None => NodeRecord::new(self.me, Vec::<String>::new()),
        };
        let others = self.members.iter().filter(|member| member.node != self.me);
        let mut meta = NewGroup::new(meta.clone(), self.configured()).bootstrapped_by(self.me);
        meta.id = id;
        MetaCommand::Found {
            uid,
            founder,
            joining: others.cloned().collect(),
            meta,
            groups: self.groups.clone(),
        }
    }
}

/// Returns an error if `group` asks for one of the two highest group IDs, which are reserved (see
/// [`GroupId`]).
pub(super) fn check_group_id(group: &NewGroup) -> Result<(), MetaRefusal> {
    if let Some(id) = group.id
        && id >= NUMBERS_END
    {
        return Err(MetaRefusal::Invalid(format!(
            "group {} cannot have ID {id}, which is reserved for internal use",
            group.name
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::meta::{GroupRecord, InvalidNode};

    fn node(id: u64) -> NodeRecord {
        NodeRecord::new(id, [format!("10.0.0.{id}:4000")])
    }

    #[test]
    fn invalid_member_list_is_rejected() {
        let spec = |me, members: &[u64]| ClusterSpec::new(me, members.iter().map(|&id| node(id)));
        spec(1, &[1, 2, 3]).validate(1).unwrap();
        assert!(matches!(
            spec(1, &[1, 2, 2]).validate(1),
            Err(ClusterError::Misconfigured { node: 2, own: 1 })
        ));
        assert!(matches!(
            spec(2, &[1, 2]).validate(1),
            Err(ClusterError::Misconfigured { node: 2, own: 1 })
        ));
        assert!(matches!(
            spec(4, &[1, 2]).validate(4),
            Err(ClusterError::NotConfigured { node: 4, .. })
        ));
        let zero = ClusterSpec::new(1, [node(1), NodeRecord::new(0, ["a:1"])]);
        assert!(matches!(
            zero.validate(1),
            Err(ClusterError::Node(InvalidNode::Zero))
        ));
    }

    #[test]
    fn takeover_of_the_meta_group_is_rejected() {
        let check = |name: &str, id| {
            let group = NewGroup::new(GroupName::parse(name).unwrap(), [1, 2]);
            ClusterSpec::new(2, [1, 2].map(node))
                .taking_over(group, GroupId::new(id))
                .validate_takeovers(&GroupName::meta(), GroupId::new(1))
        };
        check("words", 2).unwrap();
        assert!(check("words", 1).is_err());
        assert!(check("meta", 2).is_err());
    }

    #[test]
    fn takeover_needs_a_cluster_that_has_or_had_the_group() {
        let name = |text| GroupName::parse(text).unwrap();
        let check = |text, id| {
            let record = GroupRecord {
                id: 7,
                voters: BTreeSet::from([1]),
                learners: BTreeSet::new(),
                founder: 1,
                founded: true,
            };
            let mut state = MetaState::default();
            state.groups.insert(name("words"), record);
            state.retired.insert(8);
            ClusterSpec::new(1, [node(1)])
                .taking_over(NewGroup::new(name(text), [1]), GroupId::new(id))
                .validate_taken_over(&state)
        };
        check("words", 7).unwrap();
        check("words", 8).unwrap();
        assert!(check("words", 9).is_err(), "the name has another ID");
        assert!(check("orders", 7).is_err(), "the ID has another name");
    }

    #[test]
    fn invalid_bootstrap_is_rejected_only_on_the_bootstrap_node() {
        type Change = fn(&mut ClusterSpec);
        let refused = |me, change: Change| {
            let group = |shard| GroupName::parse(&format!("orders/{shard}")).unwrap();
            let groups = [0, 1].map(|shard| NewGroup::new(group(shard), [1, 2]));
            let mut spec = ClusterSpec::new(me, [1, 2, 3].map(node)).with_groups(groups);
            change(&mut spec);
            spec.validate(me).unwrap();
            let tried = spec.validate_bootstrap(&GroupName::meta(), GroupId::new(5));
            tried.err().map(|refusal| refusal.to_string())
        };
        let wrong: [(&str, Change); 7] = [
            ("node 9", |spec| spec.groups[1].voters = [1, 9].into()),
            ("node 9", |spec| spec.groups[1].learners = [9].into()),
            ("by node 3", |spec| spec.groups[1].founder = 3),
            ("ID 5", |spec| spec.groups[1].id = Some(5)),
            ("is reserved", |spec| spec.groups[1].id = Some(u64::MAX - 1)),
            ("group orders/0 already", |spec| {
                let group = NewGroup::new(spec.groups[0].name.clone(), [3]);
                spec.groups.push(group);
            }),
            ("10.0.0.2:4000", |spec| {
                spec.members[2].addresses = node(2).addresses;
            }),
        ];
        for (what, change) in wrong {
            let message = refused(1, change).unwrap();
            assert!(message.contains(what), "{message}");
            // A node that joins later may have an outdated configuration.
            assert_eq!(refused(2, change), None);
        }
        assert_eq!(refused(1, |_| {}), None);
        let forced = refused(2, |spec| {
            spec.force_found = true;
            spec.groups[1].founder = 3;
        });
        assert!(forced.is_some());
    }
}
