//! Decides how many log entries a node keeps after its latest snapshot has covered them.
//!
//! openraft keeps a fixed number of such entries, and sends a snapshot to a follower that needs
//! older ones. That is wasteful if the state is large, and the follower never catches up if the
//! entries that are written during the transfer are purged too.
//!
//! openraft is therefore configured to keep more entries than the application asked for, and this
//! module purges the extra ones. If the log reports its sizes, all limits are in bytes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{OptionFuture, join3};
use openraft::async_runtime::WatchReceiver as _;
use openraft::membership::RaftMembership as _;
use openraft::storage::RaftStateMachine;
use openraft::{Config, LogIdOptionExt as _, RaftTypeConfig, SnapshotPolicy};
use quicraft_storage::Copies;
use tokio::time::{Instant, sleep, sleep_until};

use super::LocalRaft;
use super::retention::{Ages, Retention, Share, first_within};
use crate::data::health::LogSizes;

/// How often to check whether entries retained for a follower can be purged, and whether a growing
/// log needs a snapshot.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time without an applied entry after which a group's cached entries are released.
const CACHE_IDLE: Duration = Duration::from_secs(10);

/// The entries that are kept after a snapshot may use `log_bytes_max` divided by this value. When
/// disk space is low, the entries that a running copy needs may use the free space divided by this
/// value.
const KEPT_DIVISOR: u64 = 4;

/// The longest retention time of a group with a single member, whose old entries no follower can need.
/// The delay spares a member that is being added a copy of the state.
const SOLE_MEMBER_RETENTION: Duration = Duration::from_secs(5);

/// Configures openraft to keep at least `most` log entries that a snapshot already covers. Returns
/// the number that the application had configured.
pub(super) fn keep_more(config: &mut Config, most: u64) -> u64 {
    let wanted = config.max_in_snapshot_log_to_keep;
    config.max_in_snapshot_log_to_keep = wanted.max(most);
    wanted
}

