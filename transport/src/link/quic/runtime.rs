//! A wrapper around quinn's runtime. After an append message is written, it makes quinn's tasks
//! wait for the [messages of the other groups](crate::batch). It also [combines](super::send_batch)
//! the datagrams that those tasks send.
//!
//! Every stream write wakes the task that sends the connection's packets, and tokio runs the most
//! recently woken task next. Suppose that sixty groups are each about to send an append request or
//! response. Without the wait, each message would need its own packet, its own system call and its
//! own wakeup on the receiver. Small calls do not trigger the wait, because the send queue already
//! batches them and the wait would slow them down by about 10%.

use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

use super::send_batch::SendBatching;
use crate::batch::{self, Collect};
use crate::task::TaskOwner;

/// A task spawned by quinn.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A quinn runtime that lets append messages from several groups share a packet.
#[derive(Debug)]
pub(crate) struct JoiningRuntime {
    inner: Arc<dyn Runtime>,
    /// Counts the writes of append requests and append responses across all links.
    appended: Arc<AtomicU64>,
    owner: TaskOwner,
}

impl JoiningRuntime {
    pub(crate) const fn new(
        inner: Arc<dyn Runtime>,
        appended: Arc<AtomicU64>,
        owner: TaskOwner,
    ) -> Self {
        Self {
            inner,
            appended,
            owner,
        }
    }
}

impl Runtime for JoiningRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.inner.new_timer(at)
    }

    fn spawn(&self, task: Task) {
        self.inner.spawn(Box::pin(Joined {
            task: Box::pin(self.owner.own_boxed("quinn", task)),
            appended: Arc::clone(&self.appended),
            seen: 0,
            collecting: None,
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

/// A quinn task that first collects a batch if an append message was written since it last ran.
struct Joined {
    task: Task,
    appended: Arc<AtomicU64>,
    /// The value of the append write counter (`appended`) when the task last ran.
    seen: u64,
    collecting: Option<Collect>,
    batching: SendBatching,
}

impl Future for Joined {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let appended = self.appended.load(Ordering::Relaxed);
        if appended != self.seen {
            let collecting = self.collecting.get_or_insert_with(batch::collect);
            ready!(Pin::new(collecting).poll(context));
            self.collecting = None;
            self.seen = appended;
        }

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

    /// When several tasks write appends at the same time, the quinn task runs only once for all of
    /// them. The test uses a single worker, on which tokio runs the most recently woken task next.
    /// Without the wait, the quinn task would run right after the first writer.
    #[test]
    fn task_runs_once_for_concurrent_appends() {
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
            let owner = TaskOwner::new(tokio::runtime::Handle::current());
            let joining = JoiningRuntime::new(Arc::new(TokioRuntime), Arc::clone(&appended), owner);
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
    fn task_waits_only_after_an_append() {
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
            collecting: None,
            batching: SendBatching::default(),
        };
        let mut works_after = |appends: u64| {
            appended.fetch_add(appends, Ordering::Relaxed);
            let mut context = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut joined).poll(&mut context).is_pending());
            works.load(Ordering::Relaxed)
        };
        assert_eq!([works_after(0), works_after(0)], [1, 2]);
        // Continuous appends do not starve the task.
        assert_eq!([works_after(3), works_after(1)], [2, 3]);
        assert_eq!([works_after(0), works_after(1), works_after(0)], [4, 4, 5]);
    }
}
