//! The state under the switch's lock: paths, sockets and datagrams in flight.
//!
//! All methods are synchronous. They return wakers, which the caller must wake after releasing the
//! lock.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeSet, BinaryHeap};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::task::Waker;

use bytes::Bytes;
use quinn::udp::{EcnCodepoint, Transmit};
use tokio::time::Instant;

use crate::conditions::MAX_DATAGRAM_BYTES;
use crate::counters::Drops;
use crate::guards::Guards;
use crate::inboxes::{Arrival, Binding, Departure, Full, Inboxes};
use crate::path::Outcome;
use crate::paths::Paths;

/// The maximum number of bytes in flight on the whole switch.
///
/// It only protects the test process from a sender with unlimited bandwidth on a path with a long
/// delay. 256 MiB is more than ten times the bandwidth-delay product of the largest network in the
/// tests (1 Gbit/s at 200 ms).
const IN_FLIGHT_LIMIT_BYTES: usize = 256 * 1024 * 1024;

/// A datagram, from the moment it is sent until it is read.
#[derive(Debug, Clone)]
pub(crate) struct Datagram {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) payload: Bytes,
    pub(crate) ecn: Option<EcnCodepoint>,
}

/// A datagram in flight. The sequence number keeps datagrams with the same due time in sending
/// order.
#[derive(Debug)]
struct InFlight {
    at: Instant,
    sequence: u64,
    datagram: Datagram,
}

impl PartialEq for InFlight {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for InFlight {}

impl PartialOrd for InFlight {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for InFlight {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// A function that is called with the source, the destination and the length of each datagram.
pub(crate) struct Observer(pub(crate) Box<dyn FnMut(SocketAddr, SocketAddr, usize) + Send>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

/// All state that the lock protects.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) paths: Paths,
    pub(crate) inboxes: Inboxes,
    pub(crate) guards: Guards,
    /// Hosts whose outgoing datagrams are dropped.
    pub(crate) silenced: BTreeSet<IpAddr>,
    pub(crate) observer: Option<Observer>,
    in_flight: BinaryHeap<Reverse<InFlight>>,
    in_flight_bytes: usize,
    in_flight_limit_bytes: usize,
    sequence: u64,
}

impl State {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            paths: Paths::new(seed),
            inboxes: Inboxes::default(),
            guards: Guards::default(),
            silenced: BTreeSet::new(),
            observer: None,
            in_flight: BinaryHeap::new(),
            in_flight_bytes: 0,
            in_flight_limit_bytes: IN_FLIGHT_LIMIT_BYTES,
            sequence: 0,
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.in_flight.peek().map(|Reverse(next)| next.at)
    }

    /// Splits `transmit` into datagrams and sends them. Returns `true` if one is due before all
    /// others in flight, in which case the delivery task must be woken.
    pub(crate) fn send(&mut self, from: Binding, transmit: &Transmit<'_>, now: Instant) -> bool {
        // A dual-stack socket gives IPv4 destinations in mapped form.
        let to = canonical(transmit.destination);
        let departure = self.inboxes.departure(from, to);
        let Departure::From(source) = departure else {
            let counters = self.count_unsent(from.address, to, transmit.contents.len());
            match departure {
                Departure::NoRoute => counters.no_route += 1,
                Departure::Detached | Departure::From(_) => counters.detached += 1,
            }
            return false;
        };
        if transmit.contents.len() > MAX_DATAGRAM_BYTES {
            let counters = self.count_unsent(source, to, transmit.contents.len());
            counters.too_large += 1;
            return false;
        }
        let conditions = self.paths.conditions(source.ip(), to.ip());
        let is_batch = transmit
            .segment_size
            .is_some_and(|size| size < transmit.contents.len());
        if (conditions.loses_batches && is_batch)
            || (conditions.loses_marked && transmit.ecn.is_some())
        {
            self.count_unsent(source, to, transmit.contents.len()).lost += 1;
            return false;
        }
        let due_before = self.next_due();
        // Copy the batch once. Its datagrams are slices of that copy.
        let mut rest = Bytes::copy_from_slice(transmit.contents);
        let segment = transmit.segment_size.unwrap_or(rest.len()).max(1);
        loop {
            let payload = rest.split_to(segment.min(rest.len()));
            let datagram = Datagram {
                from: source,
                to,
                payload,
                ecn: transmit.ecn,
            };
            let bytes = datagram.payload.len();
            match self.inboxes.hold(from, datagram) {
                Ok(Some(datagram)) => self.send_one(datagram, now),
                Ok(None) => {}
                Err(Full) => self.count_unsent(source, to, bytes).held_full += 1,
            }
            if rest.is_empty() {
                break;
            }
        }
        self.is_earlier(due_before)
    }

    /// Resumes the socket at `address` and sends its held datagrams. Returns the reader to wake,
    /// and whether the delivery task must be woken.
    pub(crate) fn resume(&mut self, address: SocketAddr, now: Instant) -> (Option<Waker>, bool) {
        let due_before = self.next_due();
        let continued = self.inboxes.resume(address);
        for datagram in continued.held {
            self.send_one(datagram, now);
        }
        (continued.reader, self.is_earlier(due_before))
    }

