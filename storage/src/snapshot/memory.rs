//! Limits the memory that the snapshots of all groups use at the same time.
//!
//! Saving a state in memory usually takes two more copies of it. Groups with equal write rates are
//! due for their snapshots at the same time, so without a limit a node would briefly need three
//! times the size of all states.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::limits::SAVED_STATES_DIVISOR;

/// The size below which a snapshot never waits.
const SMALL_BYTES: u64 = 1 << 20;

/// The number of permits that stand for the whole limit.
const PERMITS: u32 = 1_024;

/// How long one snapshot may hold up others. A slow state must not stop the snapshots of other groups.
const TURN_MAX: Duration = Duration::from_secs(2);

/// The permits that limit how much state one node saves concurrently.
#[derive(Debug)]
pub(crate) struct MemoryTurns(Semaphore);

impl Default for MemoryTurns {
    fn default() -> Self {
        Self(Semaphore::new(PERMITS as usize))
    }
}

impl MemoryTurns {
    /// Runs `save`, which saves a state of about `bytes` bytes, when its turn has come. `total` returns
    /// the size of all states.
    pub(crate) async fn run<T>(
        &self,
        bytes: u64,
        total: impl FnOnce() -> u64,
        save: impl Future<Output = T>,
    ) -> T {
        let mut save = pin!(save);
        if bytes >= SMALL_BYTES {
            let _turn = self.0.acquire_many(permits(bytes, total())).await;
            if let Ok(saved) = timeout(TURN_MAX, &mut save).await {
                return saved;
            }
        }
        save.await
    }
}

/// Returns the permits that a state of `bytes` bytes needs, if all states have `total` bytes.
fn permits(bytes: u64, total: u64) -> u32 {
    let permits_of_all_states = SAVED_STATES_DIVISOR * u64::from(PERMITS);
    let share = bytes.saturating_mul(permits_of_all_states) / total.max(1);
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    share.clamp(1, PERMITS)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Saves states with these sizes in MiB and durations in seconds, and returns when each one ends.
    async fn ends<const N: usize>(states: [(u64, u64); N]) -> Vec<u64> {
        let (turns, began) = (MemoryTurns::default(), Instant::now());
        let total = || states.iter().map(|state| state.0 << 20).sum();
        let save = async |(mib, seconds): (u64, u64)| {
            let work = async { sleep(Duration::from_secs(seconds)).await };
            turns.run(mib << 20, total, work).await;
            began.elapsed().as_secs()
        };
        join_all(states.map(save)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_quarter_of_the_states_is_saved_at_a_time() {
        assert_eq!(ends([(10, 1); 8]).await, [1, 1, 2, 2, 3, 3, 4, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_state_delays_large_ones_briefly_and_small_ones_not_at_all() {
        assert_eq!(ends([(10, 60), (10, 1), (0, 1)]).await, [60, 3, 1]);
    }
}
