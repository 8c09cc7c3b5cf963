//! Tracks the free space of one disk, and the operations that are running on it. [`LogSizes`]
//! adds the space that each group's log takes, because openraft counts only entries.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::copies::AllCopies;
use crate::disk_space::{DiskSpace, device_of};
use crate::limits::{
    FILL_RATE_MAX, RESERVE_BYTES, RESERVE_INODES, SAVED_STATES_DIVISOR, SPACE_INTERVAL_MAX,
    SPACE_INTERVAL_MIN,
};
use crate::progress::Meters;
use crate::restart::RestartChecks;
use crate::{CopyProgress, CopyStage, SnapshotErrors, Usage};

/// The default reserve of bytes is at most the size of the disk divided by this value.
const RESERVE_BYTES_DIVISOR: u64 = 3;

/// The reserve of inodes is at most their limit divided by this value.
const RESERVE_INODES_DIVISOR: u64 = 20;

/// Refused writes resume once the free space exceeds the reserve by the reserve divided by this
/// value.
const RESUME_MARGIN_DIVISOR: u64 = 8;

/// A [`Margin::HalfReserve`] is at most the size of the file times this value.
const SMALL_FILE_MARGIN_FACTOR: u64 = 4;

/// Tracks the free space of one disk, and the operations that are running on it. May be cloned to
/// obtain another handle to the same state.
///
/// Pass the watch to the manager's `RaftManager::watch_disk`, or call [`DiskWatch::update`]
/// yourself. The log store has its own watch, which a state machine on the same disk can share.
#[derive(Clone)]
pub struct DiskWatch(Arc<Shared>);

struct Shared {
    path: PathBuf,
    measure: Box<dyn Fn() -> io::Result<DiskSpace> + Send + Sync>,
    buffers: Mutex<Vec<Box<dyn Fn() -> u64 + Send>>>,
    is_low: watch::Sender<bool>,
    snapshot_errors: SnapshotErrors,
    restart_checks: RestartChecks,
    meters: Meters,
    copies: AllCopies,
    /// The watches of the other disks that hold parts of the same data.
    others: Mutex<Vec<DiskWatch>>,
    /// The one of them that holds the snapshots, unless this disk does.
    snapshot_disk: OnceLock<DiskWatch>,
    state: Mutex<State>,
}

impl Shared {
    /// Measures the space, less what the buffers will need. This function blocks.
    fn space(&self) -> io::Result<DiskSpace> {
        // Read the buffer sizes before the free space, so that data which is flushed in between is
        // not missed.
        let buffered: u64 = lock(&self.buffers).iter().map(|bytes| bytes()).sum();
        let space = (self.measure)()?;
        if space.is_unknown() {
            let reason = "the file system reports no size";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        Ok(DiskSpace {
            free: space.free.saturating_sub(buffered),
            ..space
        })
    }
}

#[derive(Default)]
struct State {
    /// The running operations, oldest first.
    operations: BTreeMap<u64, Running>,
    next_operation: u64,
    /// The latest measurement, if there is one.
    level: Option<DiskLevel>,
    lacks_bytes: bool,
    lacks_inodes: bool,
    /// The total size of all claims, in bytes.
    claimed: u64,
}

/// A disk operation that has not ended yet.
#[derive(Clone, Copy)]
struct Running {
    operation: &'static str,
    began: Instant,
}

/// The disk space that a group needs for a copy of its state.
struct CopyNeed {
    group: GroupId,
    bytes: u64,
    is_durable: bool,
}

/// The free space of a disk and its reserve, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskLevel {
    /// The free space.
    pub free: u64,
    /// The free space below which new data is refused.
    pub reserve: u64,
    /// The use of the disk's inodes, or `None` if they have no known limit.
    pub inodes: Option<Usage>,
}

impl DiskLevel {
    fn new(space: DiskSpace, reserve: Option<u64>) -> Self {
        Self {
            free: space.free,
            reserve: reserve
                .unwrap_or_else(|| RESERVE_BYTES.min(space.total / RESERVE_BYTES_DIVISOR)),
            inodes: space.inodes,
        }
    }

    /// Returns whether less than half of the reserve of bytes or of inodes is left.
    #[doc(hidden)]
    pub fn is_almost_full(self) -> bool {
        self.free < self.reserve / 2
            || self
                .inodes
                .is_some_and(|inodes| inodes.free() < inode_reserve(inodes) / 2)
    }

