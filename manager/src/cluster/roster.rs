//! Keeps the transport's roster in sync with the applied state of the meta group. Until that state
//! is up to date, the roster also holds the configured members as seeds.
//!
//! A restarting node replays the history of the meta group, and an old member list could lock out
//! the peers that can bring the node up to date. Nodes are therefore only added to the roster,
//! never removed, until this node has caught up. A new node has caught up once it has applied its
//! own registration, and a restarted node once it has applied its last stored entry.
//!
//! A node that has no link to the leader of the meta group asks its known peers for the list of
//! admitted nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quicraft_transport::{LinkState, NodeId, RosterEntry};
use tokio::time::{MissedTickBehavior, interval};

use super::own_address::FormerAddresses;
use super::{Cluster, MetaGroup};
use crate::control::wire::{Neighbours, method};
use crate::meta::{MetaState, NodeRecord, NodeStanding};

/// An update to the transport's roster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Admit {
    /// The node is admitted, at the addresses in its record.
    In(NodeRecord),
    /// The node was removed from the cluster. Every connection attempt from it is refused with that
    /// reason.
    Removed(u64),
    /// The node is in the roster but not in the cluster.
    Unknown(u64),
}

/// Returns the updates that make the roster match `state`. `known` lists the nodes that are in the
/// roster now.
///
/// If `current` is `false`, the state may be stale and the updates only add nodes. The peers that a
/// stale state would drop may be the only peers that have a newer state.
fn admissions(state: &MetaState, me: u64, known: &[u64], current: bool) -> Vec<Admit> {
    let nodes = state.nodes.values().filter(|it| it.record.node != me);
    let listed = nodes.filter_map(|entry| match entry.standing {
        NodeStanding::Joining | NodeStanding::Member | NodeStanding::Leaving => {
            Some(Admit::In(entry.record.clone()))
        }
        NodeStanding::Removed => current.then_some(Admit::Removed(entry.record.node)),
    });
    let others = known.iter().copied().filter(|&node| current && node != me);
    let unknown = others.filter(|node| !state.nodes.contains_key(node));
    listed.chain(unknown.map(Admit::Unknown)).collect()
}

/// The source of a node's address.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// The address is known to be current. It comes from this node's configuration, or from an
    /// address change that this node applied while its meta state was up to date.
    Current,
    /// The address is from a stored state, and may be older than this node's configuration.
    Stored,
}

/// The parts of the meta state that have already been applied to the roster.
#[derive(Debug, Default)]
struct Applied {
    /// The nodes that have been removed from the roster.
    removed: BTreeSet<u64>,
    /// The addresses of each node, or `None` while the meta state may be stale.
    addresses: Option<BTreeMap<u64, Vec<String>>>,
}

impl Applied {
    /// Returns the nodes whose addresses have changed since the last call. Changes that are
    /// replayed while the node is catching up are ignored, because they happened before this node
    /// started.
    fn moved(&mut self, state: &MetaState, current: bool) -> BTreeSet<u64> {
        let nodes = state.nodes.iter();
        let now: BTreeMap<_, _> = nodes
            .map(|(&node, entry)| (node, entry.record.addresses.clone()))
            .collect();
        let before = self.addresses.take().unwrap_or_default();
        let moved = now
            .iter()
            .filter(|(node, now)| before.get(node).is_some_and(|before| before != *now));
        let moved = moved.map(|(&node, _)| node).collect();
        self.addresses = current.then_some(now);
        moved
    }
}

/// Keeps the transport's roster in sync with the meta state.
pub(crate) struct RosterSync {
    cluster: Arc<Cluster>,
    pub(super) former: FormerAddresses,
    /// Whether this node has applied the meta group's log at least up to its own admission to the
    /// cluster. Until then, the local meta state may be missing some nodes.
    current: AtomicBool,
}

