//! Measures how quickly a killed node is readmitted, at the same address and at a new one.

use std::time::Duration;

use quicraft_drills::layout::Layout;
use quicraft_drills::status::Status;

use crate::cluster::{Cluster, GROUPS, MIDDLE};

/// The number of kills for each case.
const ROUNDS: usize = 5;

/// The number of calls per second from each node. The traffic lets a node notice that a peer is
/// gone.
const CALLS: u64 = 40;

/// The time allowed from first packet to admission at the same address. The guarantee is 300 ms,
/// and the rest allows for debug builds and other tests running concurrently.
const SAME_ADDRESS: Duration = Duration::from_millis(300 + 700);

/// The time allowed at a new address: the probe timeout, which is 1 s on loopback, two round trips,
/// and the same margin.
const OTHER_ADDRESS: Duration = Duration::from_millis(1_000 + 700);

/// Returns the restarted node's longest times to admission: from a link's first packet, and from
/// the start of the transport.
fn slowest(all: &[Status]) -> (Duration, Duration) {
    let links = || all[MIDDLE].links.iter();
    let millis = |millis: Option<u64>| Duration::from_millis(millis.unwrap());
    (
        links()
            .filter(|link| link.handshake_ms.is_some())
            .map(|link| millis(link.handshake_ms))
            .max()
            .unwrap(),
        links()
            .map(|link| millis(link.established_in_ms))
            .max()
            .unwrap(),
    )
}

#[tokio::test]
async fn a_killed_node_is_readmitted_quickly() {
    let layout = Layout::new(3, GROUPS).unwrap().calling(CALLS);
    let mut cluster = Cluster::start(layout).await;
    for moves in [false, true] {
        let limit = if moves { OTHER_ADDRESS } else { SAME_ADDRESS };
        let mut figures = Vec::new();
        for _ in 0..ROUNDS {
            let before = cluster.whole().await;
            cluster.nodes.kill(MIDDLE).await.unwrap();
            if moves {
                cluster.nodes.relocate(MIDDLE).unwrap();
            }
            cluster.nodes.start(MIDDLE).unwrap();
            let boot = |all: &[Status]| all[0].links[0].boot.clone();
            let old = boot(&before);
            let back = cluster.until("links of the new incarnation", |all| {
                (boot(all) == old).then(|| "the new incarnation".to_owned())
            });
            let (admitted, linked) = slowest(&back.await);
            figures.push((admitted, linked));
        }
        let worst = figures.iter().map(|figures| figures.0).max().unwrap();
        eprintln!("moves: {moves}; admitted and linked within {figures:?}");
        assert!(worst < limit, "{worst:?}");
        cluster.works().await;
    }
    cluster.stop().await;
}
