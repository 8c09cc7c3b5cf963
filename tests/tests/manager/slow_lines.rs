//! A leader that cannot receive the writes quickly enough is replaced, unless the other nodes are as slow.

use futures_util::future::join_all;
use quicraft_tests::switch::megabits;
use tokio::task::JoinSet;

use super::*;
use crate::zones::{adaptive, led_by, preferring};

/// Forms a cluster of three nodes in one rack, whose leaders prefer node 1.
async fn led_by_first_node(balances_leaders: bool) -> ManagedCluster {
    let mut spec = adaptive("abc", 3, 1);
    spec.conditions = Conditions::delayed(MS);
    spec.manager.balances_leaders = balances_leaders;
    let cluster = preferring(spec, "a").await;
    until!(led_by(&cluster, 1));
    cluster
}

/// Limits both paths to `node`, so that it can receive 2 Mbit/s in total.
fn limit_line(cluster: &ManagedCluster, node: u64) {
    for from in (1..=3).filter(|&from| from != node) {
        let (from, to) = (cluster.ip(from), cluster.ip(node));
        cluster.switch.change_path(from, to, |path| {
            path.bandwidth = Some(megabits(1));
        });
    }
}

/// Offers 40 writes of 8 KiB per second, which is 2.6 Mbit/s, through nodes 2 and 3. Returns the number
/// of writes that succeed within a second each.
async fn offer(cluster: &ManagedCluster, seconds: u64) -> usize {
    let mut writes = JoinSet::new();
    for number in 0..40 * seconds {
        let replica = cluster.replica(2 + number % 2);
        let options = RequestOptions::until(after(SECOND));
        writes.spawn(async move { replica.submit("x".repeat(8 << 10), options).await.is_ok() });
        sleep(25 * MS).await;
    }
    let outcomes = writes.join_all().await;
    outcomes.into_iter().filter(|&is_ok| is_ok).count()
}

/// Keeps 16 writes of 8 KiB in flight through all nodes. Returns the number of writes that succeed.
async fn saturate(cluster: &ManagedCluster, duration: Duration) -> usize {
    let end = after(duration);
    let writer = async |number: u64| {
        let replica = cluster.replica(1 + number % 3);
        let mut written = 0;
        while Instant::now() < end {
            let options = RequestOptions::until(after(10 * SECOND));
            match replica.submit("x".repeat(8 << 10), options).await {
                Ok(_) => written += 1,
                Err(_) => sleep(100 * MS).await,
            }
        }
        written
    };
    join_all((0..16).map(writer)).await.into_iter().sum()
}

#[tokio::test(start_paused = true)]
async fn leader_behind_a_slow_line_is_replaced_and_returns_only_after_minutes() {
    let cluster = led_by_first_node(true).await;
    limit_line(&cluster, 1);
    offer(&cluster, 10).await;
    assert_eq!(offer(&cluster, 5).await, 200);

    // The idle line looks healthy, but neither the preferred zone nor balancing brings a leader back.
    sleep(30 * SECOND).await;
    assert_ne!(cluster.leader().await, 1);
    let terms = cluster.terms();
    sleep(4 * 60 * SECOND).await;
    assert_eq!(cluster.terms(), terms);
    until!(90 * SECOND, led_by(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn leadership_settles_if_all_lines_are_equally_slow() {
    let cluster = led_by_first_node(true).await;
    for node in 1..=3 {
        limit_line(&cluster, node);
    }
    let highest_term = || {
        let terms = cluster.terms().into_iter();
        terms
            .map(|term| term.parse::<u64>().unwrap())
            .max()
            .unwrap()
    };
    let first = highest_term();
    // The lines carry about 15 writes per second.
    assert!(saturate(&cluster, 240 * SECOND).await > 240 * 12);
    // The sudden queue may cause an election, and the two other nodes may then try once. Each time, the
    // preferred zone gets the leaders back. An election may need a second term, whereas replacing every
    // leader takes about 20.
    let terms = highest_term() - first;
    assert!(terms <= 8, "{terms} terms");
}

#[tokio::test(start_paused = true)]
async fn follower_behind_a_slow_line_does_not_move_the_leader() {
    let cluster = led_by_first_node(false).await;
    let terms = cluster.terms();
    limit_line(&cluster, 3);
    offer(&cluster, 15).await;
    assert_eq!(cluster.terms(), terms);
}
