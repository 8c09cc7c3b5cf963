//! The limits of snapshots, state machines and disk watches. The log store has
//! [its own limits](crate::log_store::limits).

use std::time::Duration;

/// The default reserve of free space on a disk of 3 GiB or more: 1 GiB. A smaller disk reserves a
/// third of its size. The reserve holds the writes that are in flight, deletes and snapshots.
pub(crate) const RESERVE_BYTES: u64 = 1 << 30;

/// The reserve of free inodes: 256, or a twentieth of the inodes if that is less. Below it, a disk is low on
/// space however many bytes are free.
pub(crate) const RESERVE_INODES: u64 = 256;

/// The assumed highest rate at which a disk fills, in bytes per second: 1 GiB. Free space is
/// measured again before writes at this rate could reach the reserve.
pub(crate) const FILL_RATE_MAX: u64 = 1 << 30;

/// The shortest interval between two measurements of free space: 20 ms.
pub(crate) const SPACE_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The longest interval between two measurements of free space: 500 ms.
pub(crate) const SPACE_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The number of bytes after which a snapshot that is being written is synced: 16 MiB. One large
/// sync at the end would delay the log's syncs on the same disk.
pub const SNAPSHOT_SYNC_BYTES: u64 = 16 << 20;

/// The maximum number of entries that a state machine applies before it lets reads run: 256.
pub(crate) const APPLY_ENTRIES_MAX: usize = 256;

/// How long a batch of entries may take and still count as short: 10 ms. After a slower one, a state
/// machine applies its entries on a thread of its own until it is fast again.
pub(crate) const APPLY_INLINE_MAX: Duration = Duration::from_millis(10);

/// How long the short jobs of all groups may occupy one thread before another thread is added:
/// 2 ms. Each slow batch or query that is ahead of a job can delay the job by this much.
pub(crate) const SHORT_WORK_MAX: Duration = Duration::from_millis(2);

/// The number of threads that a node's slow reads share: 384, which is three quarters of tokio's
/// default blocking pool. One state may use all of them. Every state can also run one read that
/// does not count towards this limit.
pub(crate) const READ_THREADS_MAX: usize = 384;

/// The pause after a failed attempt to replace a snapshot that cannot be read: 5 s. Without it, a
/// follower that needs the snapshot would keep the leader serializing its state.
pub(crate) const REBUILD_PAUSE: Duration = Duration::from_secs(5);

/// The interval at which the storage checks the files that a restart would read: 10 s. A snapshot that
/// cannot be opened is replaced with a new one.
pub(crate) const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long a snapshot and the log after it are kept for an interrupted transfer to a follower: 10
/// minutes. The follower keeps its part of the snapshot for as long.
pub(crate) const DEFERRED_SNAPSHOT_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// How long the snapshot of a [durable](crate::Durable) state is kept if nothing reads it: 1 minute.
pub(crate) const UNREAD_SNAPSHOT_LIFETIME: Duration = Duration::from_secs(60);

/// How long a stage of a copy runs before its [progress](crate::CopyProgress) is reported: 1 s.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// The pause before a failed digest is computed once more: 1 s. A failed digest can get the replica
/// outvoted, which should not happen because of a brief shortage of memory or file descriptors.
pub(crate) const DIGEST_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The combined size of the snapshots in progress is limited to the total size of all states
/// divided by this value. A larger snapshot runs alone.
pub(crate) const SAVED_STATES_DIVISOR: u64 = 4;
