//! Either end may dial. Reachability in one direction is enough, and simultaneous dials produce one
//! link.

use quicraft_transport::internal::limits::DRAIN_LIMIT;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const PAIRS: [(u64, u64); 3] = [(1, 2), (1, 3), (2, 3)];

/// Asserts that both ends of a pair agree on the link and never had two at the same time.
fn assert_one_link(cluster: &SimCluster, one: u64, two: u64, when: &str) {
    let (there, back) = (cluster.node(one).link(two), cluster.node(two).link(one));
    for link in [&there, &back] {
        let counted = (link.links, link.links_max, link.draining);
        assert_eq!(counted, (1, 1, 0), "{when}: {link:?}");
    }
    assert!(there.link_id.is_some(), "{when}: {there:?}");
    assert_eq!(there.link_id, back.link_id, "{when}");
    assert_ne!(there.dialled, back.dialled, "{when}");
}

/// Commits with each node as leader in turn, so that every link carries appends and votes in both
/// directions.
async fn lead_in_turn(cluster: &SimCluster) {
    for next in 1..=3 {
        let leader = cluster.leader(1).await;
        if leader.id != next {
            let raft = &leader.group(1).raft;
            let moved = raft.trigger().transfer_leader(next).await;
            moved.expect("the Raft runs");
            cluster.node(next).group(1).lease(LIMIT).await;
        }
        cluster.commit(1, "written").await;
    }
}

/// Firewalls let only the node with the larger ID connect. Raft still works at startup, after the
/// links are lost, and after crashes.
/// Protocol rule A11: either end may dial.
#[tokio::test(start_paused = true)]
async fn raft_works_where_only_the_larger_id_can_open() {
    let spec = SimSpec {
        guarded: PAIRS.map(|(smaller, larger)| (larger, smaller)).into(),
        ..SimSpec::new(3, 2, ROUND_TRIP)
    };
    let mut cluster = SimCluster::start(spec).await;
    lead_in_turn(&cluster).await;
    for (smaller, larger) in PAIRS {
        assert_one_link(&cluster, smaller, larger, "at the start");
        let refused = cluster
            .switch
            .counters(cluster.ip(smaller), cluster.ip(larger));
        assert!(refused.dropped.guarded > 0, "{refused:?}");
    }

    // Break the links while all nodes keep running.
    for (one, two) in PAIRS {
        cluster.cut(one, two);
    }
    for (one, two) in PAIRS {
        for (node, peer) in [(one, two), (two, one)] {
            let down = cluster.node(node).link_down(peer);
            down.await;
        }
    }
    cluster.heal();
    let start = Instant::now();
    cluster.linked().await;
    let took = start.elapsed();
    let config = &cluster.spec.transport;
    let limit = config.dial_limit + config.dial_backoff_max + 10 * ROUND_TRIP;
    assert_below(took, limit);
    lead_in_turn(&cluster).await;

    for id in [1, 3] {
        cluster.crash(id).await;
        cluster.restart(id).await;
        cluster.linked().await;
        lead_in_turn(&cluster).await;
    }
    for (one, two) in PAIRS {
        assert_one_link(&cluster, one, two, "after the crashes");
    }
}

/// If both ends are behind firewalls, both must dial: each dial opens its own firewall for the
/// other.
#[tokio::test(start_paused = true)]
async fn two_firewalls_open_for_each_other() {
    let spec = SimSpec {
        guarded: vec![(1, 2), (2, 1)],
        ..SimSpec::new(2, 0, ROUND_TRIP)
    };
    let start = Instant::now();
    let cluster = SimCluster::start(spec).await;
    let config = &cluster.spec.transport;
    let limit = config.dial_grace + config.dial_limit + 10 * ROUND_TRIP;
    assert_below(start.elapsed(), limit);
    assert_one_link(&cluster, 1, 2, "at the start");
}

/// Both ends dial at the same instant and immediately start making calls. No packets are lost, so
/// no call may fail, whichever dial wins and however asymmetric the path is.
/// Protocol rules H6, A6, A8, A11: simultaneous dials.
#[tokio::test(start_paused = true)]
async fn simultaneous_dials_make_one_link_and_fail_no_call() {
    let crossing = (0..=40).step_by(5).map(|ms| (20, ms, 0));
    // The last case has a grace period, during which calls from the larger ID wait for the other
    // end's dial.
    for (there, back, grace) in crossing.chain([(10, 10, 250)]) {
        let mut spec = SimSpec::new(2, 0, ROUND_TRIP).echoing();
        spec.transport.dial_grace = grace * MS;
        let cluster = SimCluster::start_unlinked(spec).await;
        let delayed = |ms| Conditions::delayed(ms * MS);
        cluster.switch.set_path(host(1), host(2), delayed(there));
        cluster.switch.set_path(host(2), host(1), delayed(back));
        let callers = Callers::start(&cluster, 3 * MS, LIMIT);
        sleep(SECOND).await;
        let calls = callers.finish().await;
        let when = format!("{there} and {back} ms");
        let (failed, broken) = (calls.failed(), calls.broken(&cluster));
        assert!(failed.is_empty(), "{when}: {failed:?}");
        assert_eq!(broken, None, "{when}");
        assert!(calls.all().len() > 600, "{when}: {}", calls.all().len());
        // The losing connection, if any, has nothing to drain.
        assert_one_link(&cluster, 1, 2, &when);
    }
}

