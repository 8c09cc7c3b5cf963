//! Operator actions on groups. The outcome reports what happened, not merely that the action was
//! queued.

use super::*;

async fn act(cluster: &ManagedCluster, node: u64, action: GroupAction) -> ActionOutcome {
    cluster.replica(node).act(action, soon()).await.unwrap()
}

async fn snapshot(cluster: &ManagedCluster) -> u64 {
    let outcome = act(cluster, 1, GroupAction::Snapshot).await;
    assert_matches!(outcome, ActionOutcome::Snapshot { index } => index)
}

/// Writes `count` commands, and returns the index of the last.
async fn write(cluster: &ManagedCluster, count: u64) -> u64 {
    for _ in 1..count {
        cluster.write(1, "entry").await;
    }
    cluster.write(1, "entry").await.log_id.index
}

#[track_caller]
fn assert_no_op(outcome: ActionOutcome, why: &str) {
    assert_matches!(outcome, ActionOutcome::Nothing { reason } if reason.contains(why));
}

#[tokio::test(start_paused = true)]
async fn snapshot_and_purge_report_what_they_did() {
    let mut spec = ManagedSpec::without_groups(1, ROUND_TRIP);
    // Keep enough log that taking a snapshot purges nothing.
    spec.raft.max_in_snapshot_log_to_keep = 1_000;
    let cluster = ManagedCluster::with_group_in(spec, &[1]).await;
    let purge = |upto| act(&cluster, 1, GroupAction::Purge { upto });
    assert_no_op(purge(1).await, "no snapshot");

    let last = write(&cluster, 20).await;
    let index = snapshot(&cluster).await;
    assert!(index >= last, "{index} of {last}");
    assert_eq!(cluster.status(1).snapshot_index, Some(index));
    assert_eq!(snapshot(&cluster).await, index);

    // A purge stops at the requested index, and never goes past the snapshot.
    assert_eq!(purge(5).await, ActionOutcome::Purged { upto: 5 });
    write(&cluster, 5).await;
    assert_eq!(purge(u64::MAX).await, ActionOutcome::Purged { upto: index });
    assert_eq!(purge(3).await, ActionOutcome::Purged { upto: index });
}

#[tokio::test(start_paused = true)]
async fn concurrent_snapshots_cover_everything_applied_before_the_request() {
    let cluster = three_voters().await;
    for _ in 0..5 {
        let last = write(&cluster, 3).await;
        let (one, two) = join!(snapshot(&cluster), snapshot(&cluster));
        assert!(one.min(two) >= last, "{one} and {two} of {last}");
    }
}

#[tokio::test(start_paused = true)]
async fn elect_action_does_not_depose_a_healthy_leader() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let elect = |node| act(&cluster, node, GroupAction::Elect);
    let term = cluster.status(leader).term;
    assert_matches!(elect(leader).await, ActionOutcome::Leads { term: it } if it == term);
    assert_no_op(elect(follower).await, &format!("node {leader} leads"));
    assert_eq!(cluster.status(leader).term, term);
    assert_eq!(cluster.leader().await, leader);

    // With the leader unreachable, the follower campaigns without waiting for its election timeout.
    cluster.isolate(leader);
    sleep(cluster.lease()).await;
    assert_matches!(elect(follower).await, ActionOutcome::Leads { term: it } if it != term);
}

#[tokio::test(start_paused = true)]
async fn only_a_leader_with_a_follower_steps_down() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let outcome = act(&cluster, follower, GroupAction::StepDown).await;
    assert_no_op(outcome, &format!("node {leader} does"));

    let alone = ManagedCluster::with_group(1, &[1]).await;
    let outcome = act(&alone, 1, GroupAction::StepDown).await;
    assert_no_op(outcome, "its last voter");
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_under_writes() {
    let cluster = three_voters().await;
    let writer = cluster.writer(1);
    for _ in 0..5 {
        sleep(100 * MS).await;
        let leader = cluster.leader().await;
        let (outcome, took) = timed(act(&cluster, leader, GroupAction::StepDown)).await;
        let next = assert_matches!(outcome, ActionOutcome::SteppedDown { leader } => leader);
        assert_ne!(next, leader);
        assert_below(took, 500 * MS);
        assert_eq!(cluster.leader().await, next);
    }
    assert_below(cluster.finish(writer, &[1]).await, 500 * MS);
}

#[tokio::test(start_paused = true)]
async fn action_that_does_not_finish_times_out_at_its_deadline() {
    let cluster = three_voters().await;
    let leader = cluster.leader().await;
    // Let the leader hear from both followers.
    sleep(300 * MS).await;
    cluster.isolate(leader);
    let (group, deadline) = (cluster.replica(leader), after(400 * MS));
    let acted = group.act(GroupAction::StepDown, deadline).await;
    assert_matches!(acted, Err(OperationError::Timeout { .. }));
    assert!(Instant::now() <= deadline);
}

/// Each node reports its outcome for each group. A node that is down is listed with the error.
#[tokio::test(start_paused = true)]
async fn action_runs_on_all_selected_nodes() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    // A follower of a formed group may not have applied the leader's first entry yet.
    for node in 1..=3 {
        cluster.read(node).await.unwrap();
    }
    let manager = cluster.manager(1).clone();
    let snapshots = async |nodes| {
        let acted = manager.act_everywhere(nodes, only(0), GroupAction::Snapshot, after(SECOND));
        acted.await.unwrap()
    };
    let made = |acted: &NodeActed| {
        let group = assert_matches!(acted.groups.as_deref(), Ok([group]) => group);
        assert_eq!(group.group, orders(0));
        assert_matches!(group.outcome, Ok(ActionOutcome::Snapshot { index: 1.. }));
        acted.node
    };
    assert!(snapshots(None).await.iter().map(made).eq([1, 2, 3]));
    for node in 1..=3 {
        assert!(cluster.status(node).snapshot_index.is_some());
        assert_eq!(cluster.replica_of(node, 1).status().snapshot_index, None);
    }

    cluster.crash(3);
    let acted = snapshots(Some([2, 3].into())).await;
    assert_eq!((made(&acted[0]), acted[1].node, acted.len()), (2, 3, 2));
    assert_says(acted[1].groups.as_ref().unwrap_err(), "node 3");
}
