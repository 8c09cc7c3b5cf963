//! The store's limits, each with its unit, its rationale and the behaviour at the limit.

use std::time::Duration;

/// The maximum total size of queued and in-progress write operations, in bytes. At the limit,
/// callers wait until a commit frees space.
///
/// 32 MiB holds dozens of full batches of commands. That is far more than is needed to keep
/// a disk busy, and is modest compared with the database cache.
pub const QUEUE_BYTES: usize = 32 * 1024 * 1024;

/// The maximum number of queued write operations. At the limit, callers wait. The limit is high
/// enough for several hundred groups to queue a few operations each.
pub const QUEUE_OPERATIONS: usize = 4096;

/// The maximum total size of the queued operations that are combined into one commit, in bytes.
/// This limits how long an fsync takes, and therefore how long it delays the next commands.
pub const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of queued operations that are combined into one commit.
pub const BATCH_OPERATIONS: usize = 1024;

/// How long a caller waits for its commit before it fails with `StoreError::Stalled`.
///
/// A disk that needs more than this time to write 8 MiB is broken, and a node that cannot write
/// must not appear healthy.
pub const COMMIT_DEADLINE: Duration = Duration::from_secs(60);

/// The size in bytes of the entries that are read at a time while an old log is moved into files.
pub const MOVE_BYTES: usize = 1024 * 1024;

/// The maximum total size of the commands that are applied in one batch, in bytes. This limits
/// memory use while a lagging group catches up.
pub const APPLY_BYTES: usize = 1024 * 1024;

/// The maximum number of entries that are applied in one batch. openraft reads at most 300 entries
/// at a time. See also [`APPLY_BYTES`].
pub const APPLY_ENTRIES: usize = 512;

/// The maximum size in bytes of the entries that a group applies on its own task. The writer thread
/// applies larger batches, because copying and hashing them would keep other tasks waiting.
pub const APPLY_INLINE_BYTES: usize = 64 * 1024;

/// The size of the log entry cache that all groups share, in bytes.
pub const LOG_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// The size that a log file may reach before a new file is started, in bytes. In addition to the
/// files that hold current log entries, up to four more files may exist.
pub const LOG_SEGMENT_BYTES: u64 = 32 * 1024 * 1024;

/// The total size of applied entries, in bytes, that triggers a snapshot regardless of the number
/// of entries.
///
/// If the group's last snapshot is larger than `LOG_BYTES`, the size of that snapshot is the
/// threshold instead. A log therefore grows to `LOG_BYTES` or to the size of the group's data,
/// whichever is larger. A quarter of `LOG_BYTES` may be kept in addition, for lagging followers.
pub const LOG_BYTES: u64 = 64 * 1024 * 1024;

/// The minimum total size of the deleted keys and values that trigger a snapshot, in bytes. Smaller
/// amounts are not worth the snapshot's syncs.
pub const DELETED_BYTES_MIN: u64 = 1024 * 1024;

/// The minimum number of bytes that a snapshot must release if it is built only because the disk is
/// low on space.
pub const RELEASED_BYTES_MIN: u64 = 64 * 1024;

/// The size in bytes above which the database file may be compacted at startup.
pub const COMPACTION_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The database file is compacted at startup if it is this many times as large as all snapshots and
/// log entries together. Even a database without obsolete data can reach half of this ratio,
/// because redb rounds up the size of its pages and grows its file by doubling it.
pub const COMPACTION_RATIO: u64 = 8;

/// How often a group checks whether it can build a snapshot, while disk space is short.
pub const SPACE_PAUSE: Duration = Duration::from_secs(1);

/// The minimum pause after measuring the size of a group's data, as a multiple of the time that the
/// measurement took. This keeps the measurements of large groups from occupying the disk.
pub const MEASURE_PAUSE_FACTOR: u32 = 4;

/// The number of obsolete rows that one commit deletes. Rows become obsolete when a group is erased
/// or a snapshot is installed.
///
/// Deletion is spread over many commits, so that replacing a large state does not delay other
/// groups. A commit that adds more rows than this limit may delete as many rows as it adds.
/// Otherwise, the database file of a busy node would keep growing.
pub const SWEEP_ROWS: usize = 512;

