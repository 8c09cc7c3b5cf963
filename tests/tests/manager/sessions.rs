//! Exactly-once commands: if a leader runs a command but cannot respond, the next leader does not
//! run it again.

use super::typed::{Response, TypedCluster, Types, deposit};
use super::*;

/// Returns the number of deposits that `node` has executed.
fn executed(nodes: &TypedCluster, node: usize) -> usize {
    nodes.machines[node - 1].read(|recorder| recorder.deposits)
}

/// The leader runs a command and is partitioned before it can respond. The proposer retries on the
/// next leader, which already has the command in its log, and gets the original response.
#[tokio::test(start_paused = true)]
async fn command_runs_once_across_a_leader_change() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let session = ClientSession::open(&groups[1], SessionLimits::default(), soon());
    let session = session.await.unwrap();
    assert_eq!(session.group(), &orders(0));
    let first = session.propose(soon(), deposit).await.unwrap().log_id.index;

    // The leader can reach its successor but not the proposer.
    nodes.cluster.cut_one_way(1, 2);
    let (proposed, ()) = join!(session.propose(soon(), deposit), async {
        until!(executed(&nodes, 3) == 2);
        nodes.cluster.isolate(1);
    });
    let proposed = proposed.unwrap();
    // The log holds the command twice, and the response comes from the first copy.
    assert!(proposed.leader == 3 && proposed.log_id.index > first + 1);
    assert_eq!(proposed.response, Response::Deposited(first + 1));
    until!(nodes.applied(2) == nodes.applied(3));
    assert_eq!((executed(&nodes, 2), executed(&nodes, 3)), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn commands_in_flight_are_limited_by_the_window() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let session = ClientSession::open(&groups[1], SessionLimits::new(1, 2), soon());
    let session = session.await.unwrap();
    let propose = || session.propose(soon(), deposit);
    let results = join!(propose(), propose(), propose());
    assert_matches!(results, (Ok(_), Ok(_), Err(error)) if error.is_retryable());
    propose().await.unwrap();
    assert_eq!(executed(&nodes, 1), 3);
}

#[tokio::test(start_paused = true)]
async fn command_that_is_no_longer_polled_does_not_hold_the_window() {
    let (_nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let session = ClientSession::open(&groups[1], SessionLimits::new(1, 2), soon());
    let session = session.await.unwrap();
    let mut stalled = Box::pin(session.propose(soon(), deposit));
    assert!(futures_util::poll!(&mut stalled).is_pending());
    for _ in 0..3 {
        session.propose(soon(), deposit).await.unwrap();
    }
    stalled.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn remote_session_reports_an_unknown_outcome_if_no_retry_gets_a_response() {
    let (nodes, _groups) = TypedCluster::with_group(|_| {}).await;
    let (cluster, id) = (&nodes.cluster, GroupId::new(1));
    let remote = cluster
        .manager(4)
        .remote_group::<Types>(orders(0), id, || vec![1, 2, 3]);
    let session = ClientSession::open_remote(&remote, SessionLimits::default(), soon());
    let session = session.await.unwrap();
    session.propose(soon(), deposit).await.unwrap();

    // The command arrives, but every response is dropped.
    (1..=3).for_each(|node| cluster.cut_one_way(node, 4));
    let (proposed, took) = timed(session.propose(soon(), deposit)).await;
    assert_matches!(proposed, Err(it @ RequestError::Unknown { .. }) if !it.is_retryable());
    assert_eq!((took, executed(&nodes, 1)), (LIMIT, 2));
    cluster.heal();
    cluster.node(4).link_up(1).await;
    session.propose(soon(), deposit).await.unwrap();
    assert_eq!(executed(&nodes, 1), 3);
}
