//! The nodes that learn every group and vote in none (protocol rule M26).
//!
//! No command of its own records a read replica. A node becomes one by joining all groups as a learner,
//! and stops being one when an operator gives it a vote. The planners never choose such a node.

use std::collections::BTreeSet;

use super::{GroupRole, MetaRefusal, MetaState, NodeStanding};

/// The first protocol version in which the cluster state records read replicas.
pub(crate) const READ_REPLICAS_SINCE: u16 = 10;

impl MetaState {
    /// Returns whether `node` is a [read replica](crate::RaftManager::add_read_replica).
    pub fn is_read_replica(&self, node: u64) -> bool {
        self.read_replicas.contains(&node)
    }

    /// Returns whether the cluster has switched to a protocol version that records read replicas.
    pub(crate) fn records_read_replicas(&self) -> bool {
        self.protocol >= Some(READ_REPLICAS_SINCE)
    }

    /// Returns the nodes that are learners of every new group. Until the cluster records read replicas,
    /// these are the nodes that it will record at the switch.
    pub(crate) fn learners_of_new_groups(&self) -> BTreeSet<u64> {
        let is_chosen = |node: u64| {
            if self.records_read_replicas() {
                self.is_read_replica(node)
            } else {
                self.learns_every_group(node)
            }
        };
        self.nodes
            .keys()
            .copied()
            .filter(|&node| self.is_joining_or_member(node) && is_chosen(node))
            .collect()
    }

    /// Returns whether an operator has made `node` a learner of every group.
    fn learns_every_group(&self, node: u64) -> bool {
        let mut groups = self.groups.values();
        groups.all(|group| group.learners.contains(&node)) && !self.is_recruitable(node)
    }

    /// Applies [`MetaCommand::Protocol`](super::MetaCommand::Protocol).
    pub(super) fn switch_protocol(&mut self, version: u16) {
        if !self.records_read_replicas() && version >= READ_REPLICAS_SINCE {
            self.read_replicas = self.learners_of_new_groups();
        }
        self.protocol = self.protocol.max(Some(version));
    }

    /// Records that `node` is a read replica. `is_new` is whether it has only just been admitted.
    pub(super) fn record_read_replica(
        &mut self,
        node: u64,
        is_new: bool,
    ) -> Result<(), MetaRefusal> {
        // Adding a node never takes a vote away, because that would reduce fault tolerance.
        if !is_new && self.is_recruitable(node) {
            return Err(MetaRefusal::Invalid(format!(
                "node {node} is in the cluster as a voter; for a read replica, remove it and add a \
                 node with a new ID"
            )));
        }
        self.read_replicas.insert(node);
        Ok(())
    }

    /// Refuses a command that would give `node` a vote as a side effect, if it is a read replica.
    pub(super) fn check_may_vote(&self, node: u64) -> Result<(), MetaRefusal> {
        if self.is_read_replica(node) {
            return Err(MetaRefusal::Invalid(format!(
                "node {node} is a read replica, which never votes; add it as a read replica, or for a \
                 voter, remove it and add a node with a new ID"
            )));
        }
        Ok(())
    }

    /// Returns `role`, unless `node` is a read replica and so can only be a learner.
    pub(super) fn allowed_role(&self, node: u64, role: GroupRole) -> GroupRole {
        if self.is_read_replica(node) {
            GroupRole::Learner
        } else {
            role
        }
    }

