//! Decides the congestion window from the measurements of a path. The module's parent describes the
//! algorithm.

use std::time::{Duration, Instant};

use super::cubic::Cubic;
use super::delivery_rate::{DeliveryRate, INTERVAL_MIN, bytes_in, per_second};
use super::pacing::{Limit, PacingGain};
use super::path::{Path, Round};
use super::slow_start::SlowStart;

/// The minimum window in bytes. It holds more Ethernet packets than the receiver covers with one
/// acknowledgement, so that the sender never waits for the receiver's acknowledgement timer.
const WINDOW_MIN: u64 = 24 * 1024;

/// Loss without a queue counts as congestion if more than one byte is lost for this many delivered
/// bytes. A rate limiter, or a router with a very short queue, gives no other signal.
const DELIVERED_PER_LOST: u64 = 16;

/// The number of packets that a round may lose in addition to that fraction, so that a few random
/// losses in a small round do not count as congestion.
const LOST_PACKETS_FREE: u64 = 4;

/// The window exceeds the path's estimated capacity by a multiple of `1 / PROBE_DIVISOR` while the
/// sender probes for more bandwidth.
const PROBE_DIVISOR: u64 = 64;

/// The maximum multiple, at which the window is one and a quarter times the estimated capacity.
const PROBE_MAX: u64 = 16;

/// The number of consecutive rounds with a long queue after which the queue is attributed to other
/// senders. A queue that this sender built by probing is gone after two rounds.
const QUEUED_ROUNDS_MAX: u32 = 4;

/// A new sender's competing window grows exponentially until it has had this many losses. This
/// replaces slow start for a sender that found the queue already filled by others, and would
/// otherwise need a minute to get its share.
const HEAD_START_LOSSES: u8 = 4;

/// A competing window stops growing when the round trip is this many times its base, so that the
/// delay is bounded even if the queue never overflows.
const RTT_FACTOR_MAX: u32 = 8;

/// The minimum time between two drains.
const DRAIN_INTERVAL: Duration = Duration::from_secs(3);

/// The minimum number of round trips between two drains. Each drain slows the sender for two round
/// trips.
const DRAIN_ROUNDS: u32 = 20;

/// How long the competing window is remembered after the queue has emptied. The queue also empties
/// when the other senders back off, and starting afresh each time would give up share to them.
const COMPETITION_MEMORY: Duration = Duration::from_secs(30);

/// One acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub(super) now: Instant,
    /// When the newest of the acknowledged packets was sent.
    pub(super) sent: Instant,
    pub(super) bytes: u64,
    /// The bytes that are still in flight.
    pub(super) in_flight: u64,
    /// Whether the sender has more data than it is allowed to send.
    pub(super) limited: bool,
}

impl Ack {
    pub(super) fn rtt(&self) -> Duration {
        self.now.saturating_duration_since(self.sent)
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The path's bandwidth is not known yet.
    SlowStart(SlowStart),
    /// The window follows the path's capacity, plus `probe / PROBE_DIVISOR` of it.
    Tracking { probe: u64, queued_rounds: u32 },
    /// Other senders keep the path's queue filled.
    Competing(Cubic),
}

impl Phase {
    const TRACKING: Self = Self::Tracking {
        probe: 0,
        queued_rounds: 0,
    };
}

/// The progress of a drain, in which the sender removes its own packets from the path's queue to
/// see how much delay remains.
#[derive(Clone, Copy, Debug)]
enum Drain {
    /// No drain is in progress. The last one ended at this time.
    Idle(Instant),
    /// The window is reduced for one round. `before` is the round-trip time before the drain.
    Sending { window: u64, before: Duration },
    /// The packets that were sent with the reduced window are being acknowledged.
    Measuring { before: Duration },
}

/// The congestion window of one path.
#[derive(Clone, Debug)]
pub(super) struct Window {
    initial: u64,
    path: Path,
    delivery: DeliveryRate,
    round: Round,
    phase: Phase,
    drain: Drain,
    pacing: PacingGain,
    /// The window at the start of the current round.
    round_window: u64,
    /// How many of the [`HEAD_START_LOSSES`] remain. It is 0 once the sender has had the path to
    /// itself.
    head_start: u8,
    /// When the last competition ended, and its window.
    last_competition: Option<(Instant, Cubic)>,
    /// The bandwidth estimate at the end of the previous round.
    previous_estimate: u64,
    /// The delivery rate of the previous round.
    previous_rate: u64,
    /// The value of `probe` in the previous round.
    previous_probe: u64,
    /// When the window was last reduced because the path was overloaded. The loss of a packet that
    /// was sent earlier needs no further reduction.
    reduced_at: Option<Instant>,
}

impl Window {
    pub(super) fn new(now: Instant, initial: u64, packet_bytes: u16) -> Self {
        Self {
            initial,
            path: Path::new(packet_bytes.into()),
            delivery: DeliveryRate::default(),
            round: Round::new(now),
            phase: Phase::SlowStart(SlowStart::new(initial)),
            drain: Drain::Idle(now),
            pacing: PacingGain::NORMAL,
            round_window: initial,
            last_competition: None,
            previous_estimate: 0,
            previous_rate: 0,
            previous_probe: 0,
            reduced_at: None,
            head_start: HEAD_START_LOSSES,
        }
    }

