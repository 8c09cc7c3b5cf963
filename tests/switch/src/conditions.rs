//! The network conditions of one direction between two hosts.
//!
//! This module only defines the parameters and their limits. `path` applies them.

use std::time::Duration;

/// The largest UDP payload over IPv4: 65,535 bytes minus 20 for the IP header and 8 for the UDP
/// header. As in a kernel, a larger send fails. For a segmented send, the limit applies to the
/// whole batch.
pub const MAX_DATAGRAM_BYTES: usize = 65_507;

/// The largest payload of a UDP datagram in an Ethernet frame of 1,500 bytes.
const ETHERNET_DATAGRAM_BYTES: usize = 1_472;

/// The smallest default queue of a bandwidth-limited path, in bytes, typical of a small router.
/// Without it, a path with no delay would have no queue.
const MIN_QUEUE_BYTES: u64 = 256 * 1024;

/// Converts megabits per second to bytes per second.
pub const fn megabits(per_second: u64) -> u64 {
    per_second * 125_000
}

/// The conditions on one path. The default is a perfect network with no delay, loss or limits.
///
/// Only payload bytes count towards the bandwidth, queue and MTU. IP and UDP headers do not.
#[derive(Debug, Clone, PartialEq)]
pub struct Conditions {
    /// The propagation delay after a datagram leaves the queue.
    pub delay: Duration,
    /// The maximum random delay added to `delay`, uniformly distributed. Jitter alone does not
    /// reorder datagrams.
    pub jitter: Duration,
    /// How long each random choice of jitter lasts. Default: zero, which chooses anew for each
    /// datagram. On a busy path, that delays almost every datagram by nearly the maximum, because
    /// datagrams stay in order.
    pub jitter_period: Duration,
    /// The probability, from 0 to 1, that a datagram is lost. Loss happens after the bottleneck, so
    /// a lost datagram still uses bandwidth.
    pub loss: f64,
    /// The probability, from 0 to 1, that a datagram is delayed so that later ones overtake it.
    pub reordering: f64,
    /// The extra delay of a reordered datagram. Default: 5 ms.
    pub reordering_delay: Duration,
    /// The probability, from 0 to 1, that a datagram arrives twice in a row.
    pub duplication: f64,
    /// The probability, from 0 to 1, that one byte of a datagram is corrupted.
    pub corruption: f64,
    /// The bandwidth in bytes per second. Default: `None`, which is unlimited.
    pub bandwidth: Option<u64>,
    /// The queue size of a bandwidth-limited path, in bytes. Datagrams that do not fit are dropped.
    /// Default: `None`, which lets [`Conditions::queue_limit`] choose.
    pub queue_bytes: Option<u64>,
    /// Whether a simulated TCP CUBIC upload shares the path's bandwidth and queue. It has no effect
    /// if the bandwidth is unlimited. Default: `false`.
    pub competing_flow: bool,
    /// The largest datagram that the path carries. Default: [`MAX_DATAGRAM_BYTES`].
    pub mtu: usize,
    /// Whether a send with segmentation offload is accepted and then lost, as with a faulty driver.
    /// Default: `false`.
    pub loses_batches: bool,
    /// Whether datagrams with an ECN mark are lost, as at some firewalls. Default: `false`.
    pub loses_marked: bool,
}

impl Default for Conditions {
    fn default() -> Self {
        Self {
            delay: Duration::ZERO,
            jitter: Duration::ZERO,
            jitter_period: Duration::ZERO,
            loss: 0.0,
            reordering: 0.0,
            reordering_delay: Duration::from_millis(5),
            duplication: 0.0,
            corruption: 0.0,
            bandwidth: None,
            queue_bytes: None,
            competing_flow: false,
            mtu: MAX_DATAGRAM_BYTES,
            loses_batches: false,
            loses_marked: false,
        }
    }
}

impl Conditions {
    /// Returns conditions with this one-way delay and an Ethernet MTU, and no other impairments.
    pub fn delayed(delay: Duration) -> Self {
        Self {
            delay,
            mtu: ETHERNET_DATAGRAM_BYTES,
            ..Self::default()
        }
    }

    /// Returns the queue size in bytes. If `queue_bytes` is not set, this is the bandwidth times
    /// the round trip (twice `delay`), but at least 256 KiB. Returns `None` if the bandwidth is
    /// unlimited, because nothing is queued then.
    pub fn queue_limit(&self) -> Option<u64> {
        let bandwidth = self.bandwidth?;
        Some(self.queue_bytes.unwrap_or_else(|| {
            let round_trip = self.delay.as_nanos() * 2;
            let in_flight = u128::from(bandwidth) * round_trip / 1_000_000_000;
            u64::try_from(in_flight)
                .unwrap_or(u64::MAX)
                .max(MIN_QUEUE_BYTES)
        }))
    }

    /// Validates the conditions.
    ///
    /// # Panics
    ///
    /// If a probability is outside 0 to 1, or the bandwidth is 0 (block the path instead).
    pub(crate) fn assert_valid(&self) {
        for (name, probability) in [
            ("loss", self.loss),
            ("reordering", self.reordering),
            ("duplication", self.duplication),
            ("corruption", self.corruption),
        ] {
            assert!(
                (0.0..=1.0).contains(&probability),
                "{name} is a probability from 0 to 1, not {probability}"
            );
        }
        assert!(
            self.bandwidth != Some(0),
            "a bandwidth of 0 would never deliver: block the path instead"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_queue_is_a_bandwidth_delay_product_or_256_kib() {
        let long = Conditions {
            bandwidth: Some(megabits(1_000)),
            ..Conditions::delayed(Duration::from_millis(100))
        };
        assert_eq!(long.queue_limit(), Some(25_000_000));

        let short = Conditions {
            bandwidth: Some(megabits(100)),
            ..Conditions::delayed(Duration::from_millis(1))
        };
        assert_eq!(short.queue_limit(), Some(262_144));

        let set = Conditions {
            queue_bytes: Some(3_000),
            ..short
        };
        assert_eq!(set.queue_limit(), Some(3_000));
        assert_eq!(Conditions::default().queue_limit(), None);
    }

    #[test]
    #[should_panic(expected = "loss is a probability from 0 to 1, not 1.01")]
    fn a_probability_above_one_is_refused() {
        Conditions {
            loss: 1.01,
            ..Conditions::default()
        }
        .assert_valid();
    }
}