    /// Forgets the read replicas that are no longer in the cluster.
    pub(crate) fn update_read_replicas(&mut self) {
        self.read_replicas.retain(|node| {
            let entry = self.nodes.get(node);
            entry.is_some_and(|entry| entry.standing != NodeStanding::Removed)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::meta::operations::{Intent, OperationCommand, Stage};
    use crate::data::meta::replication::{MoveStep, ReplicationCommand};
    use crate::data::meta::zones::{SpreadRole, ZoneCommand};
    use crate::{GroupName, GroupSelection, MetaCommand, NewGroup, NodeRecord};

    const LEARNER: Option<GroupRole> = Some(GroupRole::Learner);
    const ORDERS_ID: u64 = 9;

    fn record(node: u64) -> NodeRecord {
        NodeRecord::new(node, [format!("node-{node}:1")])
    }

    fn orders(shard: u32) -> GroupName {
        GroupName::parse(&format!("orders/{shard}")).unwrap()
    }

    fn join(node: u64, role: GroupRole) -> MetaCommand {
        MetaCommand::Join {
            record: record(node),
            groups: GroupSelection::All,
            role,
        }
    }

    fn place(node: u64, role: Option<GroupRole>) -> MetaCommand {
        MetaCommand::Place {
            node,
            groups: GroupSelection::All,
            role,
        }
    }

    /// Returns a cluster whose group `orders/0` has the voters 1 and 2. Node 3 votes only in `meta`,
    /// and node 4 has joined all groups as a learner.
    fn cluster(protocol: u16) -> MetaState {
        let mut state = MetaState::default();
        for command in [
            MetaCommand::Protocol(protocol),
            MetaCommand::Found {
                uid: 7,
                founder: record(1),
                joining: vec![record(2), record(3)],
                meta: NewGroup::new(GroupName::meta(), 1..=3),
                groups: vec![NewGroup::new(orders(0), [1, 2]).numbered(ORDERS_ID)],
            },
            MetaCommand::GroupFounded {
                group: orders(0),
                id: ORDERS_ID,
            },
            join(4, GroupRole::Learner),
            MetaCommand::Joined { node: 2 },
            MetaCommand::Joined { node: 3 },
            MetaCommand::Joined { node: 4 },
        ] {
            state.apply(&command).unwrap();
        }
        state
    }

    fn begin(state: &MetaState, intent: Intent) -> MetaCommand {
        let seen = state.operations.last_id;
        MetaCommand::Operation(OperationCommand::Begin { seen, intent })
    }

    fn replace(state: &MetaState, old: u64, new: u64) -> MetaCommand {
        let new = record(new);
        begin(state, Intent::Replace { old, new })
    }

    fn assert_only_learns(state: &MetaState, node: u64) {
        assert!(state.is_read_replica(node));
        for (name, group) in &state.groups {
            assert_eq!(group.role(node), LEARNER, "{name}");
        }
    }

    /// Protocol rule M26: the proposer may not have known of the read replica.
    #[test]
    fn every_new_group_has_the_read_replicas_as_learners() {
        let mut state = cluster(10);
        let single = MetaCommand::CreateGroup(NewGroup::new(orders(1), [1]));
        let family = OperationCommand::Create(vec![NewGroup::new(orders(2), 1..=3)]);
        for command in [single.clone(), single, MetaCommand::Operation(family)] {
            state.apply(&command).unwrap();
        }
        assert_eq!(state.groups.len(), 4);
        assert_only_learns(&state, 4);
    }

    #[test]
    fn no_addition_turns_a_voter_into_a_read_replica_or_back() {
        let state = cluster(10);
        let create = MetaCommand::CreateGroup(NewGroup::new(orders(1), [1, 4]));
        for (command, reason) in [
            (
                join(2, GroupRole::Learner),
                "2 is in the cluster as a voter",
            ),
            (replace(&state, 4, 2), "2 is in the cluster as a voter"),
            (join(4, GroupRole::Voter), "4 is a read replica"),
            (replace(&state, 2, 4), "4 is a read replica"),
            (create, "4 is a read replica"),
        ] {
            let refusal = state.check(&command).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{command:?}: {refusal}");
        }
        state.check(&join(4, GroupRole::Learner)).unwrap();
    }

    #[test]
    fn operator_can_change_the_kind_of_a_node_by_placing_it() {
        let mut state = cluster(10);
        state.apply(&place(4, Some(GroupRole::Voter))).unwrap();
        assert!(!state.is_read_replica(4));
        state.apply(&place(4, LEARNER)).unwrap();
        state.apply(&join(4, GroupRole::Learner)).unwrap();
        assert_only_learns(&state, 4);
    }

    #[test]
    fn replacement_is_a_read_replica_and_a_removed_node_is_forgotten() {
        let mut state = cluster(10);
        state.apply(&replace(&state, 4, 5)).unwrap();
        state.apply(&MetaCommand::Leave { node: 4 }).unwrap();
        let create = MetaCommand::CreateGroup(NewGroup::new(orders(1), [1]));
        state.apply(&create).unwrap();
        state.apply(&MetaCommand::Left { node: 4 }).unwrap();
        assert_only_learns(&state, 5);
        assert_eq!(state.read_replicas, [5].into());
        assert_eq!(state.groups_of(4).count(), 0);
    }

    #[test]
    fn outdated_plan_gives_a_read_replica_no_vote() {
        let mut state = cluster(10);
        let assign = ZoneCommand::Assign {
            group: orders(0),
            voters: [1, 2].into(),
            node: 4,
            role: SpreadRole::Voter,
        };
        let step = MoveStep::Begin {
            voters: [1, 2].into(),
            from: None,
            to: Some(4),
        };
        for command in [
            MetaCommand::Zones(assign),
            MetaCommand::Replication(ReplicationCommand::Pause(false)),
            MetaCommand::Replication(ReplicationCommand::Steps(vec![(orders(0), step)])),
        ] {
            state.apply(&command).unwrap();
        }
        assert_only_learns(&state, 4);
    }

    #[test]
    fn rebuild_gives_a_read_replica_no_vote() {
        let mut state = cluster(10);
        let rebuild = Intent::Rebuild {
            group: orders(0),
            node: 4,
            role: GroupRole::Voter,
            source: 1,
            is_trusted: false,
        };
        state.apply(&begin(&state, rebuild)).unwrap();
        for (from, to) in [
            (Stage::Begun, Stage::Deleting),
            (Stage::Deleting, Stage::Copying),
        ] {
            let advance = OperationCommand::Advance { id: 1, from, to };
            state.apply(&MetaCommand::Operation(advance)).unwrap();
        }
        assert_only_learns(&state, 4);
    }

    #[test]
    fn repair_continues_from_a_read_replica_but_gives_the_vote_to_another_node() {
        let mut state = cluster(10);
        let repair = |nodes: &[u64]| Intent::Repair {
            nodes: nodes.iter().copied().collect(),
            backup: None,
        };
        assert!(state.check(&begin(&state, repair(&[1, 2, 3]))).is_err());

        state.apply(&begin(&state, repair(&[1, 2]))).unwrap();
        let sources = [(ORDERS_ID, 4)].into();
        let choice = OperationCommand::Continue { id: 1, sources };
        state.apply(&MetaCommand::Operation(choice)).unwrap();
        assert_eq!(state.operations.repaired[&ORDERS_ID].source, 4);
        assert_eq!(state.groups[&orders(0)].voters, [3].into());
        assert_only_learns(&state, 4);
    }

    /// Protocol rule M26: a log of protocol version 9 replays as before.
    #[test]
    fn learner_of_every_group_becomes_a_read_replica_at_the_switch() {
        let mut state = cluster(9);
        let partial = MetaCommand::Join {
            record: record(5),
            groups: GroupSelection::Some(BTreeSet::new()),
            role: GroupRole::Learner,
        };
        state.apply(&partial).unwrap();
        assert!(state.read_replicas.is_empty());
        state.check(&join(4, GroupRole::Voter)).unwrap();

        state.apply(&MetaCommand::Protocol(10)).unwrap();
        assert_eq!(state.read_replicas, [4].into());
    }
}
