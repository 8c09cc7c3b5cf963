//! An ordered trace of events and its hash. Two runs with the same hash behaved identically.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// The events of a run. Clones share the same trace.
#[derive(Debug, Clone)]
pub(crate) struct Trace {
    begin: Instant,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Trace {
    /// Creates a trace that starts now.
    pub(crate) fn new() -> Self {
        Self {
            begin: Instant::now(),
            lines: Arc::default(),
        }
    }

    /// Records an event at the current time.
    pub(crate) fn record(&self, what: impl std::fmt::Display) {
        let at = self.begin.elapsed().as_micros();
        self.lines().push(format!("{at:>10} {what}"));
    }

    /// Returns the events in order, each prefixed with its time in microseconds.
    pub(crate) fn events(&self) -> Vec<String> {
        self.lines().clone()
    }

    /// Hashes all events. The order of events within one microsecond is ignored, because tokio
    /// polls tasks that are ready at the same time in an unspecified order.
    pub(crate) fn hash(&self) -> u64 {
        let mut lines = self.events();
        lines.sort_unstable();
        let mut hasher = DefaultHasher::new();
        lines.hash(&mut hasher);
        hasher.finish()
    }

    fn lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Trace {
    fn default() -> Self {
        Self::new()
    }
}