/// One end closes the link and the close is lost. The half-open connection must not block a new
/// one, whichever end closed.
/// Protocol rule A6: a half-open connection loses.
#[tokio::test(start_paused = true)]
async fn a_stranded_close_does_not_block_the_next_link() {
    for (closing, deaf) in [(1, 2), (2, 1)] {
        let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
        let before = cluster.node(closing).link(deaf).link_id;
        cluster.switch.silence(cluster.ip(closing));
        let peer = cluster.node(closing).peer(deaf).id();
        assert!(cluster.node(closing).transport.suspend_peer(peer));
        let closed = cluster.node(closing).link_down(deaf);
        closed.await;
        sleep(100 * MS).await;
        assert_eq!(cluster.node(deaf).link(closing).state, LinkState::Up);
        cluster.heal();
        assert!(cluster.node(closing).transport.resume_peer(peer));

        let start = Instant::now();
        let again = async {
            for (node, other) in [(closing, deaf), (deaf, closing)] {
                let new = cluster.node(node).link_until(other, |link| {
                    link.state == LinkState::Up && link.link_id != before
                });
                new.await;
            }
        };
        let again = timeout(LIMIT, again).await;
        again.expect("a new link");
        // The only delay is the dial grace period of the larger ID.
        let limit = cluster.spec.transport.dial_grace + 10 * ROUND_TRIP;
        let took = start.elapsed();
        assert!(took < limit, "{closing} closed: {took:?}");
        // The end that missed the close may drain the half-open connection for up to `DRAIN_LIMIT`.
        sleep(DRAIN_LIMIT).await;
        assert_one_link(&cluster, 1, 2, "after the drain");
    }
}

/// Suspending and resuming a peer costs one handshake, although resuming changes several pieces of
/// state. Only the suspending end dials, so the dials cannot cross.
#[tokio::test(start_paused = true)]
async fn a_resumed_peer_is_dialled_once() {
    for (suspending, suspended) in [(1, 2), (2, 1)] {
        let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
        spec.advertised.insert(suspending, Vec::new());
        let cluster = SimCluster::start(spec).await;
        let peer = cluster.node(suspending).peer(suspended).id();
        let node = cluster.node(suspending);
        let waiting = RosterEntry::new(node.transport.node_id(), Vec::new()).by_need();
        let roster = cluster.node(suspended).transport.roster();
        roster.insert(waiting).expect("there is room");
        assert!(node.transport.suspend_peer(peer));
        node.link_down(suspended).await;
        sleep(SECOND).await;
        assert!(node.transport.resume_peer(peer));
        cluster.linked().await;
        sleep(10 * SECOND).await;
        for (node, peer) in [(1, 2), (2, 1)] {
            let link = cluster.node(node).link(peer);
            assert_eq!(
                link.links_total, 2,
                "{suspending} suspends, at {node}: {link:?}"
            );
        }
    }
}

/// If packets flow in only one direction, no link comes up, not even briefly. Dials back off, and
/// the link returns soon after the path is repaired.
#[tokio::test(start_paused = true)]
async fn one_way_path_makes_no_link() {
    const LASTS: Duration = Duration::from_secs(60);
    for (from, to) in [(1, 2), (2, 1)] {
        let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
        cluster.cut_one_way(from, to);
        for (node, peer) in [(1, 2), (2, 1)] {
            let down = cluster.node(node).link_down(peer);
            down.await;
        }
        sleep(LASTS).await;
        for (node, peer) in [(1, 2), (2, 1)] {
            let link = cluster.node(node).link(peer);
            assert_eq!((link.links_total, link.links), (1, 0), "{link:?}");
            // Each dial waits a second for a response, then backs off for at least half of the
            // maximum delay. The first few delays are shorter.
            assert!(link.handshakes < 60, "{from} to {to}: {link:?}");
        }
        cluster.heal();
        let start = Instant::now();
        cluster.linked().await;
        let config = &cluster.spec.transport;
        let limit = config.dial_limit + config.dial_backoff_max + 10 * ROUND_TRIP;
        assert_below(start.elapsed(), limit);
        sleep(DRAIN_LIMIT).await;
        assert_one_link(&cluster, 1, 2, "after the heal");
    }
}

/// After a graceful shutdown, a restarted node has its links as soon as it can dial. Peers do not
/// have to wait for state left by its previous incarnation.
#[tokio::test(start_paused = true)]
async fn node_reconnects_immediately_after_a_graceful_restart() {
    for id in [1, 2, 3] {
        for away in [0, 20, 1_000, 20_000] {
            let mut cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
            let report = cluster.stop(id, Duration::from_secs(2)).await;
            assert!(report.tasks_ended, "{report:?}");
            sleep(away * MS).await;
            cluster.restart(id).await;
            let start = Instant::now();
            cluster.linked().await;
            let limit = cluster.spec.transport.dial_grace + 5 * ROUND_TRIP;
            let took = start.elapsed();
            assert!(took < limit, "node {id}, away for {away} ms: {took:?}");
            sleep(DRAIN_LIMIT).await;
            for (one, two) in PAIRS {
                assert_one_link(&cluster, one, two, "after the restart");
            }
        }
    }
}
