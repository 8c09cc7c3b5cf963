//! How many bytes may be on their way, so that nothing waits long behind them. A pure machine.
//!
//! It knows what a path carries from what was acknowledged in the past seconds, and how long its empty
//! way is from the shortest round trip of the past seconds. More than the product of both is a queue;
//! it allows a queue of 0.5 or 2 ms and a little more on long paths, and as many bytes as a link
//! begins with in any case. Before it has seen a queue it allows everything. When it has become slower
//! for a queue that stands all the same, it empties its own for a round, and what is late then is
//! from now on no sign of a queue: others share the path, or its delay varies. This room must not
//! know packets, streams or clocks.

use std::time::{Duration, Instant};

/// The queue that is allowed: 2 ms, which is one burst of quinn. A shorter one runs empty while the
/// sender sleeps between two of them.
pub(super) const QUEUE_MIN: Duration = Duration::from_millis(2);

/// Packets are spaced only on ways that take at least this long.
///
/// quinn sends bursts of 2 ms and sleeps in between, with timers that wake up to a millisecond late. On a
/// shorter way a burst is the whole window, and it has arrived long before: of 0.78 s of a snapshot over a
/// loopback, 0.47 s were such sleep of one of two workers. There the acknowledgements alone say when to
/// go on.
pub(super) const SPACED_WAY_MIN: Duration = Duration::from_millis(2);

/// The queue that is allowed where packets are not spaced. Heartbeats beside a snapshot and beside large
/// appends over a loopback then have a 99th percentile of 4.1 and 4.2 ms, with 1 ms of 5.2 and 5.2, and with
/// 2 ms of 7.1 and 8.9; the bytes a second are the same (`quicraft-bench mixed` and `bulk`).
const QUEUE_UNSPACED: Duration = Duration::from_micros(500);

/// On long paths this part of the round trip, if it is more: 3 ms of 100. The timers that space
/// packets have a resolution of a millisecond, and their bursts must not look like a queue.
const QUEUE_PART: u32 = 32;

/// So many acknowledgements in a row have to come late until it is a queue: 80 packets at 10 to one
/// acknowledgement. One alone is a thread that waited.
const LATE_MAX: u32 = 8;

/// What a path carries is taken over a round trip, and over 10 ms at least: threads that wait for a
/// processor take in bursts what has come meanwhile, which is more than the path carries.
const ROUND_MIN: Duration = Duration::from_millis(10);

/// For how long what a path has carried is taken for what it can carry; twice at most.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The same for the shortest round trip. When it ends, the queue is drained for one round trip, or a
/// queue that always stands would be taken for a longer way.
const WAY_PERIOD: Duration = Duration::from_secs(10);

/// Without a queue this part more is allowed after each round: 0.8 ms of 100, less than a queue.
const STEP_PART: u64 = 128;

/// The part doubles after so many rounds without a queue: twenty for a bandwidth that has doubled.
const DOUBLED_EVERY: u32 = 4;

/// A round may have met the bound and still not have filled it: a receiver that is slower than the path
/// gives its credit in bursts. Unless so much of the bound was carried in a round, more of it is not
/// room but a queue, which delayed single heartbeats by up to 40 ms on a way of 100.
const FILLED_PART: (u64, u64) = (3, 4);

/// A cut that is no mistake shortens the queue and not the rate. When less than 9/10 of the best rate
/// is carried and the queue still stands, it is looked whether the queue is ours.
const BEST_PART: (u64, u64) = (9, 10);

/// quinn paces packets at 5/4 of a window in a round trip (RFC 9002, 7.7). A burst that is shorter than the window
/// meets no other bound, so it would leave faster than a path carries whose window fits. A sender of such bursts has
/// a window that is so much smaller.
const PACING_GAIN: (u64, u64) = (5, 4);

/// On a shorter way the queue of such a burst, a fifth of the way at most, is no longer than [`QUEUE_MIN`].
const BURSTS_WAY_MIN: Duration = Duration::from_millis(10);

