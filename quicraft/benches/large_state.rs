//! Measures the memory needed to snapshot a 1 GiB state and send it to a new node.
//!
//! Run it with `cargo bench -p quicraft --bench large_state`. Both nodes run in this process, so the
//! figure is their sum. It needs Linux and 5 GB in the temporary directory.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "../tests/node/file_state.rs"]
mod file_state;

use std::error::Error;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use quicraft::Node;
use quicraft::manager::GroupAction;
use quicraft::testing::TestCluster;
use tokio::time::Instant;

use self::file_state::FileState;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const MIB: u64 = 1 << 20;
const STATE_MIB: u64 = 1_024;
const EXTRA_MIB_MAX: u64 = 100;

/// Returns a value from the kernel's status of this process, in MiB.
fn memory(field: &str) -> Outcome<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib
        .ok_or("the kernel does not report memory")?
        .parse::<u64>()?
        / 1_024)
}

/// Returns the byte that fills the MiB number `mib` of the state.
const fn fill(mib: u64) -> u8 {
    mib.to_le_bytes()[0]
}

fn verify(path: &Path) -> Outcome {
    let (mut file, mut chunk) = (File::open(path)?, vec![0; usize::try_from(MIB)?]);
    for mib in 0..STATE_MIB {
        file.read_exact(&mut chunk)?;
        if chunk.iter().any(|&byte| byte != fill(mib)) {
            return Err(format!("MiB {mib} of the new node's state is wrong").into());
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome {
    let mut cluster = TestCluster::start(1, |node| {
        node.shards::<FileState>("file", 1)
            .snapshot_after_bytes(MIB)
    })
    .await?;
    let shard = |node: &Node| node.shards::<FileState>("file").map(|it| it.for_key(""));
    let first = shard(cluster.node(1))?;
    for mib in 0..STATE_MIB {
        first.propose((fill(mib), MIB)).await?;
    }
    let (before, started) = (memory("VmRSS:")?, Instant::now());
    let group = cluster.node(1).manager().operations(first.name())?;
    let deadline = started + Duration::from_secs(600);
    let snapshot = tokio::spawn(async move {
        group.act(GroupAction::Snapshot, deadline).await?;
        group
            .act(GroupAction::Purge { upto: STATE_MIB }, deadline)
            .await
    });
    let (mut commands, mut slowest) = (0, Duration::ZERO);
    while !snapshot.is_finished() {
        let proposed = Instant::now();
        first.propose((0, 0)).await?;
        (commands, slowest) = (commands + 1, slowest.max(proposed.elapsed()));
    }
    snapshot.await??;
    let took = started.elapsed();
    println!(
        "snapshot: {took:.1?}, during which the slowest of {commands} commands took {slowest:.0?}"
    );

    let started = Instant::now();
    let id = cluster.add_node().await?;
    let second = shard(cluster.node(id))?;
    let (loaded, path) = second.read(|it| (it.loaded, it.path.clone())).await?;
    let extra = memory("VmHWM:")?.saturating_sub(before);
    println!(
        "new node: {:.1?}, loaded {} MiB",
        started.elapsed(),
        loaded / MIB
    );
    println!("extra memory of both nodes together: {extra} MiB");
    verify(&path)?;
    cluster.shutdown().await?;
    if loaded != STATE_MIB * MIB || extra >= EXTRA_MIB_MAX {
        return Err("the state was not streamed within the memory limit".into());
    }
    Ok(())
}
