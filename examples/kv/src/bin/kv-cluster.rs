//! The failover demo (`kv-cluster --kill-leader`). Its subcommands run further fault-injection
//! tests, called drills, which the `quicraft-drills` crate implements.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quicraft_drills::{
    BadDaysOptions, FireOptions, Job, KilledChangesOptions, Options, PowerOnOptions, RotateOptions,
    SoakOptions, UpgradeOptions, run,
};
use quicraft_examples::kv::process::{self, NodeArgs};
#[cfg(feature = "openraft-09")]
use quicraft_examples::kv09;

/// Start a local cluster of node processes, write to it from many clients, optionally kill the node
/// that leads the most groups, and verify that no acknowledged write was lost
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Kill, stop, pause and restart nodes under load, then check that the cluster fully recovers
    BadDays(BadDaysOptions),
    /// Subject a node under load to kills, stops, a full disk, a failing disk and packet loss
    Fire(FireOptions),
    /// Add and remove nodes under load. Kill the node that coordinates each change at a random
    /// step, and retry the change on another node
    KilledChanges(KilledChangesOptions),
    /// Start all nodes simultaneously, and measure how they establish their links
    PowerOn(PowerOnOptions),
    /// Replace all certificates and the CA under load, and check that no call fails
    Rotate(RotateOptions),
    /// Run a long load test with mild faults, and check for resource leaks
    Soak(SoakOptions),
    /// Upgrade nodes from an earlier release one at a time under load, and roll one node back
    Upgrade(UpgradeOptions),
    /// Run a single node. The other subcommands use this to start their node processes
    #[command(hide = true, name = "node")]
    Node(Box<NodeArgs>),
    /// Run one node on openraft 0.9
    #[cfg(feature = "openraft-09")]
    #[command(hide = true, name = "node-09")]
    Node09(Box<NodeArgs>),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let job = match arguments.part {
        Some(Part::Node(node)) => return process::run_in_drill(*node),
        #[cfg(feature = "openraft-09")]
        Some(Part::Node09(node)) => return kv09::run(*node),
        Some(Part::BadDays(options)) => Job::BadDays(options),
        Some(Part::Fire(options)) => Job::Fire(options),
        Some(Part::KilledChanges(options)) => Job::KilledChanges(options),
        Some(Part::PowerOn(options)) => Job::PowerOn(options),
        Some(Part::Rotate(options)) => Job::Rotate(options),
        Some(Part::Soak(options)) => Job::Soak(options),
        Some(Part::Upgrade(options)) => Job::Upgrade(options),
        None => Job::Main(arguments.options),
    };
    run(&job)
}
