//! A node's roster entry, and the order in which its addresses are tried:
//!
//! 1. The latest explicit addresses, from an operator, a discovery service or an address change in
//!    the cluster.
//! 2. Remembered addresses, from a membership, stored state or another node, newest first.
//! 3. The address at which the peer last authenticated, if none of the above responds (see
//!    [`dial`](crate::link)).
//!
//! Every dial round tries all of them, so an outdated address costs time but does not prevent a
//! link. Two nodes connect within one round as long as either knows a working address of the other.

use crate::limits::ADDRESSES_MAX;
use crate::{PeerAddress, RosterEntry};

/// Maximum number of remembered addresses. Each one can add up to
/// [`dial_limit`](crate::TransportConfig::dial_limit) to a dial round.
const REMEMBERED_MAX: usize = 4;

/// A roster entry, together with where its addresses came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    /// The entry, with its addresses in dial order.
    entry: RosterEntry,
    /// The number of explicit addresses. The addresses after them are remembered ones.
    explicit: usize,
    /// Whether the node is suspended for failure testing.
    pub(crate) suspended: bool,
}

impl Listed {
    /// Creates an entry whose addresses are all explicit.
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

    /// Returns whether `entry` matches the current explicit addresses, pin and dial mode.
    pub(crate) fn says(&self, entry: &RosterEntry) -> bool {
        let known = &self.entry;
        self.entry.addresses[..self.explicit] == entry.addresses
            && (known.pin, known.dial) == (entry.pin, entry.dial)
    }

    /// Adds remembered addresses. Known addresses keep their position, because two groups may
    /// remember different addresses and report them alternately.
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

    /// Replaces the explicit addresses. The old ones are kept as remembered addresses, because the
    /// update may itself be outdated.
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
        /// Explicit addresses are always dialled, and so are the most recently remembered ones as
        /// long as there is room.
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