    /// Returns whether the next due time is now earlier than `due_before`.
    fn is_earlier(&self, due_before: Option<Instant>) -> bool {
        match (self.next_due(), due_before) {
            (Some(due), Some(before)) => due < before,
            (due, _) => due.is_some(),
        }
    }

    /// Counts a send that is dropped before it reaches its path.
    fn count_unsent(&mut self, from: SocketAddr, to: SocketAddr, bytes: usize) -> &mut Drops {
        let counters = &mut self.paths.between(from.ip(), to.ip()).counters;
        counters.sent += 1;
        counters.sent_bytes += bytes as u64;
        &mut counters.dropped
    }

    fn send_one(&mut self, mut datagram: Datagram, now: Instant) {
        let bytes = datagram.payload.len();
        let (from, to) = (datagram.from.ip(), datagram.to.ip());
        if let Some(Observer(observe)) = &mut self.observer {
            observe(datagram.from, datagram.to, bytes);
        }
        self.guards.leaves(datagram.from, datagram.to, now);
        let cut = self.silenced.contains(&from);
        match self.paths.send(from, to, bytes, now, cut) {
            Outcome::Dropped => {}
            Outcome::Due {
                at,
                copied,
                corrupted,
            } => {
                if let Some(how) = corrupted {
                    datagram.payload = corrupt(&datagram.payload, how);
                }
                if copied {
                    self.carry(at, datagram.clone());
                }
                self.carry(at, datagram);
            }
        }
    }

    fn carry(&mut self, at: Instant, datagram: Datagram) {
        let bytes = datagram.payload.len();
        if self.in_flight_bytes + bytes > self.in_flight_limit_bytes {
            let path = self.paths.between(datagram.from.ip(), datagram.to.ip());
            path.counters.dropped.switch_full += 1;
            return;
        }
        self.in_flight_bytes += bytes;
        self.sequence += 1;
        self.in_flight.push(Reverse(InFlight {
            at,
            sequence: self.sequence,
            datagram,
        }));
    }

    /// Delivers all datagrams due by `now` and returns the readers to wake.
    pub(crate) fn deliver(&mut self, now: Instant) -> Vec<Waker> {
        let mut readers = Vec::new();
        while self.next_due().is_some_and(|due| due <= now)
            && let Some(Reverse(next)) = self.in_flight.pop()
        {
            let datagram = next.datagram;
            let bytes = datagram.payload.len();
            self.in_flight_bytes -= bytes;
            let path = self.paths.between(datagram.from.ip(), datagram.to.ip());
            let counters = &mut path.counters;
            if path.blocked || self.silenced.contains(&datagram.from.ip()) {
                counters.dropped.blocked += 1;
                continue;
            }
            if !self.guards.lets_in(datagram.from, datagram.to, now) {
                counters.dropped.guarded += 1;
                continue;
            }
            match self.inboxes.put(datagram) {
                Arrival::Unread(reader) => {
                    counters.delivered += 1;
                    counters.delivered_bytes += bytes as u64;
                    readers.extend(reader);
                }
                Arrival::Unbound => counters.dropped.unbound += 1,
                Arrival::Full => counters.dropped.receive_buffer += 1,
            }
        }
        readers
    }
}

/// Returns a copy of `payload` with one byte changed.
fn corrupt(payload: &Bytes, how: u64) -> Bytes {
    let mut bytes = payload.to_vec();
    let [mask, place @ ..] = how.to_be_bytes();
    let place = place
        .iter()
        .fold(0, |place, &byte| place << 8 | usize::from(byte));
    let length = bytes.len().max(1);
    if let Some(byte) = bytes.get_mut(place % length) {
        // Any nonzero mask changes the byte.
        *byte ^= mask.max(1);
    }
    bytes.into()
}

/// Converts an IPv4-mapped address to IPv4, and leaves other addresses unchanged.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::SocketOptions;

    #[tokio::test(start_paused = true)]
    async fn bytes_in_flight_are_bounded() {
        let mut state = State::new(1);
        state.in_flight_limit_bytes = 100;
        let source = "10.0.0.1:1".parse().unwrap();
        let from = state
            .inboxes
            .bind(&[source], &SocketOptions::default())
            .unwrap();
        let mut send = |bytes: usize| {
            let transmit = Transmit {
                destination: "10.0.0.2:1".parse().unwrap(),
                ecn: None,
                contents: &vec![0; bytes],
                segment_size: None,
                src_ip: None,
            };
            state.send(from, &transmit, Instant::now());
            state.paths.total().dropped.switch_full
        };
        assert_eq!(send(60), 0);
        assert_eq!(send(40), 0);
        assert_eq!(send(1), 1);
        state.deliver(Instant::now());
        assert_eq!((state.in_flight(), state.in_flight_bytes), (0, 0));
    }
}
