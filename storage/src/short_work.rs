//! Runs the short work of many groups on one blocking thread.
//!
//! Application code must not run on an async worker, because any call may turn out to be slow. But
//! most calls take microseconds, and waking a thread for each of them costs a tenth of the throughput
//! of 16 busy groups. The calls that arrive together therefore share a thread. If that thread does not
//! finish promptly, another one takes over the calls that are left.
//!
//! The callers are also [woken](Wakeups) together, so that their next requests share packets again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::{io, mem};

use quicraft_transport::internal::task::{detach, spawn_blocking};
use quicraft_transport::internal::{batch, lock};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::limits::SHORT_WORK_MAX;
use crate::shield::shield;

type Job = Box<dyn FnOnce(&Wakeups) + Send>;

/// Holds back the results of jobs until a worker passes them all to their callers. The default value holds
/// nothing back.
#[derive(Default)]
pub(crate) struct Wakeups(Mutex<Option<Vec<Wakeup>>>);

type Wakeup = Box<dyn FnOnce() + Send>;

impl Wakeups {
    const fn held_back() -> Self {
        Self(Mutex::new(Some(Vec::new())))
    }

    /// Sends `result` to `caller`, now or at most [`SHORT_WORK_MAX`] later.
    pub(crate) fn send<T: Send + 'static>(&self, caller: oneshot::Sender<T>, result: T) {
        let wake = move || drop(caller.send(result));
        if let Some(held) = &mut *lock(&self.0) {
            held.push(Box::new(wake));
            return;
        }
        wake();
    }

    /// Sends the results so far, and stops holding any back.
    fn release(&self) {
        let held = lock(&self.0).take();
        for wake in held.unwrap_or_default() {
            wake();
        }
    }
}

/// The short work of a node's groups. Each group has at most one batch of entries to apply and one
/// turn of reads here.
#[derive(Default)]
pub(crate) struct ShortWork(Mutex<Jobs>);

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    /// Whether a task makes sure that the waiting jobs are run.
    is_served: bool,
}

impl ShortWork {
    /// Runs `work`, which must not panic. The work continues even if the future is dropped. A
    /// runtime with a single thread runs it directly.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Wakeups) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let runtime = Handle::current();
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return work(&Wakeups::default());
        }
        let (done, result) = oneshot::channel();
        let job = move |wakeups: &Wakeups| wakeups.send(done, work(wakeups));
        self.push(&runtime, Box::new(job));
        result.await.map_err(io::Error::other)?
    }

    fn push(self: &Arc<Self>, runtime: &Handle, job: Job) {
        let mut jobs = lock(&self.0);
        debug_assert!(
            jobs.is_served || jobs.waiting.is_empty(),
            "waiting jobs have a server"
        );
        jobs.waiting.push_back(job);
        batch::note_work();
        if !jobs.is_served {
            jobs.is_served = true;
            drop(jobs);
            let server = Server {
                work: Some(Arc::clone(self)),
            };
            detach(runtime, server.run());
        }
    }

    fn drain(&self, wakeups: &Wakeups) {
        loop {
            let mut jobs = lock(&self.0);
            let Some(job) = jobs.waiting.pop_front() else {
                jobs.is_served = false;
                return;
            };
            drop(jobs);
            job(wakeups);
        }
    }
}

/// The task that makes sure that the waiting jobs are run.
struct Server {
    /// The jobs to serve, or `None` once the task has ended normally.
    work: Option<Arc<ShortWork>>,
}

impl Server {
    /// Adds threads until one of them finds no job left.
    async fn run(mut self) {
        batch::collect().await;
        let Some(work) = self.work.clone() else {
            return;
        };
        let wakeups = Arc::new(Wakeups::held_back());
        let drain = {
            let wakeups = Arc::clone(&wakeups);
            move || work.drain(&wakeups)
        };

        let drained = spawn_blocking(drain.clone());
        let mut is_done = matches!(timeout(SHORT_WORK_MAX, drained).await, Ok(Ok(())));
        wakeups.release();

        while !is_done {
            // Unlike `spawn_blocking`, this works even if the application has used up the pool.
            let drain = drain.clone();
            let drained = tokio::spawn(async move { shield(drain) });
            match timeout(SHORT_WORK_MAX, drained).await {
                Ok(Ok(())) => is_done = true,
                // The task was cancelled or has panicked, so dropping `self` must release the jobs.
                Ok(Err(_)) => return,
                Err(_elapsed) => {}
            }
        }
        self.work = None;
    }
}

impl Drop for Server {
    /// Drops the jobs and the locks that they hold, if the runtime has shut down.
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            // The jobs are dropped only after the mutex has been unlocked.
            let jobs = mem::take(&mut *lock(&work.0));
            drop(jobs);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::future::{join, join_all};
    use tokio::runtime::Builder;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    /// Each slow job ends only after the job behind it has run.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn slow_jobs_do_not_hold_up_the_ones_behind_them() {
        let work = Arc::<ShortWork>::default();
        let (releases, blocked): (Vec<_>, Vec<_>) = (0..8).map(|_| mpsc::channel::<()>()).unzip();
        let slow = blocked.into_iter().map(|released| {
            work.run(move |_| released.recv_timeout(LIMIT).map_err(io::Error::other))
        });
        let release = move |_: &Wakeups| {
            releases
                .iter()
                .try_for_each(|sender| sender.send(()).map_err(io::Error::other))
        };
        let (slow, fast) = join(join_all(slow), work.run(release)).await;
        assert!(slow.iter().all(Result::is_ok) && fast.is_ok());
    }

    #[test]
    fn job_runs_while_the_application_occupies_the_whole_pool() {
        let mut runtime = Builder::new_multi_thread();
        runtime.worker_threads(1).max_blocking_threads(1);
        let runtime = runtime.enable_time().build().unwrap();
        let (release, released) = mpsc::channel::<()>();
        let occupying = runtime.spawn_blocking(move || released.recv_timeout(LIMIT));
        let work = Arc::<ShortWork>::default();
        let job = work.run(move |_| release.send(()).map_err(io::Error::other));
        runtime.block_on(job).unwrap();
        runtime.block_on(occupying).unwrap().unwrap();
    }
}
