//! Restores a [backup](crate::backup) as a new cluster, and recovers a cluster that has lost the
//! majority of its nodes.
//!
//! Both are the same operation on the storage of one stopped node:
//!
//! 1. The node gets a new cluster ID, so it and the old cluster refuse each other's connections.
//! 2. For each group, the node takes the most recent log among its own and those in the given
//!    files. Every entry of that log is applied, whether or not it is known to be committed.
//! 3. The node becomes the only voter of each group, and the cluster's list of nodes is replaced.
//! 4. Each group builds a snapshot and purges its log, so that no node ever replays the old
//!    memberships or dials the old addresses.
//!
//! When the node starts, it is a working cluster on its own. The other nodes start with empty
//! storage and join it as new nodes do, so the node must have room for all groups at first.
//!
//! If the application provides a [`RecoveryStorage`], a recovery first tries each group's chosen
//! copy on a scratch state machine, and can replace a group whose data on this node is unusable.
//!
//! A file in the incarnation's directory records that the operation has begun. Until the operation
//! has finished, [`initialize_cluster`](crate::RaftManager::initialize_cluster) fails with
//! [`ClusterError::RecoveryUnfinished`](crate::ClusterError::RecoveryUnfinished). Every step can be
//! repeated, so after a crash, run the same operation again.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use quicraft_manager::ClusterSpec;
//! use quicraft_manager::backup::BackupFile;
//! use quicraft_manager::recovery::{Recovery, StoppedNode};
//!
//! # type Outcome = Result<(), Box<dyn std::error::Error>>;
//! async fn restore(spec: ClusterSpec, node: StoppedNode) -> Outcome {
//!     let file = BackupFile::open(Path::new("orders.backup"), |_, _| Ok(())).await?;
//!     let plan = Recovery::restore(spec, file, "orders.example")?.plan(node).await?;
//!     plan.run(|_| {}).await?;
//!     Ok(())
//! }
//!
//! async fn recover(spec: ClusterSpec, node: StoppedNode, confirm: fn(String) -> bool) -> Outcome {
//!     let plan = Recovery::from_survivors(spec, Vec::new())?.plan(node).await?;
//!     if confirm(plan.report().to_string()) {
//!         plan.run(|_| {}).await?;
//!     }
//!     Ok(())
//! }
//! ```

mod error;
mod node;
mod plan;
mod replica;
mod scratch;
mod state;

pub use error::RecoveryError;
pub use node::StoppedNode;
pub use plan::Recovery;
pub use plan::{RecoveryAction, RecoveryPlan, RecoveryStep};
pub use replica::StoppedGroup;
pub use scratch::{RecoveryStorage, ScratchGroup};

pub use crate::data::data_loss::{
    DataLoss, DeletedCopy, GroupCopy, GroupRecovery, RecoveryReport, RepairReport,
};
pub use crate::data::restore::{FinishRestoreError, RestoreOutcome, RestoreReport};