impl RosterSync {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            former: FormerAddresses::open(cluster.transport()),
            current: AtomicBool::new(false),
            cluster,
        }
    }

    /// Updates the roster from the meta state until the cluster stops.
    ///
    /// A node that was offline, or that was configured with only some members, may not know the
    /// current leader and would refuse the leader's connection. A node that has no link to a leader
    /// therefore asks its known peers for the list of nodes.
    pub(super) async fn run(self: Arc<Self>, group: Arc<dyn MetaGroup>, mut floor: u64) {
        let mut changes = self.cluster.meta.changes();
        let mut applied = Applied::default();
        let mut current = false;
        let mut asks = interval(self.cluster.config().ask_timeout);
        asks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            if state.uid != 0 {
                self.adopt_uid(state.uid);
                self.admit(&state, current, &mut applied);
            }
            self.current
                .store(current && state.uid != 0, Ordering::Release);
            drop(state);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return; },
                () = group.applied(floor), if !current => current = true,
                _ = asks.tick() => if let Some(newer) = self.ask_neighbours(&*group).await {
                    (floor, current) = (newer, false);
                },
            }
        }
    }

    /// Returns the lowest release number that any admitted node runs. Returns `None` while the
    /// local meta state may be missing some nodes.
    pub(crate) fn lowest_release(&self) -> Option<u64> {
        if !self.is_current() {
            return None;
        }
        let state = self.cluster.meta.state();
        let nodes = state.admitted().map(|entry| entry.record.node);
        let nodes = nodes.filter_map(|node| NodeId::new(node).ok());
        self.cluster.transport().lowest_release_of(nodes)
    }

    /// Returns the admitted nodes in the local meta state, as the response to a peer that asks for
    /// the node list. Returns `None` if the meta group is not running on this node.
    pub(crate) fn neighbours(&self) -> Option<Neighbours> {
        let group = self.cluster.group()?;
        // Read the state before the index, so that the index covers everything in the state.
        let state = self.cluster.meta.state();
        let nodes = state.admitted().map(|entry| entry.record.clone());
        Some(Neighbours {
            nodes: nodes.collect(),
            floor: applied_index(&**group),
        })
    }

    /// Asks the known peers for their node lists, unless this node can reach the leader of the meta
    /// group.
    ///
    /// If a peer has a newer meta state, adds that peer's nodes to the roster and returns the log
    /// index that this node must apply to catch up.
    async fn ask_neighbours(&self, group: &dyn MetaGroup) -> Option<u64> {
        let cluster = &self.cluster;
        if group.leader().is_some_and(|leader| self.reaches(leader)) {
            return None;
        }
        let peers = cluster.transport().roster().members().into_iter();
        let asked = peers.map(NodeId::get);
        let responses =
            cluster.ask_all::<Neighbours>(asked, method::NEIGHBOURS, &(), cluster.ask_deadline());
        let responses = responses.await.into_values().flatten();
        let newest = responses.max_by_key(|response| response.floor)?;
        if newest.floor <= applied_index(group) {
            return None;
        }
        for record in newest.nodes.iter().filter(|it| it.node != cluster.me()) {
            self.insert(record, Source::Stored);
        }
        Some(newest.floor)
    }

    fn is_current(&self) -> bool {
        self.current.load(Ordering::Acquire)
    }

    fn reaches(&self, node: u64) -> bool {
        let up = |id| self.cluster.transport().peer(id).status().state == LinkState::Up;
        node == self.cluster.me() || NodeId::new(node).is_ok_and(up)
    }

    /// Adds the configured members to the roster, so that this node accepts and dials them before
    /// it has a meta state.
    pub(super) fn seed(&self) {
        let cluster = &self.cluster;
        for member in &cluster.spec.members {
            let known = NodeId::new(member.node).map(|id| cluster.transport().roster().get(id));
            if member.node == cluster.me() || known.is_ok_and(|known| known.is_some()) {
                continue;
            }
            self.insert(member, Source::Current);
        }
    }

    fn adopt_uid(&self, uid: u128) {
        let cluster = &self.cluster;
        if cluster.transport().cluster_uid() != uid
            && let Err(error) = cluster.transport().set_cluster_uid(uid)
            && !cluster.set_problem("uid", Some(error.to_string()))
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "cannot store the cluster ID"
            );
        }
    }

    fn admit(&self, state: &MetaState, current: bool, applied: &mut Applied) {
        let roster = self.cluster.transport().roster();
        let moved = applied.moved(state, current);
        let known: Vec<_> = roster.members().into_iter().map(NodeId::get).collect();
        for step in admissions(state, self.cluster.me(), &known, current) {
            match step {
                Admit::In(record) if moved.contains(&record.node) => {
                    self.insert(&record, Source::Current);
                }
                Admit::In(record) => self.insert(&record, Source::Stored),
                Admit::Removed(node) => {
                    if let (Ok(id), true) = (NodeId::new(node), applied.removed.insert(node)) {
                        roster.remove(id);
                    }
                }
                Admit::Unknown(node) => {
                    if let Ok(id) = NodeId::new(node) {
                        roster.withdraw(id);
                    }
                }
            }
        }
    }

    fn insert(&self, record: &NodeRecord, source: Source) {
        let cluster = &self.cluster;
        let roster = cluster.transport().roster();
        let addresses = match source {
            Source::Current => record.peer_addresses(),
            Source::Stored => self.former.dialable(cluster, record, self.is_current()),
        };
        let Ok(node) = NodeId::new(record.node) else {
            return;
        };
        let inserted = match (record.pin, source) {
            // Insert a new node together with its pin, so that it is never admitted unpinned.
            (Some(pin), _) if !roster.pin(node, pin) => {
                roster.insert(RosterEntry::new(node, addresses).pinned(pin))
            }
            // Keep the rest of the entry, including any key that was pinned on first use.
            (_, Source::Current) => roster.learn(node, addresses),
            (_, Source::Stored) => roster.remember(node, addresses),
        };
        let problem = inserted.err().map(|error| error.to_string());
        if !cluster.set_problem(format_args!("roster, node {node}"), problem.clone())
            && let Some(error) = problem
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), peer = node.get(), error, "cannot add a node to the roster"
            );
        }
    }
}

