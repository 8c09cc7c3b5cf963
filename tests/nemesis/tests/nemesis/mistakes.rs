//! Runs in which a careless operator makes explicit mistakes.

use quicraft_manager::GroupRole;
use quicraft_nemesis::cluster::{Durability, Features, Preset};
use quicraft_nemesis::simulation::{
    Absence, Casualties, Kind, Mistake, Place, Repair, Report, Restore, RiskyAction, StateDamage,
    Step,
};

use crate::scenarios::{case, launcher};

/// Plays a run with one shard, and asserts that it has no violations.
fn play(nodes: u64, features: Features, steps: &[(u64, Step)]) -> Report {
    let mut case = case(Kind::Careless, Preset::Adaptive, steps);
    case.spec.nodes = nodes;
    case.spec.features = features;
    let report = launcher().play(&case).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    report
}

fn count(report: &Report, what: &str) -> usize {
    report.repairs.get(what).copied().unwrap_or(0)
}

fn with_factor() -> Features {
    Features {
        has_factor: true,
        ..Features::default()
    }
}

/// Restores the nodes 2 and 3, and finishes both restores. Only node 1 has the later writes.
fn restore_majority(absence: Option<Absence>) -> Report {
    let mistake = Mistake {
        action: RiskyAction::Restore(Restore {
            nodes: 0b110,
            finished: 0b110,
            is_hasty: false,
        }),
        absence,
        damage: None,
    };
    let steps = [
        (0, Step::CopyNode(2)),
        (1, Step::CopyNode(3)),
        // A leader that survives would append to the restored logs before any election.
        (2, Step::Transfer(0, 2)),
        (3, Step::Mistake(mistake)),
    ];
    let report = play(3, Features::default(), &steps);
    assert_eq!(count(&report, "nodes restored"), 2);
    report
}

#[test]
fn restored_majority_keeps_the_writes_of_a_connected_voter() {
    let report = restore_majority(None);
    assert_eq!(count(&report, "permitted losses"), 0);
}

#[test]
fn voter_that_missed_a_finished_restore_does_not_answer_from_its_old_history() {
    let report = restore_majority(Some(Absence::Down(1)));
    assert_eq!(count(&report, "permitted losses"), 1);
}

/// The only copy of the shard that is left names two voters that no longer have it.
#[test]
fn shard_that_has_moved_since_the_restored_copies_is_repaired() {
    let place = |node, role| {
        Step::Place(Place {
            node,
            groups: 1,
            role,
            by: 1,
        })
    };
    let mistake = Mistake {
        action: RiskyAction::Restore(Restore {
            nodes: 0b1100,
            finished: 0b1100,
            is_hasty: false,
        }),
        absence: Some(Absence::Dead(1)),
        damage: None,
    };
    let steps = [
        (0, Step::CopyNode(3)),
        (0, Step::CopyNode(4)),
        (1, place(4, Some(GroupRole::Voter))),
        (1, place(2, None)),
        (4, Step::Mistake(mistake)),
    ];
    let report = play(4, with_factor(), &steps);
    assert_eq!(count(&report, "repairs after a restore"), 1);
}

#[test]
fn member_that_is_rolled_back_after_the_protocol_switch_is_refused() {
    let mistake = Mistake {
        action: RiskyAction::Wait,
        absence: Some(Absence::RolledBack(3)),
        damage: None,
    };
    let report = play(3, Features::default(), &[(1, Step::Mistake(mistake))]);
    assert_eq!(count(&report, "rolled back"), 1);
}

#[test]
fn lowering_the_factor_keeps_an_undamaged_replica() {
    let mistake = Mistake {
        action: RiskyAction::SetFactor(1),
        absence: None,
        damage: Some(StateDamage {
            group: 0,
            node: 3,
            leads: false,
            is_unreadable: false,
        }),
    };
    let report = play(3, with_factor(), &[(1, Step::Mistake(mistake))]);
    assert_eq!(count(&report, "replicas damaged"), 1);
}

#[test]
fn replacement_does_not_copy_a_leader_whose_digest_fails() {
    let mistake = Mistake {
        action: RiskyAction::Wait,
        absence: Some(Absence::Dead(3)),
        damage: Some(StateDamage {
            group: 0,
            node: 1,
            leads: true,
            is_unreadable: true,
        }),
    };
    let features = Features {
        durability: Durability::Everywhere,
        ..Features::default()
    };
    let report = play(3, features, &[(3, Step::Mistake(mistake))]);
    assert_eq!(count(&report, "replicas damaged"), 1);
    assert_eq!(count(&report, "replaced"), 1);
}

/// The backup's last entry has a higher term than the survivor of the first repair had seen.
#[test]
fn backup_from_before_a_repair_does_not_displace_the_survivor_of_the_next() {
    let repair = |missed_terms, backup_age| {
        Step::Mistake(Mistake {
            action: RiskyAction::Repair(Repair {
                group: 0,
                missed_terms,
                backup_age,
            }),
            absence: None,
            damage: None,
        })
    };
    let steps = [(1, repair(12, None)), (2, repair(0, Some(0)))];
    let report = play(5, with_factor(), &steps);
    assert_eq!(count(&report, "careless repairs"), 2);
    assert_eq!(count(&report, "permitted losses"), 1);
}

/// Plays a run in which the operator follows the status. Node 3 is copied first.
fn obey(nodes: u64, features: Features, casualties: Casualties) -> Report {
    let mistake = Mistake {
        action: RiskyAction::Obey(casualties),
        absence: None,
        damage: None,
    };
    let steps = [(0, Step::CopyNode(3)), (2, Step::Mistake(mistake))];
    let report = play(nodes, features, &steps);
    assert_eq!(count(&report, "statuses obeyed"), 1);
    report
}

#[test]
fn advice_for_a_lost_and_a_stopped_node_loses_nothing() {
    let casualties = Casualties {
        lost: 0b001,
        stopped: 0b010,
        ..Casualties::default()
    };
    let report = obey(3, Features::default(), casualties);
    assert_eq!(count(&report, "replaced"), 1);
}

#[test]
fn advice_for_a_restored_and_a_crashed_node_loses_nothing() {
    let casualties = Casualties {
        crashed: 0b001,
        restored: 0b100,
        ..Casualties::default()
    };
    let report = obey(3, Features::default(), casualties);
    assert_eq!(count(&report, "nodes restored"), 1);
    assert_eq!(count(&report, "permitted losses"), 0);
}

#[test]
fn advice_for_a_restored_and_a_lost_node_keeps_the_writes_of_the_third() {
    let casualties = Casualties {
        lost: 0b001,
        restored: 0b100,
        ..Casualties::default()
    };
    let report = obey(3, Features::default(), casualties);
    assert_eq!(count(&report, "replaced"), 1);
}
