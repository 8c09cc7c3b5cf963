//! Limits the number of concurrent handshakes with unauthenticated peers. Each such handshake
//! occupies a slot, which is represented by a [`Place`].
//!
//! The source address of a connection's first packet can be spoofed. An attempt from an unvalidated
//! address must therefore not be able to lock out the real owner of that address. For this reason,
//! the per-source limit and the slots reserved for known peers apply only to addresses that have
//! been validated with a QUIC Retry token.
//!
//! A known peer is sent a Retry even while attempts from unknown addresses are ignored, because the
//! peer must validate its address before it can use a reserved slot. Peers are recognized by IP
//! address alone, because a NAT may assign a different port to each connection.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

/// The limits on concurrent handshakes with unauthenticated peers. The values come from the
/// handshake settings of [`TransportConfig`](crate::TransportConfig), and are validated there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlaceLimits {
    /// Once this many handshake slots are occupied, a new peer must validate its address before it
    /// gets a slot.
    pub soft: usize,
    /// The total number of handshake slots.
    pub max: usize,
    /// The number of handshake slots that are reserved for known peers whose address has been
    /// validated. These slots are included in `max`.
    pub reserved: usize,
    /// The maximum number of concurrent handshakes from one validated source address.
    pub per_source: usize,
}

/// The counts of occupied handshake slots at the moment when a connection attempt arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlacesTaken {
    /// The total number of occupied handshake slots.
    pub all: usize,
    /// The number of slots that count against the unreserved capacity. These are held by attempts
    /// whose address does not belong to a known peer or has not been validated.
    pub strangers: usize,
    /// The number of slots held by other attempts from the new attempt's source address. Only
    /// attempts that have validated their address are counted.
    pub of_source: usize,
}

/// An incoming connection attempt, as described by its first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Knock {
    /// The source IP address of the packet, which may be spoofed.
    pub address: IpAddr,
    /// Whether the packet carries a Retry token that this node sent to the packet's source address.
    pub validated: bool,
    /// Whether the address belongs to a known peer.
    pub known: bool,
}

/// The decision about an incoming connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum Reception {
    /// Give the connection attempt a handshake slot and start the TLS handshake.
    Accept,
    /// Ask the sender to validate its address by retrying with a token. This node keeps no state
    /// for the attempt, and the response is smaller than the request.
    Retry,
    /// Drop the packet without a response.
    Ignore,
    /// Refuse the connection. This is used only for validated addresses, so that a refusal is never
    /// sent to a spoofed address.
    Refuse,
}

/// Decides how to handle a connection attempt, given the currently occupied slots.
pub(crate) const fn receive(limits: &PlaceLimits, taken: PlacesTaken, knock: &Knock) -> Reception {
    // Protocol rule T6: decide whether the attempt is ignored or must validate its address first.
    let room_for_strangers = taken.strangers < limits.max - limits.reserved;
    if !knock.validated {
        if taken.all < limits.soft {
            return Reception::Accept;
        }
        // A known peer must validate its address before it can use the reserve. Anyone spoofing
        // that address gets only what they would get below the hard limit: a packet smaller than
        // their own.
        return if room_for_strangers || knock.known {
            Reception::Retry
        } else {
            Reception::Ignore
        };
    }

    if taken.of_source >= limits.per_source {
        return Reception::Refuse;
    }
    let is_eligible = knock.known || room_for_strangers;
    if taken.all < limits.max && is_eligible {
        Reception::Accept
    } else {
        Reception::Ignore
    }
}

/// The key under which handshakes are counted for the per-source limit.
///
/// For a known peer, the key holds the full address, because the nodes of a cluster often share a
/// subnet. For any other sender, the key holds the IPv4 address or the IPv6 /64 prefix. These are
/// the smallest allocations that a network customer gets, and a host can use any number of
/// addresses within its /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Source {
    address: IpAddr,
    known: bool,
}

const fn source(knock: &Knock) -> Source {
    let address = match knock.address {
        IpAddr::V6(address) if !knock.known => {
            // Clear the lower 64 bits, which leaves the /64 prefix.
            let subnet = address.to_bits() >> 64 << 64;
            IpAddr::V6(Ipv6Addr::from_bits(subnet))
        }
        address => address,
    };
    Source {
        address,
        known: knock.known,
    }
}

/// An occupied handshake slot. Release it with [`Places::give_back`].
#[derive(Debug)]
#[must_use = "the slot leaks unless it is passed to `give_back`"]
pub(crate) struct Place {
    stranger: bool,
    source: Option<Source>,
}

/// Tracks the occupied handshake slots.
#[derive(Debug)]
pub(crate) struct Places {
    limits: PlaceLimits,
    all: usize,
    strangers: usize,
    /// The number of slots held by each validated source address. The map has at most one entry per
    /// slot.
    of_source: HashMap<Source, usize>,
}

impl Places {
    /// Creates a tracker with all slots free.
    pub(crate) fn new(limits: PlaceLimits) -> Self {
        Self {
            limits,
            all: 0,
            strangers: 0,
            of_source: HashMap::new(),
        }
    }

    /// Returns the counts of occupied slots that are needed to decide whether to accept a
    /// connection attempt.
    pub(crate) fn taken(&self, knock: &Knock) -> PlacesTaken {
        let of_source = self.of_source.get(&source(knock)).copied().unwrap_or(0);
        PlacesTaken {
            all: self.all,
            strangers: self.strangers,
            of_source,
        }
    }

    /// Decides how to handle a connection attempt, and allocates a slot if the attempt is accepted.
    pub(crate) fn receive(&mut self, knock: &Knock) -> (Reception, Option<Place>) {
        let reception = receive(&self.limits, self.taken(knock), knock);
        match reception {
            Reception::Accept => (reception, Some(self.take(knock))),
            Reception::Retry | Reception::Ignore | Reception::Refuse => (reception, None),
        }
    }

    fn take(&mut self, knock: &Knock) -> Place {
        let place = if knock.validated {
            Place {
                stranger: !knock.known,
                source: Some(source(knock)),
            }
        } else {
            Place {
                stranger: true,
                source: None,
            }
        };

        self.all += 1;
        if place.stranger {
            self.strangers += 1;
        }
        if let Some(source) = place.source {
            *self.of_source.entry(source).or_insert(0) += 1;
        }
        place
    }

    /// Releases a slot, after the peer has completed TLS or the connection has ended.
    pub(crate) fn give_back(&mut self, place: Place) {
        self.all = self.all.saturating_sub(1);
        if place.stranger {
            self.strangers = self.strangers.saturating_sub(1);
        }

        let Some(source) = place.source else {
            return;
        };
        if let Some(count) = self.of_source.get_mut(&source) {
            *count -= 1;
            if *count == 0 {
                self.of_source.remove(&source);
            }
        }
    }
}

#[cfg(test)]
mod tests;
