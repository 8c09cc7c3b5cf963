//! Decides whether this node's *line*, its own connection to the network, is too slow for the data
//! that the node receives or sends. This module does no I/O.
//!
//! A late probe does not show that by itself. It may have queued behind the leader's appends, which
//! any other leader would have to send too, and it is late for both ends of the link. The response to
//! a probe therefore carries the peer's clock, which shows the direction of the delay. If the
//! responses of all peers queue on their way to this node, the queue is in this node's line.
//!
//! A queue in the other direction counts only if it lasts. Whether another leader would do better is then
//! unknown, so each node remembers that its line was full, and leaders stop moving once most lines were.
//! Delays during a snapshot transfer, or for lack of CPU time, do not count.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::limits::{
    LATE_FACTOR, LATE_MARGIN, LINE_FULL_AFTER, LINE_RECOVERY_FACTOR, LINE_RECOVERY_MAX,
    LINE_RECOVERY_MIN, QUEUED_RESPONSES_MIN, REFERENCE_AGEING, TASKS_PER_RESPONSE,
};

/// The state of a node's line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Line {
    #[default]
    Clear,
    /// The line has recently been full, and would probably fill again if the node became a leader.
    Recovering,
    /// The data from all peers waits in a long queue.
    Full,
}

/// The end of the response to a probe, since protocol version 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LineReport {
    /// The time since the responding node has started.
    pub(super) clock_micros: u64,
    pub(super) line: Line,
}

/// The measurements of one probe and its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    /// The ID of the link. The peer's clock may start again on a new link.
    pub(super) link: Option<u128>,
    pub(super) sent: Instant,
    /// The peer's clock when it responded.
    pub(super) peer_clock: Duration,
    pub(super) received: Instant,
    /// The longest delay of this node's own timer during the probe, which shows a lack of CPU time.
    pub(super) timer_delay: Duration,
    /// Whether bulk data in either direction has delayed the probes for a long time.
    pub(super) is_congested: bool,
    /// The total bytes of snapshots that this node has received from the peer.
    pub(super) snapshot_bytes: u64,
}

impl Exchange {
    fn round_trip(&self) -> Duration {
        self.received - self.sent
    }

    /// Returns whether the response was late, and mostly on its way to this node. The offset between
    /// the two clocks cancels out in the comparison with `reference`.
    fn has_queued_since(&self, reference: &Self) -> bool {
        let peer_elapsed = self.peer_clock.saturating_sub(reference.peer_clock);
        let outbound = peer_elapsed.saturating_sub(self.sent - reference.sent);
        let inbound = (self.received - reference.received)
            .saturating_sub(peer_elapsed)
            // Clocks drift, but the round trip shows how long the response can have waited at most.
            .min(self.round_trip().saturating_sub(reference.round_trip()))
            .saturating_sub(self.timer_delay * TASKS_PER_RESPONSE);
        let allowed = reference.round_trip() * (LATE_FACTOR - 1) + LATE_MARGIN;
        inbound > allowed && inbound / 2 > outbound
    }
}

/// The recent history of the queues between one peer and this node, in both directions.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkQueues {
    /// A recent exchange that has met no queue.
    reference: Option<Exchange>,
    /// One bit for each of the last eight responses, which is set if the response has queued.
    queued: u8,
    snapshot_bytes: u64,
}

impl LinkQueues {
    pub(super) fn record(&mut self, exchange: Exchange) {
        let reference = match self.reference {
            Some(reference) if reference.link == exchange.link => reference,
            _ => {
                self.queued = 0;
                exchange
            }
        };
        let has_queued = exchange.has_queued_since(&reference);
        self.queued = (self.queued << 1) | u8::from(has_queued);
        if exchange.is_congested {
            self.queued = u8::MAX;
        }

        // A snapshot fills even a line that is fast enough for the writes.
        if exchange.snapshot_bytes != self.snapshot_bytes {
            self.snapshot_bytes = exchange.snapshot_bytes;
            self.queued = 0;
        }

        let age = exchange.sent - reference.sent;
        let is_better = if has_queued {
            // A queue that never empties is eventually taken for a longer route.
            age >= LINE_RECOVERY_MAX
        } else {
            exchange.round_trip() <= reference.round_trip() + age / REFERENCE_AGEING
        };
        self.reference = Some(if is_better { exchange } else { reference });
    }

