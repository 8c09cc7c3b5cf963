//! The list of known nodes, their addresses, and whether they may connect. The application updates
//! it, and dialling and admission read it.
//!
//! Two nodes may temporarily share an address, for example when one moves to where the other used
//! to be. The certificate determines which node is actually there.
//!
//! A node's addresses are dialled in this order:
//!
//! 1. Explicit addresses. These are the latest addresses given by an operator, a discovery service
//!    or an address change in the cluster.
//! 2. Remembered addresses, newest first. These may be outdated, and come from a Raft membership,
//!    stored state or another node.
//! 3. The address at which the peer last authenticated, if none of the above responds (see
//!    [`dial`](crate::link)).
//!
//! Every dial tries all of these addresses, so an outdated address costs time but does not prevent
//! a link. A single dial is enough to connect two nodes, as long as either node knows a working
//! address of the other.

use std::collections::BTreeMap;

use quicraft_identity::NodeId;
use tokio::sync::watch;

use crate::PeerAddress;
use crate::admission::Standing;
use crate::limits::{ADDRESSES_MAX, PEERS_MAX};

/// The policy for when to dial a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Dial {
    /// Dial immediately, and again whenever the link is lost. Use this for nodes that are in a Raft
    /// group with this node.
    #[default]
    Eager,
    /// Dial on the first call, and stay connected while a Raft client for the node exists. An
    /// unused link is closed after
    /// [`idle_link_timeout`](crate::TransportConfig::idle_link_timeout).
    ByNeed,
}

/// The roster's information about one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RosterEntry {
    /// The node's ID.
    pub node: NodeId,
    /// The addresses to dial, in order. Empty for a node that only makes outgoing connections.
    pub addresses: Vec<PeerAddress>,
    /// The public key that the node must present, given as the SHA-256 hash of the certificate's
    /// subject public key info. If this is `None`, the node's key is not pinned.
    pub pin: Option<[u8; 32]>,
    /// When to dial the node. Defaults to [`Dial::Eager`].
    pub dial: Dial,
}

impl RosterEntry {
    /// Creates an entry without a pinned key. The node is dialled immediately, and again whenever
    /// the link is lost ([`Dial::Eager`]).
    pub const fn new(node: NodeId, addresses: Vec<PeerAddress>) -> Self {
        Self {
            node,
            addresses,
            pin: None,
            dial: Dial::Eager,
        }
    }

    /// Sets the node to be dialled only when a call needs it.
    pub const fn by_need(mut self) -> Self {
        self.dial = Dial::ByNeed;
        self
    }

    /// Pins the node's key, so that no other key is accepted.
    pub const fn pinned(mut self, key_hash: [u8; 32]) -> Self {
        self.pin = Some(key_hash);
        self
    }
}

/// An error from adding or updating a roster entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RosterError {
    /// The roster already holds the maximum number of nodes.
    #[error("cannot add node {node}: the roster already holds its limit of {limit} nodes")]
    Full {
        /// The node that was refused.
        node: NodeId,
        /// The maximum number of nodes.
        limit: usize,
    },
    /// The entry has too many addresses.
    #[error("node {node} has {count} addresses, the limit is {limit}")]
    TooManyAddresses {
        /// The node that was refused.
        node: NodeId,
        /// The number of addresses given.
        count: usize,
        /// The maximum number of addresses.
        limit: usize,
    },
    /// The node was removed, and its ID cannot be reused.
    #[error("node {0} was removed from the roster; give the new node an id that was never used")]
    Removed(NodeId),
}

/// Every node that has been inserted. A permanently removed node maps to `None`.
type Nodes = BTreeMap<NodeId, Option<Listed>>;

/// The nodes of the cluster, with their addresses. Clones are cheap and share the same state.
///
/// The roster may include the local node, so that all nodes can use the same list. The local node
/// is never dialled.
#[derive(Clone, Debug)]
pub struct Roster {
    nodes: watch::Sender<Nodes>,
    /// Whether to admit authenticated nodes that are not listed.
    open: bool,
}

impl Default for Roster {
    fn default() -> Self {
        Self::closed()
    }
}

