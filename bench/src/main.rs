//! Benchmarks for Quicraft.
//!
//! Each benchmark prints Markdown tables. `all` runs the benchmarks and saves their output, and
//! `plot` copies that output into the documentation, so that no figure is typed by hand.

mod bulk;
mod child;
mod cluster;
mod etcd;
mod features;
mod groups;
mod handshake_flood;
mod heartbeats;
mod large_state;
mod load;
mod mixed;
mod pages;
mod peers;
mod report;
mod resources;
mod rpc;
mod scale;
mod site;
mod snapshot_memory;
mod stores;
mod suite;
mod throughput;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use quicraft_examples::kv::process::{self, NodeArgs};

/// The `kv` nodes are child processes of this executable, and must use the same allocator as `kv`.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The number of worker threads, which is the same on every machine.
const WORKERS: usize = 2;
/// The timeout for one step of a benchmark. It is reached only if something hangs.
const LIMIT: Duration = Duration::from_secs(300);
const MIB: u64 = 1024 * 1024;

/// Benchmarks for Quicraft.
#[derive(Debug, Parser)]
#[command(name = "quicraft-bench", version, about)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Print a benchmark's results as one JSON object on the last line.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run all benchmarks in sequence and save their results in one file.
    All(suite::Options),
    /// Write the results of `all` into docs/performance.md and the README.
    Plot(pages::Options),
    /// Compare `notes` with etcd, if installed: throughput, memory, disk usage and restart time.
    Etcd(etcd::Options),
    /// Make the same comparison under another name, for the results with a large `--value-bytes`.
    LargeValues(etcd::Options),
    /// Measure `kv` with 1 to 4,096 groups: start-up, idle cost, throughput and failover.
    Groups(groups::Options),
    /// Compare the write throughput of a `Node` with the same state machine on the manager.
    Throughput(throughput::Options),
    /// Time the features of a `Node`, each next to its floor.
    Features(features::Options),
    /// Measure the memory that a `Node` needs to snapshot a large state and send it to a new node.
    LargeState(large_state::Options),
    /// Compare three-node write throughput over Quicraft, gRPC and function calls.
    Cluster(cluster::Options),
    /// Compare small calls with gRPC, TLS over TCP and bare quinn: throughput, latency and CPU.
    Rpc(rpc::Options),
    /// Compare a snapshot transfer with gRPC, TLS over TCP and bare quinn: throughput and CPU.
    Bulk(bulk::Options),
    /// Compare heartbeat latency with gRPC during a snapshot and during large append batches.
    Mixed(mixed::Options),
    /// Compare heartbeats of 1 to 10,000 groups with gRPC: CPU, datagrams and idle memory.
    Heartbeats(heartbeats::Options),
    /// Measure full meshes of 3 to 33 nodes: links, tasks, memory per link and time to connect.
    Scale(scale::Options),
    /// Measure sender and receiver memory while a snapshot is sent between two processes.
    SnapshotMemory(snapshot_memory::Options),
    /// Measure the cost of 5,000 unfinished handshakes, and whether a real peer can still connect.
    HandshakeFlood(handshake_flood::Options),

    // The child processes of the benchmarks.
    #[command(hide = true)]
    Node(Box<NodeArgs>),
    #[command(hide = true)]
    ScaleMesh(scale::MeshOptions),
    #[command(hide = true)]
    SnapshotMemoryNode(snapshot_memory::NodeOptions),
    #[command(hide = true)]
    HandshakeFloodNode(handshake_flood::NodeOptions),
}

fn main() -> ExitCode {
    let Arguments { command, json } = Arguments::parse();
    if let Command::Node(options) = command {
        return process::run_in_drill(*options);
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(WORKERS).enable_all().build();
    let result = runtime.map_err(Failure::from);
    match result.and_then(|runtime| runtime.block_on(run(command, json))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command, json: bool) -> Result<(), Failure> {
    let report = match command {
        Command::Etcd(options) | Command::LargeValues(options) => etcd::run(options).await,
        Command::Groups(options) => groups::run(options).await,
        Command::Throughput(options) => throughput::run(options).await,
        Command::Features(options) => features::run(options).await,
        Command::LargeState(options) => large_state::run(options).await,
        Command::Cluster(options) => cluster::run(options).await,
        Command::Rpc(options) => rpc::run(options).await,
        Command::Bulk(options) => bulk::run(options).await,
        Command::Mixed(options) => mixed::run(options).await,
        Command::Heartbeats(options) => heartbeats::run(options).await,
        Command::Scale(options) => scale::run(options).await,
        Command::SnapshotMemory(options) => snapshot_memory::run(options).await,
        Command::HandshakeFlood(options) => handshake_flood::run(options).await,
        Command::All(options) => return suite::run(options).await,
        Command::Plot(options) => return pages::run(&options),
        Command::ScaleMesh(options) => return scale::run_mesh(options).await,
        Command::SnapshotMemoryNode(options) => return snapshot_memory::run_node(options).await,
        Command::HandshakeFloodNode(options) => return handshake_flood::run_node(options).await,
        Command::Node(_) => unreachable!("a `kv` node starts its own runtime"),
    };
    report?.print(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_commands_parse() {
        let pages = [
            include_str!("../../docs/performance.md"),
            include_str!("../../README.md"),
            include_str!("../../CONTRIBUTING.md"),
        ];
        // Match both the `cargo run` form and the commands above the generated tables.
        let text = pages.concat();
        let text = text.replace("-p quicraft-bench -- ", "`quicraft-bench ");
        let commands: Vec<_> = text.split("`quicraft-bench ").skip(1).collect();
        assert!(commands.len() > 10, "{} commands", commands.len());
        for command in commands {
            let command = command.split(['`', '\n']).next().unwrap();
            let words = std::iter::once("quicraft-bench").chain(command.split_whitespace());
            assert!(Arguments::try_parse_from(words).is_ok(), "{command}");
        }
    }
}
