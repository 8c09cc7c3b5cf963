//! Online backups of a running cluster, and their verification.
//!
//! [`RaftManager::backup`](crate::RaftManager::backup) writes one snapshot of each group to a
//! stream. [`verify`] checks such a stream without restoring it, and the
//! [`recovery`](crate::recovery) module restores it as a new cluster. The application needs no
//! extra code for a backup, because the snapshots come from its state machines and its
//! [`SnapshotIo`](quicraft_transport::openraft_010::SnapshotIo).
//!
//! # Guarantees
//!
//! - A backup contains every write that was acknowledged before the backup began.
//!   A [partial](crate::RaftManager::backup_partial) backup may lack whole groups, and lists them.
//! - Each group is captured at one point in its log.
//! - Different groups are captured at different times. Of two writes to different groups that are
//!   made during the backup, the backup may contain only the later one.
//!
//! A backup covers the groups that the `meta` group lists, including `meta` itself. It is neither
//! compressed nor encrypted, and its checksums detect damage but not deliberate changes.
//!
//! # File format
//!
//! ```text
//! file  = "QUICRAFT-BACKUP\n" | version u32 | header | { group | chunk ... | entry ... } ... | end
//! frame = kind u8 | length u32 | payload | checksum
//! ```
//!
//! Integers are little-endian, and the version is [`FORMAT_VERSION`]. A frame's checksum is the
//! BLAKE3 hash of the previous checksum, the kind, the length and the payload, so a missing or
//! reordered frame is detected too. The first frame uses 32 zero bytes as the previous checksum.
//!
//! | Kind | Frame | Payload |
//! | --- | --- | --- |
//! | 1 | header | A [`BackupHeader`]. |
//! | 2 | group | A [`BackupGroup`], and the group's term, log IDs and membership. |
//! | 3 | chunk | Up to 128 KiB of the group's snapshot. |
//! | 4 | entry | A log entry that follows the snapshot. Only an export has entries. |
//! | 5 | end | Empty. |
//! | 6 | failure | The reason why the backup failed, in UTF-8. It replaces the rest of the file. |
//!
//! Headers, groups and entries are encoded with their field names, as application values are on
//! the wire.

pub(crate) mod contents;
mod error;
mod file;
mod frame;
mod limits;
mod reader;
pub(crate) mod snapshot_reader;
pub(crate) mod syncing_file;
#[cfg(test)]
mod tests;
mod writer;

pub use contents::{
    BackupGroup, BackupHeader, BackupKind, BackupProgress, BackupSummary, GroupSnapshot,
};
pub(crate) use contents::{GroupHead, RaftHead, decode, encode};
pub use error::BackupError;
pub use frame::FORMAT_VERSION;
pub(crate) use limits::{LEADER_WAIT, SNAPSHOT_RETRY};
pub use reader::{BackupFile, verify};
pub(crate) use reader::{FileReader, Reader};
pub(crate) use writer::Writer;
