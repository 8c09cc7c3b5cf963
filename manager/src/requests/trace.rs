//! Records where one request spends its time. This module is public only for the `quicraft` crate, which
//! reports the result.
//!
//! A [`Trace`] starts in a task-local variable of the caller. The queued request then carries the
//! trace, because the node's own tasks move that request from stage to stage.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::internal::lock;
use quicraft_transport::{NodeId, TransportHandle};
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Trace;
}

/// A stage in which a request can spend time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "only Quicraft's crates use it")]
pub enum Stage {
    /// The request has not been sent, or waits for its next attempt.
    Queue,
    /// The request or its response is on the way between this node and the leader.
    Link,
    /// The leader waits for a majority to store the command, or to confirm a read.
    Commit,
    /// The state machine has yet to apply the command, or the commands before a read.
    Apply,
    /// The application's read or query waits for a thread, or is running.
    Query,
}

impl Stage {
    const ALL: [Self; 5] = [
        Self::Queue,
        Self::Link,
        Self::Commit,
        Self::Apply,
        Self::Query,
    ];

    /// Returns the name of the stage in the log.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Link => "link",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::Query => "query",
        }
    }
}

/// The history of a request. Clones share the same history.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<Timeline>>);

/// The time that a request has spent in each stage.
#[derive(Clone, Copy, Debug)]
pub struct Timeline {
    stage: Stage,
    entered_at: Instant,
    /// The time in each of [`Stage::ALL`], up to `entered_at`.
    spent: [Duration; Stage::ALL.len()],
    leader: Option<u64>,
    /// The size of the command that was sent to `leader`.
    sent_bytes: usize,
    retries: u32,
}

impl Trace {
    /// Starts the trace of a request that was made at the time `now`.
    pub fn new(now: Instant) -> Self {
        Self(Arc::new(Mutex::new(Timeline {
            stage: Stage::Queue,
            entered_at: now,
            spent: Default::default(),
            leader: None,
            sent_bytes: 0,
            retries: 0,
        })))
    }

    /// Records the progress of the requests that `future` makes.
    pub fn scope<F: Future>(&self, future: F) -> TaskLocalFuture<Self, F> {
        CURRENT.scope(self.clone(), future)
    }

    /// Records that the calling future has reached `stage`, if that future is traced.
    pub fn enter_current(stage: Stage) {
        // An error only means that the future is not traced.
        CURRENT
            .try_with(|trace| trace.enter(stage, Instant::now()))
            .unwrap_or_default();
    }

    /// Returns the history up to the time `now`.
    pub fn timeline(&self, now: Instant) -> Timeline {
        let mut timeline = *lock(&self.0);
        timeline.enter(timeline.stage, now);
        timeline
    }

    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    pub(crate) fn enter(&self, stage: Stage, now: Instant) {
        lock(&self.0).enter(stage, now);
    }

    /// Records that a request with a command of this number of `bytes` was sent to `leader`, where it will
    /// wait in `stage`.
    pub(crate) fn record_sent(&self, leader: u64, bytes: usize, stage: Stage, now: Instant) {
        let mut timeline = lock(&self.0);
        timeline.leader = Some(leader);
        timeline.sent_bytes = bytes;
        timeline.enter(stage, now);
    }

    /// Counts the time of the latest attempt as link time, because the attempt got no response.
    pub(crate) fn record_unanswered(&self) {
        lock(&self.0).stage = Stage::Link;
    }

    pub(crate) fn record_retry(&self, now: Instant) {
        let mut timeline = lock(&self.0);
        timeline.retries += 1;
        timeline.enter(Stage::Queue, now);
    }
}

impl Timeline {
    /// Returns the node to which the request was last sent.
    pub const fn leader(&self) -> Option<u64> {
        self.leader
    }

    /// Returns the number of times that the request was queued again.
    pub const fn retries(&self) -> u32 {
        self.retries
    }

    /// Returns the stage that took the longest, and the time that it took.
    ///
    /// A response does not report how long it was in transit. That time is therefore estimated from
    /// the current state of the link to the leader.
    pub fn longest_stage(mut self, transport: &TransportHandle) -> (Stage, Duration) {
        if let Some(leader) = self.leader
            && let Ok(leader) = NodeId::new(leader)
            && leader != transport.node_id()
        {
            let link = transport.peer(leader).status();
            self.charge_to_link(link_time(link.rtt, link.congestion_window, self.sent_bytes));
        }

        Stage::ALL
            .into_iter()
            .zip(self.spent)
            .max_by_key(|&(_, spent)| spent)
            .unwrap_or((Stage::Queue, Duration::ZERO))
    }

    fn enter(&mut self, stage: Stage, now: Instant) {
        self.spent[self.stage as usize] += now.saturating_duration_since(self.entered_at);
        self.entered_at = self.entered_at.max(now);
        self.stage = stage;
    }

    /// Counts up to `time` as link time, and subtracts it from the stage that the request entered
    /// when it was sent.
    fn charge_to_link(&mut self, time: Duration) {
        // Only a query for another node is sent without waiting for a commit.
        let sent_in = if self.spent[Stage::Commit as usize].is_zero() {
            Stage::Query
        } else {
            Stage::Commit
        };
        let moved = time.min(self.spent[sent_in as usize]);
        self.spent[sent_in as usize] -= moved;
        self.spent[Stage::Link as usize] += moved;
    }
}

/// Estimates how long a link needs for a request of this number of `bytes` and for a short response. The
/// round-trip time and the congestion window are `None` if the link is down.
fn link_time(rtt: Option<Duration>, congestion_window: Option<u64>, bytes: usize) -> Duration {
    let (Some(rtt), Some(congestion_window)) = (rtt, congestion_window) else {
        return Duration::MAX;
    };
    let round_trips = 1 + bytes as u64 / congestion_window.max(1);
    rtt.saturating_mul(u32::try_from(round_trips).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn attempt_without_a_response_counts_for_the_link() {
        let start = Instant::now();
        let trace = Trace::new(start);
        trace.record_sent(2, 10, Stage::Commit, start + MS);
        trace.record_unanswered();
        trace.record_retry(start + 21 * MS);
        trace.record_sent(3, 10, Stage::Commit, start + 25 * MS);
        trace.enter(Stage::Apply, start + 28 * MS);

        let timeline = trace.timeline(start + 35 * MS);
        assert_eq!(timeline.spent, [5, 20, 3, 7, 0].map(|millis| millis * MS));
        assert_eq!((timeline.leader(), timeline.retries()), (Some(3), 1));
    }

    #[test]
    fn link_is_charged_its_round_trips_or_everything_if_it_is_down() {
        let start = Instant::now();
        let trace = Trace::new(start);
        trace.record_sent(2, 3_000, Stage::Commit, start);
        for (rtt, link_millis) in [(Some(10 * MS), 40), (Some(50 * MS), 100), (None, 100)] {
            let mut timeline = trace.timeline(start + 100 * MS);
            timeline.charge_to_link(link_time(rtt, Some(1_000), timeline.sent_bytes));
            let expected = [0, link_millis, 100 - link_millis, 0, 0];
            assert_eq!(timeline.spent, expected.map(|millis| millis * MS));
        }
    }
}