    /// Returns the number of bytes that may be in flight.
    pub(super) fn bytes(&self) -> u64 {
        let window = match (self.drain, self.phase) {
            (Drain::Sending { window, .. }, _) => window,
            (_, Phase::SlowStart(start)) => start.window(),
            (_, Phase::Competing(cubic)) => cubic.window(),
            (_, Phase::Tracking { probe, .. }) => {
                (self.path.capacity() / PROBE_DIVISOR).saturating_mul(PROBE_DIVISOR + probe)
            }
        };
        window.max(self.minimum())
    }

    /// Returns the lower bound of the window. On a very short path, the window must cover the
    /// delays of thread scheduling, which the base round-trip time does not show.
    fn minimum(&self) -> u64 {
        let wanted = if self.is_paced() {
            WINDOW_MIN.min(self.initial)
        } else {
            self.initial
        };
        wanted.max(2 * self.path.packet_bytes)
    }

    /// Returns the size of a full packet.
    pub(super) const fn packet_bytes(&self) -> u64 {
        self.path.packet_bytes
    }

    /// Returns the estimated bandwidth in bytes per second.
    pub(super) fn rate(&self) -> u64 {
        self.path.rate()
    }

    pub(super) const fn initial(&self) -> u64 {
        self.initial
    }

    pub(super) fn is_paced(&self) -> bool {
        self.path.is_paced()
    }

    /// Returns the window from which quinn should derive its pacing rate, given the real `window`.
    pub(super) fn for_pacing(&self, window: u64) -> u64 {
        let paced = self.pacing.apply(window);
        if self.is_in_slow_start() {
            paced.max(window)
        } else {
            paced
        }
    }

    const fn is_in_slow_start(&self) -> bool {
        matches!(self.phase, Phase::SlowStart(_))
    }

    pub(super) fn set_packet_bytes(&mut self, bytes: u16) {
        self.path.packet_bytes = bytes.into();
    }

    pub(super) fn acknowledged(&mut self, ack: Ack) {
        let rtt = ack.rtt();
        self.path.record_rtt(rtt);
        let rate = self.delivery.sample(ack.now, ack.sent, ack.bytes);
        self.path.record_rate(rate);
        self.round.record(rtt, ack.bytes, ack.limited);
        let in_flight = ack.in_flight.saturating_add(ack.bytes);
        self.round.peak_in_flight = self.round.peak_in_flight.max(in_flight);

        self.slow_start(ack, rtt);

        let elapsed = ack.now.saturating_duration_since(self.round.start);
        if ack.sent >= self.round.start && elapsed >= INTERVAL_MIN {
            self.end_round(ack.now, per_second(self.round.delivered, elapsed));
            self.round = Round::new(ack.now);
            self.round_window = self.bytes();
        }
    }

    /// Records that `bytes` were lost, the newest of which were sent at `sent`. A size of 0 stands
    /// for an ECN mark.
    pub(super) fn lost(&mut self, now: Instant, sent: Instant, bytes: u64) {
        if self.reduced_at.is_some_and(|reduced_at| sent <= reduced_at) {
            return;
        }

        self.round.lost = self.round.lost.saturating_add(bytes);
        if bytes == 0 {
            self.round.marked = true;
        }

        let minimum = self.minimum();
        if let Phase::Competing(cubic) = &mut self.phase
            && cubic.reduce(now, sent, minimum)
        {
            self.head_start = self.head_start.saturating_sub(1);
        }
    }

