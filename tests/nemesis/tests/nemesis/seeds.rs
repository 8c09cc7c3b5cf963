//! The seeds that CI runs.
//!
//! The runs are small because CI builds without optimisation. `make seeds` runs full-size ones. Even
//! small runs differ tenfold in cost, so measure a seed before you add it.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::Command;
use std::sync::Mutex;

use quicraft_nemesis::runner::{Launcher, Options, parse, run};
use quicraft_nemesis::simulation::{Kind, SimulationSpec};

/// The seeds that are run once.
const ONCE: &str = "3,7,11,13,19,22,31,35,42,61,104,119,122,360,912";

/// The seeds that are run twice. They select the kinds `node`, `whole`, `losses` and `disasters`,
/// which between them use every source of randomness and every kind of blocking work.
const TWICE: &str = "34,41,65,73";

/// A seed that repairs shards, which needs five nodes.
const REPAIR: &str = "168";

/// The arguments for a small run.
const SMALL: &str = "--nodes 3 --groups 2 --seconds 10";

/// Makes the runs that these arguments select, asserts that none fails, and returns their summaries.
fn summaries(arguments: &str) -> String {
    let line = format!("{arguments} --jobs 2 --shrink 0");
    let options = Options::parse(line.split_whitespace().map(str::to_owned)).unwrap();
    let launcher = Launcher::new(env!("CARGO_BIN_EXE_quicraft-nemesis"));
    let output = Mutex::new(String::new());
    let print = |line: String| writeln!(output.lock().unwrap(), "{line}").unwrap();
    let failed = run(&launcher, &options, print).unwrap();
    let output = output.into_inner().unwrap();
    assert!(failed.is_empty(), "seeds {failed:?} failed:\n{output}");
    output
}

/// Makes small runs of the seeds that these arguments select, and asserts that none fails.
fn holds(arguments: &str) {
    summaries(&format!("{arguments} {SMALL}"));
}

/// Returns the names of the kinds of run and of the features that `seeds` select.
fn selected(seeds: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for seed in parse(seeds).unwrap() {
        let spec = SimulationSpec::of(Kind::of(seed), seed);
        let features = spec.features.to_string();
        names.extend(features.split_terminator(", ").map(str::to_owned));
        names.insert(spec.kind.to_string());
    }
    names
}

#[test]
fn seeds_select_every_kind_and_every_feature() {
    let chosen = selected(&format!("{ONCE},{TWICE},{REPAIR}"));
    assert_eq!(chosen, selected("1-1000"));
}

#[test]
fn repair_that_is_repeated_on_other_nodes_has_no_violations() {
    let summary = summaries(&format!("--seeds {REPAIR} --groups 3 --seconds 6"));
    assert!(
        summary.contains("shards repaired"),
        "choose a seed that loses a shard: {summary}"
    );
}

/// No acknowledged write is lost, and the checkers find no violation.
#[test]
fn small_runs_have_no_violations() {
    let summaries = summaries(&format!("--seeds {ONCE} {SMALL}"));
    assert!(
        summaries.contains("statuses checked"),
        "choose a seed that checks the status: {summaries}"
    );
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

#[test]
#[cfg(target_os = "linux")]
fn same_seed_gives_the_same_trace() {
    holds(&format!("--seeds {TWICE} --twice"));
}
