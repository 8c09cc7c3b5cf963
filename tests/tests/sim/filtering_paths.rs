//! A link falls back to plain datagrams on a path that loses batches or ECN marks.

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

async fn start(change: impl FnOnce(&mut Conditions)) -> SimCluster {
    let mut conditions = Conditions::delayed(ROUND_TRIP / 2);
    change(&mut conditions);
    SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP).on(conditions).echoing()).await
}

/// Sends 20 kB to the other node and back, and returns how long that took.
async fn echo(cluster: &SimCluster) -> Duration {
    let body = vec![7; 20_000];
    let (response, took) = timed(
        cluster
            .node(1)
            .call(2, CallLane::Call, ECHO, 0, body, LIMIT),
    )
    .await;
    assert_eq!(response.unwrap().len(), 20_000);
    took
}

#[tokio::test(start_paused = true)]
async fn calls_succeed_on_a_path_that_loses_batches() {
    let cluster = start(|path| path.loses_batches = true).await;
    let mut events = cluster.node(1).transport.events();
    assert_below(echo(&cluster).await, 3 * SECOND);
    let is_reported = |event: &Event| matches!(event, Event::BatchesLost { .. });
    assert!(drain(&mut events).iter().any(is_reported));
    assert!(cluster.node(1).link(2).avoids_batches);

    // The link tries batches again from time to time, and ever more rarely.
    let mut slow = 0;
    for _ in 0..600 {
        slow += usize::from(echo(&cluster).await > 10 * ROUND_TRIP);
        sleep(SECOND).await;
    }
    assert_below(slow, 10);
}

#[tokio::test(start_paused = true)]
async fn link_comes_up_on_a_path_that_loses_marked_packets() {
    let cluster = start(|path| path.loses_marked = true).await;
    assert_below(echo(&cluster).await, SECOND);
    assert!(cluster.node(1).link(2).avoids_ecn);
}

#[tokio::test(start_paused = true)]
async fn ordinary_loss_causes_no_fallback() {
    let cluster = start(|path| path.loss = 0.05).await;
    for _ in 0..100 {
        echo(&cluster).await;
        let link = cluster.node(1).link(2);
        assert!(!link.avoids_batches && !link.avoids_ecn, "{link:?}");
    }
}