/// Whether late acknowledgements are looked into: it may be others who queue, or the path may be one
/// whose delay varies. To wait for that would make the sender slower, round by round, without end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Look {
    #[default]
    No,
    /// For this round so many bytes may be on their way, less than the path holds, so that a queue of
    /// ours is gone.
    Draining(u64),
    /// What is late in this one is not late because of us.
    Looking,
}

/// What holds the sender back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// It has nothing more to send.
    Nothing,
    /// Another bound.
    Other,
    WindowCap,
}

/// Decides it.
#[derive(Clone, Debug, Default)]
pub(super) struct WindowCap {
    /// What is allowed in any case.
    floor: u64,
    /// The shortest round trips of this period and of the one before.
    way: [Duration; 2],
    way_since: Option<Instant>,
    /// The highest rates of this period and of the one before, bytes a second.
    rate: [u64; 2],
    rate_since: Option<Instant>,
    round: Round,
    /// Whether the round before was [`Round::full`].
    was_full: bool,
    /// Whether the sender has lately both paused and had more to send than it might.
    in_bursts: bool,
    /// The last packet that left.
    sent: u64,
    /// The newest packet of the acknowledgement that is being read: its round trip.
    newest: Option<Duration>,
    /// Acknowledgements in a row that came late.
    late: u32,
    /// No further cut before this packet is acknowledged: the last one has no effect until then.
    cut_at: u64,
    /// When that was.
    cut_since: Option<Instant>,
    /// `None` until a queue was seen.
    allowed: Option<u64>,
    /// What is allowed more at the end of the next round.
    step: u64,
    /// Rounds since there was a queue.
    clean: u32,
    /// How late acknowledgements were without a queue of ours, when it was last looked.
    noise: Duration,
    /// The highest rate since then.
    best: u64,
    look: Look,
    /// To be looked at the end of this round, because a period has ended.
    due: bool,
}

/// A round trip, and [`ROUND_MIN`] at least.
#[derive(Clone, Debug, Default)]
struct Round {
    since: Option<Instant>,
    /// Its last packet.
    end: u64,
    acknowledged: u64,
    /// Of its acknowledgements.
    trips: Duration,
    count: u32,
    /// Whether the sender had more to send than it might.
    full: bool,
    /// Whether the sender had nothing to send while half of a long path was empty.
    idle: bool,
    /// Whether it was the allowance that has held it back, and not another bound.
    held: bool,
    queued: bool,
}

impl WindowCap {
    pub(super) fn new(floor: u64) -> Self {
        Self {
            floor,
            way: [Duration::MAX; 2],
            ..Self::default()
        }
    }

    /// Bytes that may be on their way; `u64::MAX` as long as nothing speaks against it.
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

    /// Packets up to `packet` have left.
    pub(super) const fn sent(&mut self, packet: u64) {
        self.sent = packet;
    }

