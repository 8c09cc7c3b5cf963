//! The runtime as quinn gets it: where appends travel, a task of quinn lets those run that are ready
//! before it works. What it sends meanwhile is [batched](super::send_batch).
//!
//! Each write to a stream wakes the task that sends the packets of its connection, and tokio runs next
//! whom it has woken last. So of sixty groups that are about to append or to answer, each would get a
//! packet of its own, with a system call and a wake-up at the other end. Small calls need none of this:
//! their frames join in the send queue, and a turn would cost them a tenth. This room must not know what is
//! sent.

use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

use super::send_batch::SendBatching;

/// A task of quinn.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A runtime whose tasks take a turn of the scheduler before they work, if an append was written since
/// they worked last.
#[derive(Debug)]
pub(crate) struct JoiningRuntime {
    inner: Arc<dyn Runtime>,
    /// Counts the writes of appends and of their answers, over all links.
    appended: Arc<AtomicU64>,
}

impl JoiningRuntime {
    pub(crate) const fn new(inner: Arc<dyn Runtime>, appended: Arc<AtomicU64>) -> Self {
        Self { inner, appended }
    }
}

impl Runtime for JoiningRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.inner.new_timer(at)
    }

    fn spawn(&self, task: Task) {
        let appended = Arc::clone(&self.appended);
        self.inner.spawn(Box::pin(Joined {
            task,
            appended,
            seen: 0,
            waited: false,
            batching: SendBatching::default(),
        }));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.inner.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.inner.now()
    }
}

/// A task before whose work whoever is ready runs once.
struct Joined {
    task: Task,
    appended: Arc<AtomicU64>,
    /// The count when it worked last.
    seen: u64,
    /// Whether it has had its turn. It never takes two, or those who go on appending would hold it up.
    waited: bool,
    batching: SendBatching,
}

impl Future for Joined {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let appended = self.appended.load(Ordering::Relaxed);
        if !self.waited && appended != self.seen {
            self.waited = true;
            // Whoever is woken while it runs goes behind those that are ready.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.waited = false;
        self.seen = appended;
        let Self { task, batching, .. } = &mut *self;
        batching.poll(context, |context| task.as_mut().poll(context))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::task::Waker;

    use quinn::TokioRuntime;
    use tokio::sync::Notify;

    use super::*;

    /// With one worker, because tokio runs next whom it has woken last: without a turn the task would
    /// work for the first of them alone.
    #[test]
    fn a_task_works_once_for_all_that_append_together() {
        const WRITERS: u64 = 10;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().unwrap();
        let appended = Arc::new(AtomicU64::new(0));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (wake, worked) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let task = {
            let (appended, seen) = (Arc::clone(&appended), Arc::clone(&seen));
            let (wake, worked) = (Arc::clone(&wake), Arc::clone(&worked));
            async move {
                loop {
                    wake.notified().await;
                    seen.lock().unwrap().push(appended.load(Ordering::Relaxed));
                    worked.notify_one();
                }
            }
        };
        let writing = runtime.spawn(async move {
            let joining = JoiningRuntime::new(Arc::new(TokioRuntime), Arc::clone(&appended));
            joining.spawn(Box::pin(task));
            for _ in 0..WRITERS {
                let (appended, wake) = (Arc::clone(&appended), Arc::clone(&wake));
                tokio::spawn(async move {
                    appended.fetch_add(1, Ordering::Relaxed);
                    wake.notify_one();
                });
            }
            worked.notified().await;
        });
        runtime.block_on(writing).unwrap();
        assert_eq!(*seen.lock().unwrap(), [WRITERS]);
    }

    #[test]
    fn a_task_takes_one_turn_for_appends_and_none_for_anything_else() {
        let (appended, works) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let counted = Arc::clone(&works);
        let task = std::future::poll_fn(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Poll::<()>::Pending
        });
        let mut joined = Joined {
            task: Box::pin(task),
            appended: Arc::clone(&appended),
            seen: 0,
            waited: false,
            batching: SendBatching::default(),
        };
        let mut works_after = |appends: u64| {
            appended.fetch_add(appends, Ordering::Relaxed);
            let mut context = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut joined).poll(&mut context).is_pending());
            works.load(Ordering::Relaxed)
        };
        assert_eq!([works_after(0), works_after(0)], [1, 2]);
        // Who goes on appending does not hold it up.
        assert_eq!([works_after(3), works_after(1)], [2, 3]);
        assert_eq!([works_after(0), works_after(1), works_after(0)], [4, 4, 5]);
    }
}
