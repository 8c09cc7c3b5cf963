//! Membership changes within one group. They run on the leader, whichever node is asked and
//! whichever node fails.

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    GroupGoal, GroupOperations as _, GroupRefusal, GroupRole, GroupStep, NodeRecord,
    OperationError, RaftManagerConfig,
};
use quicraft_tests::raft::TypeConfig;
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::openraft_010::compat::is_alpha;
use tokio::time::{Instant, sleep};

use super::cluster::Managed;
use super::load::Load;

const VOTER: Option<GroupRole> = Some(GroupRole::Voter);
const LEARNER: Option<GroupRole> = Some(GroupRole::Learner);

/// A node added through a follower, under load, starts as a learner and becomes a voter once it has
/// caught up.
#[tokio::test(start_paused = true)]
async fn a_node_is_added_under_load_through_a_follower() {
    let mut config = RaftManagerConfig::default();
    config.promote_lag_max = 5;
    let mut managed = Managed::start_of(4, &[1, 2, 3], config).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let load = Load::start(&managed, follower);
    // Build up a log for the new node to catch up on.
    sleep(1_000 * MS).await;
    managed.open(4).await;
    let steps = managed.drive(follower, &managed.goal(4, VOTER)).await;
    let [
        GroupStep::AddLearner,
        waits @ ..,
        GroupStep::Promote,
        GroupStep::Done,
    ] = &steps[..]
    else {
        panic!("{steps:?}");
    };
    assert!(
        !waits.is_empty(),
        "the learner was promoted before it responded"
    );
    for wait in waits {
        let GroupStep::AwaitLag { entries } = wait else {
            panic!("{steps:?}");
        };
        assert!(entries.is_none_or(|entries| entries > 5), "{steps:?}");
    }
    managed.settled(&[1, 2, 3, 4], &[]).await;
    let acked = load.stop().await;
    for (&node, member) in &managed.members {
        acked.are_on(node, member).await;
    }
    // The leader never changed.
    assert_eq!(managed.led().await, leader);
    assert_eq!(
        managed.drive(follower, &managed.goal(4, VOTER)).await,
        [GroupStep::Done]
    );
}

#[tokio::test(start_paused = true)]
async fn node_can_move_between_all_roles() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    managed.open(4).await;
    let to = async |role| managed.drive(1, &managed.goal(4, role)).await;
    let steps = to(LEARNER).await;
    assert_eq!(steps, [GroupStep::AddLearner, GroupStep::Done]);
    managed.settled(&[1, 2, 3], &[4]).await;
    let steps = to(VOTER).await;
    assert!(steps.ends_with(&[GroupStep::Promote, GroupStep::Done]));
    managed.settled(&[1, 2, 3, 4], &[]).await;
    assert_eq!(to(LEARNER).await, [GroupStep::Demote, GroupStep::Done]);
    managed.settled(&[1, 2, 3], &[4]).await;
    assert_eq!(to(None).await, [GroupStep::Remove, GroupStep::Done]);
    managed.settled(&[1, 2, 3], &[]).await;
    let steps = to(VOTER).await;
    assert!(steps.ends_with(&[GroupStep::Promote, GroupStep::Done]));
    assert_eq!(to(None).await, [GroupStep::Remove, GroupStep::Done]);
    managed.settled(&[1, 2, 3], &[]).await;
}

/// The leader is partitioned during a promotion, after the followers have received the joint
/// configuration.
#[tokio::test(start_paused = true)]
async fn new_leader_completes_an_interrupted_promotion() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    managed.open(4).await;
    managed.drive(follower, &managed.goal(4, LEARNER)).await;
    let goal = managed.goal(4, VOTER);
    let cut = async {
        let raft = managed.group(follower).raft();
        let wait = raft.wait(Some(LIMIT));
        let joint = wait.metrics(
            |metrics| metrics.membership_config.voter_ids().any(|id| id == 4),
            "the promotion",
        );
        joint.await.expect("the promotion begins");
        for node in 1..=4 {
            if node != leader {
                managed.cluster.cut(leader, node);
            }
        }
    };
    let (steps, ()) = tokio::join!(managed.drive(follower, &goal), cut);
    // openraft 0.10.2 promotes a single voter without a joint configuration.
    let settles = steps.ends_with(&[GroupStep::Settle, GroupStep::Done]);
    assert_eq!(settles, is_alpha::<TypeConfig>(), "{steps:?}");
    managed.cluster.switch.heal();
    managed.settled(&[1, 2, 3, 4], &[]).await;
    managed.led().await;
}