    /// Returns whether too few inodes are free for writes. The margin is the same as for
    /// [bytes](Self::needed).
    fn lacks_inodes(self, is_low: bool) -> bool {
        let Some(inodes) = self.inodes else {
            return false;
        };
        let reserve = inode_reserve(inodes);
        let margin = if is_low {
            reserve / RESUME_MARGIN_DIVISOR
        } else {
            0
        };
        inodes.free() < reserve + margin
    }

    /// Returns the free space that writes need. Refused writes resume only at an eighth above the
    /// reserve, so that they do not stop and start with every measurement.
    #[doc(hidden)]
    pub const fn needed(self, is_low: bool) -> u64 {
        let margin = if is_low {
            self.reserve / RESUME_MARGIN_DIVISOR
        } else {
            0
        };
        self.reserve.saturating_add(margin)
    }

    /// Returns how long the next measurement can wait.
    fn interval(self, is_low: bool) -> Duration {
        let room = self.free.abs_diff(self.needed(is_low));
        let bytes_per_millisecond = FILL_RATE_MAX / 1_000;
        let to_fill = Duration::from_millis(room / bytes_per_millisecond);
        to_fill.clamp(SPACE_INTERVAL_MIN, SPACE_INTERVAL_MAX)
    }

    /// Returns the space that is missing to write `bytes` more bytes to a file, which then has `size`
    /// bytes.
    fn missing_for(self, bytes: u64, size: u64, margin: Margin) -> u64 {
        let margin = match margin {
            Margin::HalfReserve => {
                let small_file_margin = size.saturating_mul(SMALL_FILE_MARGIN_FACTOR);
                small_file_margin.min(self.reserve / 2)
            }
            Margin::Reserve => {
                let is_low = true;
                let needed_to_resume = self.needed(is_low);
                needed_to_resume.min(self.reserve.saturating_add(size))
            }
        };
        let needed = bytes.saturating_add(margin);
        needed.saturating_sub(self.free)
    }
}

/// Returns the number of free inodes below which new data is refused.
fn inode_reserve(inodes: Usage) -> u64 {
    RESERVE_INODES.min(inodes.limit / RESERVE_INODES_DIVISOR)
}

/// The free space that a file must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Margin {
    /// Half of the reserve. A small file needs a smaller margin, because otherwise a nearly full disk
    /// could never write the snapshots that free it.
    HalfReserve,
    /// The whole reserve, and some room for the writes that arrive while the file exists.
    Reserve,
}

impl Debug for DiskWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DiskWatch").field(&self.0.path).finish()
    }
}

