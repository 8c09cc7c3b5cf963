//! The errors of a restore, a recovery or an export.

use std::path::PathBuf;

use quicraft_transport::IncarnationError;

use crate::cluster::FileError;
use crate::data::backup::BackupError;
use crate::{FactoryError, GroupName};

/// An error from restoring, recovering or exporting a stopped node.
///
/// Only an error from [`RecoveryPlan::run`](super::RecoveryPlan::run) can leave the node changed.
/// Fix the cause and run the same operation again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The configured members are invalid.
    #[error("the list of members is invalid: {0}")]
    Members(String),
    /// A restore was started on a node other than the member with the lowest ID. Restoring on
    /// several nodes would create several clusters.
    #[error(
        "restore the backup only on node {first}, which has the lowest ID; start node {node} with \
         an empty data directory, and it copies the data from node {first}; to repair only node \
         {node}, restore nothing and run `quicraft replace`"
    )]
    NotFirst {
        /// This node's ID.
        node: u64,
        /// The lowest ID among the configured members.
        first: u64,
    },
    /// A restore was started on a node that already has data.
    #[error(
        "node {node} already has data, and a restore needs an empty data directory; to repair one \
         node of a cluster that still serves, run `quicraft replace` instead"
    )]
    NotEmpty {
        /// This node's ID.
        node: u64,
    },
    /// The node has no data to recover or export.
    #[error("node {node} has no data of a cluster; use a node that has, or restore a backup")]
    NoData {
        /// This node's ID.
        node: u64,
    },
    /// A file comes from another cluster or application, or cannot be used for this operation.
    #[error("cannot use {}: {reason}", path.display())]
    Foreign {
        /// The file's path.
        path: PathBuf,
        /// The reason why the file does not fit.
        reason: String,
    },
    /// An earlier restore or recovery of this node used other files, and the node has not run
    /// since.
    #[error("node {node} was last prepared with {earlier}; run that operation again")]
    OtherOperation {
        /// This node's ID.
        node: u64,
        /// A description of the earlier operation.
        earlier: String,
    },
    /// A backup could not be read, or an export could not be written.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The incarnation's directory is in use, or could not be read or written.
    #[error(transparent)]
    Incarnation(#[from] IncarnationError),
    /// A file in the incarnation's directory is damaged.
    #[error("the file {file} in the incarnation's directory is damaged")]
    Damaged {
        /// The file's name.
        file: &'static str,
    },
    /// The application's storage failed, or the application could not decode a group in a file.
    #[error("cannot process group {group}")]
    Group {
        /// The group's name.
        group: GroupName,
        /// The underlying error.
        #[source]
        source: FactoryError,
    },
    /// The application [cannot run](super::StoppedNode::with_check) the groups in the data.
    #[error("nothing was changed, because this node is not configured for the groups in the data")]
    OtherGroups(#[source] FactoryError),
    /// The data has a group of a family that the application no longer has.
    #[error(
        "nothing was changed, because the data has the shard {group}, which this node does not \
         declare; declare the shards {family:?} again, or give up their data with `--discard \
         {family}` or discard_shards",
        family = group.family()
    )]
    Undeclared {
        /// The group's name.
        group: GroupName,
    },
    /// A group's data is damaged or missing, or the application cannot apply it or snapshot it. To
    /// continue without that data, [discard](super::StoppedNode::discard) the group.
    #[error(
        "nothing was changed, because the data of group {group} is unusable (fix the cause, or \
         discard the group to continue without that data)"
    )]
    Unusable {
        /// The group's name.
        group: GroupName,
        /// The underlying error.
        #[source]
        source: FactoryError,
    },
}

impl RecoveryError {
    /// Returns a function that adds the name of a group to an error.
    pub(super) fn of(group: &GroupName) -> impl FnOnce(FactoryError) -> Self + use<> {
        let group = group.clone();
        |source| Self::Group { group, source }
    }

    /// Returns a function that reports the data of a group as unusable.
    pub(super) fn unusable(group: &GroupName) -> impl FnOnce(FactoryError) -> Self + use<> {
        let group = group.clone();
        |source| Self::Unusable { group, source }
    }
}

impl From<FileError> for RecoveryError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Incarnation(error) => Self::Incarnation(error),
            FileError::Damaged { file } => Self::Damaged { file },
        }
    }
}
