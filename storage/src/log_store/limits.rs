//! The limits of the log store. Each constant documents its unit, its rationale, and what happens
//! when it is reached.

use std::time::Duration;

/// The maximum size of an encoded log entry: 512 MiB. Appending a larger entry fails. The transport
/// replicates at most 500 MiB with any settings, so the store holds whatever `check_command` accepts.
pub(crate) const ENTRY_BYTES_MAX: usize = 512 << 20;

/// The maximum number of bytes queued or being written, across all groups: 32 MiB. That is several
/// hundred full appends, more than enough to keep a disk busy. At the limit, appends wait. A larger
/// entry waits until it is the only one.
pub(crate) const QUEUE_BYTES: usize = 32 << 20;

/// The maximum number of queued operations, across all groups. This is enough for a thousand groups
/// to queue a few operations each. At the limit, callers wait.
pub(crate) const QUEUE_OPERATIONS: usize = 4_096;

/// The size at which the writer stops adding queued operations to one write: 8 MiB. This limits how
/// long a vote has to wait for the preceding write.
pub(crate) const BATCH_BYTES: usize = 8 << 20;

/// The maximum number of operations that one write takes from the queue.
pub(crate) const BATCH_OPERATIONS: usize = QUEUE_OPERATIONS;

/// The longest time for which a committed log ID waits for a write that it can share: 100 ms.
/// Nothing waits for this record, and a node that loses it learns the ID again from its leader.
pub(crate) const COMMIT_RECORD_DELAY: Duration = Duration::from_millis(100);

/// The memory that a cached entry takes in addition to its encoding: 160 bytes. That covers its slot,
/// its reference count and the allocator's overhead, and counts towards
/// [`cache_bytes`](super::LogStoreOptions::cache_bytes).
pub(crate) const CACHED_ENTRY_OVERHEAD: usize = 160;

/// The size above which an append is split into parts, so that it fits in the queue: 4 MiB.
pub(crate) const APPEND_BYTES: usize = 4 << 20;

/// The maximum total size of the entries that one read for replication returns: 1 MiB. At least one
/// entry is always returned. The limit is needed because openraft limits append requests only by
/// the number of entries.
pub(crate) const READ_BYTES: usize = 1 << 20;

/// The number of bytes that compaction copies from old segments during one write: 128 KiB.
///
/// At 100 MB/s, the copy delays other operations by a millisecond. A write of more than 128 KiB
/// copies as many bytes as it writes, so that compaction keeps pace with the directory's growth.
pub(crate) const CARRY_BYTES: usize = 128 << 10;

/// The shortest time for which a removed entry stays on the disk, unless its segment is released
/// anyway: 5 s. Groups are often deleted one after another, and one pass should cover many of them.
pub(crate) const ERASURE_DELAY_MIN: Duration = Duration::from_secs(5);

/// The longest time for which a removed entry waits for a pass that erases it: 1 hour.
pub(crate) const ERASURE_DELAY_MAX: Duration = Duration::from_secs(60 * 60);

/// The average rate at which erasure writes, between those two limits: 256 KiB/s. That is a quarter
/// of a percent of a slow disk. A log of more than 900 MiB is copied at most once per hour.
pub(crate) const ERASURE_BYTES_PER_SECOND: u64 = 256 << 10;

/// The smallest segment size that the [options](super::LogStoreOptions) may set: 64 KiB. Smaller
/// segments would consist mostly of the group state that each one starts with.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The largest allowed segment size: 1 GiB. Offsets are 32 bits wide, and recovery reads one whole
/// segment into memory at a time.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The maximum number of zero bytes preallocated after the last record: 256 KiB, or 1/64 of the
/// segment size if that is less. A sync within this space writes only the records, while a sync
/// that extends the file takes about 50% longer.
pub(crate) const AHEAD_BYTES_MAX: usize = 256 << 10;

/// The interval at which the store checks that its files still exist: 1 s. If two checks in a row
/// find that a segment is gone, it is written again. The store fails if its directory is gone.
pub(crate) const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);
