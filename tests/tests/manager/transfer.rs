//! A leadership transfer either reaches its target or returns an error that names the actual
//! leader.

use super::*;

/// Asks node `by` for a transfer to node `to`, and returns the reason for which it is refused.
async fn refused(cluster: &ManagedCluster, by: u64, to: u64, deadline: Instant) -> GroupRefusal {
    let moved = cluster.replica(by).transfer(to, deadline).await;
    assert_matches!(moved, Err(OperationError::Refused { refusal, .. }) => refusal)
}

/// Each transfer is complete when the call returns, whichever node is asked.
#[tokio::test(start_paused = true)]
async fn transfer_moves_leadership_to_the_target_under_load() {
    let cluster = three_voters().await;
    let writer = cluster.writer(1);
    for (by, to) in [(1, 2), (1, 3), (2, 1), (3, 2), (2, 3), (3, 1)] {
        let from = cluster.leader().await;
        let (moved, took) = timed(cluster.manager(by).transfer(&orders(0), to, soon())).await;
        let moved = moved.unwrap();
        assert_eq!((moved.from, moved.to), (from, to));
        assert!(moved.took <= took && took < 500 * MS, "{took:?}");
        assert_eq!(cluster.leader().await, to);
        sleep(50 * MS).await;
    }
    assert_below(cluster.finish(writer, &[1]).await, 500 * MS);
}

#[tokio::test(start_paused = true)]
async fn any_node_can_make_the_leader_step_down() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    sleep(20 * ROUND_TRIP).await;
    let manager = cluster.manager(follower);
    let moved = manager.step_down(&orders(0), soon()).await.unwrap();
    assert_eq!(moved.from, leader);
    until!(cluster.leader_of(0) == Some(moved.to));
}

#[tokio::test(start_paused = true)]
async fn transfer_to_the_current_leader_is_a_no_op() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let moved = cluster.replica(follower).transfer(leader, soon()).await;
    assert_matches!(moved, Ok(it) if (it.from, it.to) == (leader, leader) && it.took.is_zero());
}

#[tokio::test(start_paused = true)]
async fn transfer_with_an_invalid_node_or_group_is_refused() {
    let cluster = three_voters().await;
    let (manager, group, unknown) = (cluster.manager(2), orders(0), orders(7));
    let moved = manager.transfer(&group, 0, soon()).await;
    assert_matches!(moved, Err(OperationError::InvalidNode { .. }));
    let error = manager.transfer(&group, 9, soon()).await.unwrap_err();
    assert_says(&error, "orders/0");
    assert!(!error.is_retryable());
    assert_matches!(error, OperationError::Refused { refusal, leader, .. } => {
        assert_eq!(refusal, GroupRefusal::NotVoter { node: 9 });
        assert_eq!(leader.node, cluster.leader().await);
    });
    let moved = manager.transfer(&unknown, 1, soon()).await;
    assert_matches!(moved, Err(OperationError::UnknownGroup { .. }));
    let moved = manager.step_down(&unknown, soon()).await;
    assert_matches!(moved, Err(OperationError::UnknownGroup { .. }));
}

/// The transfer is refused before the current leader gives up its leadership.
#[tokio::test(start_paused = true)]
async fn transfer_to_a_silent_voter_is_refused() {
    let cluster = three_voters().await;
    let [leader, follower, silent] = cluster.roles().await;
    cluster.isolate(silent);
    sleep(cluster.lease() + 250 * MS).await;
    let refusal = refused(&cluster, follower, silent, soon()).await;
    assert_matches!(refusal, GroupRefusal::Lagging { node, entries: None, .. } if node == silent);
    assert!(refusal.is_retryable());
    assert_eq!(cluster.status(leader).leader, Some(leader));
}

/// Returns a cluster, a follower, and another follower that has just been partitioned.
async fn with_a_lost_target() -> (ManagedCluster, u64, u64) {
    let cluster = three_voters().await;
    let [_, follower, target] = cluster.roles().await;
    // Let the leader hear from the target first.
    sleep(300 * MS).await;
    cluster.isolate(target);
    (cluster, follower, target)
}

#[tokio::test(start_paused = true)]
async fn failed_transfer_names_the_actual_leader() {
    let (cluster, follower, target) = with_a_lost_target().await;
    let refusal = refused(&cluster, follower, target, soon()).await;
    assert!(refusal.is_retryable());
    assert_matches!(refusal, GroupRefusal::NotTransferred { to, leader: Some(actual), .. } => {
        assert_eq!((to, Some(actual)), (target, cluster.status(follower).leader));
    });
}

#[tokio::test(start_paused = true)]
async fn slow_transfer_fails_before_the_deadline() {
    let (cluster, follower, target) = with_a_lost_target().await;
    let deadline = after(400 * MS);
    let refusal = refused(&cluster, follower, target, deadline).await;
    assert_below(Instant::now(), deadline);
    assert_matches!(refusal, GroupRefusal::NotTransferred { waited, .. } if waited >= 300 * MS);
}
