//! Applies the commands of operations to a cluster state.

use super::*;
use crate::data::meta::replication::ReplicationCommand;
use crate::{GroupRole, GroupSelection, Meta, MetaCommand, MetaReply, NodeRecord};

fn record(node: u64) -> NodeRecord {
    NodeRecord::new(node, [format!("node-{node}:1")])
}

fn orders() -> GroupName {
    GroupName::parse("orders/0").unwrap()
}

/// A cluster of three nodes with one group, which has a replication factor.
struct Cluster(Meta);

impl Cluster {
    fn new() -> Self {
        let (cluster, family) = (Self(Meta::new()), "orders".to_owned());
        for command in [
            MetaCommand::Protocol(7),
            MetaCommand::Found {
                uid: 7,
                founder: record(1),
                joining: vec![record(2), record(3)],
                meta: NewGroup::new(GroupName::meta(), 1..=3),
                groups: vec![NewGroup::new(orders(), 1..=3).numbered(9)],
            },
            MetaCommand::Joined { node: 2 },
            MetaCommand::Joined { node: 3 },
            MetaCommand::GroupFounded {
                group: orders(),
                id: 9,
            },
            MetaCommand::Replication(ReplicationCommand::Factor {
                family,
                replicas: 3,
            }),
        ] {
            assert_eq!(cluster.0.apply(&command), MetaReply::Done);
        }
        cluster
    }

    fn apply(&self, command: OperationCommand) -> Result<(), String> {
        match self.0.apply(&MetaCommand::Operation(command)) {
            MetaReply::Done => Ok(()),
            MetaReply::Refused(refusal) => Err(refusal.to_string()),
        }
    }

    fn begin(&self, intent: Intent) -> Result<(), String> {
        let seen = self.0.state().operations.last_id;
        self.apply(OperationCommand::Begin { seen, intent })
    }

    fn advance(&self, id: u64, from: Stage, to: Stage) {
        self.apply(OperationCommand::Advance { id, from, to })
            .unwrap();
    }

    fn cancel(&self, id: u64) -> Result<(), String> {
        let outcome = Outcome::Cancelled;
        self.apply(OperationCommand::End { id, outcome })
    }

    fn running(&self) -> Vec<String> {
        let state = self.0.state();
        state
            .operations
            .running
            .iter()
            .map(|operation| operation.intent.to_string())
            .collect()
    }

    fn voters(&self) -> Vec<u64> {
        Vec::from_iter(self.0.state().groups[&orders()].voters.clone())
    }
}

fn replace(old: u64, new: u64) -> Intent {
    Intent::Replace {
        old,
        new: record(new),
    }
}

fn rebuild(node: u64) -> Intent {
    let (group, role) = (orders(), GroupRole::Voter);
    Intent::Rebuild {
        group,
        node,
        role,
        source: 1,
        is_trusted: false,
    }
}

#[test]
fn request_that_is_applied_twice_begins_one_operation_even_after_it_has_ended() {
    let cluster = Cluster::new();
    let begin = || {
        cluster.apply(OperationCommand::Begin {
            seen: 0,
            intent: rebuild(3),
        })
    };
    begin().and_then(|()| begin()).unwrap();
    cluster.begin(rebuild(3)).unwrap();
    assert_eq!(
        cluster.running(),
        ["rebuild orders/0 on node 3 from node 1"]
    );
    cluster.cancel(1).unwrap();
    for boot in 0..=ENDED_MAX as u64 + 1 {
        begin().unwrap();
        cluster.begin(Intent::Drain { node: 2, boot }).unwrap();
    }
    assert_eq!(cluster.running(), ["drain node 2"]);
    assert_eq!(cluster.0.state().operations.ended.len(), ENDED_MAX);
}

#[test]
fn removal_can_be_cancelled_until_the_node_leaves_and_ends_when_it_has_left() {
    let cluster = Cluster::new();
    cluster.begin(Intent::Remove { node: 3 }).unwrap();
    assert!(cluster.0.state().is_vacating(3));
    cluster.cancel(1).unwrap();
    // The node that carried out the removal has not noticed the cancellation yet.
    cluster.advance(1, Stage::Begun, Stage::Leaving);
    assert!(!cluster.0.state().is_vacating(3));
    assert_eq!(cluster.voters(), [1, 2, 3]);

    cluster.begin(Intent::Remove { node: 3 }).unwrap();
    cluster.advance(2, Stage::Begun, Stage::Leaving);
    assert!(cluster.cancel(2).unwrap_err().contains("too far"));
    assert_eq!(
        cluster.0.apply(&MetaCommand::Left { node: 3 }),
        MetaReply::Done
    );
    assert_eq!(
        cluster.0.state().operations.outcome(2),
        Some(&Outcome::Done)
    );
    assert!(
        cluster
            .begin(replace(3, 4))
            .unwrap_err()
            .contains("add node 4 instead")
    );
}

