//! An ordered trace of events and datagrams, and its hash. Two runs with the same hash behaved
//! identically.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use quicraft_tests::lock;
use tokio::time::Instant;

/// The events of a run. Clones share the same trace.
#[derive(Debug, Clone)]
pub(crate) struct Trace {
    begin: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    hasher: DefaultHasher,
    lines: Option<Vec<String>>,
}

impl State {
    fn push_line(&mut self, micros: u128, what: impl fmt::Display) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{micros:>10} {what}"));
        }
    }
}

/// A datagram that a node has sent. Its contents are left out, because some hold the wall clock.
#[derive(Hash)]
pub(crate) struct Datagram {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) bytes: usize,
}

impl fmt::Display for Datagram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "datagram {} > {}: {}", self.from, self.to, self.bytes)
    }
}

impl Trace {
    /// Creates a trace that starts now. Unless `keeps_lines` is set, it keeps only the hash.
    pub(crate) fn new(keeps_lines: bool) -> Self {
        let state = State {
            hasher: DefaultHasher::new(),
            lines: keeps_lines.then(Vec::new),
        };
        Self {
            begin: Instant::now(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Records an event at the current time.
    pub(crate) fn record(&self, what: impl fmt::Display) {
        self.add(&what.to_string());
    }

    /// Records an event at the current time, and formats it only if the lines are kept.
    pub(crate) fn add(&self, what: &(impl Hash + fmt::Display)) {
        let at = self.begin.elapsed().as_micros();
        let mut state = lock(&self.state);
        (at, what).hash(&mut state.hasher);
        state.push_line(at, what);
    }

    /// Adds a line that does not count towards the hash, so it may differ between identical runs.
    pub(crate) fn annotate(&self, what: impl fmt::Display) {
        let at = self.begin.elapsed().as_micros();
        lock(&self.state).push_line(at, what);
    }

    /// Returns the hash of all events in order, and the lines, each prefixed with its time in
    /// microseconds.
    pub(crate) fn finish(&self) -> (u64, Vec<String>) {
        let mut state = lock(&self.state);
        let lines = state.lines.take().unwrap_or_default();
        (state.hasher.finish(), lines)
    }
}
