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
use std::sync::atomic::Ordering;

use quicraft_transport::{LinkState, NodeId, RosterEntry};
use tokio::time::{MissedTickBehavior, interval};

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
    Said,
    /// The address is from a stored state, and may be older than this node's configuration.
    Remembered,
}

/// The parts of the meta state that have already been applied to the roster.
#[derive(Debug, Default)]
struct Seen {
    /// The nodes that have been removed from the roster.
    removed: BTreeSet<u64>,
    /// The addresses of each node, or `None` while the meta state may be stale.
    addresses: Option<BTreeMap<u64, Vec<String>>>,
}

impl Seen {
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

impl Cluster {
    /// Updates the roster from the meta state until the cluster stops.
    ///
    /// A node that was offline, or that was configured with only some members, may not know the
    /// current leader and would refuse the leader's connection. A node that has no link to a leader
    /// therefore asks its known peers for the list of nodes.
    pub(super) async fn follow_roster(self: Arc<Self>, group: Arc<dyn MetaGroup>, mut floor: u64) {
        let mut changes = self.meta.changes();
        let mut seen = Seen::default();
        let mut current = false;
        let mut asks = interval(self.config().ask_timeout);
        asks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            if state.uid != 0 {
                self.adopt_uid(state.uid);
                self.admit(&state, current, &mut seen);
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
        if !self.current.load(Ordering::Acquire) {
            return None;
        }
        let state = self.meta.state();
        let nodes = state.admitted().map(|entry| entry.record.node);
        let nodes = nodes.filter_map(|node| NodeId::new(node).ok());
        self.handle().lowest_release_of(nodes)
    }

    /// Returns the admitted nodes in the local meta state, as the response to a peer that asks for
    /// the node list. Returns `None` if the meta group is not running on this node.
    pub(crate) fn neighbours(&self) -> Option<Neighbours> {
        let group = self.group()?;
        // Read the state before the index, so that the index covers everything in the state.
        let state = self.meta.state();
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
        if group.leader().is_some_and(|leader| self.reaches(leader)) {
            return None;
        }
        let peers = self.handle().roster().members().into_iter();
        let asked = peers.map(NodeId::get);
        let told = self.ask_all::<Neighbours>(asked, method::NEIGHBOURS, &(), self.ask_by());
        let told = told.await.into_values().flatten();
        let newest = told.max_by_key(|told| told.floor)?;
        if newest.floor <= applied_index(group) {
            return None;
        }
        for record in newest.nodes.iter().filter(|it| it.node != self.me()) {
            self.let_in(record, Source::Remembered);
        }
        Some(newest.floor)
    }

    fn reaches(&self, node: u64) -> bool {
        let up = |id| self.handle().peer(id).status().state == LinkState::Up;
        node == self.me() || NodeId::new(node).is_ok_and(up)
    }

    /// Adds the configured members to the roster, so that this node accepts and dials them before
    /// it has a meta state.
    pub(super) fn seed_roster(&self) {
        for member in &self.spec.members {
            let known = NodeId::new(member.node).map(|id| self.handle().roster().get(id));
            if member.node == self.me() || known.is_ok_and(|known| known.is_some()) {
                continue;
            }
            self.let_in(member, Source::Said);
        }
    }

    fn adopt_uid(&self, uid: u128) {
        if self.handle().cluster_uid() != uid
            && let Err(error) = self.handle().set_cluster_uid(uid)
            && !self.problem("uid", Some(error.to_string()))
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), %error, "cannot store the cluster ID"
            );
        }
    }

    fn admit(&self, state: &MetaState, current: bool, seen: &mut Seen) {
        let roster = self.handle().roster();
        let moved = seen.moved(state, current);
        let known: Vec<_> = roster.members().into_iter().map(NodeId::get).collect();
        for step in admissions(state, self.me(), &known, current) {
            match step {
                Admit::In(record) if moved.contains(&record.node) => {
                    self.let_in(&record, Source::Said);
                }
                Admit::In(record) => self.let_in(&record, Source::Remembered),
                Admit::Removed(node) => {
                    if let (Ok(id), true) = (NodeId::new(node), seen.removed.insert(node)) {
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

    fn let_in(&self, record: &NodeRecord, source: Source) {
        let roster = self.handle().roster();
        let addresses = match source {
            Source::Said => record.peer_addresses(),
            Source::Remembered => self.dialable(record),
        };
        let Ok(node) = NodeId::new(record.node) else {
            return;
        };
        let let_in = match (record.pin, source) {
            // Insert a new node together with its pin, so that it is never admitted unpinned.
            (Some(pin), _) if !roster.pin(node, pin) => {
                roster.insert(RosterEntry::new(node, addresses).pinned(pin))
            }
            // Keep the rest of the entry, including any key that was pinned on first use.
            (_, Source::Said) => roster.learn(node, addresses),
            (_, Source::Remembered) => roster.remember(node, addresses),
        };
        let problem = let_in.err().map(|error| error.to_string());
        if !self.problem(format_args!("roster, node {node}"), problem.clone())
            && let Some(error) = problem
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), peer = node.get(), error, "cannot add a node to the roster"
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
        let mut seen = Seen::default();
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
            assert_eq!(seen.moved(&at(address), current), expected, "{address}");
        }
    }

    #[test]
    fn stale_state_only_adds_nodes() {
        assert_eq!(steps(false), [node(2), node(4)]);
    }
}
