//! Complete nodes on the switch: transport, manager, openraft and registers, with lossy disks and
//! skewed clocks.
//!
//! This module acts as the application on every node and implements the individual faults. The
//! `simulation` module decides which faults to inject.
//!
//! - [`Plan`]: the bootstrap nodes, the groups and their settings.
//! - [`Cluster`]: the nodes and the operations on them.
//! - [`Node`]: a running node. [`Hosted`] is one of its register groups.
//! - [`ServingNodes`]: the nodes that clients can reach.

mod clocks;
mod credentials;
mod disks;
mod hosted;
mod lifecycle;
mod names;
mod node;
mod plan;
mod serving;
mod state;

pub use self::disks::Tail;
pub use self::hosted::{Hosted, HostedIn};
pub use self::lifecycle::Cluster;
pub use self::node::{Node, Opened};
pub use self::plan::{Plan, begins_alone};
pub use self::serving::{ClientAccess, ServingNodes};
pub use self::state::{Directory, Next, Protocol, node_id};
