//! Runs the reads of one state on threads other than the runtime's workers, because any read may be
//! slow.
//!
//! The reads wait in a [queue](queue), and a caller holds only the receiver of its result. While the
//! queue has reads, a task takes the state's lock and starts threads, which take *turns* of about 2 ms.
//!
//! Ordinary reads need only one turn on the thread for [short work](crate::short_work), which a
//! state may always use. Reads that are left after that get extra threads from the node's budget.
//! All states share that budget, so an extra thread returns its permit after each turn.

mod queue;
mod starts;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quicraft_transport::internal::task::{detach, spawn_blocking};
use quicraft_transport::internal::{batch, lock};
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, RwLock, Semaphore, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::queue::{Next, Queue};
use self::starts::{COMPUTING_TIME_MAX, STARTING_MAX, Starts, runnable_threads, thread_cpu_time};
use crate::StorageError;
use crate::limits::SHORT_WORK_MAX;
use crate::runner::Runner;
use crate::short_work::Wakeups;

/// How long the dispatcher may keep starting threads under one read lock. It then releases the
/// lock, so that waiting commands can be applied.
const LOCK_TIME_MAX: Duration = Duration::from_millis(50);

/// The interval at which the reads that are late or abandoned are removed from the queue.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);

/// The reason why a read on another thread has no result.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "only Quicraft's crates use it")]
pub enum ReadError {
    /// The read has not run, because it would have missed its deadline.
    #[error("the read would have been late, and {waiting} more were waiting")]
    Overloaded {
        /// The number of other reads in the queue.
        waiting: usize,
    },
    /// The read has panicked with this payload.
    #[error("the read has panicked")]
    Panicked(Box<dyn Any + Send>),
    /// The state machine has failed.
    #[error(transparent)]
    Failed(#[from] StorageError),
    /// The runtime of the state machine has shut down.
    #[error("the runtime has shut down")]
    Stopped,
}

/// A function that reads a state of the type `S`, and the channel to its caller.
trait Read<S>: Send {
    fn run(self: Box<Self>, state: &S, wakeups: &Wakeups);
    fn refuse(self: Box<Self>, error: ReadError);
    fn is_abandoned(&self) -> bool;
}

struct Call<F, T> {
    read: F,
    caller: oneshot::Sender<Result<T, ReadError>>,
}

impl<S, F: FnOnce(&S) -> T + Send, T: Send + 'static> Read<S> for Call<F, T> {
    fn run(self: Box<Self>, state: &S, wakeups: &Wakeups) {
        let Self { read, caller } = *self;
        let result = catch_unwind(AssertUnwindSafe(|| read(state)));
        wakeups.send(caller, result.map_err(ReadError::Panicked));
    }

    fn refuse(self: Box<Self>, error: ReadError) {
        drop(self.caller.send(Err(error)));
    }

    fn is_abandoned(&self) -> bool {
        self.caller.is_closed()
    }
}

/// The reads of one state.
pub(super) struct Reads<S> {
    state: Arc<RwLock<S>>,
    runner: Runner,
    runtime: Handle,
    backlog: Mutex<Backlog<S>>,
    /// Has one permit, which is held during a turn on the thread for short work.
    short_turn: Arc<Semaphore>,
    /// Has [`STARTING_MAX`] permits. An extra thread holds one or all of them until it has started.
    starting: Arc<Semaphore>,
    /// The node's budget of extra threads.
    budget: Arc<Semaphore>,
}

struct Backlog<S> {
    queue: Queue<Box<dyn Read<S>>>,
    /// Whether there is a [`Dispatcher`].
    is_served: bool,
    starts: Starts,
}

/// The permission to run reads on a thread.
enum Thread {
    Short(OwnedSemaphorePermit),
    Extra {
        starting: OwnedSemaphorePermit,
        budget: OwnedSemaphorePermit,
    },
}

type Guard<S> = OwnedRwLockReadGuard<S>;

