//! A delay-based cap on the bytes in flight, so that urgent data does not wait behind a long queue.
//!
//! The cap estimates the path's bandwidth from recent acknowledgements, and its base delay from the
//! recent minimum round-trip time (RTT). Any data in flight beyond the product of the two is
//! queued. The cap allows a queue of 0.5 or 2 ms, or slightly more on long paths, and never falls
//! below the initial window. There is no cap until a queue has been observed.
//!
//! If a queue persists even though the sender has slowed down, the sender drains its own share for
//! one round. Any delay that remains is treated as noise from then on, because it comes from other
//! senders or from jitter.

use std::time::{Duration, Instant};

/// The queueing delay allowed on a paced path. 2 ms is one of quinn's bursts. A shorter queue would
/// run empty while the sender sleeps between bursts.
pub(super) const QUEUE_MIN: Duration = Duration::from_millis(2);

/// The lowest minimum RTT at which packets are paced.
///
/// quinn sends 2 ms bursts and sleeps in between, using timers that fire up to a millisecond late.
/// On a shorter path, one burst is the whole window and arrives long before the timer fires, so the
/// sender would spend much of its time asleep. On such paths, acknowledgements alone drive sending.
pub(super) const PACED_RTT_MIN: Duration = Duration::from_millis(2);

/// The queueing delay allowed on an unpaced path. A longer queue delays heartbeats without
/// improving throughput.
const QUEUE_UNPACED: Duration = Duration::from_micros(500);

/// On long paths, the allowed queueing delay is the RTT divided by this, such as 3 ms at 100 ms.
/// Pacing timers have millisecond resolution, and their bursts must not be mistaken for a queue.
const QUEUE_PART: u32 = 32;

/// The number of consecutive late acknowledgements that indicate a queue. At 10 packets per
/// acknowledgement, this is 80 packets. A single late one may just be a scheduling delay.
const LATE_MAX: u32 = 8;

/// The minimum duration of a round, over which bandwidth is measured. A thread that had to wait for
/// a CPU processes its backlog in a burst, which would inflate a shorter measurement.
const ROUND_MIN: Duration = Duration::from_millis(10);

/// The period of the bandwidth estimate. A sample expires after one to two periods.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The period of the minimum RTT estimate. At the end of each period, the queue is drained for one
/// round trip, so that a standing queue is not mistaken for a longer path.
const RTT_PERIOD: Duration = Duration::from_secs(10);

/// After each round without a queue, the cap grows by at least itself divided by this. At an RTT of
/// 100 ms, that adds 0.8 ms, which is less than the allowed queue.
const STEP_PART: u64 = 128;

/// The growth step doubles after this many rounds without a queue. Adapting to twice the bandwidth
/// then takes twenty rounds.
const DOUBLED_EVERY: u32 = 4;

/// The fraction of the cap that a round must deliver for the cap to grow.
///
/// A round can reach the cap without filling it, because a receiver that is slower than the path
/// grants credit in bursts. Growing the cap then would only add a queue and delay heartbeats.
const FILLED_PART: (u64, u64) = (3, 4);

/// The fraction of the best rate below which a persistent queue is investigated. A correct
/// reduction shortens the queue without lowering the rate, so a lower rate suggests that this
/// sender is not causing the queue.
const BEST_PART: (u64, u64) = (9, 10);

/// quinn paces packets at 5/4 of a window per round trip (RFC 9002, 7.7). A burst smaller than the
/// window is limited only by pacing, so it would exceed the path's rate. The cap of a bursty sender
/// is therefore divided by this factor.
const PACING_GAIN: (u64, u64) = (5, 4);

/// The lowest minimum RTT at which bursts get special treatment. A burst queues for at most a fifth
/// of the RTT, which on shorter paths is within [`QUEUE_MIN`].
const BURSTS_RTT_MIN: Duration = Duration::from_millis(10);

