//! Quicraft's test harness.
//!
//! - [`switch`]: an in-memory UDP network on which real quinn and TLS run. A test sets the delay,
//!   loss, bandwidth and partitions, and a seed makes the run reproducible. With tokio's clock
//!   paused, a simulated minute takes milliseconds.
//! - [`bare_quinn`]: plain quinn endpoints on the switch, which test the switch itself and give an
//!   upper bound for the transport's performance.
//! - [`half_open`]: clients that start a handshake and go silent, for flood tests.
//! - [`raft`]: complete in-memory openraft nodes on any network, including a channel-based one that
//!   serves as a baseline.
//! - [`sim`]: clusters of such nodes on the switch, using the real transport.
//! - [`raft09`]: openraft 0.9 groups on the nodes of such a cluster.
//! - [`cluster`]: clusters in which each node runs a manager and any application.
//! - [`managed`]: such clusters with a simple application, for the manager's tests.
//! - [`directory`]: copies of the directory of a node that crashed while writing.
//! - [`fuzz`]: fuzz targets for the code that parses bytes from peers.
//!
//! Only `sim`, `raft09`, `cluster`, `managed` and `fuzz` depend on the transport under test. To run
//! a transport on the switch, pass the results of [`switch::Switch::socket`] and
//! [`switch::Switch::runtime`] to `Transport::builder(..)`.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use quicraft_switch as switch;

pub mod bare_quinn;
#[cfg(feature = "managed")]
pub mod cluster;
pub mod directory;
pub mod fuzz;
pub mod half_open;
#[cfg(feature = "managed")]
pub mod managed;
pub mod raft;
#[cfg(feature = "openraft-09")]
pub mod raft09;
#[cfg(feature = "sim")]
pub mod sim;

/// Locks `shared`, even if a failed test has poisoned it.
pub fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
