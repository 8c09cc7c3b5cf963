//! Benchmarks for Quicraft. Every figure in the documentation names the subcommand that reproduces
//! it.

mod add_node;
mod all;
mod bulk;
mod cluster;
mod etcd;
mod eviction;
mod file_machine;
mod groups;
mod handshake_flood;
mod heartbeats;
mod memory;
mod mixed;
mod pages;
mod pair;
mod peers;
mod report;
mod rpc;
mod scale;
mod snapshot_memory;
mod snapshot_resume;
mod stores;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quicraft_examples::kv::process::{self, NodeArgs};

/// The `kv` nodes are child processes of this executable, and must use the same allocator as `kv`.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Benchmarks for Quicraft.
#[derive(Debug, Parser)]
#[command(name = "quicraft-bench", version, about)]
struct Arguments {
    #[command(subcommand)]
    measurement: Measurement,
}

#[derive(Debug, Subcommand)]
enum Measurement {
    /// Run all comparisons in sequence and save their results in one file.
    All(all::Options),
    /// Generate the plots and tables of docs/performance.md from the results of `all`.
    Plot(pages::Options),
    /// Measure adding a node to 1,000 idle groups, compared with a single group.
    AddNode(add_node::Options),
    /// Compare three-node write throughput over function calls, Quicraft and gRPC.
    Cluster(cluster::Options),
    /// Compare `kv` with etcd, if installed: throughput, memory, disk usage and restart time.
    Etcd(etcd::Options),
    /// Measure `kv` with 1 to 4,096 groups: start-up, idle cost, throughput and failover.
    Groups(groups::Options),
    /// Run one `kv` node. Used internally by `etcd` and `groups`.
    #[command(hide = true)]
    Node(Box<NodeArgs>),
    /// Measure how long a link survives its peer's removal, suspension, revocation or expiry.
    Eviction(eviction::Options),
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
    /// Run one mesh. Used internally by `scale`.
    #[command(hide = true)]
    ScaleMesh(scale::MeshOptions),
    /// Measure sender and receiver memory while a snapshot is sent between two processes.
    SnapshotMemory(snapshot_memory::Options),
    /// Run the sender or receiver. Used internally by `snapshot-memory`.
    #[command(hide = true)]
    SnapshotMemoryNode(snapshot_memory::NodeOptions),
    /// Measure the bytes resent when a snapshot is interrupted by disconnects or a receiver crash.
    SnapshotResume(snapshot_resume::Options),
    /// Run the sender or receiver. Used internally by `snapshot-resume`.
    #[command(hide = true)]
    SnapshotResumeNode(snapshot_resume::NodeOptions),
    /// Measure the cost of 5,000 unfinished handshakes, and whether a real peer can still connect.
    HandshakeFlood(handshake_flood::Options),
    /// Run the flooded node. Used internally by `handshake-flood`.
    #[command(hide = true)]
    HandshakeFloodNode(handshake_flood::NodeOptions),
}

/// Number of worker threads for comparisons. It is the same on every machine.
const WORKERS: usize = 2;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let comparing = || {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKERS)
            .enable_all()
            .build()
    };
    match Arguments::parse().measurement {
        Measurement::All(options) => runtime.block_on(all::run(options)),
        Measurement::Plot(options) => pages::run(&options),
        Measurement::AddNode(options) => runtime.block_on(add_node::run(options)),
        Measurement::Cluster(options) => comparing()?.block_on(cluster::run(options)),
        Measurement::Etcd(options) => comparing()?.block_on(etcd::run(options)),
        Measurement::Groups(options) => comparing()?.block_on(groups::run(options)),
        Measurement::Node(options) => {
            drop(runtime);
            return Ok(process::run(*options));
        }
        Measurement::Eviction(options) => runtime.block_on(eviction::run(options)),
        Measurement::Rpc(options) => comparing()?.block_on(rpc::run(options)),
        Measurement::Bulk(options) => comparing()?.block_on(bulk::run(options)),
        Measurement::Mixed(options) => comparing()?.block_on(mixed::run(options)),
        Measurement::Heartbeats(options) => comparing()?.block_on(heartbeats::run(options)),
        Measurement::Scale(options) => comparing()?.block_on(scale::run(options)),
        Measurement::ScaleMesh(options) => comparing()?.block_on(scale::run_mesh(options)),
        Measurement::SnapshotMemory(options) => runtime.block_on(snapshot_memory::run(options)),
        Measurement::SnapshotMemoryNode(options) => {
            runtime.block_on(snapshot_memory::run_node(options))
        }
        Measurement::SnapshotResume(options) => runtime.block_on(snapshot_resume::run(options)),
        Measurement::SnapshotResumeNode(options) => {
            runtime.block_on(snapshot_resume::run_node(options))
        }
        Measurement::HandshakeFlood(options) => runtime.block_on(handshake_flood::run(options)),
        Measurement::HandshakeFloodNode(options) => {
            runtime.block_on(handshake_flood::run_node(options))
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use clap::Parser as _;

    use super::Arguments;

    fn documents() -> Vec<PathBuf> {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let pages = fs::read_dir(top.join("docs")).unwrap();
        let pages = pages.map(|page| page.unwrap().path());
        let written = |page: &PathBuf| page.extension().is_some_and(|kind| kind == "md");
        let mut documents: Vec<_> = pages.filter(written).collect();
        documents.extend(["README.md", "CONTRIBUTING.md"].map(|page| top.join(page)));
        documents
    }

    #[test]
    fn documented_commands_parse() {
        let mut understood = 0;
        for document in documents() {
            let text = fs::read_to_string(&document).unwrap();
            // Match both the `cargo run` form and the command lines in the generated tables.
            let text = text.replace("-p quicraft-bench -- ", "`quicraft-bench ");
            for rest in text.split("`quicraft-bench ").skip(1) {
                let options = rest.split(['`', '\n']).next().unwrap();
                let words = ["quicraft-bench"]
                    .into_iter()
                    .chain(options.split_whitespace());
                let parsed = Arguments::try_parse_from(words);
                assert!(parsed.is_ok(), "{}: {options}", document.display());
                understood += 1;
            }
        }
        assert!(understood > 10, "{understood} commands");
    }
}
