//! Regression tests for membership, request and leadership bugs in an older multi-Raft manager.
//! Each test name starts with the bug's number, and its comment describes the old behaviour.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    ActionOutcome, GroupAction, GroupGoal, GroupOperations as _, GroupRole, GroupStep, NodeRecord,
    RaftManagerConfig, RequestError, RequestOptions,
};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Managed, ROUND_TRIP, name, start_group};
use super::load::Load;

const VOTER: Option<GroupRole> = Some(GroupRole::Voter);
const LEARNER: Option<GroupRole> = Some(GroupRole::Learner);

fn until(limit: Duration) -> RequestOptions {
    RequestOptions::until(Instant::now() + limit)
}

fn isolate(managed: &Managed, node: u64) {
    for other in managed.cluster.nodes().filter(|other| other.id != node) {
        managed.cluster.cut(node, other.id);
    }
}

/// Old bug: a node could be added only if a single node led every group.
#[tokio::test(start_paused = true)]
async fn w01_a_node_is_added_to_groups_that_others_lead() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let raft = managed.cluster.spec().raft.clone();
    let mut groups = Vec::new();
    for leader in 1..=3 {
        let text = format!("users/{leader}");
        for node in 1..=4 {
            let manager = managed.manager(node);
            let started = start_group(manager, &text, 1 + leader, &raft).await;
            started.expect("started");
        }
        let of = |node| managed.manager(node).operations(&name(&text));
        let group = of(1).expect("the group is open");
        let voters = (1..=3).map(|node| managed.cluster.record(node)).collect();
        group.bootstrap(voters).await.expect("bootstrapped");
        let deadline = Instant::now() + LIMIT;
        group
            .transfer(leader, deadline)
            .await
            .expect("the transfer succeeds");
        groups.push((leader, of(2).expect("the group is open")));
    }
    for (leader, group) in groups {
        let goal = managed.goal(4, VOTER);
        loop {
            let changed = group.change(goal.clone(), Instant::now() + LIMIT).await;
            let changed = changed.expect("the leader runs the change");
            assert_eq!(changed.leader, leader);
            if changed.step == GroupStep::Done {
                assert_eq!(changed.voters, [1, 2, 3, 4]);
                break;
            }
        }
    }
}

/// Old bug: adding a dead node never finished, and blocked all later changes.
#[tokio::test(start_paused = true)]
async fn w02_a_dead_node_is_not_waited_for_and_not_promoted() {
    let mut managed = Managed::start_of(5, &[1, 2, 3], RaftManagerConfig::default()).await;
    // Node 4 does not host the group yet. Node 5 joins and then becomes unreachable.
    managed.open(5).await;
    managed.drive(1, &managed.goal(5, LEARNER)).await;
    sleep(1_000 * MS).await;
    isolate(&managed, 5);
    let silence = managed.lease();
    sleep(Duration::from_millis(silence) + 250 * MS).await;
    let group = managed.group(1);
    for node in [4, 5] {
        let goal = managed.goal(node, VOTER);
        for _ in 0..5 {
            let start = Instant::now();
            let changed = group.change(goal.clone(), start + LIMIT).await;
            let step = changed.expect("the step succeeds").step;
            assert!(start.elapsed() < 5 * ROUND_TRIP, "{:?}", start.elapsed());
            let waits = GroupStep::AwaitLag { entries: None };
            assert!(step == waits || step == GroupStep::AddLearner, "{step}");
        }
    }
    let status = managed.group(1).status();
    assert_eq!(
        (status.voters, status.learners),
        (vec![1, 2, 3], vec![4, 5])
    );
    managed.open(4).await;
    managed.cluster.switch.heal();
    for node in [4, 5] {
        managed.drive(1, &managed.goal(node, VOTER)).await;
    }
    managed.settled(&[1, 2, 3, 4, 5], &[]).await;
}

/// Old bug: under steady writes, a new node never counted as caught up.
#[tokio::test(start_paused = true)]
async fn w02_a_node_is_promoted_under_steady_writes() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let loads: Vec<_> = (1..=3)
        .flat_map(|node| [node; 20])
        .map(|node| Load::start(&managed, node))
        .collect();
    sleep(1_000 * MS).await;
    managed.open(4).await;
    let start = Instant::now();
    managed.drive(2, &managed.goal(4, VOTER)).await;
    assert!(start.elapsed() < Duration::from_secs(5));
    for load in loads {
        load.stop().await;
    }
}

