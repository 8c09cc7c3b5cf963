//! Decides when a replica takes a snapshot.
//!
//! A snapshot is due when the log has grown as large as the last snapshot, when it would release
//! disk space, after a release marker, when a shard that has changed becomes idle, when the last
//! attempt has failed, and when the node shuts down. Quicraft cannot see what a command deletes, so it
//! measures the state from time to time. All shards of a node share one budget for that. A
//! measurement serializes the state as a snapshot does, but writes nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftSnapshotBuilder as _;
use openraft::{LogIdOptionExt as _, Raft};
use quicraft_storage::LogSizes;
use quicraft_transport::GroupId;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::entry::Types;
use super::host::Host;
use super::idle_snapshots::IdleSnapshots;
use super::limits::CONCURRENT_SNAPSHOTS_MAX;
use super::slot::Replica;
use super::state::{Published, ShardMachine};

/// The size of the smallest snapshot that is worth shrinking while the disk has enough space.
const SHRINK_BYTES_MIN: u64 = 1 << 20;

/// The first and the longest pause before a failed snapshot is attempted again.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The settings that determine how eagerly a node releases disk space.
#[derive(Clone, Copy, Debug)]
struct Urgency {
    /// The time between a command and the measurement of the shard's state.
    delay: Duration,
    /// The node's pause after a measurement, as a multiple of the measurement's duration.
    pause_factor: u32,
    /// A snapshot is worthwhile if it frees at least the stored bytes divided by this value.
    gain_divisor: u64,
}

impl Urgency {
    /// Measuring takes 2 % of one core, and rewriting a state releases at least as much as it writes.
    const NORMAL: Self = Self {
        delay: Duration::from_secs(5),
        pause_factor: 50,
        gain_divisor: 2,
    };

    /// New data is being refused, so even a small gain is worth a fifth of one core.
    const LOW_DISK: Self = Self {
        delay: Duration::from_secs(1),
        pause_factor: 4,
        gain_divisor: 16,
    };

    /// Returns the size up to which a new snapshot is worthwhile, if it replaces `stored` bytes.
    const fn worthwhile_bytes(self, stored: u64) -> u64 {
        stored - stored / self.gain_divisor
    }
}

/// Triggers the snapshots of one replica.
pub(super) struct Schedule<'a> {
    pub(super) id: GroupId,
    pub(super) raft: &'a Raft<Types, ShardMachine>,
    pub(super) machine: &'a ShardMachine,
    pub(super) log: &'a dyn LogSizes,
    pub(super) is_durable: bool,
    /// The total cost in bytes of new commands at which a snapshot is replaced even while it is
    /// being copied.
    pub(super) held_bytes_max: u64,
    /// Whether the replica had the first entry of the log before it was opened, so that earlier
    /// code may have applied its commands.
    pub(super) has_old_log: bool,
    pub(super) published: &'a Published,
}

