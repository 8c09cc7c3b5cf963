//! Simulation runs with explicit fault schedules.

use std::time::Duration;

use quicraft_nemesis::cluster::{Damage, Plan};
use quicraft_nemesis::disk::FileDamage;
use quicraft_nemesis::simulation::{Fault, Kind, Schedule, Simulation, SimulationSpec, Step};

/// Two of three nodes are down for most of the run, so clients spend it waiting. They must continue
/// afterwards until they reach the minimum number of requests for a run of this size.
#[tokio::test(start_paused = true)]
async fn run_without_leaders_still_reaches_the_request_minimum() {
    let second = Duration::from_secs;
    let away = [1, 2].into_iter().flat_map(|node| {
        [
            (second(1), Step::Stop(node)),
            (second(49), Step::Start(node)),
        ]
    });
    let outage = Fault {
        number: 1,
        steps: away.collect(),
    };
    let simulation = Simulation {
        plan: Plan::new(1, 3, 2),
        schedule: Schedule {
            faults: vec![outage],
        },
        spec: SimulationSpec {
            seconds: 50,
            ..SimulationSpec::of(Kind::Moves)
        },
    };
    let report = simulation.play().await;
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    let least = 2 * 50 * 1_000 / (8 * 60);
    assert!(report.requests >= least, "{} requests", report.requests);
}

/// Plays `steps`, each at its second, and returns the repairs that the operator made.
async fn repairs(steps: &[(u64, Step)]) -> Vec<(&'static str, usize)> {
    let steps = steps
        .iter()
        .map(|&(at, step)| (Duration::from_secs(at), step));
    let steps = steps.collect();
    let simulation = Simulation {
        plan: Plan {
            grows: false,
            ..Plan::new(1, 3, 1)
        },
        schedule: Schedule {
            faults: vec![Fault { number: 1, steps }],
        },
        spec: SimulationSpec {
            seconds: 4,
            ..SimulationSpec::of(Kind::Losses)
        },
    };
    let report = simulation.play().await;
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    report.repairs.into_iter().collect()
}

/// The second node keeps its data, because the first one has not been repaired yet.
#[tokio::test(start_paused = true)]
async fn node_without_its_newest_segment_is_replaced() {
    let damage = |node| Step::Damage(node, Damage::Files(FileDamage::NewestDeleted));
    let steps = [(3, damage(1)), (3, Step::Start(1)), (3, damage(2))];
    assert_eq!(repairs(&steps).await, [("replaced", 1), ("skipped", 1)]);
}

#[tokio::test(start_paused = true)]
async fn restored_node_is_readmitted() {
    let steps = [
        (1, Step::BackUp(2)),
        (1, Step::Start(2)),
        (3, Step::Damage(2, Damage::Restored)),
        (3, Step::Start(2)),
    ];
    assert_eq!(repairs(&steps).await, [("restored", 1)]);
}
