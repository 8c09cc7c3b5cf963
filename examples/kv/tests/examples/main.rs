//! Tests of `kv` and `kv-cluster`. They share one executable, so that openraft is compiled once for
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
mod documented;
mod drills;
#[cfg(unix)]
mod fixtures;
mod kv_cluster;
mod process;
mod store;
mod support;

/// The repository root.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// One of this crate's programs. The other programs of the workspace are in the same directory.
#[cfg(unix)]
const PROGRAM: &str = env!("CARGO_BIN_EXE_kv");
