//! A node that leads many groups gives them up by itself if it is drained or cannot serve them.

use super::zones::adaptive;
use super::*;

const GROUPS: u32 = 120;
const PARALLELISM: u32 = 2;
const WIDE_ROUND_TRIP: Duration = Duration::from_millis(200);

async fn wide_cluster() -> ManagedCluster {
    let mut spec = adaptive("", 3, GROUPS);
    spec.manager.parallelism = PARALLELISM as usize;
    let cluster = ManagedCluster::formed(spec).await;
    cluster.switch.set_round_trip(WIDE_ROUND_TRIP);
    sleep(30 * SECOND).await;
    cluster
}

/// Returns the shards that node 3 leads, according to node 1.
fn led_shards(cluster: &ManagedCluster) -> Vec<u32> {
    let is_led = |&shard: &u32| cluster.node(1).leader(&orders(shard)) == Some(3);
    (0..GROUPS).filter(is_led).collect()
}

/// Returns the time from the first resignation of node 3 to its last.
async fn time_to_resign(cluster: &ManagedCluster) -> Duration {
    let count = led_shards(cluster).len();
    assert!(count >= 30, "node 3 leads only {count} shards");
    until!(30 * SECOND, led_shards(cluster).len() < count);
    let first = Instant::now();
    until!(30 * SECOND, led_shards(cluster).is_empty());
    first.elapsed()
}

/// Drains node 3, but leaves most of the transfers to that node.
async fn begin_drain(cluster: &ManagedCluster) {
    let is_forced = false;
    let drain = cluster.manager(1).drain_node(3, is_forced, soon());
    timeout(2 * SECOND, drain).await.unwrap_err();
    // The transfers that the caller has begun still complete.
    sleep(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn drained_node_resigns_from_a_few_groups_at_a_time() {
    let cluster = wide_cluster().await;
    begin_drain(&cluster).await;
    let rounds = u32::try_from(led_shards(&cluster).len()).unwrap() / PARALLELISM;
    let took = time_to_resign(&cluster).await;
    assert!(took >= (rounds - 1) * WIDE_ROUND_TRIP, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn transfers_that_keep_timing_out_do_not_hold_up_the_others() {
    let cluster = wide_cluster().await;
    begin_drain(&cluster).await;
    let failing: Vec<_> = led_shards(&cluster).into_iter().take(6).collect();
    let writes = failing.iter().map(async |&shard| {
        // No successor stores this write, so none catches up.
        for successor in [1, 2] {
            let replica = cluster.replica_of(successor, shard);
            replica.log.set_flush_delay(3_600 * SECOND);
        }
        let options = RequestOptions::until(after(SECOND));
        let leader = cluster.replica_of(3, shard);
        leader.submit("unflushed", options).await.unwrap_err();
    });
    join_all(writes).await;
    let is_failing = |shard| failing.contains(&shard);
    until!(
        300 * SECOND,
        led_shards(&cluster).into_iter().all(is_failing)
    );
}

#[tokio::test(start_paused = true)]
async fn stuck_node_resigns_from_all_groups_although_it_cannot_store_a_vote() {
    let cluster = wide_cluster().await;
    let replicas: Vec<_> = led_shards(&cluster)
        .into_iter()
        .map(|shard| cluster.replica_of(3, shard))
        .collect();
    // The manager does not watch this disk, so it only sees that nothing is applied.
    for replica in &replicas {
        replica.log.set_flush_delay(3_600 * SECOND);
        replica.machine.set_stall(3_600 * SECOND);
    }
    for command in ["applied", "stuck"] {
        let writes = replicas.iter().map(|replica| {
            let deadline = RequestOptions::until(after(SECOND));
            replica.submit(command, deadline)
        });
        join_all(writes).await;
    }

    let took = time_to_resign(&cluster).await;
    assert!(took < 10 * SECOND, "{took:?}");
}
