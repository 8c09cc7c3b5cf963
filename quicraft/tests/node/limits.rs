//! Commands, responses and states that are too large or too deep.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Shard, StateMachine};
use serde::{Deserialize, Serialize, Serializer};
use tokio::time::{Instant, sleep};

use crate::{PATIENCE, assert_error};

/// Serializes as sequences that are nested to the given depth. Unlike a real tree, it can be
/// dropped at any depth.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(from = "Vec<Self>")]
struct Tree(usize);

impl Serialize for Tree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.checked_sub(1).map(Self))
    }
}

impl From<Vec<Self>> for Tree {
    fn from(children: Vec<Self>) -> Self {
        Self(children.first().map_or(0, |child| child.0 + 1))
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Reading {
    a_name_that_is_much_longer_than_its_value_so_that_few_readings_fill_a_command: u8,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Grow(usize),
    Set(Tree),
    Import(Vec<Reading>),
}

impl StateMachine for Tree {
    type Command = Command;
    type Response = Self;

    fn apply(&mut self, command: Command) -> Self {
        match command {
            Command::Grow(levels) => self.0 += levels,
            Command::Set(tree) => *self = tree,
            Command::Import(_) => {}
        }
        *self
    }
}

async fn cluster() -> TestCluster {
    let cluster = TestCluster::start(1, |node| node.shards::<Tree>("tree", 1));
    cluster.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn command_that_would_lose_its_field_names_is_rejected_with_the_limit() {
    let cluster = cluster().await;
    let shard = cluster.node(1).shards::<Tree>("tree").unwrap().for_key("");
    // The variant is the first level.
    shard.propose(Command::Set(Tree(135))).await.unwrap();
    let reading = Reading {
        a_name_that_is_much_longer_than_its_value_so_that_few_readings_fill_a_command: 1,
    };
    for (command, limit) in [
        (Command::Set(Tree(136)), "136 levels"),
        (Command::Set(Tree(1_000_000)), "136 levels"),
        // Even the decoder's limit of 16 MiB is too low for this command.
        (Command::Import(vec![reading; 210_000]), "4194304 bytes"),
    ] {
        let error = shard.propose(command).await.unwrap_err();
        assert_error(&error, ErrorKind::Rejected, limit);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deep_state_and_response_are_refused_without_overflowing_the_stack() {
    let mut cluster = cluster().await;
    let node = cluster.node(1);
    let shard = node.shards::<Tree>("tree").unwrap().for_key("");
    let deadline = Instant::now() + PATIENCE;
    while node.snapshot_errors().is_empty() {
        assert!(Instant::now() < deadline, "no snapshot has failed");
        let error = shard.propose(Command::Grow(1_000_000)).await.unwrap_err();
        assert_error(&error, ErrorKind::OutcomeUnknown, "1024 levels");
    }
    assert_error(&node.snapshot_errors()[0], ErrorKind::Storage, "136 levels");
    assert_eq!(shard.propose(Command::Set(Tree(1))).await.unwrap().0, 1);
    cluster.stop(1).await.unwrap();
}

/// Responds to each command with the requested number of bytes.
#[derive(Default, Serialize, Deserialize)]
struct Source;

impl StateMachine for Source {
    type Command = usize;
    type Response = String;

    fn apply(&mut self, bytes: usize) -> String {
        "x".repeat(bytes)
    }
}

/// Starts one node with a `Source`, and opens the node's session.
async fn source() -> (TestCluster, Shard<Source>) {
    let cluster = TestCluster::start(1, |node| node.shards::<Source>("source", 1));
    let cluster = cluster.await.unwrap();
    let shards = cluster.node(1).shards::<Source>("source").unwrap();
    let shard = shards.for_key("").with_timeout(PATIENCE);
    shard.propose(0).await.unwrap();
    (cluster, shard)
}

/// Takes snapshots until that of the shard has less than `bytes_max` bytes.
async fn until_snapshot_is_below(cluster: &TestCluster, bytes_max: u64) {
    let directory = tempfile::tempdir().unwrap();
    let deadline = Instant::now() + PATIENCE;
    loop {
        let summary = cluster.node(1).backup(directory.path().join("backup"));
        let bytes = summary.await.unwrap().groups[1].snapshot_bytes;
        if bytes < bytes_max {
            return;
        }
        assert!(Instant::now() < deadline, "the snapshot has {bytes} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_to_a_burst_do_not_stay_in_the_snapshot() {
    let (cluster, shard) = source().await;
    let burst = (0..16).map(|_| shard.propose(32 << 10));
    try_join_all(burst).await.unwrap();
    until_snapshot_is_below(&cluster, 64 << 10).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_caller_holds_back_no_responses() {
    let (cluster, shard) = source().await;
    let mut paused = Box::pin(shard.propose(0));
    assert!(paused.as_mut().now_or_never().is_none());
    for _ in 0..16 {
        shard.propose(32 << 10).await.unwrap();
    }
    until_snapshot_is_below(&cluster, 96 << 10).await;
    paused.await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unresolved_proposal_holds_back_a_limited_number_of_bytes_until_it_is_resolved() {
    let (cluster, shard) = source().await;
    let mut proposal = shard.prepare(3).unwrap();
    assert!(proposal.send().now_or_never().is_none());
    shard.propose(1 << 20).await.unwrap();
    // The limit may be exceeded for a second.
    sleep(Duration::from_secs(1)).await;
    for _ in 0..24 {
        shard.propose(1 << 20).await.unwrap();
    }
    until_snapshot_is_below(&cluster, 19 << 20).await;
    assert_eq!(proposal.send().await.unwrap(), "xxx");
    until_snapshot_is_below(&cluster, 2 << 20).await;
    cluster.shutdown().await.unwrap();
}

/// Accepts a text and ignores it.
#[derive(Default, Serialize, Deserialize)]
struct Sink;

impl StateMachine for Sink {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: String) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_command_is_replicated_with_its_request_id_and_stamp() {
    let cluster = TestCluster::start(2, |node| node.shards::<Sink>("sink", 1).release(u64::MAX));
    let cluster = cluster.await.unwrap();
    // The encoding adds a tag and a length to the text.
    let largest = (4 << 20) - 240 - 6;
    for node in cluster.nodes() {
        let shard = node.shards::<Sink>("sink").unwrap().for_key("");
        let (shard, id) = (shard.with_timeout(PATIENCE), node.id().to_string());
        let error = shard.propose_once(&id, "x".repeat(largest + 1)).await;
        assert_error(&error.unwrap_err(), ErrorKind::Rejected, "4194305");
        shard.propose_once(&id, "x".repeat(largest)).await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}
