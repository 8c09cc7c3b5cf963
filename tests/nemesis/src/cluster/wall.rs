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
    errors_ms: Arc<Mutex<BTreeMap<u64, i64>>>,
}

impl WallClocks {
    /// The largest error in milliseconds of a clock that counts as correct.
    pub const SKEW_MAX_MS: i64 = 200;

    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            errors_ms: Arc::default(),
        }
    }

    /// Returns the true time.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + START + self.started.elapsed()
    }

    /// Returns the latest time that a correct clock may show.
    pub fn latest(&self) -> SystemTime {
        self.with_error(Self::SKEW_MAX_MS)
    }

    /// Makes a node's clock jump, so that it is `error_ms` milliseconds ahead of the true time.
    pub fn set(&self, node: u64, error_ms: i64) {
        lock(&self.errors_ms).insert(node, error_ms);
    }

    pub(super) fn of(&self, node: u64) -> SystemTime {
        self.with_error(lock(&self.errors_ms).get(&node).copied().unwrap_or(0))
    }

    fn with_error(&self, error_ms: i64) -> SystemTime {
        let error = Duration::from_millis(error_ms.unsigned_abs());
        match error_ms < 0 {
            true => self.now() - error,
            false => self.now() + error,
        }
    }
}