impl DiskWatch {
    /// Creates a watch for the file system that holds the directory `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self::measured_by(path.clone(), move || DiskSpace::of_path(&path))
    }

    /// Creates a watch that gets the disk's space from `measure`, for example to apply a quota.
    /// `measure` may block. `path` is used only in messages and metrics.
    #[doc(hidden)]
    pub fn measured_by(
        path: impl Into<PathBuf>,
        measure: impl Fn() -> io::Result<DiskSpace> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared {
            path: path.into(),
            measure: Box::new(measure),
            buffers: Mutex::default(),
            is_low: watch::Sender::new(false),
            snapshot_errors: SnapshotErrors::default(),
            restart_checks: RestartChecks::default(),
            meters: Meters::default(),
            copies: AllCopies::default(),
            others: Mutex::default(),
            snapshot_disk: OnceLock::new(),
            state: Mutex::default(),
        }))
    }

    /// Returns the directory that is being watched.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns the watch of the disk that holds `directory`, which may be a link or a mount point. A
    /// watch is added to [`others`](Self::others) if that disk is new. This method blocks, and is for
    /// Quicraft's other crates.
    #[doc(hidden)]
    #[must_use]
    pub fn include(&self, directory: &Path) -> Self {
        let device = device_of(directory);
        let holds_directory = |disk: &Self| device_of(disk.path()) == device;
        if device.is_none() || holds_directory(self) {
            return self.clone();
        }
        let mut others = lock(&self.0.others);
        if let Some(known) = others.iter().find(|disk| holds_directory(disk)) {
            return known.clone();
        }
        let added = Self::new(directory);
        others.push(added.clone());
        added
    }

    /// Returns the watches of the other disks that hold parts of the same data. This method is for
    /// Quicraft's other crates.
    #[doc(hidden)]
    pub fn others(&self) -> Vec<Self> {
        lock(&self.0.others).clone()
    }

    /// Records that the snapshots are written to `disk`.
    pub(crate) fn set_snapshot_disk(&self, disk: Self) {
        if !disk.is(self) {
            self.0.snapshot_disk.get_or_init(|| disk);
        }
    }

    /// Returns the watch of the disk whose space the snapshots use.
    pub(crate) fn snapshot_disk(&self) -> &Self {
        self.0.snapshot_disk.get().unwrap_or(self)
    }

    /// Returns the errors of the [state machines](crate::Machine) that cannot write a snapshot to
    /// this disk.
    pub fn snapshot_errors(&self) -> &SnapshotErrors {
        &self.0.snapshot_errors
    }

    /// Returns the checks of the files on this disk that a restart needs. This method is for Quicraft's other
    /// crates.
    #[doc(hidden)]
    pub fn restart_checks(&self) -> &RestartChecks {
        &self.0.restart_checks
    }

    /// Returns the progress of the snapshots on this disk that have been saved, sent, received or
    /// loaded for at least a second, and are not done yet.
    pub fn copies(&self) -> Vec<CopyProgress> {
        self.0.meters.read()
    }

    pub(crate) fn meters(&self) -> &Meters {
        &self.0.meters
    }

    pub(crate) fn all_copies(&self) -> &AllCopies {
        &self.0.copies
    }

    /// Returns the number of bytes that each [state machine](crate::Machine) on this disk lacks to
    /// write or receive a copy of its state. Groups that lack nothing are left out.
    ///
    /// The result is an estimate from the latest [update](Self::update). Copies that are running do
    /// not count as used space, because their files are deleted afterwards.
    #[doc(hidden)]
    pub fn missing_for_copies(&self) -> BTreeMap<GroupId, u64> {
        let disk = self.snapshot_disk();
        let Some(mut level) = disk.level() else {
            return BTreeMap::new();
        };
        for copy in self.copies() {
            let on_disk = match copy.stage {
                CopyStage::Receiving => copy.bytes,
                CopyStage::Loading => copy.total,
                CopyStage::Saving | CopyStage::Sending => 0,
            };
            level.free = level.free.saturating_add(on_disk);
        }

        let mut needs = Vec::new();
        self.0.copies.for_each(&mut |group, copies| {
            let size = *copies.size();
            if size.is_durable && !size.is_refused && copies.is_active() {
                level.free = level.free.saturating_add(size.of_snapshot());
            } else if size.space_to_copy() > 0 {
                needs.push(CopyNeed {
                    group,
                    bytes: size.space_to_copy(),
                    is_durable: size.is_durable,
                });
            }
        });

        let mut missing = BTreeMap::new();
        for need in needs {
            let margin = disk.margin_for(need.is_durable);
            let bytes = level.missing_for(need.bytes, need.bytes, margin);
            if bytes > 0 {
                missing.insert(need.group, bytes);
            }
        }
        missing
    }

    /// Returns the memory in bytes that the [state machines](crate::Machine) on this disk need while
    /// their snapshots are written, if they are as large as their latest ones. States with files of
    /// their own do not count.
    #[doc(hidden)]
    pub fn memory_while_saving(&self) -> u64 {
        let mut largest = 0;
        let mut total = 0;
        self.0.copies.for_each(&mut |_, copies| {
            let size = copies.size();
            if size.is_in_memory {
                largest = size.bytes.max(largest);
                total += size.bytes;
            }
        });
        let saved_concurrently = largest.max(total / SAVED_STATES_DIVISOR);
        // Saving a state usually takes two more copies of it.
        total.saturating_add(saved_concurrently.saturating_mul(2))
    }

    /// Returns the margin for the snapshot of a state.
    ///
    /// The snapshot of a durable state releases no space, so it must leave the whole reserve free.
    /// If the disk is already low, the smaller margin applies, because a backup or a move to
    /// another node may be the remedy.
    pub(crate) fn margin_for(&self, is_durable: bool) -> Margin {
        if is_durable && !self.is_low() {
            Margin::Reserve
        } else {
            Margin::HalfReserve
        }
    }

    /// Counts a write buffer against the free space. `bytes` returns the disk space that the
    /// buffer's current contents will need.
    ///
    /// Without this, a state machine that writes in large batches could use up the whole reserve
    /// after new data is already being refused.
    pub fn add_buffer(&self, bytes: impl Fn() -> u64 + Send + 'static) {
        lock(&self.0.buffers).push(Box::new(bytes));
    }

    /// Records the start of a disk operation, which ends when the returned guard is dropped.
    /// `operation` completes the phrase "trying to", as in "sync the database".
    ///
    /// Use this for operations that normally take well under a second.
    pub fn begin(&self, operation: &'static str) -> DiskOperation {
        let mut state = lock(&self.0.state);
        let number = state.next_operation;
        state.next_operation += 1;
        state.operations.insert(
            number,
            Running {
                operation,
                began: Instant::now(),
            },
        );
        DiskOperation {
            disk: self.clone(),
            number,
        }
    }

    /// Returns whether the disk is low on bytes or on inodes, so that new data is refused.
    pub fn is_low(&self) -> bool {
        *self.0.is_low.borrow()
    }

    /// Returns whether the disk is [low](Self::is_low) on bytes, rather than only on inodes.
    #[doc(hidden)]
    pub fn lacks_bytes(&self) -> bool {
        self.is_low() && lock(&self.0.state).lacks_bytes
    }

    /// Waits until the disk is low on space.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_until_low(&self) {
        // `self` owns the sender, so the channel cannot close.
        drop(self.0.is_low.subscribe().wait_for(|&is_low| is_low).await);
    }

    /// Claims space for a file of `bytes` bytes, such as a snapshot. Returns `None` if the file
    /// might fill the disk. Hold the claim until the file is written.
    ///
    /// A claim may use the reserve. It succeeds if the free space cannot be measured.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn claim(&self, bytes: u64) -> Option<SpaceClaim> {
        self.claim_leaving(Margin::HalfReserve, bytes).await.ok()
    }

    /// Works like [`Self::claim`] with the given `margin`. The error is the number of missing bytes.
    pub(crate) async fn claim_leaving(
        &self,
        margin: Margin,
        bytes: u64,
    ) -> Result<SpaceClaim, u64> {
        // Read the claims before measuring. A file that is completed during the measurement
        // releases its claim, but may be missing from the measured space.
        let claimed = lock(&self.0.state).claimed;
        self.claim_in(self.measure().await, claimed, bytes, bytes, margin)
    }

    /// Claims `bytes` bytes for the end of a file that will have `size` bytes. `claimed` is the
    /// total of all claims from before `space` was measured.
    fn claim_in(
        &self,
        space: io::Result<DiskSpace>,
        claimed: u64,
        bytes: u64,
        size: u64,
        margin: Margin,
    ) -> Result<SpaceClaim, u64> {
        let free = match space {
            Ok(space) => space.free,
            // A claim succeeds if the free space cannot be measured.
            Err(_) => u64::MAX,
        };
        let mut state = lock(&self.0.state);
        let level = DiskLevel {
            free: free.saturating_sub(claimed.max(state.claimed)),
            reserve: state.level.map_or(0, |level| level.reserve),
            inodes: None,
        };
        let missing = level.missing_for(bytes, size, margin);
        if missing > 0 {
            return Err(missing);
        }

        state.claimed += bytes;
        Ok(SpaceClaim {
            disk: self.clone(),
            bytes,
            size,
            margin,
        })
    }

    async fn measure(&self) -> io::Result<DiskSpace> {
        let shared = Arc::clone(&self.0);
        quicraft_transport::internal::task::spawn_check(move || shared.space()).await?
    }

    /// Measures the free space, and returns how long the next measurement can wait. `reserve` is
    /// the configured reserve in bytes, if there is one.
    ///
    /// # Errors
    ///
    /// Returns the I/O error if the free space cannot be measured.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn update(&self, reserve: Option<u64>) -> io::Result<Duration> {
        let level = DiskLevel::new(self.measure().await?, reserve);

        let mut state = lock(&self.0.state);
        let lacks_bytes = level.free < level.needed(state.lacks_bytes);
        let lacks_inodes = level.lacks_inodes(state.lacks_inodes);
        state.level = Some(level);
        state.lacks_bytes = lacks_bytes;
        state.lacks_inodes = lacks_inodes;
        drop(state);

        let is_low = lacks_bytes || lacks_inodes;
        self.0.is_low.send_if_modified(|known| {
            let has_changed = *known != is_low;
            *known = is_low;
            has_changed
        });
        Ok(level.interval(lacks_bytes))
    }

    /// Returns whether `other` is a clone of this watch.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns the result of the latest [update](Self::update), if there was one.
    pub fn level(&self) -> Option<DiskLevel> {
        lock(&self.0.state).level
    }

    /// Returns the oldest running operation and its age, if that is more than `deadline`.
    pub fn stalled(&self, deadline: Duration) -> Option<(&'static str, Duration)> {
        let oldest = *lock(&self.0.state).operations.values().next()?;
        let age = oldest.began.elapsed();
        if age <= deadline {
            return None;
        }
        Some((oldest.operation, age))
    }
}

