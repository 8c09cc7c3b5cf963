//! The estimates of a network path: its bandwidth, its round-trip time without queueing, and its
//! jitter.

use std::time::{Duration, Instant};

use super::delivery_rate::bytes_in;
use crate::link::quic::config::UNACKNOWLEDGED_PACKETS_MAX;

/// Packets are paced only if the path's base round-trip time is at least this long.
///
/// quinn sends bursts of 2 ms and sleeps in between, using timers that fire up to a millisecond
/// late. On a path with a shorter round-trip time, one burst is the whole window and arrives long
/// before the timer fires. The sender would then spend much of its time asleep.
pub(super) const PACED_RTT_MIN: Duration = Duration::from_millis(2);

/// The minimum target for the queueing delay on a paced path. A shorter queue would run empty while
/// the sender sleeps between quinn's bursts of 2 ms.
const QUEUE_PACED: Duration = Duration::from_millis(2);

/// The target for the queueing delay on an unpaced path. A longer queue delays heartbeats without
/// improving throughput.
const QUEUE_UNPACED: Duration = Duration::from_micros(500);

/// On a long path, the target for the queueing delay is the round-trip time divided by this value,
/// for example 3 ms on a 100 ms path.
const QUEUE_DIVISOR: u32 = 32;

/// The most that a burst of packets adds to the target for the queueing delay. The value is the
/// duration of a burst at 20 Mbit/s. It is capped because a lower delivery rate may only mean that
/// the link has a small share of a fast path, on which bursts take almost no time.
const BURST_MAX: Duration = Duration::from_millis(6);

/// The measurements of one round, which lasts one round trip and at least 10 ms.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) start: Instant,
    pub(super) delivered: u64,
    pub(super) lost: u64,
    /// Whether a router marked a packet with ECN.
    pub(super) marked: bool,
    /// The most bytes that were in flight when an acknowledgement arrived.
    pub(super) peak_in_flight: u64,
    pub(super) min_rtt: Duration,
    rtt_sum: Duration,
    acks: u32,
    /// The number of acknowledgements that arrived while the sender had more data than it was
    /// allowed to send.
    limited_acks: u32,
}

impl Round {
    pub(super) const fn new(start: Instant) -> Self {
        Self {
            start,
            delivered: 0,
            lost: 0,
            marked: false,
            peak_in_flight: 0,
            min_rtt: Duration::MAX,
            rtt_sum: Duration::ZERO,
            acks: 0,
            limited_acks: 0,
        }
    }

    pub(super) fn record(&mut self, rtt: Duration, bytes: u64, limited: bool) {
        self.delivered = self.delivered.saturating_add(bytes);
        self.min_rtt = self.min_rtt.min(rtt);
        self.rtt_sum = self.rtt_sum.saturating_add(rtt);
        self.acks = self.acks.saturating_add(1);
        if limited {
            self.limited_acks = self.limited_acks.saturating_add(1);
        }
    }

    /// Returns whether the window held the sender back at any time.
    pub(super) const fn was_limited(&self) -> bool {
        self.limited_acks > 0
    }

    /// Returns whether the window held the sender back for nearly the whole round. Only such a
    /// round shows what the path can carry.
    pub(super) const fn was_full(&self) -> bool {
        let unlimited_acks_max = self.acks / 8;
        self.limited_acks >= self.acks - unlimited_acks_max
    }

    pub(super) fn mean_rtt(&self) -> Duration {
        self.rtt_sum / self.acks.max(1)
    }

    /// Returns how far the mean round-trip time was above the minimum.
    fn spread(&self) -> Duration {
        self.mean_rtt().saturating_sub(self.min_rtt)
    }
}

/// The estimates for one path. Old samples expire only when [`Path::start_period`] is called, so an
/// idle link keeps its estimates.
#[derive(Clone, Debug)]
pub(super) struct Path {
    /// The highest delivery rate of the current and the previous period, in bytes per second.
    rates: [u64; 2],
    /// The lowest round-trip time of the current period and of the periods before it.
    rtts: [Duration; 4],
    /// The variation of the round-trip time within each of the latest full rounds.
    spreads: [Option<Duration>; 4],
    pub(super) packet_bytes: u64,
}

