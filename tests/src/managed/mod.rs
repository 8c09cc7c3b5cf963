//! Simulated clusters in which each node runs a manager. They bootstrap, grow, shrink, crash and
//! lose disks under load, in virtual time.
//!
//! This module uses the manager as an application would, and injects faults into the nodes.
//!
//! - [`ManagedSpec`]: the bootstrap nodes, the initial groups and the network conditions.
//! - [`ManagedCluster`]: the nodes and the operations that a test performs on them.
//! - [`ManagedNode`]: one running node. [`OnNode`] is a task that runs on a node and dies with it.
//! - [`Opener`]: opens a node's groups.
//! - [`MetaTypes`], [`MetaMachine`]: a meta group in which the application also stores its own
//!   notes.
//! - [`Load`]: writers and readers for all groups. [`Requests`] holds their outcomes.
//!
//! **A crash** is atomic. The node is disconnected from the switch and its disks are copied at the
//! same instant. The next incarnation starts from the copies, so leftover tasks of the previous one
//! can neither send nor store anything.

mod cluster;
mod home;
mod load;
mod meta;
mod node;
mod opener;
mod spec;

pub use self::cluster::ManagedCluster;
pub use self::home::Backup;
pub use self::load::{Load, Requests};
pub use self::meta::{MetaEntry, MetaMachine, MetaResponse, MetaTypes, MetaWithNotes};
pub use self::node::{Hosted, ManagedNode, MetaGroup, OnNode, Opened};
pub use self::opener::Opener;
pub use self::spec::{ManagedSpec, meta_name, orders};
