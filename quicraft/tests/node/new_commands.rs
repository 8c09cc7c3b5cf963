//! Commands during an upgrade to a release that adds fields and variants to them.

use std::collections::HashSet;

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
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
async fn read_replica_does_not_count_towards_a_majority_of_older_nodes() {
    let mut cluster = TestCluster::start(3, release::<Old, 1>).await.unwrap();
    let read_replica = cluster.add_read_replica().await.unwrap();
    cluster.reconfigure(release::<New, 2>);
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }
    cluster.stop(read_replica).await.unwrap();
    cluster.stop(3).await.unwrap();
    let plain = new(None, Priority::Normal);
    assert_eq!(shard(cluster.node(1)).propose(plain).await.unwrap(), 1);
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
async fn upgraded_node_stops_at_a_removed_field_that_older_nodes_still_apply() {
    let mut cluster = TestCluster::start(3, release::<Owned, 1>).await.unwrap();
    cluster.reconfigure(release::<Old, 2>);
    cluster.restart(1).await.unwrap();
    let older = shard::<Owned>(cluster.node(2));
    assert_eq!(older.propose(owned(None)).await.unwrap(), 1);
    let upgraded = shard::<Old>(cluster.node(1));
    assert_eq!(upgraded.read(|count| count.commands).await.unwrap(), 1);

    assert_eq!(older.propose(owned(Some(7))).await.unwrap(), 2);
    let error = timeout(PATIENCE, cluster.node(1).failed()).await.unwrap();
    assert_error(&error, ErrorKind::ShardFailed, "may_ignore");
    cluster.reconfigure(release::<Owned, 2>);
    cluster.restart(1).await.unwrap();
    let repaired = shard::<Owned>(cluster.node(1));
    assert_eq!(repaired.read(|count| count.commands).await.unwrap(), 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn field_can_be_removed_once_a_release_has_stopped_sending_it() {
    let mut cluster = TestCluster::start(3, release::<Owned, 1>).await.unwrap();
    let first = shard(cluster.node(1)).propose(owned(Some(7))).await;
    assert_eq!(first.unwrap(), 1);
    cluster.upgrade(release::<Owned, 2>).await.unwrap();

    cluster.reconfigure(release::<Old, 3>);
    for id in 1..=2 {
        cluster.kill(id).await.unwrap();
        cluster.restart(id).await.unwrap();
        shard(cluster.node(3)).propose(owned(None)).await.unwrap();
        let upgraded = shard::<Old>(cluster.node(id));
        assert_eq!(upgraded.read(|count| count.commands).await.unwrap(), 1 + id);
    }
    cluster.shutdown().await.unwrap();
}

/// A set that a fingerprint takes for a list, and whose order differs in each copy.
#[derive(Serialize, Deserialize)]
struct Bag(#[serde(serialize_with = "serialize_elements")] HashSet<u8>);

fn serialize_elements<S: Serializer>(set: &HashSet<u8>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(set.iter().copied())
}

#[tokio::test(flavor = "multi_thread")]
async fn set_of_an_unknown_type_is_not_refused_during_an_upgrade() {
    let mut cluster = TestCluster::start(2, release::<Bag, 1>).await.unwrap();
    cluster.reconfigure(release::<Bag, 2>);
    cluster.restart(1).await.unwrap();
    let bag = Bag((0..20).collect());
    assert_eq!(shard(cluster.node(1)).propose(bag).await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}

/// A command whose added field is written only if it is `false`.
#[derive(Serialize, Deserialize)]
enum Published {
    Put {
        text: String,
        #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
        is_public: bool,
    },
}

const fn yes() -> bool {
    true
}

fn published(is_public: bool) -> Published {
    let text = "a".into();
    Published::Put { text, is_public }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_value_is_not_mistaken_for_a_default_that_is_skipped() {
    let mut cluster = TestCluster::start(2, release::<Old, 1>).await.unwrap();
    cluster.reconfigure(release::<Published, 2>);
    cluster.restart(1).await.unwrap();
    let upgraded = shard(cluster.node(1));
    let first = upgraded.propose_once("id", published(true)).await;
    assert_eq!(first.unwrap(), 1);
    let error = upgraded.propose(published(false)).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "node 2");

    cluster.restart(2).await.unwrap();
    eventually(|| cluster.node(1).active_release() == 2).await;
    let reuse = upgraded.propose_once("id", published(false)).await;
    assert_eq!(reuse.unwrap_err().kind(), ErrorKind::RequestIdReused);
    cluster.shutdown().await.unwrap();
}

#[derive(Serialize, Deserialize)]
enum Flagged {
    Put {
        text: String,
        #[serde(default = "yes")]
        flag: bool,
    },
}

#[tokio::test(flavor = "multi_thread")]
async fn default_of_a_removed_field_does_not_stop_the_upgraded_node() {
    let mut cluster = TestCluster::start(2, release::<Flagged, 1>).await.unwrap();
    cluster.reconfigure(release::<Old, 2>);
    cluster.restart(1).await.unwrap();
    let upgraded = shard(cluster.node(1));
    assert_eq!(upgraded.propose(old()).await.unwrap(), 1);
    assert_eq!(upgraded.read(|count| count.commands).await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}
