//! The limits of backups.

use std::time::Duration;

/// The largest part of a snapshot in one frame. A `SnapshotSink` accepts at most this many bytes in
/// one call.
pub(super) const CHUNK_BYTES_MAX: usize = 128 << 10;

/// The largest payload of any other frame. It is well above the largest log entry that the
/// transport can replicate.
pub(super) const PAYLOAD_BYTES_MAX: usize = 128 << 20;

/// The number of bytes that are read from a snapshot at a time. A snapshot on another node takes
/// one round trip per read.
pub(super) const READ_BYTES: u64 = 1 << 20;

/// How long a backup waits for a group's leader. This is enough for an election on a slow network.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(15);

/// How often a snapshot is requested again. openraft ignores a request while it is building an
/// older snapshot.
pub(crate) const SNAPSHOT_RETRY: Duration = Duration::from_millis(500);