    /// Returns whether most of the recent responses have queued.
    pub(super) const fn is_queued(&self) -> bool {
        self.queued.count_ones() >= QUEUED_RESPONSES_MIN
    }
}

/// The history of this node's line.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnLine {
    /// The time since which the data from all peers has queued.
    queued_since: Option<Instant>,
    last_full: Option<Instant>,
    /// How long the line counts as recovering after `last_full`.
    recovery: Duration,
}

impl OwnLine {
    /// Records [`LinkQueues::is_queued`] for each peer that is alive.
    pub(super) fn record(&mut self, queued: &[bool], now: Instant) {
        // A single link does not show which of its two nodes has the slow line.
        if queued.len() < 2 || queued.contains(&false) {
            self.queued_since = None;
            return;
        }
        if now - *self.queued_since.get_or_insert(now) < LINE_FULL_AFTER {
            return;
        }

        // Only leading again shows whether a line has recovered, so each failed attempt makes the next
        // one rarer.
        self.recovery = match self.last_full.map(|at| now - at) {
            Some(pause) if pause < self.recovery => self.recovery,
            Some(pause) if pause < self.recovery + LINE_RECOVERY_MAX => {
                (self.recovery * LINE_RECOVERY_FACTOR).min(LINE_RECOVERY_MAX)
            }
            _ => LINE_RECOVERY_MIN,
        };
        self.last_full = Some(now);
    }

    pub(super) fn state(&self, now: Instant) -> Line {
        match self.last_full.map(|at| now - at) {
            Some(pause) if pause < LINE_FULL_AFTER => Line::Full,
            Some(pause) if pause < self.recovery => Line::Recovering,
            _ => Line::Clear,
        }
    }
}