/// A leader asked to remove itself under load transfers leadership first.
#[tokio::test(start_paused = true)]
async fn the_leader_is_removed_under_load() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let load = Load::start(&managed, follower);
    sleep(200 * MS).await;
    let steps = managed.drive(leader, &managed.goal(leader, None)).await;
    let [
        GroupStep::MoveLeader { to },
        GroupStep::Remove,
        GroupStep::Done,
    ] = steps[..]
    else {
        panic!("{steps:?}");
    };
    let left: Vec<_> = [1, 2, 3].into_iter().filter(|&n| n != leader).collect();
    assert!(left.contains(&to));
    managed.settled(&left, &[]).await;
    sleep(200 * MS).await;
    let acked = load.stop().await;
    for node in left {
        acked.are_on(node, &managed.members[&node]).await;
    }
    // No write had to wait for an election timeout.
    assert!(acked.longest < 500 * MS, "{:?}", acked.longest);
}

/// openraft lets a removed leader lead for a moment, but asserts that it changes no membership.
#[tokio::test(start_paused = true)]
async fn a_removed_leader_is_added_back_before_it_steps_down() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let removal = ChangeMembers::RemoveVoters([leader].into());
    let raft = managed.group(leader).raft();
    raft.change_membership(removal, false).await.unwrap();
    let wait = raft.wait(Some(LIMIT));
    let removed = wait.metrics(
        |metrics| {
            metrics
                .committed_membership_config
                .get_node(&leader)
                .is_none()
        },
        "the removal",
    );
    assert!(removed.await.unwrap().state.is_leader());
    let started = Instant::now();
    managed.drive(leader, &managed.goal(leader, VOTER)).await;
    assert!(started.elapsed() < 2_000 * MS, "{:?}", started.elapsed());
    managed.settled(&[1, 2, 3], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_stays() {
    let managed = Managed::start(&[2], RaftManagerConfig::default()).await;
    for role in [None, LEARNER] {
        let goal = managed.goal(2, role);
        let error = managed.group(2).change(goal, Instant::now() + LIMIT).await;
        let error = error.expect_err("no voter would remain");
        assert!(
            matches!(
                &error,
                OperationError::Refused { refusal: GroupRefusal::LastVoter { node: 2 }, leader, .. }
                    if leader.node == 2
            ),
            "{error}"
        );
        assert!(!error.is_retryable());
    }
    managed.settled(&[2], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_node_record_is_refused_locally() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let start = Instant::now();
    for record in [NodeRecord::new(0, ["a:1"]), NodeRecord::new(4, [""; 0])] {
        let goal = GroupGoal::new(record.clone(), VOTER);
        let error = managed.group(1).change(goal, start + LIMIT).await;
        let error = error.expect_err("the record is invalid");
        assert!(
            matches!(error, OperationError::InvalidNode { .. }),
            "{error}"
        );
        assert!(!error.is_retryable());
        let founded = managed.group(1).bootstrap(vec![record]).await;
        assert!(
            matches!(founded, Err(OperationError::InvalidNode { .. })),
            "{founded:?}"
        );
    }
    assert_eq!(start.elapsed(), std::time::Duration::ZERO);
}

/// A second bootstrap changes nothing, even with different members.
#[tokio::test(start_paused = true)]
async fn second_group_bootstrap_is_ignored() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let again = managed
        .group(1)
        .bootstrap(vec![managed.cluster.record(1)])
        .await;
    again.expect("bootstrapping is idempotent");
    managed.settled(&[1, 2, 3], &[]).await;
}

/// A partitioned leader has an outdated membership, so it must not report a change as done.
#[tokio::test(start_paused = true)]
async fn stale_leader_does_not_report_a_change_as_done() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    managed.open(4).await;
    // Confirm the leader's leadership first.
    managed.drive(leader, &managed.goal(4, None)).await;
    for node in 1..=4 {
        if node != leader {
            managed.cluster.cut(leader, node);
        }
    }
    managed.drive(follower, &managed.goal(4, VOTER)).await;
    let metrics = managed.group(leader).raft().metrics();
    let seen = metrics.borrow_watched().membership_config.clone();
    assert!(
        seen.get_node(&4).is_none(),
        "the old leader already sees node 4"
    );
    // In the old leader's membership, node 4 is already absent.
    let goal = managed.goal(4, None);
    let error = managed
        .group(leader)
        .change(goal.clone(), Instant::now() + LIMIT)
        .await;
    let error = error.expect_err("the node is no longer the leader");
    assert!(
        matches!(error, OperationError::NoLeader { .. }),
        "{error:?}"
    );
    assert!(error.is_retryable());
    managed.cluster.switch.heal();
    let steps = managed.drive(leader, &goal).await;
    assert_eq!(steps.last(), Some(&GroupStep::Done));
    assert!(steps.contains(&GroupStep::Remove), "{steps:?}");
    managed.settled(&[1, 2, 3], &[]).await;
}

