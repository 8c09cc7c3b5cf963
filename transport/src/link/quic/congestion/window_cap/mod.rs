//! A delay-based cap on the congestion window, so that urgent data does not wait behind a long
//! queue on the network path.
//!
//! The path's bandwidth is estimated from recent acknowledgements, and its base delay from the
//! recent minimum round-trip time (RTT). Any data in flight beyond the product of these two values
//! is waiting in a queue. The cap allows a queueing delay of 0.5 ms or 2 ms, or slightly more on
//! high-latency paths. The cap never falls below the initial window, and does not apply until a
//! queue has been observed.
//!
//! If a queue persists even though the sender has slowed down, the sender sends less for one
//! measurement round, so that its own packets leave the queue. Any delay that remains must come
//! from other senders or from jitter, and is ignored from then on.

use std::time::{Duration, Instant};

/// The queueing delay that is allowed on a path whose packets are paced. quinn sends paced packets
/// in bursts of 2 ms. A shorter queue would run empty while the sender sleeps between bursts.
pub(super) const QUEUE_MIN: Duration = Duration::from_millis(2);

/// Packets are paced only if the path's minimum round-trip time is at least this long.
///
/// quinn sends bursts of 2 ms and sleeps in between, using timers that fire up to a millisecond
/// late. On a path with a shorter round-trip time, one burst is the whole window and arrives long
/// before the timer fires. The sender would then spend much of its time asleep. On such paths,
/// arriving acknowledgements alone determine when more data is sent.
pub(super) const PACED_RTT_MIN: Duration = Duration::from_millis(2);

/// The queueing delay allowed on an unpaced path. A longer queue delays heartbeats without
/// improving throughput.
const QUEUE_UNPACED: Duration = Duration::from_micros(500);

/// On a high-latency path, the allowed queueing delay is the round-trip time divided by this value,
/// for example 3 ms on a 100 ms path. Pacing timers have only millisecond resolution, so packets
/// leave in bursts. The allowance keeps those bursts from being mistaken for a queue.
const QUEUE_PART: u32 = 32;

/// The number of consecutive delayed acknowledgements after which the path is assumed to have a
/// queue. At 10 packets per acknowledgement, this is 80 packets. A single delayed acknowledgement
/// may just be caused by thread scheduling.
const LATE_MAX: u32 = 8;

/// The minimum duration of one bandwidth measurement (a round). A thread that had to wait for a CPU
/// processes its backlog in a burst, which would inflate the result of a shorter measurement.
const ROUND_MIN: Duration = Duration::from_millis(10);

/// The interval at which old bandwidth samples are discarded. A sample is kept for between one and
/// two intervals.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The interval at which old samples of the minimum round-trip time are discarded. At the end of
/// each interval, the sender lets the path's queue drain for one round trip. Otherwise, a permanent
/// queue would be mistaken for a higher base latency.
const RTT_PERIOD: Duration = Duration::from_secs(10);

/// The divisor that determines the minimum growth of the window cap. After each measurement round
/// without a queue, the cap grows by at least `cap / STEP_PART`. At a round-trip time of 100 ms,
/// one such step adds 0.8 ms of delay, which is less than the allowed queueing delay.
const STEP_PART: u64 = 128;

/// The number of measurement rounds without a queue after which the cap on the congestion window
/// starts to grow twice as fast. With this value, the cap adapts to a doubled bandwidth in twenty
/// rounds.
const DOUBLED_EVERY: u32 = 4;

/// The window cap grows only if at least this fraction of the cap was acknowledged during a
/// measurement round.
///
/// A sender can briefly reach the cap without using most of it, because a receiver that is slower
/// than the path grants flow control credit in bursts. Growing the cap in that case would only add
/// a queue and delay heartbeats.
const FILLED_PART: (u64, u64) = (3, 4);

/// The throughput, as a fraction of the best measured throughput, below which the sender tests
/// whether a persistent queue is really caused by its own packets.
///
/// If the sender causes the queue, lowering its congestion window shortens the queue without
/// lowering throughput. A drop in throughput therefore suggests that the delay has another cause.
const BEST_PART: (u64, u64) = (9, 10);

/// The factor by which quinn's pacing rate exceeds one window per round trip, which is 5/4 (RFC
/// 9002, 7.7). A burst that is smaller than the window is limited only by pacing, so it would be
/// sent faster than the path can carry it. To compensate, the window cap of a bursty sender is
/// divided by this factor.
const PACING_GAIN: (u64, u64) = (5, 4);

/// The minimum round-trip time from which the congestion window is reduced for a sender that sends
/// in bursts. A burst causes a queueing delay of at most a fifth of the round-trip time. On paths
/// with lower latency, that delay is below [`QUEUE_MIN`] and needs no correction.
const BURSTS_RTT_MIN: Duration = Duration::from_millis(10);

/// The current step of a test that determines whether this sender causes the observed queueing
/// delay. The delay may instead come from other senders or from jitter. Reacting to such delay
/// would slow the sender down indefinitely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Look {
    #[default]
    No,
    /// The sender is letting its own packets drain from the path's queue. For one measurement
    /// round, the bytes in flight are limited to the given number, which is less than the path can
    /// hold without queueing.
    Draining(u64),
    /// The sender is measuring the delay that remains after its own packets have drained from the
    /// queue. That delay must have another cause.
    Looking,
}

