//! Complete nodes on the switch: transport, manager, openraft and registers, with lossy disks and
//! skewed clocks.
//!
//! This module adds the application and its faults to the harness in [`quicraft_tests::cluster`].
//! The `simulation` module decides which faults to inject.
//!
//! - [`Plan`]: the bootstrap nodes, the groups and their settings.
//! - [`Features`]: what the nodes use of the `quicraft` crate, if they run through it.
//! - [`Cluster`]: the nodes and the operations on them.
//! - [`App`]: the application on a running [`Node`]. [`Hosted`] is one of its register groups.
//! - [`Proposer`]: sends a client's commands.
//! - [`Damage`]: a loss of stored data that a crash cannot cause.
//! - [`RunningCopy`]: a snapshot of the disk of a running node.
//! - [`OnlineBackup`], [`Source`]: the data from which a new cluster is built.

mod api;
mod app;
mod commits;
mod damage;
mod features;
mod hosted;
mod leaderships;
mod lifecycle;
mod plan;
mod proposer;
mod recovery;
mod running_copy;
mod start;
mod state;
mod wall;

pub use self::api::ApiShard;
pub use self::app::{App, ClientAccess, Node, Opened};
pub use self::commits::Commits;
pub use self::damage::Damage;
pub use self::features::{Durability, Features};
pub use self::hosted::{Hosted, HostedIn, failure_of};
pub use self::leaderships::Leaderships;
pub use self::lifecycle::Cluster;
pub use self::plan::{
    COMMAND_BYTES_MAX, CREATED, FAMILY, Plan, Preset, REPLICAS, RETIRED, TENANTS, begins_alone,
    only_shard, scratch_group, zone_of,
};
pub use self::proposer::Proposer;
pub use self::recovery::{Contents, OnlineBackup, Source};
pub use self::running_copy::RunningCopy;
pub use self::state::{Directory, Next, NodeCopy, Protocol};
pub use self::wall::WallClocks;
pub use crate::disk::Tail;