    /// Starts over with the minimum window, as RFC 9002 (7.6.2) requires after persistent
    /// congestion.
    pub(super) fn collapse(&mut self, now: Instant) {
        self.path.reset_rate(0);
        self.round = Round::new(now);
        self.drain = Drain::Idle(now);
        self.phase = Phase::SlowStart(SlowStart::new(self.minimum()));
    }

    /// Returns whether the current round has lost more bytes than random loss can explain. On a
    /// very short path, every loss counts, because switches have queues that are too short to
    /// measure.
    fn is_overloaded(&self) -> bool {
        let round = &self.round;
        let tolerated = if self.is_paced() {
            round.delivered / DELIVERED_PER_LOST + LOST_PACKETS_FREE * self.path.packet_bytes
        } else {
            0
        };
        let is_congested = round.marked || round.lost > tolerated;
        round.was_limited() && is_congested
    }

    /// Grows the window until the round trip rises or the path is overloaded.
    fn slow_start(&mut self, ack: Ack, rtt: Duration) {
        let Phase::SlowStart(mut start) = self.phase else {
            return;
        };
        let has_queue = start.finds_queue(&self.path, ack, self.initial);
        if has_queue || self.is_overloaded() {
            // The bandwidth samples lag behind while the window is doubling, so assume that the
            // path carries at least a third of the bytes in flight in each round trip.
            self.path.record_rate(per_second(ack.in_flight / 3, rtt));
            self.phase = Phase::TRACKING;
            self.reduced_at = Some(ack.now);
            self.drain = Drain::Idle(ack.now);
        } else {
            start.grow(&self.path, ack);
            self.phase = Phase::SlowStart(start);
        }
    }

    /// Adjusts the window at the end of a round that delivered `rate` bytes per second.
    fn end_round(&mut self, now: Instant, rate: u64) {
        if matches!(self.drain, Drain::Idle(_)) {
            if self.round.was_full() {
                self.path.record_jitter(&self.round);
            }
            self.pacing.end_round(self.limit(rate));
        }

        if !self.is_in_slow_start() {
            match self.drain {
                Drain::Sending { before, .. } => self.drain = Drain::Measuring { before },
                Drain::Measuring { before } => self.end_drain(now, before),
                Drain::Idle(since) => {
                    self.adjust(now, rate);
                    let interval = DRAIN_INTERVAL.max(self.round.min_rtt * DRAIN_ROUNDS);
                    if now.saturating_duration_since(since) >= interval {
                        self.start_drain(rate);
                    }
                }
            }
        }

        self.previous_estimate = self.path.rate();
        self.previous_rate = rate;
    }

    /// Returns whether `rate` is clearly above that of the previous round. After a pause, the path
    /// takes a few rounds to fill even if the window is right.
    const fn is_speeding_up(&self, rate: u64) -> bool {
        let margin = self.previous_rate / 32;
        rate > self.previous_rate + margin
    }

    /// Returns whether the current round has stayed well below its window.
    const fn left_unused(&self) -> bool {
        self.round.peak_in_flight < self.round_window / 8 * 7
    }

    /// Returns the factor that limited the sender in a round that delivered `rate`.
    fn limit(&self, rate: u64) -> Limit {
        let left_unused = self.left_unused();
        let has_queue = self.path.queue_in(self.round.min_rtt) > self.path.queue_target() / 2;
        let filled_path = has_queue && !left_unused;
        if !self.round.was_full() || filled_path {
            Limit::DataOrPath
        } else if left_unused && !self.is_speeding_up(rate) {
            Limit::Pacing {
                used: self.round.peak_in_flight,
                window: self.round_window,
            }
        } else {
            Limit::Other
        }
    }

    fn has_long_queue(&self) -> bool {
        self.path.queue_in(self.round.min_rtt) > 2 * self.path.queue_target()
    }

