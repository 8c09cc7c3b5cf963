//! Membership changes within one group. They run on the leader, whichever node is asked and
//! whichever node fails.

use GroupStep::{AddLearner, AwaitLag, Demote, Done, MoveLeader, Promote, Remove, SetNode, Settle};
use openraft::ChangeMembers;

use super::*;

/// Starts three voters, and `spare` more nodes on which the group is open.
async fn with_spare_nodes(spare: u64) -> ManagedCluster {
    let cluster = ManagedCluster::with_group(3 + spare, &[1, 2, 3]).await;
    for node in 4..4 + spare {
        cluster.open(node, 0).await.unwrap();
    }
    cluster
}

/// Requests a single step towards `goal` on node `on`.
async fn step(
    cluster: &ManagedCluster,
    on: u64,
    goal: GroupGoal,
) -> Result<GroupStep, OperationError> {
    let changed = cluster.replica(on).change(goal, soon()).await;
    changed.map(|changed| changed.step)
}

/// The node starts as a learner, and becomes a voter once it is close enough to a log that keeps
/// growing.
#[tokio::test(start_paused = true)]
async fn node_is_added_under_load_through_a_follower() {
    let cluster = configured(4, |it| it.promote_lag_max = 5).await;
    let [leader, follower, _] = cluster.roles().await;
    let writer = cluster.writer(follower);
    sleep(SECOND).await;
    cluster.open(4, 0).await.unwrap();
    let steps = cluster.drive(follower, 4, VOTER).await;
    let waits = assert_matches!(&steps[..], [AddLearner, waits @ .., Promote, Done] => waits);
    assert!(!waits.is_empty(), "the learner had not responded yet");
    for wait in waits {
        assert_matches!(wait, AwaitLag { entries } if entries.is_none_or(|it| it > 5));
    }
    cluster.settled(&[1, 2, 3, 4], &[]).await;
    cluster.finish(writer, &[1, 2, 3, 4]).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.drive(follower, 4, VOTER).await, [Done]);
}

#[tokio::test(start_paused = true)]
async fn node_is_promoted_under_many_steady_writes() {
    let cluster = with_spare_nodes(1).await;
    let writers = Vec::from_iter((0..60).map(|client| cluster.writer(client % 3 + 1)));
    sleep(300 * MS).await;
    assert_below(timed(cluster.drive(2, 4, VOTER)).await.1, 5 * SECOND);
    join_all(writers.into_iter().map(|it| cluster.finish(it, &[]))).await;
}

#[tokio::test(start_paused = true)]
async fn node_can_move_between_all_roles() {
    let cluster = with_spare_nodes(1).await;
    let to = |role| cluster.drive(1, 4, role);
    assert_eq!(to(LEARNER).await, [AddLearner, Done]);
    cluster.settled(&[1, 2, 3], &[4]).await;
    assert!(to(VOTER).await.ends_with(&[Promote, Done]));
    cluster.settled(&[1, 2, 3, 4], &[]).await;
    assert_eq!(to(LEARNER).await, [Demote, Done]);
    cluster.settled(&[1, 2, 3], &[4]).await;
    assert_eq!(to(None).await, [Remove, Done]);
    cluster.settled(&[1, 2, 3], &[]).await;
    assert!(to(VOTER).await.ends_with(&[Promote, Done]));
    assert_eq!(to(None).await, [Remove, Done]);
    cluster.settled(&[1, 2, 3], &[]).await;
}