/// Purges one group's log after each snapshot, and triggers snapshots by the size of the log.
pub(super) struct LogPurger<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Weak<LocalRaft<C, SM>>,
    /// The number of entries to keep among those that the latest snapshot covers.
    entries_wanted: u64,
    /// If this is set, the log is also limited in bytes.
    sizes: Option<Arc<dyn LogSizes>>,
    retention: Arc<Retention>,
    is_meta: bool,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LogPurger<C, SM> {
    pub(super) fn new(
        raft: &Arc<LocalRaft<C, SM>>,
        entries_wanted: u64,
        sizes: Option<Arc<dyn LogSizes>>,
        retention: Arc<Retention>,
        is_meta: bool,
    ) -> Self {
        Self {
            raft: Arc::downgrade(raft),
            entries_wanted,
            sizes,
            retention,
            is_meta,
        }
    }

    /// Limits the log until the Raft stops. This does not keep the Raft alive.
    pub(super) async fn run(self) {
        let Some(mut snapshots) = self
            .raft
            .upgrade()
            .map(|raft| raft.watch_snapshot_progress())
        else {
            return;
        };
        let sizes = self.sizes.as_deref();
        let purge = async {
            let mut share = Share::new(Arc::clone(&self.retention));
            let mut ages = Ages::default();
            while let Some(raft) = self.raft.upgrade() {
                let was_low = sizes.is_some_and(|sizes| sizes.disk().is_low());
                // The Raft metrics are published later, and may not show the snapshot yet.
                let snapshot_end = snapshots.get().next_index();
                let age_max = sizes.and_then(|_| retention_time(&raft));
                let expired_end =
                    age_max.map_or(0, |limit| ages.update(snapshot_end, limit, Instant::now()));
                let expiry = age_max.and_then(|limit| ages.next_expiry(limit));
                let Purgeable { upto, is_held } =
                    self.purgeable(&raft, snapshot_end, expired_end, &mut share);
                debug_assert!(
                    upto.is_none_or(|upto| upto < snapshot_end),
                    "only entries in the snapshot may be purged"
                );
                if let Some(upto) = upto
                    && Box::pin(raft.trigger().purge_log(upto)).await.is_err()
                {
                    return;
                }
                drop(raft);

                let low = OptionFuture::from(sizes.map(|sizes| sizes.disk().wait_until_low()));
                tokio::select! {
                    changed = snapshots.changed() => if changed.is_err() { return },
                    () = sleep(RECHECK_INTERVAL), if is_held || was_low => {}
                    Some(()) = low, if !was_low => {}
                    Some(()) = OptionFuture::from(expiry.map(sleep_until)) => {}
                }
            }
        };

        // Boxed, so that its memory is freed if the application triggers all snapshots itself.
        let snapshot = sizes.map(|sizes| Box::pin(self.snapshot_by_size(sizes)));
        let release = OptionFuture::from(sizes.map(|sizes| self.release_idle_cache(sizes)));
        let aging = (self.is_meta && sizes.is_some()).then(|| Box::pin(self.snapshot_by_age()));
        tokio::select! {
            biased;
            _ = join3(purge, OptionFuture::from(snapshot), OptionFuture::from(aging)) => {}
            Some(()) = release => {}
        }
    }

    /// Releases the log's cache at the end of each busy period. An idle group sets no timer.
    async fn release_idle_cache(&self, sizes: &dyn LogSizes) {
        let Some(mut applies) = self.raft.upgrade().map(|raft| raft.watch_apply_progress()) else {
            return;
        };
        while applies.changed().await.is_ok() {
            let before = applies.get();
            sleep(CACHE_IDLE).await;
            if applies.get() == before {
                sizes.release_cache();
            }
        }
    }

    /// Triggers a snapshot whenever the applied entries after the latest snapshot exceed
    /// `log_bytes_max`, unless the application triggers all snapshots itself.
    async fn snapshot_by_size(&self, sizes: &dyn LogSizes) {
        let mut applies = match self.raft.upgrade() {
            Some(raft) if raft.config().snapshot_policy != SnapshotPolicy::Never => {
                raft.watch_apply_progress()
            }
            _ => return,
        };
        while let Some(raft) = self.raft.upgrade() {
            let since_snapshot = {
                let metrics = raft.now.borrow_watched();
                metrics.snapshot.next_index()..metrics.last_applied.next_index()
            };
            let config = &raft.origin.config;
            let limit = match &raft.copies {
                Some(copies) => copies.log_limit(config.log_bytes_max, config.catch_up_bytes_max),
                None => config.log_bytes_max,
            };
            let is_due = sizes.bytes(since_snapshot) > limit;
            if is_due {
                let has_stopped = raft.trigger().snapshot().await.is_err();
                if has_stopped {
                    return;
                }
            }
            drop(raft);

            // openraft ignores the trigger while it builds an earlier snapshot, so check again.
            if !is_due && applies.changed().await.is_err() {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Triggers a snapshot at most the retention time after each applied entry. The cluster state
    /// changes too rarely for the other rules, and is small enough to be written that often.
    async fn snapshot_by_age(&self) -> Option<()> {
        let raft = self.raft.upgrade()?;
        let limit = raft.origin.config.log_retention_time?;
        let mut applies = raft.watch_apply_progress();
        let snapshots = raft.watch_snapshot_progress();
        drop(raft);
        loop {
            while applies.get() <= snapshots.get() {
                applies.changed().await.ok()?;
            }
            let applied = applies.get();
            sleep(limit.max(RECHECK_INTERVAL)).await;
            if snapshots.get() < applied {
                self.raft.upgrade()?.trigger().snapshot().await.ok()?;
            }
        }
    }

    /// Returns the entries that can be purged now.
    ///
    /// The latest snapshot covers the entries before `snapshot_end`. Nothing can be purged without
    /// a snapshot. The entries before `expired_end` stay only while a follower or a copy needs them.
    fn purgeable(
        &self,
        raft: &LocalRaft<C, SM>,
        snapshot_end: u64,
        expired_end: u64,
        share: &mut Share,
    ) -> Purgeable {
        let metrics = raft.metrics().borrow_watched().clone();
        let needed_by_followers = metrics
            .replication
            .iter()
            .flatten()
            .filter(|(node, _)| **node != metrics.id && raft.is_responsive(&metrics, node))
            .map(|(_, matched)| matched.next_index())
            .min();
        let first = metrics.purged.next_index();
        let first_recent = snapshot_end.saturating_sub(self.entries_wanted);
        let Some(sizes) = &self.sizes else {
            return purgeable(first, first_recent, needed_by_followers);
        };

        // Returns the first index to keep, if at most `bytes_max` of the entries `from..` stay.
        let keep_within = |from: u64, bytes_max| {
            first_within(from.max(first)..snapshot_end, bytes_max, |indexes| {
                sizes.bytes(indexes)
            })
        };
        let config = &raft.origin.config;
        let copies = raft.copies.as_ref();
        let level = sizes.disk().level();
        if sizes.disk().is_low() {
            // Keep the entries that a running copy needs, within a limit. Otherwise the copy would
            // start again, and use even more space.
            let bytes_max = level.map_or(0, |level| level.free / KEPT_DIVISOR);
            let needed = copies
                .and_then(Copies::needed_by_running)
                .map(|from| keep_within(from, bytes_max));
            return purgeable(first, snapshot_end, needed);
        }

        // Leave room for the reserve including its margin, which writes need in order to resume
        // after the disk has been low.
        let is_low = true;
        let room = level.map(|level| level.free.saturating_sub(level.needed(is_low)));
        let state_bytes = copies.map_or(0, Copies::state_bytes);
        let retained_bytes = share.update(state_bytes, config.log_retention_bytes, room);
        let wanted_for_replay = keep_within(first, retained_bytes);
        let wanted_as_recent = keep_within(first_recent, config.log_bytes_max / KEPT_DIVISOR);
        let wanted = wanted_for_replay.min(wanted_as_recent).max(expired_end);

        let needed_to_catch_up = earliest(
            needed_by_followers,
            copies.and_then(Copies::needed_by_interrupted),
        )
        .filter(|&from| from < wanted)
        .map(|from| keep_within(from, config.catch_up_bytes_max));
        let needed = earliest(
            needed_to_catch_up,
            copies.and_then(Copies::needed_by_running),
        );
        purgeable(first, wanted, needed)
    }
}

/// Returns how long the group may keep entries that its snapshot covers.
fn retention_time<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
) -> Option<Duration> {
    let limit = raft.origin.config.log_retention_time?;
    let metrics = raft.now.borrow_watched();
    let members = metrics.membership_config.membership().node_ids().count();
    // A Raft that has just started reports no members, and must be asked again soon.
    if members <= 1 {
        Some(limit.min(SOLE_MEMBER_RETENTION))
    } else {
        Some(limit)
    }
}

/// Returns the lower of two indexes, either of which may be missing.
fn earliest(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (Some(index), None) | (None, Some(index)) => Some(index),
        (None, None) => None,
    }
}

/// The part of a log that can be purged.
struct Purgeable {
    /// The index of the last entry to purge, if any.
    upto: Option<u64>,
    /// Whether a lagging follower or a copy prevents purging more.
    is_held: bool,
}

/// Returns the entries that are neither wanted nor needed.
///
/// `first` is the first index in the log, and `wanted` is the first index that the application
/// wants to keep. On the leader, `needed` is the first index that a responsive follower lacks. If
/// that entry is already purged, the follower is sent a snapshot, and then needs everything written
/// since that snapshot was built.
fn purgeable(first: u64, wanted: u64, needed: Option<u64>) -> Purgeable {
    let end = match needed {
        Some(needed) => needed.min(wanted),
        None => wanted,
    };
    Purgeable {
        upto: if end > first { Some(end - 1) } else { None },
        is_held: wanted > first && end < wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purges_to_configured_limit_unless_a_follower_needs_the_entries() {
        let purgeable = |first, wanted, needed| {
            let Purgeable { upto, is_held } = purgeable(first, wanted, needed);
            (upto, is_held)
        };
        assert_eq!(purgeable(10, 50, None), (Some(49), false));
        assert_eq!(purgeable(10, 50, Some(60)), (Some(49), false));
        assert_eq!(purgeable(10, 50, Some(50)), (Some(49), false));
        // A follower that is slightly behind and catches up from the log.
        assert_eq!(purgeable(10, 50, Some(40)), (Some(39), true));
        // A follower that needs a snapshot, because it lacks purged entries.
        assert_eq!(purgeable(10, 50, Some(9)), (None, true));
        assert_eq!(purgeable(10, 50, Some(0)), (None, true));
        // Nothing to purge.
        assert_eq!(purgeable(10, 10, Some(0)), (None, false));
        assert_eq!(purgeable(0, 0, None), (None, false));
    }

    /// openraft purges entries beyond its configured limit even if a follower needs them, so that
    /// limit must be the larger of the two settings.
    #[test]
    fn openraft_is_configured_with_the_larger_retention() {
        let mut config = Config {
            max_in_snapshot_log_to_keep: 1_000,
            ..Config::default()
        };
        assert_eq!(keep_more(&mut config, 100_000), 1_000);
        assert_eq!(config.max_in_snapshot_log_to_keep, 100_000);
        assert_eq!(keep_more(&mut config, 0), 100_000);
        assert_eq!(config.max_in_snapshot_log_to_keep, 100_000);
    }
}
