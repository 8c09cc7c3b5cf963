//! The store's errors and their consequences for the node.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::log_store::LogStoreError;
use tokio::task::JoinError;

use crate::kv::folder::FolderError;

/// The advice in error messages for a node that has lost data. Its node ID must not be reused,
/// because other nodes assume that the node still has its votes and log entries.
const REPLACE: &str = "remove this node from the cluster (DELETE /admin/nodes/ID), and add the \
                       machine again with a new node ID and an empty directory";

/// An error from the store.
///
/// Every variant except [`StoreError::TooManyGroups`] is fatal for the group that receives it. A
/// failed commit is fatal for all groups, because it is then unknown which data is on disk.
///
/// The type implements `Clone` because one failed commit is reported to every caller that waited
/// for it.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A database operation failed.
    #[error("the database failed to {action}")]
    Database {
        /// The operation that failed.
        action: &'static str,
        /// The database's error.
        #[source]
        source: Arc<redb::Error>,
    },
    /// The database is missing or empty, although the node has logs.
    #[error("{} is missing or empty, but this node has logs: {REPLACE}", path.display())]
    DatabaseMissing {
        /// The path of the database.
        path: PathBuf,
    },
    /// The database does not match its checksums.
    #[error("{} is damaged: {REPLACE}", path.display())]
    DatabaseDamaged {
        /// The path of the database.
        path: PathBuf,
        /// The failed check.
        #[source]
        source: Arc<redb::Error>,
    },
    /// The log store, which holds the logs in files, failed.
    #[error("the log store failed")]
    Log(#[from] LogStoreError),
    /// A stored record of a group cannot be decoded.
    #[error("group {group}: the stored {what} is damaged: {reason}")]
    Damaged {
        /// The group ID.
        group: u64,
        /// The kind of record.
        what: &'static str,
        /// The decoder's error message.
        reason: String,
    },
    /// A record cannot be encoded.
    #[error("group {group}: cannot encode {what}: {reason}")]
    Encode {
        /// The group ID.
        group: u64,
        /// The kind of record.
        what: &'static str,
        /// The encoder's error message.
        reason: String,
    },
    /// The log has a hole: an entry between two others is missing.
    #[error("group {group}: entry {index} is missing from the middle of the log")]
    Hole {
        /// The group ID.
        group: u64,
        /// The missing index.
        index: u64,
    },
    /// The state machine was asked to apply an entry whose index is not greater than the last
    /// applied index.
    #[error("group {group}: entry {index} was applied again; the last applied index is {applied}")]
    AppliedAgain {
        /// The group ID.
        group: u64,
        /// The entry's index.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
    /// A snapshot file is invalid.
    #[error("group {group}: the snapshot is invalid: {reason}")]
    Snapshot {
        /// The group ID.
        group: u64,
        /// The reason why the snapshot is invalid.
        reason: String,
    },
    /// An operation on a file other than the database failed.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The operation that failed.
        action: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// A commit timed out.
    #[error("a commit did not finish within {} s; the disk is not responding", waited.as_secs())]
    Stalled {
        /// How long the caller waited for the commit before giving up.
        waited: Duration,
    },
    /// The store was shut down, or its writer thread panicked during this operation.
    #[error("the store is closed")]
    Closed,
    /// The store or its database panicked. redb panics on some kinds of corrupt pages.
    #[error("the store panicked; its file may be damaged")]
    Panicked,
    /// The store has reached its limit on the number of groups.
    #[error("cannot open group {group}: a store holds at most {limit} groups")]
    TooManyGroups {
        /// The ID of the rejected group.
        group: u64,
        /// The maximum number of groups.
        limit: usize,
    },
}

impl StoreError {
    /// Returns a function that wraps a redb error with the operation that failed.
    pub(crate) fn database<E: Into<redb::Error>>(action: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::of_database(action, error.into())
    }

    /// Wraps a redb error with the operation that failed.
    pub(super) fn of_database(action: &'static str, error: redb::Error) -> Self {
        Self::Database {
            action,
            source: Arc::new(error),
        }
    }

    /// Wraps an error from updating the files that record the data directory's layout.
    pub(super) fn folder(path: &std::path::Path, error: FolderError) -> Self {
        Self::of_file("update the marker files in", path, io::Error::other(error))
    }

    /// Returns a function that wraps an I/O error with the operation and the path.
    pub(crate) fn file(
        action: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::of_file(action, path, error)
    }

    /// Wraps an I/O error with the operation and the path.
    pub(super) fn of_file(action: &'static str, path: &std::path::Path, error: io::Error) -> Self {
        Self::File {
            action,
            path: path.to_owned(),
            source: Arc::new(error),
        }
    }
}

/// Converts the error of a blocking task. The task either panicked, or was cancelled because the
/// runtime is shutting down.
impl From<JoinError> for StoreError {
    fn from(error: JoinError) -> Self {
        if error.is_panic() {
            Self::Panicked
        } else {
            Self::Closed
        }
    }
}

/// Wraps a `StoreError` in the `io::Error` that openraft's storage traits require. The original
/// error remains available as the inner error.
impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}