/// A running disk operation. Dropping the guard records the end of the operation.
#[derive(Debug)]
#[must_use = "the operation ends when the guard is dropped"]
pub struct DiskOperation {
    disk: DiskWatch,
    number: u64,
}

impl Drop for DiskOperation {
    fn drop(&mut self) {
        lock(&self.disk.0.state).operations.remove(&self.number);
    }
}

/// Disk space that is set aside for a file. Dropping the claim releases the space to other claims.
#[derive(Debug)]
#[must_use = "the space is released when the claim is dropped"]
pub struct SpaceClaim {
    disk: DiskWatch,
    bytes: u64,
    /// The size up to which the file may grow.
    size: u64,
    margin: Margin,
}

impl SpaceClaim {
    /// Extends the claim if necessary, so that a file of `written` bytes can grow by `bytes`.
    /// Returns `false` if that might fill the disk. This function blocks.
    pub(crate) fn extend(&mut self, written: u64, bytes: u64) -> bool {
        let size = written.saturating_add(bytes);
        if size <= self.size {
            return true;
        }

        // Release the old claim, because the new measurement includes the part of the file that has
        // been written.
        let mut state = lock(&self.disk.0.state);
        state.claimed -= std::mem::take(&mut self.bytes);
        let claimed = state.claimed;
        drop(state);

        let space = self.disk.0.space();
        match self.disk.claim_in(space, claimed, bytes, size, self.margin) {
            Ok(claim) => {
                *self = claim;
                true
            }
            Err(_) => false,
        }
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        let mut state = lock(&self.disk.0.state);
        debug_assert!(
            self.bytes <= state.claimed,
            "the total includes every claim"
        );
        state.claimed -= self.bytes;
    }
}

