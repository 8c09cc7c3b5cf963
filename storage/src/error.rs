//! The errors of [`Storage`](crate::Storage) and its state machines.

use std::error::Error as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{GroupId, Redacted};

use crate::log_store::LogStoreError;

/// The remedy for lost data. The old node ID must not be reused, because other nodes rely on its
/// votes and entries.
pub(crate) const REPLACE: &str =
    "replace this node with one that has a new node ID and an empty directory (replace_node)";

/// The source of the I/O error for a snapshot file that is damaged. It describes the damage.
#[derive(Debug, thiserror::Error)]
#[error("{description}: {REPLACE}")]
pub(crate) struct Damage {
    pub(crate) description: String,
}

impl Damage {
    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Makes the text of an error from the application's state private, and keeps the error's kind.
pub(crate) fn redact(error: io::Error) -> io::Error {
    // An error of the operating system has no text of its own.
    let Some(inner) = error.get_ref() else {
        return error;
    };
    if inner.is::<Redacted>() {
        return error;
    }
    let redacted = match inner.downcast_ref::<CodecError>() {
        Some(codec_error) => codec_error.redacted(),
        None => Redacted::new("the application reported an error", Redacted::reveal(inner)),
    };
    io::Error::new(error.kind(), redacted)
}

/// An error from a node's storage or from one of its state machines.
///
/// The text of a state machine's error or panic is [redacted](Redacted). Use [`Redacted::reveal`] to
/// read it.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The log store failed.
    #[error(transparent)]
    Log(#[from] LogStoreError),
    /// A file system operation failed, or a snapshot file is damaged.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The I/O error. Its kind is [`io::ErrorKind::InvalidData`] if the file is damaged.
        #[source]
        source: Arc<io::Error>,
    },
    /// A snapshot was deleted or replaced with an older one, although the log depends on it.
    #[error(
        "{} is missing or outdated, and the log no longer has the entries up to {purged}: {REPLACE}",
        path.display()
    )]
    MissingSnapshot {
        /// The path of the group's snapshot.
        path: PathBuf,
        /// The index of the last entry that was purged from the log.
        purged: u64,
    },
    /// The files of a [durable](crate::Durable) state cannot be used, and this node lacks the data
    /// to rebuild them. The files have not been changed.
    #[error(
        "the state files of group {group} {reason}, and the log no longer has the entries up to \
         {purged}; start another replica to copy it from, put the right files back, or restore a backup"
    )]
    StateLost {
        /// The group's ID.
        group: GroupId,
        /// The reason why the files cannot be used.
        reason: &'static str,
        /// The index of the last entry that was purged from the log.
        purged: u64,
    },
    /// A method of a [durable](crate::Durable) state failed or panicked, so the group has stopped.
    #[error("the state machine of group {group} cannot {action} its files")]
    StateFiles {
        /// The group's ID.
        group: GroupId,
        /// The operation that failed.
        action: &'static str,
        /// The state machine's error, or the message of the panic.
        #[source]
        source: Arc<io::Error>,
    },
    /// [`State::apply`](crate::State::apply) failed or panicked, so the group has stopped.
    #[error("the state machine of group {group} cannot apply entry {index}")]
    Apply {
        /// The group's ID.
        group: GroupId,
        /// The index of the log entry.
        index: u64,
        /// The state machine's error, or the message of the panic.
        #[source]
        source: Arc<io::Error>,
    },
    /// A snapshot could not be loaded, so the group has stopped or cannot start.
    #[error("the state machine cannot load the snapshot {}", path.display())]
    Restore {
        /// The path of the group's snapshot.
        path: PathBuf,
        /// The error of the file or the state machine.
        #[source]
        source: Arc<io::Error>,
    },
}

impl StorageError {
    /// Returns a function that wraps an I/O error with the operation and the path.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io {
            action,
            path,
            source: Arc::new(source),
        }
    }

    /// Returns whether a group's snapshot file or durable state is damaged or missing. Unlike after
    /// other errors, the group's data on this node is then lost for good.
    pub fn is_snapshot_lost(&self) -> bool {
        match self {
            Self::MissingSnapshot { .. } | Self::StateLost { .. } => true,
            Self::Io { source, .. } | Self::Restore { source, .. } => Damage::of(source).is_some(),
            Self::Log(_) | Self::Apply { .. } | Self::StateFiles { .. } => false,
        }
    }

    /// Returns the error message, followed by the messages of all its sources, without their
    /// [private details](Redacted).
    pub fn in_full(&self) -> String {
        let mut text = self.to_string();
        let mut cause = self.source();
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        text
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        Self::other(WithSources(error))
    }
}

/// An error whose message includes its sources, because openraft keeps only the message.
#[derive(Debug)]
struct WithSources(StorageError);

impl fmt::Display for WithSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            f.write_str(&Redacted::reveal(&self.0))
        } else {
            f.write_str(&self.0.in_full())
        }
    }
}

impl std::error::Error for WithSources {}
