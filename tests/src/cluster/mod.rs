//! The simulated cluster that every scenario test and the nemesis run on. The transport, TLS and
//! openraft are real, and only the network, the clocks and the disks are simulated.
//!
//! - [`Cluster`]: starts, crashes and disconnects nodes, and issues their certificates. Each node
//!   runs an [`Application`].
//! - [`Host`]: the state of a node that survives a restart. A [`Backup`] is a copy of its data.
//! - [`Node`]: one running node. [`OnNode`] is a task that runs on a node and dies with it.
//! - [`ServingNodes`]: the nodes that clients can reach.
//! - [`until!`](crate::until), [`within`] and [`next_event`]: bounded waits.
//!
//! **A crash** is atomic. The node is disconnected from the switch and its data is copied at the
//! same instant. The next incarnation starts from the copy, so leftover tasks of the previous one
//! can neither send nor store anything.

mod clocks;
mod credentials;
mod host;
mod lifecycle;
mod names;
mod network;
mod node;
mod serving;
mod wait;

pub use self::clocks::Clocks;
pub use self::credentials::CLUSTER_NAME;
pub use self::host::{Backup, Host};
pub use self::lifecycle::{Cluster, NodeConfig};
pub use self::names::Names;
pub use self::network::{address_of, host_name, node_id};
pub use self::node::{Application, Node, OnNode, Process};
pub use self::serving::{ClientAccess, ServingNodes};
pub use self::wait::{
    ELECTIONS, LIMIT, MS, SECOND, assert_below, assert_says, drain, next_event, soon, timed, within,
};