impl Roster {
    /// Creates an empty roster that admits only listed nodes.
    pub fn closed() -> Self {
        Self {
            nodes: watch::Sender::default(),
            open: false,
        }
    }

    /// Creates an empty roster that admits every node with a valid cluster certificate, unless the
    /// node was removed or is suspended. Use this if the application keeps addresses in openraft's
    /// `Node` and excludes nodes by revoking their certificates.
    pub fn open() -> Self {
        Self {
            nodes: watch::Sender::default(),
            open: true,
        }
    }

    /// Adds a node or replaces its entry, including its pin.
    ///
    /// A new address takes effect at the next dial. A new pin takes effect immediately and closes
    /// any link that uses another key. A suspended node stays suspended.
    ///
    /// Two nodes may temporarily share an address, for example when one moves to where the other
    /// used to be. The certificate determines which node is actually there.
    ///
    /// # Errors
    ///
    /// Returns [`RosterError`] and leaves the roster unchanged if the entry is rejected.
    pub fn insert(&self, entry: RosterEntry) -> Result<(), RosterError> {
        self.put(entry.node, entry.addresses.len(), |known| match known {
            Some(known) if known.matches(&entry) => known.clone(),
            _ => Listed::new(entry),
        })
    }

    /// Records a node's current addresses, which are dialled first from now on. Its previous
    /// addresses are tried last, and the rest of its entry is unchanged.
    ///
    /// # Errors
    ///
    /// Returns [`RosterError`] and leaves the roster unchanged if the update is rejected.
    #[doc(hidden)]
    pub fn learn(&self, node: NodeId, addresses: Vec<PeerAddress>) -> Result<(), RosterError> {
        self.update(node, addresses, Listed::learn)
    }

    /// Records fallback addresses for a node. Use this for addresses that may be outdated, such as
    /// those from a Raft membership configuration, from stored state or from another node. They are
    /// tried after the addresses from [`insert`](Roster::insert) and [`learn`](Roster::learn). The
    /// rest of the node's entry is unchanged.
    ///
    /// # Errors
    ///
    /// Returns [`RosterError`] and leaves the roster unchanged if the update is rejected.
    #[doc(hidden)]
    pub fn remember(&self, node: NodeId, addresses: Vec<PeerAddress>) -> Result<(), RosterError> {
        self.update(node, addresses, Listed::remember)
    }

    fn update(
        &self,
        node: NodeId,
        addresses: Vec<PeerAddress>,
        update: impl FnOnce(&mut Listed, Vec<PeerAddress>),
    ) -> Result<(), RosterError> {
        self.put(node, addresses.len(), |known| {
            let mut listed = match known {
                Some(known) => known.clone(),
                None => Listed::new(RosterEntry::new(node, Vec::new())),
            };
            update(&mut listed, addresses);
            listed
        })
    }

    /// Pins a node's key, replacing any previous pin. Returns whether the node is in the roster.
    #[must_use = "an unknown node is not pinned"]
    pub fn pin(&self, node: NodeId, key_hash: [u8; 32]) -> bool {
        self.change(node, |entry| entry.pin = Some(key_hash))
    }

    /// Atomically replaces a node's entry with the result of the `make` closure, so that a
    /// concurrent change such as a new pin is not lost. `count` is the number of addresses being
    /// set, which is checked against the limit.
    fn put(
        &self,
        node: NodeId,
        count: usize,
        make: impl FnOnce(Option<&Listed>) -> Listed,
    ) -> Result<(), RosterError> {
        let mut result = Ok(());
        self.nodes.send_if_modified(|nodes| {
            result = check_update(nodes, node, count);
            if result.is_err() {
                return false;
            }

            let known = nodes.get(&node).and_then(Option::as_ref);
            let mut listed = make(known);
            // A suspended node stays suspended.
            listed.suspended = known.is_some_and(|known| known.suspended);
            let changed = known != Some(&listed);
            nodes.insert(node, Some(listed));
            changed
        });
        result
    }

