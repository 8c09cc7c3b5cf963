//! Limits on handshakes with unauthenticated peers. Each such handshake occupies a slot, called a
//! [`Place`].
//!
//! The source address of a first packet can be spoofed. An unvalidated address can therefore only
//! use up slots whose exhaustion harms no one else. The per-source limit and the slots reserved for
//! known peers apply only to addresses validated with a Retry token.
//!
//! A known peer is sent a Retry even when unknown addresses are ignored, because it could not
//! otherwise use the reserve. Peers are recognized by IP address alone, because a NAT may change
//! the port each time.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

/// The limits on concurrent unauthenticated handshakes. See the corresponding fields of
/// [`TransportConfig`](crate::TransportConfig), which validates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlaceLimits {
    /// The number of occupied slots at which addresses must be validated first.
    pub soft: usize,
    /// The total number of slots.
    pub max: usize,
    /// The number of slots, out of `max`, that only known peers at validated addresses may use.
    pub reserved: usize,
    /// The maximum number of slots for one validated source.
    pub per_source: usize,
}

/// The numbers of occupied slots when a connection attempt arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacesTaken {
    /// All occupied slots.
    pub all: usize,
    /// Slots occupied by anyone other than a known peer at a validated address.
    pub strangers: usize,
    /// Slots occupied by validated attempts from the same source.
    pub of_source: usize,
}

/// An incoming connection attempt, as described by its first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Knock {
    /// The claimed source address.
    pub address: IpAddr,
    /// Whether the packet carries a Retry token that was sent to that address.
    pub validated: bool,
    /// Whether the address belongs to a known peer.
    pub known: bool,
}

/// The decision about an incoming connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reception {
    /// Give the attempt a slot and start TLS.
    Accept,
    /// Ask the sender to retry with a token. This keeps no state, and the response is smaller than
    /// the request.
    Retry,
    /// Drop the packet without a response.
    Ignore,
    /// Refuse the connection. Used only for validated addresses, so a refusal never goes to a
    /// spoofed one.
    Refuse,
}

/// Decides how to handle a connection attempt, given the currently occupied slots.
pub const fn receive(limits: &PlaceLimits, taken: PlacesTaken, knock: &Knock) -> Reception {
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
    if taken.all < limits.max && (knock.known || room_for_strangers) {
        Reception::Accept
    } else {
        Reception::Ignore
    }
}

/// The key for the per-source limit, and whether it is a known peer.
///
/// A known peer is keyed by its full address, because a cluster's nodes often share a subnet.
/// Anyone else is keyed by the smallest allocation that a network customer gets: an IPv4 address or
/// an IPv6 /64, within which a host can use any number of addresses.
type Source = (IpAddr, bool);

const fn source(knock: &Knock) -> Source {
    match knock.address {
        IpAddr::V6(address) if !knock.known => {
            let subnet = address.to_bits() >> 64 << 64;
            (IpAddr::V6(Ipv6Addr::from_bits(subnet)), false)
        }
        address => (address, knock.known),
    }
}

/// An occupied handshake slot. Release it with [`Places::give_back`].
#[derive(Debug)]
#[must_use = "the slot leaks unless it is passed to `give_back`"]
pub struct Place {
    stranger: bool,
    source: Option<Source>,
}

/// Tracks the occupied handshake slots.
#[derive(Debug)]
pub struct Places {
    limits: PlaceLimits,
    all: usize,
    strangers: usize,
    /// The number of slots held by each validated source. Has at most one entry per slot.
    of_source: HashMap<Source, usize>,
}

impl Places {
    /// Creates a tracker with all slots free.
    pub fn new(limits: PlaceLimits) -> Self {
        Self {
            limits,
            all: 0,
            strangers: 0,
            of_source: HashMap::new(),
        }
    }

    /// Returns the slot counts that apply to a connection attempt.
    pub fn taken(&self, knock: &Knock) -> PlacesTaken {
        let of_source = self.of_source.get(&source(knock));
        PlacesTaken {
            all: self.all,
            strangers: self.strangers,
            of_source: of_source.copied().unwrap_or(0),
        }
    }

    /// Decides how to handle a connection attempt, and allocates a slot if the attempt is accepted.
    pub fn receive(&mut self, knock: &Knock) -> (Reception, Option<Place>) {
        let reception = receive(&self.limits, self.taken(knock), knock);
        let place = (reception == Reception::Accept).then(|| self.take(knock));
        (reception, place)
    }

    fn take(&mut self, knock: &Knock) -> Place {
        let place = Place {
            stranger: !(knock.validated && knock.known),
            source: knock.validated.then(|| source(knock)),
        };
        self.all += 1;
        self.strangers += usize::from(place.stranger);
        if let Some(source) = place.source {
            *self.of_source.entry(source).or_insert(0) += 1;
        }
        place
    }

    /// Releases a slot, after the peer has completed TLS or the connection has ended.
    pub fn give_back(&mut self, place: Place) {
        self.all = self.all.saturating_sub(1);
        self.strangers = self.strangers.saturating_sub(usize::from(place.stranger));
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
