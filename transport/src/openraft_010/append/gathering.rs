//! Keeps concurrent writes in one append request, for applications that call openraft's
//! `client_write` directly. The manager batches its proposals itself, and does not use this.
//!
//! Clients that get their responses together also write again together. Once their writes have been
//! split across two requests, they therefore stay split, and each part costs a request. A request
//! is never delayed until an earlier response arrives.

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::raft_limits::{
    APPEND_CROWD_ENTRIES, APPEND_CROWD_WINDOW, APPEND_CROWD_YIELDS_MAX, APPEND_FULL_ENTRIES,
};

/// Yields to other tasks, so that clients that are ready to write can add their entries before
/// openraft builds the next request. `last_entries` is the number of entries in the previous
/// request.
///
/// The transport cannot observe whether these clients are still running, so it cannot
/// [collect a batch](crate::batch).
pub(super) async fn let_writers_run(last_entries: usize, has_frames_in_flight: bool) {
    if last_entries >= APPEND_FULL_ENTRIES {
        return;
    }

    if last_entries >= APPEND_CROWD_ENTRIES {
        let deadline = Instant::now() + APPEND_CROWD_WINDOW;
        for _ in 0..APPEND_CROWD_YIELDS_MAX {
            yield_now().await;
            if Instant::now() >= deadline {
                return;
            }
        }
    } else if has_frames_in_flight {
        // One yield lowers the CPU time per write when many clients write to many groups, and more
        // yields gain nothing. A lone client has no frame in flight, so it never waits.
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    /// Returns how many times the sender yields, if each yield takes the time `each`.
    async fn yields(entries: usize, is_unanswered: bool, each: Duration) -> usize {
        let (mut waiting, mut yields) = (pin!(let_writers_run(entries, is_unanswered)), 0);
        while waiting.as_mut().now_or_never().is_none() {
            yields += 1;
            tokio::time::advance(each).await;
        }
        yields
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_yields_depends_on_the_size_of_the_previous_request() {
        for (entries, is_unanswered, expected) in [
            (APPEND_CROWD_ENTRIES - 1, false, 0),
            (APPEND_CROWD_ENTRIES - 1, true, 1),
            (APPEND_CROWD_ENTRIES, false, APPEND_CROWD_YIELDS_MAX),
            (APPEND_FULL_ENTRIES - 1, true, APPEND_CROWD_YIELDS_MAX),
            (APPEND_FULL_ENTRIES, true, 0),
        ] {
            let yields = yields(entries, is_unanswered, Duration::ZERO).await;
            assert_eq!(yields, expected, "{entries} entries");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_node_stops_yielding_when_the_window_ends() {
        let just_under = APPEND_CROWD_WINDOW - Duration::from_micros(1);
        for (each, expected) in [(just_under, 2), (APPEND_CROWD_WINDOW, 1)] {
            assert_eq!(yields(APPEND_CROWD_ENTRIES, true, each).await, expected);
        }
    }
}
