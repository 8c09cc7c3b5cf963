//! Remembers across append sessions whether a peer is unreachable or stalled, and derives
//! openraft's backoff from that.
//!
//! An unreachable peer is reported to openraft once. The next request is then held until the link
//! is back. A dead peer thus costs each group one wake-up per [`APPEND_HOLD_LIMIT`], and the
//! request is sent as soon as the peer returns. A backoff would wake up more often and react later.
//!
//! A held request is sent unchanged even if it is old. This is safe for the same reasons that a
//! delayed packet is:
//!
//! - A leader's log only grows during its term, so the entries are still valid.
//! - A follower that has seen a newer term responds with the higher vote. One whose log has changed
//!   responds with a match or a conflict.
//! - The commit index can only raise the follower's commit index.
//! - openraft measures the renewed lease from before the wait.
//! - A leader that has stepped down has dropped the stream, including the request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::network::Backoff;
use tokio::time::Instant;

use crate::link::Peer;
use crate::openraft_010::limits::{
    APPEND_BACKOFF_MAX, APPEND_BACKOFF_MIN, APPEND_ENTRIES_MAX, APPEND_HOLD_LIMIT,
};

/// A function that waits for a link until a deadline and returns whether there is one.
type Back = dyn Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync;

/// One client's view of whether its peer is unreachable or stalled. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Outage {
    reported: Arc<AtomicBool>,
    stalled: Arc<AtomicBool>,
    back: Arc<Back>,
}

impl Outage {
    /// Creates the state for a reachable peer. `back` waits for an outage to end.
    pub(crate) fn new(
        back: impl Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync + 'static,
    ) -> Self {
        Self {
            reported: Arc::default(),
            stalled: Arc::default(),
            back: Arc::new(back),
        }
    }

    /// Creates the state for a peer of the transport. If `peer` is `None`, waiting fails
    /// immediately.
    pub(crate) fn of(peer: Option<&Peer>) -> Self {
        let peer = peer.cloned();
        Self::new(move |deadline| {
            let peer = peer.clone();
            Box::pin(
                async move { matches!(peer, Some(peer) if peer.wait_connected(deadline).await) },
            )
        })
    }

    /// Records whether the last result given to openraft was an outage. A response or any other
    /// failure clears the flag.
    pub(super) fn set_reported(&self, reported: bool) {
        set(&self.reported, reported);
    }

    /// Records whether a session has timed out and the peer has acknowledged no entries since.
    pub(super) fn set_stalled(&self, stalled: bool) {
        set(&self.stalled, stalled);
    }

    /// Returns whether a session has timed out and the peer has acknowledged no entries since.
    ///
    /// After a timeout, openraft immediately resends its whole backlog. A few groups could then
    /// occupy the entire lane for as long as their follower hangs. One entry at a time is enough to
    /// detect that the follower has recovered.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Acquire)
    }

    /// Returns the maximum number of entries for the next frame.
    pub(super) fn entries_max(&self) -> usize {
        if self.is_stalled() {
            1
        } else {
            APPEND_ENTRIES_MAX
        }
    }

    fn is_reported(&self) -> bool {
        self.reported.load(Ordering::Acquire)
    }

    /// Waits while the peer is known to be unreachable. Returns `false` if it is still unreachable
    /// after [`APPEND_HOLD_LIMIT`]. Cancel safe.
    pub(super) async fn hold(&self) -> bool {
        !self.is_reported() || (self.back)(Instant::now() + APPEND_HOLD_LIMIT).await
    }

    /// Returns the delays that openraft applies after `Unreachable`. The delay is zero during an
    /// outage, because the next request is held instead. It grows exponentially if the peer is
    /// reachable but refuses requests.
    pub(crate) fn backoff(&self) -> Backoff {
        let (outage, mut step) = (self.clone(), APPEND_BACKOFF_MIN);
        Backoff::new(std::iter::from_fn(move || {
            if outage.is_reported() {
                step = APPEND_BACKOFF_MIN;
                return Some(Duration::ZERO);
            }
            let wait = step;
            step = (step * 2).min(APPEND_BACKOFF_MAX);
            Some(wait)
        }))
    }
}

fn set(flag: &AtomicBool, value: bool) {
    // The value rarely changes, and a load avoids contention with other threads.
    if flag.load(Ordering::Acquire) != value {
        flag.store(value, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn backoff_grows_for_a_reachable_peer_and_is_zero_during_an_outage() {
        let outage = Outage::of(None);
        let mut backoff = outage.backoff();
        let mut waits = |count: usize| -> Vec<u128> {
            let waits = backoff.by_ref().take(count);
            waits.map(|wait| wait.as_millis()).collect()
        };
        assert_eq!(waits(7), [50, 100, 200, 400, 800, 1_000, 1_000]);
        outage.set_reported(true);
        assert_eq!(waits(3), [0, 0, 0]);
        outage.set_reported(false);
        assert_eq!(waits(2), [50, 100], "the backoff starts over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_held_only_after_a_report_and_at_most_for_the_limit() {
        let outage =
            Outage::new(|deadline| Box::pin(tokio::time::sleep_until(deadline).map(|()| false)));
        let start = Instant::now();
        assert!(outage.hold().await);
        assert_eq!(start.elapsed(), Duration::ZERO);
        outage.set_reported(true);
        assert!(!outage.hold().await);
        assert_eq!(start.elapsed(), APPEND_HOLD_LIMIT);
        outage.set_reported(false);
        assert!(outage.hold().await);
        assert_eq!(start.elapsed(), APPEND_HOLD_LIMIT);
    }
}