/// The phase of the check for whether this sender causes the delay. The delay may instead come from
/// other senders or from jitter, and reacting to that would slow the sender down indefinitely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Look {
    #[default]
    No,
    /// For this round, the bytes in flight are limited to the given number, which is less than the
    /// path holds, so that this sender's queue drains.
    Draining(u64),
    /// Any delay measured in this round is not caused by this sender.
    Looking,
}

/// The factor that currently limits the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// The sender has nothing more to send.
    Nothing,
    /// A limit other than the cap.
    Other,
    WindowCap,
}

/// Computes the cap on the bytes in flight for one path.
#[derive(Clone, Debug, Default)]
pub(super) struct WindowCap {
    /// The lowest value that the cap can have.
    floor: u64,
    /// The minimum RTT of the current and the previous period.
    min_rtt: [Duration; 2],
    min_rtt_since: Option<Instant>,
    /// The highest rate of the current and the previous period, in bytes per second.
    rate: [u64; 2],
    rate_since: Option<Instant>,
    round: Round,
    /// Whether the previous round was [`Round::full`].
    was_full: bool,
    /// Whether the sender has recently been both idle and limited, which means that it sends in
    /// bursts.
    in_bursts: bool,
    /// The number of the last packet sent.
    sent: u64,
    /// The RTT of the newest packet in the acknowledgement being processed.
    newest: Option<Duration>,
    /// The number of consecutive late acknowledgements.
    late: u32,
    /// The packet that must be acknowledged before the next reduction, because the last one has no
    /// visible effect until then.
    cut_at: u64,
    /// The time of the last reduction.
    cut_since: Option<Instant>,
    /// The cap in bytes, or `None` until a queue has been observed.
    allowed: Option<u64>,
    /// The number of bytes by which the cap grows at the end of a round.
    step: u64,
    /// The number of rounds since a queue was last observed.
    clean: u32,
    /// The extra delay last measured while this sender's own queue was drained.
    noise: Duration,
    /// The highest rate since `noise` was measured.
    best: u64,
    look: Look,
    /// Whether to drain the queue at the end of this round, because an RTT period has ended.
    due: bool,
}

/// A measurement interval that lasts one round trip, and at least [`ROUND_MIN`].
#[derive(Clone, Debug, Default)]
struct Round {
    since: Option<Instant>,
    /// The packet whose acknowledgement ends the round.
    end: u64,
    acknowledged: u64,
    /// The sum of the round's RTT samples.
    trips: Duration,
    count: u32,
    /// Whether the sender had more to send than it was allowed to.
    full: bool,
    /// Whether the sender had nothing to send while a long path was half empty.
    idle: bool,
    /// Whether the cap, rather than another limit, held the sender back.
    held: bool,
    queued: bool,
}

impl WindowCap {
    pub(super) fn new(floor: u64) -> Self {
        Self {
            floor,
            min_rtt: [Duration::MAX; 2],
            ..Self::default()
        }
    }

    /// Returns the number of bytes that may be in flight, or `u64::MAX` if no queue has been
    /// observed.
    pub(super) fn bytes(&self) -> u64 {
        let Some(allowed) = self.allowed else {
            return u64::MAX;
        };
        let bytes = match self.look {
            Look::Draining(bytes) => bytes.min(allowed),
            _ if self.in_bursts => {
                let (rate, window) = PACING_GAIN;
                allowed / rate * window
            }
            Look::No | Look::Looking => allowed,
        };
        bytes.max(self.floor)
    }

    /// Records that all packets up to `packet` have been sent.
    pub(super) const fn sent(&mut self, packet: u64) {
        self.sent = packet;
    }

