//! A node's roster entry, which keeps the node's addresses in the order in which they are dialled:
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

use crate::limits::ADDRESSES_MAX;
use crate::{PeerAddress, RosterEntry};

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
    pub(crate) fn says(&self, entry: &RosterEntry) -> bool {
        let known = &self.entry;
        self.entry.addresses[..self.explicit] == entry.addresses
            && (known.pin, known.dial) == (entry.pin, entry.dial)
    }

    /// Adds possibly outdated addresses, which are dialled after the explicitly set addresses. An
    /// address that is already in the list keeps its position. Otherwise, two groups that report
    /// different addresses for the node would keep reordering the list.
    pub(crate) fn remember(&mut self, addresses: Vec<PeerAddress>) {
        let known = &mut self.entry.addresses;
        let mut place = self.explicit;
        for address in &addresses {
            if !known.contains(address) {
                known.insert(place, address.clone());
                place += 1;
            }
        }
        let room = ADDRESSES_MAX.min(self.explicit + REMEMBERED_MAX);
        while known.len() > room {
            let older = known
                .iter()
                .rposition(|address| !addresses.contains(address));
            known.remove(
                older
                    .filter(|&older| older >= self.explicit)
                    .unwrap_or(room),
            );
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
        self.entry != before
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quicraft_identity::NodeId;

    use super::*;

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
        assert!(node.says(listed(&[1, 2]).entry()));
        assert!(!node.says(listed(&[1]).entry()));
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
