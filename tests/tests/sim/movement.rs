//! Whether and how quickly peers find a node that changes its address or has several.

use std::net::SocketAddr;

use quicraft_transport::internal::limits::RETRY_AFTER;
use quicraft_transport::{PeerAddress, TransportConfig};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// An address with no listener.
const DEAD: SocketAddr = address(200);

/// Returns the time allowed for finding a moved node. The old link must time out, then a dial to
/// the old address, and then the backoff must elapse.
fn found_within(config: &TransportConfig) -> Duration {
    config.idle_timeout + config.dial_limit + config.dial_backoff_max + 10 * ROUND_TRIP
}

/// Blocks connections initiated from `moved`, so that the other nodes have to find the new address
/// themselves.
fn hide(cluster: &SimCluster, moved: SocketAddr) {
    for node in cluster.nodes() {
        let here = cluster.address(node.id).ip();
        cluster.switch.guard(here, moved.ip(), HOLE);
    }
}

/// Waits until every other node has a link to the current incarnation of node `id`, and returns the
/// time taken.
async fn found(cluster: &SimCluster, id: u64) -> Duration {
    let start = Instant::now();
    let boot = cluster.node(id).transport.boot();
    for node in cluster.nodes().filter(|node| node.id != id) {
        let there = node.link_until(id, |link| {
            link.state == LinkState::Up && link.boot == Some(boot)
        });
        there.await;
        cluster.node(id).link_up(node.id).await;
        let link = node.link(id);
        assert_eq!((link.links, link.links_max), (1, 1), "{link:?}");
        assert_eq!(link.address, Some(cluster.address(id)));
    }
    start.elapsed()
}

/// Models a container that restarts at a new address under the same DNS name.
#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_elsewhere_is_found_by_its_name() {
    for id in [1, 3] {
        let spec = SimSpec {
            named: true,
            ..SimSpec::new(3, 0, ROUND_TRIP)
        };
        let mut cluster = SimCluster::start(spec).await;
        cluster.crash(id).await;
        hide(&cluster, address(13));
        let name = host_name(id);
        cluster.names.set(&name, vec![address(13)]);
        cluster.restart_at(id, address(13)).await;
        let took = found(&cluster, id).await;
        let limit = found_within(&cluster.spec.transport);
        assert!(took < limit, "node {id} after {took:?}");
    }
}

/// Two containers restart at each other's address, and their names follow three seconds later.
/// Protocol rule C2: each node dials itself until then, and looks the name up again soon.
#[tokio::test(start_paused = true)]
async fn nodes_that_swap_addresses_connect_soon_after_their_names_follow() {
    let spec = SimSpec {
        named: true,
        ..SimSpec::new(2, 0, ROUND_TRIP)
    };
    let mut cluster = SimCluster::start(spec).await;
    let moves = [(1, address(2)), (2, address(1))];
    for (id, _) in moves {
        cluster.crash(id).await;
    }
    for (id, to) in moves {
        cluster.restart_at(id, to).await;
    }
    sleep(3 * SECOND).await;
    for (id, to) in moves {
        let refusal = cluster.node(id).link(3 - id).last_refusal;
        assert_eq!(refusal.map(|it| it.reason), Some("SELF_ID"), "node {id}");
        let name = host_name(id);
        cluster.names.set(&name, vec![to]);
    }
    let took = found(&cluster, 1).await;
    assert_below(took, RETRY_AFTER + 10 * ROUND_TRIP);
}

/// An operator or a state machine updates the roster with the new address.
#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_elsewhere_is_found_by_the_roster() {
    for id in [1, 3] {
        let spec = SimSpec::new(3, 0, ROUND_TRIP);
        let mut cluster = SimCluster::start(spec).await;
        cluster.crash(id).await;
        hide(&cluster, address(13));
        cluster.restart_at(id, address(13)).await;
        cluster.advertise(id, vec![address(13).into()]);
        let took = found(&cluster, id).await;
        let limit = found_within(&cluster.spec.transport);
        assert!(took < limit, "node {id} after {took:?}");
    }
}

