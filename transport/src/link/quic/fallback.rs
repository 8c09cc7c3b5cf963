//! Falls back to plain datagrams on paths that lose our batches or our ECN marks.
//!
//! **Batches.** Some drivers accept a send with segmentation offload, and then drop it. A link that
//! loses about as many packets as it sends in batches, in addition to the ordinary losses among its
//! other packets, therefore sends single datagrams for a while.
//! A network outage causes the same losses, so the first pause in batching is short. It grows each
//! time that batches are lost again. A handshake is never batched.
//!
//! **ECN.** Some routers drop every marked packet. Every third dial in a row is therefore sent
//! without the mark, and a node marks its response to a handshake only if the handshake arrived
//! marked. quinn then finds that its marks do not arrive, and stops marking the connection's
//! packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use quinn::ConnectionStats;
use tokio::time::Instant;

use crate::address::canonical;
use crate::limits::BATCH_PAUSE_MIN;
use crate::lock::lock;

/// The interval at which a link compares its batches with its losses.
pub(crate) const BATCH_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The longest pause in batching.
const BATCH_PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

const BATCH_PAUSE_FACTOR: u32 = 6;

/// The minimum number of batched datagrams in an interval for its losses to be evaluated.
const BATCHED_MIN: u64 = 4;

/// A path may lose one in this many sends without that counting against the batches. quinn reports only
/// the total of the losses, and most packets of a link may be single ones.
const SENDS_PER_ORDINARY_LOSS: u64 = 8;

/// One in this many consecutive dials is sent without the ECN mark.
const DIALS_PER_UNMARKED: u32 = 3;

/// The maximum number of addresses that are remembered as unmarked. The limit is needed because
/// anyone can add an address by sending a handshake packet.
const UNMARKED_MAX: usize = 1_024;

/// Returns whether a datagram belongs to a handshake, because it has a long header (RFC 9000, 17.2).
pub(super) fn is_handshake(datagram: &[u8]) -> bool {
    const LONG_HEADER: u8 = 0x80;

    datagram
        .first()
        .is_some_and(|first| first & LONG_HEADER != 0)
}

/// Returns whether the next dial carries the ECN mark, after `failed` consecutive failed dials.
pub(crate) const fn marks_dial(failed: u32) -> bool {
    failed % DIALS_PER_UNMARKED != DIALS_PER_UNMARKED - 1
}

/// The datagrams that a connection has batched, and the packets that it has lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The datagrams that followed another one in the same send.
    batched: u64,
    sends: u64,
    lost: u64,
}

impl Traffic {
    pub(crate) const fn of(stats: &ConnectionStats) -> Self {
        Self {
            batched: stats.udp_tx.datagrams.saturating_sub(stats.udp_tx.ios),
            sends: stats.udp_tx.ios,
            lost: stats.path.lost_packets,
        }
    }

    pub(crate) const fn since(self, earlier: Self) -> Self {
        Self {
            batched: self.batched.saturating_sub(earlier.batched),
            sends: self.sends.saturating_sub(earlier.sends),
            lost: self.lost.saturating_sub(earlier.lost),
        }
    }

    /// Returns whether the losses beyond the ordinary ones amount to three quarters of the batched
    /// datagrams.
    const fn loses_batches(self) -> bool {
        let ordinary = self.sends.div_ceil(SENDS_PER_ORDINARY_LOSS);
        self.lost.saturating_sub(ordinary) >= self.batched - self.batched / 4
    }
}

/// The latest pause in the batching for one address.
#[derive(Clone, Copy, Debug)]
struct Pause {
    length: Duration,
    until: Instant,
    /// Whether the pause still applies. It ends only in `check_batches`, so that no check interval
    /// mixes batched and single datagrams.
    is_active: bool,
}

/// The addresses to which a node sends plain datagrams.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks {
    pauses: Mutex<BTreeMap<SocketAddr, Pause>>,
    unmarked: Mutex<BTreeSet<SocketAddr>>,
}