impl<S: Send + Sync + 'static> Reads<S> {
    pub(super) fn new(state: Arc<RwLock<S>>, runner: Runner, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            state,
            budget: runner.read_threads(),
            runner,
            runtime,
            backlog: Mutex::new(Backlog {
                queue: Queue::new(),
                is_served: false,
                starts: Starts::default(),
            }),
            short_turn: Arc::new(Semaphore::new(1)),
            starting: Arc::new(Semaphore::new(STARTING_MAX as usize)),
        })
    }

    /// Queues `read`, and waits for its result.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        deadline: Option<Instant>,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let (caller, result) = oneshot::channel();
        self.push(Box::new(Call { read, caller }), deadline);
        result.await.unwrap_or(Err(ReadError::Stopped))
    }

    fn push(self: &Arc<Self>, read: Box<dyn Read<S>>, deadline: Option<Instant>) {
        let mut backlog = lock(&self.backlog);
        debug_assert!(
            backlog.is_served || backlog.queue.len() == 0,
            "waiting reads have a dispatcher"
        );
        backlog.queue.push(read, deadline, Instant::now());
        batch::note_work();
        if !backlog.is_served {
            backlog.is_served = true;
            drop(backlog);
            let dispatcher = Dispatcher {
                reads: Some(Arc::clone(self)),
            };
            detach(&self.runtime, dispatcher.run());
        }
    }

    /// Starts threads until the queue is empty.
    async fn dispatch(self: &Arc<Self>) {
        while self.keep_serving() {
            let are_slow = lock(&self.backlog).queue.mean_duration() > SHORT_WORK_MAX;
            let thread = self.next_thread(are_slow).await;
            let guard = Arc::new(Arc::clone(&self.state).read_owned().await);

            let arrived = lock(&self.backlog).queue.arrived();
            let is_waiting = || lock(&self.backlog).queue.departed() < arrived;
            if !is_waiting() {
                continue;
            }
            self.start(thread, &guard).await;

            // Run the reads that are already queued under this one read lock. If each read took the
            // lock again, it would have to wait for another command to be applied.
            let start_more = async {
                while is_waiting() {
                    let prefers_extra = true;
                    let thread = self.next_thread(prefers_extra).await;
                    if is_waiting() {
                        self.start(thread, &guard).await;
                    }
                }
            };
            drop(timeout(LOCK_TIME_MAX, start_more).await);
        }
    }

    /// Returns whether any read is waiting. Otherwise the next read starts a new dispatcher.
    fn keep_serving(&self) -> bool {
        let mut backlog = lock(&self.backlog);
        backlog.is_served = backlog.queue.len() > 0;
        backlog.is_served
    }

    /// Waits for either kind of thread. If both are available, `prefers_extra` selects one.
    async fn next_thread(&self, prefers_extra: bool) -> Thread {
        let short = async { Thread::Short(acquire(&self.short_turn, 1).await) };
        // Slow reads prefer an extra thread. On the thread for short work, they would delay other
        // groups until another thread has taken over.
        if prefers_extra {
            tokio::select! {
                biased;
                thread = self.extra_thread() => thread,
                thread = short => thread,
            }
        } else {
            tokio::select! {
                biased;
                thread = short => thread,
                thread = self.extra_thread() => thread,
            }
        }
    }

    async fn extra_thread(&self) -> Thread {
        let starting = acquire(&self.starting, self.permits_to_start()).await;
        let pause = lock(&self.backlog).starts.pause(Instant::now());
        if let Some(until) = pause {
            sleep_until(until).await;
        }
        let budget = acquire(&self.budget, 1).await;
        Thread::Extra { starting, budget }
    }

    /// Returns 1 if another thread may start alongside those that are starting, or else all permits.
    fn permits_to_start(&self) -> u32 {
        let starting = STARTING_MAX as usize - self.starting.available_permits();
        let backlog = lock(&self.backlog);
        if backlog.starts.are_reads_waiting() && starting < backlog.queue.len() {
            1
        } else {
            STARTING_MAX
        }
    }

    async fn start(self: &Arc<Self>, thread: Thread, guard: &Arc<Guard<S>>) {
        match thread {
            Thread::Short(permit) => self.run_short_turn(permit, Arc::clone(guard)).await,
            Thread::Extra { starting, budget } => {
                let reads = Arc::clone(self);
                // Pass only a weak reference to the read lock. If the application has used up the
                // blocking pool, a thread that cannot start must not keep commands waiting.
                let guard = Arc::downgrade(guard);
                let requested = Instant::now();
                drop(spawn_blocking(move || {
                    let now = Instant::now();
                    let delay = now - requested;
                    lock(&reads.backlog)
                        .starts
                        .record_start(delay, runnable_threads, now);
                    drop(starting);
                    reads.run_turns(&guard, budget);
                }));
            }
        }
    }

    /// Runs a turn on the thread for short work. Returns once the turn has ended or a read is slow.
    async fn run_short_turn(self: &Arc<Self>, permit: OwnedSemaphorePermit, guard: Arc<Guard<S>>) {
        let reads = Arc::clone(self);
        let departed = lock(&self.backlog).queue.departed();
        let mut turn = pin!(self.runner.run_short(move |wakeups| {
            reads.run_turn(&guard, wakeups);
            drop(permit);
            Ok(())
        }));

        while timeout(SHORT_WORK_MAX, &mut turn).await.is_err() {
            // If no read has started yet, the CPUs are busy, and another thread would not help.
            let has_started = lock(&self.backlog).queue.departed() != departed;
            if has_started {
                return;
            }
        }
    }

    /// Runs turns on an extra thread, until no read is left, or something else needs the lock or the
    /// thread.
    fn run_turns(&self, first_guard: &Weak<Guard<S>>, mut budget: OwnedSemaphorePermit) {
        let started = Instant::now();
        let try_lock = || Arc::clone(&self.state).try_read_owned().map(Arc::new).ok();
        let mut next_guard = first_guard.upgrade().or_else(try_lock);
        while let Some(guard) = next_guard {
            let cpu_time_before = thread_cpu_time();
            let took = self.run_turn(&guard, &Wakeups::default());
            // A turn ends early only if no read is left.
            if took < SHORT_WORK_MAX {
                return;
            }
            let cpu_time = match (cpu_time_before, thread_cpu_time()) {
                (Some(before), Some(after)) => Some(after.saturating_sub(before)),
                _ => None,
            };

            let mut backlog = lock(&self.backlog);
            backlog.starts.record_slow_turn(cpu_time);
            let may_stay =
                backlog.starts.are_reads_waiting() || started.elapsed() < COMPUTING_TIME_MAX;
            if !may_stay || backlog.queue.len() == 0 {
                return;
            }
            drop(backlog);

            // Release the lock and the permit, and try to take them again. Both are fair, so this
            // fails if others are waiting, and the thread then ends.
            drop(guard);
            drop(budget);
            let Ok(renewed) = Arc::clone(&self.budget).try_acquire_owned() else {
                return;
            };
            budget = renewed;
            next_guard = try_lock();
        }
    }

    /// Runs reads for up to [`SHORT_WORK_MAX`], but at least one, or until none is left. Returns the
    /// time that took.
    fn run_turn(&self, state: &S, wakeups: &Wakeups) -> Duration {
        let began = Instant::now();
        let mut now = began;
        let mut count = 0;
        loop {
            let mut backlog = lock(&self.backlog);
            let is_over = now - began >= SHORT_WORK_MAX;
            let next = if is_over {
                None
            } else {
                backlog.queue.pop(now)
            };
            let waiting = backlog.queue.len();
            let Some(next) = next else {
                backlog.queue.record_turn(count, now - began);
                return now - began;
            };
            drop(backlog);

            match next {
                Next::Run(read) if read.is_abandoned() => {}
                Next::Run(read) => {
                    read.run(state, wakeups);
                    count += 1;
                }
                Next::Refuse(read) => read.refuse(ReadError::Overloaded { waiting }),
            }
            now = Instant::now();
        }
    }

    /// Refuses the queued reads that become late while no thread is serving the queue. Never
    /// completes.
    #[expect(clippy::infinite_loop, reason = "the dispatcher drops the future")]
    async fn sweep(&self) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let mut backlog = lock(&self.backlog);
            let late = backlog
                .queue
                .sweep(Instant::now(), |read| read.is_abandoned());
            let waiting = backlog.queue.len();
            drop(backlog);
            for read in late {
                read.refuse(ReadError::Overloaded { waiting });
            }
        }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    match Arc::clone(semaphore).acquire_many_owned(permits).await {
        Ok(permit) => permit,
        // The semaphores are never closed.
        Err(_) => future::pending().await,
    }
}

/// The task that makes sure that the waiting reads are run.
struct Dispatcher<S> {
    /// The reads to serve, or `None` once the task has ended normally.
    reads: Option<Arc<Reads<S>>>,
}

impl<S: Send + Sync + 'static> Dispatcher<S> {
    async fn run(mut self) {
        if let Some(reads) = &self.reads {
            tokio::select! {
                biased;
                () = reads.dispatch() => {}
                () = reads.sweep() => {}
            }
        }
        self.reads = None;
    }
}

impl<S> Drop for Dispatcher<S> {
    /// Drops the queued reads if the runtime has shut down, so that their callers stop waiting.
    fn drop(&mut self) {
        if let Some(reads) = &self.reads {
            let mut backlog = lock(&reads.backlog);
            backlog.is_served = false;
            // Every read counts as abandoned, so this empties the queue.
            let abandoned = backlog.queue.sweep(Instant::now(), |_| true);
            drop(backlog);
            drop(abandoned);
        }
    }
}
