//! Simulated clusters in which each node runs a manager. They bootstrap, grow, shrink, crash and
//! lose disks under load, in virtual time.
//!
//! This module adds a simple application to the [`cluster`](crate::cluster) harness.
//!
//! - [`ManagedSpec`]: the bootstrap nodes, the initial groups and the network conditions.
//! - [`ManagedCluster`]: the nodes and the operations that a test performs on them.
//! - [`TestApp`]: opens a node's groups. A [`ManagedNode`] is a node that runs it.
//! - [`MetaTypes`], [`MetaMachine`]: a meta group in which the application also stores its own
//!   notes.
//! - [`Load`]: writers and readers for all groups. [`Requests`] holds their outcomes.

mod app;
mod cluster;
mod disks;
mod load;
mod meta;
mod spec;

pub use self::app::{Backup, Hosted, ManagedNode, MetaGroup, Opened, TestApp};
pub use self::cluster::ManagedCluster;
pub use self::disks::Disks;
pub use self::load::{Load, Requests};
pub use self::meta::{MetaEntry, MetaMachine, MetaResponse, MetaTypes, MetaWithNotes};
pub use self::spec::{ManagedSpec, meta_name, orders};
