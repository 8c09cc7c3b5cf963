//! Decides how many log entries a node keeps after its latest snapshot has covered them.
//!
//! openraft keeps a fixed number of such entries. A follower that receives a large snapshot needs
//! the entries that are written during the transfer. If those entries have been purged, the
//! follower is sent another snapshot, and may never catch up.
//!
//! openraft is therefore configured to keep more entries than the application asked for. This
//! module purges the extra entries once no follower needs them.
//!
//! A limit on entries does not bound a log of large entries, so this module also applies limits in
//! bytes if the log reports its sizes.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{Config, LogIdOptionExt as _, RaftTypeConfig, SnapshotPolicy};
use tokio::time::sleep;

use super::LocalRaft;
use crate::health::LogSizes;

/// How often to check whether entries retained for a follower can be purged, and whether a growing
/// log needs a snapshot.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The entries that are kept after a snapshot may use `log_bytes_max` divided by this value.
const KEPT_DIVISOR: u64 = 4;

/// Configures openraft to keep at least `most` log entries that a snapshot already covers. Returns
/// the number that the application had configured.
pub(super) fn keep_more(config: &mut Config, most: u64) -> u64 {
    let wanted = config.max_in_snapshot_log_to_keep;
    config.max_in_snapshot_log_to_keep = wanted.max(most);
    wanted
}

/// Purges one group's log after each snapshot, and triggers snapshots by the size of the log.
pub(super) struct LogPurger<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(super) raft: Weak<LocalRaft<C, SM>>,
    /// The number of entries to keep among those that the latest snapshot covers.
    pub(super) entries_wanted: u64,
    /// If this is set, the log is also limited in bytes.
    pub(super) sizes: Option<Arc<dyn LogSizes>>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LogPurger<C, SM> {
    /// Limits the log until the Raft stops. This does not keep the Raft alive.
    pub(super) async fn run(self) {
        let Some(mut snapshots) = self.raft.upgrade().map(|it| it.watch_snapshot_progress()) else {
            return;
        };
        let sizes = self.sizes.as_deref();
        let purge = async {
            while let Some(raft) = self.raft.upgrade() {
                let was_low = sizes.is_some_and(|sizes| sizes.disk().is_low());
                // The Raft metrics are published later, and may not show the snapshot yet.
                let snapshot_end = snapshots.get().next_index();
                let (upto, is_held) = self.purgeable(&raft, snapshot_end);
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
                }
            }
        };
        // Boxed, so that its memory is freed if the application triggers all snapshots itself.
        let snapshot = sizes.map(|sizes| Box::pin(self.snapshot_by_size(sizes)));
        tokio::join!(purge, OptionFuture::from(snapshot));
    }

    /// Triggers a snapshot whenever the applied entries after the latest snapshot exceed
    /// `log_bytes_max`, unless the application triggers all snapshots itself.
    async fn snapshot_by_size(&self, sizes: &dyn LogSizes) {
        let is_automatic =
            |raft: &Arc<LocalRaft<C, SM>>| raft.config().snapshot_policy != SnapshotPolicy::Never;
        let automatic = self.raft.upgrade().filter(is_automatic);
        let Some(mut applies) = automatic.map(|raft| raft.watch_apply_progress()) else {
            return;
        };
        while let Some(raft) = self.raft.upgrade() {
            let new = {
                let metrics = raft.now.borrow_watched();
                metrics.snapshot.next_index()..metrics.last_applied.next_index()
            };
            let is_due = sizes.bytes(new) > raft.origin.config.log_bytes_max;
            if is_due && raft.trigger().snapshot().await.is_err() {
                return;
            }
            drop(raft);
            // openraft ignores the trigger while it builds an earlier snapshot, so check again.
            if !is_due && applies.changed().await.is_err() {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Returns the index of the last entry that can be purged now, if any, and whether a lagging
    /// follower prevents purging more.
    ///
    /// The latest snapshot covers the entries before `snapshot_end`. Nothing can be purged without
    /// a snapshot.
    fn purgeable(&self, raft: &LocalRaft<C, SM>, snapshot_end: u64) -> (Option<u64>, bool) {
        let metrics = raft.metrics().borrow_watched().clone();
        let followers = metrics.replication.iter().flatten();
        let followers = followers
            .filter(|(node, _)| **node != metrics.id && raft.is_responsive(&metrics, node));
        let covered = metrics.purged.next_index()..snapshot_end;
        let within = |bytes_max| match &self.sizes {
            None => 0,
            Some(sizes) if sizes.disk().is_low() => covered.end,
            Some(sizes) => first_within(covered.clone(), bytes_max, |it| sizes.bytes(it)),
        };
        let config = &raft.origin.config;
        let wanted = covered.end.saturating_sub(self.entries_wanted);
        let wanted = wanted.max(within(config.log_bytes_max / KEPT_DIVISOR));
        let needed = followers.map(|(_, matched)| matched.next_index()).min();
        let needed = needed.map(|needed| needed.max(within(config.catch_up_bytes_max)));
        purgeable(covered.start, wanted, needed)
    }
}

/// Returns the lowest index in `indexes` from which the remaining entries fit in `bytes_max`.
/// `bytes` returns the total size of a range of entries.
fn first_within(indexes: Range<u64>, bytes_max: u64, bytes: impl Fn(Range<u64>) -> u64) -> u64 {
    let (mut first, mut total) = (indexes.end, 0_u64);
    while first > indexes.start {
        total = total.saturating_add(bytes(first - 1..first));
        if total > bytes_max {
            break;
        }
        first -= 1;
    }
    first
}

/// Returns the index of the last entry to purge, if any, and whether more could be purged once a
/// follower catches up.
///
/// `first` is the first index in the log, and `wanted` is the first index that the application
/// wants to keep. On the leader, `needed` is the first index that a responsive follower lacks. If
/// that entry is already purged, the follower is sent a snapshot, and then needs everything written
/// since that snapshot was built.
fn purgeable(first: u64, wanted: u64, needed: Option<u64>) -> (Option<u64>, bool) {
    let end = needed.map_or(wanted, |needed| needed.min(wanted));
    let upto = end.checked_sub(1).filter(|_| end > first);
    (upto, wanted > first && end < wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purges_to_configured_limit_unless_a_follower_needs_the_entries() {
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

    #[test]
    fn newest_entries_are_kept_up_to_the_byte_limit() {
        let first = |bytes_max| first_within(10..20, bytes_max, |it| (it.end - it.start) * 100);
        assert_eq!([0, 299, 300, 1_000, 5_000].map(first), [20, 18, 17, 10, 10]);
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
