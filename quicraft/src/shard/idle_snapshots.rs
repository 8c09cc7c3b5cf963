//! Shares a node's budget for the snapshots of shards that have become idle.
//!
//! Such a snapshot keeps the next start from replaying commands, perhaps with another `apply`. It
//! releases no space, so its cost does not follow the writes, and needs a budget of its own. Shards
//! take turns in the order in which they became idle. States of very different sizes have separate
//! budgets, so that a small one never waits for the long pause after a large one.

use std::array;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_storage::internal::Pacer;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

/// The time without a command after which a shard is idle.
const IDLE: Duration = Duration::from_secs(1);

/// All changed shards check at the same multiples of this interval whether they are idle, so that
/// they wake the runtime only once.
const CHECK_INTERVAL_SECS: u64 = 2;

/// The pause after a snapshot, as a multiple of its cost. That is 0.2 % of one core, or about 1 % of
/// the CPU time that a node needs for 300 writes per second.
const PAUSE_FACTOR: u32 = 500;

/// The cost of the purge that may follow a snapshot, which is one more synced write to the log.
const PURGE_COST: Duration = Duration::from_millis(1);

/// The size below which a state is in the first class.
const SMALL_BYTES: u64 = 1 << 20;

/// The number of small states that are saved without a pause, if the budget has been unused.
const SMALL_BURST: u32 = 16;

/// The longest pause after a small state. If its snapshot has cost more, it has waited for the disk.
const SMALL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The factor by which the size limit and the longest pause grow from one class to the next.
const CLASS_FACTOR: u32 = 16;

/// The number of classes. The last has all states of 4 GiB or more.
const CLASSES: usize = 5;

#[derive(Debug)]
pub(crate) struct IdleSnapshots {
    started: Instant,
    classes: [Mutex<Class>; CLASSES],
    is_disabled: AtomicBool,
}

/// The budget for states of similar sizes.
#[derive(Debug)]
struct Class {
    pacer: Pacer,
    pause_max: Duration,
}

/// The permission to take one snapshot. Dropping it unused costs nothing.
pub(super) struct Turn<'a>(MutexGuard<'a, Class>);

impl IdleSnapshots {
    pub(super) fn new() -> Self {
        let mut burst = SMALL_BURST;
        let mut pause_max = SMALL_PAUSE_MAX;
        let classes = array::from_fn(|_| {
            let pacer = Pacer::new(burst);
            let class = Class { pacer, pause_max };
            burst = 0;
            pause_max *= CLASS_FACTOR;
            Mutex::new(class)
        });
        Self {
            started: Instant::now(),
            classes,
            is_disabled: AtomicBool::new(false),
        }
    }

    /// Stops all further snapshots of idle shards.
    #[cfg(feature = "testing")]
    pub(crate) fn disable(&self) {
        self.is_disabled.store(true, Ordering::Relaxed);
    }

    /// Waits until the time that `last_command` returns is long enough ago.
    pub(super) async fn until_idle(&self, last_command: impl Fn() -> Instant) {
        loop {
            let next = self.started.elapsed().as_secs() / CHECK_INTERVAL_SECS + 1;
            sleep_until(self.started + Duration::from_secs(next * CHECK_INTERVAL_SECS)).await;
            if self.is_disabled.load(Ordering::Relaxed) {
                pending::<()>().await;
            }
            if last_command().elapsed() >= IDLE {
                return;
            }
        }
    }

    /// Waits until the budget allows a snapshot of about `bytes` bytes.
    pub(super) async fn turn(&self, bytes: u64) -> Turn<'_> {
        let class = self.classes[class_of(bytes)].lock().await;
        sleep_until(class.pacer.ready_at()).await;
        Turn(class)
    }
}

impl Turn<'_> {
    /// Waits for `snapshot`, and charges its whole duration, including its syncs, to the budget.
    pub(super) async fn take(mut self, snapshot: BoxFuture<'_, ()>) {
        let pause_max = self.0.pause_max;
        let began = Instant::now();
        // A state that is stuck must not hold up the others. Its snapshot continues by itself.
        drop(timeout(pause_max, snapshot).await);
        let pause = (began.elapsed() + PURGE_COST) * PAUSE_FACTOR;
        self.0.pacer.record(began, pause.min(pause_max));
    }
}

fn class_of(bytes: u64) -> usize {
    match (bytes / SMALL_BYTES).checked_ilog(CLASS_FACTOR.into()) {
        Some(steps) => (steps as usize + 1).min(CLASSES - 1),
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Queues snapshots with these sizes and durations in milliseconds. Returns the second at which
    /// each begins.
    async fn beginnings(snapshots: &[(u64, u64)]) -> Vec<u64> {
        let idle = IdleSnapshots::new();
        let take = async |&(bytes, millis): &(u64, u64)| {
            let turn = idle.turn(bytes).await;
            let began = idle.started.elapsed().as_secs();
            let snapshot = sleep(Duration::from_millis(millis));
            turn.take(snapshot.boxed()).await;
            began
        };
        join_all(snapshots.iter().map(take)).await
    }

    #[tokio::test(start_paused = true)]
    async fn few_shards_are_saved_promptly_and_many_in_order_within_the_budget() {
        let seconds = beginnings(&[(100, 3); 20]).await;
        assert_eq!(seconds[..17], [0; 17]);
        assert_eq!(seconds[17..], [2, 4, 6]);
    }

    #[tokio::test(start_paused = true)]
    async fn large_state_delays_only_states_of_its_own_size() {
        let large = (50 * SMALL_BYTES, 1_000);
        let snapshots = [large, large, (SMALL_BYTES, 30), (SMALL_BYTES - 1, 30)];
        assert_eq!(beginnings(&snapshots).await, [0, 501, 0, 0]);
        assert_eq!(class_of(u64::MAX), CLASSES - 1);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_snapshot_delays_the_next_one_for_a_limited_time() {
        assert_eq!(beginnings(&[(0, 3_600_000), (0, 1)]).await, [0, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn shard_is_idle_only_after_a_second_without_commands() {
        let idle = IdleSnapshots::new();
        let end = idle.started + Duration::from_millis(9_500);
        idle.until_idle(|| Instant::now().min(end)).await;
        assert_eq!(idle.started.elapsed().as_secs(), 12);
    }
}
