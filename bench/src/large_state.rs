//! Measures the memory that a `Node` needs to snapshot a large state and send it to a new node.
//!
//! Both nodes run in this process, so the figure is their sum. The temporary directory needs space
//! for five times the state.

#[path = "../../quicraft/tests/node/file_state.rs"]
mod file_state;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use quicraft::Node;
use quicraft::manager::GroupAction;
use quicraft::testing::TestCluster;
use tokio::time::Instant;

use self::file_state::FileState;
use crate::report::{Report, Table, number};
use crate::resources::Growth;
use crate::{Failure, LIMIT, MIB};

const EXTRA_MIB_MAX: f64 = 100.0;

/// Options of the `large-state` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Size of the state in MiB.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u64).range(8..))]
    mib: u64,
}

/// Returns the byte that fills the MiB number `mib` of the state.
const fn fill(mib: u64) -> u8 {
    mib.to_le_bytes()[0]
}

fn verify(path: &Path, state_mib: u64) -> Result<(), Failure> {
    let (mut file, mut chunk) = (File::open(path)?, vec![0; usize::try_from(MIB)?]);
    for mib in 0..state_mib {
        file.read_exact(&mut chunk)?;
        if chunk.iter().any(|&byte| byte != fill(mib)) {
            return Err(format!("MiB {mib} of the new node's state is wrong").into());
        }
    }
    Ok(())
}

pub(crate) async fn run(Options { mib: state_mib }: Options) -> Result<Report, Failure> {
    let mut cluster = TestCluster::start(1, |node| {
        node.shards::<FileState>("file", 1)
            .snapshot_after_bytes(MIB)
    })
    .await?;
    let shard = |node: &Node| node.shards::<FileState>("file").map(|it| it.for_key(""));
    let first = shard(cluster.node(1))?;
    for mib in 0..state_mib {
        first.propose((fill(mib), MIB)).await?;
    }
    let (growth, started) = (Growth::start(std::process::id())?, Instant::now());
    let group = cluster.node(1).manager().operations(first.name())?;
    let deadline = started + LIMIT;
    let snapshot = tokio::spawn(async move {
        group.act(GroupAction::Snapshot, deadline).await?;
        group
            .act(GroupAction::Purge { upto: state_mib }, deadline)
            .await
    });
    let mut slowest = Duration::ZERO;
    while !snapshot.is_finished() {
        let proposed = Instant::now();
        first.propose((0, 0)).await?;
        slowest = slowest.max(proposed.elapsed());
    }
    snapshot.await??;
    let snapshot_s = started.elapsed().as_secs_f64();

    let started = Instant::now();
    let id = cluster.add_node().await?;
    let second = shard(cluster.node(id))?;
    let (loaded, path) = second.read(|it| (it.loaded, it.path.clone())).await?;
    let (added_s, extra_mib) = (started.elapsed().as_secs_f64(), growth.peak_mib()?);
    verify(&path, state_mib)?;
    cluster.shutdown().await?;
    if loaded != state_mib * MIB {
        return Err(format!("the new node loaded {loaded} bytes from the snapshot").into());
    }

    let mut report = Report::default();
    let mut table = Table::new("Figure | Value");
    for (key, heading, value) in [
        ("snapshot_s", "Taking the snapshot, s", snapshot_s),
        (
            "slowest_ms",
            "Slowest command meanwhile, ms",
            slowest.as_secs_f64() * 1e3,
        ),
        ("add_node_s", "Adding a node, s", added_s),
        ("extra_mib", "Extra memory of both nodes, MiB", extra_mib),
    ] {
        report.set(key, value);
        table.row([heading.to_owned(), number(value, 1)]);
    }
    report.push(table);
    report.require_below("the extra memory in MiB", extra_mib, EXTRA_MIB_MAX);
    Ok(report)
}
