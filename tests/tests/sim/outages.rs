//! Replication to a peer resumes as soon as the peer can be reached again after an outage.

use quicraft_transport::openraft_010::{MemorySnapshots, serve};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const AWAY: Duration = Duration::from_secs(30);

/// Entries committed during an outage reach the node within two round trips of its link coming up,
/// with no backoff: one for the pending request and one for later entries.
#[tokio::test(start_paused = true)]
async fn replication_resumes_as_soon_as_the_link_is_back() {
    // Vary the point in the backoff cycle at which the link returns.
    for more in [0, 300, 700] {
        let mut cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
        cluster.commit(1, "before").await;
        let leader = cluster.leader(1).await.id;
        let away = (1..=3).rfind(|&id| id != leader).unwrap();
        cluster.crash(away).await;
        let gone = Instant::now();
        let mut commits = 1;
        while gone.elapsed() < AWAY + more * MS {
            let leader = cluster.node(leader).group(1);
            leader.write("meanwhile").await.unwrap();
            commits += 1;
            sleep(1_100 * MS).await;
        }
        cluster.restart(away).await;
        let up = cluster.node(leader).link_up(away);
        up.await;
        let start = Instant::now();
        let machine = &cluster.node(away).group(1).machine;
        assert!(
            machine.applied().len() < commits,
            "{more} ms: nothing was missing"
        );
        let caught_up = timeout(LIMIT, machine.wait_for(commits)).await;
        caught_up.expect("all commits");
        let took = start.elapsed();
        assert!(took <= 2 * ROUND_TRIP, "{more} ms: {took:?}");
    }
}

/// A node that is not serving a group yet refuses some heartbeats. The next heartbeat is still sent
/// on time, so there is no election. A three-second circuit breaker would starve the follower.
#[tokio::test(start_paused = true)]
async fn failed_call_does_not_suppress_later_heartbeats() {
    let (cluster, group) = (
        SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await,
        GroupId::new(1),
    );
    let (leader, terms) = (cluster.leader(1).await.id, cluster.terms(&[1]));
    let follower = cluster.node(leader % 3 + 1);
    let links = follower.link(leader).links_total;
    for _ in 0..5 {
        // Refuse two or three heartbeats, which are 200 ms apart. That is too few to cause an
        // election.
        lock(&follower.serving).remove(&group);
        sleep(500 * MS).await;
        let raft = follower.group(1).raft.clone();
        let serving = serve(&follower.transport, group, raft, MemorySnapshots::new());
        lock(&follower.serving).insert(group, serving.unwrap());
        sleep(500 * MS).await;
    }
    sleep(3 * SECOND).await;
    assert_eq!(cluster.terms(&[1]), terms);
    assert_eq!(follower.current_leader(1), Some(leader));
    assert_eq!(follower.link(leader).links_total, links);
}

/// A follower whose Raft instance has failed responds with an error. The leader treats it as a
/// remote error and continues with the other follower.
#[tokio::test(start_paused = true)]
async fn remote_error_is_not_treated_as_local() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    let leader = cluster.leader(1).await.id;
    let other = (1..=3).find(|&id| id != leader).unwrap();
    cluster.node(other).group(1).stop().await;
    for _ in 0..10 {
        let leading = cluster.node(leader).group(1);
        leading.write("meanwhile").await.expect("two of three");
        sleep(500 * MS).await;
    }
    let failed = cluster.node(leader).group(1).raft.is_initialized().await;
    failed.expect("the leader's own Raft lives");
    assert_eq!(cluster.node(leader).link(other).state, LinkState::Up);
    cluster.crash(other).await;
    cluster.restart(other).await;
    let machine = &cluster.node(other).group(1).machine;
    let caught_up = timeout(LIMIT, machine.wait_for(10)).await;
    caught_up.expect("the follower catches up");
}
