//! Moves counters from 2 to 8 shards while clients keep writing. `docs/shards.md` explains the steps.
//!
//! Run it with `cargo run -p quicraft --example reshard`.

#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Error, GroupName, Node, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};

const KEYS: usize = 20;
const INCREMENTS: u64 = 10;

#[derive(Default, Serialize, Deserialize)]
struct Counters {
    counts: BTreeMap<String, u64>,
    phase: Phase,
    /// The old shards whose counters this shard has received.
    imported: BTreeSet<GroupName>,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd, Serialize, Deserialize)]
enum Phase {
    #[default]
    Serving,
    /// The shard refuses changes, because its counters are being copied.
    Frozen,
    /// The new shards have the counters.
    Moved,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Increment(String),
    Enter(Phase),
    Import(GroupName, BTreeMap<String, u64>),
}

impl StateMachine for Counters {
    type Command = Command;
    /// The new count, unless the shard has refused the increment.
    type Response = Option<u64>;

    fn apply(&mut self, command: Command) -> Option<u64> {
        match command {
            Command::Increment(key) if self.phase == Phase::Serving => {
                let count = self.counts.entry(key).or_default();
                *count += 1;
                return Some(*count);
            }
            Command::Enter(phase) if phase > self.phase => self.phase = phase,
            // A repeated import would undo the increments since the first one.
            Command::Import(source, counts) if !self.imported.contains(&source) => {
                self.imported.insert(source);
                self.counts.extend(counts);
            }
            Command::Increment(_) | Command::Enter(_) | Command::Import(..) => {}
        }
        None
    }
}

/// Increments a counter in whichever set has it.
async fn increment(node: &Node, key: &str) -> Result<Option<u64>, Error> {
    let command = || Command::Increment(key.to_owned());
    let old = node.shards::<Counters>("old")?.for_key(key);
    if let Some(count) = old.propose(command()).await? {
        return Ok(Some(count));
    }
    old.wait_for(|old| (old.phase == Phase::Moved).then_some(()))
        .await?;
    let new = node.shards::<Counters>("new")?.for_key(key);
    new.propose(command()).await
}

/// Moves all counters. After a crash, it can be run again from the start.
async fn move_counters(node: &Node) -> Result<(), Error> {
    let new = node.shards::<Counters>("new")?;
    for old in node.shards::<Counters>("old")?.iter() {
        old.propose(Command::Enter(Phase::Frozen)).await?;
        let counts = old.read(|old| old.counts.clone()).await?;
        for target in new.iter() {
            let mut part = counts.clone();
            part.retain(|key, _| new.for_key(key).name() == target.name());
            target
                .propose(Command::Import(old.name().clone(), part))
                .await?;
        }
        old.propose(Command::Enter(Phase::Moved)).await?;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Error> {
    let old = |node: NodeBuilder| node.shards::<Counters>("old", 2);
    let new = |node: NodeBuilder| node.shards::<Counters>("new", 8);
    let mut cluster = TestCluster::start(3, old).await?;
    cluster
        .upgrade(move |node| new(old(node)).release(1))
        .await?;
    cluster.node(1).create_shards("new").await?;

    let keys: Vec<_> = (0..KEYS).map(|key| key.to_string()).collect();
    let clients = keys.iter().map(async |key| {
        for expected in 1..=INCREMENTS {
            assert_eq!(increment(cluster.node(2), key).await?, Some(expected));
        }
        Ok(())
    });
    tokio::try_join!(try_join_all(clients), move_counters(cluster.node(1)))?;
    // A second run changes nothing.
    move_counters(cluster.node(3)).await?;

    cluster.upgrade(move |node| new(node).release(2)).await?;
    cluster.node(1).retire_shards("old").await?;
    for key in &keys {
        let shard = cluster.node(3).shards::<Counters>("new")?.for_key(key);
        assert_eq!(shard.read(|new| new.counts[key]).await?, INCREMENTS);
    }
    println!("{KEYS} counters have moved to 8 shards");
    cluster.shutdown().await
}
