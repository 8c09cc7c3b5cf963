//! Upgrades and rollbacks of an application whose `apply` changes.

use std::fs;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use quicraft::testing::TestCluster;
use quicraft::{Context, ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::configuration::Site;
use crate::{PATIENCE, assert_error, eventually, snapshot};

/// Release 1 accepts every deposit.
#[derive(Default, Serialize, Deserialize)]
struct Old {
    balance: u64,
}

impl StateMachine for Old {
    type Command = u64;
    type Response = bool;

    fn apply(&mut self, amount: u64) -> bool {
        self.balance += amount;
        true
    }
}

/// Release 2 refuses large deposits from the release `SINCE` on, which should be 2.
#[derive(Default, Serialize, Deserialize)]
struct New<const SINCE: u64> {
    balance: u64,
    #[serde(default)]
    opening_balance: u64,
    #[serde(skip)]
    release: u64,
}

impl<const SINCE: u64> StateMachine for New<SINCE> {
    type Command = u64;
    type Response = bool;

    fn upgrade(&mut self, releases: RangeInclusive<u64>) {
        if releases.contains(&2) {
            self.opening_balance += self.balance;
        }
    }

    fn observe(&mut self, context: &Context) {
        assert_eq!(context.shard().to_string(), "account/0");
        self.release = context.release();
    }

    fn apply(&mut self, amount: u64) -> bool {
        let is_allowed = self.release < SINCE || amount <= 1_000;
        self.balance += if is_allowed { amount } else { 0 };
        is_allowed
    }
}

fn old(node: NodeBuilder) -> NodeBuilder {
    let node = node.snapshot_after_bytes(1 << 20);
    node.shards::<Old>("account", 1).release(1)
}

fn new<const SINCE: u64>(node: NodeBuilder) -> NodeBuilder {
    node.shards::<New<SINCE>>("account", 1).release(2)
}

fn account<S: StateMachine>(node: &Node) -> Shard<S> {
    let shards = node.shards("account").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

/// Starts release 1, and deposits 5,000 in a way that all nodes have applied.
async fn funded(nodes: u64) -> TestCluster {
    let cluster = TestCluster::start(nodes, old).await.unwrap();
    assert_eq!(cluster.node(1).active_release(), 1);
    assert!(
        account::<Old>(cluster.node(1))
            .propose(5_000)
            .await
            .unwrap()
    );
    for node in cluster.nodes() {
        account::<Old>(node).read(|_| ()).await.unwrap();
    }
    cluster
}

async fn balances<const SINCE: u64>(node: &Node) -> (u64, u64) {
    let account = account::<New<SINCE>>(node);
    let read = account.read(|state| (state.balance, state.opening_balance));
    read.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_switches_by_itself_after_the_last_node_is_upgraded() {
    let mut cluster = funded(3).await;
    cluster.reconfigure(new::<2>);
    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
        if id == 3 {
            let error = cluster.node(1).activate_release().await.unwrap_err();
            assert_error(&error, ErrorKind::Rejected, "node 3");
            assert!(
                account::<New<2>>(cluster.node(1))
                    .propose(5_000)
                    .await
                    .unwrap()
            );
        }
        cluster.restart(id).await.unwrap();
    }
    let mut active = cluster.node(2).manager().watch_active_release();
    timeout(PATIENCE, active.wait_for(|&it| it == 2))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(balances::<2>(cluster.node(2)).await, (10_000, 10_000));
    assert!(
        !account::<New<2>>(cluster.node(2))
            .propose(5_000)
            .await
            .unwrap()
    );

    // The release is known without any peer, and the log replays as it first ran.
    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
    }
    cluster.restart(2).await.unwrap();
    assert_eq!(cluster.node(2).active_release(), 2);
    cluster.restart(3).await.unwrap();
    assert_eq!(balances::<2>(cluster.node(3)).await, (10_000, 10_000));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_shard_commits_a_marker() {
    let mut cluster = funded(1).await;
    cluster.node(1).hold_release().await.unwrap();
    cluster.reconfigure(|node| new::<2>(node).configure_manager(|it| it.compare_interval = None));
    cluster.restart(1).await.unwrap();
    let node = cluster.node(1);
    assert_eq!(balances::<2>(node).await, (5_000, 0));
    let group = node
        .manager()
        .operations(&"account/0".parse().unwrap())
        .unwrap();
    let before = group.status().last_log_index;
    node.activate_release().await.unwrap();
    eventually(|| group.status().applied_index > before).await;
    assert_eq!(balances::<2>(node).await, (5_000, 5_000));
    assert_eq!(group.status().last_log_index, before.map(|it| it + 1));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn held_release_can_be_rolled_back_but_an_active_one_cannot() {
    let mut cluster = funded(3).await;
    assert_eq!(cluster.node(2).hold_release().await.unwrap(), 1);
    cluster.upgrade(new::<2>).await.unwrap();
    assert!(
        account::<New<2>>(cluster.node(1))
            .propose(5_000)
            .await
            .unwrap()
    );
    cluster.upgrade(old).await.unwrap();

    cluster.reconfigure(new::<2>);
    cluster.restart(1).await.unwrap();
    let error = cluster.node(1).activate_release().await.unwrap_err();
    assert_error(
        &error,
        ErrorKind::Rejected,
        "it runs release 1; upgrade it to 2",
    );
    cluster.upgrade(new::<2>).await.unwrap();
    assert_eq!(cluster.node(3).active_release(), 1);
    assert_eq!(cluster.node(3).activate_release().await.unwrap(), 2);
    assert_eq!(balances::<2>(cluster.node(3)).await, (10_000, 10_000));

    let stored = cluster.directory(3).join("incarnation/release");
    eventually(|| fs::read_to_string(&stored).is_ok_and(|it| it == "2")).await;
    cluster.reconfigure(old);
    let advice = "cannot go back; start the node with release 2";
    assert_error(
        &cluster.restart(3).await.unwrap_err(),
        ErrorKind::Config,
        advice,
    );
    // A node that has not stored the release finds it in the log.
    fs::remove_file(stored).unwrap();
    cluster.restart(3).await.unwrap();
    assert_error(&cluster.node(3).stopped().await, ErrorKind::Config, advice);
    assert_error(
        &cluster.add_node().await.unwrap_err(),
        ErrorKind::Config,
        advice,
    );
    cluster.shutdown().await.unwrap();
}

/// Release 2 moves the balance into a dated record, and release 3 has no balance any more.
#[tokio::test(flavor = "multi_thread")]
async fn switch_has_a_time_and_lets_the_next_release_drop_a_field() {
    #[derive(Default, Serialize, Deserialize)]
    struct Closing {
        balance: u64,
        #[serde(default)]
        closed: Option<(SystemTime, u64)>,
        #[serde(skip)]
        context: Context,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Closed {
        closed: Option<(SystemTime, u64)>,
    }

    impl StateMachine for Closing {
        type Command = u64;
        type Response = bool;

        fn observe(&mut self, context: &Context) {
            self.context = context.clone();
        }

        fn upgrade(&mut self, releases: RangeInclusive<u64>) {
            if releases.contains(&2) {
                self.closed = Some((self.context.time(), std::mem::take(&mut self.balance)));
            }
        }

        fn apply(&mut self, amount: u64) -> bool {
            self.balance += amount;
            true
        }
    }

    impl StateMachine for Closed {
        type Command = u64;
        type Response = bool;

        fn apply(&mut self, _: u64) -> bool {
            false
        }
    }

    let mut cluster = funded(3).await;
    snapshot(cluster.node(1)).await;
    let before = cluster.node(1).manager().clock().now().unwrap();
    let closing = cluster.upgrade(|node| node.shards::<Closing>("account", 1).release(2));
    closing.await.unwrap();
    let closed = cluster.upgrade(|node| node.shards::<Closed>("account", 1).release(3));
    closed.await.unwrap();
    let account = account::<Closed>(cluster.node(1));
    let (time, balance) = account.read(|it| it.closed).await.unwrap().unwrap();
    assert!(time > before && balance == 5_000, "{time:?}, {balance}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn older_release_cannot_restore_a_backup() {
    let (mut cluster, directory) = (funded(1).await, tempfile::tempdir().unwrap());
    cluster.upgrade(new::<2>).await.unwrap();
    assert_eq!(balances::<2>(cluster.node(1)).await, (5_000, 5_000));
    let backup = directory.path().join("backup");
    cluster.node(1).backup(&backup).await.unwrap();
    cluster.stop(1).await.unwrap();
    fs::remove_dir_all(cluster.directory(1)).unwrap();

    cluster.reconfigure(old);
    let error = cluster.builder(1).restore(&backup).await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "start it with release 2");
    cluster.reconfigure(new::<2>);
    cluster.builder(1).restore(&backup).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(balances::<2>(cluster.node(1)).await, (5_000, 5_000));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn release_that_replays_commands_differently_fails_its_test_and_loses_nothing() {
    let mut cluster = funded(3).await;
    let error = cluster.upgrade(new::<0>).await.unwrap_err();
    assert_error(
        &error,
        ErrorKind::ShardFailed,
        "node 1 differs from the majority",
    );
    let name = "account/0".parse().unwrap();
    cluster.node(2).rebuild_replica(&name, 1).await.unwrap();
    assert_eq!(balances::<0>(cluster.node(1)).await, (5_000, 5_000));
    cluster.shutdown().await.unwrap();
}

/// A `TestCluster` takes no snapshots of idle shards, so this starts an ordinary node.
#[tokio::test(flavor = "multi_thread")]
async fn shard_takes_a_snapshot_whenever_it_has_become_idle() {
    let site = Site::new();
    let builder = site.node(1).shards::<Old>("account", 1);
    let node = builder.start().await.unwrap();
    let account = account::<Old>(&node);
    for _ in 0..2 {
        account.propose(5_000).await.unwrap();
        let group = node.manager().operations(account.name()).unwrap();
        eventually(|| group.status().snapshot_index >= Some(account.acknowledged_index())).await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_is_added_does_not_replay_commands_of_earlier_code() {
    for release in [1, 2] {
        let mut cluster = funded(1).await;
        cluster.reconfigure(move |node| new::<0>(node).release(release));
        cluster.restart(1).await.unwrap();
        eventually(|| cluster.node(1).active_release() == release).await;
        let expected = balances::<0>(cluster.node(1)).await;
        assert_eq!(expected.0, 5_000);
        let added = cluster.add_node().await.unwrap();
        assert_eq!(balances::<0>(cluster.node(added)).await, expected);
        cluster.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_would_lose_a_field_is_refused_and_the_log_is_kept() {
    #[derive(Default, Serialize, Deserialize)]
    struct Secret {
        #[serde(default, skip_serializing)]
        balance: u64,
    }

    impl StateMachine for Secret {
        type Command = u64;
        type Response = ();

        fn apply(&mut self, amount: u64) {
            self.balance += amount;
        }
    }

    let cluster = TestCluster::start(1, |node| node.shards::<Secret>("account", 1));
    let mut cluster = cluster.await.unwrap();
    for _ in 0..100 {
        account::<Secret>(cluster.node(1)).propose(1).await.unwrap();
    }
    eventually(|| !cluster.node(1).snapshot_errors().is_empty()).await;
    let error = cluster.node(1).snapshot_errors().remove(0);
    assert_error(&error, ErrorKind::Storage, "Secret.balance");
    cluster.restart(1).await.unwrap();
    let account = account::<Secret>(cluster.node(1));
    assert_eq!(account.read(|state| state.balance).await.unwrap(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_that_would_lose_a_field_is_rejected() {
    #[derive(Serialize, Deserialize)]
    struct User {
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        #[serde(skip_serializing)]
        #[expect(dead_code, reason = "only serde reads it")]
        password: Option<String>,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Users<const MAY_IGNORE: bool>;

    impl<const MAY_IGNORE: bool> StateMachine for Users<MAY_IGNORE> {
        type Command = User;
        type Response = ();

        fn apply(&mut self, _: User) {}

        fn may_ignore(field: &str) -> bool {
            MAY_IGNORE && field == "password"
        }
    }

    let declare = |node: NodeBuilder| {
        node.shards::<Users<false>>("strict", 1)
            .shards::<Users<true>>("lenient", 1)
    };
    let cluster = TestCluster::start(1, declare).await.unwrap();
    let node = cluster.node(1);
    let user = || User {
        name: None,
        password: Some("secret".to_owned()),
    };
    let strict = node.shards::<Users<false>>("strict").unwrap().for_key("");
    let error = strict.propose(user()).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "User.password");
    let lenient = node.shards::<Users<true>>("lenient").unwrap().for_key("");
    let lenient = lenient.with_timeout(PATIENCE);
    lenient.propose(user()).await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_would_lose_a_field_is_an_error() {
    #[derive(Serialize, Deserialize)]
    struct Issued {
        #[serde(skip_serializing)]
        #[expect(dead_code, reason = "only serde reads it")]
        token: Option<u64>,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Tokens;

    impl StateMachine for Tokens {
        type Command = ();
        type Response = Issued;

        fn apply(&mut self, (): ()) -> Issued {
            Issued { token: Some(7) }
        }
    }

    let declare = |node: NodeBuilder| node.shards::<Tokens>("tokens", 1);
    let cluster = TestCluster::start(1, declare).await.unwrap();
    let tokens = cluster.node(1).shards::<Tokens>("tokens").unwrap();
    let shard = tokens.for_key("").with_timeout(PATIENCE);
    let error = shard.propose(()).await.map(drop).unwrap_err();
    assert!(format!("{error:#}").contains("Issued.token"), "{error:#}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_with_data_in_an_unknown_field_is_loaded_only_on_request() {
    #[derive(Default, Serialize, Deserialize)]
    struct Empty<const MAY_IGNORE: bool> {}

    impl<const MAY_IGNORE: bool> StateMachine for Empty<MAY_IGNORE> {
        type Command = u64;
        type Response = bool;

        fn apply(&mut self, _: u64) -> bool {
            false
        }

        fn may_ignore(field: &str) -> bool {
            MAY_IGNORE && field == "balance"
        }
    }

    let mut cluster = funded(1).await;
    snapshot(cluster.node(1)).await;
    let refused = cluster.upgrade(|node| node.shards::<Empty<false>>("account", 1).release(1));
    let error = refused.await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "field \"balance\" has data");
    let allowed = cluster.upgrade(|node| node.shards::<Empty<true>>("account", 1).release(1));
    allowed.await.unwrap();
    cluster.shutdown().await.unwrap();
}
