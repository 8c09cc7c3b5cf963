//! A cluster of managers on the switch, for any [`Application`]. The manager's tests and the
//! nemesis both build on it.
//!
//! - [`Cluster`]: starts, crashes and disconnects nodes, and issues their certificates.
//! - [`Host`]: the state of a node that survives a restart. A [`Backup`] is a copy of its data.
//! - [`Node`]: one running node. [`OnNode`] is a task that runs on a node and dies with it.
//! - [`ServingNodes`]: the nodes that clients can reach.
//!
//! **A crash** is atomic. The node is disconnected from the switch and its data is copied at the
//! same instant. The next incarnation starts from the copy, so leftover tasks of the previous one
//! can neither send nor store anything.

mod clocks;
mod credentials;
mod host;
mod lifecycle;
mod network;
mod node;
mod serving;

pub use self::clocks::Clocks;
pub use self::credentials::CLUSTER_NAME;
pub use self::host::{Backup, Host};
pub use self::lifecycle::{Cluster, NodeConfig};
pub use self::node::{Application, Node, OnNode, Process};
pub use self::serving::{ClientAccess, ServingNodes};
