//! Runs clusters of node processes. This crate implements `kv-cluster` and supports multi-process
//! tests.
//!
//! The default job is a failover demo. It starts nodes on loopback, writes from many clients, kills
//! a leader, and verifies that no acknowledged write was lost. [`bad_days`], [`fire`],
//! [`killed_changes`], [`power_on`], [`rotate`], [`soak`] and [`upgrade`] are further jobs that use
//! the same nodes. [`run()`] runs any job.
//!
//! Jobs observe nodes only as an operator can: through their files, their processes and HTTP.

pub mod bad_days;
pub mod change;
pub mod client;
pub mod cluster;
pub mod copy;
pub mod die_at;
mod draws;
pub mod drill;
pub mod error;
pub mod fire;
pub mod killed_changes;
pub mod kv;
pub mod layout;
pub mod limits;
pub mod load;
mod logs;
mod mixed;
pub mod nodes;
pub mod observed;
pub mod options;
pub mod pause;
pub mod phase;
pub mod ports;
pub mod power_on;
pub mod readback;
pub mod report;
pub mod rotate;
pub mod run;
pub mod seen;
pub mod soak;
pub mod start;
pub mod status;
pub mod upgrade;
pub mod wait;
pub mod workload;

pub use bad_days::options::BadDaysOptions;
pub use cluster::Cluster;
pub use error::ClusterError;
pub use fire::options::FireOptions;
pub use killed_changes::options::KilledChangesOptions;
pub use options::{OpenRaft, Options};
pub use power_on::PowerOnOptions;
pub use report::{Outcome, Report};
pub use rotate::options::RotateOptions;
pub use run::{Job, run};
pub use soak::options::SoakOptions;
pub use upgrade::options::UpgradeOptions;
