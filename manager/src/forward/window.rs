//! Limits the bytes of the proposals that this node has in flight to one group.
//!
//! Without a limit, proposals queue up in the network until every one of them misses its deadline,
//! and the group commits only commands whose callers have given up. The excess therefore waits on
//! the node where it originates, and can be refused there with the certainty that it had no effect.
//!
//! The limit adapts like a congestion window. It doubles with each round trip while it holds
//! proposals back and there is no queue, and halves while proposals are slow. Each group has its own
//! window, so a group that is stuck or far away holds up no other group.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::lock::lock;

/// The initial and smallest limit, in bytes. It holds hundreds of small commands.
const LIMIT_MIN: usize = 32 << 10;

/// A proposal waits for room for at most its timeout divided by this number, which leaves the rest
/// of the timeout for the commit.
const WAIT_DIVISOR: u32 = 3;

/// A proposal is slow if it is in flight for longer than its timeout divided by this number, and
/// for longer than [`SLOW_MIN`].
const SLOW_DIVISOR: u32 = 4;

/// Keeps a short timeout on a long path from being mistaken for an overload.
const SLOW_MIN: Duration = Duration::from_secs(1);

/// The limit grows while proposals queue for at most the time after which they are slow, divided by
/// this number. The margin is wide because the windows of all groups and nodes grow together.
const QUEUE_DIVISOR: u32 = 8;

/// The longest time for which a proposal still counts after its caller has given up.
const ABANDONED_MAX: Duration = Duration::from_secs(1);

/// The evidence from a finished proposal about the group's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    /// The proposal hardly had to queue, although it may have had a long path or a slow disk.
    Quick,
    /// The proposal was in danger of missing its deadline.
    Slow,
    /// The proposal failed early, or was in a short queue.
    Inconclusive,
}

impl Signal {
    /// Classifies a proposal with this `timeout` that was in flight for the time `took`. `base` is
    /// the time that it would have taken without a queue, or `None` if it was not applied.
    fn of(took: Duration, timeout: Duration, base: Option<Duration>) -> Self {
        let slow = SLOW_MIN.max(timeout / SLOW_DIVISOR);
        match base {
            _ if took > slow => Self::Slow,
            Some(base) if took <= base + slow / QUEUE_DIVISOR => Self::Quick,
            _ => Self::Inconclusive,
        }
    }
}

/// The limit, and the proposals that count against it.
#[derive(Debug)]
struct Usage {
    limit: usize,
    bytes: usize,
    proposals: usize,
    /// The time for which the most recently applied proposal was in flight.
    latency: Duration,
    /// The time at which that proposal was applied.
    applied_at: Option<Instant>,
    /// The most recent leader, and its shortest latency since proposals began to wait for room.
    base: Option<(u64, Duration)>,
    /// The bytes of the proposals whose callers have given up, and the time by which the group has
    /// probably committed them. Cancelling a proposal does not remove it from the network.
    abandoned: Option<(usize, Instant)>,
}

impl Usage {
    const fn new() -> Self {
        Self {
            limit: LIMIT_MIN,
            bytes: 0,
            proposals: 0,
            latency: Duration::ZERO,
            applied_at: None,
            base: None,
            abandoned: None,
        }
    }

    /// Adds a proposal if it fits, and returns whether it does. A lone proposal always fits.
    fn add(&mut self, bytes: usize, now: Instant) -> bool {
        self.abandoned.take_if(|(_, until)| *until <= now);
        let used = self.bytes + self.abandoned.map_or(0, |(bytes, _)| bytes);
        let fits = used == 0 || used + bytes <= self.limit;
        if fits {
            self.bytes += bytes;
            self.proposals += 1;
        }
        fits
    }

