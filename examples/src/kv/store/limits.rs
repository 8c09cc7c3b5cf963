//! The store's limits, each with its unit, its rationale and the behaviour at the limit.

use std::time::Duration;

/// The maximum size, in bytes, of queued and in-progress write operations. At the limit, callers
/// wait for a commit to free space. 32 MiB holds a few hundred full append batches, which is far
/// more than a disk needs to stay busy and modest compared with the cache.
pub const QUEUE_BYTES: usize = 32 * 1024 * 1024;

/// The maximum number of queued write operations. At the limit, callers wait. It leaves room for a
/// few operations from each of several hundred groups.
pub const QUEUE_OPERATIONS: usize = 4096;

/// The maximum number of bytes that one commit takes from the queue. This bounds the duration of an
/// fsync, and so how long a vote can wait behind one.
pub const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of operations that one commit takes from the queue.
pub const BATCH_OPERATIONS: usize = 1024;

/// How long a caller waits for its commit before failing with `StoreError::Stalled`. A disk that
/// needs longer for 8 MiB is broken, and a node that cannot write must not appear healthy.
pub const COMMIT_DEADLINE: Duration = Duration::from_secs(60);

/// The maximum number of bytes that one log read for replication returns. A read always returns at
/// least one entry. openraft limits append requests only by entry count, so this bounds their size.
pub const READ_BYTES: usize = 1024 * 1024;

/// The maximum size, in bytes, of the commands in one apply operation. This bounds memory use while
/// a lagging group catches up.
pub const APPLY_BYTES: usize = 1024 * 1024;

/// The maximum number of entries in one apply operation; see [`APPLY_BYTES`]. openraft reads at
/// most 300 entries at a time.
pub const APPLY_ENTRIES: usize = 512;

/// The number of bytes of durable log entries that each group caches, so that replication and
/// applying rarely read the disk. At the limit, the oldest entries are evicted. 64 groups use at
/// most 16 MiB.
pub const TAIL_BYTES: usize = 256 * 1024;

/// The size, in bytes, of the entry cache that all groups share when the logs are in files.
pub const LOG_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// The size, in bytes, at which a new log file is started. Up to four files may exist beyond those
/// that the logs need.
pub const LOG_SEGMENT_BYTES: u64 = 32 * 1024 * 1024;

/// The number of applied bytes after which a group builds a snapshot, regardless of the entry
/// count, unless its data is larger. A log therefore grows to this size or to the size of the
/// group's data.
pub const LOG_BYTES: u64 = 64 * 1024 * 1024;

/// The number of rows that one commit removes from purged logs and replaced snapshots. Removal is
/// spread over many commits, so that purging 10,000 entries does not delay a vote. A commit that
/// adds more rows than this also removes that many, or the file of a busy node would keep growing.
pub const SWEEP_ROWS: usize = 512;

/// The default number of bytes of applied entries, including overhead, to buffer before writing
/// them to the database. The same amount again may be in the process of being written. Reapplying
/// them after a crash takes about half a second.
pub const MEMTABLE_BYTES: usize = 16 * 1024 * 1024;

/// The factor by which the buffer may exceed its limit while it covers less than a quarter of the
/// database's keys. The time to reapply it after a crash grows by the same factor.
pub const MEMTABLE_GROWTH: usize = 4;

/// The number of bytes of pages that one write-behind transaction modifies. redb keeps dirty pages
/// in half of its cache, and writes those that do not fit twice.
pub const PART_BYTES: usize = CACHE_BYTES / 4;

/// The number of consecutive unsynced commits after which a sync is forced. redb frees pages only
/// after a synced commit, so the file would otherwise keep growing.
pub const UNSYNCED_COMMITS: u32 = 256;

/// The number of unsynced bytes after which a sync is forced. Unsynced data stays in redb's cache,
/// which a snapshot installation would otherwise fill.
pub const UNSYNCED_BYTES: usize = 16 * 1024 * 1024;

/// The batch size for installing a snapshot, in bytes.
pub const INSTALL_BYTES: usize = 1024 * 1024;

/// The maximum number of concurrent snapshot builds across all groups. Further builds wait. Each
/// build reads all of a group's data, and the log needs the disk more urgently.
pub const SNAPSHOT_BUILDS: usize = 2;

/// How long a snapshot waits for a file descriptor before its group fails. This outlasts a burst of
/// clients, but ends before an unpurged log fills the disk.
pub const DESCRIPTOR_PATIENCE: Duration = Duration::from_secs(60);

/// The delay between attempts to get a file descriptor.
pub const DESCRIPTOR_PAUSE: Duration = Duration::from_secs(1);

/// The maximum key length, in bytes. A snapshot with a longer key is rejected before the key is
/// allocated.
pub const KEY_BYTES: usize = 1024;

/// The maximum value length, in bytes. A snapshot with a longer value is rejected before the value
/// is allocated.
pub const VALUE_BYTES: usize = 1024 * 1024;

/// The maximum size of a snapshot header, in bytes. The header holds a log ID and a membership,
/// which has one row per node.
pub const SNAPSHOT_HEADER_BYTES: usize = 1024 * 1024;

/// The maximum decoded size of a stored record, in bytes. It allows for a membership, or an entry
/// with the largest key and value, and protects against a corrupt length in the file.
pub const RECORD_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of shard groups. A configuration with more is rejected.
pub const SHARDS: usize = 4096;

/// The maximum number of groups in a store: all shards plus the `meta` group. Opening more fails.
pub const GROUPS: usize = SHARDS + 1;

/// The size, in bytes, that a cluster change counts as in an apply batch. It is about the size of
/// the largest node record.
pub const META_BYTES: usize = 8 * 1024;

/// The default size of redb's cache, in bytes. Building or installing a snapshot fills the cache,
/// which accounts for most of the memory that those operations use.
pub const CACHE_BYTES: usize = 32 * 1024 * 1024;
