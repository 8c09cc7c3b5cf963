//! The reads of one state that wait for a thread, and the decision to refuse those that would be late.
//!
//! In an overload, a queue that is served in order would begin every read just before its deadline, and
//! finish none in time. This module performs no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The latest turn has a weight of `1 / MEAN_PARTS` in the moving average of a read's duration.
const MEAN_PARTS: u32 = 8;

/// The safety margin before a read's deadline is its timeout divided by this value.
const MARGIN_DIVISOR: u32 = 10;

/// A read is assumed to take up to this many times the mean duration.
const DURATION_FACTOR: u32 = 2;

/// The number of reads for which an empty queue keeps its memory.
const KEPT_READS: usize = 64;

pub(super) struct Queue<R> {
    waiting: VecDeque<Waiting<R>>,
    /// The number of reads that have ever left the queue.
    departed: u64,
    mean_duration: Duration,
}

struct Waiting<R> {
    read: R,
    queued_at: Instant,
    deadline: Option<Instant>,
}

impl<R> Waiting<R> {
    /// Returns whether the read would probably miss its deadline if it began at the time `now`.
    fn is_late(&self, mean_duration: Duration, now: Instant) -> bool {
        let Some(deadline) = self.deadline else {
            return false;
        };
        let timeout = deadline.saturating_duration_since(self.queued_at);
        let margin = timeout / MARGIN_DIVISOR;
        let estimate = DURATION_FACTOR * mean_duration + margin;
        // Cap the estimate, so that a wrong one cannot refuse a read that has hardly waited.
        let reserve = estimate.min(timeout - margin);
        now + reserve > deadline
    }
}

/// A read that has left the queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next<R> {
    Run(R),
    Refuse(R),
}

impl<R> Queue<R> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            departed: 0,
            mean_duration: Duration::ZERO,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number of reads that have ever left the queue.
    pub(super) const fn departed(&self) -> u64 {
        self.departed
    }

    /// Returns the number of reads that have ever been queued.
    pub(super) fn arrived(&self) -> u64 {
        self.departed + self.waiting.len() as u64
    }

    pub(super) const fn mean_duration(&self) -> Duration {
        self.mean_duration
    }

    pub(super) fn push(&mut self, read: R, deadline: Option<Instant>, now: Instant) {
        self.waiting.push_back(Waiting {
            read,
            queued_at: now,
            deadline,
        });
    }

    /// Removes the oldest read.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Next<R>> {
        let Some(oldest) = self.waiting.pop_front() else {
            self.waiting.shrink_to(KEPT_READS);
            return None;
        };
        self.departed += 1;
        if oldest.is_late(self.mean_duration, now) {
            Some(Next::Refuse(oldest.read))
        } else {
            Some(Next::Run(oldest.read))
        }
    }

    /// Removes and returns the reads that are late, and those for which `is_abandoned` returns `true`.
    pub(super) fn sweep(&mut self, now: Instant, is_abandoned: impl Fn(&R) -> bool) -> Vec<R> {
        let mut removed = Vec::new();
        for waiting in std::mem::take(&mut self.waiting) {
            if waiting.is_late(self.mean_duration, now) || is_abandoned(&waiting.read) {
                removed.push(waiting.read);
            } else {
                self.waiting.push_back(waiting);
            }
        }
        self.departed += removed.len() as u64;
        removed
    }

    /// Records that a thread has run a number of `reads` in the time `took`.
    pub(super) fn record_turn(&mut self, reads: u32, took: Duration) {
        if let Some(each) = took.checked_div(reads) {
            self.mean_duration = (self.mean_duration * (MEAN_PARTS - 1) + each) / MEAN_PARTS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns whether a read with a timeout of 1 s runs after it has `waited`.
    fn runs(mean_duration: Duration, waited: Duration) -> bool {
        let start = Instant::now();
        let mut queue = Queue::new();
        queue.record_turn(1, mean_duration * MEAN_PARTS);
        queue.push((), Some(start + 1_000 * MS), start);
        queue.pop(start + waited) == Some(Next::Run(()))
    }

    #[test]
    fn read_is_refused_once_it_has_too_little_time_left() {
        for (mean_millis, longest_wait_millis) in [(0, 900), (100, 700), (5_000, 100)] {
            assert!(runs(mean_millis * MS, longest_wait_millis * MS));
            assert!(!runs(mean_millis * MS, (longest_wait_millis + 1) * MS));
        }
    }

    #[test]
    fn sweep_removes_late_and_abandoned_reads_wherever_they_wait() {
        let start = Instant::now();
        let mut queue = Queue::new();
        queue.push("patient", None, start);
        queue.push("late", Some(start + 10 * MS), start);
        queue.push("abandoned", None, start);
        let removed = queue.sweep(start + 10 * MS, |&read| read == "abandoned");
        assert_eq!(removed, ["late", "abandoned"]);
        assert_eq!((queue.departed(), queue.arrived()), (2, 3));
        assert_eq!(queue.pop(start + 10 * MS), Some(Next::Run("patient")));
    }
}
