//! Handshake slots for unauthenticated peers, tested on the real quinn at each limit and one past
//! it: address validation, the reserve for known peers, and which attempts are refused or ignored.

use std::cell::Cell;
use std::net::SocketAddr;

use quicraft_transport::internal::limits::{
    HANDSHAKE_LIMIT, HANDSHAKES_HARD_MAX, HANDSHAKES_PER_SOURCE_MAX, HANDSHAKES_RESERVED,
    HANDSHAKES_SOFT_MAX, HELLOS_PENDING_MAX, HELLOS_PER_NODE_MAX,
};
use quinn::{Connection, ConnectionError};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// The other nodes in node 1's roster. None of them is running.
const PEERS: std::ops::RangeInclusive<u64> = 2..=6;
/// Node 1 alone, with the attackers that hold half-open handshakes to it.
struct Node {
    cluster: SimCluster,
    attackers: Vec<Attacker>,
    /// The time at which the first of those handshakes started.
    start: Instant,
    /// The source port for the next connection attempt.
    port: Cell<u16>,
}

impl Node {
    async fn new() -> Self {
        Self::of(|_| {}).await
    }

    async fn of(change: impl FnOnce(&mut SimSpec)) -> Self {
        let mut spec = SimSpec::new(*PEERS.end(), 0, ROUND_TRIP);
        change(&mut spec);
        let mut cluster = SimCluster::start_unlinked(spec).await;
        for peer in PEERS {
            cluster.crash(peer).await;
        }
        Self {
            cluster,
            attackers: Vec::new(),
            start: Instant::now(),
            port: Cell::new(1_000),
        }
    }

    /// Starts `count` handshakes from host `number`. A peer's host number equals its node ID.
    async fn attack(&mut self, number: u8, count: usize, validated: bool) {
        let from = SocketAddr::new(host(number), if validated { 98 } else { 97 });
        let credentials = self.cluster.credentials(2);
        let switch = &self.cluster.switch;
        let mut attacker = Attacker::new(switch, &[from], address(1), &credentials, validated);
        attacker.begin(count);
        attacker.wait(4 * ROUND_TRIP).await;
        self.attackers.push(attacker);
    }

    /// Fills exactly `count` slots with validated handshakes from host `number`.
    async fn fill(&mut self, number: u8, count: usize) {
        self.attack(number, count, true).await;
        let attacker = self.attackers.last_mut().expect("it was just added");
        // The connection ID in a Retry has only 24 random bits, and quinn drops a handshake whose ID
        // is already in use. A real client would dial again.
        if attacker.accepted() < count {
            attacker.begin(count - attacker.accepted());
            attacker.wait(4 * ROUND_TRIP).await;
        }
        assert_eq!(attacker.accepted(), count, "handshakes of host {number}");
    }

    /// Fills all slots up to the soft limit from an unvalidated address.
    async fn fill_to_soft_limit(&mut self) {
        self.attack(200, HANDSHAKES_SOFT_MAX, false).await;
    }

    /// Fills `count` slots from validated unknown addresses, using as many hosts as necessary.
    async fn strangers(&mut self, count: usize) {
        let mut left = count;
        for number in 100.. {
            let of_source = left.min(HANDSHAKES_PER_SOURCE_MAX);
            if of_source == 0 {
                return;
            }
            self.fill(number, of_source).await;
            left -= of_source;
        }
    }

    /// Attempts one more handshake from host `number`. Returns the time that TLS took or the error,
    /// or `None` if there is no response within three round trips.
    async fn one_more(&self, number: u8) -> Option<Result<Duration, ConnectionError>> {
        let port = self.port.get();
        self.port.set(port + 1);
        let from = SocketAddr::new(host(number), port);
        let credentials = self.cluster.credentials(2);
        let stranger = Stranger::new(&self.cluster.switch, from, &credentials);
        let start = Instant::now();
        let connected = timeout(3 * ROUND_TRIP, stranger.connect(address(1))).await;
        let took = start.elapsed();
        // If the handshake succeeded, wait for the node to notice and free the slot.
        sleep(ROUND_TRIP).await;
        connected.ok().map(|connected| connected.map(|_| took))
    }

