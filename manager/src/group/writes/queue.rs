//! The proposals that wait for a batch, and the turns of the batches that are under way.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::task::yield_once;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::callers::{Answer, Caller, Callers};
use crate::batch::that_fit;
use crate::lock::lock;

/// Batches that may be under way before a proposal waits for one to end. With one alone the leader would be idle
/// while its followers write.
const UNDER_WAY_MAX: usize = 2;

/// How often tasks that are ready may run before a batch is taken, as long as they add to it.
const YIELDS_MAX: usize = 4;

/// Bytes of commands that go together, if there is more than one. It bounds the append behind which a vote waits.
const BATCH_BYTES: usize = 1 << 20;

/// A place among the batches that are under way.
pub(super) type Turn = OwnedSemaphorePermit;

/// What has become of a command.
pub(super) enum Admitted<D, R> {
    /// No others wait or are expected: its caller writes it.
    Alone(D, Turn),
    Queued(Queued<R>),
}

/// A command that waits for a batch.
pub(super) struct Queued<R> {
    pub(super) answer: oneshot::Receiver<Answer<R>>,
    /// Whether its caller has to start the task that takes what waits.
    pub(super) is_unserved: bool,
    /// Whether the next batch has room for it.
    pub(super) is_in_next_batch: bool,
}

struct Waiting<D, R> {
    command: D,
    bytes: usize,
    caller: Caller<R>,
}

struct State<D, R> {
    /// As many as there are places for requests of this host and of peers (`RaftManagerConfig::requests_max`).
    waiting: Vec<Waiting<D, R>>,
    /// Of all that wait.
    bytes: usize,
    /// Whether a task takes what waits.
    is_served: bool,
}

/// Commands `D` whose answers are `R`.
pub(in crate::group) struct WriteQueue<D, R> {
    turns: Arc<Semaphore>,
    state: Mutex<State<D, R>>,
    /// Whether the last batch had several proposals, so that the next one is unlikely to stay alone.
    is_busy: AtomicBool,
}

impl<D, R> WriteQueue<D, R> {
    pub(in crate::group) fn new() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(UNDER_WAY_MAX)),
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

    /// Lets a command of so many bytes go alone, or queues it.
    pub(super) fn admit(&self, command: D, bytes: usize, deadline: Instant) -> Admitted<D, R> {
        if !self.is_busy()
            && !lock(&self.state).is_served
            && let Ok(turn) = Arc::clone(&self.turns).try_acquire_owned()
        {
            return Admitted::Alone(command, turn);
        }
        let (answer, answered) = oneshot::channel();
        let mut state = lock(&self.state);
        state.bytes += bytes;
        state.waiting.push(Waiting {
            command,
            bytes,
            caller: Caller { deadline, answer },
        });
        Admitted::Queued(Queued {
            answer: answered,
            is_unserved: !std::mem::replace(&mut state.is_served, true),
            is_in_next_batch: state.bytes <= BATCH_BYTES,
        })
    }

    /// A turn for a batch; none when the time is up.
    pub(super) async fn turn_within(&self, limit: Duration) -> Option<Turn> {
        let turn = Arc::clone(&self.turns).acquire_owned();
        timeout(limit, turn).await.ok()?.ok()
    }

    /// Lets those join that are about to propose.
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

    /// The next batch; without one, the next proposal that has to wait is served by another task.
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

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    type Queue = WriteQueue<usize, ()>;

    /// Queues a command that is its own size.
    fn queue(queue: &Queue, bytes: usize) -> Queued<()> {
        queue.set_busy(true);
        match queue.admit(bytes, bytes, Instant::now()) {
            Admitted::Queued(queued) => queued,
            Admitted::Alone(..) => panic!("it goes alone"),
        }
    }

    #[test]
    fn commands_go_alone_as_long_as_there_are_turns_and_overtake_none_that_waits() {
        let writes = Queue::new();
        let admit = || writes.admit(1, 1, Instant::now());
        let alone: Vec<_> = (0..UNDER_WAY_MAX).map(|_| admit()).collect();
        assert!(alone.iter().all(|it| matches!(it, Admitted::Alone(..))));
        assert!(matches!(admit(), Admitted::Queued(it) if it.is_unserved));
        drop(alone);
        assert!(matches!(admit(), Admitted::Queued(it) if !it.is_unserved));
    }

    #[test]
    fn a_command_knows_whether_the_next_batch_has_room_for_it() {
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
    fn a_batch_is_gathered_while_it_grows_and_no_longer_than_the_limit() {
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
            assert_eq!(yielded, yields, "{adding} add to it");
        }
    }
}
