//! Rolling upgrades under load, and what happens when an upgrade skips a release.

use std::sync::Mutex;

use openraft::errors::{ClientWriteError, RaftError};
use quicraft_transport::close::CloseClass;
use quicraft_transport::internal::frame::Versions;
use tokio::sync::broadcast::Receiver;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const GROUPS: u64 = 4;
/// The number of commands written to each group during one restart.
const WRITES: usize = 5;

/// Protocol version ranges: the previous version only, the currently supported range, and that range plus one.
const OLD: (u16, u16) = (Versions::SPOKEN.min(), Versions::SPOKEN.min());
const BOTH: (u16, u16) = (Versions::SPOKEN.min(), Versions::SPOKEN.max());
const NEW: (u16, u16) = (Versions::SPOKEN.min() + 1, Versions::SPOKEN.max() + 1);

fn range((min, max): (u16, u16)) -> Versions {
    Versions::new(min, max).unwrap()
}

/// A cluster, the protocol versions that each node supports, and the acknowledged commands of each
/// group.
struct Upgrade {
    cluster: SimCluster,
    speak: BTreeMap<u64, (u16, u16)>,
    acknowledged: BTreeMap<u64, Vec<String>>,
}

impl Upgrade {
    async fn of(nodes: u64, groups: u64) -> Self {
        let mut spec = SimSpec::new(nodes, groups, ROUND_TRIP);
        let speak: BTreeMap<_, _> = (1..=nodes).map(|node| (node, OLD)).collect();
        spec.versions = speak
            .iter()
            .map(|(&node, &versions)| (node, range(versions)))
            .collect();
        Self {
            cluster: SimCluster::start(spec).await,
            speak,
            acknowledged: BTreeMap::new(),
        }
    }

    /// Restarts `node` with another version range, while writing to all groups through the other
    /// nodes.
    async fn restart(&mut self, node: u64, versions: (u16, u16)) {
        self.speak.insert(node, versions);
        let running: Arc<Mutex<Running>> = Arc::default();
        for other in self.cluster.nodes().filter(|other| other.id != node) {
            add(&running, other);
        }
        let begun: usize = self.acknowledged.values().map(Vec::len).sum();
        let writers: Vec<_> = self
            .cluster
            .groups()
            .map(|group| write(group, begun, Arc::clone(&running)))
            .collect();
        let restarting = async {
            self.cluster.upgrade(node, range(versions)).await;
            add(&running, self.cluster.node(node));
        };
        let ((), written) = tokio::join!(restarting, join_all(writers));
        for (group, commands) in written {
            self.acknowledged.entry(group).or_default().extend(commands);
        }
        self.check(node).await;
    }

    /// Asserts that every pair has a link with its highest common version, and that every group has
    /// a leader.
    async fn check(&self, restarted: u64) {
        self.cluster.linked().await;
        self.cluster.led().await;
        for node in self.cluster.nodes() {
            for other in self.cluster.nodes().filter(|other| other.id != node.id) {
                let link = node.link(other.id);
                let (low, high) = self.speak[&other.id];
                let common = range(self.speak[&node.id]).common(low, high);
                assert!(common.is_some(), "the test skips no release");
                let pair = (node.id, other.id);
                assert_eq!(link.version, common, "{pair:?} after {restarted}");
                assert_eq!(node.peer(other.id).version(), common, "{pair:?}");
                assert_eq!(link.links, 1, "{pair:?} after {restarted}");
            }
        }
    }

    /// Asserts that every node has applied all acknowledged commands, in the same order.
    async fn all_is_kept(&self) {
        for (&group, commands) in &self.acknowledged {
            let mut first = None;
            for node in self.cluster.nodes() {
                let machine = &node.group(group).machine;
                let waiting = machine.wait_for(commands.len());
                within(waiting).await;
                let applied = machine.applied();
                let mut once: Vec<_> = applied.iter().map(|one| one.command.clone()).collect();
                // A command is duplicated if a stopping leader failed it but it was committed
                // anyway.
                once.dedup();
                assert_eq!(once, *commands, "group {group} on node {}", node.id);
                let first = first.get_or_insert_with(|| applied.clone());
                assert_eq!(*first, applied, "group {group} on node {}", node.id);
            }
        }
    }
}

/// The running members of each group.
type Running = BTreeMap<u64, Vec<RaftNode>>;

fn add(running: &Mutex<Running>, node: &SimNode) {
    let mut running = running.lock().unwrap();
    for (&group, hosted) in &node.groups {
        running.entry(group).or_default().push(hosted.clone());
    }
}

/// Writes to a group through whichever running node leads it, and returns the acknowledged
/// commands. A refused write is retried on the next node after a short delay.
async fn write(group: u64, begun: usize, running: Arc<Mutex<Running>>) -> (u64, Vec<String>) {
    let mut acknowledged = Vec::new();
    for number in 0..WRITES {
        let command = format!("{group}-{begun}-{number}");
        let written = async {
            for turn in 0.. {
                let node = {
                    let running = running.lock().unwrap();
                    let nodes = &running[&group];
                    nodes[turn % nodes.len()].clone()
                };
                match node.write(command.clone()).await {
                    Ok(_) => return,
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                        sleep(10 * MS).await;
                    }
                    Err(error) => panic!("group {group}: {error}"),
                }
            }
        };
        let written = timeout(LIMIT, written).await;
        assert!(written.is_ok(), "group {group} commits nothing");
        acknowledged.push(command);
        sleep(100 * MS).await;
    }
    (group, acknowledged)
}

