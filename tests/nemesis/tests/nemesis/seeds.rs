//! The seeds that CI runs.
//!
//! The runs are small because CI builds without optimisation. `make seeds` runs full-size ones.

use std::process::Command;

use quicraft_nemesis::runner::{Launcher, Options, run};

/// Makes small runs of the seeds that these arguments select, and asserts that none fails.
fn holds(arguments: &str) {
    let line = format!("{arguments} --nodes 3 --groups 2 --seconds 10 --jobs 2 --shrink 0");
    let options = Options::parse(line.split_whitespace().map(str::to_owned)).unwrap();
    let launcher = Launcher::new(env!("CARGO_BIN_EXE_quicraft-nemesis"));
    let failed = run(&launcher, &options, |line| println!("{line}")).unwrap();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; see the output above"
    );
}

/// No acknowledged write is lost, and the checkers find no violation. Together with those of the
/// next test, these seeds select every kind of run.
#[test]
fn small_runs_have_no_violations() {
    holds("--seeds 2-4,6-8,11,13,19,21,31,35,39");
}

#[test]
fn cluster_in_three_zones_doubles_and_survives_the_loss_of_a_zone() {
    let mut nemesis = Command::new(env!("CARGO_BIN_EXE_quicraft-nemesis"));
    assert!(
        nemesis
            .args(["large", "6", "6"])
            .status()
            .unwrap()
            .success()
    );
}

/// These seeds select the kinds `whole`, `losses`, `node` and `disasters`, which between them use
/// every source of randomness and every kind of blocking work.
#[test]
#[cfg(target_os = "linux")]
fn same_seed_gives_the_same_trace() {
    holds("--seeds 41,45,60,62,73 --twice");
}