/// Old bug: an addition that failed partway could be neither resumed nor undone.
#[tokio::test(start_paused = true)]
async fn w03_interrupted_addition_resumes_on_another_node() {
    for steps in 0..4 {
        let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
        managed.open(4).await;
        let goal = managed.goal(4, VOTER);
        for _ in 0..steps {
            let changed = managed
                .group(1)
                .change(goal.clone(), Instant::now() + LIMIT);
            changed.await.expect("a step");
        }
        // Drop the next step while it is in flight.
        let dropped = managed
            .group(1)
            .change(goal.clone(), Instant::now() + LIMIT);
        drop(timeout(ROUND_TRIP / 2, dropped).await);
        managed.drive(3, &goal).await;
        managed.settled(&[1, 2, 3, 4], &[]).await;
        assert_eq!(managed.drive(1, &goal).await, [GroupStep::Done]);
        managed.drive(2, &managed.goal(4, None)).await;
        managed.settled(&[1, 2, 3], &[]).await;
    }
}

/// Old bug: one of two concurrent additions could remove the voter that the other had just added.
#[tokio::test(start_paused = true)]
async fn w04_concurrent_changes_lose_no_voter() {
    let mut managed = Managed::start_of(6, &[1, 2, 3], RaftManagerConfig::default()).await;
    for node in [4, 5, 6] {
        managed.open(node).await;
    }
    let mut metrics = managed.group(2).raft().metrics();
    let seen = async {
        loop {
            let now = metrics.borrow_watched().membership_config.clone();
            let voters: BTreeSet<_> = now.voter_ids().collect();
            assert!(voters.is_superset(&BTreeSet::from([1, 2, 3])), "{voters:?}");
            metrics.changed().await.expect("still running");
        }
    };
    let goals = [4, 5, 6].map(|node| managed.goal(node, VOTER));
    let changing = async {
        tokio::join!(
            managed.drive(1, &goals[0]),
            managed.drive(2, &goals[1]),
            managed.drive(3, &goals[2]),
            // A second driver adds the same node.
            managed.drive(2, &goals[0]),
        )
    };
    tokio::select! {
        () = seen => unreachable!("the watcher never returns"),
        _ = changing => {}
    }
    managed.settled(&[1, 2, 3, 4, 5, 6], &[]).await;
    // Remove two nodes concurrently while a third driver keeps node 6 as a voter.
    let goals = [4, 5].map(|node| managed.goal(node, None));
    let stays = managed.goal(6, VOTER);
    tokio::join!(
        managed.drive(1, &goals[0]),
        managed.drive(2, &goals[1]),
        managed.drive(3, &stays),
    );
    managed.settled(&[1, 2, 3, 6], &[]).await;
}

/// Old bug: adding a node again with the correct address kept the wrong one.
#[tokio::test(start_paused = true)]
async fn w10_a_corrected_address_replaces_the_old_one() {
    let mut managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    managed.open(4).await;
    for role in [LEARNER, VOTER] {
        let address = |port: u16| format!("10.9.9.9:{port}");
        for port in [1, 2] {
            let goal = GroupGoal::new(NodeRecord::new(4, [address(port)]), role);
            let steps = managed.drive(1, &goal).await;
            assert_eq!(steps.contains(&GroupStep::SetNode), port == 2, "{steps:?}");
            let member = managed.group(1).raft();
            let wait = member.wait(Some(LIMIT));
            let seen = wait.metrics(
                |metrics| {
                    let node = metrics.membership_config.get_node(&4);
                    node.is_some_and(|node| node.addr == address(port))
                },
                "the address",
            );
            seen.await.expect("the address is updated");
            assert_eq!(managed.drive(3, &goal).await, [GroupStep::Done]);
        }
        managed.drive(1, &managed.goal(4, None)).await;
    }
    managed.settled(&[1, 2, 3], &[]).await;
}

