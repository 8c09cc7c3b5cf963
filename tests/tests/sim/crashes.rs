//! How quickly peers notice a crash, and how quickly the crashed node reconnects.

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

fn is_down(event: &Event, node: u64) -> bool {
    matches!(event, Event::LinkDown { peer, .. } if peer.get() == node)
}

/// A restarted process responds to packets for its previous incarnation with a stateless reset.
/// Peers can verify the reset because the keys are persisted. Otherwise they would keep the old
/// link until the idle timeout.
/// Protocol rule T7: keys persist across restarts.
#[tokio::test(start_paused = true)]
async fn a_survivor_learns_of_a_crash_in_one_round_trip() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    cluster.crash(3).await;
    let survivor = cluster.node(1);
    assert_eq!(
        survivor.link(3).state,
        LinkState::Up,
        "the survivor has not noticed yet"
    );
    let mut events = survivor.transport.events();
    cluster.restart(3).await;

    // A single packet is enough, such as a heartbeat or a probe.
    let survivor = cluster.node(1);
    let ping = survivor.call(3, CallLane::Control, ECHO, 0, "x", LIMIT);
    let start = Instant::now();
    let down = async {
        loop {
            if is_down(&events.recv().await.unwrap(), 3) {
                return start.elapsed();
            }
        }
    };
    let (cut, took) = tokio::join!(ping, down);
    assert!(cut.is_err(), "{cut:?}");
    assert!(took <= ROUND_TRIP + 5 * MS, "{took:?}");
}

/// Crashes and restarts a node while its peers still hold their old links. Both ends must agree on
/// the new link within 300 ms of the first dial, whichever end dials.
async fn restarted(id: u64) {
    let mut cluster = SimCluster::start(SimSpec::new(3, 4, ROUND_TRIP)).await;
    cluster.crash(id).await;
    let survivors: Vec<u64> = cluster.nodes().map(|node| node.id).collect();
    for &survivor in &survivors {
        let link = cluster.node(survivor).link(id);
        assert_eq!(link.state, LinkState::Up, "{survivor} holds the old link");
    }
    let start = Instant::now();
    cluster.restart(id).await;
    let boot = cluster.node(id).transport.boot();
    // A survivor notices the crash only when it sends something, such as a heartbeat or, on an idle
    // link, the next keep-alive. That matters when the survivor is the dialer (the smaller ID).
    let told = survivors.iter().map(|&survivor| {
        let survivor = cluster.node(survivor);
        survivor.call(id, CallLane::Control, ECHO, 0, "x", LIMIT)
    });
    let linked = async {
        for &survivor in &survivors {
            cluster.node(id).link_up(survivor).await;
            let survivor = cluster.node(survivor);
            let up = survivor.link_until(id, |link| {
                link.state == LinkState::Up && link.boot == Some(boot)
            });
            up.await;
        }
        start.elapsed()
    };
    let (_, took) = tokio::join!(join_all(told), linked);
    assert!(took <= 300 * MS, "{took:?}");
    for &survivor in &survivors {
        let link = cluster.node(survivor).link(id);
        assert_eq!((link.links, link.links_max), (1, 1), "one link at a time");
        assert_eq!(link.epoch, Some(2));
    }
    // The restarted node takes part in replication again.
    cluster.led().await;
    let leader = cluster.leader(1).await;
    leader.group(1).write("after").await.unwrap();
    cluster.node(id).group(1).machine.wait_for(1).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_admitted_immediately() {
    restarted(3).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_dialer_is_admitted_immediately() {
    restarted(1).await;
}
