//! Tests of the example programs. They share one executable, so that openraft is compiled once for
//! each of its type configs, and tests that wait run alongside tests that compute.
//!
//! The simulations in the workspace's `tests` directory cover the behaviour of links and groups
//! under faults. These tests cover what only real processes, sockets and files can show.
#![expect(clippy::unwrap_used, reason = "tests may panic on failure")]

mod api;
#[cfg(unix)]
mod backup;
mod browser;
#[cfg(unix)]
mod by_hand;
mod drills;
#[cfg(unix)]
mod fixtures;
mod guide;
mod kv_cluster;
#[cfg(target_os = "linux")]
mod notes;
#[cfg(unix)]
mod privacy;
mod process;
mod programs;
mod store;
mod support;
#[cfg(unix)]
mod tools;
