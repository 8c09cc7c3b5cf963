//! Simulation runs with explicit fault schedules.
//!
//! A seed generates the same faults only on one commit. When a seed finds a bug, write the faults
//! that matter down here.

use std::time::Duration;

use quicraft_manager::GroupRole;
use quicraft_nemesis::cluster::{Damage, Features, Preset, Tail};
use quicraft_nemesis::disk::FileDamage;
use quicraft_nemesis::runner::{Case, Launcher};
use quicraft_nemesis::simulation::{
    Disaster, Fault, Kind, LastingFault, Outage, Place, Remedy, Report, Schedule, SimulationSpec,
    Step,
};

pub(crate) fn launcher() -> Launcher {
    Launcher::new(env!("CARGO_BIN_EXE_quicraft-nemesis"))
}

/// Describes a run of three nodes with one group. Each step happens at its second, and the faults end
/// one second after the last step.
pub(crate) fn case(kind: Kind, preset: Preset, steps: &[(u64, Step)]) -> Case {
    let last = steps.iter().map(|&(at, _)| at).max().unwrap_or(0);
    let steps = steps.iter();
    let steps = steps.map(|&(at, step)| (Duration::from_secs(at), step));
    let steps = steps.collect();
    Case {
        seed: 1,
        spec: SimulationSpec {
            kind,
            nodes: 3,
            groups: 1,
            seconds: last + 1,
            features: Features::default(),
        },
        preset,
        schedule: Schedule {
            faults: vec![Fault { number: 1, steps }],
        },
        is_traced: false,
    }
}

/// Plays a run, and asserts that it has no violations.
fn play(kind: Kind, preset: Preset, steps: &[(u64, Step)]) -> Report {
    let report = launcher().play(&case(kind, preset, steps)).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    report
}

#[track_caller]
fn assert_repairs(report: &Report, expected: &[(&str, usize)]) {
    let repairs = report.repairs.iter();
    let repairs: Vec<_> = repairs.map(|(what, &count)| (&**what, count)).collect();
    assert_eq!(repairs, expected);
}

#[test]
fn run_that_exceeds_its_timeout_is_killed_and_fails() {
    let mut launcher = launcher();
    launcher.timeout = Duration::from_millis(100);
    let endless = case(Kind::Moves, Preset::Slow, &[(1_000_000, Step::Stop(1))]);
    let report = launcher.play(&endless).unwrap();
    assert_eq!(report.violations, ["the run did not end within 100ms"]);
}

/// Two of three nodes are down for most of the run, so clients spend it waiting. They must continue
/// afterwards until they reach the minimum number of requests for a run of this size.
#[test]
fn run_without_leaders_still_reaches_the_request_minimum() {
    let away = [1, 2].map(|node| [(1, Step::Stop(node)), (49, Step::Start(node))]);
    let report = play(Kind::Moves, Preset::Slow, away.as_flattened());
    let least = 50 * 1_000 / (8 * 60);
    assert!(report.requests >= least, "{} requests", report.requests);
}

/// The second node keeps its data, because the first one has not been repaired yet.
#[test]
fn node_without_its_newest_segment_is_replaced() {
    let damage = |node| Step::Damage(node, Damage::Files(FileDamage::NewestDeleted));
    let steps = [(3, damage(1)), (3, Step::Start(1)), (3, damage(2))];
    let report = play(Kind::Losses, Preset::Slow, &steps);
    assert_repairs(&report, &[("replaced", 1), ("skipped", 1)]);
}

#[test]
fn restored_node_is_readmitted() {
    let steps = [
        (1, Step::BackUp(2)),
        (1, Step::Start(2)),
        (3, Step::Damage(2, Damage::Restored)),
        (3, Step::Start(2)),
    ];
    let report = play(Kind::Losses, Preset::Slow, &steps);
    assert_repairs(&report, &[("restored", 1)]);
}

/// Node 3 misses the latest writes and restarts. Node 2 then returns to a copy of its running disk,
/// and reaches only node 3. Together they are a majority that lacks those writes.
#[test]
fn copy_of_a_running_node_loses_no_write() {
    let steps = [
        (14, Step::Stop(3)),
        (17, Step::Split(1)),
        (17, Step::Damage(2, Damage::RolledBack)),
        (17, Step::Start(2)),
        (17, Step::Start(3)),
        (24, Step::Rejoin(1)),
    ];
    let report = play(Kind::Losses, Preset::Adaptive, &steps);
    assert_repairs(&report, &[("copies of running nodes", 1), ("restored", 1)]);
}

/// The list of a node's groups is in the directory that it loses.
#[test]
fn node_without_its_group_list_deletes_a_group_that_was_deleted_meanwhile() {
    let steps = [
        (1, Step::CreateGroup(1)),
        (3, Step::Damage(2, Damage::IncarnationLost)),
        (4, Step::DeleteGroup(1)),
        (8, Step::Start(2)),
    ];
    let report = play(Kind::Losses, Preset::Adaptive, &steps);
    assert_repairs(&report, &[("restored", 1)]);
}

/// Each of the two nodes first reaches itself at the other's name.
#[test]
fn nodes_that_swap_addresses_connect_once_their_names_follow() {
    let steps = [
        (1, Step::FreezeDns),
        (1, Step::Swap(1, 2)),
        (2, Step::Start(1)),
        (2, Step::Start(2)),
        (5, Step::RestoreDns),
    ];
    play(Kind::Upgrades, Preset::Adaptive, &steps);
}