    fn adjust(&mut self, now: Instant, rate: u64) {
        let full = self.round.was_full();
        let long_queue = self.has_long_queue();
        let overloaded = self.is_overloaded();

        match &mut self.phase {
            Phase::SlowStart(_) => {}
            Phase::Competing(cubic) if long_queue => {
                if full {
                    self.path.reset_rate(rate);
                }
                if self.round.min_rtt / RTT_FACTOR_MAX >= self.path.base_rtt() {
                    self.head_start = 0;
                } else if full {
                    cubic.grow(now, self.path.packet_bytes, self.head_start > 0);
                }
            }
            Phase::Competing(_) => self.stop_competing(now),
            Phase::Tracking { .. } if overloaded && long_queue && self.path.is_paced() => {
                let mut cubic = Cubic::new(self.round.start, self.path.capacity());
                cubic.reduce(now, now, WINDOW_MIN);
                self.phase = Phase::Competing(cubic);
            }
            Phase::Tracking { .. } if overloaded => {
                // A sender that was idle for part of the round delivered less than the path can.
                let rate_min = self.path.rate() / 4 * 3;
                // Stay an eighth below the rate that has overloaded the path.
                let reduced_rate = rate.max(rate_min) / 8 * 7;
                self.path.reset_rate(reduced_rate);
                self.phase = Phase::TRACKING;
                self.reduced_at = Some(now);
            }
            Phase::Tracking {
                probe,
                queued_rounds,
            } if full && long_queue => {
                *probe = 0;
                *queued_rounds += 1;
                if *queued_rounds >= QUEUED_ROUNDS_MAX {
                    self.start_competing(now);
                }
            }
            Phase::Tracking { probe, .. } => {
                let probe = *probe;
                self.track(probe, rate);
            }
        }
    }

    /// Adjusts `probe` after a round that delivered `rate` without overload or a lasting queue.
    fn track(&mut self, probe: u64, rate: u64) {
        let full = self.round.was_full();
        let has_room = self.path.queue_in(self.round.min_rtt) < self.path.queue_target() / 2;
        // The effect of an increase shows only in the round after the next.
        let has_grown = probe > self.previous_probe;
        self.previous_probe = probe;

        let probe = if full && has_room {
            // End the head start only if the round trip is close to its base. `has_room` is not
            // enough, because the variation that other senders cause can be mistaken for jitter.
            if self.round.min_rtt <= self.path.base_rtt() + self.path.queue_target() {
                self.head_start = 0;
            }

            let gained = self.path.rate().saturating_sub(self.previous_estimate);
            let probed_rate = self.previous_estimate / PROBE_DIVISOR * probe.max(1);
            let pays_off = gained > probed_rate / 4;
            // Bursts leave gaps, so the minimum can hide a queue that the mean already shows.
            let mean_queue = self.path.queue_in(self.round.mean_rtt());
            let probe_builds_queue = probe > 0 && mean_queue > self.path.queue_target();
            let should_wait =
                has_grown || probe_builds_queue || self.is_speeding_up(rate) || self.left_unused();
            if pays_off {
                (probe * 2).max(1)
            } else if should_wait {
                probe
            } else {
                probe + 1
            }
        } else {
            if full && self.round.lost > 0 {
                // A short queue may be overflowing, so reset the estimate to the delivered rate,
                // which lets other senders keep their share. This costs a lone sender nothing,
                // because it fills the path anyway.
                self.path.reset_rate(rate);
            }
            probe / 2
        };
        self.phase = Phase::Tracking {
            probe: probe.min(PROBE_MAX),
            queued_rounds: 0,
        };
    }

    /// Switches to the competing window, except on a very short path. A queue on such a path is
    /// usually a busy CPU, and the minimum window already secures a large share.
    fn start_competing(&mut self, now: Instant) {
        let last_competition = self.last_competition.take();
        if !self.is_paced() {
            self.phase = Phase::TRACKING;
            return;
        }

        let window = self.bytes();
        self.phase = match last_competition {
            Some((ended, cubic)) if now < ended + COMPETITION_MEMORY && cubic.window() > window => {
                Phase::Competing(cubic)
            }
            _ => Phase::Competing(Cubic::new(now, window)),
        };
    }

    fn stop_competing(&mut self, now: Instant) {
        if let Phase::Competing(cubic) = self.phase {
            self.phase = Phase::TRACKING;
            self.last_competition = Some((now, cubic));
        }
    }

    /// Reduces the window to slightly less than the path holds at `rate`, unless the sender has so
    /// little data that its queue drains by itself.
    fn start_drain(&mut self, rate: u64) {
        let competes = matches!(self.phase, Phase::Competing(_));
        let competes_in_bulk = competes && self.round.delivered >= self.initial;
        let is_busy = self.round.was_full() || competes_in_bulk;
        if !is_busy {
            return;
        }

        // Without a long queue, the estimate is close to the truth and a small step is enough.
        let drained_rate = if self.has_long_queue() {
            rate / 8 * 7
        } else {
            self.path.rate() / 32 * 31
        };
        let window = bytes_in(self.path.base_rtt(), drained_rate).min(self.bytes());
        let before = self.round.min_rtt;
        self.drain = Drain::Sending { window, before };
        self.path.record_rate(rate);
        self.path.start_period(before);
    }

