//! The queue of proposals that wait for a batch, and the permits that limit in-flight batches.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::task::yield_once;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::callers::{Caller, Callers, Response};
use crate::lock::lock;

/// The number of batches that may be in flight before proposals have to wait. With only one batch
/// in flight, the leader would be idle while its followers write.
const IN_FLIGHT_MAX: usize = 2;

/// The maximum number of times that the batching task yields so that other tasks can add proposals
/// to the batch.
const YIELDS_MAX: usize = 4;

/// The maximum total size in bytes of a batch with more than one command. This limits how long
/// appending a batch can delay a vote.
const BATCH_BYTES: usize = 1 << 20;

/// A permit for one in-flight batch.
pub(super) type Permit = OwnedSemaphorePermit;

/// The result of submitting a command to the queue.
pub(super) enum Admitted<D, R> {
    /// No other commands are waiting or expected. The caller gets the command back with a permit,
    /// and writes it directly.
    Alone(D, Permit),
    Queued(Queued<R>),
}

/// A command that waits for a batch.
pub(super) struct Queued<R> {
    pub(super) response: oneshot::Receiver<Response<R>>,
    /// Whether the caller must start the task that drains the queue.
    pub(super) is_unserved: bool,
    /// Whether the command fits in the next batch.
    pub(super) is_in_next_batch: bool,
}

struct Waiting<D, R> {
    command: D,
    bytes: usize,
    caller: Caller<R>,
}

struct State<D, R> {
    /// The commands that are waiting for a batch. Their number is bounded, because
    /// `RaftManagerConfig::requests_max` limits the requests from both the application and peers.
    waiting: Vec<Waiting<D, R>>,
    /// The total size of the waiting commands.
    bytes: usize,
    /// Whether a task is draining the queue.
    is_served: bool,
}

/// A queue of commands of type `D` with responses of type `R`.
pub(super) struct WriteQueue<D, R> {
    permits: Arc<Semaphore>,
    state: Mutex<State<D, R>>,
    /// Whether the last batch had several proposals. If so, the next proposal will probably be
    /// followed by others, and is queued instead of written directly.
    is_busy: AtomicBool,
}

impl<D, R> WriteQueue<D, R> {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            state: Mutex::new(State {
                waiting: Vec::new(),
                bytes: 0,
                is_served: false,
            }),
            is_busy: AtomicBool::new(false),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    pub(super) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Queues a command of size `bytes`, or returns it to be written directly if there is no
    /// contention.
    pub(super) fn admit(&self, command: D, bytes: usize, deadline: Instant) -> Admitted<D, R> {
        if !self.is_busy()
            && !lock(&self.state).is_served
            && let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned()
        {
            return Admitted::Alone(command, permit);
        }
        let (response, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        state.bytes += bytes;
        state.waiting.push(Waiting {
            command,
            bytes,
            caller: Caller { deadline, response },
        });
        Admitted::Queued(Queued {
            response: receiver,
            is_unserved: !std::mem::replace(&mut state.is_served, true),
            is_in_next_batch: state.bytes <= BATCH_BYTES,
        })
    }

    /// Acquires a permit to submit a batch. Returns `None` if no permit becomes available within
    /// `limit`.
    pub(super) async fn permit_within(&self, limit: Duration) -> Option<Permit> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        timeout(limit, permit).await.ok()?.ok()
    }

    /// Yields so that tasks that are about to propose can join the batch.
    pub(super) async fn gather(&self) {
        let waiting = || lock(&self.state).waiting.len();
        for _ in 0..YIELDS_MAX {
            let before = waiting();
            yield_once().await;
            if waiting() == before {
                return;
            }
        }
    }

    /// Removes and returns the next batch. After this returns `None`, the next queued proposal
    /// starts a new task to drain the queue.
    pub(super) fn take(&self) -> Option<(Vec<D>, Callers<R>)> {
        let mut state = lock(&self.state);
        let State { waiting, bytes, .. } = &mut *state;
        let count = that_fit(waiting.iter().map(|it| it.bytes), BATCH_BYTES);
        let (mut commands, mut callers) =
            (Vec::with_capacity(count), Callers::with_capacity(count));
        for taken in waiting.drain(..count) {
            *bytes -= taken.bytes;
            commands.push(taken.command);
            callers.push(taken.caller);
        }
        state.is_served = count > 0;
        state.is_served.then_some((commands, callers))
    }
}

/// Returns how many items, counted from the first, fit in `limit` bytes together. Unless `sizes` is
/// empty, the result is at least one, even if the first item is too large.
fn that_fit(sizes: impl ExactSizeIterator<Item = usize>, limit: usize) -> usize {
    let most = sizes.len();
    let ends = sizes.scan(0_usize, |end, size| {
        *end = end.saturating_add(size);
        Some(*end)
    });
    let fit = ends.take_while(|&end| end <= limit).count();
    fit.max(1).min(most)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::{that_fit, *};

    type Queue = WriteQueue<usize, ()>;

    /// Queues a test command of size `bytes`. The command's value is also `bytes`, so that tests
    /// can identify it.
    fn queue(queue: &Queue, bytes: usize) -> Queued<()> {
        queue.set_busy(true);
        match queue.admit(bytes, bytes, Instant::now()) {
            Admitted::Queued(queued) => queued,
            Admitted::Alone(..) => panic!("the command was not queued"),
        }
    }

    #[test]
    fn commands_bypass_the_queue_only_if_it_is_idle_and_permits_remain() {
        let writes = Queue::new();
        let admit = || writes.admit(1, 1, Instant::now());
        let alone: Vec<_> = (0..IN_FLIGHT_MAX).map(|_| admit()).collect();
        assert!(alone.iter().all(|it| matches!(it, Admitted::Alone(..))));
        assert!(matches!(admit(), Admitted::Queued(it) if it.is_unserved));
        drop(alone);
        assert!(matches!(admit(), Admitted::Queued(it) if !it.is_unserved));
    }

    #[test]
    fn admit_reports_whether_the_command_fits_the_next_batch() {
        let writes = Queue::new();
        let fit = [BATCH_BYTES - 1, 1, 1].map(|bytes| queue(&writes, bytes).is_in_next_batch);
        assert_eq!(fit, [true, true, false]);
        assert_eq!(writes.take().unwrap().0, [BATCH_BYTES - 1, 1]);
        assert!(queue(&writes, 2).is_in_next_batch);
        assert_eq!(writes.take().unwrap().0, [1, 2]);
        assert!(writes.take().is_none());
        assert!(queue(&writes, 1).is_unserved);
    }

    #[test]
    fn gather_yields_while_the_batch_grows_up_to_the_limit() {
        for (adding, yields) in [
            (0, 1),
            (YIELDS_MAX - 1, YIELDS_MAX),
            (YIELDS_MAX + 1, YIELDS_MAX),
        ] {
            let writes = Queue::new();
            let (mut gathered, mut yielded) = (pin!(writes.gather()), 0);
            while gathered.as_mut().now_or_never().is_none() {
                yielded += 1;
                if yielded <= adding {
                    queue(&writes, 1);
                }
            }
            assert_eq!(yielded, yields, "{adding} commands added while gathering");
        }
    }

    #[test]
    fn batch_fills_up_to_the_limit_with_at_least_one_item() {
        let count = |sizes: &[usize]| that_fit(sizes.iter().copied(), 10);
        assert_eq!((count(&[5, 5, 1]), count(&[5, 6])), (2, 1));
        assert_eq!((count(&[11, 1]), count(&[])), (1, 0));
    }
}
