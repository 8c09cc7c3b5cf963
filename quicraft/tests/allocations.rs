//! Counts the allocations of a write on all three nodes of a cluster, including the application's own.
//!
//! This is a separate test binary because it counts the allocations of the whole process.

use std::alloc::System;

use quicraft::testing::TestCluster;
use quicraft::{Error, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const CLIENTS: usize = 64;
const WRITES_PER_CLIENT: usize = 32;
const ALLOCATIONS_MAX: usize = 50;

/// The number of rounds, of which the best counts. A busy machine makes the batches smaller.
const ROUNDS: usize = 4;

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