    /// Returns how long quinn keeps a failed connection: three probe timeouts.
    fn remembered(&self) -> Duration {
        3 * (3 * self.cluster.spec.transport.initial_rtt + 25 * MS)
    }
}

const DIRECT: Duration = ROUND_TRIP;
/// A Retry adds one round trip.
const RETRIED: Duration = Duration::from_millis(20);
const STRANGER: u8 = 99;
const STRANGERS: usize = HANDSHAKES_HARD_MAX - HANDSHAKES_RESERVED;

async fn expect(node: &Node, number: u8, expected: Option<Duration>, case: &str) {
    let became = node.one_more(number).await;
    let became = became.map(|became| became.expect(case));
    assert_eq!(became, expected, "{case}");
}

/// Protocol rule T6: which peers must validate their address first.
#[tokio::test(start_paused = true)]
async fn address_validation_is_required_past_the_soft_limit() {
    for (pending, expected) in [
        (0, DIRECT),
        (HANDSHAKES_SOFT_MAX - 1, DIRECT),
        (HANDSHAKES_SOFT_MAX, RETRIED),
        (10 * HANDSHAKES_SOFT_MAX, RETRIED),
    ] {
        let mut node = Node::new().await;
        node.attack(200, pending, false).await;
        let case = format!("{pending} pending");
        // A known peer's address can be spoofed, so it gets no exemption.
        for number in [STRANGER, 2] {
            expect(&node, number, Some(expected), &case).await;
        }
    }
}

/// Protocol rule T6: which peers may use the reserve, and which get no response.
#[tokio::test(start_paused = true)]
async fn the_reserve_is_kept_for_known_peers() {
    let validated = STRANGERS - HANDSHAKES_SOFT_MAX;
    for (pending, stranger) in [(validated - 1, Some(RETRIED)), (validated, None)] {
        let mut node = Node::new().await;
        node.fill_to_soft_limit().await;
        node.strangers(pending).await;
        let case = format!("{pending} validated strangers");
        expect(&node, STRANGER, stranger, &case).await;
        // Any number of attempts that spoof the peer's address leave the reserve untouched.
        node.attack(2, 1_000, false).await;
        expect(&node, 2, Some(RETRIED), &case).await;
    }
    // Known peers can fill the reserve themselves, which exhausts all slots.
    for (reserved, expected) in [
        (HANDSHAKES_RESERVED - 1, Some(RETRIED)),
        (HANDSHAKES_RESERVED, None),
    ] {
        let mut node = Node::new().await;
        node.fill_to_soft_limit().await;
        node.strangers(validated).await;
        let half = HANDSHAKES_RESERVED / 2;
        node.fill(3, half).await;
        node.fill(4, reserved - half).await;
        let case = format!("{reserved} of the reserve");
        expect(&node, 2, expected, &case).await;
    }
}

/// A peer is known at its roster address, at the addresses that its name resolves to, and at any
/// other address that it connected from, for as long as it is in the roster.
/// Protocol rule T6: the definition of a known peer.
#[tokio::test(start_paused = true)]
async fn peer_is_known_at_listed_and_observed_addresses() {
    const ELSEWHERE: u8 = 50;
    for named in [false, true] {
        let mut node = Node::of(|spec| spec.named = named).await;
        // Node 1 cannot reach node 2 at its listed address, so node 2 dials.
        let cluster = &mut node.cluster;
        cluster.restart_at(2, address(ELSEWHERE)).await;
        cluster.linked().await;
        cluster.crash(2).await;
        node.start = Instant::now();
        node.fill_to_soft_limit().await;
        node.strangers(STRANGERS - HANDSHAKES_SOFT_MAX).await;
        for (number, expected) in [
            (STRANGER, None),
            (2, Some(RETRIED)),
            (3, Some(RETRIED)),
            (ELSEWHERE, Some(RETRIED)),
        ] {
            let case = format!("{number}, named: {named}");
            expect(&node, number, expected, &case).await;
        }
        for peer in [2, 3] {
            let peer = node_id(peer);
            node.cluster.node(1).transport.roster().remove(peer);
        }
        // Let the task that watches the roster process the change.
        sleep(MS).await;
        for number in [2, 3, ELSEWHERE] {
            expect(&node, number, None, "the peer was removed").await;
        }
        expect(&node, 4, Some(RETRIED), "the peer was not removed").await;
    }
}