/// The peers need no update, because the moved node dials them. They first probe the links to its
/// previous incarnation, which takes a second on this short path.
/// Protocol rules A7, A11: the node is found through its own dial.
#[tokio::test(start_paused = true)]
async fn node_that_restarts_elsewhere_reconnects_by_dialling() {
    for id in [1, 3] {
        let spec = SimSpec::new(3, 0, ROUND_TRIP);
        let mut cluster = SimCluster::start(spec).await;
        cluster.crash(id).await;
        cluster.restart_at(id, address(13)).await;
        let took = found(&cluster, id).await;
        let probe = Duration::from_secs(1);
        let limit = probe + cluster.spec.transport.dial_grace + 10 * ROUND_TRIP;
        assert!(took < limit, "node {id} after {took:?}");
        for other in (1..=3).filter(|&other| other != id) {
            assert!(cluster.node(id).link(other).dialled, "it dialled {other}");
        }
    }
}

/// One dial tries every address, so a dead address only adds its timeout.
#[tokio::test(start_paused = true)]
async fn a_dead_first_address_costs_one_dial() {
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
    for (node, live) in [(1, address(1)), (2, address(2))] {
        spec.advertised.insert(node, vec![DEAD.into(), live.into()]);
    }
    let start = Instant::now();
    let cluster = SimCluster::start(spec).await;
    let took = start.elapsed();
    let config = &cluster.spec.transport;
    assert!(
        took >= config.dial_limit,
        "the dead one was tried: {took:?}"
    );
    assert_below(took, config.dial_limit + 10 * ROUND_TRIP);
    assert_eq!(cluster.node(1).link(2).address, Some(address(2)));
    assert_eq!(cluster.node(2).link(1).address, Some(address(1)));
}

#[tokio::test(start_paused = true)]
async fn ipv6_only_cluster_commits() {
    let spec = SimSpec {
        families: (1..=3).map(|node| (node, Families::V6)).collect(),
        ..SimSpec::new(3, 1, ROUND_TRIP)
    };
    let mut cluster = SimCluster::start(spec).await;
    cluster.commit(1, "over IPv6").await;
    assert_eq!(cluster.node(1).link(2).address, Some(address_v6(2)));
    cluster.crash(2).await;
    cluster.restart(2).await;
    cluster.linked().await;
    cluster.commit(1, "again").await;
}

/// A dual-stack node reaches every peer. An IPv4-only node and an IPv6-only node cannot connect,
/// and the mismatch is reported.
#[tokio::test(start_paused = true)]
async fn dual_stack_node_reaches_both_address_families() {
    let families = [(1, Families::V6), (2, Families::Both), (3, Families::V4)];
    let spec = SimSpec {
        families: families.into(),
        ..SimSpec::new(3, 0, ROUND_TRIP)
    };
    let cluster = SimCluster::start_unlinked(spec).await;
    let mut events = cluster.node(3).transport.events();
    for (one, two) in [(1, 2), (2, 3)] {
        cluster.node(one).link_up(two).await;
        cluster.node(two).link_up(one).await;
    }
    let mismatch = next_event(&mut events, |event| match event {
        Event::FamilyMismatch { peer } => Some(peer.get()),
        _ => None,
    });
    assert_eq!(mismatch.await, 1);
    for (from, to) in [(1, 3), (3, 1)] {
        assert_ne!(cluster.node(from).link(to).state, LinkState::Up);
    }
}

/// Dual-stack nodes fall back to the other address family if the first is unreachable.
#[tokio::test(start_paused = true)]
async fn the_second_family_is_tried_when_the_first_is_dead() {
    let spec = SimSpec {
        families: [(1, Families::Both), (2, Families::Both)].into(),
        advertised: (1..=2)
            .map(|node: u8| {
                let both = [address_v6(node), address(node)];
                (u64::from(node), both.map(PeerAddress::from).into())
            })
            .collect(),
        ..SimSpec::new(2, 0, ROUND_TRIP)
    };
    let cluster = SimCluster::start_unlinked(spec).await;
    cluster.switch.block(address_v6(1).ip(), address_v6(2).ip());
    let start = Instant::now();
    cluster.linked().await;
    let took = start.elapsed();
    let limit = cluster.spec.transport.dial_limit + 10 * ROUND_TRIP;
    assert_below(took, limit);
    let carried = cluster.switch.counters(host(1), host(2));
    assert!(carried.delivered > 0, "{carried:?}");
}

