//! Correctness checkers for simulated and real clusters.
//!
//! - [`history`] records client requests and responses, and checks that they are linearizable.
//! - [`cluster`] observes all nodes after every step and checks the cluster's invariants.
//! - [`durability`] checks which writes survive the restores and repairs that may lose some.
//! - [`named`] checks the creation, the deletion and the data of named shards.
//!
//! This crate is pure: it takes plain data and returns violations. It uses no tasks, clock,
//! randomness or I/O, and does not depend on the transport, the manager or openraft. Its results
//! depend only on its input, so a seed that failed once fails again.

pub mod cluster;
pub mod durability;
pub mod history;
pub mod named;
