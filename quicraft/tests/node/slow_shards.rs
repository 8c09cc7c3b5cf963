//! A slow state machine delays only its own shard, and its backlog stays bounded.

use std::sync::{Condvar, LazyLock, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Queryable, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::{PATIENCE, eventually, transfer};

/// The commands that are being held up, as a bit for each test.
static HELD: (Mutex<u8>, Condvar) = (Mutex::new(0), Condvar::new());

/// The number of queries that have begun, apart from those that are never held up.
static QUERIES: LazyLock<watch::Sender<u32>> = LazyLock::new(watch::Sender::default);

/// Holds up the commands with its bit until it is dropped.
struct Hold(u8);

impl Hold {
    fn new(bit: u8) -> Self {
        *HELD.0.lock().unwrap() |= bit;
        Self(bit)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        *HELD.0.lock().unwrap() &= !self.0;
        HELD.1.notify_all();
    }
}

/// Blocks while the commands with `bit` are held up, but not for longer than a test may take.
fn wait_while_held(bit: u8) {
    let (held, released) = &HELD;
    drop(released.wait_timeout_while(held.lock().unwrap(), 2 * PATIENCE, |bits| *bits & bit != 0));
}

/// Counts its commands. Each has the bit of its test, or 0 if it is never held up, and some ballast.
#[derive(Default, Serialize, Deserialize)]
struct Slow(u64);

impl StateMachine for Slow {
    type Command = (u8, String);
    type Response = u64;

    fn apply(&mut self, (bit, _): (u8, String)) -> u64 {
        wait_while_held(bit);
        self.0 += 1;
        self.0
    }
}

impl Queryable for Slow {
    /// The bit of the test.
    type Query = u8;
    type Output = u64;

    fn query(&self, &bit: &u8) -> u64 {
        QUERIES.send_modify(|begun| *begun += u32::from(bit != 0));
        wait_while_held(bit);
        self.0
    }
}

fn shard(node: &Node, number: u32) -> Shard<Slow> {
    let shards = node.shards::<Slow>("slow").unwrap();
    shards.get(number).unwrap().with_timeout(PATIENCE)
}

/// Starts three nodes, of which the first leads every shard for as long as the test takes.
async fn cluster(shards: u32, backlog_bytes_max: u64) -> TestCluster {
    cluster_of(3, shards, backlog_bytes_max).await
}

/// Starts `nodes` nodes. Each shard has three replicas, and is led by the first of them.
async fn cluster_of(nodes: u64, shards: u32, backlog_bytes_max: u64) -> TestCluster {
    let configure = move |node: NodeBuilder| {
        node.shards::<Slow>("slow", shards)
            .replicas("slow", 3)
            .queries::<Slow>()
            .configure_manager(move |config| {
                (config.balances_leaders, config.health_grace) = (false, PATIENCE);
                config.failure_timeout_min = Duration::from_secs(3);
                config.backlog_bytes_max = backlog_bytes_max;
                // A comparison adds an entry to the log.
                config.compare_interval = None;
            })
    };
    let cluster = TestCluster::start(nodes, configure).await.unwrap();
    for number in 0..shards {
        let shard = shard(cluster.node(2), number);
        transfer(cluster.node(1), shard.name(), shard.replicas()[0]).await;
        shard.propose((0, String::new())).await.unwrap();
    }
    cluster
}

fn last_index(node: &Node, number: u32) -> u64 {
    let group = node.manager().operations(shard(node, number).name());
    group.unwrap().status().last_log_index.unwrap()
}

/// Twelve replicas block concurrently, on one worker. The large commands exceed the link's budget for
/// calls, and the small ones its limit on their number.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn healthy_shard_serves_while_all_others_are_stuck() {
    let cluster = cluster(5, 128 << 20).await;
    let (node, hold) = (cluster.node(2), Hold::new(1));
    let before = [1, 2].map(|it| last_index(node, it));
    let commands = [
        (1, 1, 3_700_000),
        (2, 1, 3_700_000),
        (3, 600, 1),
        (4, 600, 1),
    ];
    let commands = commands.into_iter().flat_map(|(number, count, bytes)| {
        let shard = shard(node, number);
        std::iter::repeat_n(shard, count).map(move |shard| {
            tokio::spawn(async move { shard.propose((1, "x".repeat(bytes))).await })
        })
    });
    let waiting: Vec<_> = commands.collect();
    eventually(|| last_index(node, 1) > before[0] && last_index(node, 2) > before[1]).await;
    for (count, bytes) in [(2, 1), (3, 1 << 20)] {
        let healthy = shard(node, 0).with_timeout(PATIENCE / 3);
        assert_eq!(
            healthy.propose((0, "x".repeat(bytes))).await.unwrap(),
            count
        );
        assert_eq!(healthy.read(|it| it.0).await.unwrap(), count);
    }
    assert!(waiting.iter().all(|it| !it.is_finished()));
    drop(hold);
    for outcome in join_all(waiting).await {
        outcome.unwrap().unwrap();
    }
    assert_eq!(shard(node, 4).read(|it| it.0).await.unwrap(), 601);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slow_queries_on_a_replica_delay_no_other_shard() {
    let cluster = cluster(2, 1 << 20).await;
    let (node, hold) = (cluster.node(1), Hold::new(8));
    let queries = [(); 2].map(|()| {
        let shard = shard(node, 0);
        tokio::spawn(async move { shard.query(8).await })
    });
    drop(QUERIES.subscribe().wait_for(|&begun| begun == 2).await);
    assert_eq!(shard(node, 1).propose((0, String::new())).await.unwrap(), 2);
    assert!(queries.iter().all(|it| !it.is_finished()));
    drop(hold);
    for outcome in join_all(queries).await {
        assert_eq!(outcome.unwrap().unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

/// Only the leader's replica is stuck, because a reader holds its state.
#[tokio::test(flavor = "multi_thread")]
async fn requests_without_a_replica_leave_a_stuck_leader_that_was_replaced() {
    let cluster = cluster_of(4, 1, 1 << 20).await;
    let replicas = shard(cluster.node(1), 0).replicas();
    let outsider = cluster
        .nodes()
        .find(|it| !replicas.contains(&it.id()))
        .unwrap();
    let (leader, outside) = (cluster.node(replicas[0]), shard(outsider, 0));
    assert_eq!(outside.propose((0, String::new())).await.unwrap(), 2);
    let (hold, before) = (Hold::new(32), last_index(leader, 0));
    hold_state(leader, 32).await;
    let replace = async {
        eventually(|| last_index(leader, 0) > before).await;
        transfer(leader, outside.name(), replicas[1]).await;
    };
    let (written, read, ()) = tokio::join!(
        outside.propose((0, String::new())),
        outside.query(0),
        replace
    );
    assert!(written.unwrap() == 3 && read.unwrap() >= 2);
    drop(hold);
    cluster.shutdown().await.unwrap();
}

/// Keeps a node's replica of the first shard from applying anything while `bit` is held.
async fn hold_state(node: &Node, bit: u8) {
    let ((begin, has_begun), shard) = (oneshot::channel(), shard(node, 0));
    let read = move |_: &Slow| block_in_place(|| (begin.send(()), wait_while_held(bit)));
    tokio::spawn(async move { shard.read(read).await });
    has_begun.await.unwrap();
}

/// A reader keeps one replica from applying anything.
#[tokio::test(flavor = "multi_thread")]
async fn first_write_of_a_node_does_not_wait_for_its_replica() {
    let cluster = cluster(1, 1 << 20).await;
    let (behind, hold) = (shard(cluster.node(3), 0), Hold::new(16));
    hold_state(cluster.node(3), 16).await;
    let command = || (0, String::new());
    assert_eq!(
        shard(cluster.node(2), 0).propose(command()).await.unwrap(),
        2
    );
    let behind = behind.with_timeout(PATIENCE / 3);
    assert_eq!(behind.propose(command()).await.unwrap(), 3);
    drop(hold);
    cluster.shutdown().await.unwrap();
}

/// A condition that blocks must not block the task of a caller that stops waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_can_leave_while_the_condition_of_another_is_stuck() {
    let cluster = cluster(1, 1 << 20).await;
    let (shard, hold) = (shard(cluster.node(1), 0), Hold::new(4));
    let (check, mut checks) = mpsc::channel(64);
    let wait = |bit| {
        let (shard, check) = (shard.clone(), check.clone());
        let find = move |state: &Slow| {
            check.try_send((bit, state.0)).unwrap();
            (state.0 > 1).then(|| wait_while_held(bit))
        };
        tokio::spawn(async move { shard.wait_for(find).await })
    };
    let mut has_checked = async |expected| {
        let checked = async { while checks.recv().await != Some(expected) {} };
        timeout(PATIENCE, checked).await.unwrap();
    };
    let stuck = wait(4);
    has_checked((4, 1)).await;
    let leaving = wait(0);
    has_checked((0, 1)).await;
    shard.propose((0, String::new())).await.unwrap();
    has_checked((4, 2)).await;
    leaving.abort();
    drop(leaving.await);
    assert!(!stuck.is_finished());
    drop(hold);
    stuck.await.unwrap().unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_shard_keeps_commands_out_of_its_log_once_its_backlog_is_full() {
    let cluster = cluster(1, 1 << 20).await;
    let (node, hold) = (cluster.node(1), Hold::new(2));
    let (before, mut applied) = (last_index(node, 0), Vec::new());
    let command = || (2, "x".repeat(300 << 10));
    for entries in 1..=2 {
        let shard = shard(node, 0);
        applied.push(tokio::spawn(async move { shard.propose(command()).await }));
        let group = node
            .manager()
            .operations(self::shard(node, 0).name())
            .unwrap();
        eventually(|| group.sample().committed == Some(before + entries)).await;
    }
    let impatient = shard(node, 0).with_timeout(Duration::from_secs(1));
    let error = impatient.propose(command()).await.unwrap_err();
    assert!(!error.is_outcome_unknown(), "{error:#}");
    assert!(
        format!("{error:#}").contains("state machine is behind"),
        "{error:#}"
    );
    assert_eq!(last_index(node, 0), before + 2);
    drop(hold);
    join_all(applied).await;
    assert_eq!(shard(node, 0).propose(command()).await.unwrap(), 4);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn read_behind_a_stuck_command_ends_when_the_shutdown_begins() {
    let cluster = cluster(1, 1 << 20).await;
    let node = cluster.node(1);
    let shard = shard(node, 0).with_timeout(4 * PATIENCE);
    let hold = Hold::new(64);
    let stuck = shard.clone();
    let stuck = tokio::spawn(async move { stuck.propose((64, String::new())).await });
    let is_blocked = || shard.read_local(0, |_| ()).now_or_never().is_none();
    eventually(is_blocked).await;

    let read = async {
        let result = timeout(PATIENCE, shard.read_local(0, |_| ())).await;
        drop(hold);
        result.unwrap()
    };
    let (read, stopped) = tokio::join!(read, node.shutdown());
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Stopped);
    stopped.unwrap();
    drop(stuck.await);
}