/// Old bug: a node that still believed it was the leader returned an error instead of forwarding.
#[tokio::test(start_paused = true)]
async fn w11_a_former_leader_forwards() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    // Propose during a leadership transfer.
    let moving = managed
        .group(leader)
        .transfer(follower, Instant::now() + LIMIT);
    let writing = async {
        sleep(ROUND_TRIP / 4).await;
        let written = managed
            .group(leader)
            .propose(Command::new("a"), until(LIMIT));
        written.await.expect("the proposal is forwarded").leader
    };
    let (moved, by) = tokio::join!(moving, writing);
    moved.expect("the transfer succeeds");
    assert_eq!(by, follower);
    // Propose on a leader that was partitioned while another was elected.
    isolate(&managed, follower);
    let other = 6 - follower - leader;
    // The first attempt may go to the partitioned leader, so allow retries.
    let options = until(LIMIT).idempotent();
    let written = managed.group(other).propose(Command::new("b"), options);
    assert_ne!(written.await.expect("two voters remain").leader, follower);
    assert_eq!(managed.members[&follower].leader(), Some(follower));
    managed.cluster.switch.heal();
    let written = managed
        .group(follower)
        .propose(Command::new("c"), until(LIMIT));
    assert_ne!(
        written.await.expect("the proposal is forwarded").leader,
        follower
    );
}

/// Old bug: writes gave up before an election could finish, so every failover failed some of them.
#[tokio::test(start_paused = true)]
async fn w12_no_write_fails_in_a_failover() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let load = Load::start(&managed, follower);
    sleep(200 * MS).await;
    isolate(&managed, leader);
    sleep(Duration::from_secs(8)).await;
    let acked = load.stop().await;
    acked.are_on(follower, &managed.members[&follower]).await;
    let election = managed.lease();
    assert!(acked.longest > Duration::from_millis(election) / 2);
    assert!(
        acked.longest < Duration::from_secs(5),
        "{:?}",
        acked.longest
    );
}

/// Old bug: every failure was reported as "not the leader", and the command was sent again.
#[tokio::test(start_paused = true)]
async fn w13_command_with_an_unknown_outcome_is_reported_and_not_resent() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let writing = managed
        .group(follower)
        .propose(Command::new("once"), until(LIMIT));
    let cutting = async {
        sleep(ROUND_TRIP / 4).await;
        managed.cluster.cut_one_way(leader, follower);
        let peer = managed.cluster.node(follower);
        peer.link_until(leader, |link| link.links == 0).await;
        managed.cluster.switch.heal();
    };
    let (written, ()) = tokio::join!(writing, cutting);
    let error = written.expect_err("the response was lost");
    let RequestError::Unknown { asked, reason, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(asked.node, leader);
    assert!(!reason.is_empty() && error.is_unknown() && !error.is_retryable());
    assert_eq!(managed.members[&leader].applied().len(), 1);
}

/// Old bug: a partitioned leader served stale reads.
#[tokio::test(start_paused = true)]
async fn w14_a_leader_that_is_cut_off_serves_no_read() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let written = managed
        .group(leader)
        .propose(Command::new("old"), until(LIMIT));
    written.await.expect("this node is the leader");
    isolate(&managed, leader);
    // The first attempt may go to the partitioned leader, so allow retries.
    let options = until(LIMIT).idempotent();
    let written = managed
        .group(follower)
        .propose(Command::new("new"), options);
    assert_ne!(written.await.expect("two voters remain").leader, leader);
    assert_eq!(managed.members[&leader].leader(), Some(leader));
    for policy in [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead] {
        let read = managed
            .group(leader)
            .read(policy, Instant::now() + LIMIT)
            .await;
        let error = read.expect_err("the old leader has stale data");
        assert!(error.is_retryable(), "{error}");
    }
}

/// Old bug: under load, a leader reported that it had stepped down when it had not.
#[tokio::test(start_paused = true)]
async fn w22_a_leader_steps_down_under_writes() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let load = Load::start(&managed, 1);
    for _ in 0..5 {
        sleep(100 * MS).await;
        let leader = managed.led().await;
        let start = Instant::now();
        let acted = managed
            .group(leader)
            .act(GroupAction::StepDown, start + LIMIT)
            .await;
        let outcome = acted.expect("the leader steps down");
        let ActionOutcome::SteppedDown { leader: next } = outcome else {
            panic!("{outcome:?}");
        };
        assert_ne!(next, leader);
        assert!(start.elapsed() < 500 * MS, "{:?}", start.elapsed());
        assert_eq!(managed.led().await, next);
    }
    let acked = load.stop().await;
    acked.are_on(1, &managed.members[&1]).await;
    assert!(acked.longest < 500 * MS, "{:?}", acked.longest);
}
