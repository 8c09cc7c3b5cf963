//! Requests wait in one fair queue for each leader, which belongs to the node and not to their callers.

use futures_util::poll;
use quicraft_transport::Lane;
use tokio::task::JoinSet;

use super::*;

/// The clients have twice as many requests as the Call lane carries.
#[tokio::test(start_paused = true)]
async fn crowd_on_a_follower_is_served_in_order() {
    let cluster = three_voters().await;
    let [_, follower, _] = cluster.roles().await;
    let client = |number| {
        let replica = cluster.replica(follower);
        async move {
            let mut slowest = Duration::ZERO;
            for _ in 0..2 {
                let request = async {
                    match number % 4 {
                        0 => replica.read(ReadPolicy::ReadIndex, soon()).await.map(drop),
                        _ => replica.submit("x", once()).await.map(drop),
                    }
                };
                let (result, took) = timed(request).await;
                result.unwrap();
                slowest = slowest.max(took);
            }
            slowest
        }
    };
    let slowest = JoinSet::from_iter((0..2_000).map(client)).join_all().await;
    // Three loads of the lane are ahead of the last client, and each takes two round trips.
    assert_below(slowest.into_iter().max().unwrap(), 5 * 2 * ROUND_TRIP);
}

/// Each command fills the window, so only the first is sent before the futures are dropped.
#[tokio::test(start_paused = true)]
async fn dropped_proposal_is_cancelled_only_if_it_is_still_queued() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    for node in [leader, follower] {
        let (replica, before) = (cluster.replica(node), cluster.applied(leader).len());
        let proposals = join_all([1, 2, 3].map(|it| replica.submit(vec![it; 1 << 20], once())));
        timeout(MS, proposals).await.unwrap_err();
        cluster.write(node, vec![4; 1 << 20]).await;
        let applied = cluster.replica(leader).machine.applied();
        let applied = applied[before..].iter().map(|it| it.command[0]);
        assert_eq!(Vec::from_iter(applied), [1, 4]);
    }
}

/// The stalled proposals exceed the window, and the limit on requests.
#[tokio::test(start_paused = true)]
async fn proposals_that_are_no_longer_polled_are_completed_and_release_everything() {
    let cluster = configured(3, |it| it.requests_max = 4).await;
    let [leader, follower, _] = cluster.roles().await;
    for node in [leader, follower] {
        let (replica, mut stalled) = (cluster.replica(node), Vec::new());
        for _ in 0..6 {
            let mut proposal = Box::pin(replica.submit(vec![7; 256 << 10], once()));
            assert!(poll!(&mut proposal).is_pending());
            stalled.push(proposal);
            cluster.write(node, vec![7; 256 << 10]).await;
        }
        sleep(2 * LIMIT).await;
        assert!(join_all(stalled).await.iter().all(Result::is_ok));
    }
}

/// The leader refuses every proposal, because its lease has run out.
#[tokio::test(start_paused = true)]
async fn only_the_head_of_a_refused_queue_retries() {
    let cluster = ManagedCluster::with_group(5, &[1, 2, 3, 4, 5]).await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.write(follower, "first").await;
    let others = Vec::from_iter((1..=5).filter(|it| ![leader, follower].contains(it)));
    cluster.partition(&[leader, follower], &others);
    sleep(cluster.lease() + 100 * MS).await;
    let calls = || {
        let mut lanes = cluster.node(follower).link(leader).lanes.into_iter();
        lanes.find(|it| it.lane == Lane::Call).unwrap().calls
    };
    let (before, options) = (calls(), RequestOptions::until(after(2 * SECOND)));
    let proposals = (0..500).map(|_| cluster.propose(follower, "x", options));
    for proposed in join_all(proposals).await {
        assert_matches!(proposed, Err(it) if it.is_retryable());
    }
    // The first attempts take eight batches.
    let made = calls() - before;
    assert!((8..108).contains(&made), "{made}");
}
