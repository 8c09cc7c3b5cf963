//! Subcommands that check behaviour rather than speed, by running the tests that cover it.
//!
//! The tests choose their own sizes and limits, so the flags of these subcommands have no effect.

use std::process::{Command, Stdio};

use crate::Failure;
use crate::report::Report;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Check {
    /// Run the simulations that add a node to a cluster with several groups.
    AddNode(Flags),
    /// Run the simulations in which a peer is removed, suspended or revoked, or expires.
    Eviction(Flags),
    /// Run the tests that resume a snapshot after disconnects and after a receiver crash.
    SnapshotResume(Flags),
}

/// The size and limit flags, which are accepted so that existing scripts keep working.
#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    #[arg(long, hide = true, aliases = [
        "groups", "parallelism", "alone", "trials", "limit-ms", "mib", "ratio", "growth-mib",
    ])]
    ignored: Vec<f64>,
}

const MANAGER: &str = "-p quicraft-tests --test manager";
const SIM: &str = "-p quicraft-tests --test sim";
const TRANSPORT: &str = "-p quicraft-transport --lib";

impl Check {
    /// Runs the tests. A filter that matches no test is an error, so that renaming a test cannot
    /// make a check pass unnoticed.
    pub(crate) fn run(&self) -> Result<Report, Failure> {
        let (Self::AddNode(flags) | Self::Eviction(flags) | Self::SnapshotResume(flags)) = self;
        if !flags.ignored.is_empty() {
            eprintln!("note: the tests choose their own sizes and limits, and ignore the flags");
        }
        let tests: &[_] = match self {
            Self::AddNode(_) => &[(MANAGER, "node_is_added")],
            Self::Eviction(_) => &[(SIM, "loses_its_link")],
            Self::SnapshotResume(_) => &[
                (SIM, "snapshot_survives"),
                (TRANSPORT, "partial_snapshot_survives_a_restart"),
            ],
        };
        let mut report = Report::default();
        for (target, filter) in tests {
            let output = Command::new(env!("CARGO"))
                .current_dir(env!("CARGO_MANIFEST_DIR"))
                .args(["test", "--locked"])
                .args(target.split(' '))
                .arg(filter)
                .stderr(Stdio::inherit())
                .output()?;
            let results = String::from_utf8_lossy(&output.stdout);
            let command = format!("`cargo test {target} {filter}`");
            if !output.status.success() || results.contains("running 0 tests") {
                return Err(format!("{command} failed or found no test:\n{results}").into());
            }
            report.push(format!("{command}\n{results}"));
        }
        report.set("passed", true);
        Ok(report)
    }
}
