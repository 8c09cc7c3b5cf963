//! Makes code that uses `tokio::fs` deterministic. Backups are read from real files.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};

/// Runs `work` as if each of its file operations finished immediately.
///
/// tokio runs these operations on another thread, so they would otherwise race with the tasks of the
/// simulation. The runtime must have only one blocking thread.
pub async fn with_real_files<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let wakes = Arc::new(Wakes {
            simulation: thread::current().id(),
            task: context.waker().clone(),
            has_file_result: AtomicBool::new(false),
        });
        let waker = Waker::from(Arc::clone(&wakes));
        loop {
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            wait_for_file_operations();
            if polled.is_ready() || !wakes.has_file_result.swap(false, Ordering::SeqCst) {
                break polled;
            }
        }
    })
    .await
}

/// Blocks until the blocking thread has finished everything that was queued.
fn wait_for_file_operations() {
    let (sender, receiver) = mpsc::sync_channel::<()>(0);
    drop(tokio::task::spawn_blocking(move || drop(sender)));
    let (Ok(()) | Err(_)) = receiver.recv();
}

/// Passes on the wake-ups from the simulation's thread, and records those from any other thread.
struct Wakes {
    simulation: ThreadId,
    task: Waker,
    has_file_result: AtomicBool,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        if thread::current().id() == self.simulation {
            self.task.wake_by_ref();
        } else {
            self.has_file_result.store(true, Ordering::SeqCst);
        }
    }
}
