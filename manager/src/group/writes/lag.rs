//! Notices proposals that wait for the state machine, and estimates how long a new one would wait.
//!
//! A proposal that enters the log and misses its deadline has an unknown outcome. A leader with a
//! slow state machine therefore keeps the proposals out of its log that it could not apply in time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::sleep;

use crate::group::LocalRaft;

/// The interval at which proposals without an outcome are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time per entry, in microseconds, up to which a state machine counts as fast again.
const FAST_MICROS: u64 = 100;

/// Waits until the proposals that were just submitted have no longer needed the network for a whole
/// [`CHECK_INTERVAL`], because they are committed or because this leader cannot commit.
pub(super) async fn until_parked<C, SM>(raft: &LocalRaft<C, SM>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    sleep(CHECK_INTERVAL).await;
    let last = raft.now.borrow_watched().last_log_index;
    loop {
        let is_committed = raft.now.borrow_watched().local_committed.index() >= last;
        let leads = raft.named_leader() == Some(raft.origin.me());
        let can_commit = leads && raft.timers.check_quorum().is_ok();
        sleep(CHECK_INTERVAL).await;
        if is_committed || !can_commit {
            return;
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
        let (metrics, seen) = (raft.now.borrow_watched(), self.0.load(Ordering::Relaxed));
        let end = metrics.last_log_index.map_or(0, |it| it + 1);
        end.saturating_sub(metrics.last_applied.next_index().max(seen))
    }
}

/// The time in microseconds that a slow state machine needs for each entry, or 0 for a fast one.
#[derive(Debug, Default)]
pub(super) struct EntryTime(AtomicU64);

impl EntryTime {
    /// Records that the state machine `took` this long for `entries` entries, while proposals were
    /// parked.
    pub(super) fn record_parked(&self, took: Duration, entries: u64) {
        self.0.store(micros_each(took, entries), Ordering::Relaxed);
    }

    /// Works like `record_parked`, for proposals that were not parked. Their time may have been spent
    /// in the network, so it can only show that the state machine has become faster.
    pub(super) fn record_prompt(&self, took: Duration, entries: u64) {
        let known = self.0.load(Ordering::Relaxed);
        if known != 0 {
            let micros = known.min(micros_each(took, entries));
            let micros = if micros > FAST_MICROS { micros } else { 0 };
            self.0.store(micros, Ordering::Relaxed);
        }
    }

    /// Returns whether the `entries` ahead of a proposal would use up more than half of the time that
    /// it has `left`.
    pub(super) fn is_too_long(&self, entries: impl FnOnce() -> u64, left: Duration) -> bool {
        let micros = self.0.load(Ordering::Relaxed);
        micros != 0 && Duration::from_micros(micros.saturating_mul(entries())) > left / 2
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
        let admits = |entries| !time.is_too_long(|| entries, left);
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
}
