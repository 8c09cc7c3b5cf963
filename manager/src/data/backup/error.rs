//! The errors of writing and reading a backup.

use std::io;

use super::FORMAT_VERSION;
use crate::{ClusterError, GroupName};

/// An error from writing or reading a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// This node could not get the current list of groups.
    #[error("cannot read the cluster's list of groups")]
    Cluster(#[source] Box<ClusterError>),
    /// No node provided a complete snapshot of a group.
    #[error("cannot get a snapshot of group {group}: {reason}")]
    Group {
        /// The group's name.
        group: GroupName,
        /// The error of each node that was asked.
        reason: String,
    },
    /// The output failed or timed out.
    #[error("cannot write the backup")]
    Write(#[source] io::Error),
    /// The input failed.
    #[error("cannot read the backup")]
    Read(#[source] io::Error),
    /// The input does not start like a backup.
    #[error(
        "the file is not a Quicraft backup; if it was compressed, for example with gzip, \
         decompress it first"
    )]
    NotABackup,
    /// The backup has a format that this version of Quicraft cannot read.
    #[error(
        "the backup has format version {found}, but this version of Quicraft reads format \
         {FORMAT_VERSION}; use the version that wrote it"
    )]
    Version {
        /// The version in the file.
        found: u32,
    },
    /// The input ends too early.
    #[error("the backup is truncated: it ends after {length} bytes; use another copy")]
    Truncated {
        /// The length of the input in bytes.
        length: u64,
    },
    /// A checksum does not match, or the contents are inconsistent.
    #[error("the backup is damaged at byte {offset}: {reason}; use another copy")]
    Damaged {
        /// The offset of the damaged frame in bytes.
        offset: u64,
        /// A description of the damage.
        reason: String,
    },
    /// The node that was writing the backup failed before it had finished.
    #[error(
        "the backup is incomplete, because the node that wrote it failed: {}",
        reason.escape_debug()
    )]
    Incomplete {
        /// That node's error message.
        reason: String,
    },
    /// The application's check refused a snapshot.
    #[error("the backup has an unusable snapshot of group {group}")]
    Snapshot {
        /// The group's name.
        group: GroupName,
        /// The application's error.
        #[source]
        source: io::Error,
    },
}
