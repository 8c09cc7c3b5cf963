//! Measures full meshes: links, tasks, memory per idle link, and time to connect.
//!
//! All nodes of a mesh run in one process. Each mesh gets a new process so that memory from an
//! earlier mesh does not distort the result.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::child::{self, Child};
use crate::cluster::quicraft::{connect_all, start};
use crate::report::{Report, Samples, Table, number};
use crate::resources::Growth;

/// Options of the `scale` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Mesh sizes to measure, in nodes.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 5, 9, 33],
        value_parser = clap::value_parser!(u64).range(2..=254))]
    nodes: Vec<u64>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to leave a mesh idle before measuring its memory.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
}

/// Options of the child process that runs one mesh.
#[derive(Debug, clap::Args)]
pub(crate) struct MeshOptions {
    nodes: u64,
    seconds: f64,
}

const BYTES: &str = "bytes_per_idle_link_end";
const FIGURES: [&str; 3] = ["tasks", BYTES, "mesh_seconds"];

const fn links(nodes: u64) -> u64 {
    nodes * (nodes - 1) / 2
}

pub(crate) async fn run(mut options: Options) -> Result<Report, Failure> {
    options.nodes.sort_unstable();
    let (mut samples, seconds) = (Samples::default(), options.seconds.to_string());
    for _ in 0..options.rounds {
        for nodes in options.nodes.iter().map(u64::to_string) {
            let mut mesh = Child::start(&["scale-mesh", &nodes, &seconds])?;
            let figures = FIGURES.into_iter().zip(mesh.receive::<[f64; 3]>().await?);
            samples.add(&nodes, &figures.collect::<Vec<_>>())?;
        }
    }
    let mut report = Report::default();
    let mut table =
        Table::new("Nodes | Links | Tasks | KiB per end of an idle link | Connected, s");
    let (mut meshes, mut mesh_seconds) = (Vec::new(), json!({}));
    for nodes in options.nodes {
        let case = nodes.to_string();
        let [tasks, bytes, seconds] = FIGURES.map(|it| samples.median(&case, it).unwrap_or(0.0));
        mesh_seconds[&case] = json!(seconds);
        meshes.push(json!({
            "nodes": nodes, "links": links(nodes), "tasks": tasks, BYTES: bytes,
            "mesh_seconds": seconds,
        }));
        // The largest mesh comes last and sets these keys, because fixed overhead matters least there.
        report.set(BYTES, bytes);
        report.set("bytes_per_idle_link", 2.0 * bytes);
        table.row([
            case,
            number(links(nodes) as f64, 0),
            number(tasks, 0),
            number(bytes / 1024.0, 0),
            number(seconds, 2),
        ]);
    }
    report.set("meshes", meshes);
    report.set("mesh_seconds", mesh_seconds);
    report.push(table);
    Ok(report)
}

/// Connects one mesh, and sends its [`FIGURES`] to the parent.
///
/// The memory is an upper bound. It includes handshake memory retained by the allocator and newly
/// touched pages of each endpoint's receive buffer. `transport/tests/memory.rs` counts a link's
/// actual allocations.
pub(crate) async fn run_mesh(options: MeshOptions) -> Result<(), Failure> {
    let nodes: Vec<u64> = (1..=options.nodes).collect();
    // Give each node its own address, as on separate machines, because handshake slots are
    // allocated per address.
    let address = |node| Ipv4Addr::new(127, 0, 1, u8::try_from(node).unwrap_or(u8::MAX));
    let transports = start(&nodes, address)?;
    let (growth, started) = (Growth::start(std::process::id())?, Instant::now());
    connect_all(&transports).await?;
    let seconds = started.elapsed().as_secs_f64();
    sleep(Duration::try_from_secs_f64(options.seconds)?).await;
    let tasks = Handle::current().metrics().num_alive_tasks() as f64;
    let bytes = growth.current_bytes()? / (2 * links(options.nodes)) as f64;
    child::send([tasks, bytes, seconds]);
    Ok(())
}
