//! The fixed seeds that CI runs.
//!
//! The runs are small because CI builds without optimisation. `make seeds` runs full-size ones.

use quicraft_nemesis::runner::{Options, run};

/// Runs the seeds in this command line and asserts that none fails.
fn holds(line: &str) {
    let options = Options::parse(line.split_whitespace().map(str::to_owned)).unwrap();
    let failed = run(&options, |line| println!("{line}")).unwrap();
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

/// In seed 662, a probe waits out a partition and must not delay the next election. In seed 1872, a
/// group is deleted while a node has lost its list of stored groups.
#[test]
fn seeds_that_found_bugs_have_no_violations() {
    holds("--seeds 662,1872 --jobs 2 --shrink 0");
}

/// Checks a full-size run: five nodes, eight groups and a minute of faults.
#[test]
#[ignore = "takes minutes without optimisation; use `make seeds` instead"]
fn full_size_run_has_no_violations() {
    holds("--seeds 1 --shrink 0");
}