    /// Pins a node's key unless the node already has a pin. Returns whether this call set the pin.
    pub(crate) fn pin_first(&self, node: NodeId, key_hash: [u8; 32]) -> bool {
        let mut pinned = false;
        self.change(node, |entry| {
            if entry.pin.is_none() {
                entry.pin = Some(key_hash);
                pinned = true;
            }
        });
        pinned
    }

    /// Applies `change`, which must not modify the addresses, to a node's entry. Returns whether
    /// the node is in the roster.
    fn change(&self, node: NodeId, change: impl FnOnce(&mut RosterEntry)) -> bool {
        self.with_listed(node, |listed| listed.change(change))
    }

    /// Calls the `change` closure on a node's entry, and notifies watchers of the roster if the
    /// closure returns `true`. Returns whether the node is in the roster.
    fn with_listed(&self, node: NodeId, change: impl FnOnce(&mut Listed) -> bool) -> bool {
        let mut known = false;
        self.nodes.send_if_modified(|nodes| {
            let Some(Some(listed)) = nodes.get_mut(&node) else {
                return false;
            };
            known = true;
            change(listed)
        });
        known
    }

    /// Removes a node permanently. Its links are closed within a second, its handshakes are refused
    /// with `REMOVED`, and its ID cannot be inserted again. The roster is not persisted, so the
    /// application must remove the node again after a restart.
    pub fn remove(&self, node: NodeId) {
        self.nodes.send_modify(|nodes| {
            nodes.insert(node, None);
        });
    }

    /// Deletes a node's entry without banning its ID, so the node can be inserted again later.
    ///
    /// If the roster admits only listed nodes, the node's links are closed and it is refused until
    /// it is inserted again. A roster created with [`Roster::open`] still admits the node. A node
    /// that was permanently removed stays removed.
    pub fn withdraw(&self, node: NodeId) {
        self.nodes.send_if_modified(|nodes| {
            let is_listed = nodes.get(&node).is_some_and(Option::is_some);
            if is_listed {
                nodes.remove(&node);
            }
            is_listed
        });
    }

    /// Disconnects a node until it is resumed, for failure testing. Returns whether the node is in
    /// the roster.
    #[must_use = "an unknown node is not suspended"]
    #[doc(hidden)]
    pub fn suspend(&self, node: NodeId) -> bool {
        self.with_listed(node, |listed| {
            let changed = !listed.suspended;
            listed.suspended = true;
            changed
        })
    }

    /// Allows a suspended node to connect again. Returns whether the node is in the roster.
    #[must_use = "an unknown node is not resumed"]
    pub fn resume(&self, node: NodeId) -> bool {
        self.with_listed(node, |listed| {
            let changed = listed.suspended;
            listed.suspended = false;
            changed
        })
    }

    /// Returns a node's entry, or `None` if the node is unlisted, suspended or removed.
    pub fn get(&self, node: NodeId) -> Option<RosterEntry> {
        member(&self.nodes.borrow(), node).cloned()
    }

    /// Returns the listed nodes that may connect, ordered by ID.
    pub fn members(&self) -> Vec<NodeId> {
        let nodes = self.nodes.borrow();
        nodes
            .keys()
            .copied()
            .filter(|&node| member(&nodes, node).is_some())
            .collect()
    }

    /// Returns all nodes of the cluster, including suspended nodes. Returns `None` if the roster is
    /// empty or admits unlisted nodes, because the full set of nodes is then unknown.
    pub(crate) fn nodes(&self) -> Option<Vec<NodeId>> {
        let listed: Vec<_> = self
            .nodes
            .borrow()
            .iter()
            .filter(|(_, listed)| listed.is_some())
            .map(|(node, _)| *node)
            .collect();
        if self.open || listed.is_empty() {
            return None;
        }
        Some(listed)
    }

    /// Returns a node's membership state, which admission uses to decide whether it may connect.
    pub fn standing(&self, node: NodeId) -> Standing {
        match self.nodes.borrow().get(&node) {
            Some(None) => Standing::Removed,
            Some(Some(listed)) if listed.suspended => Standing::Suspended,
            Some(Some(listed)) => Standing::Member {
                pin: listed.entry().pin,
            },
            None if self.open => Standing::Member { pin: None },
            None => Standing::Unknown,
        }
    }

