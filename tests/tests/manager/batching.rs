//! Concurrent proposals are batched. They share appends and round trips instead of waiting for each
//! other.

use tokio::task::JoinSet;

use super::*;

/// Makes 200 concurrent proposals on `node`, and returns the latency of the slowest. Checks that
/// each is applied once and gets its own response.
async fn burst(cluster: &ManagedCluster, node: u64, name: &str) -> Duration {
    let bodies = Vec::from_iter((0..200).map(|number| format!("{name} {number}")));
    let proposing = bodies.iter().map(|body| cluster.write(node, body.clone()));
    let (proposed, took) = timed(join_all(proposing)).await;
    let applied = cluster.replica(proposed[0].leader).machine.applied();
    for (body, proposed) in bodies.iter().zip(proposed) {
        assert_eq!(proposed.response.index, proposed.log_id.index);
        let entries = applied.iter().filter(|it| it.command == body.as_bytes());
        assert!(entries.map(|it| it.index).eq([proposed.log_id.index]));
    }
    took
}

#[tokio::test(start_paused = true)]
async fn no_proposal_waits_a_round_trip_for_others() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.switch.set_default(Conditions::delayed(50 * MS));
    assert_below(burst(&cluster, leader, "local").await, 150 * MS);
    assert_below(burst(&cluster, follower, "forwarded").await, 250 * MS);
}

/// Each append takes 5 ms on the leader, so one append per proposal would take a second.
#[tokio::test(start_paused = true)]
async fn concurrent_proposals_share_appends() {
    let cluster = three_voters().await;
    let leader = cluster.leader().await;
    cluster.replica(leader).log.set_stall(5 * MS);
    assert_below(burst(&cluster, leader, "together").await, 150 * MS);
}

/// Starts three voters with the given round trip and flush delay. Returns the cluster and the
/// leader's replica.
async fn with_disks(round_trip: Duration, flush: Duration) -> (ManagedCluster, Hosted) {
    let spec = ManagedSpec::without_groups(3, round_trip);
    let cluster = ManagedCluster::with_group_in(spec, &[1, 2, 3]).await;
    let leader = cluster.replica(cluster.leader().await);
    // After this write, replication to both followers is running.
    spread(&leader, 1).await;
    (1..=3).for_each(|node| cluster.replica(node).log.set_flush_delay(flush));
    (cluster, leader)
}

/// Makes `clients` concurrent proposals, and returns the time between the first response and the
/// last.
async fn spread(leader: &Hosted, clients: usize) -> Duration {
    let client = |leader: Hosted| async move {
        leader.submit("x", once()).await.unwrap();
        Instant::now()
    };
    let clients = (0..clients).map(|_| client(leader.clone()));
    let ends = JoinSet::from_iter(clients).join_all().await;
    *ends.iter().max().unwrap() - *ends.iter().min().unwrap()
}

/// With two batches in flight, a third waits for one of them, up to a limit, if the voters are
/// close. It barely waits if they are distant.
#[tokio::test(start_paused = true)]
async fn third_batch_waits_only_where_voters_are_near() {
    for (round_trip, flush, expected) in [(0, 10, 10), (0, 100, 25), (10, 100, 1)] {
        let (_cluster, leader) = with_disks(round_trip * MS, flush * MS).await;
        let waited = spread(&leader, 3).await;
        assert!(waited.abs_diff(expected * MS) <= 2 * MS, "{waited:?}");
    }
}

/// The first two proposals of a burst are sent alone, because the others are not yet known. The
/// next burst forms a single batch.
#[tokio::test(start_paused = true)]
async fn repeated_burst_is_not_split() {
    let (_cluster, leader) = with_disks(Duration::ZERO, 10 * MS).await;
    assert!(spread(&leader, 16).await >= 10 * MS);
    assert_eq!(spread(&leader, 16).await, Duration::ZERO);
}

/// A proposal times out at its own deadline, whether it is still queued or already in a batch.
#[tokio::test(start_paused = true)]
async fn each_proposal_of_a_batch_has_its_own_deadline() {
    let (_cluster, leader) = with_disks(Duration::ZERO, SECOND).await;
    let limits = [300, 400, 5, 50, 51, 700, 5_000].map(|millis| millis * MS);
    let propose = |limit| timed(leader.submit("x", RequestOptions::until(after(limit))));
    let mut results = join_all(limits.map(propose)).await;
    results.pop().unwrap().0.unwrap();
    for ((result, took), limit) in results.into_iter().zip(limits) {
        assert_matches!(result, Err(RequestError::Unknown { .. }));
        assert_eq!(took, limit);
    }
}

#[tokio::test(start_paused = true)]
async fn proposal_whose_deadline_has_passed_is_not_run() {
    let (_cluster, leader) = with_disks(Duration::ZERO, Duration::ZERO).await;
    let late = leader.submit("late", RequestOptions::until(Instant::now()));
    assert_matches!(late.await, Err(RequestError::NoLeader { .. }));
    spread(&leader, 1).await;
    assert_eq!(leader.bodies(), ["x", "x"]);
}

/// After a large batch, a node assumes that it is the leader until the next batch checks.
#[tokio::test(start_paused = true)]
async fn burst_on_a_former_leader_reaches_the_new_leader() {
    let cluster = three_voters().await;
    let [former, next, _] = cluster.roles().await;
    burst(&cluster, former, "before").await;
    cluster.transfer(former, &orders(0), next).await;
    assert_eq!(cluster.leader().await, next);
    // The former leader's own Raft instance is bypassed, so its stall has no effect.
    cluster.replica(former).log.set_stall(10 * SECOND);
    burst(&cluster, next, "between").await;
    assert_below(burst(&cluster, former, "after").await, SECOND);
}