#[test]
fn interrupted_restore_and_recovery_keep_the_promised_writes() {
    for (remedy, outcome) in [
        (Remedy::Restore, "cluster restored"),
        (Remedy::Recover(Some(3)), "cluster recovered"),
    ] {
        let disaster = Disaster {
            node: 1,
            remedy,
            crash_after: Some(5),
        };
        let steps = [(2, Step::BackUpOnline(1)), (4, Step::Disaster(disaster))];
        let report = play(Kind::Disasters, Preset::Adaptive, &steps);
        let expected = [("backups", 1), (outcome, 1), ("rebuilds interrupted", 1)];
        assert_repairs(&report, &expected);
    }
}

/// Node 3 misses the last writes and the deletion. With this seed, node 2 restarts with a meta state
/// from before the deletion, and opens the group with an empty log.
#[test]
fn deleted_group_does_not_return_without_its_writes() {
    let (alone, with_node_2) = (0b100, 0b110);
    let steps = [
        (1, Step::CreateGroup(1)),
        (2, Step::Split(alone)),
        (4, Step::DeleteGroup(1)),
        (8, Step::Split(with_node_2)),
        (8, Step::Rejoin(alone)),
        (8, Step::Restart(2, Tail::Kept)),
        (10, Step::Rejoin(with_node_2)),
    ];
    let mut case = case(Kind::Moves, Preset::Adaptive, &steps);
    (case.seed, case.spec.nodes) = (4, 5);
    let report = launcher().play(&case).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

/// Checks that the majority serves after these steps, while node 1 has a lasting fault.
fn assert_serves(steps: &[(u64, Step)], fault: LastingFault) {
    let last = steps.last().map_or(0, |&(at, _)| at);
    let outage = (last + 3, Step::Outage(Outage { node: 1, fault }));
    let report = play(Kind::Losses, Preset::Adaptive, &[steps, &[outage]].concat());
    assert!(report.served_after.is_some(), "{fault:?} was not checked");
}

#[test]
fn majority_serves_next_to_a_copy_from_a_drill() {
    let steps = [2, 3].map(|node| (node, Step::Restart(node, Tail::Kept)));
    assert_serves(&steps, LastingFault::DrillCopy);
}

#[test]
fn majority_elects_leaders_on_slow_disks() {
    let steps = [(1, Step::Transfer(0, 1))];
    assert_serves(&steps, LastingFault::Crash(Some(900)));
}

/// The first election on slow disks outlasts the failure timeout, so the voters interrupt it with
/// further elections. The next group must not have to learn the same lesson.
#[test]
fn second_group_needs_only_one_election_on_slow_disks() {
    let steps = [
        (1, Step::Transfer(0, 1)),
        (1, Step::Transfer(1, 1)),
        (3, Step::SlowDisk(1, 1_500)),
        (3, Step::SlowDisk(2, 1_500)),
        (3, Step::SlowDisk(3, 1_500)),
        (4, Step::Transfer(0, 2)),
        (20, Step::Transfer(1, 2)),
        (30, Step::HealthyDisk(1)),
    ];
    let mut case = case(Kind::Losses, Preset::Adaptive, &steps);
    (case.spec.groups, case.is_traced) = (2, true);
    let report = launcher().play(&case).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);

    // The meta group has the ID 1, so the second group has the ID 3.
    let term_in = |event: &String| -> Option<u64> {
        let (_, leader) = event.split_once("group 3 is led by ")?;
        leader.rsplit(' ').next()?.parse().ok()
    };
    let is_transfer = |event: &String| event.ends_with("Transfer(1, 2)");
    let transfer = report.events.iter().position(is_transfer).unwrap();
    let (before, after) = report.events.split_at(transfer);
    let old_term = before.iter().rev().find_map(term_in).unwrap();
    assert_eq!(after.iter().find_map(term_in), Some(old_term + 1));
}

/// Crashes a node, and makes each sync of the others take 900 ms. They must still create shards.
fn create_shards_on_slow_disks(replicas: u8) {
    let fault = LastingFault::Crash(Some(900));
    let steps = [
        (0, Step::SetReplicas(2, replicas)),
        (4, Step::Outage(Outage { node: 1, fault })),
    ];
    let mut case = case(Kind::Node, Preset::Adaptive, &steps);
    case.spec.features.has_factor = true;
    case.spec.features.has_named_shards = true;
    case.spec.features.has_few_sessions = true;
    let report = launcher().play(&case).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    assert!(report.served_after.is_some(), "the outage was not checked");
}

/// The first election must not be interrupted while the voters store it.
#[test]
fn named_shard_is_created_on_slow_disks() {
    create_shards_on_slow_disks(3);
}

/// A sole voter wins every pre-vote, so each further election would delay it by a sync.
#[test]
fn named_shard_with_one_voter_is_created_on_a_slow_disk() {
    create_shards_on_slow_disks(1);
}

/// An operator's promotion is the one way in which a read replica gains a vote.
#[test]
fn read_replica_that_votes_is_reported() {
    let promotion = Place {
        node: 4,
        groups: 1,
        role: Some(GroupRole::Voter),
        by: 1,
    };
    let steps = [(0, Step::AddReadReplica(4)), (2, Step::Place(promotion))];
    let mut case = case(Kind::Node, Preset::Adaptive, &steps);
    // A run with few sessions skips the slowest of the final checks.
    case.spec.features.has_few_sessions = true;
    let violations = launcher().play(&case).unwrap().violations.join("\n");
    for expected in ["4 is a recorded voter", "4 votes in or leads"] {
        assert!(violations.contains(expected), "{violations}");
    }
}