    /// Removes a proposal, and adjusts the limit. `is_limiting` is whether other proposals wait.
    fn remove(&mut self, proposal: &Proposal, is_limiting: bool, now: Instant) {
        let (bytes, took) = (proposal.bytes, now - proposal.since);
        let base = proposal.applied_by.map(|leader| match self.base {
            Some((earlier, base)) if is_limiting && earlier == leader => (leader, base.min(took)),
            _ => (leader, took),
        });
        self.limit = match Signal::of(took, proposal.timeout, base.map(|(_, base)| base)) {
            Signal::Quick if is_limiting => self.limit.max(self.bytes) + bytes,
            Signal::Quick | Signal::Inconclusive => self.limit,
            // The part of the limit that is not in use has not caused the delay.
            Signal::Slow => LIMIT_MIN.max(self.limit.min(self.bytes).saturating_sub(bytes / 2)),
        };
        self.bytes -= bytes;
        self.proposals -= 1;
        if base.is_some() {
            (self.latency, self.applied_at, self.base) = (took, Some(now), base);
        } else if took < self.latency {
            let until = now + ABANDONED_MAX.min(self.latency - took);
            // Keeping the earlier time ensures that a stream of cancellations cannot hold the bytes
            // of old proposals forever.
            let abandoned = self.abandoned.get_or_insert((0, until));
            abandoned.0 += bytes;
        }
    }
}

/// A proposal that was admitted.
#[derive(Debug)]
struct Proposal {
    bytes: usize,
    since: Instant,
    timeout: Duration,
    /// The leader that has applied the proposal.
    applied_by: Option<u64>,
}

/// Admits proposals in the order of their arrival.
#[derive(Debug)]
pub(super) struct Window {
    usage: Mutex<Usage>,
    /// Queues the waiting proposals. The first of them holds the only permit.
    turn: Semaphore,
    freed: Notify,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self {
            usage: Mutex::new(Usage::new()),
            turn: Semaphore::const_new(1),
            freed: Notify::const_new(),
        }
    }

    /// Returns the number of proposals in flight.
    pub(super) fn proposals(&self) -> usize {
        lock(&self.usage).proposals
    }

    /// Returns whether a proposal was applied within the last `period`.
    pub(super) fn has_applied_within(&self, period: Duration) -> bool {
        let applied_at = lock(&self.usage).applied_at;
        applied_at.is_some_and(|at| at.elapsed() <= period)
    }

    /// Waits until there is room for a proposal of `bytes` bytes. If there is none in time for the
    /// proposal to be committed by `deadline`, returns the time waited as an error.
    pub(super) async fn admit(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<InFlight<'_>, Duration> {
        let mut since = Instant::now();
        let timeout = deadline.saturating_duration_since(since);
        if self.has_waiters() || !lock(&self.usage).add(bytes, since) {
            // Boxed to keep the future of every proposal small.
            let added = Box::pin(timeout_at(since + timeout / WAIT_DIVISOR, self.add(bytes)));
            added.await.map_err(|_| since.elapsed())?;
            since = Instant::now();
        }
        let proposal = Proposal {
            bytes,
            since,
            timeout,
            applied_by: None,
        };
        Ok(InFlight(self, proposal))
    }

    async fn add(&self, bytes: usize) {
        // The semaphore is never closed.
        let _turn = self.turn.acquire().await;
        while !lock(&self.usage).add(bytes, Instant::now()) {
            let abandoned = lock(&self.usage).abandoned;
            match abandoned {
                Some((_, until)) => drop(timeout_at(until, self.freed.notified()).await),
                None => self.freed.notified().await,
            }
        }
    }

    fn has_waiters(&self) -> bool {
        self.turn.available_permits() == 0
    }
}

/// A proposal that counts against the window until this value is dropped.
#[derive(Debug)]
pub(super) struct InFlight<'a>(&'a Window, Proposal);

