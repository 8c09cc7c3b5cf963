//! Notices proposals that wait for the state machine, and estimates how long a new one would wait.
//!
//! A proposal that enters the log and misses its deadline has an unknown outcome. A leader with a
//! slow state machine therefore refuses proposals that it could not apply in time, before they
//! enter its log.
//!
//! A proposal counts as *parked* once it is in the log and has waited for so long that the network
//! cannot be the cause.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::internal::lock;
use tokio::time::{Instant, sleep};

use crate::group::LocalRaft;
use crate::requests::forward::BEHIND_RESERVE;

/// The interval at which proposals without an outcome are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest time for which a committed proposal waits for the state machine before it is parked.
const PROMPT_TIME_MAX: Duration = CHECK_INTERVAL.saturating_mul(2);

/// The time per entry, in microseconds, up to which a state machine counts as fast again.
const FAST_MICROS: u64 = 100;

/// The time per entry that is recorded for a fast state machine.
const NOT_SLOW: u64 = 0;

/// How long a refused proposal's remaining time also limits the admission of newer proposals.
/// Clients that time out together retry in waves. Without this limit, the first node to propose
/// between two waves would build up a much longer backlog.
const REFUSAL_MEMORY: Duration = Duration::from_secs(5);

/// An earlier refusal does not limit new proposals while the backlog has at most this many entries.
/// Otherwise hardly any proposal would be admitted if each entry takes a large part of a second,
/// for example on a slow disk.
const SHORT_BACKLOG: u64 = 16;

/// Waits until the proposals that were just submitted are committed or this leader cannot commit,
/// and then for another [`CHECK_INTERVAL`]. In both cases, the proposals no longer need the
/// network.
///
/// If the proposals are committed, returns the last instant at which they were not yet committed.
/// Only the wait after that instant can be due to the state machine. The wait before it depends on
/// the disks and the network, and not on the number of entries.
pub(super) async fn until_parked<C, SM>(raft: &LocalRaft<C, SM>) -> Option<Instant>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let mut uncommitted_at = Instant::now();
    sleep(CHECK_INTERVAL).await;
    let last = raft.now.borrow_watched().last_log_index;
    loop {
        let is_committed = raft.now.borrow_watched().local_committed.index() >= last;
        let leads = raft.named_leader() == Some(raft.origin.me());
        let can_commit = leads && raft.timers.check_quorum().is_ok();
        if is_committed {
            sleep(CHECK_INTERVAL).await;
            return Some(uncommitted_at);
        }

        uncommitted_at = Instant::now();
        sleep(CHECK_INTERVAL).await;
        if !can_commit {
            return None;
        }
    }
}

/// The index after the last entry whose response this node has seen. openraft's metrics show the
/// progress of the state machine only between its calls, each of which may take seconds.
#[derive(Debug, Default)]
pub(super) struct Applied(AtomicU64);

impl Applied {
    pub(super) fn record(&self, index: u64) {
        self.0.fetch_max(index + 1, Ordering::Relaxed);
    }

    /// Returns the number of entries in the log that are not applied yet.
    pub(super) fn remaining<C, SM>(&self, raft: &LocalRaft<C, SM>) -> u64
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let metrics = raft.now.borrow_watched();
        let seen = self.0.load(Ordering::Relaxed);
        let end = metrics.last_log_index.map_or(0, |index| index + 1);
        end.saturating_sub(metrics.last_applied.next_index().max(seen))
    }
}

/// The measured speed of a slow state machine. The leader uses it to decide which proposals to
/// admit.
#[derive(Debug, Default)]
pub(super) struct EntryTime {
    /// The time in microseconds that each entry takes, or [`NOT_SLOW`].
    micros: AtomicU64,
    refused: Mutex<Option<Refused>>,
}

/// The memory of the proposals that were recently refused.
#[derive(Clone, Copy, Debug)]
struct Refused {
    /// The shortest time that any of them had left.
    shortest_left: Duration,
    expires_at: Instant,
}

impl EntryTime {
    /// Records that the state machine `took` this long for `entries` entries, while proposals were
    /// parked.
    pub(super) fn record_parked(&self, took: Duration, entries: u64) {
        self.micros
            .store(micros_each(took, entries), Ordering::Relaxed);
    }

