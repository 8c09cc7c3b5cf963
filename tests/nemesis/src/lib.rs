//! The nemesis: seeded simulations of complete clusters under many concurrent faults.
//!
//! A simulation run consists of a cluster, its clients and the faults generated from a seed. Each
//! node has a transport, a manager, openraft, registers, and the real log store on a disk that
//! loses unsynced writes. The nodes run on the in-memory switch of `quicraft-tests` with tokio's
//! clock paused, and `quicraft-checker` validates their behaviour.
//!
//! - [`kv`]: the registers, and the application that runs them on the manager.
//! - [`ledger`]: the application that runs them on the `quicraft` crate.
//! - [`disk`]: the simulated storage.
//! - [`cluster`]: the nodes and the faults that can be injected into them.
//! - [`simulation`]: generates and plays the faults of one seed.
//! - [`runner`]: runs many seeds and prints one line for each.

// The clients nest many async calls, whose layout exceeds the default limit in release builds.
#![recursion_limit = "256"]

mod clients;
pub mod cluster;
pub mod disk;
pub mod kv;
pub mod ledger;
pub mod runner;
pub mod simulation;
mod trace;
