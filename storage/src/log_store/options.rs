//! The options that an application can set when it opens a store.

use super::error::LogStoreError;
use super::limits::{AHEAD_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

/// The preallocated space is at most the segment size divided by this value.
const AHEAD_DIVISOR: u64 = 64;

/// The settings of a [`LogStore`](super::LogStore). An existing directory may be reopened with
/// different settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStoreOptions {
    /// The size in bytes at which a new segment is started. Defaults to 64 MiB, and must be from 64
    /// KiB to 1 GiB.
    ///
    /// The directory uses up to twice the size of all entries, plus four segments. Each segment
    /// uses one file descriptor.
    pub segment_bytes: u64,
    /// The size in bytes of the cache of recent entries, shared by all groups, which lets
    /// replication avoid most disk reads. Defaults to 64 MiB. Each entry counts for its encoded
    /// size plus 160 bytes. The log's index, which takes 12 to 24 bytes for each stored entry,
    /// counts for up to half of the limit.
    ///
    /// At the limit, the oldest entries are evicted. Entries that have not been written yet stay in
    /// memory regardless of this setting, up to 32 MiB.
    pub cache_bytes: usize,
    /// Whether opening fails if the directory holds no log. Defaults to `false`, which starts an
    /// empty log.
    ///
    /// The store cannot distinguish a directory that was deleted from one that never existed. Open
    /// the store before you create the state machine's files, and set this whenever they exist.
    pub must_exist: bool,
}

impl Default for LogStoreOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            must_exist: false,
        }
    }
}

impl LogStoreOptions {
    /// Returns the number of bytes to preallocate after the last record.
    pub(super) fn ahead_bytes(&self) -> usize {
        let part = self.segment_bytes / AHEAD_DIVISOR;
        AHEAD_BYTES_MAX.min(usize::try_from(part).unwrap_or(usize::MAX))
    }

    /// Validates the options.
    pub(super) fn check(&self) -> Result<(), LogStoreError> {
        let bytes = self.segment_bytes;
        if (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) {
            Ok(())
        } else {
            Err(LogStoreError::SegmentBytes { bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_size_must_be_within_bounds() {
        let of = |segment_bytes| LogStoreOptions {
            segment_bytes,
            ..LogStoreOptions::default()
        };
        for (bytes, is_taken) in [
            (SEGMENT_BYTES_MIN - 1, false),
            (SEGMENT_BYTES_MIN, true),
            (SEGMENT_BYTES_MAX, true),
            (SEGMENT_BYTES_MAX + 1, false),
        ] {
            assert_eq!(of(bytes).check().is_ok(), is_taken, "{bytes}");
        }
    }
}