impl Schedule<'_> {
    /// Triggers snapshots until the Raft has stopped. All shards share the budgets of `host`.
    pub(super) async fn run(&self, host: &Host) {
        tokio::select! {
            biased;
            _ = self.limit_log() => {}
            _ = self.release_space(&host.measuring) => {}
            _ = self.cover_markers(&host.upgrading) => {}
            _ = self.cover_idle(&host.idle_snapshots) => {}
            _ = self.retry() => {}
        }
    }

    /// Asks openraft for a snapshot. Returns `None` if the Raft has stopped.
    async fn trigger(&self) -> Option<()> {
        // Boxed, because this future is large and an idle shard would hold several of them.
        Box::pin(self.raft.trigger().snapshot()).await.ok()
    }

    /// Triggers a snapshot whenever the commands since the last trigger are as large as the current
    /// snapshot. The cost of snapshots is then proportional to the writes, whatever the size of the
    /// state. A snapshot that is being copied stays longer, so that the copy can resume.
    ///
    /// Replicas that have started together count the same commands, and would all pause at the same
    /// moment. Each therefore gets a different head start, which only ever shortens an interval.
    async fn limit_log(&self) -> Option<()> {
        let mut applied_bytes = self.published.applied_bytes.subscribe();
        let mut covered = 0;
        let mut used_head_start = 0;
        loop {
            applied_bytes.changed().await.ok()?;
            let applied = *applied_bytes.borrow_and_update();
            let usual_limit = self.machine.snapshot_bytes();
            let head_start = self.head_start(usual_limit);
            let limit = self
                .machine
                .copies()
                .log_limit(usual_limit, self.held_bytes_max);
            if applied - covered + head_start.saturating_sub(used_head_start) >= limit {
                covered = applied;
                used_head_start = head_start;
                self.trigger().await?;
            }
        }
    }

    /// Returns this replica's share of `interval`. The shares of all replicas are evenly spaced.
    fn head_start(&self, interval: u64) -> u64 {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = || metrics.membership_config.nodes();
        let position = members().take_while(|(id, _)| **id != metrics.id).count();
        interval / members().count().max(1) as u64 * position as u64
    }

    /// Triggers a snapshot after each release marker. The next release then neither loads a field
    /// that the marker has cleared, nor replays the commands of the releases before it.
    async fn cover_markers(&self, upgrading: &Semaphore) -> Option<()> {
        let mut upgraded_at = self.published.upgraded_at.subscribe();
        loop {
            let marker = *upgraded_at.borrow_and_update();
            // Boxed, because an idle shard would otherwise hold this large future.
            Box::pin(self.cover_marker(marker, upgrading)).await?;
            upgraded_at.changed().await.ok()?;
        }
    }

    /// Takes a snapshot that includes the marker at `index`, which is 0 if there is no marker.
    async fn cover_marker(&self, index: u64, upgrading: &Semaphore) -> Option<()> {
        if self.covered() < index {
            let _permit = upgrading.acquire().await.ok()?;
            self.cover(index).await?;
        }
        if index > 0 && self.has_old_log {
            // Without the first entry, an empty replica can only start from a snapshot. The others
            // stay, so that a follower that is slightly behind needs no copy.
            self.raft.trigger().purge_log(0).await.ok()?;
        }
        Some(())
    }

    /// Triggers a snapshot whenever the shard has become idle after a command. A process that ends
    /// without a shutdown then leaves no commands for the next one, whose `apply` may differ.
    async fn cover_idle(&self, idle: &IdleSnapshots) -> Option<()> {
        let mut applies = self.raft.watch_apply_progress();
        loop {
            let applied = applies.get();
            if Box::pin(has_changed_since(self.machine, self.covered())).await {
                // Boxed, because a shard that has not changed would otherwise hold this future.
                Box::pin(self.cover_once_idle(idle)).await;
                continue;
            }
            while applies.get() == applied {
                applies.changed().await.ok()?;
            }
        }
    }

    /// Waits until the shard is idle and has its turn, and then takes a snapshot if that does no harm.
    async fn cover_once_idle(&self, idle: &IdleSnapshots) {
        idle.until_idle(|| self.published.latest().at).await;
        // The snapshot of a durable state only syncs its latest changes.
        let bytes = if self.is_durable {
            0
        } else {
            self.machine.snapshot_bytes()
        };
        let turn = idle.turn(bytes).await;

        // A new snapshot would keep a copy from resuming. The other two cases have their own rules.
        let must_wait = self.machine.copies().is_active()
            || self.log.disk().is_low()
            || self.machine.snapshot_error().is_some();
        if !must_wait {
            let applied = self.raft.watch_apply_progress().get().index().unwrap_or(0);
            turn.take(self.cover(applied).map(drop).boxed()).await;
        }
    }

    /// Returns the index of the last entry in the current snapshot, or 0 if there is none.
    fn covered(&self) -> u64 {
        let snapshot = self.raft.watch_snapshot_progress().get();
        snapshot.index().unwrap_or(0)
    }

    /// Triggers snapshots until one includes the entry at `index`, or until one has failed and is
    /// left to [`Schedule::retry`].
    async fn cover(&self, index: u64) -> Option<()> {
        let mut snapshots = self.raft.watch_snapshot_progress();
        while snapshots.get().index().unwrap_or(0) < index {
            // openraft ignores a trigger while it builds an earlier snapshot.
            self.trigger().await?;
            if let Ok(changed) = timeout(RETRY_PAUSE_MIN, snapshots.changed()).await {
                changed.ok()?;
            }
            if self.machine.snapshot_error().is_some() {
                break;
            }
        }
        Some(())
    }

    /// Triggers a snapshot whenever it would be much smaller than the snapshot and log it replaces.
    async fn release_space(&self, measuring: &Semaphore) -> Option<()> {
        let disk = self.log.disk();
        let mut applies = self.raft.watch_apply_progress();
        loop {
            tokio::select! {
                biased;
                () = disk.wait_until_low() => sleep(Urgency::LOW_DISK.delay).await,
                () = sleep(Urgency::NORMAL.delay) => {}
            }

            let was_low = disk.is_low();
            let applied = applies.get();
            // A durable state has a snapshot file only for a transfer or a backup. The file is
            // deleted afterwards, so it needs no shrinking.
            let is_large = !self.is_durable && self.machine.snapshot_bytes() >= SHRINK_BYTES_MIN;
            if !was_low && is_large && self.machine.copies().is_active() {
                continue;
            }
            if was_low || is_large {
                let is_triggered = Box::pin(self.shrink(measuring)).await?;
                // openraft ignores a trigger while it builds an earlier snapshot, so check again.
                if is_triggered && self.machine.snapshot_error().is_none() {
                    continue;
                }
            }

            // Another measurement is pointless until the state has changed or the disk has become low.
            while applies.get() == applied {
                tokio::select! {
                    biased;
                    () = disk.wait_until_low(), if !was_low => break,
                    changed = applies.changed() => changed.ok()?,
                }
            }
        }
    }

    /// Measures the state, and returns whether that has led to a snapshot being triggered.
    async fn shrink(&self, measuring: &Semaphore) -> Option<bool> {
        let _permit = measuring.acquire().await.ok()?;
        let uncovered = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.snapshot.next_index()..metrics.last_applied.next_index()
        };
        if uncovered.is_empty() {
            return Some(false);
        }

        let disk = self.log.disk();
        let began = Instant::now();
        let is_low = disk.is_low();
        let urgency = if is_low {
            Urgency::LOW_DISK
        } else {
            Urgency::NORMAL
        };
        let stored = self.machine.snapshot_bytes() + self.log.bytes(uncovered);
        let is_worthwhile = self.machine.fits_in(urgency.worthwhile_bytes(stored)).await;
        let pause = began.elapsed() * urgency.pause_factor;
        if is_worthwhile {
            self.trigger().await?;
        }

        // The permit is held during the pause, which therefore applies to the whole node.
        tokio::select! {
            biased;
            () = disk.wait_until_low(), if !is_low => {}
            () = sleep(pause) => {}
        }
        Some(is_worthwhile)
    }

    /// Repeats a failed snapshot, which may succeed once the disk has more room. Otherwise an idle
    /// shard would report the failure forever.
    async fn retry(&self) -> Option<()> {
        loop {
            let failure = self.log.disk().snapshot_errors().next(self.id);
            if self.machine.snapshot_error().is_none() {
                failure.await;
            }

            let mut pause = RETRY_PAUSE_MIN;
            sleep(pause).await;
            while self.machine.snapshot_error().is_some() {
                self.trigger().await?;
                pause = RETRY_PAUSE_MAX.min(2 * pause);
                sleep(pause).await;
            }
        }
    }
}