    /// Returns a receiver that is notified of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<Nodes> {
        self.nodes.subscribe()
    }

    /// Waits until the first address in the node's roster entry differs from the given address.
    /// This method is cancel safe.
    pub(crate) async fn moved(&self, node: NodeId, first: Option<&PeerAddress>) {
        let mut changes = self.changes();
        let has_moved = |nodes: &Nodes| {
            let entry = member(nodes, node);
            let current_first = entry.and_then(|entry| entry.addresses.first());
            current_first != first
        };
        // This fails only if the roster has been dropped.
        drop(changes.wait_for(has_moved).await);
    }
}

/// Checks that `node` may be given an entry with `count` addresses.
fn check_update(nodes: &Nodes, node: NodeId, count: usize) -> Result<(), RosterError> {
    let is_new = match nodes.get(&node) {
        Some(None) => return Err(RosterError::Removed(node)),
        Some(Some(_)) => false,
        None => true,
    };
    if count > ADDRESSES_MAX {
        return Err(RosterError::TooManyAddresses {
            node,
            count,
            limit: ADDRESSES_MAX,
        });
    }
    // Removed nodes are remembered forever and do not count towards the limit.
    let listed_nodes = nodes.values().filter(|listed| listed.is_some());
    if is_new && listed_nodes.count() >= PEERS_MAX {
        return Err(RosterError::Full {
            node,
            limit: PEERS_MAX,
        });
    }
    Ok(())
}

/// Returns a node's entry, or `None` if the node is unlisted, suspended or removed.
fn member(nodes: &Nodes, node: NodeId) -> Option<&RosterEntry> {
    match nodes.get(&node)? {
        Some(listed) if !listed.suspended => Some(listed.entry()),
        _ => None,
    }
}

/// The maximum number of remembered (possibly outdated) addresses that are kept for a node. Each
/// such address can prolong a dial by up to [`dial_limit`](crate::TransportConfig::dial_limit).
const REMEMBERED_MAX: usize = 4;

/// A roster entry that distinguishes explicitly set addresses from possibly outdated fallback
/// addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    /// The entry, with its addresses in dial order.
    entry: RosterEntry,
    /// The number of addresses at the start of the list that were set explicitly. The remaining
    /// addresses are possibly outdated fallbacks.
    explicit: usize,
    /// Whether the node is suspended for failure testing.
    pub(crate) suspended: bool,
}

impl Listed {
    /// Wraps a roster entry, treating all of its addresses as explicitly set and none as fallbacks.
    pub(crate) const fn new(entry: RosterEntry) -> Self {
        Self {
            explicit: entry.addresses.len(),
            entry,
            suspended: false,
        }
    }

    pub(crate) const fn entry(&self) -> &RosterEntry {
        &self.entry
    }

    /// Returns whether `entry` has the same pinned key, dial policy and explicitly set addresses as
    /// this entry. Fallback addresses are ignored.
    pub(crate) fn matches(&self, entry: &RosterEntry) -> bool {
        self.entry.addresses[..self.explicit] == entry.addresses
            && self.entry.pin == entry.pin
            && self.entry.dial == entry.dial
    }

    /// Adds possibly outdated addresses, which are dialled after the explicitly set addresses. An
    /// address that is already in the list keeps its position. Otherwise, two groups that report
    /// different addresses for the node would keep reordering the list.
    pub(crate) fn remember(&mut self, addresses: Vec<PeerAddress>) {
        debug_assert!(
            self.explicit <= self.entry.addresses.len(),
            "no explicit address has been evicted"
        );
        let known = &mut self.entry.addresses;
        let mut position = self.explicit;
        for address in &addresses {
            if !known.contains(address) {
                known.insert(position, address.clone());
                position += 1;
            }
        }

        // While the list is too long, evict the oldest fallback that is not in `addresses`. If
        // there is no such fallback, evict the first address beyond the capacity.
        let capacity = ADDRESSES_MAX.min(self.explicit + REMEMBERED_MAX);
        while known.len() > capacity {
            let oldest = known
                .iter()
                .rposition(|address| !addresses.contains(address));
            let evicted = match oldest {
                Some(index) if index >= self.explicit => index,
                _ => capacity,
            };
            known.remove(evicted);
        }
    }