/// Starts two nodes that call each other, then abruptly changes the dialer's address.
async fn rebound(migration: bool) -> (SimCluster, Callers, u64) {
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP).echoing();
    spec.transport.migration = migration;
    let cluster = SimCluster::start(spec).await;
    let callers = Callers::start(&cluster, 20 * MS, Duration::from_secs(2));
    sleep(SECOND).await;
    let dialer = if cluster.node(1).link(2).dialled {
        1
    } else {
        2
    };
    cluster.rebind(dialer, address(11));
    (cluster, callers, dialer)
}

/// Protocol rule T4: connections migrate if the `migration` setting is enabled.
#[tokio::test(start_paused = true)]
async fn with_migration_a_new_address_of_the_dialer_keeps_the_link() {
    let (cluster, callers, dialer) = rebound(true).await;
    let acceptor = 3 - dialer;
    let before = cluster.node(dialer).link(acceptor).link_id;
    sleep(10 * SECOND).await;
    let calls = callers.finish().await;
    assert_eq!(calls.broken(&cluster), None);
    assert!(calls.all().len() > 2 * 500, "{}", calls.all().len());
    let failed = calls.failed();
    assert!(failed.is_empty(), "{failed:?}");
    for (node, peer) in [(dialer, acceptor), (acceptor, dialer)] {
        let link = cluster.node(node).link(peer);
        assert!(link.link_id.is_some() && link.link_id == before, "{link:?}");
        assert_eq!((link.links_total, link.links_max), (1, 1), "{link:?}");
    }
    let seen = cluster.node(acceptor).link(dialer).address;
    assert_eq!(seen, Some(address(11)), "the link uses the new address");
}

/// Protocol rule T4: connections do not migrate.
#[tokio::test(start_paused = true)]
async fn without_migration_the_link_is_replaced() {
    let (cluster, callers, dialer) = rebound(false).await;
    let acceptor = 3 - dialer;
    let start = Instant::now();
    let before = cluster.node(dialer).link(acceptor).link_id;
    for (node, peer) in [(dialer, acceptor), (acceptor, dialer)] {
        let replaced = cluster.node(node).link_until(peer, |link| {
            link.link_id.is_some() && link.link_id != before
        });
        replaced.await;
    }
    let took = start.elapsed();
    let config = &cluster.spec.transport;
    // The idle timer restarts with the first packet sent after the last one received.
    let limit = config.idle_timeout + config.keep_alive + found_within(config);
    assert_below(took, limit);
    sleep(5 * SECOND).await;
    let (there, back) = (
        cluster.node(dialer).link(acceptor),
        cluster.node(acceptor).link(dialer),
    );
    assert!(there.link_id.is_some() && there.link_id == back.link_id);
    assert_eq!((there.links_max, back.links_max), (1, 1));
    let calls = callers.finish().await;
    assert_eq!(calls.broken(&cluster), None);
    assert!(
        !calls.failed().is_empty(),
        "the address was dead for a while"
    );
    let last = calls.failed().last().map(|called| called.at - start);
    assert!(
        last <= Some(took),
        "no call fails on the new link: {last:?}"
    );
}

