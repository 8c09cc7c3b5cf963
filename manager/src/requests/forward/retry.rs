//! Decides how many requests a queue sends while no leader is serving them.
//!
//! A group may be without a leader, or refuse thousands of proposals, for seconds. If each request
//! retried on its own, the retries would use up the CPU time and the bandwidth that other groups need.
//! After a pause, only the head of the queue is therefore sent, and each accepted request lets several
//! more follow. This module performs no I/O.

use std::mem;
use std::time::Duration;

use quicraft_transport::internal::connection_state::Backoff;
use tokio::time::Instant;

use super::MemberError;
use super::route::{Route, Step};

/// The number of requests that may follow each accepted one.
const GROWTH: usize = 8;

/// Replaces `GROWTH` while the leader's state machine is behind. It is lower, so that a queue whose
/// attempt has succeeded by chance does not keep an advantage.
const PACED_GROWTH: usize = 2;

/// The longest pause while the leader is behind, as a multiple of the mean pause.
const PAUSE_FACTOR_MAX: f64 = 3.0;

/// The next step of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Send requests to this node.
    Send(u64),
    /// Send nothing, and decide again at this time.
    PauseUntil(Instant),
}

/// The retries of one queue.
#[derive(Debug)]
pub(super) struct Retry {
    route: Route,
    /// The latest node that was believed to be the leader.
    leader: Option<u64>,
    /// The node that the route has chosen, until it fails to serve a request.
    target: Option<u64>,
    /// The number of requests that may still be sent before the next pause.
    credit: usize,
    /// The number of pauses since a request was accepted. Each lets one more request be sent, so that
    /// requests that are refused for reasons of their own cannot block the queue.
    pauses: usize,
    paused_until: Option<Instant>,
    /// The mean time between two attempts on a leader that works but is behind. The attempts then take
    /// place at this pace, whatever their results.
    pub(super) mean_pause: Option<Duration>,
    /// The credit that accepted requests have earned for the next of those attempts.
    earned: usize,
}

impl Retry {
    /// Starts with the node that was believed to be the `leader` so far.
    pub(super) const fn new(backoff: Backoff, leader: Option<u64>) -> Self {
        Self {
            route: Route::new(backoff),
            leader,
            target: None,
            credit: usize::MAX,
            pauses: 0,
            paused_until: None,
            mean_pause: None,
            earned: 0,
        }
    }

    /// Returns the queue's next step. See [`Route::next`] for the arguments.
    pub(super) fn next(
        &mut self,
        leader: Option<u64>,
        others: &dyn Fn() -> Vec<u64>,
        random: f64,
        now: Instant,
    ) -> Next {
        // A new leader refuses proposals for its first round trip, so the first retry there must not
        // inherit the long pause that has built up during the election.
        if leader.is_some() && leader != self.leader {
            *self = Self::new(self.route.first_backoff(), leader);
        }

        if let (Some(leader), Some(mean)) = (leader, self.mean_pause) {
            // Use exponentially distributed pauses, so that the expected gap since the previous
            // attempt of any node is the same for all nodes.
            let factor = -(1.0 - random).ln();
            return self.next_paced(leader, mean.mul_f64(factor.min(PAUSE_FACTOR_MAX)), now);
        }

        match self.paused_until {
            Some(until) if now < until && self.credit == 0 => return Next::PauseUntil(until),
            Some(until) if now >= until => {
                self.pauses += 1;
                self.credit = self.credit.max(self.pauses);
            }
            _ => {}
        }
        self.paused_until = None;

        let step = match self.target {
            Some(node) => Step::Ask(node),
            None => self.route.next(leader, others, random),
        };
        let pause = match step {
            Step::Ask(node) => {
                self.target = Some(node);
                if self.has_credit() {
                    return Next::Send(node);
                }
                // The credit is used up. Start a timed pause, because the requests in flight may
                // take arbitrarily long to earn more credit.
                self.route.pause(random)
            }
            Step::Wait(pause) => pause,
        };

        let until = now + pause;
        self.credit = 0;
        self.paused_until = Some(until);
        Next::PauseUntil(until)
    }

    /// Works like [`Retry::next`] while there is a mean pause.
    fn next_paced(&mut self, leader: u64, pause: Duration, now: Instant) -> Next {
        self.target = Some(leader);
        let until = match self.paused_until {
            Some(until) if now < until => until,
            Some(_) => {
                self.credit = GROWTH + mem::take(&mut self.earned);
                now + pause
            }
            None => {
                self.credit = 0;
                now + pause
            }
        };
        self.paused_until = Some(until);

        if self.has_credit() {
            Next::Send(leader)
        } else {
            Next::PauseUntil(until)
        }
    }

    pub(super) const fn has_credit(&self) -> bool {
        self.credit > 0
    }

    pub(super) const fn record_sent(&mut self) {
        debug_assert!(self.has_credit(), "a request was sent without credit");
        self.credit -= 1;
    }

