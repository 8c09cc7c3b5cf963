//! Collects the Raft work of all groups into one batch. This module is public only so that
//! Quicraft's other crates can use it.
//!
//! Submitting proposals, syncing the log, applying and sending packets each have a fixed cost that all groups
//! can share. The task that pays such a cost first waits for [`collect`], which lets the other
//! ready tasks run for as long as they mostly do Raft work. No timer is involved, so an idle node
//! does not wait at all.
//!
//! Work is counted per thread. A task only has to wait for the tasks in its own run queue, and a
//! shared counter would make a simulation depend on the other threads of its process.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

/// The longest average time per piece of Raft work at which a turn still counts as Raft work. In
/// one turn, every task that is ready runs once. A slower turn is assumed to have been spent on the
/// application's tasks, so the batch is closed instead of waiting for them again.
const WORK_TIME_MAX: Duration = Duration::from_micros(50);

/// The time after which a batch is closed at the end of the current turn.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The number of turns after which a batch is closed.
const TURNS_MAX: u32 = 8;

thread_local! {
    /// Counts the pieces of Raft work that this thread has done.
    static WORK: Cell<u32> = const { Cell::new(0) };
}

/// Records that the current task has passed on a proposal, an append or a response, so that more
/// work is likely to follow.
pub fn note_work() {
    WORK.set(WORK.get().wrapping_add(1));
}

/// Lets all ready tasks run once, and repeats that while they mostly do [Raft work](note_work). No
/// further turn begins after 8 turns or 1 ms.
///
/// # Cancel safety
///
/// The returned future is cancel safe.
pub fn collect() -> Collect {
    Collect {
        deadline: Instant::now() + WAIT_MAX,
        turns: 0,
        turn: None,
    }
}

/// The future that [`collect`] returns.
#[derive(Debug)]
#[must_use]
pub struct Collect {
    deadline: Instant,
    turns: u32,
    /// The start of the current turn.
    turn: Option<TurnStart>,
}

#[derive(Clone, Copy, Debug)]
struct TurnStart {
    at: Instant,
    /// The value of [`WORK`]. If the task has moved to another thread since, the value is
    /// meaningless, which costs at most one more turn.
    work: u32,
}

impl Future for Collect {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        let work = WORK.get();
        let previous = self.turn.replace(TurnStart { at: now, work });
        if let Some(previous) = previous {
            let work_done = work.wrapping_sub(previous.work);
            let was_raft_work = now - previous.at < WORK_TIME_MAX * work_done;
            if !was_raft_work || self.turns == TURNS_MAX || now >= self.deadline {
                return Poll::Ready(());
            }
        }

        self.turns += 1;
        // Waking itself moves the task to the back of the run queue. tokio's `yield_now` would
        // instead wait for up to 61 polls of the application's tasks, however long they take.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// Returns the number of turns that a batch waits. Each turn lasts for the time `each`, and
    /// `work` lists the pieces of Raft work in the first turns.
    async fn turns(work: &[u32], each: Duration) -> usize {
        let (mut batch, mut turns) = (collect(), 0);
        while (&mut batch).now_or_never().is_none() {
            (0..*work.get(turns).unwrap_or(&0)).for_each(|_| note_work());
            turns += 1;
            tokio::time::advance(each).await;
        }
        turns
    }

    #[tokio::test(start_paused = true)]
    async fn batch_closes_after_a_turn_without_work_or_at_the_turn_limit() {
        assert_eq!(turns(&[], Duration::ZERO).await, 1);
        assert_eq!(turns(&[1; 3], Duration::ZERO).await, 4);
        assert_eq!(turns(&[1; 20], Duration::ZERO).await, TURNS_MAX as usize);
    }

    #[tokio::test(start_paused = true)]
    async fn batch_does_not_wait_again_for_a_busy_application() {
        assert_eq!(turns(&[2], 2 * WORK_TIME_MAX).await, 1);
        assert_eq!(turns(&[2], 2 * WORK_TIME_MAX - US).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn batch_closes_at_the_time_limit() {
        assert_eq!(turns(&[100; 20], WAIT_MAX).await, 1);
        assert_eq!(turns(&[100; 20], WAIT_MAX - US).await, 2);
    }
}