impl Path {
    pub(super) const fn new(packet_bytes: u64) -> Self {
        Self {
            rates: [0; 2],
            rtts: [Duration::MAX; 4],
            spreads: [None; 4],
            packet_bytes,
        }
    }

    /// Returns the bandwidth in bytes per second.
    pub(super) fn rate(&self) -> u64 {
        let [current, previous] = self.rates;
        current.max(previous)
    }

    /// Returns the round-trip time without queueing, or `Duration::MAX` before the first sample.
    pub(super) fn base_rtt(&self) -> Duration {
        self.rtts.into_iter().fold(Duration::MAX, Duration::min)
    }

    pub(super) fn is_paced(&self) -> bool {
        self.base_rtt() >= PACED_RTT_MIN
    }

    /// Returns the queueing delay that the sender aims for.
    ///
    /// The target includes the time to transmit the packets that share an acknowledgement, because
    /// each acknowledgement releases that many packets in one burst.
    pub(super) fn queue_target(&self) -> Duration {
        if !self.is_paced() {
            return QUEUE_UNPACED;
        }

        let burst_bytes = u64::from(UNACKNOWLEDGED_PACKETS_MAX + 1) * self.packet_bytes;
        let burst = Duration::from_micros(burst_bytes * 1_000_000 / self.rate().max(1));
        let target = QUEUE_PACED + burst.min(BURST_MAX);
        target.max(self.base_rtt() / QUEUE_DIVISOR)
    }

    /// Returns the delay that jitter typically adds to the base round-trip time.
    pub(super) fn jitter(&self) -> Duration {
        // A queue that grows or drains also spreads the samples, but only jitter does so in every
        // round. So use the lowest spread, and double it to compensate for that low estimate.
        let lowest = self.spreads.into_iter().flatten().min();
        lowest.unwrap_or_default() * 2
    }

    /// Returns the bytes in flight that fill the path and keep the queue at its target.
    pub(super) fn capacity(&self) -> u64 {
        let extra = self.queue_target() + self.jitter();
        bytes_in(self.base_rtt().saturating_add(extra), self.rate())
    }

    /// Returns how much of the round-trip time `rtt` is queueing delay.
    pub(super) fn queue_in(&self, rtt: Duration) -> Duration {
        rtt.saturating_sub(self.base_rtt().saturating_add(self.jitter()))
    }

    pub(super) fn record_rtt(&mut self, rtt: Duration) {
        self.rtts[0] = self.rtts[0].min(rtt);
    }

    pub(super) fn record_rate(&mut self, rate: u64) {
        self.rates[0] = self.rates[0].max(rate);
    }

    /// Records the jitter of a round in which the sender kept the path busy. The variation that
    /// quinn's bursts cause does not count, because the queue target already allows for it.
    pub(super) fn record_jitter(&mut self, round: &Round) {
        self.spreads.rotate_right(1);
        let spread = round.spread().saturating_sub(QUEUE_PACED / 2);
        let spread_max = self.base_rtt() / 4;
        self.spreads[0] = Some(spread.min(spread_max));
    }

    /// Replaces all samples of the bandwidth.
    pub(super) const fn reset_rate(&mut self, rate: u64) {
        self.rates = [rate, 0];
    }

    /// Replaces all samples of the round-trip time.
    pub(super) const fn reset_base_rtt(&mut self, rtt: Duration) {
        self.rtts = [rtt; 4];
    }

    /// Discards the oldest samples. `rtt` is a current round-trip time.
    pub(super) fn start_period(&mut self, rtt: Duration) {
        self.rates = [0, self.rates[0]];
        self.rtts.rotate_right(1);
        self.rtts[0] = rtt;
    }
}