impl Fallbacks {
    /// Returns whether datagrams to `address` may be sent in batches.
    pub(crate) fn batches(&self, address: SocketAddr) -> bool {
        let pauses = lock(&self.pauses);
        match pauses.get(&canonical(address)) {
            Some(pause) => !pause.is_active,
            None => true,
        }
    }

    /// Checks whether the `traffic` to `address` since the last check shows that batches are being
    /// lost. Returns the length of the pause in batching, if one begins now.
    pub(crate) fn check_batches(
        &self,
        address: SocketAddr,
        traffic: Traffic,
        now: Instant,
    ) -> Option<Duration> {
        let address = canonical(address);
        let mut pauses = lock(&self.pauses);
        if let Some(pause) = pauses.get_mut(&address)
            && pause.is_active
        {
            pause.is_active = now < pause.until;
            return None;
        }

        if traffic.batched < BATCHED_MIN {
            return None;
        }
        let previous = pauses.remove(&address);
        if !traffic.loses_batches() {
            return None;
        }

        let length = match previous {
            Some(previous) => BATCH_PAUSE_MAX.min(previous.length * BATCH_PAUSE_FACTOR),
            None => BATCH_PAUSE_MIN,
        };
        // Remove pauses that ended long ago, or the former addresses of peers would accumulate.
        pauses.retain(|_, pause| now < pause.until + BATCH_PAUSE_MAX);
        let pause = Pause {
            length,
            until: now + length,
            is_active: true,
        };
        pauses.insert(address, pause);
        Some(length)
    }

    /// Returns whether handshake packets to `address` keep their ECN mark.
    pub(crate) fn marks(&self, address: SocketAddr) -> bool {
        !lock(&self.unmarked).contains(&canonical(address))
    }

    pub(crate) fn set_marks(&self, address: SocketAddr, marks: bool) {
        let address = canonical(address);
        let mut unmarked = lock(&self.unmarked);
        if marks {
            unmarked.remove(&address);
            return;
        }

        if unmarked.len() == UNMARKED_MAX && !unmarked.contains(&address) {
            unmarked.pop_first();
        }
        unmarked.insert(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOSING: Traffic = Traffic {
        batched: 20,
        sends: 16,
        lost: 17,
    };

    const PASSING: Traffic = Traffic {
        batched: 20,
        sends: 16,
        lost: 16,
    };

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[test]
    fn pause_grows_while_batches_are_lost_and_starts_over_once_they_pass() {
        let fallbacks = Fallbacks::default();
        let mut now = Instant::now();
        let mut pause_after = |traffic| {
            let pause = fallbacks.check_batches(address(1), traffic, now)?;
            assert!(!fallbacks.batches(address(1)) && fallbacks.batches(address(2)));
            now += pause;
            assert_eq!(fallbacks.check_batches(address(1), PASSING, now), None);
            assert!(fallbacks.batches(address(1)));
            Some(pause.as_secs())
        };
        let pauses = [LOSING; 5].map(&mut pause_after);
        assert_eq!(pauses, [10, 60, 360, 2_160, 3_600].map(Some));
        assert_eq!(pause_after(Traffic::default()), None);
        assert_eq!(pause_after(LOSING), Some(3_600));
        assert_eq!(pause_after(PASSING), None);
        assert_eq!(pause_after(LOSING), Some(10));
    }

    #[test]
    fn ordinary_loss_of_single_datagrams_does_not_pause_batching() {
        let lossy = Traffic {
            batched: BATCHED_MIN,
            sends: 100,
            lost: 10,
        };
        let pause = Fallbacks::default().check_batches(address(1), lossy, Instant::now());
        assert_eq!(pause, None);
    }

    #[test]
    fn unmarked_addresses_are_limited() {
        let fallbacks = Fallbacks::default();
        let ports = 1..=u16::try_from(UNMARKED_MAX + 1).unwrap();
        for port in ports.clone() {
            fallbacks.set_marks(address(port), false);
        }
        let marked = ports.filter(|&port| fallbacks.marks(address(port)));
        assert_eq!(marked.count(), 1);
    }
}
