//! Lets requests, messages and probes wake the task that runs a group's timers.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// The recent activity of one group. Requests and messages update this on every call, so it
/// uses no locks.
#[derive(Debug)]
pub(crate) struct Signals {
    opened: Instant,
    wake: Notify,
    /// The time of the last proposal or read, as one plus the milliseconds since `opened`. Zero
    /// means that there has been no request.
    requested: AtomicU64,
    /// The time of the last message from a leader, in the same form.
    heard: AtomicU64,
    /// The number of times that a peer's liveness or role has changed.
    peer_changes: AtomicU64,
    /// Whether the task has yet to be woken for a change in a peer.
    is_deferred: AtomicBool,
    /// Whether the next request or message has to wake the task.
    wakes_on_use: AtomicBool,
    /// Whether any task may be waiting for `disturbance`.
    is_observed: AtomicBool,
    disturbance: Arc<Notify>,
}

impl Signals {
    pub(crate) fn new() -> Self {
        Self {
            opened: Instant::now(),
            wake: Notify::new(),
            requested: AtomicU64::new(0),
            heard: AtomicU64::new(0),
            peer_changes: AtomicU64::new(0),
            is_deferred: AtomicBool::new(false),
            wakes_on_use: AtomicBool::new(false),
            is_observed: AtomicBool::new(false),
            disturbance: Arc::default(),
        }
    }

    /// Records a proposal or a read.
    pub(crate) fn record_request(&self) {
        self.stamp(&self.requested);
        self.record_use();
        self.wake_if_deferred();
    }

    /// Records a message from a leader.
    pub(crate) fn record_message(&self) {
        self.stamp(&self.heard);
        self.record_use();
    }

    fn record_use(&self) {
        self.disturb();
        if take_flag(&self.wakes_on_use) {
            self.wake();
        }
    }

    /// Completes the futures that [`Self::disturbed`] has returned.
    pub(crate) fn disturb(&self) {
        if take_flag(&self.is_observed) {
            self.disturbance.notify_waiters();
        }
    }

    /// Returns a future that completes after the next request, message or call to [`Self::disturb`].
    pub(crate) fn disturbed(&self) -> impl Future<Output = ()> + use<> {
        let disturbed = Arc::clone(&self.disturbance).notified_owned();
        self.is_observed.store(true, SeqCst);
        disturbed
    }

    /// Records that the liveness or the role of a peer has changed.
    pub(super) fn record_peer_change(&self) {
        self.peer_changes.fetch_add(1, Relaxed);
        self.wake();
    }

    /// Records a change in a peer, but leaves the task asleep until the next request or call to
    /// [`Self::wake_if_deferred`]. Returns `false` if an earlier change is still deferred.
    pub(super) fn defer_peer_change(&self) -> bool {
        self.peer_changes.fetch_add(1, Relaxed);
        !self.is_deferred.swap(true, SeqCst)
    }

    pub(super) fn wake_if_deferred(&self) {
        if take_flag(&self.is_deferred) {
            self.wake();
        }
    }

    /// Returns the time of the last message from a leader, or else the time at which the group was
    /// opened.
    pub(crate) fn last_heard(&self) -> Instant {
        self.last_message().unwrap_or(self.opened)
    }

    pub(crate) fn last_request(&self) -> Option<Instant> {
        self.time_of(&self.requested)
    }

    pub(crate) fn last_message(&self) -> Option<Instant> {
        self.time_of(&self.heard)
    }

    pub(crate) fn peer_changes(&self) -> u64 {
        self.peer_changes.load(Relaxed)
    }

    /// Makes the next request or message wake the task. To miss no request, call this before
    /// [`Self::last_request`].
    pub(crate) fn wake_on_use(&self) {
        self.wakes_on_use.store(true, SeqCst);
    }

    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Waits until the task is woken. Returns immediately if it was woken since the last call.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    fn stamp(&self, time: &AtomicU64) {
        let now = u64::try_from(self.opened.elapsed().as_millis() + 1).unwrap_or(u64::MAX);
        // Write only if the time has advanced, so that busy threads do not compete for the cache
        // line.
        if time.load(Relaxed) < now {
            time.fetch_max(now, SeqCst);
        }
    }

    fn time_of(&self, time: &AtomicU64) -> Option<Instant> {
        let millis = time.load(SeqCst).checked_sub(1)?;
        Some(self.opened + Duration::from_millis(millis))
    }
}

/// Clears `flag`, and returns whether it was set. A flag that is already clear is only read.
fn take_flag(flag: &AtomicBool) -> bool {
    if !flag.load(SeqCst) {
        return false;
    }
    flag.swap(false, SeqCst)
}