/// Reports the size of a group's log. Pass it to the manager's `GroupSpec::with_log_sizes` to apply
/// `RaftManagerConfig::log_bytes_max` to the group.
pub trait LogSizes: Debug + Send + Sync {
    /// Returns the total size in bytes of the stored entries whose indexes are in `indexes`. This
    /// must not block.
    fn bytes(&self, indexes: Range<u64>) -> u64;

    /// Returns the disk that holds the log. While that disk is low on space, every entry that a
    /// snapshot covers is purged, except for some that a running copy needs.
    fn disk(&self) -> &DiskWatch;

    /// Frees the memory of any entries that the log has cached. The manager calls this once the group
    /// has been idle for 10 to 20 s. It must not block, and does nothing by default.
    fn release_cache(&self) {}
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn disk(free: u64) -> (DiskWatch, Arc<AtomicU64>) {
        let free = Arc::new(AtomicU64::new(free));
        let shared = Arc::clone(&free);
        let measure = move || Ok(DiskSpace::new(shared.load(Ordering::Relaxed), 2_400));
        (DiskWatch::measured_by("data", measure), free)
    }

    #[tokio::test]
    async fn disk_is_low_below_the_reserve_and_recovers_with_a_margin() {
        let (disk, free) = disk(0);
        for (bytes, is_low) in [(800, false), (799, true), (899, true), (900, false)] {
            free.store(bytes, Ordering::Relaxed);
            disk.update(None).await.unwrap();
            assert_eq!(disk.is_low(), is_low, "{bytes}");
        }
        disk.add_buffer(|| 101);
        disk.update(None).await.unwrap();
        assert!(disk.is_low(), "buffered data counts as written");
        let large = DiskSpace::new(0, 1 << 40);
        assert_eq!(DiskLevel::new(large, None).reserve, RESERVE_BYTES);
        assert_eq!(DiskLevel::new(large, Some(7)).reserve, 7);
    }

    #[tokio::test]
    async fn disk_is_low_without_its_reserve_of_inodes_unless_their_limit_is_unknown() {
        let inodes = Arc::new(Mutex::new(Usage::default()));
        let measured = Arc::clone(&inodes);
        let measure = move || Ok(DiskSpace::new(2_400, 2_400).with_inodes(*lock(&measured)));
        let disk = DiskWatch::measured_by("data", measure);
        for (free, limit, is_low) in [
            (0, 0, false),
            (256, 10_000, false),
            (255, 10_000, true),
            (287, 10_000, true),
            (288, 10_000, false),
            (100, 2_000, false),
        ] {
            *lock(&inodes) = Usage::new(limit - free, limit);
            disk.update(None).await.unwrap();
            assert_eq!(
                (disk.is_low(), disk.lacks_bytes()),
                (is_low, false),
                "{free} of {limit}"
            );
        }
    }

