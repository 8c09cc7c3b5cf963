//! Operations, which are the changes to a cluster that an operator has asked for.
//!
//! Adding, removing, replacing and draining a node, rebuilding a replica, repairing lost groups,
//! and creating and deleting a family of groups are recorded in the `meta` group before anything
//! changes. The calling node performs the steps while the call is running, so that its
//! [observer](crate::ChangeObserver) sees them. If the call ends first, for whatever reason, the
//! leader of the `meta` group takes over within a few seconds.
//! [`RaftManager::list_operations`](crate::RaftManager::list_operations) shows the progress, and
//! [`RaftManager::cancel_operation`](crate::RaftManager::cancel_operation) undoes an operation.

use serde::{Deserialize, Serialize};

pub use crate::data::meta::operations::{
    Intent, Operation, OperationCommand, Operations, Outcome, RUNNING_MAX, Repaired, Stage,
};

/// The state of one operation, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationStatus {
    /// The operation's ID.
    pub id: u64,
    /// The requested change.
    pub intent: Intent,
    /// The way in which the operation has ended, or `None` if it is in progress.
    pub outcome: Option<Outcome>,
    /// How far the operation has come and what it waits for, as text for an operator. It may be a
    /// second old, and is empty once the operation has ended.
    pub progress: String,
    /// Whether the operation can still be cancelled.
    pub can_cancel: bool,
}