/// A process that is paused for less than the idle timeout keeps its link. After a longer pause, it
/// reconnects within a second and never has two links.
#[tokio::test(start_paused = true)]
async fn a_paused_node_has_its_link_within_a_second() {
    for (node, pause) in [(1, 2_000), (3, 2_000), (1, 10_000), (3, 10_000)] {
        let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP).echoing()).await;
        let before = cluster.node(node).link(2).link_id;
        let callers = Callers::start(&cluster, 50 * MS, SECOND);
        cluster.pause(node);
        sleep(pause * MS).await;
        cluster.resume(node);
        sleep(SECOND).await;
        for other in (1..=3).filter(|&other| other != node) {
            let (there, back) = (
                cluster.node(node).link(other),
                cluster.node(other).link(node),
            );
            for link in [&there, &back] {
                assert_eq!(link.state, LinkState::Up, "{node}, {pause} ms: {link:?}");
                assert_eq!((link.links, link.links_max), (1, 1), "{link:?}");
            }
            assert!(there.link_id.is_some() && there.link_id == back.link_id);
        }
        let kept = cluster.node(node).link(2).link_id == before;
        assert_eq!(kept, pause < 4_000, "{node}, {pause} ms");
        let calls = callers.finish().await;
        assert_eq!(calls.broken(&cluster), None);
    }
}

/// A NAT drops the mapping of a node that its peers cannot dial. The link times out at both ends,
/// and the node then dials from its new address.
#[tokio::test(start_paused = true)]
async fn node_reconnects_after_nat_rebinding() {
    for id in [1, 3] {
        let spec = SimSpec::new(3, 0, ROUND_TRIP);
        let cluster = SimCluster::start(spec).await;
        let before = [1, 2, 3].map(|other| cluster.node(other).link(id).link_id);
        let start = Instant::now();
        cluster.rebind(id, address(11));
        for other in (1..=3).filter(|&other| other != id) {
            let node = cluster.node(other);
            let again = node.link_until(id, |link| {
                link.link_id.is_some() && link.link_id != before[other as usize - 1]
            });
            again.await;
            cluster.node(id).link_up(other).await;
            let (there, back) = (node.link(id), cluster.node(id).link(other));
            assert_eq!(there.link_id, back.link_id);
            assert_eq!(there.address, Some(address(11)));
            assert_eq!((there.links_max, back.links_max), (1, 1));
        }
        let config = &cluster.spec.transport;
        let limit = config.keep_alive + found_within(config);
        assert!(start.elapsed() < limit, "node {id}: {:?}", start.elapsed());
    }
}

/// After a path failover, the application gives its node a new socket. The links are re-established
/// immediately instead of after an idle timeout, and no call on the new links fails.
#[tokio::test(start_paused = true)]
async fn rebinding_creates_new_links_immediately() {
    for (id, migration) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut spec = SimSpec::new(2, 0, ROUND_TRIP).echoing();
        spec.transport.migration = migration;
        let cluster = SimCluster::start(spec).await;
        let callers = Callers::start(&cluster, 10 * MS, Duration::from_secs(2));
        sleep(SECOND).await;
        let before = cluster.node(1).link(2).link_id;
        let start = Instant::now();
        let socket = cluster.switch.socket(address(11));
        let moved = cluster.node(id).transport.rebind_abstract(socket);
        moved.expect("a socket");
        for (node, peer) in [(1, 2), (2, 1)] {
            let again = cluster.node(node).link_until(peer, |link| {
                link.link_id.is_some() && link.link_id != before
            });
            again.await;
        }
        let took = start.elapsed();
        assert!(took <= 5 * ROUND_TRIP, "{id}, {migration}: {took:?}");
        let there = cluster.node(3 - id).link(id).address;
        assert_eq!(there, Some(address(11)), "{id}, {migration}");
        sleep(8 * SECOND).await;
        let calls = callers.finish().await;
        assert_eq!(calls.broken(&cluster), None);
        let last = calls.failed().last().map(|called| called.at - start);
        assert!(last <= Some(took), "{id}, {migration}: {last:?}");
        for (node, peer) in [(1, 2), (2, 1)] {
            let link = cluster.node(node).link(peer);
            let counted = (link.links, link.links_max, link.draining);
            assert_eq!(counted, (1, 1, 0), "{id}, {migration}: {link:?}");
        }
    }
}