/// Every node reports the group's progress as the leader sees it.
#[tokio::test(start_paused = true)]
async fn every_node_reports_the_leaders_view_of_progress() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    // The group is not open on node 4.
    let goal = managed.goal(4, LEARNER);
    let added = managed.group(1).change(goal, Instant::now() + LIMIT).await;
    assert_eq!(added.expect("added").step, GroupStep::AddLearner);
    sleep(1_000 * MS).await;
    for node in 1..=3 {
        let progress = managed.group(node).progress(Instant::now() + LIMIT).await;
        let progress = progress.unwrap_or_else(|error| panic!("{node}: {error}"));
        assert_eq!(progress.leader, leader);
        assert_eq!(
            (&progress.voters[..], &progress.learners[..]),
            (&[1, 2, 3][..], &[4][..])
        );
        assert!(!progress.joint);
        for voter in 1..=3 {
            assert_eq!(progress.lag[&voter], Some(0), "{voter}: {progress:?}");
            let acked = progress.since_acked[&voter];
            assert!(acked.is_some_and(|acked| acked < 500 * MS), "{progress:?}");
        }
        assert_eq!(progress.lag[&4], None, "{progress:?}");
        assert_eq!(progress.since_acked[&4], None, "{progress:?}");
    }
    managed.open(4).await;
    sleep(1_000 * MS).await;
    let progress = managed.group(1).progress(Instant::now() + LIMIT).await;
    assert_eq!(progress.expect("led").lag[&4], Some(0));
}

/// A step is valid only for the membership on which it was planned. Raft stalls while removing a
/// node, so it reports an outdated membership. An address change planned on that membership would
/// add the node back.
#[tokio::test(start_paused = true)]
async fn step_planned_on_an_outdated_membership_is_replanned() {
    let managed = Managed::start_of(4, &[1], RaftManagerConfig::default()).await;
    managed.drive(1, &managed.goal(4, LEARNER)).await;
    let disk = &managed.members[&1].log;
    disk.set_stall(50 * MS);
    let (group, deadline) = (managed.group(1), Instant::now() + LIMIT);
    let removing = group.change(managed.goal(4, None), deadline);
    let moving = async {
        // The removal is appended at 0 ms and committed at 50 ms.
        sleep(75 * MS).await;
        let moved = GroupGoal::new(NodeRecord::new(4, ["elsewhere:4000"]), LEARNER);
        group.change(moved, deadline).await
    };
    let (removed, moved) = tokio::join!(removing, moving);
    assert_eq!(removed.expect("removed").step, GroupStep::Remove);
    // Node 4 is no longer a member, so the replanned step adds it.
    assert_eq!(moved.expect("changed").step, GroupStep::AddLearner);
}
