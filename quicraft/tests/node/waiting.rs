//! Waiting for a condition, and reading the local copy.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quicraft::transport::internal::raft_limits::{APPEND_COMMIT_DELAY_MAX, APPEND_LOAD_REQUESTS};
use quicraft::{Error, ErrorKind, Node, Shard};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::{Counters, PATIENCE, assert_error, cluster, increment, leader, purge_logs, shard};

/// Starts `waiters` tasks that wait until the counter `a` has reached `count`, and returns once
/// each has checked it.
async fn wait_for(node: &Node, count: u64, waiters: u32) -> Vec<JoinHandle<Result<u64, Error>>> {
    wait_on(shard(node, "a"), count, waiters).await
}

/// Works like [`wait_for`], with a given handle.
async fn wait_on(
    shard: Shard<Counters>,
    count: u64,
    waiters: u32,
) -> Vec<JoinHandle<Result<u64, Error>>> {
    let checked = Arc::new(Semaphore::new(0));
    let spawn = |_| {
        let (shard, mut checked) = (shard.clone(), Some(Arc::clone(&checked)));
        let find = move |state: &Counters| {
            checked.take().inspect(|permits| permits.add_permits(1));
            state.0.get("a").copied().filter(|&value| value >= count)
        };
        tokio::spawn(async move { shard.wait_for(find).await })
    };
    let tasks = (0..waiters).map(spawn).collect();
    drop(
        timeout(PATIENCE, checked.acquire_many(waiters))
            .await
            .unwrap(),
    );
    tasks
}

