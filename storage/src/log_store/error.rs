//! The errors that the log store returns.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{GroupId, Redacted};

use super::format::VERSION;
use super::limits::{ENTRY_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

/// The remedy for lost data. The old node ID must not be reused, because other nodes rely on its
/// votes and entries.
const REPLACE: &str =
    "replace this node with one that has a new node ID and an empty directory (replace_node)";

/// An error from opening, reading or writing a log.
///
/// After a failed write or sync, the store accepts no more writes and returns the same error for
/// every later one, because the state of the disk is unknown until the directory is reopened. The
/// store also stops writing when it finds a damaged entry.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogStoreError {
    /// A file system operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// The directory is already open in another store.
    #[error("log directory {} is open in {holder}; close it there first", folder.display())]
    InUse {
        /// The log directory.
        folder: PathBuf,
        /// A description of the process that holds the lock, which may be this one.
        holder: String,
    },
    /// The directory was written in a newer format version.
    #[error(
        "{} has format version {found}, but this version of Quicraft only reads up to format \
         {VERSION}: use the version that wrote it",
        path.display()
    )]
    NewerFormat {
        /// The segment's path.
        path: PathBuf,
        /// The segment's format version.
        found: u32,
    },
    /// Acknowledged data is corrupt or truncated. The directory was not modified.
    #[error(
        "{} is damaged or truncated at byte {offset}, {}, and not by a crash: {REPLACE}; do not \
         restore a backup, which would lack votes and entries that other nodes rely on",
        path.display(),
        whose(*group)
    )]
    Damaged {
        /// The segment's path.
        path: PathBuf,
        /// The byte offset at which the corrupt record starts.
        offset: u64,
        /// The group that owns the record, if that is still readable.
        group: Option<GroupId>,
    },
    /// A segment file is missing. The directory was not modified.
    #[error(
        "{} is missing: move it back if it was moved, or {REPLACE}",
        path.display()
    )]
    MissingSegment {
        /// The path of the missing segment.
        path: PathBuf,
    },
    /// The directory holds no log, although [`must_exist`](super::LogStoreOptions::must_exist) is
    /// set.
    #[error(
        "the log in {} is missing: move it back if it was moved, or {REPLACE}",
        folder.display()
    )]
    MissingLog {
        /// The log directory.
        folder: PathBuf,
    },
    /// The directory was deleted, replaced or unmounted while the store was open, or a segment was replaced
    /// or could not be written again. A restart would not find what the store writes.
    #[error(
        "{} was deleted, replaced or unmounted while it was in use: put the original back, but \
         never a copy, or {REPLACE}",
        path.display()
    )]
    Vanished {
        /// The path of the directory or the segment.
        path: PathBuf,
    },
    /// A group's log has a gap, although no file is corrupt.
    #[error("the log of group {group} lacks entry {index}; {REPLACE}")]
    Hole {
        /// The group ID.
        group: GroupId,
        /// The index of the missing entry.
        index: u64,
    },
    /// A stored value cannot be decoded as the group's type. The usual cause is that the group was
    /// written with a different `RaftTypeConfig`.
    #[error("the {what} of group {group} cannot be decoded with the given Raft types")]
    Unreadable {
        /// The group ID.
        group: GroupId,
        /// The kind of value, such as "vote" or "log entry".
        what: &'static str,
        /// The decoding error.
        #[source]
        source: Arc<CodecError>,
    },
    /// A value was not written, because its encoding would not decode to the same value.
    #[error("the {what} of group {group} was not written, because it could not be read back")]
    Unwritable {
        /// The group ID.
        group: GroupId,
        /// The kind of value, such as "vote" or "log entry".
        what: &'static str,
        /// The encoding error.
        #[source]
        source: Arc<CodecError>,
    },
    /// An entry was not written, because it is too large.
    #[error("entry {index} of group {group} has {bytes} bytes; the limit is {ENTRY_BYTES_MAX}")]
    EntryTooLarge {
        /// The group ID.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The entry's encoded size in bytes.
        bytes: usize,
    },
    /// An entry was not written, because it does not directly follow the last entry.
    #[error("entry {index} of group {group} is out of order: expected entry {next}")]
    OutOfOrder {
        /// The group ID.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The expected index.
        next: u64,
    },
    /// The group's log is still in use. Only one Raft may use a group's log at a time.
    #[error("the log of group {group} is in use: shut its Raft down first")]
    GroupInUse {
        /// The group ID.
        group: GroupId,
    },
    /// The configured segment size is out of range.
    #[error(
        "segment_bytes is {bytes}, but must be from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}"
    )]
    SegmentBytes {
        /// The requested size in bytes.
        bytes: u64,
    },
    /// The store is closed.
    #[error("the log store is closed")]
    Closed,
}

fn whose(group: Option<GroupId>) -> String {
    match group {
        Some(group) => format!("in a record of group {group}"),
        None => "in a record whose group cannot be read".to_owned(),
    }
}

/// Logs a codec's error, which may quote a command, and returns a form that the status may show.
fn log_and_redact(group: GroupId, what: &str, error: &CodecError) -> Box<Redacted> {
    tracing::error!(
        target: "quicraft::log_store", group = group.get(), error = Redacted::reveal(error),
        "the {what} does not fit the group's types"
    );
    Box::new(error.redacted())
}

impl LogStoreError {
    /// Returns a function that converts an encoding error to [`Self::Unwritable`]. `what` names the
    /// kind of value that was being written.
    pub(super) fn unwritable(
        group: GroupId,
        what: &'static str,
    ) -> impl FnOnce(CodecError) -> Self {
        move |source| Self::Unwritable {
            group,
            what,
            source: Arc::new(CodecError::Encode(log_and_redact(group, what, &source))),
        }
    }

    /// Returns a function that converts a decoding error to [`Self::Unreadable`]. `what` names the
    /// kind of value that was being read.
    pub(super) fn unreadable(
        group: GroupId,
        what: &'static str,
    ) -> impl FnOnce(CodecError) -> Self {
        move |source| Self::Unreadable {
            group,
            what,
            source: Arc::new(CodecError::Decode(log_and_redact(group, what, &source))),
        }
    }

    /// Returns a function that wraps an I/O error with the operation and the path.
    pub(super) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::from_io(action, path, source)
    }

    /// Wraps an I/O error with the operation and the path.
    pub(super) fn from_io(
        action: &'static str,
        path: impl Into<PathBuf>,
        source: io::Error,
    ) -> Self {
        Self::Io {
            action,
            path: path.into(),
            source: Arc::new(source),
        }
    }
}

/// Wraps a `LogStoreError` in an `io::Error`, which is the error type of openraft's storage traits.
impl From<LogStoreError> for io::Error {
    fn from(error: LogStoreError) -> Self {
        Self::other(error)
    }
}
