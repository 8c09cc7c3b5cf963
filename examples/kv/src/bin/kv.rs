//! Runs a key-value node, configured with `kv --config node.toml` or with flags. The subcommands
//! back up, restore and recover a cluster.

use std::process::ExitCode;

use clap::Parser;
use quicraft_examples::kv::backup::Task;
use quicraft_examples::kv::process::{NodeArgs, run};

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A key-value store sharded over many Raft groups, with one QUIC link to each other node. Without
/// a command, runs a node
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    task: Option<Task>,
    #[command(flatten)]
    node: NodeArgs,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.task {
        Some(task) => task.run(),
        None => run(arguments.node),
    }
}