impl InFlight<'_> {
    /// Records that `leader` has applied the proposal.
    pub(super) fn applied(mut self, leader: u64) {
        self.1.applied_by = Some(leader);
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let (Self(window, proposal), now) = (self, Instant::now());
        // A waiter takes its turn before it locks the usage, so checking under the lock misses none.
        let mut usage = lock(&window.usage);
        let has_waiters = window.has_waiters();
        usage.remove(proposal, has_waiters, now);
        drop(usage);
        if has_waiters {
            window.freed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn proposal_is_slow_after_a_quarter_of_its_timeout_but_not_within_a_second() {
        for (took, timeout, base, signal) in [
            (251, 8_000, Some(1), Signal::Quick),
            (251, 8_000, None, Signal::Inconclusive),
            (252, 8_000, Some(1), Signal::Inconclusive),
            (2_000, 8_000, Some(1_750), Signal::Quick),
            (2_001, 8_000, Some(2_001), Signal::Slow),
            (2_001, 8_000, None, Signal::Slow),
            (1_000, 600, Some(1_000), Signal::Quick),
        ] {
            let actual = Signal::of(took * MS, timeout * MS, base.map(|base| base * MS));
            assert_eq!(actual, signal, "{took} of {timeout} ms");
        }
    }

    #[test]
    fn proposals_fit_up_to_the_limit_or_alone() {
        let (mut usage, now) = (Usage::new(), Instant::now());
        let fit = [LIMIT_MIN - 1, 2, 1, 1].map(|bytes| usage.add(bytes, now));
        assert_eq!(fit, [true, false, true, false]);
        assert!(Usage::new().add(10 * LIMIT_MIN, now));
    }

    #[test]
    fn limit_follows_the_load() {
        let (mut usage, since) = (Usage::new(), Instant::now());
        let proposal = Proposal {
            bytes: 1_024,
            since,
            timeout: 4_000 * MS,
            applied_by: Some(1),
        };
        // Keeps the window full while as many proposals finish as it held at first.
        let mut round_trip = |millis: u32, is_limiting| {
            while usage.add(proposal.bytes, since) {}
            for _ in 0..usage.proposals {
                usage.remove(&proposal, is_limiting, since + millis * MS);
                while usage.add(proposal.bytes, since) {}
            }
            usage.limit
        };
        assert_eq!(round_trip(1, false), LIMIT_MIN);
        assert_eq!(round_trip(1, true), 2 * LIMIT_MIN);
        assert_eq!(round_trip(1, true), 4 * LIMIT_MIN);
        assert_eq!(round_trip(900, true), 4 * LIMIT_MIN);
        assert_eq!(round_trip(900, false), 4 * LIMIT_MIN);
        assert_eq!(round_trip(900, true), 8 * LIMIT_MIN);
        assert!(round_trip(2_000, true) <= 4 * LIMIT_MIN);
        assert!(round_trip(2_000, true) <= 2 * LIMIT_MIN);
        assert_eq!(round_trip(2_000, true), LIMIT_MIN);
    }

    #[test]
    fn limit_grows_again_after_the_leadership_has_moved_further_away() {
        let (mut usage, since) = (Usage::new(), Instant::now());
        let limits = [(1, 1), (1, 900), (2, 900)].map(|(leader, millis)| {
            let proposal = Proposal {
                bytes: 8,
                since,
                timeout: 4_000 * MS,
                applied_by: Some(leader),
            };
            assert!(usage.add(proposal.bytes, since));
            usage.remove(&proposal, true, since + millis * MS);
            usage.limit - LIMIT_MIN
        });
        assert_eq!(limits, [8, 8, 16]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_proposal_counts_for_as_long_as_the_previous_one_took() {
        for (latency, held) in [(300 * MS, 300 * MS), (5 * ABANDONED_MAX, ABANDONED_MAX)] {
            let (window, deadline) = (Window::new(), Instant::now() + 60_000 * MS);
            let first = window.admit(1, deadline).await.unwrap();
            tokio::time::advance(latency).await;
            first.applied(1);
            drop(window.admit(LIMIT_MIN, deadline).await.unwrap());
            let start = Instant::now();
            window.admit(1, deadline).await.unwrap();
            assert_eq!(start.elapsed(), held);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_is_refused_after_a_third_of_its_timeout() {
        let (window, start) = (Window::new(), Instant::now());
        let first = window.admit(LIMIT_MIN, start + 3_000 * MS).await;
        let second = window.admit(1, start + 3_000 * MS).await;
        assert_eq!(second.unwrap_err(), 1_000 * MS);
        drop(first);
        assert_eq!(window.proposals(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn small_proposal_waits_behind_a_large_one_until_that_is_cancelled() {
        let (window, deadline) = (Window::new(), Instant::now() + 3_000 * MS);
        let _first = window.admit(1, deadline).await.unwrap();
        let mut large = Box::pin(window.admit(LIMIT_MIN, deadline));
        assert!(large.as_mut().now_or_never().is_none());
        let mut small = pin!(window.admit(1, deadline));
        assert!(small.as_mut().now_or_never().is_none());
        drop(large);
        assert!(small.now_or_never().unwrap().is_ok());
    }
}
