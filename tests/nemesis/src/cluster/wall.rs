//! The system clocks from which nodes derive the time of their commands.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use quicraft_tests::lock;
use tokio::time::Instant;

/// The true time at which every run starts, in 2030.
const START: Duration = Duration::from_secs(1_900_000_000);

/// The true time, which follows the virtual clock, and each node's error. Clones share the errors.
#[derive(Debug, Clone)]
pub struct WallClocks {
    started: Instant,
    errors: Arc<Mutex<Errors>>,
}

/// The errors of the clocks, in milliseconds.
#[derive(Debug, Default)]
struct Errors {
    /// The error that all clocks have in common.
    common: i64,
    of_nodes: BTreeMap<u64, i64>,
    /// Whether the correct clocks have ever differed from each other.
    has_skew: bool,
    /// How often the clock of a node has changed.
    changes: u32,
}

impl WallClocks {
    /// The largest error in milliseconds of a clock that counts as correct.
    pub const SKEW_MAX_MS: i64 = 200;

    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            errors: Arc::default(),
        }
    }

    /// Returns the true time.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + START + self.started.elapsed()
    }

    /// Returns the latest time that a correct clock may show.
    pub fn latest(&self) -> SystemTime {
        self.with_error(Self::SKEW_MAX_MS * i64::from(lock(&self.errors).has_skew))
    }

    /// Returns how far changes to single clocks may have moved the time of the majority. Each can
    /// move it from the earliest correct clock to the latest one.
    pub fn wander(&self) -> Duration {
        let errors = lock(&self.errors);
        let spread = Duration::from_millis(2 * Self::SKEW_MAX_MS.unsigned_abs());
        spread * errors.changes * u32::from(errors.has_skew)
    }

    /// Makes a node's clock jump, so that it is `error_ms` milliseconds ahead of the others.
    pub fn set(&self, node: u64, error_ms: i64) {
        let mut errors = lock(&self.errors);
        let previous = errors.of_nodes.insert(node, error_ms).unwrap_or(0);
        errors.changes += u32::from(previous != error_ms);
        errors.has_skew |= error_ms != 0 && error_ms.abs() <= Self::SKEW_MAX_MS;
    }

    /// Sets all clocks back by the same amount.
    pub fn set_back(&self, milliseconds: u32) {
        lock(&self.errors).common -= i64::from(milliseconds);
    }

    /// Undoes [`set_back`](Self::set_back).
    pub fn set_right(&self) {
        lock(&self.errors).common = 0;
    }

    pub(super) fn of(&self, node: u64) -> SystemTime {
        let errors = lock(&self.errors);
        self.with_error(errors.common + errors.of_nodes.get(&node).copied().unwrap_or(0))
    }

    fn with_error(&self, error_ms: i64) -> SystemTime {
        let error = Duration::from_millis(error_ms.unsigned_abs());
        match error_ms < 0 {
            true => self.now() - error,
            false => self.now() + error,
        }
    }
}
