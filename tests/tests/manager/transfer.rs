//! A leadership transfer either reaches its target or returns an error that names the actual
//! leader.

use quicraft_manager::{GroupOperations as _, GroupRefusal, OperationError, RaftManagerConfig};
use quicraft_tests::raft::TypeConfig;
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::openraft_010::compat::is_alpha;
use tokio::time::{Instant, sleep};

use super::cluster::Managed;
use super::load::Load;

/// Transfers are requested on each node in turn, under load. Each is complete when the call
/// returns.
#[tokio::test(start_paused = true)]
async fn transfer_moves_leadership_to_the_target() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let load = Load::start(&managed, 1);
    let mut from = managed.led().await;
    for (asked, to) in [(1, 2), (1, 3), (2, 1), (3, 2), (2, 3), (3, 1)] {
        let start = Instant::now();
        let moved = managed.group(asked).transfer(to, start + LIMIT).await;
        let moved = moved.unwrap_or_else(|error| panic!("{from} to {to}: {error}"));
        assert_eq!((moved.from, moved.to), (from, to));
        assert!(start.elapsed() < 500 * MS, "{:?}", start.elapsed());
        assert!(moved.took <= start.elapsed());
        assert_eq!(managed.led().await, to);
        from = to;
        sleep(50 * MS).await;
    }
    let acked = load.stop().await;
    acked.are_on(1, &managed.members[&1]).await;
    assert!(acked.longest < 500 * MS, "{:?}", acked.longest);
}

#[tokio::test(start_paused = true)]
async fn transfer_to_the_current_leader_is_a_no_op() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let start = Instant::now();
    let moved = managed.group(follower).transfer(leader, start + LIMIT);
    let moved = moved.await.expect("nothing to do");
    assert_eq!((moved.from, moved.to), (leader, leader));
    assert!(moved.took.is_zero());
}

/// The transfer is refused before the current leader gives up its leadership.
#[tokio::test(start_paused = true)]
async fn transfer_to_a_non_voter_or_silent_voter_is_refused() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let refusal = async |to| {
        let moved = managed.group(follower).transfer(to, Instant::now() + LIMIT);
        match moved.await {
            Err(OperationError::Refused {
                refusal,
                leader: says,
                ..
            }) => {
                assert_eq!(says.node, leader);
                refusal
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refusal(9).await, GroupRefusal::NotVoter { node: 9 });
    // Make one follower unreachable.
    let gone = 6 - follower - leader;
    managed.cluster.cut(gone, leader);
    managed.cluster.cut(gone, follower);
    let silence = managed.lease();
    sleep(std::time::Duration::from_millis(silence) + 250 * MS).await;
    let refused = refusal(gone).await;
    assert!(
        matches!(refused, GroupRefusal::Lagging { node, entries: None, .. } if node == gone),
        "{refused:?}"
    );
    assert!(refused.is_retryable());
    assert_eq!(managed.members[&leader].leader(), Some(leader));
}

/// The target is partitioned just as the transfer starts. The error names the node that became
/// leader instead.
#[tokio::test(start_paused = true)]
async fn failed_transfer_names_the_actual_leader() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let gone = 6 - follower - leader;
    // Let the leader hear from the target first.
    sleep(300 * MS).await;
    managed.cluster.cut(gone, leader);
    managed.cluster.cut(gone, follower);
    let moved = managed
        .group(follower)
        .transfer(gone, Instant::now() + LIMIT);
    let error = moved.await.expect_err("the target is unreachable");
    let OperationError::Refused {
        refusal:
            GroupRefusal::NotTransferred {
                to,
                leader: Some(now),
                ..
            },
        ..
    } = &error
    else {
        panic!("{error:?}");
    };
    assert_eq!(
        (*to, *now),
        (gone, managed.group(follower).status().leader.unwrap_or(0)),
        "{error}"
    );
    // On openraft 0.10.2, the former leader campaigns too.
    assert!(*now == follower || !is_alpha::<TypeConfig>(), "{error}");
    assert!(error.is_retryable());
}

/// If no node takes over in time, the error is returned before the caller's deadline.
#[tokio::test(start_paused = true)]
async fn slow_transfer_fails_before_the_deadline() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let gone = 6 - follower - leader;
    // Let the leader hear from the target first.
    sleep(300 * MS).await;
    managed.cluster.cut(gone, leader);
    managed.cluster.cut(gone, follower);
    let start = Instant::now();
    let moved = managed.group(follower).transfer(gone, start + 400 * MS);
    let error = moved.await.expect_err("the target is unreachable");
    assert!(start.elapsed() < 400 * MS, "{:?}", start.elapsed());
    assert!(
        matches!(
            &error,
            OperationError::Refused {
                refusal: GroupRefusal::NotTransferred { waited, .. },
                ..
            } if *waited >= 300 * MS
        ),
        "{error:?}"
    );
}