    /// Records that the leader has served or parked this number of `requests`.
    pub(super) fn record_accepted(&mut self, requests: usize) {
        self.route = Route::new(self.route.first_backoff());
        self.pauses = 0;
        if self.mean_pause.is_some() {
            self.earned += PACED_GROWTH * requests;
        } else {
            self.credit = self.credit.saturating_add(GROWTH * requests);
        }
    }

    /// Records that `node` did not serve a request. `why` is set only if the request will be
    /// retried, and may cause a pause. While there is a target, a failure on any other node leaves
    /// the route unchanged.
    pub(super) fn record_missed(&mut self, node: u64, why: Option<&MemberError>) {
        if self.mean_pause.is_some() && matches!(why, Some(MemberError::Behind)) {
            self.credit = 0;
        } else if self.target.is_none_or(|target| target == node) {
            self.target = None;
            if let Some(why) = why {
                self.route.record_missed(node, why);
                // The route decides whether the request may try another node without a pause.
                self.credit = self.credit.max(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The retries of a queue, and the current time.
    struct Clocked(Retry, Instant);

    impl Clocked {
        fn new() -> Self {
            let backoff = Backoff::new(20 * MS, 500 * MS);
            Self(Retry::new(backoff, Some(2)), Instant::now())
        }

        fn refuse(&mut self, node: u64) {
            let why = MemberError::NotNow("busy".to_owned());
            self.0.record_missed(node, Some(&why));
        }

        /// Waits for the next node. Returns the milliseconds that took, and the node.
        fn wait(&mut self, leader: Option<u64>) -> (u128, u64) {
            let start = self.1;
            loop {
                match self.0.next(leader, &|| vec![2, 3], 1.0, self.1) {
                    Next::Send(node) => return ((self.1 - start).as_millis(), node),
                    Next::PauseUntil(until) => self.1 = until,
                }
            }
        }

        /// Sends as many requests as the credit allows, but at most 100.
        fn send(&mut self) -> usize {
            let sent = self.0.credit.min(100);
            (0..sent).for_each(|_| self.0.record_sent());
            sent
        }
    }

    #[test]
    fn head_retries_first_and_accepted_requests_let_more_follow() {
        let mut retry = Clocked::new();
        retry.refuse(2);
        assert_eq!((retry.wait(Some(2)), retry.send()), ((20, 2), 1));
        retry.0.record_accepted(1);
        assert_eq!((retry.wait(Some(2)), retry.send()), ((0, 2), GROWTH));
    }

    #[test]
    fn requests_that_are_refused_or_slow_do_not_block_the_next_ones() {
        for is_refused in [true, false] {
            let mut retry = Clocked::new();
            retry.refuse(2);
            for (millis, requests) in [(20, 1), (40, 2), (80, 3)] {
                assert_eq!((retry.wait(Some(2)).0, retry.send()), (millis, requests));
                if is_refused {
                    retry.refuse(2);
                }
            }
        }
    }

    #[test]
    fn new_leader_gets_the_whole_queue_and_the_shortest_pause() {
        let mut retry = Clocked::new();
        for (leader, millis) in [(Some(2), 20), (None, 40), (Some(2), 80)] {
            retry.refuse(2);
            assert_eq!(retry.wait(leader), (millis, 2));
        }
        retry.refuse(2);
        assert_eq!((retry.wait(Some(3)), retry.send()), ((0, 3), 100));
        // This response of the former leader is outdated.
        retry.refuse(2);
        assert_eq!(retry.wait(Some(3)), (0, 3));
        retry.refuse(3);
        assert_eq!(retry.wait(Some(3)), (20, 3));
    }

    #[test]
    fn paced_attempts_keep_their_interval_whatever_their_results() {
        let mut retry = Clocked::new();
        retry.0.mean_pause = Some(100 * MS);
        assert_eq!((retry.wait(Some(2)), retry.send()), ((300, 2), GROWTH));
        retry.0.record_accepted(2);
        retry.0.record_missed(2, Some(&MemberError::Behind));
        assert_eq!((retry.wait(Some(2)), retry.send()), ((300, 2), GROWTH + 4));
        assert_eq!((retry.wait(Some(3)), retry.send()), ((0, 3), 100));
    }

    #[test]
    fn head_follows_a_redirect_after_a_pause() {
        let mut retry = Clocked::new();
        retry.refuse(2);
        assert_eq!((retry.wait(None), retry.send()), ((20, 2), 1));
        let redirect = MemberError::NotLeader(Some(3));
        retry.0.record_missed(2, Some(&redirect));
        assert_eq!((retry.wait(None), retry.send()), ((0, 3), 1));
    }

    #[test]
    fn redirect_and_timeout_cause_no_pause() {
        let mut retry = Clocked::new();
        let redirect = MemberError::NotLeader(Some(3));
        retry.0.record_missed(2, Some(&redirect));
        assert_eq!((retry.wait(Some(2)), retry.send()), ((0, 3), 100));
        retry.0.record_missed(3, None);
        assert_eq!(retry.wait(Some(2)), (0, 2));
    }
}
