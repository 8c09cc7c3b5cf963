//! A byte budget, which limits the bytes in flight on one lane of a link.
//!
//! Stream priorities only order data that is already buffered, and all streams share one flow
//! control window. A lane therefore acquires bytes from its budget before writing, and releases
//! them once the receiving application has consumed them. A lane that has used up its budget stops
//! writing, which leaves the rest of the window to the other lanes.
//!
//! The budgets of all lanes fit in the send window and in the peer's receive window, as `limits.rs`
//! asserts. Append acknowledgements do not count against any budget. Call replies of up to 4 KiB
//! are also exempt, and total at most 4 MiB for 1,024 calls in flight. A body that is larger than
//! the initial budget is charged only the size of that budget, so that it can still be sent.
//!
//! The Append and Snapshot budgets grow with the path's capacity. Like TCP's buffers, they never
//! shrink while the connection lasts.
//!
//! Replies have a separate budget, because a call holds its part of the call budget until its reply
//! arrives. With a shared budget, two nodes sending large calls to each other would block each
//! other's replies.
//!
//! Waiting tasks are served in FIFO order, so that small bodies cannot starve a large body.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::limits::{BUDGET_GROWTH_BYTES_MAX, BUDGET_GROWTH_INTERVAL};
use crate::link::io::last_progress::LastProgress;
use crate::lock::lock;

/// A limit on the bytes in flight on a lane.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    total: u32,
    left: Arc<Semaphore>,
    progress: Arc<LastProgress>,
}

/// Bytes acquired from a budget, released on drop.
pub(crate) type BudgetShare = OwnedSemaphorePermit;

impl Budget {
    /// Creates a budget of `bytes`, capped at `u32::MAX`.
    pub(crate) fn new(bytes: usize) -> Self {
        let total = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self {
            total,
            left: Arc::new(Semaphore::new(total as usize)),
            progress: Arc::new(LastProgress::new()),
        }
    }

    /// Returns the initial size of the budget in bytes.
    pub(crate) const fn total(&self) -> usize {
        self.total as usize
    }

    /// Records that the peer has made progress on this lane, by consuming bytes or sending a
    /// response. This restarts the timeout of `take_while_progressing`.
    pub(crate) fn record_progress(&self) {
        self.progress.record();
    }

    /// Returns the number of bytes currently available.
    pub(crate) fn left(&self) -> usize {
        self.left.available_permits()
    }

    /// Acquires the given number of bytes from the budget, waiting in FIFO order until they are
    /// available. A request for more than the whole budget acquires the whole budget, so that a
    /// very large body can still be sent on its own.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, it acquires nothing and loses its
    /// position in the queue.
    pub(crate) async fn take(&self, bytes: usize) -> BudgetShare {
        let bytes = self.counted(bytes);
        match Arc::clone(&self.left).acquire_many_owned(bytes).await {
            Ok(share) => share,
            // The semaphore is never closed. If it were, the lane would have to stall.
            Err(_) => std::future::pending().await,
        }
    }

    /// Acquires `bytes` like [`Budget::take`], but returns a cheaper permit that borrows the
    /// budget.
    ///
    /// # Cancel safety
    ///
    /// See [`Budget::take`].
    pub(crate) async fn borrow(&self, bytes: usize) -> SemaphorePermit<'_> {
        match self.left.acquire_many(self.counted(bytes)).await {
            Ok(share) => share,
            // The semaphore is never closed.
            Err(_) => std::future::pending().await,
        }
    }

    /// Acquires the given number of bytes from the budget without waiting. Returns `None` if not
    /// enough bytes are available, or if other tasks are already waiting.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<BudgetShare> {
        Arc::clone(&self.left)
            .try_acquire_many_owned(self.counted(bytes))
            .ok()
    }

    /// Returns the number of permits that stand for `bytes`, which is at most the whole budget.
    fn counted(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.total)
    }

    /// Acquires bytes like [`Budget::take`], but returns `None` if the whole lane makes no progress
    /// for the duration `limit`.
    ///
    /// The wait continues for as long as the lane makes progress. In that case, the requests that
    /// hold the budget are merely slow, and each of them has its own timeout.
    ///
    /// # Cancel safety
    ///
    /// See [`Budget::take`].
    pub(crate) async fn take_while_progressing(
        &self,
        bytes: usize,
        limit: Duration,
    ) -> Option<BudgetShare> {
        self.progress.wait(limit, self.take(bytes)).await
    }
}

