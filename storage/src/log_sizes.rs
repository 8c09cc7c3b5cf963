//! Lets the manager limit a group's log in bytes, although openraft counts only entries.

use std::fmt::Debug;
use std::ops::Range;

use crate::DiskWatch;

/// Reports the size of a group's log. Pass it to the manager's `GroupSpec::with_log_sizes` to apply
/// `RaftManagerConfig::log_bytes_max` to the group.
pub trait LogSizes: Debug + Send + Sync {
    /// Returns the total size in bytes of the stored entries whose indexes are in `indexes`. This
    /// must not block.
    fn bytes(&self, indexes: Range<u64>) -> u64;

    /// Returns the disk that holds the log. While that disk is low on space, every entry that a
    /// snapshot covers is purged.
    fn disk(&self) -> &DiskWatch;
}