#[test]
fn abandoned_replacement_keeps_the_old_node_and_removes_the_new_one() {
    for is_cancelled in [true, false] {
        let cluster = Cluster::new();
        cluster.begin(replace(3, 4)).unwrap();
        assert_eq!(cluster.voters(), [1, 2, 3, 4]);
        if is_cancelled {
            cluster.cancel(1).unwrap()
        } else {
            cluster.begin(Intent::Remove { node: 4 }).unwrap()
        }
        assert_eq!(cluster.running(), ["remove node 4"]);
        assert!(!cluster.0.state().is_vacating(3));
    }
}

#[test]
fn adding_a_node_again_cancels_its_removal() {
    let cluster = Cluster::new();
    cluster.begin(Intent::Remove { node: 3 }).unwrap();
    let (record, groups, role) = (record(3), GroupSelection::All, GroupRole::Voter);
    cluster
        .begin(Intent::Add {
            record,
            groups,
            role,
        })
        .unwrap();
    assert_eq!(cluster.running(), ["add node 3"]);
    assert!(!cluster.0.state().is_vacating(3));
}

#[test]
fn group_has_one_rebuild_at_a_time_and_a_cancelled_one_restores_the_role() {
    let cluster = Cluster::new();
    cluster.begin(rebuild(3)).unwrap();
    assert!(
        cluster
            .begin(rebuild(2))
            .unwrap_err()
            .contains("wait until it has ended")
    );
    cluster.advance(1, Stage::Begun, Stage::Deleting);
    assert_eq!(cluster.voters(), [1, 2]);
    cluster.cancel(1).unwrap();
    assert_eq!(cluster.voters(), [1, 2, 3]);
}

#[test]
fn rebuild_is_cancelled_if_its_replica_is_removed() {
    let copying = [
        (Stage::Begun, Stage::Deleting),
        (Stage::Deleting, Stage::Copying),
    ];
    for steps in [&copying[..0], &copying[..1], &copying] {
        let cluster = Cluster::new();
        cluster.begin(rebuild(3)).unwrap();
        for &(from, to) in steps {
            cluster.advance(1, from, to);
        }
        assert_eq!(cluster.running().len(), 1);
        let (node, groups, role) = (3, GroupSelection::Some([orders()].into()), None);
        let mut state = MetaState::clone(&cluster.0.state());
        state
            .apply(&MetaCommand::Place { node, groups, role })
            .unwrap();
        assert_eq!(state.operations.outcome(1), Some(&Outcome::Cancelled));
        assert_eq!(state.groups[&orders()].role(3), None);
    }
}

#[test]
fn family_is_created_completely_or_not_at_all() {
    let cluster = Cluster::new();
    let name = |shard| GroupName::parse(&format!("new/{shard}")).unwrap();
    let create = |node| {
        let groups = vec![NewGroup::new(name(0), [1]), NewGroup::new(name(1), [node])];
        cluster.apply(OperationCommand::Create(groups))
    };
    assert!(create(8).is_err() && cluster.0.state().groups.len() == 2);
    create(2).and_then(|()| create(3)).unwrap();
    assert_eq!(cluster.running(), ["create new"]);
    let groups = vec![(name(0), 10), (name(1), 11)];
    cluster.apply(OperationCommand::Retire(groups)).unwrap();
    assert!(cluster.running().is_empty() && cluster.0.state().groups.len() == 2);
}

#[test]
fn family_without_a_factor_is_not_created_if_it_leaves_out_a_new_node() {
    let is_created = |name: &str, protocol, role| {
        let cluster = Cluster::new();
        let switch = MetaCommand::Protocol(protocol);
        assert_eq!(cluster.0.apply(&switch), MetaReply::Done);
        let add = Intent::Add {
            record: record(4),
            groups: GroupSelection::All,
            role,
        };
        cluster.begin(add).unwrap();

        let name = GroupName::parse(name).unwrap();
        let groups = vec![NewGroup::new(name.clone(), 1..=3)];
        cluster.apply(OperationCommand::Create(groups)).unwrap();
        cluster.0.state().groups.contains_key(&name)
    };
    assert!(!is_created("new/0", 9, GroupRole::Voter));
    assert!(is_created("new/0", 9, GroupRole::Learner));
    // This family has a factor.
    assert!(is_created("orders/1", 9, GroupRole::Voter));
    // Older nodes apply the command without the check.
    assert!(is_created("new/0", 8, GroupRole::Voter));
}

#[test]
fn number_of_operations_in_progress_is_limited() {
    let cluster = Cluster::new();
    let add = |node| {
        let (record, groups, role) = (record(node), GroupSelection::All, GroupRole::Learner);
        cluster.begin(Intent::Add {
            record,
            groups,
            role,
        })
    };
    (0..RUNNING_MAX as u64).for_each(|number| add(10 + number).unwrap());
    assert!(add(9).unwrap_err().contains("already in progress"));
    assert_eq!(cluster.0.state().standing(9), None);
}

