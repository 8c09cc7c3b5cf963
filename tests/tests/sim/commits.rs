//! Commit latency when the nodes are far apart.

use quicraft_transport::internal::limits::ENTRY_BYTES_MAX;

use crate::*;

/// A typical round-trip time between continents.
const ROUND_TRIP: Duration = Duration::from_millis(100);

async fn commit(leader: &SimNode, bytes: usize) -> Duration {
    let start = Instant::now();
    leader.group(1).write(vec![7; bytes]).await.unwrap();
    start.elapsed()
}

/// Without pipelining, back-to-back commits would take two round trips (206 ms), because the
/// follower must first be told about the previous commit.
#[tokio::test(start_paused = true)]
async fn a_commit_costs_one_round_trip() {
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP).wide()).await;
    let leader = cluster.leader(1).await;
    let mut took = Latencies::default();
    for _ in 0..50 {
        took.push(commit(leader, 200).await);
    }
    assert!(took.quantile(0.0) >= ROUND_TRIP, "{took:?}");
    assert!(took.p50() < 130 * MS, "{took:?}");
}

/// The leader commits the first write while the second is in flight. Announcing that commit must not
/// delay the second write.
#[tokio::test(start_paused = true)]
async fn overlapping_commits_cost_one_round_trip_each() {
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP).wide()).await;
    let leader = cluster.leader(1).await;
    commit(leader, 200).await;
    let second = async {
        sleep(ROUND_TRIP / 4).await;
        commit(leader, 200).await
    };
    let (first, second) = tokio::join!(commit(leader, 200), second);
    assert!(first.max(second) < 130 * MS, "{first:?} and {second:?}");
}

/// Each client writes again as soon as its write commits. The clients start at different times, so
/// that their writes are not batched into a few appends.
#[tokio::test(start_paused = true)]
async fn at_least_64_appends_are_in_flight() {
    const CLIENTS: u32 = 64;
    const WRITES: u32 = 8;
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP).wide()).await;
    let leader = cluster.leader(1).await;
    let start = Instant::now();
    let clients = join_all((0..CLIENTS).map(|client| async move {
        sleep(client * 2 * MS).await;
        let mut took = Latencies::default();
        for _ in 0..WRITES {
            took.push(commit(leader, 200).await);
        }
        took
    }));
    let most = async {
        let mut most = 0;
        loop {
            for other in cluster.nodes().filter(|other| other.id != leader.id) {
                most = most.max(leader.link(other.id).in_flight);
            }
            if most >= 64 {
                return most;
            }
            sleep(MS).await;
        }
    };
    let mut most = Box::pin(most);
    let mut seen = 0;
    let mut clients = Box::pin(clients);
    let took = loop {
        tokio::select! {
            took = &mut clients => break took,
            in_flight = &mut most, if seen == 0 => seen = in_flight,
        }
    };
    let took: Latencies = took.into_iter().flatten().collect();
    assert!(seen >= 64, "never 64 in flight");
    assert!(took.p50() < 130 * MS, "p50 {:?}", took.p50());
    // Without pipelining, each client could commit at most once every 206 ms.
    let per_second = f64::from(CLIENTS * WRITES) / start.elapsed().as_secs_f64();
    let stop_and_wait = f64::from(CLIENTS) / 0.206;
    assert!(
        per_second > 1.4 * stop_and_wait,
        "{per_second} writes a second"
    );
}

/// openraft's `client_write` has no size limit. In a two-voter group, no other node can take over,
/// so an entry that could not be sent would block the group forever.
#[tokio::test(start_paused = true)]
async fn an_entry_over_the_limit_for_proposals_is_committed() {
    let cluster = SimCluster::start(SimSpec::new(2, 1, MS)).await;
    let leader = cluster.leader(1).await;
    commit(leader, ENTRY_BYTES_MAX + 1).await;
    commit(leader, 1).await;
}
