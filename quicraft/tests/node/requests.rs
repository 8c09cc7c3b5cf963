//! Proposals and reads, across failovers, partitions and restarts.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quicraft::manager::{ChangeOptions, GroupSelection, SessionLimits};
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{PATIENCE, assert_error, cluster, count, counters, increment, leader, shard};

#[tokio::test(flavor = "multi_thread")]
async fn commands_in_flight_during_a_failover_are_applied_exactly_once() {
    let mut cluster = cluster(3).await;
    let old = leader(cluster.node(1), "a").await;
    let node = cluster.node(old % 3 + 1).clone();
    let (started, mut progress) = tokio::sync::watch::channel(0);
    let writers = join_all((0..20).map(|_| async {
        let mut counts = Vec::new();
        for _ in 0..20 {
            counts.push(increment(&node, "a").await);
            started.send_modify(|done| *done += 1);
        }
        counts
    }));
    let kill = async {
        progress.wait_for(|&done| done >= 50).await.unwrap();
        cluster.kill(old).await.unwrap();
    };
    let mut counts = tokio::join!(writers, kill).0.concat();
    counts.sort_unstable();
    assert_eq!(counts, (1..=400).collect::<Vec<_>>());

    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
    }
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    for node in cluster.nodes() {
        assert_eq!(count(node, "a").await, 400);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_serves_no_stale_read_and_acknowledges_no_command() {
    let mut cluster = cluster(3).await;
    let old = leader(cluster.node(1), "a").await;
    increment(cluster.node(old), "a").await;
    cluster.partition([old]);
    let isolated = shard(cluster.node(old), "a").with_timeout(Duration::from_millis(300));
    let error = isolated.propose("lost".to_owned()).await.unwrap_err();
    assert!(
        error.is_outcome_unknown() || error.is_retryable(),
        "{error:?}"
    );
    assert_eq!(increment(cluster.node(old % 3 + 1), "a").await, 2);
    let error = isolated.read(|_| ()).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, &isolated.name().to_string());
    cluster.heal();
    assert_eq!(count(cluster.node(old), "a").await, 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_with_an_unknown_outcome_is_applied_once_when_sent_again() {
    let mut cluster = cluster(2).await;
    let id = leader(cluster.node(1), "a").await;
    let node = cluster.node(id).clone();
    increment(&node, "a").await;
    // The leader appends the command, but cannot commit it until the partition ends.
    cluster.partition([id]);
    let mut proposal = shard(&node, "a").prepare("a".to_owned()).unwrap();
    // The second call times out before it sends anything.
    for timeout in [Duration::from_millis(100), Duration::ZERO] {
        proposal.set_timeout(timeout);
        let error = proposal.send().await.unwrap_err();
        assert!(error.is_outcome_unknown(), "{error:?}");
    }
    cluster.heal();
    // Later commands must not make the shard forget the first one.
    increment(&node, "a").await;
    increment(&node, "a").await;
    proposal.set_timeout(PATIENCE);
    let response = proposal.send().await.unwrap();
    assert_eq!(proposal.send().await.unwrap(), response);
    assert_eq!(count(&node, "a").await, 4);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_proposal_is_applied_once_when_sent_again() {
    let cluster = cluster(1).await;
    let node = cluster.node(1);
    increment(node, "a").await;
    let mut proposal = shard(node, "a").prepare("a".to_owned()).unwrap();
    drop(proposal.send().now_or_never());
    assert_eq!(proposal.send().await.unwrap(), 2);
    assert_eq!(increment(node, "a").await, 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_of_an_evicted_session_is_applied_in_a_new_session() {
    let limits = SessionLimits::new(1, 64);
    let cluster = TestCluster::start(2, move |node| counters(node).session_limits(limits)).await;
    let cluster = cluster.unwrap();
    // Each command evicts the session of the other node.
    for (expected, id) in (1..).zip([1, 2, 1, 2]) {
        assert_eq!(increment(cluster.node(id), "a").await, expected);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unresolved_proposal_does_not_block_later_commands() {
    let limits = SessionLimits::new(8, 2);
    let cluster = TestCluster::start(1, move |node| counters(node).session_limits(limits)).await;
    let cluster = cluster.unwrap();
    let node = cluster.node(1);
    increment(node, "a").await;
    let mut proposal = shard(node, "a").prepare("a".to_owned()).unwrap();
    drop(proposal.send().now_or_never());
    for _ in 0..3 {
        increment(node, "a").await;
    }
    proposal.send().await.unwrap();
    assert_eq!(count(node, "a").await, 5);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_replica_forwards_commands() {
    let cluster = cluster(2).await;
    let (node, other) = (cluster.node(2), cluster.node(1));
    increment(node, "a").await;
    let name = shard(node, "a").name().clone();
    let (groups, mut events) = (
        GroupSelection::Some([name.clone()].into()),
        node.manager().events(),
    );
    let options = ChangeOptions::until(Instant::now() + PATIENCE);
    other
        .manager()
        .place(2, groups, None, &options)
        .await
        .unwrap();
    while node.manager().operations(&name).is_ok() {
        drop(events.recv().await);
    }
    assert_eq!(increment(node, "a").await, 2);
    assert_eq!(count(other, "a").await, 2);
    cluster.shutdown().await.unwrap();
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Text(String),
    Nested(Option<Option<u8>>),
    #[serde(skip)]
    Unencodable,
}

/// Returns each command, except that it responds to an empty text with an unencodable value.
#[derive(Default, Serialize, Deserialize)]
struct Echo(u64);

impl StateMachine for Echo {
    type Command = Value;
    type Response = Value;

    fn apply(&mut self, command: Value) -> Value {
        self.0 += 1;
        match command {
            Value::Text(text) if text.is_empty() => Value::Unencodable,
            command => command,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_arrive_unchanged_or_the_error_says_whether_they_were_applied() {
    let cluster = TestCluster::start(1, |node| node.shards::<Echo>("echo", 1)).await;
    let cluster = cluster.unwrap();
    let shard = cluster.node(1).shards::<Echo>("echo").unwrap().for_key("");
    let nested = Value::Nested(Some(None));
    assert_eq!(shard.propose(nested.clone()).await.unwrap(), nested);
    for (command, kind, text) in [
        (Value::Unencodable, ErrorKind::Rejected, "cannot be encoded"),
        (
            Value::Text("x".repeat(9 << 20)),
            ErrorKind::Rejected,
            "limit",
        ),
        (
            Value::Text(String::new()),
            ErrorKind::OutcomeUnknown,
            "applied the command",
        ),
    ] {
        assert_error(&shard.propose(command).await.unwrap_err(), kind, text);
    }
    assert_eq!(shard.read(|echo| echo.0).await.unwrap(), 2);
    cluster.shutdown().await.unwrap();
    assert_error(
        &shard.propose(nested).await.unwrap_err(),
        ErrorKind::Stopped,
        "node 1",
    );
    assert_error(
        &shard.read(|_| ()).await.unwrap_err(),
        ErrorKind::Stopped,
        "node 1",
    );
}
