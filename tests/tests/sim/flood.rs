//! Floods of unfinished handshakes: how much traffic the node sends to the claimed source
//! addresses, and whether a real peer can still connect.
//!
//! `quicraft-bench handshake-flood` measures the memory cost on real sockets.

use std::net::SocketAddr;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// The legitimate peer. It has the smaller ID, so it dials without waiting.
const PEER: u64 = 1;
const VICTIM: u64 = 2;
const FLOOD: u32 = 5_000;

/// Returns a cluster in which only the victim runs. Its roster has the wrong port for the peer, so
/// any link must have been dialled by the peer.
async fn victim() -> SimCluster {
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
    let elsewhere = SocketAddr::new(host(1), 9);
    spec.advertised.insert(PEER, vec![elsewhere.into()]);
    let mut cluster = SimCluster::start_unlinked(spec).await;
    cluster.crash(PEER).await;
    cluster
}

/// Returns `hosts` attackers, each of which sends from `ports` ports.
fn attackers(cluster: &SimCluster, hosts: u8, ports: u16, validated: bool) -> Vec<Attacker> {
    let one = |number: u8| {
        let addresses: Vec<_> = (0..ports)
            .map(|port| SocketAddr::new(host(number), 1_000 + port))
            .collect();
        Attacker::new(
            &cluster.switch,
            &addresses,
            address(2),
            &cluster.credentials(PEER),
            validated,
        )
    };
    (0..hosts).map(|number| one(100 + number)).collect()
}

/// Starts the peer in the middle of a three-second flood. Returns the time that the peer took to
/// connect, and the amplification factor (bytes sent per byte received).
async fn attacked(hosts: u8, ports: u16, validated: bool) -> (Duration, f64) {
    let mut cluster = victim().await;
    let mut attackers = attackers(&cluster, hosts, ports, validated);
    let each = FLOOD / u32::from(hosts);
    let floods = attackers.iter_mut().map(|attacker| async move {
        attacker.flood(each, 3 * SECOND).await;
        // Wait until the last handshake has timed out and been discarded.
        attacker.wait(5 * SECOND).await;
    });
    let entering = async {
        sleep(3 * SECOND / 2).await;
        let start = Instant::now();
        cluster.restart(PEER).await;
        let linked = timeout(10 * SECOND, cluster.linked()).await;
        linked.expect("the peer gets in");
        start.elapsed()
    };
    let (_, entered) = tokio::join!(futures_util::future::join_all(floods), entering);
    let link = cluster.node(VICTIM).link(PEER);
    assert_eq!((link.state, link.dialled), (LinkState::Up, false));
    let (mut answered, mut received) = (0, 0);
    for attacker in &attackers {
        let (to, from) = attacker.counters();
        answered += to.sent_bytes;
        received += from.delivered_bytes;
    }
    (entered, answered as f64 / received as f64)
}

/// 5,000 handshakes come from one port, from 5,000 ports, from one port that responds to Retry
/// packets, and from ten hosts that do.
/// Protocol rule T6: an unauthenticated peer gets almost nothing.
#[tokio::test(start_paused = true)]
async fn a_peer_gets_in_through_a_flood() {
    for (hosts, ports, validated) in [
        (1, 1, false),
        (1, 5_000, false),
        (1, 1, true),
        (10, 1, true),
    ] {
        let (entered, ratio) = attacked(hosts, ports, validated).await;
        let flood = format!("{hosts} hosts, {ports} ports, validated: {validated}");
        println!("{flood}: connected after {entered:?}, amplification {ratio:.3}");
        assert!(entered < SECOND, "{flood}: {entered:?}");
        assert!(ratio < 3.0, "{flood}: {ratio}");
        // The real factor is far below QUIC's limit, because nearly every attempt gets a Retry or
        // no response.
        assert!(ratio < 0.3, "{flood}: {ratio}");
    }
}

/// Below the soft limit, every handshake gets a full response. The amplification factor slightly
/// exceeds 3, because quinn does not truncate the last datagram as RFC 9000, section 8.1 would
/// require.
#[tokio::test(start_paused = true)]
async fn handshakes_below_the_soft_limit_get_a_full_response() {
    let spec = SimSpec::new(2, 0, ROUND_TRIP);
    let mut cluster = SimCluster::start_unlinked(spec).await;
    cluster.crash(PEER).await;
    let mut attackers = attackers(&cluster, 1, 1, false);
    attackers[0].flood(60, 20 * SECOND).await;
    attackers[0].wait(5 * SECOND).await;
    let (to, from) = attackers[0].counters();
    let ratio = to.sent_bytes as f64 / from.delivered_bytes as f64;
    println!("amplification {ratio:.3}");
    assert!(ratio < 4.0, "{ratio}");
    cluster.restart(PEER).await;
    timeout(SECOND, cluster.linked()).await.unwrap();
    sleep(MS).await;
}
