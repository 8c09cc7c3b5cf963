//! Dialling peers on demand, and dialling many peers concurrently.

use quicraft_transport::Dial;
use quicraft_transport::internal::limits::HANDSHAKES_SOFT_MAX;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(10);
/// One round trip each for TLS, `Hello` and `Welcome`, and the call, plus one to spare.
const FIRST_CALL: Duration = Duration::from_millis(80);

fn spec(nodes: u64, dial: Dial) -> SimSpec {
    let mut spec = SimSpec {
        dial,
        ..SimSpec::new(nodes, 0, ROUND_TRIP)
    };
    spec.transport.idle_link_timeout = Some(IDLE);
    spec.echoing()
}

async fn call(from: &SimNode, to: u64) -> Result<Bytes, CallError> {
    from.call(to, CallLane::Call, ECHO, 0, "x", LIMIT).await
}

/// The first call from either end dials and waits for the link. No packet is sent before that call.
#[tokio::test(start_paused = true)]
async fn the_first_call_dials() {
    for (from, to) in [(1, 2), (2, 1)] {
        let cluster = SimCluster::start_unlinked(spec(2, Dial::ByNeed)).await;
        sleep(5 * SECOND).await;
        assert_eq!(cluster.switch.total().sent, 0, "no call has been made");
        let start = Instant::now();
        call(cluster.node(from), to).await.unwrap();
        assert!(start.elapsed() <= FIRST_CALL, "{:?}", start.elapsed());
        // The other end can use the same link immediately.
        let start = Instant::now();
        call(cluster.node(to), from).await.unwrap();
        assert!(start.elapsed() <= ROUND_TRIP + MS, "{:?}", start.elapsed());
        for (node, peer) in [(from, to), (to, from)] {
            let link = cluster.node(node).link(peer);
            assert_eq!((link.links_total, link.links_max), (1, 1), "{link:?}");
        }
    }
}

/// If both ends make their first call simultaneously, both dial and one link remains.
#[tokio::test(start_paused = true)]
async fn first_calls_of_both_ends_make_one_link() {
    let cluster = SimCluster::start_unlinked(spec(2, Dial::ByNeed)).await;
    sleep(SECOND).await;
    let (there, back) = tokio::join!(call(cluster.node(1), 2), call(cluster.node(2), 1));
    there.unwrap();
    back.unwrap();
    sleep(SECOND).await;
    let (there, back) = (cluster.node(1).link(2), cluster.node(2).link(1));
    assert!(there.link_id.is_some() && there.link_id == back.link_id);
    assert_eq!((there.links_max, back.links_max), (1, 1));
}

/// A call to a peer that is down fails when the dial fails, instead of hanging.
#[tokio::test(start_paused = true)]
async fn first_call_to_a_dead_peer_fails_with_its_dial() {
    let mut cluster = SimCluster::start_unlinked(spec(2, Dial::ByNeed)).await;
    cluster.crash(2).await;
    let start = Instant::now();
    let failed = call(cluster.node(1), 2).await;
    assert_matches!(failed, Err(CallError::Unreachable { .. }));
    let limit = cluster.spec.transport.dial_limit;
    assert!(start.elapsed() <= limit + 10 * MS, "{:?}", start.elapsed());
    // After the peer restarts, the next call brings the link up.
    cluster.restart(2).await;
    sleep(5 * SECOND).await;
    call(cluster.node(1), 2).await.unwrap();
}

/// Calls keep a link open. Without calls, one end closes it with `IDLE` after 1 to 1.25 times
/// `idle_link_timeout`. Neither end dials again until the next call.
#[tokio::test(start_paused = true)]
async fn a_link_that_is_not_used_is_closed_and_not_dialled_again() {
    let cluster = SimCluster::start_unlinked(spec(2, Dial::ByNeed)).await;
    call(cluster.node(1), 2).await.unwrap();
    // Calls from the other end also count as activity.
    for _ in 0..5 {
        sleep(IDLE - 100 * MS).await;
        call(cluster.node(2), 1).await.unwrap();
    }
    let mut events = [1, 2].map(|node| cluster.node(node).transport.events());
    let start = Instant::now();
    for (node, peer) in [(1, 2), (2, 1)] {
        let closed = cluster
            .node(node)
            .link_until(peer, |link| link.links == 0 && link.draining == 0);
        closed.await;
    }
    let took = start.elapsed();
    assert!(
        (IDLE - ROUND_TRIP..=IDLE * 5 / 4 + ROUND_TRIP * 3).contains(&took),
        "{took:?}"
    );
    sleep(6 * IDLE).await;
    for (node, events) in [1, 2].into_iter().zip(&mut events) {
        let mut ended = Vec::new();
        while let Ok(event) = events.try_recv() {
            if let Event::LinkDown { code, .. } = event {
                ended.push(code);
            }
        }
        assert_eq!(ended, [Some(CloseCode::Idle)], "node {node}");
        let link = cluster.node(node).link(3 - node);
        assert_eq!(link.links_total, 1, "no end dialled again: {link:?}");
    }
    call(cluster.node(2), 1).await.unwrap();
    assert_eq!(cluster.node(1).link(2).links_total, 2);
}