/// The growth of one lane's [`Budget`].
#[derive(Debug, Default)]
pub(crate) struct Growth {
    state: Mutex<GrowthState>,
}

#[derive(Debug, Default)]
struct GrowthState {
    /// The bytes added so far.
    added: usize,
    last_check: Option<Instant>,
}

impl Growth {
    /// Grows `budget` to the size that `wanted` returns, by at most [`BUDGET_GROWTH_BYTES_MAX`] in
    /// total. Does nothing if the last call was less than [`BUDGET_GROWTH_INTERVAL`] ago.
    pub(crate) fn apply(&self, budget: &Budget, wanted: impl FnOnce() -> usize) {
        let mut state = lock(&self.state);
        if state
            .last_check
            .is_some_and(|at| at.elapsed() < BUDGET_GROWTH_INTERVAL)
        {
            return;
        }

        let growth = wanted()
            .saturating_sub(budget.total())
            .clamp(state.added, BUDGET_GROWTH_BYTES_MAX);
        budget.left.add_permits(growth - state.added);
        state.added = growth;
        state.last_check = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn acquiring_waits_only_above_the_limit() {
        let budget = Budget::new(10);
        let first = budget.take(10).now_or_never().unwrap();
        assert!(budget.take(1).now_or_never().is_none());
        assert!(budget.borrow(1).now_or_never().is_none());
        assert!(budget.try_take(1).is_none());
        drop(first);
        assert!(budget.take(1).now_or_never().is_some());
        assert!(budget.borrow(10).now_or_never().is_some());
        assert!(budget.try_take(11).is_some(), "the whole budget");
    }

    #[tokio::test(start_paused = true)]
    async fn budget_grows_up_to_the_limit_and_never_shrinks() {
        let (budget, growth) = (Budget::new(10), Growth::default());
        let most = 10 + BUDGET_GROWTH_BYTES_MAX;
        for (wanted, size) in [(5, 10), (30, 30), (20, 30), (most, most), (most + 1, most)] {
            growth.apply(&budget, || wanted);
            assert_eq!(budget.left(), size);
            growth.apply(&budget, || panic!("checked again too soon"));
            tokio::time::advance(BUDGET_GROWTH_INTERVAL).await;
        }
    }

    #[test]
    fn a_body_over_the_whole_budget_passes_alone() {
        let budget = Budget::new(10);
        let share = budget.take(11).now_or_never().unwrap();
        assert_eq!(budget.left(), 0);
        drop(share);
        assert_eq!(budget.left(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_continues_while_the_lane_makes_progress() {
        let (limit, ms) = (Duration::from_secs(5), Duration::from_millis(1));
        let budget = Budget::new(10);
        let held = budget.take(10).await;
        let start = Instant::now();
        let moving = async {
            for _ in 0..4 {
                tokio::time::sleep(limit - ms).await;
                budget.record_progress();
            }
        };
        let (waited, ()) = tokio::join!(budget.take_while_progressing(1, limit), moving);
        assert!(waited.is_none());
        assert_eq!(start.elapsed(), (limit - ms) * 4 + limit);
        drop(held);
        assert!(budget.take_while_progressing(10, limit).await.is_some());
    }

    #[test]
    fn waiters_are_served_in_fifo_order() {
        let budget = Budget::new(10);
        let held = budget.take(5).now_or_never().unwrap();
        let mut large = Box::pin(budget.take(10));
        assert!(large.as_mut().now_or_never().is_none());
        // A later small request must not overtake, or the large one could starve.
        assert!(budget.take(1).now_or_never().is_none());
        assert!(budget.borrow(1).now_or_never().is_none());
        assert!(budget.try_take(1).is_none());
        drop(held);
        assert!(large.now_or_never().is_some());
    }
}
