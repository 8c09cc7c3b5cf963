//! Takes a read lock for a caller that may stop polling at any time.
//!
//! tokio grants a lock to a waiting future even if nobody polls that future, which would then block
//! every writer. A task therefore waits in the caller's place, and lends its guard to the caller for a
//! short time. A caller that comes too late waits for another turn.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quicraft_transport::internal::task::detach;
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, oneshot};
use tokio::time::timeout;

/// How long writers wait for a caller whose turn has come.
const GRACE_MIN: Duration = Duration::from_millis(1);

/// The grace doubles up to this limit each time that a caller misses its turn, so that a caller on a
/// busy runtime is not starved by the writers.
const GRACE_MAX: Duration = Duration::from_millis(32);

/// A read guard that a task offers to a caller.
struct Loan<S> {
    /// A weak reference to the guard. `Weak::upgrade` succeeds for as long as the lender holds the
    /// guard.
    guard: Weak<OwnedRwLockReadGuard<S>>,
    /// Closing this channel ends the loan.
    _in_use: oneshot::Sender<()>,
}

/// Returns a read guard for `lock`. The future holds no guard while it is pending.
pub(super) async fn guard<S: Send + Sync + 'static>(
    lock: &Arc<RwLock<S>>,
    runtime: &Handle,
) -> Arc<OwnedRwLockReadGuard<S>> {
    let mut grace = GRACE_MIN;
    loop {
        if let Ok(guard) = Arc::clone(lock).try_read_owned() {
            return Arc::new(guard);
        }

        let (borrower, offered) = oneshot::channel();
        detach(runtime, lend(Arc::clone(lock), borrower, grace));
        let Ok(loan) = offered.await else {
            // The runtime has shut down, so no writer is left that this could block.
            return Arc::new(Arc::clone(lock).read_owned().await);
        };
        if let Some(guard) = loan.guard.upgrade() {
            return guard;
        }
        grace = GRACE_MAX.min(2 * grace);
    }
}

async fn lend<S>(lock: Arc<RwLock<S>>, mut borrower: oneshot::Sender<Loan<S>>, grace: Duration) {
    let guard = tokio::select! {
        biased;
        guard = lock.read_owned() => Arc::new(guard),
        () = borrower.closed() => return,
    };
    let (in_use, returned) = oneshot::channel();
    drop(borrower.send(Loan {
        guard: Arc::downgrade(&guard),
        _in_use: in_use,
    }));
    drop(timeout(grace, returned).await);
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::task::yield_now;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reader_that_is_not_polled_delays_a_writer_only_for_its_grace() {
        let (lock, runtime) = (Arc::new(RwLock::new(0)), Handle::current());
        let mut reader = pin!(guard(&lock, &runtime).map(|guard| **guard));
        let mut writer = lock.write().await;
        for millis in [1, 2, 4, 8, 16, 32, 32] {
            assert_eq!(reader.as_mut().now_or_never(), None);
            yield_now().await;
            *writer += 1;
            drop(writer);
            let released = Instant::now();
            writer = lock.write().await;
            assert_eq!(released.elapsed().as_millis(), millis);
        }
        drop(writer);
        assert_eq!(reader.await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn reader_gets_its_turn_although_a_writer_is_always_waiting() {
        let lock = Arc::new(RwLock::new(0));
        let mut writer = Arc::clone(&lock).write_owned().await;
        let shared = Arc::clone(&lock);
        tokio::spawn(async move {
            for _ in 0..10 {
                sleep(Duration::from_secs(1)).await;
                *writer += 1;
                drop(writer);
                writer = Arc::clone(&shared).write_owned().await;
            }
        });
        assert_eq!(**guard(&lock, &Handle::current()).await, 1);
    }
}
