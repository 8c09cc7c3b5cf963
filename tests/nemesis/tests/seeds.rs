//! The seeds that CI runs.
//!
//! The runs are small because CI builds without optimisation. `make seeds` runs full-size ones.

use quicraft_nemesis::runner::{Launcher, Options, run};

/// Runs the seeds in this command line and asserts that none fails.
fn holds(line: &str) {
    let options = Options::parse(line.split_whitespace().map(str::to_owned)).unwrap();
    let launcher = Launcher::new(env!("CARGO_BIN_EXE_quicraft-nemesis"));
    let failed = run(&launcher, &options, |line| println!("{line}")).unwrap();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; see the output above"
    );
}

/// No acknowledged write is lost, and the checkers find no violation.
#[test]
fn small_runs_have_no_violations() {
    holds("--seeds 1-40 --nodes 3 --groups 2 --seconds 10 --jobs 2 --shrink 0");
}

/// Commands are applied exactly once through the `quicraft` crate, even if snapshots are cut short.
#[test]
fn runs_through_the_node_api_have_no_violations() {
    holds("--seeds 1-6 --kind api --seconds 10 --jobs 2 --shrink 0");
}

/// These seeds select the kinds `whole`, `timers`, `losses`, `disasters` and `api`, which between
/// them use every source of randomness and every kind of blocking work.
#[test]
#[cfg(target_os = "linux")]
fn same_seed_gives_the_same_trace() {
    holds("--seeds 60,61,62,76,78 --twice --nodes 3 --groups 2 --seconds 10 --jobs 2 --shrink 0");
}

/// Rolling upgrades and rollbacks of an application whose `apply` changes keep its replicas equal.
#[test]
fn release_switches_have_no_violations() {
    holds("--seeds 1-4 --kind releases --seconds 10 --jobs 2 --shrink 0");
}

/// Timers, waiters, request IDs and durable states survive wrong clocks and power failures.
#[test]
fn timers_and_durable_states_have_no_violations() {
    holds("--seeds 1-4 --kind timers --seconds 10 --jobs 2 --shrink 0");
}