/// Protocol rule T6: the per-source limit applies to both unknown addresses and known peers.
#[tokio::test(start_paused = true)]
async fn handshakes_are_limited_per_source() {
    for (number, neighbour) in [(STRANGER, 98), (2, 3)] {
        for (pending, refused) in [
            (HANDSHAKES_PER_SOURCE_MAX - 1, false),
            (HANDSHAKES_PER_SOURCE_MAX, true),
            (1_000, true),
        ] {
            let mut node = Node::new().await;
            node.fill_to_soft_limit().await;
            match pending <= HANDSHAKES_PER_SOURCE_MAX {
                true => node.fill(number, pending).await,
                false => node.attack(number, pending, true).await,
            }
            let case = format!("{pending} of {number}");
            let became = node.one_more(number).await;
            let became = became.unwrap_or_else(|| panic!("{case}: no response"));
            match became {
                Ok(took) => assert!(!refused && took == RETRIED, "{case}: {took:?}"),
                Err(ConnectionError::ConnectionClosed(close)) => {
                    let code = quinn_proto::TransportErrorCode::CONNECTION_REFUSED;
                    assert!(refused && close.error_code == code, "{case}: {close}");
                }
                Err(other) => panic!("{case}: {other}"),
            }
            // Other sources are unaffected.
            expect(&node, neighbour, Some(RETRIED), &case).await;
        }
    }
}

/// A slot is freed once its handshake has failed and quinn has discarded the connection.
/// Protocol rule T6: the TLS handshake has a timeout.
#[tokio::test(start_paused = true)]
async fn slot_is_freed_after_the_handshake_timeout() {
    let mut node = Node::new().await;
    node.fill_to_soft_limit().await;
    let back = HANDSHAKE_LIMIT + node.remembered() + ROUND_TRIP / 2;
    sleep(node.start + back - 10 * MS - Instant::now()).await;
    expect(&node, STRANGER, Some(RETRIED), "before").await;
    sleep(node.start + back + 10 * MS - Instant::now()).await;
    expect(&node, STRANGER, Some(DIRECT), "after").await;
}

/// Opens `count` connections as node `id` that complete TLS but send no `Hello`.
async fn without_hello(node: &Node, id: u64, count: usize) -> Vec<Connection> {
    let number = u8::try_from(100 + id).expect("few nodes");
    let credentials = node.cluster.credentials(id);
    let port = node.port.get();
    node.port.set(port + 1);
    let from = SocketAddr::new(host(number), port);
    let stranger = Stranger::new(&node.cluster.switch, from, &credentials);
    let connects = (0..count).map(|_| stranger.connect(address(1)));
    let connected = futures_util::future::join_all(connects).await;
    // Wait for the node to free their handshake slots before other connections need them.
    sleep(ROUND_TRIP).await;
    connected
        .into_iter()
        .map(|connection| connection.expect("TLS is done"))
        .collect()
}

async fn overloaded(connections: &[Connection]) {
    for connection in connections {
        let code = CloseCode::from_wire(Stranger::closed(connection).await);
        assert_eq!(code, Some(CloseCode::Overloaded));
    }
}

/// The number of connections that have not yet sent a `Hello` is limited per node and in total.
/// Protocol rule T6: limits before authentication.
#[tokio::test(start_paused = true)]
async fn pending_hellos_are_bounded() {
    let nodes = (HELLOS_PENDING_MAX / HELLOS_PER_NODE_MAX) as u64;
    assert_eq!(HELLOS_PENDING_MAX % HELLOS_PER_NODE_MAX, 0);
    let node = Node::new().await;
    let mut all = Vec::new();
    for id in 2..2 + nodes {
        all.extend(without_hello(&node, id, HELLOS_PER_NODE_MAX).await);
        if id == 2 {
            overloaded(&without_hello(&node, id, 1).await).await;
        }
    }
    overloaded(&without_hello(&node, 2 + nodes, 1).await).await;
    for connection in &all {
        let code = CloseCode::from_wire(Stranger::closed(connection).await);
        assert_eq!(code, Some(CloseCode::HelloTimeout));
    }
}
