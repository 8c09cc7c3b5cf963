//! Quicraft's test harness.
//!
//! - [`switch`]: an in-memory UDP network on which real quinn and TLS run. A test sets the delay,
//!   loss, bandwidth and partitions, and a seed makes the run reproducible. With tokio's clock
//!   paused, a simulated minute takes milliseconds.
//! - [`half_open`]: clients that start a handshake and go silent, for flood tests.
//! - [`raft`]: complete in-memory openraft nodes on any network.
//! - [`cluster`]: the simulated cluster, on which every scenario and the nemesis run.
//! - [`sim`]: an application for that cluster that uses the bare transport.
//! - [`raft09`]: openraft 0.9 groups on the nodes of that application.
//! - [`managed`]: an application for that cluster that uses the manager.
//! - [`metrics`]: a recorder for the metrics of all nodes.
//! - [`directory`]: copies of the directory of a node that crashed while writing.
//! - [`fuzz`]: fuzz targets for the code that parses bytes from peers.
//!
//! A harness function panics if it cannot do its job, which fails the test that called it.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use quicraft_switch as switch;

#[cfg(feature = "managed")]
pub mod cluster;
pub mod directory;
pub mod fuzz;
pub mod half_open;
#[cfg(feature = "managed")]
pub mod managed;
#[cfg(feature = "managed")]
pub mod metrics;
pub mod raft;
#[cfg(feature = "openraft-09")]
pub mod raft09;
#[cfg(feature = "scenarios")]
pub mod sim;

/// Locks `shared`, even if a failed test has poisoned it.
pub fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
