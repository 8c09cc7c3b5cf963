//! Durable replicated state machines on Raft, with QUIC and mutual TLS.
//!
//! Implement [`StateMachine`] for your state, and start a [`Node`] on each machine. Any node can
//! then propose commands and read the state.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//!
//! use quicraft::{Node, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Counters(BTreeMap<String, u64>);
//!
//! impl StateMachine for Counters {
//!     type Command = String;
//!     type Response = u64;
//!
//!     fn apply(&mut self, name: String) -> u64 {
//!         let count = self.0.entry(name).or_default();
//!         *count += 1;
//!         *count
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), quicraft::Error> {
//! let node = Node::builder("data")
//!     .credentials("node-1")
//!     .members([(1, "a:7001"), (2, "b:7001"), (3, "c:7001")])
//!     .shards::<Counters>("counters", 100)
//!     .start()
//!     .await?;
//!
//! let shard = node.shards::<Counters>("counters")?.for_key("home");
//! shard.propose("home".to_owned()).await?;
//! let count = shard.read(|state| state.0["home"]).await?;
//! # node.shutdown().await
//! # }
//! ```
//!
//! # Guarantees
//!
//! - A command is acknowledged once it is on the disks of a majority of the nodes.
//! - [`Shard::propose`] retries across failovers, and the command is still applied only once.
//! - Reads are linearizable: they reflect every command that was acknowledged before they began.
//! - Each shard is a separate Raft group. There are no transactions across shards.
//! - A new release changes its behaviour at the same log index on every node, and replicas are
//!   compared in the background.
//! - Nodes authenticate each other with certificates, which are reloaded when their files change.
//! - Timeouts adapt to the network, and idle shards use almost no CPU time.
//!
//! # Overview
//!
//! | API | Purpose |
//! | --- | --- |
//! | [`StateMachine`] | A state that fits in memory. |
//! | [`StreamingStateMachine`] | A state that is too large for memory. |
//! | [`DurableStateMachine`] | A state on disk that continues from its files after a restart. |
//! | [`Context`], [`StateMachine::next_timer`] | Use the time, random numbers and timers in a state machine. |
//! | [`NodeBuilder`] | Configure and start a node. Restore or recover a stopped one. |
//! | [`Shards`], [`Shard`] | Map keys to shards, propose commands and read. |
//! | [`NamedShards`] | Create and delete shards by name, such as one for each tenant. |
//! | [`Shard::wait_for`], [`Shard::read_local`] | Wait for a change, or read without a majority. |
//! | [`NodeBuilder::replicas`], [`Queryable`] | Keep each shard on only some nodes, and read it from any node. |
//! | [`Shard::while_leading`] | Run a task on one node at a time. |
//! | [`Shard::propose_once`] | Apply a request once, whichever node receives its retries. |
//! | [`Proposal`] | Send a command again after its outcome was unknown. |
//! | [`Node`] | Check health, add and remove nodes, switch releases, compare replicas and take backups. |
//! | [`Backup`] | Read one shard of a backup, without a cluster. |
//! | [`Error`], [`ErrorKind`] | Find out whether a failed command may have been applied. |
//! | [`Node::manager`], [`Node::transport`] | Use the lower levels directly. |
//!
//! # Features
//!
//! - `admin`: enables the operator's tools. See `NodeBuilder::admin` and `Node::serve`.
//! - `testing`: enables the `testing` module, which runs a cluster inside a test.

mod context;
mod durable;
mod error;
mod json;
mod micros;
mod node;
mod queryable;
mod reader;
mod shard;
mod state_machine;
#[cfg(feature = "testing")]
pub mod testing;

pub use context::Context;
pub use durable::{Bookmark, DurableStateMachine};
pub use error::{Error, ErrorKind};
pub use node::{Member, Node, NodeBuilder, Topology};
pub use queryable::Queryable;
#[cfg(feature = "admin")]
pub use quicraft_admin as admin;
#[cfg(feature = "admin")]
pub use quicraft_admin::{Admin, Task};
pub use quicraft_identity::{CredentialFiles, CredentialStore};
pub use quicraft_manager::backup::BackupSummary;
pub use quicraft_manager::health::Health;
pub use quicraft_manager::operations::OperationStatus;
pub use quicraft_manager::recovery::{RecoveryReport, RepairReport};
pub use quicraft_manager::replication::Rebalancing;
pub use quicraft_manager::zones::Zone;
pub use quicraft_manager::{
    ClusterStatus, Comparison, GroupName, GroupResult, NodeStanding, RaftManager, RaftManagerConfig,
};
pub use quicraft_storage::Digest;
pub use quicraft_transport::{TransportConfig, TransportHandle};
pub use reader::{Backup, BackupShard};
pub use shard::{NamedShards, Proposal, Shard, ShardEvent, ShardEvents, Shards};
pub use state_machine::{StateMachine, StreamingStateMachine};
pub use {
    quicraft_identity as certs, quicraft_manager as manager, quicraft_transport as transport,
};

/// Items shared with Quicraft's simulations. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::node::Simulation;
}

/// A filter for `tracing-subscriber` that keeps Quicraft's and the application's own events at the
/// level `info`. It drops the events of openraft and quinn, which report every retry and every step
/// of an election. Quicraft itself logs persistent problems.
///
/// The text suits both `Targets` and `EnvFilter`, and further directives can be appended to it.
///
/// ```
/// use tracing_subscriber::filter::Targets;
/// use tracing_subscriber::prelude::*;
///
/// let filter: Targets = quicraft::LOG_FILTER.parse()?;
/// assert!(!filter.would_enable("openraft::core", &tracing::Level::WARN));
/// tracing_subscriber::fmt().finish().with(filter).init();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub const LOG_FILTER: &str = "info,openraft=off,quinn=off";

/// Writes the log to standard error, in a way that can neither block nor panic the node. The filter is
/// [`LOG_FILTER`], which the variable `RUST_LOG` can change. See [`admin::logging`] for the details.
///
/// ```no_run
/// let _log = quicraft::start_logging();
/// ```
///
/// # Panics
///
/// If the system cannot create a thread.
#[cfg(feature = "admin")]
pub fn start_logging() -> admin::logging::Log {
    admin::logging::start(LOG_FILTER)
}

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
