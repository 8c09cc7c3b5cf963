//! Notices when one of a node's background tasks panics.
//!
//! A task that has died leaves part of the node's work undone, and may have left its shared state
//! half changed. The task is therefore not started again. Instead, the node reports the failure, so
//! that the whole node can be restarted.

use std::any::{Any, type_name};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::Redacted;

/// The number of characters of a panic's message that are kept.
const MESSAGE_CHARS_MAX: usize = 200;

thread_local! {
    static HAS_DRILLS: Cell<bool> = const { Cell::new(false) };
}

/// A background task that has panicked. `Display` leaves out the panic's message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskFailure {
    /// The path of the function that the task ran.
    pub task: String,
    /// The start of the panic's message, which may quote the application's data.
    pub message: String,
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = format!("{} panicked", self.task);
        fmt::Display::fmt(&Redacted::new(summary, &self.message), f)
    }
}

/// The owner of a node's background tasks. May be cloned to obtain another handle to the same owner.
#[derive(Clone, Debug)]
pub struct TaskOwner(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    runtime: Handle,
    /// The first failure. Later ones are usually its consequences.
    failure: OnceLock<TaskFailure>,
    /// One trigger for each running task, with which a test can make that task panic. This is
    /// `None` unless `enable_drills` has been called.
    drills: Option<Mutex<Vec<Drill>>>,
}

#[derive(Debug)]
struct Drill {
    type_name: &'static str,
    trigger: oneshot::Sender<()>,
}

impl TaskOwner {
    /// Creates an owner whose tasks run on `runtime`.
    pub fn new(runtime: Handle) -> Self {
        Self(Arc::new(Shared {
            runtime,
            failure: OnceLock::new(),
            drills: if HAS_DRILLS.get() {
                Some(Mutex::default())
            } else {
                None
            },
        }))
    }

    /// Runs `task` in the background on the node's runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_owned(self.own(task));
    }

    fn spawn_owned(&self, task: OwnedTask) {
        drop(self.0.runtime.spawn(task));
    }

    /// Wraps `task` for a caller that spawns it in its own way. The task is named after its type, so pass
    /// an `async` function or block rather than a boxed future.
    pub fn own<F: Future<Output = ()> + Send + 'static>(&self, task: F) -> OwnedTask {
        self.own_boxed(type_name::<F>(), Box::pin(task))
    }

    pub(crate) fn own_boxed(
        &self,
        type_name: &'static str,
        mut task: BoxFuture<'static, ()>,
    ) -> OwnedTask {
        if let Some(mut drills) = self.drills() {
            let (trigger, triggered) = oneshot::channel();
            drills.push(Drill { type_name, trigger });
            task = until_triggered(task, triggered).boxed();
        }
        OwnedTask {
            task,
            type_name,
            owner: self.clone(),
        }
    }

    pub(crate) fn failure(&self) -> Option<&TaskFailure> {
        self.0.failure.get()
    }

    /// Lets tests use [`running`](Self::running) and [`panic_in`](Self::panic_in) with the transports that
    /// this thread starts from now on.
    pub fn enable_drills() {
        HAS_DRILLS.set(true);
    }

    /// Returns the names of the running tasks, if drills are enabled.
    pub fn running(&self) -> BTreeSet<String> {
        let Some(drills) = self.drills() else {
            return BTreeSet::new();
        };
        drills
            .iter()
            .map(|drill| name_of(drill.type_name))
            .collect()
    }

    /// Makes a task with this name panic, if drills are enabled. Returns `false` if there is no such task.
    pub fn panic_in(&self, name: &str) -> bool {
        let Some(mut drills) = self.drills() else {
            return false;
        };
        for drill in drills.extract_if(.., |drill| name_of(drill.type_name) == name) {
            let was_running = drill.trigger.send(()).is_ok();
            if was_running {
                return true;
            }
        }
        false
    }

    /// Returns the drills of the tasks that have not ended.
    fn drills(&self) -> Option<std::sync::MutexGuard<'_, Vec<Drill>>> {
        let drills = self.0.drills.as_ref()?;
        let mut drills = crate::lock::lock(drills);
        drills.retain(|drill| !drill.trigger.is_closed());
        Some(drills)
    }
}

async fn until_triggered(task: BoxFuture<'static, ()>, triggered: oneshot::Receiver<()>) {
    tokio::select! {
        biased;
        Ok(()) = triggered => panic!("a test has asked for this panic"),
        () = task => {}
    }
}

/// A task whose panic is reported to its [`TaskOwner`]. The future then completes.
#[must_use = "the task does nothing until it is spawned"]
pub struct OwnedTask {
    task: BoxFuture<'static, ()>,
    type_name: &'static str,
    owner: TaskOwner,
}

impl fmt::Debug for OwnedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OwnedTask").field(&self.type_name).finish()
    }
}

impl Future for OwnedTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let polled = catch_unwind(AssertUnwindSafe(|| self.task.as_mut().poll(context)));
        polled.unwrap_or_else(|panic| {
            let message = message_of(&*panic).unwrap_or_default();
            // Nothing is logged here, because the logger may be what has panicked.
            self.owner.0.failure.get_or_init(|| TaskFailure {
                task: name_of(self.type_name),
                message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            });
            Poll::Ready(())
        })
    }
}

/// Shortens the name of a future's type to the path of its function.
fn name_of(type_name: &str) -> String {
    let mut without_generics = String::new();
    let mut depth = 0_usize;
    for letter in type_name.chars() {
        match letter {
            '<' => depth += 1,
            '>' if depth > 0 => depth -= 1,
            _ if depth == 0 => without_generics.push(letter),
            _ => {}
        }
    }

    let segments: Vec<_> = without_generics
        .split("::")
        .filter(|segment| !segment.is_empty() && !segment.starts_with('{'))
        .collect();
    segments.join("::")
}

/// Returns the message of a panic, unless its payload is not a string.
pub fn message_of(panic: &(dyn Any + Send)) -> Option<&str> {
    match panic.downcast_ref::<&str>() {
        Some(literal) => Some(literal),
        None => panic.downcast_ref::<String>().map(String::as_str),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn fail<T: fmt::Display>(value: T) {
        tokio::task::yield_now().await;
        panic!("{value} is wrong");
    }

    #[tokio::test]
    async fn first_panic_is_reported_with_the_name_of_its_task() {
        let owner = TaskOwner::new(Handle::current());
        owner.own(async {}).await;
        assert_eq!(owner.failure(), None);
        owner.own(fail(1)).await;
        owner.own(fail(2)).await;
        let failure = owner.failure().unwrap();
        assert_eq!(
            format!("{failure:#}"),
            "quicraft_transport::task_owner::tests::fail panicked: 1 is wrong"
        );
        assert!(!failure.to_string().contains("is wrong"), "{failure}");
    }
}
