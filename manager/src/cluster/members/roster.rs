//! Keeps the transport's roster in sync with the applied state of the meta group, and helps a node
//! whose state is outdated to reach the current members.
//!
//! The stored state may be arbitrarily old, and an old member list could lock out the peers that
//! can bring the node up to date. What the roster takes from the state depends on what is known:
//!
//! - A node that the state lists is always added.
//! - A node that the state lists as removed is [banned](super::removed_peers). Removal is permanent,
//!   so no later state can contradict it.
//! - A node that the state does not list may have joined since. It is withdrawn only after a
//!   linearizable read has confirmed that the cluster does not have it.
//!
//! A node that has no link to the leader of the meta group also admits its configured members, and
//! the nodes that its known peers list. It never admits a node only because that node claims to be
//! a member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join;
use quicraft_transport::{LinkState, NodeId, RosterEntry, RosterError};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::own_address::FormerAddresses;
use crate::cluster::{Cluster, MetaGroup};
use crate::data::config::ASK_TIMEOUT;
use crate::data::meta::{MetaState, NodeRecord};
use crate::node::directory::Subject;
use crate::requests::control::{Neighbours, method};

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
    /// The addresses of each node, or `None` while the meta state may be stale.
    addresses: Option<BTreeMap<u64, Vec<String>>>,
}

impl Applied {
    /// Returns the nodes whose addresses have changed since the last call. Changes that are
    /// replayed while the node is catching up are ignored, because they happened before this node
    /// started.
    fn moved(&mut self, state: &MetaState, current: bool) -> BTreeSet<u64> {
        let now: BTreeMap<_, _> = state
            .nodes
            .iter()
            .map(|(&node, entry)| (node, entry.record.addresses.clone()))
            .collect();
        let before = self.addresses.take().unwrap_or_default();
        let mut moved = BTreeSet::new();
        for (&node, addresses) in &now {
            if before.get(&node).is_some_and(|former| former != addresses) {
                moved.insert(node);
            }
        }
        if current {
            self.addresses = Some(now);
        }
        moved
    }
}

/// Keeps the transport's roster in sync with the meta state.
pub(crate) struct RosterSync {
    cluster: Arc<Cluster>,
    pub(in crate::cluster) former: FormerAddresses,
    /// Whether this node has applied its stored log, its own registration, and everything that a
    /// peer has reported. The cluster may still have a newer state.
    replayed: AtomicBool,
    /// Whether a linearizable read has brought the meta state up to date since this node started.
    confirmed: AtomicBool,
}