    /// Bytes are acknowledged that had left at `sent`.
    pub(super) fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.round.acknowledged = self.round.acknowledged.saturating_add(bytes);
        let trip = now.saturating_duration_since(sent);
        self.newest = Some(self.newest.map_or(trip, |newest| newest.min(trip)));
    }

    /// The acknowledgement ends. `in_flight` bytes are still on their way; `packet` is the last one
    /// that was acknowledged; `limit` is what the sender waits for.
    pub(super) fn ended(&mut self, now: Instant, in_flight: u64, packet: u64, limit: Limit) {
        let waits = limit != Limit::Nothing;
        let Some(trip) = self.newest.take() else {
            return;
        };
        self.due |= self.note_way(now, trip) && waits;
        self.round.trips = self.round.trips.saturating_add(trip);
        self.round.count = self.round.count.saturating_add(1);
        let queued = trip > self.way().saturating_add(self.queue()) && in_flight >= self.floor;
        self.late = if queued { self.late + 1 } else { 0 };
        let Some(since) = self.round.since else {
            // The first one only starts the clock: what it acknowledges has left before.
            return self.begin(now);
        };
        let elapsed = now.saturating_duration_since(since);
        if self.late >= LATE_MAX {
            self.round.queued = true;
            if packet >= self.cut_at && elapsed >= self.queue_min() {
                if self.allowed.is_none() {
                    // The rounds of slow start have carried less than the path does.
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

    /// Whether a long path holds twice as much, although it was not drained.
    fn is_half_empty(&self, in_flight: u64) -> bool {
        let is_known = self.allowed.is_some() && self.look == Look::No;
        is_known && self.way() >= BURSTS_WAY_MIN && in_flight < self.carried(Duration::ZERO) / 2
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

    /// Looks, at the end of a round, whether cuts have only made the sender slower.
    fn look(&mut self, elapsed: Duration) {
        let rate = self.rate();
        self.best = self.best.max(rate);
        self.look = match self.look {
            Look::Draining(_) => Look::Looking,
            Look::Looking => {
                let mean = self.round.trips / self.round.count.max(1);
                self.noise = if self.round.queued {
                    mean.saturating_sub(self.way())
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
                // A sender that pauses is slow by itself, and its queue drains by itself. A window of what it has
                // carried would hold every heartbeat behind its next burst.
                let is_due = !self.round.idle && (self.due || slow && self.round.full);
                if self.allowed.is_some() && is_due {
                    self.due = false;
                    // Of what it carries now: what it has carried before may be more.
                    let held = u128::from(carried) * self.way().as_micros() / 1_000_000;
                    Look::Draining(u64::try_from(held / 4 * 3).unwrap_or(u64::MAX))
                } else {
                    Look::No
                }
            }
        };
    }

    /// Packets are lost, the last of which had left at `sent`, and the sender may use no more than
    /// `window` of what it did.
    ///
    /// Where the last cut came later, it has answered them already: a start overflows the queue of a path
    /// a round trip after it is seen. To answer twice leaves a third of the path empty, and the steps that
    /// fill it again have become so long by then that the last one is a queue of 10 ms.
    pub(super) fn lost(&mut self, sent: Instant, window: u64) {
        let answered = self.cut_since.is_some_and(|cut| sent <= cut);
        if !answered && self.allowed.is_some_and(|allowed| allowed > window) {
            self.allowed = Some(window);
            self.step = 0;
        }
    }

    /// The shortest round trip of late.
    fn way(&self) -> Duration {
        self.way[0].min(self.way[1])
    }

    /// The highest rate of late, bytes a second.
    fn rate(&self) -> u64 {
        self.rate[0].max(self.rate[1])
    }

    /// Whether the way is long enough for packets to be spaced.
    pub(super) fn spaced(&self) -> bool {
        self.way() >= SPACED_WAY_MIN
    }

    fn queue_min(&self) -> Duration {
        if self.spaced() {
            QUEUE_MIN
        } else {
            QUEUE_UNSPACED
        }
    }

    fn queue(&self) -> Duration {
        self.queue_min().max(self.way() / QUEUE_PART) + self.noise
    }

    /// What the path carries in a round trip and so much longer.
    fn carried(&self, longer: Duration) -> u64 {
        let time = self.way().saturating_add(longer);
        let bytes = u128::from(self.rate()) * time.as_micros() / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Takes a round trip; `true` when a period has ended.
    fn note_way(&mut self, now: Instant, trip: Duration) -> bool {
        let since = *self.way_since.get_or_insert(now);
        let over = now.saturating_duration_since(since) >= WAY_PERIOD;
        if over {
            self.way = [Duration::MAX, self.way[0]];
            self.way_since = Some(now);
        }
        self.way[0] = self.way[0].min(trip);
        over
    }

    /// Takes what this round has carried. Only rounds that the path has limited make older ones
    /// forgotten: what an idle link carries says nothing about the path.
    fn note_rate(&mut self, now: Instant, elapsed: Duration, limited: bool) {
        let rate = per_second(self.round.acknowledged, elapsed);
        let since = *self.rate_since.get_or_insert(now);
        let period = RATE_PERIOD.max(self.way().saturating_mul(4));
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

    /// A round without a queue: there may be room. Little at first, and twice as much each time. What
    /// is not used does not grow: it would allow any queue once the other bound is gone.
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
