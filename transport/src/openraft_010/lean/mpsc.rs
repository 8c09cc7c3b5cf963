//! A bounded queue that allocates memory only for the messages in it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker, ready};

use openraft::OptionalSend;
use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use tokio::sync::Semaphore;
use tokio::task::coop::poll_proceed;

use crate::lock::lock;

/// The number of slots that an empty queue may keep after a burst.
const KEPT_MAX: usize = 32;

/// The queues of a [`Lean`](super::Lean) runtime.
#[derive(Debug)]
#[non_exhaustive]
pub struct LeanMpsc;

/// Adds messages to a queue. The queue ends when its last sender is dropped.
#[derive(Debug)]
pub struct QueueSender<T>(Arc<Queue<T>>);

/// A sender that does not keep its queue from ending.
#[derive(Debug)]
pub struct WeakQueueSender<T>(Arc<Queue<T>>);

/// Takes the messages from a queue.
#[derive(Debug)]
pub struct QueueReceiver<T>(Arc<Queue<T>>);

#[derive(Debug)]
struct Queue<T> {
    state: Mutex<State<T>>,
    /// Has a permit for each free slot. The receiver closes it while `state` is locked.
    free_slots: Semaphore,
}

#[derive(Debug)]
struct State<T> {
    messages: VecDeque<T>,
    senders: usize,
    receiver: Option<Waker>,
}

impl Mpsc for LeanMpsc {
    type Sender<T: OptionalSend> = QueueSender<T>;
    type Receiver<T: OptionalSend> = QueueReceiver<T>;
    type WeakSender<T: OptionalSend> = WeakQueueSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let queue = Arc::new(Queue {
            state: Mutex::new(State {
                messages: VecDeque::new(),
                senders: 1,
                receiver: None,
            }),
            free_slots: Semaphore::new(buffer.clamp(1, Semaphore::MAX_PERMITS)),
        });
        (QueueSender(Arc::clone(&queue)), QueueReceiver(queue))
    }
}

impl<T: OptionalSend> MpscSender<LeanMpsc, T> for QueueSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let Ok(permit) = self.0.free_slots.acquire().await else {
            return Err(SendError(message));
        };
        let mut state = lock(&self.0.state);
        // The receiver may have been dropped after the permit was granted.
        if self.0.free_slots.is_closed() {
            return Err(SendError(message));
        }
        permit.forget();

        // Allocate a single slot, because most queues never hold two messages and `VecDeque` would
        // start with four slots.
        if state.messages.capacity() == 0 {
            state.messages.reserve_exact(1);
        }
        state.messages.push_back(message);

        let receiver = state.receiver.take();
        drop(state);
        if let Some(waker) = receiver {
            waker.wake();
        }
        Ok(())
    }

    fn downgrade(&self) -> WeakQueueSender<T> {
        WeakQueueSender(Arc::clone(&self.0))
    }
}

impl<T> Queue<T> {
    /// Takes the next message. If there is none yet, arranges for `waker` to be woken.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = lock(&self.state);
        if let Some(message) = state.messages.pop_front() {
            drop(state);
            self.free_slots.add_permits(1);
            return Ok(message);
        }
        if state.senders == 0 {
            return Err(TryRecvError::Disconnected);
        }

        state.messages.shrink_to(KEPT_MAX);
        if let Some(waker) = waker {
            match &mut state.receiver {
                Some(stored) => stored.clone_from(waker),
                None => state.receiver = Some(waker.clone()),
            }
        }
        Err(TryRecvError::Empty)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for QueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        let queue = &*self.0;
        poll_fn(move |context| {
            // A Raft whose queue is never empty must still let other tasks run.
            let budget = ready!(poll_proceed(context));
            match queue.take(Some(context.waker())) {
                Err(TryRecvError::Empty) => Poll::Pending,
                taken => {
                    budget.made_progress();
                    Poll::Ready(taken.ok())
                }
            }
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.take(None)
    }
}

impl<T: OptionalSend> MpscWeakSender<LeanMpsc, T> for WeakQueueSender<T> {
    fn upgrade(&self) -> Option<QueueSender<T>> {
        let mut state = lock(&self.0.state);
        if state.senders == 0 {
            return None;
        }
        state.senders += 1;
        Some(QueueSender(Arc::clone(&self.0)))
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        lock(&self.0.state).senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakQueueSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for QueueSender<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        debug_assert!(state.senders > 0, "this sender was not counted");
        state.senders -= 1;
        if state.senders > 0 {
            return;
        }

        let receiver = state.receiver.take();
        drop(state);
        if let Some(waker) = receiver {
            waker.wake();
        }
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        self.0.free_slots.close();
        // A message may hold a sender of this queue, so it is dropped without the lock.
        let messages = mem::take(&mut state.messages);
        let waker = state.receiver.take();
        drop(state);
        drop(messages);
        drop(waker);
    }
}
