//! Commands that carry an ID from the application's own client.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Error, ErrorKind, Node, NodeBuilder, StateMachine};
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Serialize, Serializer};
use tokio::time::{Instant, sleep};

use crate::{PATIENCE, assert_error, cluster, count, counters, leader, shard, transfer};

async fn once(node: &Node, id: &str) -> Result<u64, Error> {
    shard(node, "a").propose_once(id, "a".to_owned()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn id_is_applied_once_on_any_node_and_after_a_restart() {
    let mut cluster = cluster(3).await;
    for (id, expected) in [("first", 1), ("second", 2)] {
        let everywhere = try_join_all(cluster.nodes().map(|node| once(node, id)));
        assert_eq!(everywhere.await.unwrap(), [expected; 3]);
    }
    // Node 1 replays its log, and the others load a snapshot.
    cluster.kill(1).await.unwrap();
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(once(cluster.node(2), "first").await.unwrap(), 1);
    assert_eq!(count(cluster.node(1), "a").await, 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_table_refuses_new_ids_until_old_ones_expire() {
    let retention = Duration::from_secs(60 * 60);
    let limited = move |node| counters(node).remember_requests(retention, 200);
    let cluster = TestCluster::start(1, limited).await.unwrap();
    let node = cluster.node(1);
    assert_eq!(once(node, "first").await.unwrap(), 1);
    assert_eq!(once(node, "second").await.unwrap(), 2);
    let error = once(node, "third").await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "200 bytes of request IDs");
    assert_eq!(once(node, "first").await.unwrap(), 1);
    cluster.advance_time(retention).await;
    assert_eq!(once(node, "third").await.unwrap(), 3);
    assert_eq!(once(node, "first").await.unwrap(), 4);
    cluster.shutdown().await.unwrap();
}

/// Counts the commands, each of which has the tags of some names.
#[derive(Default, Serialize, Deserialize)]
struct Tagging(u64);

impl StateMachine for Tagging {
    type Command = HashMap<String, HashSet<u8>>;
    type Response = u64;

    fn apply(&mut self, _: Self::Command) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn id_is_refused_for_another_command_but_not_for_another_order_of_a_map() {
    let tagging = |node: NodeBuilder| node.shards::<Tagging>("tags", 1);
    let cluster = TestCluster::start(3, tagging).await.unwrap();
    let tags = |names: u8| {
        (0..names)
            .map(|name| (name.to_string(), (0..20).collect()))
            .collect()
    };
    for node in cluster.nodes() {
        let shard = node.shards::<Tagging>("tags").unwrap().for_key("");
        assert_eq!(shard.propose_once("id", tags(20)).await.unwrap(), 1);
        let error = shard.propose_once("id", tags(21)).await.unwrap_err();
        assert_error(&error, ErrorKind::RequestIdReused, "tags/0");
        assert_eq!(error.first_response(), Some(1_u64));
        assert_eq!(shard.read(|state| state.0).await.unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

const fn yes() -> bool {
    true
}

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    #[serde(default = "yes")]
    notify: bool,
    limit: Option<u64>,
    urgent: Option<bool>,
    note: Option<String>,
    #[serde(serialize_with = "serialize_by_hand")]
    route: Vec<u8>,
    sets: Vec<HashSet<u8>>,
}

fn serialize_by_hand<S: Serializer>(stops: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let mut sequence = serializer.serialize_seq(Some(stops.len()))?;
    for stop in stops {
        sequence.serialize_element(stop)?;
    }
    sequence.end()
}

#[derive(Default, Serialize, Deserialize)]
struct Orders(u64);

impl StateMachine for Orders {
    type Command = Order;
    type Response = u64;

    fn apply(&mut self, _: Order) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn id_is_refused_for_a_command_that_differs_only_in_a_default_an_option_or_an_order() {
    let orders = |node: NodeBuilder| node.shards::<Orders>("orders", 1).release(1);
    let cluster = TestCluster::start(1, orders).await.unwrap();
    let shard = cluster
        .node(1)
        .shards::<Orders>("orders")
        .unwrap()
        .for_key("");
    let first = Order {
        notify: false,
        limit: None,
        urgent: None,
        note: None,
        route: vec![1, 2],
        sets: vec![HashSet::from([1]), HashSet::from([2])],
    };
    assert_eq!(shard.propose_once("id", first.clone()).await.unwrap(), 1);

    let changes: [fn(&mut Order); 6] = [
        |order| order.notify = true,
        |order| order.limit = Some(0),
        |order| order.urgent = Some(false),
        |order| order.note = Some(String::new()),
        |order| order.route.reverse(),
        |order| order.sets.reverse(),
    ];
    for change in changes {
        let mut other = first.clone();
        change(&mut other);
        let error = shard.propose_once("id", other).await.unwrap_err();
        assert_error(&error, ErrorKind::RequestIdReused, "orders/0");
    }
    assert_eq!(shard.propose_once("id", first).await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn id_outlasts_an_outage_of_all_nodes() {
    let mut cluster = cluster(3).await;
    assert_eq!(once(cluster.node(1), "id").await.unwrap(), 1);
    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
    }
    cluster.advance_time(Duration::from_secs(3_600)).await;
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    for node in cluster.nodes() {
        assert_eq!(once(node, "id").await.unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

/// The leader and its clock stay the same, so only the silence in the log shows the outage.
#[tokio::test(flavor = "multi_thread")]
async fn id_outlasts_a_lost_majority_and_expires_while_its_shard_is_idle() {
    let retention = Duration::from_secs(5);
    let brief = move |node| counters(node).remember_requests(retention, 1 << 20);
    let mut cluster = TestCluster::start(2, brief).await.unwrap();
    let leader = leader(cluster.node(1), "a").await;
    assert_eq!(once(cluster.node(leader), "id").await.unwrap(), 1);
    cluster.partition([leader]);
    sleep(retention).await;
    cluster.heal();
    let node = cluster.node(leader);
    assert_eq!(once(node, "id").await.unwrap(), 1);

    // Only the leader's own markers can show that the shard serves during these pauses.
    let deadline = Instant::now() + PATIENCE;
    loop {
        sleep(retention).await;
        if once(node, "id").await.unwrap() == 2 {
            break;
        }
        assert!(Instant::now() < deadline, "the ID has not expired");
    }
    cluster.shutdown().await.unwrap();
}

/// A counter whose release `RELEASE` pads its responses with as many hundred bytes.
#[derive(Default, Serialize, Deserialize)]
struct Receipts<const RELEASE: usize>(u64);

impl<const RELEASE: usize> StateMachine for Receipts<RELEASE> {
    type Command = ();
    type Response = String;

    fn apply(&mut self, (): ()) -> String {
        self.0 += 1;
        " ".repeat(100 * RELEASE)
    }
}

fn receipts<const RELEASE: usize>(node: NodeBuilder) -> NodeBuilder {
    let node = node.remember_requests(Duration::from_secs(3_600), 4_000);
    node.shards::<Receipts<RELEASE>>("receipts", 1)
        .release(RELEASE as u64)
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_with_responses_of_different_sizes_refuse_the_same_ids() {
    for leader in [1, 2] {
        let mut cluster = TestCluster::start(2, receipts::<1>).await.unwrap();
        cluster.reconfigure(receipts::<2>);
        cluster.restart(2).await.unwrap();
        cluster.node(2).wait_until_ready(PATIENCE).await.unwrap();
        let old = cluster.node(1).shards::<Receipts<1>>("receipts").unwrap();
        let new = cluster.node(2).shards::<Receipts<2>>("receipts").unwrap();
        let old = old.for_key("");
        transfer(cluster.node(1), old.name(), leader).await;
        let mut accepted = 0_u64;
        let error = loop {
            match old.propose_once(accepted.to_le_bytes(), ()).await {
                Ok(_) => accepted += 1,
                Err(error) => break error,
            }
        };
        assert_error(&error, ErrorKind::Unavailable, "4000 bytes of request IDs");
        assert_eq!(old.read(|it| it.0).await.unwrap(), accepted);
        assert_eq!(new.for_key("").read(|it| it.0).await.unwrap(), accepted);
        cluster.shutdown().await.unwrap();
    }
}