/// The reason why the sender is not currently sending more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// The sender has nothing more to send.
    Nothing,
    /// The sender is held back by the loss-based congestion window, not by the delay-based cap.
    Other,
    WindowCap,
}

/// Computes an upper bound (the cap) on the congestion window of one network path. The cap is
/// derived from measured delay, and keeps the queue on the path short.
#[derive(Clone, Debug, Default)]
pub(super) struct WindowCap {
    /// The lower limit for the cap on the congestion window, in bytes. This is the initial window.
    floor: u64,
    /// The minimum round-trip time seen in the current sampling period and in the previous period.
    min_rtt: [Duration; 2],
    min_rtt_since: Option<Instant>,
    /// The highest delivery rate seen in the current sampling period and in the previous period, in
    /// bytes per second.
    rate: [u64; 2],
    rate_since: Option<Instant>,
    round: Round,
    /// Whether the sender had more data than it was allowed to send during the previous measurement
    /// round (see [`Round::full`]).
    was_full: bool,
    /// Whether the sender sends in bursts. This is assumed if it has recently been idle at some
    /// times and held back by its window at other times.
    in_bursts: bool,
    /// The number of the last packet sent.
    sent: u64,
    /// The RTT of the newest packet in the acknowledgement being processed.
    newest: Option<Duration>,
    /// The number of consecutive acknowledgements that were delayed by more than the allowed
    /// queueing delay.
    late: u32,
    /// The number of the packet that must be acknowledged before the cap may be reduced again.
    /// Until then, the effect of the previous reduction cannot be measured.
    cut_at: u64,
    /// The time at which the cap was last reduced because of a queue.
    cut_since: Option<Instant>,
    /// The cap on the congestion window in bytes, or `None` until a queue has been observed on the
    /// path.
    allowed: Option<u64>,
    /// The number of bytes by which the cap on the congestion window grows after a measurement
    /// round.
    step: u64,
    /// The number of rounds since a queue was last observed.
    clean: u32,
    /// The part of the measured delay that comes from other senders or from jitter. It is measured
    /// after this sender has let its own packets drain from the path's queue.
    noise: Duration,
    /// The highest delivery rate, in bytes per second, since the sender last measured the delay
    /// from other causes (`noise`).
    best: u64,
    look: Look,
    /// Whether to let the path's queue drain after the current measurement round. This is set when
    /// a sampling period for the minimum round-trip time ends.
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
    /// Whether the sender ran out of data during the round, with less than half of the path's
    /// bandwidth-delay product in flight. This is tracked only on high-latency paths.
    idle: bool,
    /// Whether the delay-based cap on the congestion window, rather than another limit, held the
    /// sender back during the round.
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

    /// Returns the current cap on the bytes in flight, or `u64::MAX` if no queue has been observed
    /// on the path yet.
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

    /// Records that a packet was acknowledged. `bytes` is the packet's size, and `sent` is the time
    /// at which the packet was sent.
    pub(super) fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.round.acknowledged = self.round.acknowledged.saturating_add(bytes);
        let trip = now.saturating_duration_since(sent);
        self.newest = Some(self.newest.map_or(trip, |newest| newest.min(trip)));
    }

    /// Updates the cap after all packets in an acknowledgement have been recorded. `in_flight` is
    /// the number of bytes still in flight, `packet` is the highest acknowledged packet number, and
    /// `limit` indicates what currently holds the sender back.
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

    /// Returns whether the bytes in flight are less than half of the path's bandwidth-delay
    /// product. Always returns `false` on a low-latency path, and while the sender is deliberately
    /// letting the path's queue drain.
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

    /// Starts or advances the test that measures how much queueing delay comes from other senders
    /// or from jitter. This is called at the end of each measurement round. A test starts
    /// periodically, and also when a smaller congestion window has slowed the sender without
    /// removing the queue.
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
    /// The loss is ignored if the packet was sent before the last reduction of the cap, because
    /// that reduction already addressed the cause. This happens in slow start, which overflows the
    /// path's queue one round trip after the queue is detected. Reducing the cap twice would leave
    /// a third of the path's capacity unused, and the cap would then overshoot while growing back.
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

    /// Returns the path's bandwidth-delay product in bytes, using the minimum round-trip time plus
    /// `longer` as the delay.
    fn carried(&self, longer: Duration) -> u64 {
        let time = self.min_rtt().saturating_add(longer);
        let bytes = u128::from(self.rate()) * time.as_micros() / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Records a round-trip time sample. Returns `true` if this starts a new sampling period for
    /// the minimum round-trip time.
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

    /// Records the delivery rate of the current measurement round. Older samples are discarded only
    /// if `limited` is true, which means that the sender had more data than it was allowed to send.
    /// The rate of an idle link does not reflect the path's bandwidth.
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

    /// Raises the cap after a measurement round in which no queue was observed. The increase starts
    /// small and doubles every few rounds.
    ///
    /// The cap is not raised if the sender did not use it. Otherwise, the cap could grow without
    /// bound while something else limits the sender, and would allow a very long queue once that
    /// other limit is lifted.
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