/// The default size of the in-memory buffer for applied entries, in bytes, including overhead. When
/// the buffer is full, its contents are written to the database.
///
/// A second buffer of the same size may be in memory while it is being written. After a crash,
/// applying the buffered entries again takes about half a second.
pub const MEMTABLE_BYTES: usize = 16 * 1024 * 1024;

/// The factor by which the in-memory buffer for applied entries may exceed its configured size.
///
/// With a large database, it is more efficient to write larger batches. The buffer therefore keeps
/// growing until it holds a quarter as many keys as the database, or until it reaches this factor.
/// The time to apply the buffered entries again after a crash grows by the same factor.
pub const MEMTABLE_GROWTH: usize = 4;

/// The approximate limit on the database pages that one transaction of a background write modifies,
/// in bytes. A larger write is split into several transactions.
///
/// redb uses half of its cache for modified pages. Pages that do not fit in that half have to be
/// written twice.
pub const PART_BYTES: usize = CACHE_BYTES / 4;

/// The approximate size of the modified database pages, in bytes, after which a background write is
/// synced. The sync is delayed until all rows of the current group have been written.
///
/// redb can reuse the old version of a page only after a sync. Rows are scattered over the whole
/// database, so a write with only one sync would need room for two copies of it.
pub const STAGE_BYTES: usize = 128 * 1024 * 1024;

/// The number of consecutive unsynced commits after which a commit is synced to disk. redb frees
/// pages only after a synced commit, so without this limit the database file would keep growing.
pub const UNSYNCED_COMMITS: u32 = 256;

/// The number of unsynced bytes after which a commit is synced to disk. Unsynced data stays in
/// redb's cache, so without this limit, installing a snapshot would fill the cache.
pub const UNSYNCED_BYTES: usize = 16 * 1024 * 1024;

/// The batch size for installing a snapshot, in bytes.
pub const INSTALL_BYTES: usize = 1024 * 1024;

/// The maximum number of snapshots that are built concurrently, across all groups. Further builds
/// wait. The limit is low because each build reads all of a group's data, and competes for the disk
/// with more urgent log writes.
pub const SNAPSHOT_BUILDS: usize = 2;

/// How long a snapshot operation is retried while the process is out of file descriptors. After
/// this time, the group fails.
///
/// The time is long enough to outlast a burst of client connections. It is short enough that the
/// log, which cannot be purged in the meantime, does not fill the disk.
pub const DESCRIPTOR_PATIENCE: Duration = Duration::from_secs(60);

/// The delay between attempts to get a file descriptor.
pub const DESCRIPTOR_PAUSE: Duration = Duration::from_secs(1);

/// The maximum length of a key, in bytes. A snapshot that declares a longer key is rejected before
/// memory is allocated for the key.
pub const KEY_BYTES: usize = 1024;

/// The maximum length of a value, in bytes. A snapshot that declares a longer value is rejected
/// before memory is allocated for the value.
pub const VALUE_BYTES: usize = 1024 * 1024;

/// The maximum size of a snapshot header, in bytes. The header holds a log ID and the group's
/// membership, so its size grows with the number of nodes.
pub const SNAPSHOT_HEADER_BYTES: usize = 1024 * 1024;

/// The maximum size of a database record after decoding, in bytes.
///
/// The limit protects against a corrupt length field in the file. It is large enough for a
/// membership, or for a log entry with the largest allowed key and value.
pub const RECORD_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of shard groups. A configuration with more is rejected.
pub const SHARDS: usize = 4096;

/// The maximum number of groups in a store: all shard groups plus the `meta` group. Opening a
/// further group fails.
pub const GROUPS: usize = SHARDS + 1;

/// The assumed size of a command that changes the cluster state, in bytes. It is used when adding
/// up the size of a batch of entries, and is about the size of the largest possible node record.
pub const META_BYTES: usize = 8 * 1024;

/// The default size of redb's cache, in bytes. Building or installing a snapshot fills the cache,
/// which accounts for most of the memory that those operations use.
pub const CACHE_BYTES: usize = 32 * 1024 * 1024;
