//! Complete nodes on the switch: transport, manager, openraft and registers, with lossy disks and
//! skewed clocks.
//!
//! This module acts as the application on every node and implements the individual faults. The
//! `simulation` module decides which faults to inject.
//!
//! - [`Plan`]: the bootstrap nodes, the groups and their settings.
//! - [`Cluster`]: the nodes and the operations on them.
//! - [`Node`]: a running node. [`Hosted`] is one of its register groups.
//! - [`ServingNodes`]: the nodes that clients can reach. A [`Proposer`] sends their commands.
//! - [`Damage`]: a loss of stored data that a crash cannot cause.

mod api;
mod clocks;
mod credentials;
mod damage;
mod hosted;
mod lifecycle;
mod names;
mod node;
mod plan;
mod proposer;
mod serving;
mod start;
mod state;

pub use self::api::{ApiShard, REQUEST_TIMEOUT};
pub use self::damage::Damage;
pub use self::hosted::{Hosted, HostedIn};
pub use self::lifecycle::Cluster;
pub use self::node::{Node, Opened};
pub use self::plan::{Plan, Preset, begins_alone, scratch_group, zone_of};
pub use self::proposer::Proposer;
pub use self::serving::{ClientAccess, ServingNodes};
pub use self::state::{Directory, Next, Protocol, node_id};
pub use crate::disk::Tail;
