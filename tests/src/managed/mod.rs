//! A simple application on the manager, and the vocabulary of the manager's scenario tests.
//!
//! - [`ManagedSpec`]: the bootstrap nodes, the initial groups and the network conditions.
//! - [`ManagedCluster`]: a [`Cluster`](crate::cluster::Cluster) and the operations that a scenario
//!   performs on it. Methods that take no group refer to `orders/0`, and methods that wait panic
//!   after [`LIMIT`](crate::cluster::LIMIT).
//! - [`TestApp`]: opens a node's groups. A [`ManagedNode`] is a node that runs it.
//! - [`MetaTypes`], [`MetaMachine`]: a meta group in which the application also stores its own
//!   notes.
//! - [`Load`]: writers and readers for all groups. [`Requests`] holds their outcomes.
//! - [`Writer`]: one client that writes without pausing.

#[cfg(feature = "scenarios")]
mod app;
#[cfg(feature = "scenarios")]
mod cluster;
#[cfg(feature = "scenarios")]
mod disks;
#[cfg(feature = "scenarios")]
mod groups;
#[cfg(feature = "scenarios")]
mod load;
mod meta;
mod spec;
#[cfg(feature = "scenarios")]
mod writer;

#[cfg(feature = "scenarios")]
pub use self::app::{Backup, Hosted, ManagedNode, Opened, TestApp, TestGroup};
#[cfg(feature = "scenarios")]
pub use self::cluster::{ManagedCluster, change, only};
#[cfg(feature = "scenarios")]
pub use self::disks::Disks;
#[cfg(feature = "scenarios")]
pub use self::groups::{LEARNER, ROUND_TRIP, VOTER, Written, once};
#[cfg(feature = "scenarios")]
pub use self::load::{Load, Requests};
pub use self::meta::{MetaEntry, MetaMachine, MetaResponse, MetaTypes, MetaWithNotes};
pub use self::spec::{ManagedSpec, meta_name, orders};
#[cfg(feature = "scenarios")]
pub use self::writer::Writer;
