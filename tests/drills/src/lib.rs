//! Runs clusters of node processes. This crate implements `kv-cluster` and supports multi-process
//! tests.
//!
//! The default job is the [`failover`] demo. It starts nodes on loopback, writes from many clients,
//! kills a leader, and verifies that no acknowledged write was lost. [`bad_days`], [`fire`],
//! [`killed_changes`], [`power_on`], [`rotate`], [`soak`] and [`upgrade`] are further jobs that use
//! the same nodes. [`run()`] runs any job.
//!
//! Jobs observe nodes only as an operator can: through their files, their processes and HTTP.

mod admin;
pub mod bad_days;
pub mod change;
pub mod client;
pub mod cluster;
pub mod copy;
pub mod die_at;
mod draws;
pub mod error;
pub mod failover;
pub mod fire;
pub mod killed_changes;
pub mod kv;
pub mod layout;
pub mod limits;
pub mod load;
mod mixed;
pub mod nodes;
pub mod pause;
pub mod ports;
pub mod power_on;
pub mod report;
pub mod rotate;
pub mod run;
pub mod seen;
pub mod soak;
pub mod status;
pub mod upgrade;
pub mod wait;
pub mod workload;

pub use bad_days::BadDaysOptions;
pub use cluster::Cluster;
pub use error::ClusterError;
pub use failover::{Options, Report};
pub use fire::FireOptions;
pub use killed_changes::KilledChangesOptions;
pub use layout::OpenRaft;
pub use power_on::PowerOnOptions;
pub use report::Outcome;
pub use rotate::RotateOptions;
pub use run::{Job, run};
pub use soak::SoakOptions;
pub use upgrade::UpgradeOptions;