    fn end_drain(&mut self, now: Instant, before: Duration) {
        self.drain = Drain::Idle(now);
        if self.has_long_queue() {
            let remaining = self.round.min_rtt;
            // Keep the phase and the base round-trip time if the drain shortened the queue, or if
            // this sender is new. A new sender's share of the queue is too small for its drain to
            // have a visible effect.
            if self.head_start > 0 || before.saturating_sub(remaining) > self.path.queue_target() {
                return;
            }
            // Sending less made no difference, so the route has become longer.
            self.path.reset_base_rtt(remaining);
        }
        self.stop_competing(now);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INITIAL: u64 = 128 * 1024;
    const MS: Duration = Duration::from_millis(1);

    /// A sender on a path with a round trip of 100 ms, which delivers 10 MB/s.
    struct Sender {
        window: Window,
        now: Instant,
        /// How much of the window is in flight.
        used_percent: u64,
    }

    impl Sender {
        /// Returns a sender that has left slow start and has measured the path.
        fn tracking() -> Self {
            let now = tokio::time::Instant::now().into_std();
            let mut window = Window::new(now, INITIAL, 1_400);
            window.phase = Phase::TRACKING;
            let mut sender = Self {
                window,
                now,
                used_percent: 100,
            };
            sender.run(100 * MS, 100);
            sender.run(103 * MS, 500);
            assert!((1_000_000..1_100_000).contains(&sender.window.bytes()));
            sender
        }

        /// Receives one acknowledgement with this round-trip time in each of `ms` milliseconds.
        fn run(&mut self, rtt: Duration, ms: u32) {
            for _ in 0..ms {
                self.now += MS;
                self.window.acknowledged(Ack {
                    now: self.now,
                    sent: self.now - rtt,
                    bytes: 10_000,
                    in_flight: self.window.bytes() * self.used_percent / 100,
                    limited: true,
                });
            }
        }

        /// Reports a loss, and returns the smallest window of the following round.
        fn window_after_loss(mut self, bytes: u64) -> u64 {
            self.window.lost(self.now, self.now - 103 * MS, bytes);
            let windows = (0..104).map(|_| {
                self.run(103 * MS, 1);
                self.window.bytes()
            });
            windows.fold(u64::MAX, u64::min)
        }
    }

    #[test]
    fn only_heavy_loss_or_an_ecn_mark_reduces_the_window() {
        for (lost, is_reduced) in [(50_000, false), (100_000, true), (0, true)] {
            let window = Sender::tracking().window_after_loss(lost);
            assert_eq!(window < 950_000, is_reduced, "{lost} lost: {window}");
        }
    }

    #[test]
    fn pacing_speeds_up_only_while_it_keeps_the_sender_below_its_window() {
        let mut sender = Sender::tracking();
        assert_eq!(sender.window.for_pacing(1_000), 800);
        sender.used_percent = 50;
        sender.run(100 * MS, 1_000);
        assert_eq!(sender.window.for_pacing(1_000), 16_000);
        sender.used_percent = 100;
        sender.run(104 * MS, 1_000);
        assert_eq!(sender.window.for_pacing(1_000), 800);
    }

    #[test]
    fn persistent_congestion_restarts_from_the_minimum_window() {
        let mut sender = Sender::tracking();
        sender.window.collapse(sender.now);
        assert_eq!(sender.window.bytes(), WINDOW_MIN);
        sender.run(100 * MS, 100);
        assert!(sender.window.bytes() > INITIAL);
    }

    proptest! {
        /// The peer decides when it acknowledges which packets.
        #[test]
        fn arbitrary_acknowledgements_keep_the_minimum_window(
            events in prop::collection::vec(
                (0_u64..500_000, 0_u64..500_000, 0_u64..1 << 32, 0_u8..4),
                0..300,
            ),
        ) {
            let mut now = tokio::time::Instant::now().into_std() + Duration::from_secs(1);
            let mut window = Window::new(now, INITIAL, 1_400);
            for (pause, rtt, bytes, kind) in events {
                now += Duration::from_micros(pause);
                let sent = now - Duration::from_micros(rtt);
                let (in_flight, limited) = (bytes, kind > 1);
                match kind {
                    0 => window.lost(now, sent, bytes),
                    _ => window.acknowledged(Ack { now, sent, bytes, in_flight, limited }),
                }
                prop_assert!(window.bytes() >= WINDOW_MIN);
            }
        }
    }
}
