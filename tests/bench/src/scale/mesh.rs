//! Measures one mesh in this process, from unconnected nodes to idle links.

use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::quicraft::{introduce, meshed, start};
use crate::memory;
use crate::pair::{Failure, report};

/// Timeout for the mesh to form.
const LIMIT: Duration = Duration::from_secs(60);

/// Options of the child process that runs one mesh.
#[derive(Debug, Args)]
pub(crate) struct MeshOptions {
    #[arg(long)]
    nodes: u64,
    #[arg(long)]
    seconds: f64,
}

/// The measurements of one mesh.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mesh {
    pub(super) links: u64,
    /// Number of tasks in the runtime, including quinn's drivers.
    pub(super) tasks: f64,
    /// The growth of this process since the nodes were unconnected, per link end.
    ///
    /// This is an upper bound. It includes handshake memory retained by the allocator and newly
    /// touched pages of each endpoint's receive buffer. `transport/tests/memory.rs` counts a link's
    /// actual allocations.
    pub(super) bytes_per_idle_link_end: f64,
    /// Time to form the mesh, from when the nodes learn of each other.
    pub(super) mesh_seconds: f64,
}

pub(crate) async fn run_mesh(options: MeshOptions) -> Result<(), Failure> {
    let nodes: Vec<u64> = (1..=options.nodes).collect();
    // Give each node its own address, as on separate machines, because handshake slots are
    // allocated per address.
    let address = |node| Ipv4Addr::new(127, 0, 1, u8::try_from(node).unwrap_or(u8::MAX));
    let transports = start(&nodes, address)?;
    let before = memory::resident()?;
    let started = Instant::now();
    introduce(&transports)?;
    timeout(LIMIT, meshed(&transports)).await??;
    let took = started.elapsed();
    sleep(Duration::from_secs_f64(options.seconds)).await;

    let links = options.nodes * (options.nodes - 1) / 2;
    let grown = memory::resident()?.saturating_sub(before);
    report(&Mesh {
        links,
        tasks: Handle::current().metrics().num_alive_tasks() as f64,
        bytes_per_idle_link_end: grown as f64 / (2 * links) as f64,
        mesh_seconds: took.as_secs_f64(),
    })
}
