//! Runs blocking work and application code, and turns panics into errors.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use quicraft_transport::internal::task::message_of;
use quicraft_transport::{GroupId, Redacted};
use tokio::sync::Semaphore;

use crate::limits::READ_THREADS_MAX;
use crate::short_work::{ShortWork, Wakeups};

/// The place where blocking work runs.
#[derive(Clone)]
pub(crate) enum Runner {
    /// tokio's blocking thread pool.
    BlockingPool(Arc<Threads>),
    /// The caller's task, after the delay that a simulator chooses.
    Simulated(Arc<dyn Fn(SimulatedWork) -> BoxFuture<'static, ()> + Send + Sync>),
}

/// The threads that the groups of a node share.
pub(crate) struct Threads {
    short: Arc<ShortWork>,
    /// Has one permit for each thread that slow reads may occupy.
    reads: Arc<Semaphore>,
}

impl Default for Threads {
    fn default() -> Self {
        Self {
            short: Arc::default(),
            reads: Arc::new(Semaphore::new(READ_THREADS_MAX)),
        }
    }
}

/// The work that a simulator may delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "only the simulator uses it")]
pub enum SimulatedWork {
    /// A change to a file, followed by a sync.
    Sync,
    /// Applying a batch of a group's entries.
    Apply(GroupId),
    /// Saving or loading a group's state.
    Copy(GroupId),
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BlockingPool(_) => "BlockingPool",
            Self::Simulated(_) => "Simulated",
        })
    }
}

impl Runner {
    /// Runs `work`, which continues even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::BlockingPool(_) => {
                quicraft_transport::internal::task::spawn_blocking(|| catch_panic(work)).await?
            }
            Self::Simulated(delay) => {
                delay(SimulatedWork::Sync).await;
                catch_panic(work)
            }
        }
    }

    /// Works like [`Runner::run_unsynced`], but for `work` that is expected to take only
    /// microseconds.
    pub(crate) async fn run_short<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Wakeups) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let work = |wakeups: &Wakeups| catch_panic(|| work(wakeups));
        match self {
            Self::BlockingPool(threads) => threads.short.run(work).await,
            Self::Simulated(_) => work(&Wakeups::default()),
        }
    }

    /// Returns the permits for the threads of slow reads. A simulation has no such threads.
    pub(crate) fn read_threads(&self) -> Arc<Semaphore> {
        match self {
            Self::BlockingPool(threads) => Arc::clone(&threads.reads),
            Self::Simulated(_) => Arc::new(Semaphore::new(0)),
        }
    }

    /// Waits for as long as a simulator wants `work` to take.
    pub(crate) async fn simulate(&self, work: SimulatedWork) {
        if let Self::Simulated(delay) = self {
            delay(work).await;
        }
    }

    /// Runs `work` like [`Runner::run`]. The work does not sync any file, so a simulator adds no
    /// delay.
    pub(crate) async fn run_unsynced<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::BlockingPool(_) => self.run(work).await,
            Self::Simulated(_) => catch_panic(work),
        }
    }
}

/// Calls `work`, and returns a panic as an error. The caller must not use any state that `work` may
/// have left half changed.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = message_of(&*panic).unwrap_or("no message");
        Err(io::Error::other(Redacted::new("it panicked", message)))
    })
}