/// Node 4 does not host the group yet. Node 5 joins and then becomes unreachable.
#[tokio::test(start_paused = true)]
async fn dead_node_is_not_waited_for_and_not_promoted() {
    let cluster = ManagedCluster::with_group(5, &[1, 2, 3]).await;
    cluster.open(5, 0).await.unwrap();
    cluster.drive(1, 5, LEARNER).await;
    sleep(SECOND).await;
    cluster.isolate(5);
    sleep(cluster.lease() + 250 * MS).await;
    for node in [[4; 5], [5; 5]].concat() {
        let (step, took) = timed(step(&cluster, 1, cluster.goal(node, VOTER))).await;
        assert_matches!(step, Ok(AddLearner | AwaitLag { entries: None }));
        assert_below(took, 5 * ROUND_TRIP);
    }
    assert_eq!(cluster.status(1).learners, [4, 5]);

    cluster.open(4, 0).await.unwrap();
    cluster.heal();
    cluster.drive(1, 4, VOTER).await;
    cluster.drive(1, 5, VOTER).await;
    cluster.settled(&[1, 2, 3, 4, 5], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn addition_whose_step_is_cancelled_resumes_on_another_node() {
    for steps in 0..4 {
        let cluster = with_spare_nodes(1).await;
        let next = || step(&cluster, 1, cluster.goal(4, VOTER));
        for _ in 0..steps {
            next().await.unwrap();
        }
        drop(timeout(ROUND_TRIP / 2, next()).await);
        cluster.drive(3, 4, VOTER).await;
        cluster.settled(&[1, 2, 3, 4], &[]).await;
        assert_eq!(cluster.drive(1, 4, VOTER).await, [Done]);
        cluster.drive(2, 4, None).await;
        cluster.settled(&[1, 2, 3], &[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_lose_no_voter() {
    let cluster = with_spare_nodes(3).await;
    let mut metrics = cluster.replica(2).raft().metrics();
    let watching = async {
        while cluster.status(2).voters.starts_with(&[1, 2, 3]) {
            metrics.changed().await.unwrap();
        }
    };
    // Two drivers add node 4.
    let additions = [(1, 4), (2, 5), (3, 6), (2, 4)];
    tokio::select! {
        () = watching => panic!("a voter was lost: {:?}", cluster.status(2)),
        _ = join_all(additions.map(|(on, node)| cluster.drive(on, node, VOTER))) => {}
    }
    cluster.settled(&[1, 2, 3, 4, 5, 6], &[]).await;

    let changes = [(1, 4, None), (2, 5, None), (3, 6, VOTER)];
    join_all(changes.map(|(on, node, role)| cluster.drive(on, node, role))).await;
    cluster.settled(&[1, 2, 3, 6], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn corrected_address_replaces_the_old_one() {
    let cluster = with_spare_nodes(1).await;
    let metrics = cluster.replica(1).raft().metrics();
    let known = || metrics.borrow_watched().membership_config.clone();
    for role in [LEARNER, VOTER] {
        for (address, is_correction) in [("10.9.9.9:1", false), ("10.9.9.9:2", true)] {
            let goal = GroupGoal::new(NodeRecord::new(4, [address]), role);
            let steps = cluster.drive_to(1, goal.clone()).await;
            assert_eq!(steps.contains(&SetNode), is_correction, "{steps:?}");
            until!(known().get_node(&4).is_some_and(|it| it.addr == address));
            assert_eq!(cluster.drive_to(3, goal).await, [Done]);
        }
        cluster.drive(1, 4, None).await;
    }
    cluster.settled(&[1, 2, 3], &[]).await;
}

/// The leader is partitioned during a promotion, after the followers have received the joint
/// configuration.
#[tokio::test(start_paused = true)]
async fn new_leader_completes_an_interrupted_promotion() {
    let cluster = with_spare_nodes(1).await;
    cluster.drive(1, 4, LEARNER).await;
    let [leader, follower, _] = cluster.roles().await;
    let (steps, ()) = join!(cluster.drive(follower, 4, VOTER), async {
        let wait = cluster.replica(follower).raft().wait(Some(LIMIT));
        let joint = wait.metrics(|it| it.membership_config.voter_ids().any(|id| id == 4), "");
        joint.await.unwrap();
        cluster.isolate(leader);
    });
    // openraft promotes a single voter without a joint configuration.
    assert!(!steps.ends_with(&[Settle, Done]));
    cluster.heal();
    cluster.settled(&[1, 2, 3, 4], &[]).await;
    cluster.leader().await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_removes_itself_under_load_transfers_leadership_first() {
    let cluster = three_voters().await;
    let [leader, follower, other] = cluster.roles().await;
    let writer = cluster.writer(follower);
    sleep(200 * MS).await;
    let steps = cluster.drive(leader, leader, None).await;
    assert_matches!(steps[..], [MoveLeader { to }, Remove, Done] if to != leader);
    cluster.settled(&[follower, other], &[]).await;
    sleep(200 * MS).await;
    // No write had to wait for an election timeout.
    assert_below(cluster.finish(writer, &[follower, other]).await, 500 * MS);
}

/// openraft lets a removed leader lead for a moment, but asserts that it changes no membership.
#[tokio::test(start_paused = true)]
async fn removed_leader_is_added_back_before_it_steps_down() {
    let cluster = three_voters().await;
    let leader = cluster.leader().await;
    let raft = cluster.replica(leader).raft().clone();
    let removal = ChangeMembers::RemoveVoters([leader].into());
    raft.change_membership(removal, false).await.unwrap();
    let wait = raft.wait(Some(LIMIT));
    let removed = wait.metrics(|it| it.committed_membership_config.nodes().count() == 2, "");
    assert!(removed.await.unwrap().state.is_leader());
    let (_, took) = timed(cluster.drive(leader, leader, VOTER)).await;
    assert_below(took, 2 * SECOND);
    cluster.settled(&[1, 2, 3], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn last_voter_stays() {
    let cluster = ManagedCluster::with_group(2, &[2]).await;
    for role in [None, LEARNER] {
        let error = step(&cluster, 2, cluster.goal(2, role)).await.unwrap_err();
        assert!(!error.is_retryable());
        assert_matches!(error, OperationError::Refused { refusal, leader, .. } => {
            assert_eq!((refusal, leader.node), (GroupRefusal::LastVoter { node: 2 }, 2));
        });
    }
    cluster.settled(&[2], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_node_record_is_refused_locally() {
    let (cluster, start) = (three_voters().await, Instant::now());
    for record in [NodeRecord::new(0, ["a:1"]), NodeRecord::new(4, [""; 0])] {
        let changed = step(&cluster, 1, GroupGoal::new(record.clone(), VOTER)).await;
        assert_matches!(changed, Err(it @ OperationError::InvalidNode { .. }) if !it.is_retryable());
        let bootstrapped = cluster.replica(1).bootstrap(vec![record]).await;
        assert_matches!(bootstrapped, Err(OperationError::InvalidNode { .. }));
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn second_bootstrap_is_ignored_even_with_other_members() {
    let cluster = three_voters().await;
    let alone = vec![cluster.record(1)];
    cluster.replica(1).bootstrap(alone).await.unwrap();
    cluster.settled(&[1, 2, 3], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn stale_leader_does_not_report_a_change_as_done() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.open(4, 0).await.unwrap();
    // Confirm the leader's leadership first.
    cluster.drive(leader, 4, None).await;
    cluster.isolate(leader);
    cluster.drive(follower, 4, VOTER).await;
    let status = cluster.status(leader);
    assert_eq!((status.voters, status.learners), (vec![1, 2, 3], vec![]));

    // In the old leader's membership, node 4 is already absent.
    let changed = step(&cluster, leader, cluster.goal(4, None)).await;
    assert_matches!(changed, Err(it @ OperationError::NoLeader { .. }) if it.is_retryable());
    cluster.heal();
    assert!(cluster.drive(leader, 4, None).await.contains(&Remove));
    cluster.settled(&[1, 2, 3], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn every_node_reports_the_leaders_view_of_progress() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let leader = cluster.leader().await;
    // The group is not open on node 4.
    let added = step(&cluster, 1, cluster.goal(4, LEARNER)).await;
    assert_eq!(added.unwrap(), AddLearner);
    sleep(SECOND).await;
    for node in 1..=3 {
        let progress = cluster.replica(node).progress(soon()).await.unwrap();
        assert_eq!((progress.leader, progress.joint), (leader, false));
        assert_eq!(
            (progress.voters, progress.learners),
            (vec![1, 2, 3], vec![4])
        );
        for voter in 1..=3 {
            assert_eq!(progress.lag[&voter], Some(0));
            assert_below(progress.since_acked[&voter].unwrap(), 500 * MS);
        }
        assert_eq!((progress.lag[&4], progress.since_acked[&4]), (None, None));
    }
    cluster.open(4, 0).await.unwrap();
    sleep(SECOND).await;
    let progress = cluster.replica(1).progress(soon()).await.unwrap();
    assert_eq!(progress.lag[&4], Some(0));
}

/// A step is valid only for the membership on which it was planned. Raft stalls while removing a
/// node, so it reports an outdated membership. An address change planned on that membership would
/// add the node back.
#[tokio::test(start_paused = true)]
async fn step_planned_on_an_outdated_membership_is_replanned() {
    let cluster = ManagedCluster::with_group(4, &[1]).await;
    cluster.drive(1, 4, LEARNER).await;
    cluster.replica(1).log.set_stall(50 * MS);
    let steps = join!(step(&cluster, 1, cluster.goal(4, None)), async {
        // The removal is appended at 0 ms and committed at 50 ms.
        sleep(75 * MS).await;
        let moved = GroupGoal::new(NodeRecord::new(4, ["elsewhere:4000"]), LEARNER);
        step(&cluster, 1, moved).await
    });
    // Node 4 is no longer a member, so the replanned step adds it.
    assert_matches!(steps, (Ok(Remove), Ok(AddLearner)));
}