/// Upgrades through two releases, with one rollback. Every pair always has a common version, and no
/// acknowledged write is lost.
/// Protocol rules V3, V4: each pair uses its highest common version.
#[tokio::test(start_paused = true)]
async fn nodes_are_upgraded_one_by_one_under_load() {
    let mut upgrade = Upgrade::of(3, GROUPS).await;
    upgrade.check(0).await;
    let steps = [
        (1, BOTH),
        (2, BOTH),
        // Roll one node back.
        (2, OLD),
        (2, BOTH),
        (3, BOTH),
        (3, NEW),
        (1, NEW),
        (2, NEW),
    ];
    for (node, versions) in steps {
        upgrade.restart(node, versions).await;
    }
    upgrade.all_is_kept().await;
}

/// The refusals that a node sent to, and received from, a peer with no common version.
#[derive(Debug, Default)]
struct Refusals {
    /// The code with which this node refused the peer, and the detail that it logged.
    own: Option<(CloseCode, String)>,
    /// The code with which the peer refused this node.
    by_peer: Option<(CloseCode, CloseClass)>,
    parked: Option<CloseCode>,
}

impl Refusals {
    /// Waits for all three events, in any order.
    async fn heard(events: &mut Receiver<Event>) -> Self {
        let mut heard = Self::default();
        let waiting = async {
            while heard.own.is_none() || heard.by_peer.is_none() || heard.parked.is_none() {
                match events.recv().await.unwrap() {
                    Event::Refused { code, detail, .. } => heard.own = Some((code, detail)),
                    Event::RefusedByPeer { code, class, .. } => heard.by_peer = Some((code, class)),
                    Event::Parked { code, .. } => heard.parked = Some(code),
                    _ => {}
                }
            }
        };
        if timeout(LIMIT, waiting).await.is_err() {
            panic!("some events are missing: {heard:?}");
        }
        heard
    }
}

/// Both ends refuse each other, report the code and a message, and stop dialling. Installing the
/// intermediate release fixes this immediately, because an accepted dial ends the other end's
/// backoff.
/// Protocol rules V3, V4: releases further apart have no version in common.
#[tokio::test(start_paused = true)]
async fn skipped_release_is_refused_until_the_intermediate_one_is_installed() {
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
    spec.versions = BTreeMap::from([(1, range(OLD)), (2, range(OLD))]);
    let mut cluster = SimCluster::start(spec).await;
    cluster.stop(2, LIMIT).await;
    let first = cluster.node(1).transport.events();
    cluster.spec.versions.insert(2, range(NEW));
    cluster.restart(2).await;
    let second = cluster.node(2).transport.events();
    let mismatch = CloseCode::VersionMismatch;
    for (mut events, words) in [
        (first, "the peer supports versions 10 to 11"),
        (
            second,
            "the peer runs an older Quicraft with protocol version 9",
        ),
    ] {
        let heard = Refusals::heard(&mut events).await;
        let (code, detail) = heard.own.unwrap();
        assert_eq!(code, mismatch);
        assert!(detail.starts_with(words), "{detail}");
        assert_eq!(heard.by_peer, Some((mismatch, CloseClass::Fatal)));
        assert_eq!(heard.parked, Some(mismatch));
    }
    for (node, peer) in [(1, 2), (2, 1)] {
        let link = cluster.node(node).link(peer);
        assert!(matches!(link.state, LinkState::Parked(_)), "{link:?}");
        let refusal = link.last_refusal.unwrap();
        assert_eq!((refusal.reason, link.version), ("VERSION_MISMATCH", None));
    }
    cluster.upgrade(2, range(BOTH)).await;
    let since = Instant::now();
    cluster.linked().await;
    let took = since.elapsed();
    assert_below(took, SECOND);
    for (node, peer) in [(1, 2), (2, 1)] {
        assert_eq!(cluster.node(node).link(peer).version, Some(OLD.1));
    }
}

/// Protocol rules A9, A13: node 1 has a link to node 2 when it begins to require a later version.
#[tokio::test(start_paused = true)]
async fn peer_below_the_required_version_loses_its_link_until_it_is_upgraded() {
    let required = Versions::SPOKEN.max();
    let older = range((Versions::SPOKEN.min(), required - 1));
    let mut spec = SimSpec::new(3, 0, ROUND_TRIP);
    spec.versions.insert(2, older);
    let mut cluster = SimCluster::start(spec).await;
    let mut events = cluster.node(2).transport.events();
    // Neither a version that node 1 lacks nor a later, lower one changes the requirement.
    for version in [required + 1, required - 1] {
        cluster.node(1).transport.require_version(version);
    }
    let code = next_event(&mut events, |event| match event {
        Event::LinkDown { code, .. } => Some(*code),
        _ => None,
    });
    assert_eq!(code.await, Some(CloseCode::VersionMismatch));

    // Node 1 dials again by itself. After its restart, node 2 dials a node that cannot dial it.
    for is_dialer in [false, true] {
        if is_dialer {
            cluster.stop(2, SECOND).await;
            let roster = cluster.node(1).transport.roster();
            let entry = quicraft_transport::RosterEntry::new(node_id(2), Vec::new());
            roster.insert(entry).unwrap();
            cluster.host(2).bound = address_of(9);
            cluster.restart(2).await;
        }
        until!(cluster.node(2).link(1).last_refusal.is_some());
        for (node, peer) in [(1, 2), (2, 1)] {
            let link = cluster.node(node).link(peer);
            assert_ne!(link.state, LinkState::Up);
            let refusal = link.last_refusal.unwrap();
            assert_eq!(refusal.reason, "VERSION_MISMATCH");
            assert_eq!(refusal.by_peer, node == 2);
        }
    }
    assert_eq!(cluster.node(1).link(3).state, LinkState::Up);

    cluster.upgrade(2, Versions::SPOKEN).await;
    cluster.node(1).link_up(2).await;
}
