//! Two live processes with the same identity. The first keeps its links, and the second is refused.

use quicraft_transport::Incarnation;
use tempfile::TempDir;
use tokio::sync::broadcast::Receiver;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const CLONED: u64 = 2;
/// How long both processes run.
const TOGETHER: Duration = Duration::from_secs(60);
/// The maximum number of dials from the duplicate to one peer, or of probes from that peer to the
/// original, at one per second.
const ATTEMPTS_MAX: u64 = TOGETHER.as_secs() + 1;

/// Starts a duplicate of a running node at another address, with its epoch advanced by `starts`
/// starts.
fn clone(cluster: &SimCluster, directory: &TempDir, starts: u32) -> Transport {
    let mut incarnation = Incarnation::unordered();
    for _ in 0..starts {
        // The previous incarnation holds the directory lock.
        drop(incarnation);
        incarnation = Incarnation::persisted(directory.path()).expect("an incarnation");
    }
    let roster = Roster::closed();
    for node in 1..=3 {
        let entry = RosterEntry::new(node_id(node), vec![cluster.address(node).into()]);
        roster.insert(entry).unwrap();
    }
    Transport::builder(cluster.credentials(CLONED))
        .incarnation(incarnation)
        .config(cluster.spec.transport.clone())
        .roster(roster)
        .abstract_socket(cluster.switch.socket(address(22)), cluster.switch.runtime())
        .start()
        .unwrap()
}

/// Asserts that both ends emitted events for the refusals, and that no new link came up.
fn assert_refusals_reported(here: &mut Receiver<Event>, there: &mut Receiver<Event>) {
    let mut loud = 0;
    while let Ok(event) = here.try_recv() {
        assert!(!matches!(event, Event::LinkUp { .. }), "{event:?}");
        let cloned = matches!(event, Event::DuplicateNode { peer, .. } if peer.get() == CLONED);
        loud += u32::from(cloned);
    }
    assert!(loud > 0, "no DuplicateNode event");
    let mut told = 0_u64;
    while let Ok(event) = there.try_recv() {
        if let Event::RefusedByPeer { code, .. } = event {
            let expected = [CloseCode::DuplicateNode, CloseCode::Busy];
            assert!(expected.contains(&code), "{code}");
            told += 1;
        }
    }
    assert!((1..=2 * ATTEMPTS_MAX).contains(&told), "{told} refusals");
}

/// The duplicate has the same epoch, a higher one, or none. While both processes run, the original
/// keeps its links, serves all calls and is probed at most once a second, and both ends report the
/// refusals. Once the original is gone, the duplicate is admitted. If it has a directory, that
/// lacks the original's incarnation, so an operator has to let it in.
/// A7, A10: duplicates never alternate.
#[tokio::test(start_paused = true)]
async fn an_answering_incumbent_is_never_displaced() {
    for (persisted, starts) in [(true, 1), (true, 2), (false, 0)] {
        let spec = SimSpec {
            persisted,
            ..SimSpec::new(3, 0, ROUND_TRIP).echoing()
        };
        let mut cluster = SimCluster::start(spec).await;
        let first = cluster.node(CLONED).transport.boot();
        let callers = Callers::start(&cluster, 50 * MS, SECOND);
        let mut here = cluster.node(1).transport.events();
        let directory = TempDir::new().unwrap();
        let second = clone(&cluster, &directory, starts);
        let mut there = second.events();
        sleep(TOGETHER).await;

        let calls = callers.finish().await;
        assert!(calls.failed().is_empty(), "{:?}", calls.failed());
        assert_eq!(calls.broken(&cluster), None);
        assert_refusals_reported(&mut here, &mut there);
        for other in [1, 3] {
            let link = cluster.node(other).link(CLONED);
            assert_eq!((link.boot, link.links_total), (Some(first), 1), "{link:?}");
            assert_ne!(second.peer(node_id(other)).status().state, LinkState::Up);
            let probes = cluster.node(CLONED).link(other).probes;
            // An equal epoch identifies a duplicate without a probe.
            let expected = if starts == 1 { 0..=0 } else { 1..=ATTEMPTS_MAX };
            assert!(expected.contains(&probes), "{probes} probes by {other}");
        }

        cluster.crash(CLONED).await;
        let admitted = async {
            for other in [1, 3].into_iter().filter(|_| persisted) {
                while !matches!(
                    second.peer(node_id(other)).status().state,
                    LinkState::Parked(_)
                ) {
                    there.recv().await.unwrap();
                }
                let refusal = cluster.node(other).link(CLONED).last_refusal;
                assert_eq!(
                    refusal.map(|it| it.reason),
                    Some(CloseCode::StaleIncarnation.label())
                );
                cluster.node(other).transport.forget_peer(node_id(CLONED));
                second.unpark(node_id(other));
            }
            for other in [1, 3] {
                while second.peer(node_id(other)).status().state != LinkState::Up {
                    there.recv().await.unwrap();
                }
            }
        };
        // The original must first be silent for the duration of a probe, or for the idle timeout.
        let limit = cluster.spec.transport.idle_timeout + Duration::from_secs(5);
        let admitted = timeout(limit, admitted).await;
        admitted.expect("the remaining process is admitted");
        for other in [1, 3] {
            let up = cluster.node(other).link_until(CLONED, |link| {
                link.state == LinkState::Up && link.boot == Some(second.boot())
            });
            up.await;
            assert_eq!(cluster.node(other).link(CLONED).links_max, 1);
        }
    }
}