/// A call from either end succeeds at any point while an idle link is closing, on the old link or
/// on a new one.
#[tokio::test(start_paused = true)]
async fn call_succeeds_while_an_idle_link_closes() {
    const SHORT: Duration = Duration::from_millis(200);
    let mut spec = spec(2, Dial::ByNeed);
    spec.transport.idle_link_timeout = Some(SHORT);
    let cluster = SimCluster::start_unlinked(spec).await;
    // The gaps range from before the first idle check to after the end of the close, which waits a
    // second for a replacement link. Calls come from both the dialer and the acceptor.
    let turns = [(1, 2), (1, 2), (2, 1), (2, 1)].into_iter().cycle();
    let gaps = (150..1_500).step_by(10).flat_map(|gap| [gap, gap]);
    for ((from, to), gap) in turns.zip(gaps) {
        sleep(gap * MS).await;
        let answer = call(cluster.node(from), to).await;
        answer.unwrap_or_else(|error| panic!("{from}, after {gap} ms: {error}"));
    }
    let link = cluster.node(1).link(2);
    assert!(
        link.links_total > 100,
        "the link closes repeatedly: {link:?}"
    );
    assert_eq!(link.links_max, 1);
}

/// An idle link stays open if either end is configured to dial eagerly.
#[tokio::test(start_paused = true)]
async fn a_link_that_one_end_wants_is_kept() {
    for eager in [vec![1], vec![2], vec![1, 2]] {
        let cluster = SimCluster::start_unlinked(spec(2, Dial::ByNeed)).await;
        for &node in &eager {
            let peer = 3 - node;
            let id = node_id(peer);
            let entry = RosterEntry::new(id, vec![cluster.address(peer).into()]);
            let roster = cluster.node(node).transport.roster();
            roster.insert(entry).unwrap();
        }
        cluster.linked().await;
        // Use the link from both ends.
        for (from, to) in [(1, 2), (2, 1)] {
            call(cluster.node(from), to).await.unwrap();
        }
        sleep(6 * IDLE).await;
        for (node, peer) in [(1, 2), (2, 1)] {
            let link = cluster.node(node).link(peer);
            assert_eq!(
                (link.state.clone(), link.links_total),
                (LinkState::Up, 1),
                "{eager:?}: {link:?}"
            );
        }
    }
}

/// More nodes than the number of handshakes that a node accepts before it requires address
/// validation.
const STORM: u64 = HANDSHAKES_SOFT_MAX as u64 + 8;

/// Waits for a full mesh, and returns the time taken and the number of handshakes started.
async fn mesh(cluster: &SimCluster) -> (Duration, u64) {
    let start = Instant::now();
    let before = handshakes(cluster);
    cluster.linked().await;
    let took = start.elapsed();
    // Let the losers of simultaneous dials close.
    sleep(10 * SECOND).await;
    for node in cluster.nodes() {
        for link in node.transport.status() {
            let counted = (link.links, link.links_max, link.draining);
            assert_eq!(counted, (1, 1, 0), "node {}: {link:?}", node.id);
        }
    }
    (took, handshakes(cluster) - before)
}

fn handshakes(cluster: &SimCluster) -> u64 {
    let links = cluster.nodes().flat_map(|node| node.transport.status());
    links.map(|link| link.handshakes).sum()
}

/// All nodes of a large cluster start at the same instant and form a mesh, with about one handshake
/// per pair.
/// Protocol rule T6: the handshake limits do not prevent this.
#[tokio::test(start_paused = true)]
async fn a_storm_of_dials_makes_a_mesh() {
    let cluster = SimCluster::start_unlinked(SimSpec::new(STORM, 0, ROUND_TRIP)).await;
    let events: Vec<_> = cluster
        .nodes()
        .map(|node| node.transport.events())
        .collect();
    let (took, begun) = mesh(&cluster).await;
    assert_below(took, SECOND);
    // A node at its handshake limit does not respond, which would show up as a failed dial.
    for mut events in events {
        while let Ok(event) = events.try_recv() {
            let failed = matches!(
                event,
                Event::DialFailed { .. } | Event::HandshakeFailed { .. } | Event::Refused { .. }
            );
            assert!(!failed, "{event:?}");
        }
    }
    // Both ends count each handshake.
    let pairs = STORM * (STORM - 1) / 2;
    assert!(begun <= 2 * pairs * 5 / 4, "{begun} for {pairs} pairs");
}

/// All nodes but one lose power for long enough that the survivor drops all its links. They then
/// restart simultaneously, while unanswered dials occupy all of the survivor's dial slots.
#[tokio::test(start_paused = true)]
async fn mesh_recovers_quickly_after_all_but_one_node_lose_power() {
    const NODES: u64 = 12;
    for survivor in [1, NODES] {
        let mut spec = SimSpec::new(NODES, 0, ROUND_TRIP);
        spec.transport.dials_max = 4;
        let mut cluster = SimCluster::start_unlinked(spec).await;
        mesh(&cluster).await;
        for id in (1..=NODES).filter(|&id| id != survivor) {
            cluster.crash(id).await;
        }
        sleep(20 * SECOND).await;
        for id in (1..=NODES).filter(|&id| id != survivor) {
            cluster.restart(id).await;
        }
        let (took, begun) = mesh(&cluster).await;
        assert!(took < Duration::from_secs(2), "{survivor}: {took:?}");
        let pairs = NODES * (NODES - 1) / 2;
        assert!(begun <= 2 * pairs * 3 / 2, "{begun} for {pairs} pairs");
    }
}

/// Each lookup waits for a name server that is down, and takes longer than a dial waits for it.
#[tokio::test(start_paused = true)]
async fn slow_lookup_is_not_repeated_and_its_result_is_used() {
    let mut spec = SimSpec::new(2, 0, 2 * MS);
    spec.named = true;
    let mut cluster = SimCluster::start(spec).await;
    cluster.crash(1).await;
    cluster.crash(2).await;
    cluster.names.set_latency(5 * SECOND);
    cluster.restart(1).await;
    cluster.restart(2).await;
    let ((), took) = timed(cluster.linked()).await;
    assert!((5 * SECOND..6 * SECOND).contains(&took), "{took:?}");
}