/// Returns whether more than half of `lines` are clear. Otherwise the whole network is too slow for the
/// load, and moving leaders would not help.
pub(super) fn are_most_clear(lines: &[Line]) -> bool {
    let clear = lines.iter().filter(|&&line| line == Line::Clear).count();
    clear > lines.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::forward::encoded;

    const MS: Duration = Duration::from_millis(1);
    const INTERVAL: Duration = Duration::from_secs(1);

    /// A link on which one probe is sent per [`INTERVAL`].
    struct Path {
        queues: LinkQueues,
        /// The next exchange, as it would be without any delay.
        next: Exchange,
        /// The time that passes on the peer's clock per interval.
        peer_interval: Duration,
    }

    impl Path {
        /// Returns a path that has carried one probe, with a delay of `millis` in each direction.
        fn new(millis: u32) -> Self {
            let now = Instant::now();
            let mut path = Self {
                queues: LinkQueues::default(),
                next: Exchange {
                    link: Some(1),
                    sent: now,
                    peer_clock: 1_000 * INTERVAL,
                    received: now,
                    timer_delay: Duration::ZERO,
                    is_congested: false,
                    snapshot_bytes: 0,
                },
                peer_interval: INTERVAL,
            };
            path.probe(millis, millis, 1);
            path
        }

        /// Records `count` probes with these delays in milliseconds. Returns whether the path is queued.
        fn probe(&mut self, outbound: u32, inbound: u32, count: u32) -> bool {
            for _ in 0..count {
                self.queues.record(Exchange {
                    peer_clock: self.next.peer_clock + outbound * MS,
                    received: self.next.sent + (outbound + inbound) * MS,
                    ..self.next
                });
                self.next.sent += INTERVAL;
                self.next.peer_clock += self.peer_interval;
            }
            self.queues.is_queued()
        }
    }

    #[test]
    fn only_a_delay_towards_this_node_is_a_queue() {
        assert!(Path::new(1).probe(1, 200, 8));
        assert!(!Path::new(1).probe(200, 1, 8));
        assert!(!Path::new(1).probe(200, 200, 8));
    }

    #[test]
    fn lasting_congestion_is_a_queue_in_either_direction() {
        let mut path = Path::new(1);
        path.next.is_congested = true;
        assert!(path.probe(200, 1, 1));
    }

    #[test]
    fn distant_peer_is_compared_with_its_own_past() {
        assert!(!Path::new(150).probe(150, 150, 100));
        assert!(!Path::new(35).probe(35, 235, 8));
        assert!(Path::new(35).probe(35, 335, 8));
    }

    #[test]
    fn queue_counts_while_it_delays_most_responses() {
        let mut path = Path::new(1);
        assert!(!path.probe(1, 200, QUEUED_RESPONSES_MIN - 1));
        assert!(path.probe(1, 200, 1));
        assert!(path.probe(1, 1, 8 - QUEUED_RESPONSES_MIN));
        assert!(!path.probe(1, 1, 1));
    }

    #[test]
    fn lasting_queue_counts_until_it_may_be_a_longer_route() {
        let mut path = Path::new(1);
        assert!(path.probe(1, 200, 1_000));
        assert!(!path.probe(1, 200, LINE_RECOVERY_MAX.as_secs().try_into().unwrap()));
    }

    #[test]
    fn lack_of_cpu_time_is_not_a_queue() {
        let mut path = Path::new(1);
        path.next.timer_delay = 40 * MS;
        assert!(!path.probe(1, 200, 8));
    }

    #[test]
    fn queue_does_not_count_while_a_snapshot_arrives() {
        let mut path = Path::new(1);
        for _ in 0..20 {
            path.next.snapshot_bytes += 1;
            assert!(!path.probe(1, 200, 2));
        }
        assert!(path.probe(1, 200, 8));
    }

    #[test]
    fn drifting_or_restarted_clock_is_not_a_queue() {
        let mut path = Path::new(1);
        path.peer_interval = INTERVAL - MS / 5;
        assert!(!path.probe(2, 2, 10_000));
        path.next.link = Some(2);
        path.next.peer_clock = Duration::ZERO;
        assert!(!path.probe(9, 9, 8));
    }

    /// Lets the data from two peers queue from `start` until the line is full, and returns that time.
    fn fill(line: &mut OwnLine, start: Instant) -> Instant {
        let full = start + LINE_FULL_AFTER;
        line.record(&[true, true], start);
        line.record(&[true, true], full - MS);
        assert_ne!(line.state(full - MS), Line::Full);
        line.record(&[true, true], full);
        assert_eq!(line.state(full), Line::Full);
        line.record(&[false, false], full);
        full
    }

    #[test]
    fn line_is_clear_unless_the_data_from_several_peers_keeps_queueing() {
        let start = Instant::now();
        let end = start + LINE_FULL_AFTER;
        for between in [&[][..], &[true], &[true, true, false]] {
            let mut line = OwnLine::default();
            line.record(&[true, true], start);
            line.record(between, start + MS);
            line.record(&[true, true], end);
            assert_eq!(line.state(end), Line::Clear, "{between:?}");
        }
    }

    #[test]
    fn recovery_takes_longer_each_time_that_the_line_fills_again() {
        let mut line = OwnLine::default();
        let mut now = Instant::now();
        for minutes in [5, 20, 80, 80] {
            let full = fill(&mut line, now);
            // A line that fills while it is recovering only starts the same period again.
            let full = fill(&mut line, full + 60 * INTERVAL);
            now = full + minutes * 60 * INTERVAL;
            assert_eq!(line.state(now - MS), Line::Recovering);
            assert_eq!(line.state(now), Line::Clear);
        }
        let full = fill(&mut line, now + LINE_RECOVERY_MAX);
        assert_eq!(line.state(full + LINE_RECOVERY_MIN), Line::Clear);
    }

    #[test]
    fn recovering_line_does_not_count_as_clear() {
        assert!(are_most_clear(&[Line::Full, Line::Clear, Line::Clear]));
        assert!(!are_most_clear(&[
            Line::Full,
            Line::Recovering,
            Line::Clear
        ]));
        assert!(!are_most_clear(&[Line::Full, Line::Clear]));
    }

    /// Protocol rule M7.
    #[test]
    fn report_has_a_stable_encoding() {
        for (line, tag) in [(Line::Clear, 0), (Line::Recovering, 1), (Line::Full, 2)] {
            let report = LineReport {
                clock_micros: 9,
                line,
            };
            assert_eq!(encoded(&report).unwrap()[..], [9, tag]);
        }
    }
}
