//! Appends that take longer than a heartbeat interval, after which openraft 0.9 times out and sends
//! them again.

use quicraft_tests::raft09::{Groups09, config09};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

fn terms(group: &Groups09) -> Vec<u64> {
    let nodes = group.nodes.values();
    nodes
        .map(|node| node.raft.metrics().borrow().current_term)
        .collect()
}

/// Returns the total bytes that `leader` has sent on the Append lane.
fn appended(cluster: &SimCluster, leader: u64) -> u64 {
    let others = (1..=3).filter(|&id| id != leader);
    let lanes = others.flat_map(|other| cluster.node(leader).link(other).lanes);
    let appends = lanes.filter(|lane| lane.lane.name() == "append");
    appends.map(|lane| lane.sent_bytes).sum()
}

/// An entry that takes 17 heartbeat intervals to transfer is sent only once and causes no election.
#[tokio::test(start_paused = true)]
async fn a_large_entry_on_a_slow_path_arrives() {
    const ENTRY: usize = 4_000_000;
    let conditions = Conditions {
        bandwidth: Some(megabits(10)),
        queue_bytes: Some(megabits(10) / 5),
        ..Conditions::delayed(ROUND_TRIP / 2)
    };
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP).on(conditions)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("small").await;
    let (before, leader) = (terms(&group), group.leader().await.id);
    let start = Instant::now();
    group.commit(vec![7_u8; ENTRY]).await;
    let took = start.elapsed();
    assert!(took > 3_000 * MS, "{took:?}: the path is not slow");
    group.applied(2).await;
    assert_eq!(terms(&group), before, "an election");
    let sent = appended(&cluster, leader);
    assert!(
        sent < 2 * ENTRY as u64 + 100_000,
        "{sent} bytes for two peers"
    );
}

/// A follower whose flushes take longer than a heartbeat interval is not sent its entries again,
/// and does not delay the majority.
#[tokio::test(start_paused = true)]
async fn a_slow_disk_is_not_sent_everything_again() {
    const WRITES: usize = 8;
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    let leader = group.leader().await;
    let slow = group.nodes.values().find(|node| node.id != leader.id);
    slow.unwrap().log.set_flush_delay(700 * MS);
    let before = terms(&group);
    for _ in 0..WRITES {
        let start = Instant::now();
        let write = leader.raft.client_write(Bytes::from(vec![7_u8; 100_000]));
        write.await.unwrap();
        // The previous commit must reach the follower first, which makes two round trips.
        let took = start.elapsed();
        assert!(took <= 3 * ROUND_TRIP, "{took:?}");
        sleep(1_000 * MS).await;
    }
    group.applied(WRITES).await;
    assert_eq!(terms(&group), before, "an election");
    let sent = appended(&cluster, leader.id);
    let once = 2 * WRITES as u64 * 100_000;
    assert!(sent < once + 100_000, "{sent} bytes, and {once} are enough");
}

/// If the entries do not fit in one frame, openraft is told how many do, and splits the request.
#[tokio::test(start_paused = true)]
async fn oversized_append_is_split() {
    const WRITES: usize = 40;
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    let leader = group.leader().await.id;
    let away = (1..=3).find(|&id| id != leader).unwrap();
    cluster.isolate(away);
    // openraft would send 40 MB in one request, but a frame holds 8 MiB.
    for number in 0..WRITES {
        let byte = u8::try_from(number).unwrap();
        let write = group
            .node(leader)
            .raft
            .client_write(Bytes::from(vec![byte; 1_000_000]));
        write.await.unwrap();
    }
    cluster.heal();
    assert_eq!(group.applied(WRITES).await.len(), WRITES);
}