    #[tokio::test]
    async fn disk_without_a_size_refuses_nothing() {
        let disk = DiskWatch::measured_by("data", || Ok(DiskSpace::new(0, 0)));
        disk.update(Some(1 << 30)).await.unwrap_err();
        assert!(!disk.is_low() && disk.level().is_none());
        let mut claim = disk.claim(1 << 30).await.unwrap();
        assert!(claim.extend(1 << 30, 1));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn each_other_file_system_gets_one_watch() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskWatch::new(directory.path());
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("/proc", &link).unwrap();
        assert!(disk.include(directory.path()).is(&disk));
        assert!(disk.include(&directory.path().join("missing")).is(&disk));
        let other = disk.include(&link);
        assert!(other.path() == link && disk.include(Path::new("/proc")).is(&other));
        assert_eq!(disk.others().len(), 1);
    }

    #[tokio::test]
    async fn room_for_a_copy_is_that_of_the_disk_with_the_snapshots() {
        let (log, _) = disk(0);
        let (snapshots, free) = disk(2_400);
        log.set_snapshot_disk(snapshots.clone());
        log.update(None).await.unwrap();
        let copies = log.all_copies().add(GroupId::new(7));
        copies.size().set_loaded(500);
        for (bytes, is_missing) in [(2_400, false), (100, true)] {
            free.store(bytes, Ordering::Relaxed);
            snapshots.update(None).await.unwrap();
            assert_eq!(!log.missing_for_copies().is_empty(), is_missing);
        }
    }

    #[tokio::test]
    async fn claims_share_the_free_space() {
        let (disk, free) = disk(1_000);
        disk.update(None).await.unwrap();
        assert!(disk.claim(601).await.is_none(), "half the reserve stays");
        let first = disk.claim(600).await.unwrap();
        assert!(disk.claim(100).await.is_none());
        drop(first);
        assert!(disk.claim(100).await.is_some());
        free.store(50, Ordering::Relaxed);
        assert!(disk.claim(11).await.is_none());
        assert!(disk.claim(10).await.is_some(), "a small file still fits");
    }

    #[tokio::test]
    async fn copy_of_a_durable_state_leaves_the_reserve_unless_the_disk_is_low_anyway() {
        let (disk, free) = disk(1_100);
        let group = GroupId::new(7);
        let claim = |bytes| disk.claim_leaving(disk.margin_for(true), bytes);
        let copies = disk.all_copies().add(group);
        copies.size().is_durable = true;
        for (free_bytes, most) in [(1_100, 200), (799, 399)] {
            free.store(free_bytes, Ordering::Relaxed);
            disk.update(None).await.unwrap();
            copies.size().set_files(most);
            assert!(claim(most).await.is_ok());
            assert_eq!(disk.missing_for_copies(), BTreeMap::new());
            copies.size().set_files(most + 5);
            assert_eq!(claim(most + 1).await.err(), Some(1));
            assert_eq!(disk.missing_for_copies(), [(group, 5)].into());
        }
        drop(copies);
        assert_eq!(disk.missing_for_copies(), BTreeMap::new());
    }

    #[tokio::test]
    async fn growing_file_stops_at_half_of_the_reserve() {
        let (disk, free) = disk(1_000);
        disk.update(None).await.unwrap();
        let mut claim = disk.claim(100).await.unwrap();
        for written in (0..600).step_by(100) {
            assert!(claim.extend(written, 100), "{written}");
            free.fetch_sub(100, Ordering::Relaxed);
        }
        assert!(!claim.extend(600, 1));
        drop(claim);
        assert_eq!(lock(&disk.0.state).claimed, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_operation_is_reported_once_it_exceeds_the_deadline() {
        let (disk, deadline) = (disk(0).0, Duration::from_secs(4));
        let first = disk.begin("sync");
        tokio::time::advance(deadline).await;
        let _second = disk.begin("write");
        assert_eq!(disk.stalled(deadline), None);
        tokio::time::advance(Duration::from_millis(1)).await;
        let age = deadline + Duration::from_millis(1);
        assert_eq!(disk.stalled(deadline), Some(("sync", age)));
        drop(first);
        assert_eq!(disk.stalled(deadline), None);
    }
}
