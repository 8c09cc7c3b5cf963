//! Limits how many of a group's requests keep retrying while the group cannot serve them.
//!
//! A group that has no majority or a slow state machine may have thousands of requests waiting for
//! seconds. If each retried on its own, they would use up the CPU time and the bandwidth that other
//! groups need. Only the oldest few therefore keep retrying. Each request that is served releases two of the
//! others, so all of them follow within a few round trips once the group serves again.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::lock::lock;

/// The number of waiting requests that retry without being released.
const PROBES: usize = 8;

/// The interval at which any other request checks whether it has become one of those.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of one kind that wait to be sent to one group again.
#[derive(Debug, Default)]
pub(super) struct Retries {
    next_ticket: AtomicU64,
    tickets: Mutex<BTreeSet<u64>>,
    /// The number of tickets, so that a group without any needs no lock.
    waiting: AtomicUsize,
    released: Notify,
}

impl Retries {
    /// Waits until a request may retry. That is after `pause` if it is one of the oldest, and otherwise
    /// when it is released. The wait also ends soon after `is_stopped` holds.
    ///
    /// The request's first wait sets its `ticket`, which determines its age in later waits.
    pub(super) async fn wait(
        &self,
        ticket: &mut Option<u64>,
        pause: Duration,
        is_stopped: impl Fn() -> bool,
    ) {
        let ticket =
            *ticket.get_or_insert_with(|| self.next_ticket.fetch_add(1, Ordering::Relaxed));
        let _waiting = Waiting::new(self, ticket);
        let is_probe = || lock(&self.tickets).range(..ticket).take(PROBES).count() < PROBES;
        if is_probe() {
            return sleep(pause).await;
        }
        let (mut released, mut interval) = (pin!(self.released.notified()), pause);
        while timeout(interval, &mut released).await.is_err() && !is_probe() && !is_stopped() {
            interval = CHECK_INTERVAL;
        }
    }

    /// Releases two waiting requests, because another request has received a final response.
    ///
    /// The newest go first. In a lasting overload, the oldest are always about to miss their deadlines,
    /// so sending them would turn their refusals into unknown outcomes.
    pub(super) fn release(&self) {
        if self.waiting.load(Ordering::Relaxed) > 0 {
            self.released.notify_last();
            self.released.notify_last();
        }
    }

    fn update(&self, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let mut tickets = lock(&self.tickets);
        change(&mut tickets);
        self.waiting.store(tickets.len(), Ordering::Relaxed);
    }
}

/// Counts a ticket as waiting until it is dropped.
struct Waiting<'a>(&'a Retries, u64);

impl<'a> Waiting<'a> {
    fn new(retries: &'a Retries, ticket: u64) -> Self {
        retries.update(|it| it.insert(ticket));
        Self(retries, ticket)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.update(|it| it.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use tokio::task::JoinHandle;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Requests that retry every 10 ms until they are aborted or stopped.
    #[derive(Default)]
    struct Crowd {
        retries: Retries,
        attempts: Mutex<BTreeSet<usize>>,
        is_stopped: AtomicBool,
    }

    impl Crowd {
        fn start(self: &Arc<Self>, count: usize) -> Vec<JoinHandle<()>> {
            let request = |number| {
                let (crowd, mut ticket) = (Arc::clone(self), None);
                tokio::spawn(async move {
                    let is_stopped = || crowd.is_stopped.load(Ordering::Relaxed);
                    while !is_stopped() {
                        crowd.retries.wait(&mut ticket, 10 * MS, is_stopped).await;
                        lock(&crowd.attempts).insert(number);
                    }
                })
            };
            (0..count).map(request).collect()
        }

        /// Returns the numbers of the requests that retry within the next `time`.
        async fn retried_within(&self, time: Duration) -> Vec<usize> {
            lock(&self.attempts).clear();
            sleep(time).await;
            lock(&self.attempts).iter().copied().collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_oldest_requests_retry_until_others_are_released() {
        let crowd = Arc::<Crowd>::default();
        crowd.start(PROBES + 3);
        let retried = crowd.retried_within(3 * CHECK_INTERVAL).await;
        assert_eq!(retried, Vec::from_iter(0..8));
        crowd.retries.release();
        let retried = crowd.retried_within(3 * CHECK_INTERVAL).await;
        assert_eq!(retried, Vec::from_iter((0..8).chain([9, 10])));
    }

    #[tokio::test(start_paused = true)]
    async fn next_request_takes_over_from_one_that_gives_up() {
        let crowd = Arc::<Crowd>::default();
        let requests = crowd.start(PROBES + 3);
        sleep(100 * MS).await;
        requests[0].abort();
        let retried = crowd.retried_within(CHECK_INTERVAL).await;
        assert_eq!(retried, Vec::from_iter(1..9));
    }

    #[tokio::test(start_paused = true)]
    async fn every_request_notices_a_stop() {
        let crowd = Arc::<Crowd>::default();
        let requests = crowd.start(10 * PROBES);
        sleep(100 * MS).await;
        crowd.is_stopped.store(true, Ordering::Relaxed);
        sleep(CHECK_INTERVAL).await;
        assert!(requests.iter().all(JoinHandle::is_finished));
    }
}