    /// Replaces the explicitly set addresses. The previous addresses are kept as fallbacks, because
    /// the new addresses may themselves be outdated.
    pub(crate) fn learn(&mut self, addresses: Vec<PeerAddress>) {
        self.explicit = addresses.len();
        let before = std::mem::replace(&mut self.entry.addresses, addresses);
        self.remember(before);
    }

    /// Applies `change`, which must not modify the addresses. Returns whether the entry changed.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut RosterEntry)) -> bool {
        let before = self.entry.clone();
        change(&mut self.entry);
        debug_assert_eq!(
            self.entry.addresses, before.addresses,
            "the addresses are unchanged"
        );
        self.entry != before
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quicraft_identity::NodeId;

    use super::*;

    fn entry(node: u64, address: &str) -> RosterEntry {
        RosterEntry::new(NodeId::new(node).unwrap(), vec![address.parse().unwrap()])
    }

    fn id(node: u64) -> NodeId {
        NodeId::new(node).unwrap()
    }

    #[test]
    fn only_an_open_roster_admits_unlisted_nodes() {
        let closed = Roster::closed();
        assert_eq!(closed.standing(id(1)), Standing::Unknown);
        closed.insert(entry(1, "a:1").pinned([1; 32])).unwrap();
        assert_eq!(
            closed.standing(id(1)),
            Standing::Member { pin: Some([1; 32]) }
        );
        let open = Roster::open();
        assert_eq!(open.standing(id(1)), Standing::Member { pin: None });
        open.remove(id(1));
        assert_eq!(open.standing(id(1)), Standing::Removed);
    }

    #[test]
    fn a_removed_id_is_not_reused() {
        let roster = Roster::closed();
        roster.insert(entry(1, "a:1")).unwrap();
        roster.remove(id(1));
        assert_eq!(
            roster.insert(entry(1, "b:1")),
            Err(RosterError::Removed(id(1)))
        );
        assert!(!roster.resume(id(1)));
    }

    #[test]
    fn a_node_moves_and_keeps_its_pin() {
        let roster = Roster::closed();
        roster.insert(entry(1, "a:1").pinned([1; 32])).unwrap();
        let mut changes = roster.changes();
        changes.mark_unchanged();
        roster.learn(id(1), vec!["b:1".parse().unwrap()]).unwrap();
        assert!(changes.has_changed().unwrap());
        let known = roster.get(id(1)).unwrap();
        assert_eq!(
            (known.addresses[0].to_string(), known.pin),
            ("b:1".to_owned(), Some([1; 32]))
        );
    }

    #[test]
    fn inserting_the_same_entry_does_not_notify() {
        let roster = Roster::closed();
        roster.insert(entry(1, "a:1")).unwrap();
        let mut changes = roster.changes();
        changes.mark_unchanged();
        roster.insert(entry(1, "a:1")).unwrap();
        assert!(!changes.has_changed().unwrap());
    }

    #[test]
    fn node_and_address_limits_are_enforced() {
        let roster = Roster::closed();
        for node in 1..=PEERS_MAX as u64 {
            roster
                .insert(RosterEntry::new(id(node), Vec::new()))
                .unwrap();
        }
        let past = RosterEntry::new(id(PEERS_MAX as u64 + 1), Vec::new());
        assert!(matches!(
            roster.insert(past.clone()),
            Err(RosterError::Full { .. })
        ));
        roster.remove(id(2));
        assert_eq!(roster.insert(past), Ok(()));
        let addresses = |count: u16| (1..=count).map(|port| format!("a:{port}").parse().unwrap());
        let limit = u16::try_from(ADDRESSES_MAX).unwrap();
        roster
            .insert(RosterEntry::new(id(1), addresses(limit).collect()))
            .unwrap();
        let past = RosterEntry::new(id(1), addresses(limit + 1).collect());
        assert!(matches!(
            roster.insert(past),
            Err(RosterError::TooManyAddresses { .. })
        ));
    }