    /// Records the acknowledgement of `bytes` bytes that were sent at `sent`.
    pub(super) fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.round.acknowledged = self.round.acknowledged.saturating_add(bytes);
        let trip = now.saturating_duration_since(sent);
        self.newest = Some(self.newest.map_or(trip, |newest| newest.min(trip)));
    }

    /// Finishes processing an acknowledgement. `in_flight` is the number of bytes still in flight,
    /// `packet` is the highest acknowledged packet, and `limit` is what limits the sender.
    pub(super) fn ended(&mut self, now: Instant, in_flight: u64, packet: u64, limit: Limit) {
        let waits = limit != Limit::Nothing;
        let Some(trip) = self.newest.take() else {
            return;
        };
        self.due |= self.note_rtt(now, trip) && waits;
        self.round.trips = self.round.trips.saturating_add(trip);
        self.round.count = self.round.count.saturating_add(1);
        let queued = trip > self.min_rtt().saturating_add(self.queue()) && in_flight >= self.floor;
        self.late = if queued { self.late + 1 } else { 0 };
        let Some(since) = self.round.since else {
            // The first acknowledgement only starts the clock, because its packets were sent
            // earlier.
            return self.begin(now);
        };
        let elapsed = now.saturating_duration_since(since);
        if self.late >= LATE_MAX {
            self.round.queued = true;
            if packet >= self.cut_at && elapsed >= self.queue_min() {
                if self.allowed.is_none() {
                    // Sample the current round, because earlier slow start rounds underestimate the
                    // bandwidth.
                    self.note_rate(now, elapsed, true);
                }
                self.cut(now);
            }
        }
        self.round.full |= waits;
        if !waits && self.is_half_empty(in_flight) {
            self.round.idle = true;
            self.in_bursts = self.round.full || self.was_full;
        }
        self.round.held |= limit == Limit::WindowCap;
        if packet >= self.round.end && elapsed >= ROUND_MIN {
            self.note_rate(now, elapsed, self.round.full);
            self.grow();
            self.look(elapsed);
            self.begin(now);
        }
    }

    /// Returns whether a long path is less than half full without having been drained on purpose.
    fn is_half_empty(&self, in_flight: u64) -> bool {
        let is_known = self.allowed.is_some() && self.look == Look::No;
        is_known && self.min_rtt() >= BURSTS_RTT_MIN && in_flight < self.carried(Duration::ZERO) / 2
    }

    fn begin(&mut self, now: Instant) {
        self.was_full = self.round.full;
        self.in_bursts &= self.round.idle;
        self.round = Round {
            since: Some(now),
            end: self.sent,
            ..Round::default()
        };
    }

    /// Checks, at the end of a round, whether reductions have slowed the sender without removing
    /// the queue.
    fn look(&mut self, elapsed: Duration) {
        let rate = self.rate();
        self.best = self.best.max(rate);
        self.look = match self.look {
            Look::Draining(_) => Look::Looking,
            Look::Looking => {
                let mean = self.round.trips / self.round.count.max(1);
                self.noise = if self.round.queued {
                    mean.saturating_sub(self.min_rtt())
                } else {
                    Duration::ZERO
                };
                self.best = rate;
                self.allowed = self.allowed.max(Some(self.carried(self.queue())));
                Look::No
            }
            Look::No => {
                let carried = per_second(self.round.acknowledged, elapsed);
                let (part, whole) = BEST_PART;
                let slow = self.round.queued && carried < self.best / whole * part;
                // A sender that pauses is slow by choice, and its queue drains anyway. Limiting it
                // to its recent rate would delay every heartbeat behind its next burst.
                let is_due = !self.round.idle && (self.due || slow && self.round.full);
                if self.allowed.is_some() && is_due {
                    self.due = false;
                    // Use the current rate, because earlier rates may have been higher.
                    let held = u128::from(carried) * self.min_rtt().as_micros() / 1_000_000;
                    Look::Draining(u64::try_from(held / 4 * 3).unwrap_or(u64::MAX))
                } else {
                    Look::No
                }
            }
        };
    }

    /// Lowers the cap to `window` after a packet loss. `sent` is the send time of the last lost
    /// packet.
    ///
    /// Packets sent before the last reduction are ignored, because that reduction already covers
    /// them: slow start overflows the path's queue one round trip after the queue is detected.
    /// Reacting twice would leave a third of the path unused, and the growing steps that refill it
    /// would then overshoot.
    pub(super) fn lost(&mut self, sent: Instant, window: u64) {
        let answered = self.cut_since.is_some_and(|cut| sent <= cut);
        if !answered && self.allowed.is_some_and(|allowed| allowed > window) {
            self.allowed = Some(window);
            self.step = 0;
        }
    }

    /// Returns the recent minimum RTT.
    fn min_rtt(&self) -> Duration {
        self.min_rtt[0].min(self.min_rtt[1])
    }

    /// Returns the highest recent rate in bytes per second.
    fn rate(&self) -> u64 {
        self.rate[0].max(self.rate[1])
    }

    /// Returns whether the RTT is long enough for packets to be paced.
    pub(super) fn paced(&self) -> bool {
        self.min_rtt() >= PACED_RTT_MIN
    }

    fn queue_min(&self) -> Duration {
        if self.paced() {
            QUEUE_MIN
        } else {
            QUEUE_UNPACED
        }
    }

    fn queue(&self) -> Duration {
        self.queue_min().max(self.min_rtt() / QUEUE_PART) + self.noise
    }

    /// Returns the number of bytes that the path delivers in the minimum RTT plus `longer`.
    fn carried(&self, longer: Duration) -> u64 {
        let time = self.min_rtt().saturating_add(longer);
        let bytes = u128::from(self.rate()) * time.as_micros() / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Records an RTT sample. Returns `true` if a period has ended.
    fn note_rtt(&mut self, now: Instant, trip: Duration) -> bool {
        let since = *self.min_rtt_since.get_or_insert(now);
        let over = now.saturating_duration_since(since) >= RTT_PERIOD;
        if over {
            self.min_rtt = [Duration::MAX, self.min_rtt[0]];
            self.min_rtt_since = Some(now);
        }
        self.min_rtt[0] = self.min_rtt[0].min(trip);
        over
    }

    /// Records the rate of the current round. Only rounds in which the sender was `limited` expire
    /// older samples, because an idle link's rate says nothing about the path.
    fn note_rate(&mut self, now: Instant, elapsed: Duration, limited: bool) {
        let rate = per_second(self.round.acknowledged, elapsed);
        let since = *self.rate_since.get_or_insert(now);
        let period = RATE_PERIOD.max(self.min_rtt().saturating_mul(4));
        if limited && now.saturating_duration_since(since) >= period {
            self.rate = [0, self.rate[0]];
            self.rate_since = Some(now);
        }
        self.rate[0] = self.rate[0].max(rate);
    }

    fn cut(&mut self, now: Instant) {
        let fitting = self.carried(self.queue());
        self.allowed = Some(fitting);
        (self.step, self.clean) = (0, 0);
        self.late = 0;
        (self.cut_at, self.cut_since) = (self.sent, Some(now));
    }

    /// Raises the cap after a round without a queue, using steps that start small and double. An
    /// unused cap does not grow, because it would allow an arbitrarily long queue once the other
    /// limit is lifted.
    fn grow(&mut self) {
        let Some(allowed) = self.allowed else { return };
        let (part, whole) = FILLED_PART;
        let filled = self.round.held && self.round.acknowledged >= allowed / whole * part;
        if self.round.queued {
            (self.step, self.clean) = (0, 0);
        } else if filled && self.look == Look::No {
            self.clean += 1;
            let doubled = self.clean.is_multiple_of(DOUBLED_EVERY);
            let times = if doubled { 2 } else { 1 };
            let step = self.step.saturating_mul(times);
            self.step = step.max(allowed / STEP_PART);
            self.allowed = Some(allowed.saturating_add(self.step));
        }
    }
}

fn per_second(bytes: u64, elapsed: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / elapsed.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
