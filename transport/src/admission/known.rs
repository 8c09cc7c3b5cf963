//! Tracks the IP addresses of known peers. An address is known if the roster lists it, if a host
//! name in the roster resolved to it, or if a peer connected from it.
//!
//! A known address does not authenticate a peer. It only allows a connection attempt to use a
//! reserved handshake slot. Ports are ignored, because a NAT may assign a different port to each
//! connection.

use std::collections::HashMap;
use std::net::IpAddr;

use quicraft_identity::NodeId;

/// The source from which this node learned a peer's IP address. New addresses replace the peer's
/// earlier addresses from the same source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub(crate) enum Learned {
    /// The roster lists the address.
    Listed,
    /// A name in the roster resolved to the address during the last dial.
    Resolved,
    /// The peer dialled from this address when it last established a link.
    Linked,
}

impl Learned {
    const ALL: [Self; 3] = [Self::Listed, Self::Resolved, Self::Linked];
}

/// The IP addresses of known peers.
///
/// The callers bound its size: each peer has at most
/// [`ADDRESSES_MAX`](crate::limits::ADDRESSES_MAX) listed addresses,
/// [`DIAL_TARGETS_MAX`](crate::limits::DIAL_TARGETS_MAX) resolved addresses and one link address.
#[derive(Debug, Default)]
pub(crate) struct KnownAddresses {
    by_peer: HashMap<(NodeId, Learned), Vec<IpAddr>>,
    /// The number of times that each IP address appears in `by_peer`.
    count: HashMap<IpAddr, usize>,
}

impl KnownAddresses {
    /// Stores a peer's IP addresses from one source, such as the roster or DNS. They replace the
    /// peer's earlier addresses from that source.
    pub(crate) fn learn(
        &mut self,
        node: NodeId,
        learned: Learned,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) {
        let addresses: Vec<_> = addresses
            .into_iter()
            .map(|address| address.to_canonical())
            .collect();
        for address in &addresses {
            *self.count.entry(*address).or_insert(0) += 1;
        }

        let previous = if addresses.is_empty() {
            self.by_peer.remove(&(node, learned))
        } else {
            self.by_peer.insert((node, learned), addresses)
        };
        for address in previous.unwrap_or_default() {
            self.uncount(address);
        }
    }

    /// Removes all addresses of a peer that is no longer admitted.
    pub(crate) fn forget(&mut self, node: NodeId) {
        for learned in Learned::ALL {
            self.learn(node, learned, []);
        }
    }

    /// Returns whether `address` belongs to a known peer.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.count.contains_key(&address.to_canonical())
    }

    fn uncount(&mut self, address: IpAddr) {
        debug_assert!(
            self.count.contains_key(&address),
            "every stored address is counted"
        );
        if let Some(count) = self.count.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.count.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(node: u64) -> NodeId {
        NodeId::new(node).unwrap()
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn address_is_known_while_any_peer_has_it() {
        let mut known = KnownAddresses::default();
        let (a, b) = (ip("10.0.0.1"), ip("10.0.0.2"));
        known.learn(id(1), Learned::Listed, [a, b]);
        known.learn(id(1), Learned::Linked, [a]);
        known.learn(id(2), Learned::Resolved, [b, b]);
        // New addresses replace the old ones.
        known.learn(id(1), Learned::Listed, [b]);
        assert!(known.contains(a), "the link came from this address");
        known.learn(id(1), Learned::Linked, []);
        assert!(!known.contains(a));
        known.forget(id(1));
        assert!(known.contains(b), "another peer still has this address");
        known.forget(id(2));
        assert!(!known.contains(b));
        assert!(known.by_peer.is_empty() && known.count.is_empty());
    }

    #[test]
    fn ipv4_mapped_address_equals_the_ipv4_address() {
        let mut known = KnownAddresses::default();
        known.learn(id(1), Learned::Linked, [ip("::ffff:10.0.0.1")]);
        assert!(known.contains(ip("10.0.0.1")));
        known.learn(id(1), Learned::Linked, [ip("10.0.0.2")]);
        assert!(known.contains(ip("::ffff:10.0.0.2")));
        assert!(!known.contains(ip("::ffff:10.0.0.1")));
    }
}
