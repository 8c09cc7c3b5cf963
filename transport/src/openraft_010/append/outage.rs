//! Records whether a peer is unreachable or has stalled, and chooses openraft's retry delays
//! accordingly. The state persists from one append stream to the next.
//!
//! An unreachable peer is reported to openraft once. The next request then waits until the link is
//! restored. A dead peer thus wakes each group only once per [`APPEND_HOLD_LIMIT`], and the request
//! is sent as soon as the peer returns. Retrying with a backoff would cause more wake-ups and would
//! notice the peer's return later.
//!
//! A request that has waited is sent unchanged, even though it may be old. This is as safe as a
//! packet that the network has delayed:
//!
//! - A leader's log only grows during its term, so the entries are still valid.
//! - A follower that has seen a newer term responds with the higher vote. A follower whose log has
//!   changed responds with a match or a conflict.
//! - The commit index in the request can never lower the follower's commit index.
//! - openraft measures the renewed lease from the time before the request started to wait.
//!
//! The request is dropped if its leader has stepped down in the meantime. This matters for a leader
//! that was restored from an old copy, which steps down when a peer refuses it. That leader's vote
//! can still be the latest that the peer has seen. If the request were still sent, the peer would
//! follow that leader as soon as an operator readmits it.
//!
//! The wait ends immediately if the `Raft` stops (see [`OwnLogs::stopped`](super::OwnLogs::stopped)).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::network::Backoff;
use tokio::time::Instant;

use crate::connection_state;
use crate::link::Peer;
use crate::raft_limits::{
    APPEND_BACKOFF_MAX, APPEND_BACKOFF_MIN, APPEND_ENTRIES_MAX, APPEND_HOLD_LIMIT,
};

/// A function that waits until there is a link to the peer, or until the given deadline. It returns
/// whether there is a link.
type WaitForLink = dyn Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync;

/// Records whether the peer of a client is unreachable or has stalled. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Outage {
    reported: Arc<AtomicBool>,
    stalled: Arc<AtomicBool>,
    wait_for_link: Arc<WaitForLink>,
}

impl Outage {
    /// Creates the state for a peer that is initially considered reachable. `wait_for_link` waits
    /// until the peer is reachable again or a deadline passes, and returns whether the peer is
    /// reachable.
    pub(crate) fn new(
        wait_for_link: impl Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync + 'static,
    ) -> Self {
        Self {
            reported: Arc::default(),
            stalled: Arc::default(),
            wait_for_link: Arc::new(wait_for_link),
        }
    }

    /// Creates the state that tracks whether `peer` is reachable. After an outage, the peer counts
    /// as reachable again once the transport has a link to it. If `peer` is `None`, any wait for a
    /// link fails immediately.
    pub(crate) fn of(peer: Option<&Peer>) -> Self {
        let peer = peer.cloned();
        Self::new(move |deadline| {
            let peer = peer.clone();
            Box::pin(async move {
                match peer {
                    Some(peer) => peer.wait_connected(deadline).await,
                    None => false,
                }
            })
        })
    }

    /// Records whether openraft was last told that there is no link to the peer. If so, the next
    /// request waits for a link. Pass `false` after a response or after any other kind of failure.
    pub(super) fn set_reported(&self, reported: bool) {
        set(&self.reported, reported);
    }

    /// Records whether the peer has stalled. A peer has stalled if an append stream to it has timed
    /// out or was refused, and it has not acknowledged any entries since then.
    pub(super) fn set_stalled(&self, stalled: bool) {
        set(&self.stalled, stalled);
    }

    /// Returns whether the peer has [stalled](Self::set_stalled).
    ///
    /// A stalled peer is sent only one entry at a time, which is enough to detect that it has
    /// recovered. Without this limit, openraft would resend its whole backlog immediately after
    /// each timeout. A few groups could then occupy the entire lane for as long as their follower
    /// hangs.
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

    /// Returns whether the peer was last reported as unreachable, so that the next request must
    /// [wait](Self::hold).
    pub(super) fn is_reported(&self) -> bool {
        self.reported.load(Ordering::Acquire)
    }

    /// Waits until the peer is reachable again. Returns `false` if the peer is still unreachable after
    /// [`APPEND_HOLD_LIMIT`]. This method is cancel safe.
    pub(super) async fn hold(&self) -> bool {
        (self.wait_for_link)(Instant::now() + APPEND_HOLD_LIMIT).await
    }

    /// Returns the delays that openraft waits after an `Unreachable` error.
    ///
    /// While there is no link to the peer, the delay is zero, because the next request waits for
    /// the link instead. If the peer is reachable but refuses requests, the delay grows
    /// exponentially.
    pub(crate) fn backoff(&self) -> Backoff {
        let outage = self.clone();
        let mut delays = connection_state::Backoff::new(APPEND_BACKOFF_MIN, APPEND_BACKOFF_MAX);
        Backoff::new(std::iter::from_fn(move || {
            if outage.is_reported() {
                delays.reset();
                return Some(Duration::ZERO);
            }
            Some(delays.next_bound())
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
    async fn request_is_held_at_most_for_the_limit() {
        let outage =
            Outage::new(|deadline| Box::pin(tokio::time::sleep_until(deadline).map(|()| false)));
        let start = Instant::now();
        assert!(!outage.hold().await);
        assert_eq!(start.elapsed(), APPEND_HOLD_LIMIT);
    }
}
