//! Wakes the groups that a change in a peer affects, without stalling the runtime.
//!
//! Thousands of tasks that wake together keep the probes from running for longer than the failure
//! timeout. The peers then seem to fail and to recover, which wakes all groups again. Idle groups are
//! therefore woken in batches, or as soon as they get a request.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use quicraft_transport::internal::lock;
use tokio::time::sleep;

use super::Signals;
use super::limits::{URGENT_FOR, WAKE_BATCH, WAKE_INTERVAL, WOKEN_TOGETHER_MAX};

/// The idle groups that have yet to learn of a change.
#[derive(Default)]
pub(super) struct Wakeups(Mutex<VecDeque<Arc<Signals>>>);

impl Wakeups {
    /// Notifies `groups` of a change in a peer. Returns whether the caller must start
    /// [`run`](Self::run).
    pub(super) fn notify<'a>(&self, groups: impl Iterator<Item = &'a Arc<Signals>>) -> bool {
        let mut queue = lock(&self.0);
        let was_empty = queue.is_empty();
        for (position, signals) in groups.enumerate() {
            let is_among_first = was_empty && position < WOKEN_TOGETHER_MAX;
            let is_used = || {
                let requested = signals.last_request();
                requested.is_some_and(|at| at.elapsed() < URGENT_FOR)
            };
            if is_among_first || is_used() {
                signals.record_peer_change();
            } else if signals.defer_peer_change() {
                queue.push_back(Arc::clone(signals));
            }
        }
        was_empty && !queue.is_empty()
    }

    /// Wakes the waiting groups, until none is left.
    pub(super) async fn run(&self) {
        loop {
            // On a busy runtime, this also waits for the tasks of the previous batch.
            sleep(WAKE_INTERVAL).await;
            let mut queue = lock(&self.0);
            let count = queue.len().min(WAKE_BATCH);
            for signals in queue.drain(..count) {
                signals.wake_if_deferred();
            }
            if queue.is_empty() {
                return;
            }
        }
    }
}

/// Notifies `groups` that their leader has turned slow. If there are many, each is woken only once it is
/// used. Elections in thousands of idle groups would gain nothing, and make further nodes slow.
pub(super) fn notify_of_slow_leader(groups: &[&Arc<Signals>]) {
    for signals in groups {
        if groups.len() <= WOKEN_TOGETHER_MAX {
            signals.wake();
        } else {
            signals.wake_on_use();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::Instant;

    use super::*;

    fn count_woken(groups: &[Arc<Signals>]) -> usize {
        let woken = groups.iter().map(|group| group.woken().now_or_never());
        woken.flatten().count()
    }

    fn idle_groups(count: usize) -> Vec<Arc<Signals>> {
        (0..count).map(|_| Arc::new(Signals::new())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn few_groups_are_woken_together() {
        let groups = idle_groups(WOKEN_TOGETHER_MAX);
        assert!(!Wakeups::default().notify(groups.iter()));
        assert_eq!(count_woken(&groups), WOKEN_TOGETHER_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn many_groups_learn_of_a_slow_leader_only_once_they_are_used() {
        let groups = idle_groups(WOKEN_TOGETHER_MAX + 1);
        let followers: Vec<_> = groups.iter().collect();
        notify_of_slow_leader(&followers[1..]);
        assert_eq!(count_woken(&groups), WOKEN_TOGETHER_MAX);

        notify_of_slow_leader(&followers);
        assert_eq!(count_woken(&groups), 0);
        groups[0].record_request();
        groups[1].record_message();
        assert_eq!(count_woken(&groups), 2);

        // A failure still wakes them all.
        let wakeups = Wakeups::default();
        assert!(wakeups.notify(groups.iter()));
        wakeups.run().await;
        assert_eq!(count_woken(&groups), groups.len());
    }

    #[tokio::test(start_paused = true)]
    async fn further_groups_wait_for_their_batch_or_a_request() {
        let groups = idle_groups(WOKEN_TOGETHER_MAX + 2 * WAKE_BATCH + 1);
        let (first, rest) = groups.split_at(WOKEN_TOGETHER_MAX);
        rest[0].record_request();
        let wakeups = Wakeups::default();
        assert!(wakeups.notify(groups.iter()));
        assert_eq!(count_woken(first), WOKEN_TOGETHER_MAX);
        assert_eq!(count_woken(rest), 1, "only the group in use is woken");
        rest[1].record_request();
        assert_eq!(count_woken(rest), 1);

        // A further change queues no group twice.
        assert!(!wakeups.notify(rest[2..].iter()));
        let started = Instant::now();
        wakeups.run().await;
        assert_eq!(started.elapsed(), 2 * WAKE_INTERVAL);
        assert_eq!(count_woken(rest), rest.len() - 2);
    }
}
