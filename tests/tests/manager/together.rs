//! Concurrent proposals are batched. They share appends and round trips instead of waiting for each
//! other.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quicraft_manager::{GroupOperations as _, RaftManagerConfig, RequestError, RequestOptions};
use quicraft_tests::managed::ManagedSpec;
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_tests::switch::Conditions;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cluster::Managed;

/// Long enough that an extra round trip is noticeable.
const ROUND_TRIP: Duration = Duration::from_millis(100);

const PROPOSALS: usize = 200;

/// Makes `PROPOSALS` concurrent proposals on node `on`, and returns the latency of the slowest.
/// Checks that each is applied once and gets its own response.
async fn propose_concurrently(managed: &Managed, on: u64, what: &str) -> Duration {
    let start = Instant::now();
    let proposed = (0..PROPOSALS).map(|number| async move {
        let body = format!("{what} {number}");
        let options = RequestOptions::until(start + LIMIT);
        let proposed = managed
            .group(on)
            .propose(Command::new(body.clone()), options);
        (body.into_bytes(), proposed.await.expect("proposed"))
    });
    let proposed = join_all(proposed).await;
    let took = start.elapsed();
    let indexes: BTreeSet<_> = proposed.iter().map(|(_, it)| it.log_id.index).collect();
    assert_eq!(indexes.len(), PROPOSALS);
    let leader = proposed[0].1.leader;
    let applied = managed.members[&leader].machine.applied();
    for (body, proposed) in &proposed {
        assert_eq!(proposed.response.index, proposed.log_id.index);
        let places = applied
            .iter()
            .filter(|entry| entry.command.as_ref() == body);
        let places: Vec<_> = places.map(|entry| entry.index).collect();
        assert_eq!(places, [proposed.log_id.index]);
    }
    took
}

/// Many concurrent proposals take no more round trips than a single one.
#[tokio::test(start_paused = true)]
async fn no_proposal_waits_a_round_trip_for_others() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    managed
        .cluster
        .switch
        .set_default(Conditions::delayed(ROUND_TRIP / 2));
    for (node, round_trips) in [(leader, 1), (follower, 2)] {
        let took = propose_concurrently(&managed, node, &format!("on {node}")).await;
        assert!(
            took < ROUND_TRIP * round_trips + ROUND_TRIP / 2,
            "{node}: {took:?}"
        );
    }
}

/// Each append takes 5 ms on the leader, so one append per proposal would take a second.
#[tokio::test(start_paused = true)]
async fn concurrent_proposals_share_appends() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    managed.members[&leader].log.set_stall(5 * MS);
    let took = propose_concurrently(&managed, leader, "together").await;
    assert!(took < 150 * MS, "{took:?}");
}

/// Starts three voters with the given round-trip time and flush delay. Returns the cluster and its
/// leader.
async fn with_disks(round_trip: Duration, flush: Duration) -> (Managed, u64) {
    let spec = ManagedSpec::without_groups(3, round_trip);
    let managed = Managed::start_in(spec, &[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    // After this write, replication to both followers is running.
    spread(&managed, leader, 1).await;
    for member in managed.members.values() {
        member.log.set_flush_delay(flush);
    }
    (managed, leader)
}

/// Makes `clients` concurrent proposals, and returns the time between the first response and the
/// last.
async fn spread(managed: &Managed, leader: u64, clients: usize) -> Duration {
    let proposing = (0..clients).map(|_| {
        let group = managed.group(leader).clone();
        async move {
            let options = RequestOptions::until(Instant::now() + LIMIT);
            let proposed = group.propose(Command::new("x"), options).await;
            proposed.expect("proposed");
            Instant::now()
        }
    });
    let mut answered = JoinSet::from_iter(proposing).join_all().await;
    answered.sort_unstable();
    answered[clients - 1] - answered[0]
}

/// With two batches in flight, a third waits for one of them, up to a limit, if the voters are
/// close. It barely waits if they are distant.
#[tokio::test(start_paused = true)]
async fn a_third_batch_waits_only_where_voters_are_near() {
    for (round_trip, flush, waits) in [(0, 10, 10), (0, 100, 25), (10, 100, 1)] {
        let (managed, leader) = with_disks(round_trip * MS, flush * MS).await;
        let waited = spread(&managed, leader, 3).await;
        assert!(
            waited.abs_diff(waits * MS) <= 2 * MS,
            "{waited:?} with a round trip of {round_trip} ms and a flush of {flush}"
        );
    }
}

/// The first two proposals of a burst are sent alone, because the others are not yet known. The
/// next burst forms a single batch.
#[tokio::test(start_paused = true)]
async fn repeated_burst_is_not_split() {
    let (managed, leader) = with_disks(Duration::ZERO, 10 * MS).await;
    assert!(spread(&managed, leader, 16).await >= 10 * MS);
    assert_eq!(spread(&managed, leader, 16).await, Duration::ZERO);
}

/// Flushes take a second. A proposal times out at its own deadline, whether it is still queued or
/// already in a batch.
#[tokio::test(start_paused = true)]
async fn each_proposal_of_a_batch_has_its_own_deadline() {
    let (managed, leader) = with_disks(Duration::ZERO, 1_000 * MS).await;
    let (group, start) = (managed.group(leader), Instant::now());
    let limits = [300, 400, 5, 50, 51, 700, 5_000];
    let proposed = limits.map(async |limit| {
        let options = RequestOptions::until(start + limit * MS);
        let proposed = group.propose(Command::new("x"), options).await;
        (proposed, start.elapsed())
    });
    let mut proposed = join_all(proposed).await;
    proposed
        .pop()
        .expect("seven")
        .0
        .expect("the last deadline is long enough");
    for ((proposed, took), limit) in proposed.into_iter().zip(limits) {
        assert!(
            matches!(proposed, Err(RequestError::Unknown { .. })),
            "{proposed:?}"
        );
        assert_eq!(took, limit * MS);
    }
}

#[tokio::test(start_paused = true)]
async fn a_proposal_whose_deadline_has_passed_is_not_run() {
    let (managed, leader) = with_disks(Duration::ZERO, Duration::ZERO).await;
    let options = RequestOptions::until(Instant::now());
    let late = managed.group(leader).propose(Command::new("late"), options);
    let late = late.await;
    assert!(
        matches!(late, Err(RequestError::NoLeader { .. })),
        "{late:?}"
    );
    spread(&managed, leader, 1).await;
    assert_eq!(managed.members[&leader].applied(), [b"x", b"x"]);
}

/// After a large batch, a node assumes that it is the leader until the next batch checks.
#[tokio::test(start_paused = true)]
async fn burst_on_a_former_leader_reaches_the_new_leader() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    propose_concurrently(&managed, leader, "before").await;
    let moved = managed
        .group(leader)
        .transfer(follower, Instant::now() + LIMIT);
    moved.await.expect("handed over");
    assert_eq!(managed.led().await, follower);
    // The former leader's own Raft instance is bypassed, so its stall has no effect.
    managed.members[&leader].log.set_stall(10_000 * MS);
    propose_concurrently(&managed, follower, "between").await;
    let took = propose_concurrently(&managed, leader, "after").await;
    assert!(took < 1_000 * MS, "{took:?}");
}
