//! Commands during an upgrade to a release that adds fields and variants to them.

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{PATIENCE, assert_error, eventually};

#[derive(Serialize, Deserialize)]
enum Old {
    Put { text: String },
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
enum Priority {
    #[default]
    Normal,
    High,
}

#[derive(Serialize, Deserialize)]
enum New {
    Put {
        text: String,
        owner: Option<u64>,
        #[serde(default)]
        priority: Priority,
    },
    Clear,
}

#[derive(Serialize, Deserialize)]
enum Owned {
    Put { text: String, owner: Option<u64> },
}

/// Counts the commands of the type `C`.
#[derive(Serialize, Deserialize)]
struct Count<C> {
    commands: u64,
    #[serde(skip)]
    command: std::marker::PhantomData<C>,
}

impl<C> Default for Count<C> {
    fn default() -> Self {
        Self {
            commands: 0,
            command: std::marker::PhantomData,
        }
    }
}

trait Command: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<C: Serialize + DeserializeOwned + Send + Sync + 'static> Command for C {}

impl<C: Command> StateMachine for Count<C> {
    type Command = C;
    type Response = u64;

    fn apply(&mut self, _: C) -> u64 {
        self.commands += 1;
        self.commands
    }
}

fn release<C: Command, const RELEASE: u64>(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Count<C>>("notes", 1).release(RELEASE)
}

fn shard<C: Command>(node: &Node) -> Shard<Count<C>> {
    let shards = node.shards("notes").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

fn old() -> Old {
    Old::Put { text: "a".into() }
}

fn owned(owner: Option<u64>) -> Owned {
    let text = "a".into();
    Owned::Put { text, owner }
}

fn new(owner: Option<u64>, priority: Priority) -> New {
    New::Put {
        text: "a".into(),
        owner,
        priority,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_commands_that_older_nodes_would_misread_are_refused_until_the_switch() {
    let mut cluster = TestCluster::start(3, release::<Old, 1>).await.unwrap();
    cluster.reconfigure(release::<New, 2>);
    let plain = || new(None, Priority::Normal);
    let unknown = || {
        [
            new(Some(0), Priority::Normal),
            new(None, Priority::High),
            New::Clear,
        ]
    };
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
        let upgraded = shard(cluster.node(id));
        for command in unknown() {
            let error = upgraded.propose(command).await.unwrap_err();
            assert_error(&error, ErrorKind::Rejected, "active_release has reached 2");
        }
        assert_eq!(upgraded.propose(plain()).await.unwrap(), id);
        let count = shard::<Old>(cluster.node(3));
        assert_eq!(count.read(|count| count.commands).await.unwrap(), id);
    }

    // The last older node is not needed.
    cluster.stop(3).await.unwrap();
    assert_eq!(shard(cluster.node(1)).propose(plain()).await.unwrap(), 3);
    cluster.restart(3).await.unwrap();
    eventually(|| cluster.node(1).active_release() == 2).await;
    for command in unknown() {
        shard(cluster.node(1)).propose(command).await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn use_of_a_field_is_refused_after_commands_without_it_have_passed() {
    let mut cluster = TestCluster::start(2, release::<Old, 1>).await.unwrap();
    cluster.reconfigure(release::<Owned, 2>);
    cluster.restart(1).await.unwrap();
    let upgraded = shard(cluster.node(1));
    for count in 1..=2 {
        assert_eq!(upgraded.propose(owned(None)).await.unwrap(), count);
        let error = upgraded.propose(owned(Some(7))).await.unwrap_err();
        assert_error(&error, ErrorKind::Rejected, "node 2");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_is_recognised_across_a_release_that_adds_fields() {
    let mut cluster = TestCluster::start(2, release::<Old, 1>).await.unwrap();
    let plain = || new(None, Priority::Normal);
    let older = shard(cluster.node(2));
    assert_eq!(older.propose_once("old", old()).await.unwrap(), 1);

    cluster.reconfigure(release::<New, 2>);
    cluster.restart(1).await.unwrap();
    let newer = shard(cluster.node(1));
    assert_eq!(newer.propose_once("old", plain()).await.unwrap(), 1);
    assert_eq!(newer.propose_once("new", plain()).await.unwrap(), 2);
    assert_eq!(older.propose_once("new", old()).await.unwrap(), 2);

    cluster.restart(2).await.unwrap();
    eventually(|| cluster.node(1).active_release() == 2).await;
    for (id, response) in [("old", 1), ("new", 2)] {
        assert_eq!(newer.propose_once(id, plain()).await.unwrap(), response);
        let urgent = new(None, Priority::High);
        let error = newer.propose_once(id, urgent).await.unwrap_err();
        assert_eq!(error.first_response(), Some(response));
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_stops_at_ignored_data_if_the_release_number_was_not_raised() {
    let mut cluster = TestCluster::start(3, release::<Old, 0>).await.unwrap();
    cluster.reconfigure(release::<Owned, 0>);
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }
    let upgraded = shard(cluster.node(1));
    assert_eq!(upgraded.propose(owned(None)).await.unwrap(), 1);
    let older = shard::<Old>(cluster.node(3));
    assert_eq!(older.read(|count| count.commands).await.unwrap(), 1);

    assert_eq!(upgraded.propose(owned(Some(7))).await.unwrap(), 2);
    let error = timeout(PATIENCE, cluster.node(3).failed()).await.unwrap();
    assert_error(&error, ErrorKind::ShardFailed, "knows this command");
    cluster.restart(3).await.unwrap();
    let count = shard::<Owned>(cluster.node(3));
    assert_eq!(count.read(|count| count.commands).await.unwrap(), 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn release_that_has_removed_a_field_replays_the_commands_that_use_it() {
    let mut cluster = TestCluster::start(1, release::<Owned, 1>).await.unwrap();
    shard(cluster.node(1))
        .propose(owned(Some(7)))
        .await
        .unwrap();
    cluster.kill(1).await.unwrap();
    cluster.reconfigure(release::<Old, 2>);
    cluster.restart(1).await.unwrap();
    assert_eq!(shard(cluster.node(1)).propose(old()).await.unwrap(), 2);
    cluster.shutdown().await.unwrap();
}
