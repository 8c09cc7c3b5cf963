//! Shows a manager's internal state to this repository's tests. It is not part of the public API.
//!
//! Tests that run a manager are in `tests/tests/manager`. As unit tests, they would compile most of
//! this crate, and openraft, a second time.

use std::sync::{Arc, Weak};

use super::{RaftManager, Shared};
use crate::{GroupName, Meta};

/// Inspects a manager without keeping it alive.
#[derive(Debug)]
pub struct Inspector(Weak<Shared>);

/// The internal state of a manager at one moment.
#[derive(Debug)]
#[non_exhaustive]
pub struct Internals {
    /// Whether all of the watcher's tasks are running.
    pub is_watched: bool,
    /// The number of running groups.
    pub groups: usize,
    /// The number of resting groups.
    pub resting: usize,
    /// The number of resting groups that this node leads.
    pub resting_led: usize,
    /// The groups that the watcher polls.
    pub active: Vec<GroupName>,
}

impl Inspector {
    /// Creates an inspector for `manager`.
    pub fn new(manager: &RaftManager) -> Self {
        Self(Arc::downgrade(&manager.shared))
    }

    /// Returns the handle to this node's cluster state, through which a test can falsify that state.
    pub fn meta(&self) -> Option<Meta> {
        let shared = self.0.upgrade()?;
        Some(shared.directory.cluster()?.meta.clone())
    }

    /// Returns the manager's current state, or `None` if the manager no longer exists.
    pub fn internals(&self) -> Option<Internals> {
        let shared = self.0.upgrade()?;
        let local = &shared.directory.local;
        let counts = local.table.counts();
        let active = local.table.active();
        Some(Internals {
            is_watched: local.watcher.runs(),
            groups: counts.all,
            resting: counts.resting,
            resting_led: counts.resting_led,
            active: active.iter().map(|group| group.name().clone()).collect(),
        })
    }

    /// Makes the health report assume that the process may use `bytes` bytes of memory.
    pub fn set_memory_limit(&self, bytes: u64) {
        if let Some(shared) = self.0.upgrade() {
            shared.monitor.set_memory_limit(bytes);
        }
    }
}
