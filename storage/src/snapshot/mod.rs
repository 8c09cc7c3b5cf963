//! Crash-safe, checksummed snapshot files.
//!
//! Each group has at most one snapshot, in a file named after the group's ID, such as `7.snapshot`.
//! A new snapshot is written to a temporary file, synced, and then renamed.
//!
//! # The format, version 1
//!
//! ```text
//! file    = "QUICSNAP" | version u32 | block ... | trailer
//! block   = 256 KiB of data, or less in the last block | checksum u32
//! trailer = metadata | metadata length u32 | data length u64 | group ID u64 | checksum u32
//! ```
//!
//! Integers are little-endian, and checksums are CRC-32. A block's checksum also covers the block's
//! number. The metadata is openraft's `SnapshotMeta`, encoded as on the wire (PROTOCOL.md, R19). It
//! comes last because a follower learns it only after it has received the data.
//!
//! Only the data is sent to other nodes. Every block is verified when it is read, so damaged data
//! is neither loaded nor sent. A running group replaces a damaged or deleted snapshot with a new one.

mod directory;
mod file;
mod memory;
mod transfer;

pub use directory::Snapshots;
pub(crate) use directory::{Draft, LOCK, SnapshotDirectory, StorageId, Suspicion, open_stored};
pub(crate) use file::{Contents, lacks_room};
pub(crate) use transfer::OnUnreadable;
pub use transfer::{IncomingSnapshot, SnapshotData};
