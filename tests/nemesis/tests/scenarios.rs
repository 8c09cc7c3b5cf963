//! Simulation runs with explicit fault schedules.

use std::time::Duration;

use quicraft_nemesis::cluster::Plan;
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