    #[test]
    fn updating_a_suspended_node_keeps_its_suspension_and_pin() {
        let roster = Roster::closed();
        roster.insert(entry(1, "a:1").pinned([1; 32])).unwrap();
        assert!(roster.suspend(id(1)));
        roster.learn(id(1), vec!["b:1".parse().unwrap()]).unwrap();
        assert_eq!(roster.standing(id(1)), Standing::Suspended);
        roster.insert(entry(1, "c:1").pinned([1; 32])).unwrap();
        assert_eq!(roster.standing(id(1)), Standing::Suspended);
        assert!(roster.resume(id(1)));
        let known = roster.get(id(1)).unwrap();
        assert_eq!(
            (known.addresses[0].to_string(), known.pin),
            ("c:1".to_owned(), Some([1; 32]))
        );
    }

    #[test]
    fn nodes_are_known_only_for_a_closed_non_empty_roster() {
        let (closed, open) = (Roster::closed(), Roster::open());
        assert_eq!(closed.nodes(), None);
        for roster in [&closed, &open] {
            for node in 1..=3 {
                roster.insert(entry(node, "a:1")).unwrap();
            }
            assert!(roster.suspend(id(2)));
            roster.remove(id(3));
        }
        assert_eq!(closed.nodes(), Some(vec![id(1), id(2)]));
        assert_eq!(open.nodes(), None);
    }

    #[test]
    fn a_suspended_node_is_refused_until_it_is_resumed() {
        let roster = Roster::closed();
        roster.insert(entry(1, "a:1")).unwrap();
        assert!(roster.suspend(id(1)));
        assert_eq!(roster.standing(id(1)), Standing::Suspended);
        assert!(roster.members().is_empty());
        assert!(roster.resume(id(1)));
        assert_eq!(roster.standing(id(1)), Standing::Member { pin: None });
    }

    fn addresses(ports: &[u16]) -> Vec<PeerAddress> {
        let addresses = ports.iter().map(|port| format!("a:{port}"));
        addresses.map(|text| text.parse().unwrap()).collect()
    }

    fn listed(ports: &[u16]) -> Listed {
        let node = NodeId::new(1).unwrap();
        Listed::new(RosterEntry::new(node, addresses(ports)))
    }

    #[test]
    fn old_addresses_are_tried_last_after_a_move() {
        let mut node = listed(&[1, 2]);
        node.remember(addresses(&[3]));
        node.learn(addresses(&[4, 2]));
        assert_eq!(node.entry().addresses, addresses(&[4, 2, 1, 3]));
        node.remember(addresses(&[5, 6, 7]));
        assert_eq!(node.entry().addresses, addresses(&[4, 2, 5, 6, 7, 1]));
    }

    #[test]
    fn explicit_addresses_come_before_remembered_ones() {
        let mut node = listed(&[1, 2]);
        node.remember(addresses(&[3, 1]));
        node.remember(addresses(&[4, 5]));
        node.remember(addresses(&[3]));
        assert_eq!(node.entry().addresses, addresses(&[1, 2, 4, 5, 3]));
        assert!(node.matches(listed(&[1, 2]).entry()));
        assert!(!node.matches(listed(&[1]).entry()));
    }

    proptest! {
        /// The dial list always contains the explicitly set addresses. It also contains the most
        /// recently remembered addresses, as long as the list has room for them.
        #[test]
        fn explicit_and_latest_remembered_addresses_are_always_dialled(
            explicit in prop::collection::btree_set(1..40_u16, 0..ADDRESSES_MAX - REMEMBERED_MAX),
            learnt in prop::collection::vec(prop::collection::vec(1..40_u16, 1..=REMEMBERED_MAX), 0..20),
        ) {
            let explicit: Vec<_> = explicit.into_iter().collect();
            let mut node = listed(&explicit);
            for ports in &learnt {
                node.remember(addresses(ports));
                let dialled = &node.entry().addresses;
                prop_assert!(dialled.len() <= ADDRESSES_MAX);
                prop_assert!(dialled.starts_with(&addresses(&explicit)));
                prop_assert!(addresses(ports).iter().all(|learnt| dialled.contains(learnt)));
            }
        }
    }
}
