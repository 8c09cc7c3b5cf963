//! Counts the allocations of a write on all three nodes of a cluster, including the application's own,
//! and measures what deleted shards leave behind.
//!
//! This is a separate test binary because it counts the allocations of the whole process.

#![expect(clippy::expect_used, reason = "a failed helper fails its test")]

use std::alloc::System;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use quicraft::manager::{GroupAction, GroupName};
use quicraft::testing::TestCluster;
use quicraft::{Error, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Held by the test that is counting.
static COUNTING: Mutex<()> = Mutex::const_new(());

const CLIENTS: usize = 64;
const WRITES_PER_CLIENT: usize = 32;
const ALLOCATIONS_MAX: usize = 50;

/// The number of rounds, of which the best counts. A busy machine makes the batches smaller.
const ROUNDS: usize = 4;

const CYCLES: usize = 100;
const PATIENCE: Duration = Duration::from_secs(60);

/// The limit on the bytes that three nodes keep for each deleted shard. It allows for buffers and for
/// tables that have not reached their own limits yet.
const KEPT_BYTES_MAX: usize = 3_000;

/// The name and the text of the latest note, as a command of the `notes` example has them.
#[derive(Default, Serialize, Deserialize)]
struct Note(String, String);

impl StateMachine for Note {
    type Command = Self;
    type Response = ();

    fn apply(&mut self, note: Self) {
        *self = note;
    }
}

async fn write(shard: Shard<Note>) -> Result<(), Error> {
    for _ in 0..WRITES_PER_CLIENT {
        shard.propose(Note("name".into(), "x".repeat(128))).await?;
    }
    Ok(())
}

#[tokio::test]
async fn write_among_many_stays_within_the_allocation_limit() -> Result<(), Error> {
    let _counting = COUNTING.lock().await;
    let cluster = TestCluster::start(3, |node| {
        node.shards::<Note>("notes", 1)
            .snapshot_after_bytes(1 << 20)
    })
    .await?;
    let shards = cluster
        .nodes()
        .map(|node| Ok(node.shards("notes")?.for_key("")));
    let shards: Vec<Shard<Note>> = shards.collect::<Result<_, Error>>()?;
    let mut fewest = usize::MAX;
    for _ in 0..ROUNDS {
        let region = Region::new(ALLOCATOR);
        let clients = shards.iter().cycle().take(CLIENTS).cloned().map(write);
        let results = clients.collect::<JoinSet<_>>().join_all().await;
        results.into_iter().collect::<Result<(), _>>()?;
        let counted = region.change();
        fewest = fewest.min(counted.allocations + counted.reallocations);
    }
    let each = fewest.div_ceil(CLIENTS * WRITES_PER_CLIENT);
    assert!(each <= ALLOCATIONS_MAX, "{each} allocations per write");
    cluster.shutdown().await
}

/// Creates, writes and deletes shards, and then drops the log of the meta group.
async fn cycle(cluster: &TestCluster, numbers: Range<usize>) -> Result<(), Error> {
    let notes = cluster.node(1).named_shards::<Note>("notes")?;
    let notes = notes.with_timeout(PATIENCE);
    for number in numbers {
        let name = number.to_string();
        let shard = notes.create(&name).await?.with_timeout(PATIENCE);
        shard.propose(Note("name".into(), name.clone())).await?;
        notes.delete(&name).await?;
    }
    for node in cluster.nodes() {
        let meta = node.manager().operations(&GroupName::meta());
        let meta = meta.expect("the meta group runs");
        for action in [GroupAction::Snapshot, GroupAction::Purge { upto: u64::MAX }] {
            let acted = meta.act(action, Instant::now() + PATIENCE).await;
            acted.expect("the action succeeds");
        }
    }
    Ok(())
}

#[derive(Debug)]
struct Footprint {
    bytes: usize,
    tasks: usize,
    snapshot_files: usize,
}

impl Footprint {
    fn of(cluster: &TestCluster) -> Self {
        let snapshots = fs::read_dir(cluster.directory(1).join("raft/snapshots"));
        let stats = ALLOCATOR.stats();
        Self {
            bytes: stats.bytes_allocated - stats.bytes_deallocated,
            tasks: Handle::current().metrics().num_alive_tasks(),
            snapshot_files: snapshots.expect("the directory exists").count(),
        }
    }
}

#[tokio::test]
async fn deleted_shards_leave_no_tasks_or_files_and_almost_no_memory() -> Result<(), Error> {
    let _counting = COUNTING.lock().await;
    let cluster = TestCluster::start(3, |node| node.named_shards::<Note>("notes")).await?;
    cycle(&cluster, 0..CYCLES / 4).await?;
    eventually(|| {
        cluster
            .nodes()
            .all(|node| node.manager().group_names().len() == 1)
    })
    .await;
    let first = Footprint::of(&cluster);

    cycle(&cluster, CYCLES..2 * CYCLES).await?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let now = Footprint::of(&cluster);
        if now.bytes <= first.bytes + CYCLES * KEPT_BYTES_MAX
            && now.tasks <= first.tasks
            && now.snapshot_files <= first.snapshot_files
        {
            println!("{first:?}, and then {now:?}");
            return cluster.shutdown().await;
        }
        assert!(Instant::now() < deadline, "{first:?}, and then {now:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn eventually(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition does not hold");
        sleep(Duration::from_millis(20)).await;
    }
}