    /// Works like `record_parked`, for proposals that were not parked. Their time may have been spent
    /// on the disks or in the network, so it can only show that the state machine has become faster.
    pub(super) fn record_prompt(&self, took: Duration, entries: u64) {
        let known = self.micros.load(Ordering::Relaxed);
        if known == NOT_SLOW {
            return;
        }

        let took = took.min(PROMPT_TIME_MAX);
        let fastest = known.min(micros_each(took, entries));
        let micros = if fastest > FAST_MICROS {
            fastest
        } else {
            NOT_SLOW
        };
        self.micros.store(micros, Ordering::Relaxed);
    }

    /// Returns whether the `entries` ahead of a proposal would use up more than half of the time that
    /// it has `left`.
    ///
    /// A refused proposal is retried with even less time left. For a while, newer proposals are
    /// therefore treated as if they had no more time than the refused one. Otherwise they would
    /// keep the backlog so long that proposals that have waited in a node's queue would never be
    /// admitted.
    pub(super) fn is_too_long(
        &self,
        entries: impl FnOnce() -> u64,
        left: Duration,
        now: Instant,
    ) -> bool {
        let micros = self.micros.load(Ordering::Relaxed);
        if micros == NOT_SLOW {
            return false;
        }

        let entries = entries();
        let wait = Duration::from_micros(micros.saturating_mul(entries));
        // The wait may use up only half of a proposal's time.
        let needed = wait.saturating_mul(2);
        let mut refused = lock(&self.refused);
        if refused.is_some_and(|refused| refused.expires_at <= now) {
            *refused = None;
        }
        let is_held_back = entries > SHORT_BACKLOG
            && refused.is_some_and(|refused| needed > refused.shortest_left);
        let is_too_long = needed > left || is_held_back;
        if is_too_long {
            let left = left.max(BEHIND_RESERVE);
            let shortest_left = match *refused {
                Some(earlier) => earlier.shortest_left.min(left),
                None => left,
            };
            // Renew the record if the time left is within 25% of the shortest, because the oldest
            // proposal of a queue has only roughly the same time left at each attempt.
            let is_about_as_short = left <= shortest_left * 5 / 4;
            if is_about_as_short {
                *refused = Some(Refused {
                    shortest_left,
                    expires_at: now + REFUSAL_MEMORY,
                });
            }
        }
        is_too_long
    }
}

fn micros_each(took: Duration, entries: u64) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX) / entries.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_state_machine_admits_what_it_applies_in_half_the_time_left() {
        let (time, left) = (EntryTime::default(), Duration::from_secs(10));
        let now = Instant::now();
        let admits = |entries| !time.is_too_long(|| entries, left, now);
        assert!(admits(u64::MAX));
        time.record_parked(Duration::from_secs(1), 10);
        assert_eq!([50, 51].map(admits), [true, false]);
        // A short batch ends promptly even on a slow state machine.
        for (millis, most) in [(150, 50), (50, 100), (50, 100)] {
            time.record_prompt(Duration::from_millis(millis), 1);
            assert_eq!([most, most + 1].map(admits), [true, false]);
        }
        time.record_prompt(Duration::from_millis(1), 10);
        assert!(admits(u64::MAX));
        // An idle state machine always gets another chance.
        time.record_parked(100 * left, 1);
        assert_eq!([0, 1].map(admits), [true, false]);
    }

    #[test]
    fn slow_commit_is_not_charged_to_the_state_machine() {
        let time = EntryTime::default();
        time.record_parked(Duration::from_secs(1), 1);
        time.record_prompt(Duration::from_secs(2), 10);
        let admits =
            |entries| !time.is_too_long(|| entries, Duration::from_secs(4), Instant::now());
        assert_eq!([100, 101].map(admits), [true, false]);
    }

    #[test]
    fn newer_proposals_do_not_overtake_one_that_was_refused() {
        let (time, start) = (EntryTime::default(), Instant::now());
        time.record_parked(Duration::from_secs(1), 100);
        let admits = |entries, left, after| {
            !time.is_too_long(|| entries, Duration::from_millis(left), start + after)
        };
        for (refused, most) in [(4_000, 200), (10, 50)] {
            assert!(!admits(300, refused, Duration::ZERO));
            let admitted = [most, most + 1].map(|it| admits(it, 10_000, Duration::ZERO));
            assert_eq!(admitted, [true, false]);
        }
        assert!(admits(500, 10_000, REFUSAL_MEMORY));
        time.record_parked(Duration::from_secs(1), 10);
        assert!(!admits(1, 10, REFUSAL_MEMORY));
        let admitted = [16, 17].map(|it| admits(it, 10_000, REFUSAL_MEMORY));
        assert_eq!(admitted, [true, false]);
    }
}