/// Takes a snapshot of each of `replicas` that has changed since its last snapshot, or has lost
/// that snapshot. Their Rafts must have stopped.
///
/// A node is often stopped in order to upgrade it. If the new release applies old commands in
/// another way, replaying them would undo their acknowledged results on all nodes alike, which no
/// comparison could detect.
pub(crate) async fn take_final_snapshots(replicas: Vec<Arc<Replica>>) {
    stream::iter(replicas)
        .for_each_concurrent(CONCURRENT_SNAPSHOTS_MAX, take_final_snapshot)
        .await;
}

/// Returns whether the application's state has changed after the index `covered`, and has not failed.
async fn has_changed_since(machine: &ShardMachine, covered: u64) -> bool {
    let has_changed = machine.read(|state| state.has_changed_since(Some(covered)));
    has_changed.await.unwrap_or(false)
}

async fn take_final_snapshot(replica: Arc<Replica>) {
    let covered = replica
        .group
        .raft()
        .metrics()
        .borrow_watched()
        .snapshot
        .index();
    let mut machine = replica.machine.clone();
    let has_changed = has_changed_since(&machine, covered.unwrap_or(0)).await;
    if has_changed || machine.has_lost_snapshot().await {
        // A failure is logged, and the log still has the commands.
        drop(machine.build_snapshot().await);
    }
}