fn repair(nodes: &[u64], backup: Option<u64>) -> Intent {
    Intent::Repair {
        nodes: nodes.iter().copied().collect(),
        backup: backup.map(|node| (node, format!("backup-{node}"))),
    }
}

impl Cluster {
    fn on_protocol_8() -> Self {
        let cluster = Self::new();
        assert_eq!(cluster.0.apply(&MetaCommand::Protocol(8)), MetaReply::Done);
        cluster
    }

    fn repair(&self) -> (u64, Intent) {
        let running = self.0.state().operations.repair().cloned().unwrap();
        (running.id, running.intent)
    }
}

/// Protocol rule M16: the proposer has not checked its request against the other operation.
#[test]
fn request_is_ignored_if_another_operation_has_begun_since_its_check() {
    let cluster = Cluster::on_protocol_8();
    for node in [2, 3] {
        let (seen, intent) = (0, Intent::Drain { node, boot: 1 });
        cluster
            .apply(OperationCommand::Begin { seen, intent })
            .unwrap();
    }
    assert_eq!(cluster.running(), ["drain node 2"]);
}

/// Protocol rule M16.
#[test]
fn second_operation_on_a_node_is_refused_with_the_command_that_ends_the_first() {
    let cluster = Cluster::on_protocol_8();
    cluster.begin(replace(3, 4)).unwrap();
    let (record, groups, role) = (record(3), GroupSelection::All, GroupRole::Voter);
    let add = Intent::Add {
        record,
        groups,
        role,
    };
    for second in [
        replace(3, 5),
        replace(2, 4),
        Intent::Remove { node: 3 },
        add,
    ] {
        assert!(
            cluster
                .begin(second)
                .unwrap_err()
                .contains("quicraft cancel 1")
        );
    }
    cluster.cancel(1).unwrap();
    cluster.begin(replace(3, 5)).unwrap();
    assert_eq!(
        cluster.running(),
        ["remove node 4", "replace node 3 with node 5"]
    );
}

#[test]
fn repeated_replacement_corrects_the_address_and_joins_the_first() {
    let (cluster, new) = (Cluster::on_protocol_8(), NodeRecord::new(4, ["right:1"]));
    cluster.begin(replace(3, 4)).unwrap();
    cluster.begin(Intent::Replace { old: 3, new }).unwrap();
    assert_eq!(cluster.running().len(), 1);
    assert_eq!(cluster.0.state().nodes[&4].record.addresses, ["right:1"]);
}

#[test]
fn replacement_can_be_cancelled_after_a_repair_has_removed_the_old_node() {
    let cluster = Cluster::on_protocol_8();
    cluster.begin(replace(3, 4)).unwrap();
    cluster.begin(repair(&[3], None)).unwrap();
    cluster.cancel(1).unwrap();
    assert_eq!(cluster.running().last().unwrap(), "remove node 4");
}

/// Protocol rule M18: the log lets no request end a repair, or change its source.
#[test]
fn repeated_repair_joins_the_first_whatever_its_backup() {
    let cluster = Cluster::on_protocol_8();
    for backup in [Some(1), Some(2), None] {
        cluster.begin(repair(&[3], backup)).unwrap();
        assert_eq!(cluster.repair(), (1, repair(&[3], Some(1))));
    }
    for source in [1, 2] {
        let sources = [(9, source)].into();
        let choice = OperationCommand::Continue { id: 1, sources };
        cluster.apply(choice).unwrap();
        assert_eq!(cluster.0.state().operations.repaired[&9].source, 1);
    }
    assert!(cluster.cancel(1).unwrap_err().contains("too far"));
}

#[test]
fn repair_of_more_nodes_keeps_the_first_backup_unless_its_node_is_lost() {
    for (first, expected) in [(Some(1), Some(1)), (Some(2), None), (None, None)] {
        let cluster = Cluster::on_protocol_8();
        cluster.begin(repair(&[3], first)).unwrap();
        cluster.begin(repair(&[2], None)).unwrap();
        assert_eq!(cluster.repair(), (2, repair(&[2, 3], expected)));
    }
}

/// Logs of version 0.1.4 must replay as they first ran, and have the same effect on its nodes.
#[test]
fn repair_can_be_replaced_and_cancelled_in_a_log_of_protocol_7() {
    let cluster = Cluster::new();
    cluster.begin(repair(&[3], Some(1))).unwrap();
    cluster.begin(repair(&[3], Some(2))).unwrap();
    assert_eq!(cluster.repair(), (2, repair(&[3], Some(2))));
    cluster.cancel(2).unwrap();
    assert!(cluster.running().is_empty());
}