impl RosterSync {
    pub(in crate::cluster) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            former: FormerAddresses::open(cluster.transport()),
            replayed: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            cluster,
        }
    }

    /// Updates the roster until the cluster stops. `floor` is the index up to which the meta
    /// group's log must be applied before the state counts as replayed.
    pub(in crate::cluster) async fn run(self: Arc<Self>, group: Arc<dyn MetaGroup>, floor: u64) {
        let floor = watch::Sender::new(floor);
        // Both run in one task, so that a withdrawal cannot undo an insertion from a newer state.
        tokio::select! {
            biased;
            () = self.follow(&*group, floor.subscribe()) => {}
            _ = self.refresh(&*group, &floor) => {}
        }
    }

    /// Applies every change of the local meta state to the roster.
    async fn follow(&self, group: &dyn MetaGroup, mut floor: watch::Receiver<u64>) {
        let mut changes = self.cluster.meta.changes();
        let mut applied = Applied::default();
        let mut replayed = false;
        let mut retries = self.ticks();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            if state.uid != 0 {
                self.adopt_uid(state.uid);
                self.admit(&state, replayed, &mut applied);
                self.cluster.transport().accept_connections();
            }
            self.replayed
                .store(replayed && state.uid != 0, Ordering::Release);
            drop(state);
            let index = *floor.borrow();
            tokio::select! {
                biased;
                Ok(()) = floor.changed() => replayed = false,
                () = group.applied(index), if !replayed => replayed = true,
                changed = changes.changed() => if changed.is_err() { return; },
                _ = retries.tick() => {}
            }
        }
    }

    /// Looks for members that the local meta state may be missing, and withdraws nodes that turn out
    /// not to be members. This sends nothing while the roster matches a confirmed state and the
    /// leader is reachable.
    async fn refresh(&self, group: &dyn MetaGroup, floor: &watch::Sender<u64>) -> ! {
        let mut ticks = self.ticks();
        let mut read_failed = false;
        loop {
            ticks.tick().await;
            let is_cut_off =
                read_failed || !group.leader().is_some_and(|leader| self.reaches(leader));
            if is_cut_off {
                let state = self.cluster.meta.state();
                self.seed_if(|node| !state.nodes.contains_key(&node));
            }
            let asking = async {
                if is_cut_off && let Some(newer) = self.ask_neighbours(group).await {
                    floor.send_replace(newer);
                }
            };
            let (confirmed, ()) = join(self.confirm(group), asking).await;
            read_failed = !confirmed;
        }
    }

    /// Reads the current meta state, and withdraws the nodes that it does not list. Skips the read
    /// if nothing depends on it. Returns `false` if the read fails.
    async fn confirm(&self, group: &dyn MetaGroup) -> bool {
        let cluster = &self.cluster;
        let roster = cluster.transport().roster();
        let is_unlisted = |node: &NodeId| {
            node.get() != cluster.me() && !cluster.meta.state().nodes.contains_key(&node.get())
        };
        // Collect the candidates before the read. A node that is added to the roster during the
        // read may have joined too recently to be in the result.
        let unlisted: Vec<_> = roster.members().into_iter().filter(is_unlisted).collect();
        if unlisted.is_empty() && self.confirmed.load(Ordering::Acquire) {
            return true;
        }

        let deadline = cluster.ask_deadline();
        let bootstrapped = cluster.wait_until(deadline, |state| state.uid != 0);
        if bootstrapped.await.is_none() || group.read(deadline).await.is_err() {
            return false;
        }
        for node in unlisted.into_iter().filter(is_unlisted) {
            roster.withdraw(node);
        }
        self.confirmed.store(true, Ordering::Release);
        true
    }

    fn ticks(&self) -> Interval {
        let mut ticks = interval(ASK_TIMEOUT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    }

    /// Returns the lowest release number that any admitted node runs. Returns `None` while the
    /// local meta state may be missing some nodes.
    pub(crate) fn lowest_release(&self) -> Option<u64> {
        let knows_all_nodes = self.is_replayed() && self.confirmed.load(Ordering::Acquire);
        if !knows_all_nodes {
            return None;
        }
        let state = self.cluster.meta.state();
        let nodes = state
            .admitted()
            .filter_map(|entry| NodeId::new(entry.record.node).ok());
        self.cluster.transport().lowest_release_of(nodes)
    }

    /// Returns the admitted nodes in the local meta state, as the response to a peer that asks for
    /// the node list. Returns `None` if the meta group is not running on this node.
    pub(crate) fn neighbours(&self) -> Option<Neighbours> {
        let group = self.cluster.group()?;
        // Read the state before the index, so that the index covers everything in the state.
        let state = self.cluster.meta.state();
        Some(Neighbours {
            nodes: state.admitted().map(|entry| entry.record.clone()).collect(),
            floor: applied_index(&**group),
        })
    }

    /// Asks the known peers for their node lists.
    ///
    /// If a peer has a newer meta state, adds that peer's nodes to the roster and returns the log
    /// index that this node must apply to catch up.
    async fn ask_neighbours(&self, group: &dyn MetaGroup) -> Option<u64> {
        let cluster = &self.cluster;
        let peers = cluster
            .transport()
            .roster()
            .members()
            .into_iter()
            .map(NodeId::get);
        let responses = cluster
            .ask_all::<Neighbours>(peers, method::NEIGHBOURS, &(), cluster.ask_deadline())
            .await;
        let newest = responses
            .into_values()
            .filter_map(Result::ok)
            .max_by_key(|response| response.floor)?;
        if newest.floor <= applied_index(group) {
            return None;
        }

        for record in &newest.nodes {
            if record.node != cluster.me() {
                self.insert(record, Source::Stored);
            }
        }
        Some(newest.floor)
    }

    fn is_replayed(&self) -> bool {
        self.replayed.load(Ordering::Acquire)
    }

    fn reaches(&self, node: u64) -> bool {
        let up = |id| self.cluster.transport().peer(id).status().state == LinkState::Up;
        node == self.cluster.me() || NodeId::new(node).is_ok_and(up)
    }

    /// Adds the configured members to the roster, so that this node accepts and dials them before
    /// it has a meta state.
    pub(in crate::cluster) fn seed(&self) {
        self.seed_if(|_| true);
    }

    /// Adds the configured members whose IDs satisfy `wanted`, unless the roster has them.
    fn seed_if(&self, wanted: impl Fn(u64) -> bool) {
        let cluster = &self.cluster;
        for member in &cluster.spec.members {
            if !wanted(member.node) {
                continue;
            }
            let is_known = NodeId::new(member.node)
                .is_ok_and(|id| cluster.transport().roster().get(id).is_some());
            if member.node == cluster.me() || is_known {
                continue;
            }
            self.insert(member, Source::Current);
        }
    }

    fn adopt_uid(&self, uid: u128) {
        let cluster = &self.cluster;
        if cluster.transport().cluster_uid() == uid {
            return;
        }
        let Err(error) = cluster.transport().set_cluster_uid(uid) else {
            return;
        };
        let was_reported = cluster.set_problem(Subject::ClusterId, Some(error.to_string()));
        if !was_reported {
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "cannot store the cluster ID"
            );
        }
    }

    fn admit(&self, state: &MetaState, replayed: bool, applied: &mut Applied) {
        let moved = applied.moved(state, replayed);
        for entry in state.admitted() {
            let record = &entry.record;
            if record.node == self.cluster.me() {
                continue;
            }
            let source = if moved.contains(&record.node) {
                Source::Current
            } else {
                Source::Stored
            };
            self.insert(record, source);
        }
    }

    fn insert(&self, record: &NodeRecord, source: Source) {
        let cluster = &self.cluster;
        let roster = cluster.transport().roster();
        let addresses = match source {
            Source::Current => record.peer_addresses(),
            Source::Stored => self.former.dialable(cluster, record, self.is_replayed()),
        };
        let Ok(node) = NodeId::new(record.node) else {
            return;
        };
        let mut pin_of_new_node = None;
        if let Some(pin) = record.pin {
            let is_in_roster = roster.pin(node, pin);
            if !is_in_roster {
                pin_of_new_node = Some(pin);
            }
        }
        let inserted = match (pin_of_new_node, source) {
            // Insert a new node together with its pin, so that it is never admitted unpinned.
            (Some(pin), _) => roster.insert(RosterEntry::new(node, addresses).pinned(pin)),
            // Keep the rest of the entry, including any key that was pinned on first use.
            (_, Source::Current) => roster.learn(node, addresses),
            (_, Source::Stored) => roster.remember(node, addresses),
        };

        let problem = match inserted {
            // An outdated state or member list may still name a node that has been banned.
            Ok(_) | Err(RosterError::Removed(_)) => None,
            Err(error) => Some(error.to_string()),
        };
        let was_reported = cluster.set_problem(Subject::RosterEntry(record.node), problem.clone());
        if !was_reported && let Some(error) = problem {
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
    use crate::data::meta::{NodeEntry, NodeStanding};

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
}