/// Returns the index of the last locally applied entry of `meta`.
fn applied_index(group: &dyn MetaGroup) -> u64 {
    group.status().applied_index.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::NodeEntry;

    fn state(nodes: &[(u64, NodeStanding)]) -> MetaState {
        let mut state = MetaState::default();
        for &(id, standing) in nodes {
            let entry = NodeEntry {
                record: NodeRecord::new(id, [format!("10.0.0.{id}:4000")]),
                standing,
                seated: true,
            };
            state.nodes.insert(id, entry);
        }
        state
    }

    fn steps(current: bool) -> Vec<Admit> {
        let state = state(&[
            (1, NodeStanding::Member),
            (2, NodeStanding::Leaving),
            (3, NodeStanding::Removed),
            (4, NodeStanding::Joining),
        ]);
        admissions(&state, 1, &[2, 3, 9], current)
    }

    fn node(id: u64) -> Admit {
        Admit::In(NodeRecord::new(id, [format!("10.0.0.{id}:4000")]))
    }

    #[test]
    fn current_state_admits_and_removes_nodes() {
        let expected = [node(2), Admit::Removed(3), node(4), Admit::Unknown(9)];
        assert_eq!(steps(true), expected);
    }

    #[test]
    fn only_changes_to_a_current_state_count_as_moves() {
        let at = |address: &str| {
            let mut state = state(&[(1, NodeStanding::Member), (2, NodeStanding::Member)]);
            let node = state.nodes.get_mut(&2).unwrap();
            node.record.addresses = vec![address.to_owned()];
            state
        };
        let mut applied = Applied::default();
        for (address, current, moved) in [
            ("a:1", false, false),
            ("b:1", false, false),
            ("c:1", true, false),
            ("c:1", true, false),
            ("d:1", true, true),
            ("e:1", false, true),
            ("f:1", false, false),
        ] {
            let expected: BTreeSet<_> = moved.then_some(2).into_iter().collect();
            assert_eq!(applied.moved(&at(address), current), expected, "{address}");
        }
    }

    #[test]
    fn stale_state_only_adds_nodes() {
        assert_eq!(steps(false), [node(2), node(4)]);
    }
}