async fn assert_found(tasks: Vec<JoinHandle<Result<u64, Error>>>, count: u64) {
    for task in tasks {
        assert_eq!(
            timeout(PATIENCE, task).await.unwrap().unwrap().unwrap(),
            count
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_survive_a_failover_a_snapshot_and_a_rebuild() {
    let mut cluster = cluster(3).await;
    let old = leader(cluster.node(1), "a").await;
    let other = cluster.node(old % 3 + 1).clone();
    // More callers wait than may have a request in flight.
    let after_failover = wait_for(&other, 1, 5_000).await;
    let after_snapshot = wait_for(cluster.node(old), 2, 1).await;
    let after_rebuild = wait_for(cluster.node(old), 3, 1).await;
    let never = wait_for(&other, 4, 1).await.remove(0);
    cluster.partition([old]);
    increment(&other, "a").await;
    assert_found(after_failover, 1).await;

    increment(&other, "a").await;
    purge_logs(&cluster, |node| shard(node, "a"), old).await;
    cluster.heal();
    assert_found(after_snapshot, 2).await;

    other
        .rebuild_replica(shard(&other, "a").name(), old)
        .await
        .unwrap();
    increment(&other, "a").await;
    assert_found(after_rebuild, 3).await;
    cluster.shutdown().await.unwrap();
    assert_error(
        &never.await.unwrap().unwrap_err(),
        ErrorKind::Stopped,
        "shut down",
    );
}

/// Under load, a follower that nothing waits on would learn of the last commit 100 ms late.
#[tokio::test(flavor = "multi_thread")]
async fn waiters_and_local_reads_on_a_follower_do_not_wait_for_a_delayed_commit() {
    const WRITES: u64 = 2 * APPEND_LOAD_REQUESTS as u64;
    let cluster = cluster(3).await;
    let leader = cluster.node(leader(cluster.node(1), "a").await);
    let follower = cluster.node(leader.id() % 3 + 1);
    let (mut count, mut lags) = (0, [Vec::new(), Vec::new()]);
    for round in 0..10 {
        let waiter = match round % 2 {
            0 => Some(wait_for(follower, count + WRITES, 1).await),
            _ => None,
        };
        for _ in 0..WRITES {
            count = increment(leader, "a").await;
        }
        let (written, index) = (Instant::now(), shard(leader, "a").acknowledged_index());
        match waiter {
            Some(waiter) => assert_found(waiter, count).await,
            None => {
                shard(follower, "a")
                    .read_local(index, |_| ())
                    .await
                    .unwrap()
                    .0
            }
        }
        lags[round % 2].push(written.elapsed());
    }
    for mut lags in lags {
        lags.sort();
        assert!(lags[2] < APPEND_COMMIT_DELAY_MAX / 2, "{lags:?}");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_that_stalls_or_panics_affects_no_other_caller() {
    let cluster = cluster(1).await;
    let (node, shard) = (cluster.node(1), shard(cluster.node(1), "a"));
    let checks = Arc::new(Semaphore::new(0));
    let checked = Arc::clone(&checks);
    let mut stalled = Box::pin(shard.wait_for(move |it| {
        checked.add_permits(1);
        it.0.get("a").copied()
    }));
    tokio::select! {
        _ = &mut stalled => panic!("the counter does not exist yet"),
        _ = checks.acquire() => {}
    }
    let other = shard.clone();
    let panics = |it: &Counters| it.0.get("a").map(|_| panic!("in the condition"));
    let panicked = tokio::spawn(async move { other.wait_for::<()>(panics).await });
    let healthy = wait_for(node, 3, 1).await;
    for _ in 0..3 {
        increment(node, "a").await;
    }
    assert!(panicked.await.unwrap_err().is_panic());
    assert_found(healthy, 3).await;
    assert!(stalled.now_or_never().unwrap().unwrap() >= 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn local_read_needs_no_majority_and_waits_for_a_write_on_another_node() {
    let mut cluster = cluster(3).await;
    let (here, there) = (shard(cluster.node(1), "a"), shard(cluster.node(2), "a"));
    let count = |it: &Counters| it.0["a"];
    increment(cluster.node(1), "a").await;
    let (_, first) = there
        .read_local(here.acknowledged_index(), count)
        .await
        .unwrap();
    cluster.partition([2]);
    increment(cluster.node(1), "a").await;
    let (stale, reached) = there.read_local(first, count).await.unwrap();
    assert!(stale == 1 && (first..here.acknowledged_index()).contains(&reached));

    let hasty = there.clone().with_timeout(Duration::from_millis(50));
    let error = hasty.read_local(here.acknowledged_index(), count).await;
    assert_error(
        &error.unwrap_err(),
        ErrorKind::Unavailable,
        "has reached only index",
    );
    cluster.heal();
    let fresh = there.read_local(here.acknowledged_index(), count).await;
    assert_eq!(fresh.unwrap().0, 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_that_requires_a_leader_fails_only_on_the_node_that_is_cut_off() {
    let mut cluster = cluster(3).await;
    // The old leader is cut off first, and then a follower of its successor.
    for count in [1, 2] {
        let leading = leader(cluster.node(1), "a").await;
        let isolated = if count == 1 { leading } else { leading % 3 + 1 };
        let other = cluster.node(isolated % 3 + 1).clone();
        let strict = |node: &Node| shard(node, "a").require_leader();
        let failing = wait_on(strict(cluster.node(isolated)), count, 1).await;
        let connected = wait_on(strict(&other), count, 1).await;
        let patient = wait_for(cluster.node(isolated), count, 1).await;

        cluster.partition([isolated]);
        for task in failing {
            let error = timeout(PATIENCE, task).await.unwrap().unwrap().unwrap_err();
            assert_error(&error, ErrorKind::Unavailable, "is cut off");
        }
        increment(&other, "a").await;
        assert_found(connected, count).await;
        cluster.heal();
        assert_found(patient, count).await;
        // The node learns slightly later that it is no longer cut off.
        let mut groups = cluster.node(isolated).manager().groups_without_quorum();
        let healed = groups.wait_for(Vec::is_empty);
        drop(timeout(PATIENCE, healed).await.unwrap());
    }
    cluster.shutdown().await.unwrap();
}
