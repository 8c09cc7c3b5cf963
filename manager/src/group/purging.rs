//! Decides how many log entries a node keeps after its latest snapshot has covered them.
//!
//! openraft keeps a fixed number of such entries. A follower that receives a large snapshot needs
//! the entries that are written during the transfer. If those entries have been purged, the
//! follower is sent another snapshot, and may never catch up.
//!
//! openraft is therefore configured to keep more entries than the application asked for. This
//! module purges the extra entries once no follower needs them.

use std::sync::Weak;
use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::storage::RaftStateMachine;
use openraft::{Config, LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::sleep;

use super::LocalRaft;

/// How often to check whether entries retained for a follower can be purged.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Configures openraft to keep at least `most` log entries that a snapshot already covers. Returns
/// the number that the application had configured.
pub(super) fn keep_more(config: &mut Config, most: u64) -> u64 {
    let wanted = config.max_in_snapshot_log_to_keep;
    config.max_in_snapshot_log_to_keep = wanted.max(most);
    wanted
}

/// Purges the log after each snapshot. `wanted` is the number of entries to keep among those that
/// the snapshot covers.
///
/// This task runs until the Raft stops, and does not keep the Raft alive.
pub(super) async fn purge_behind_snapshots<C, SM>(raft: Weak<LocalRaft<C, SM>>, wanted: u64)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let Some(mut snapshots) = raft.upgrade().map(|raft| raft.watch_snapshot_progress()) else {
        return;
    };
    while let Some(raft) = raft.upgrade() {
        let (upto, is_held) = raft.purgeable(wanted);
        if let Some(upto) = upto
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
        drop(raft);
        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            () = sleep(RECHECK_INTERVAL), if is_held => {}
        }
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Returns the index of the last entry that can be purged now, if any, and whether a lagging
    /// follower prevents purging more.
    ///
    /// `wanted` is the number of entries to keep among those that the latest snapshot covers.
    /// Nothing can be purged without a snapshot.
    fn purgeable(&self, wanted: u64) -> (Option<u64>, bool) {
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let is_there = |node: &C::NodeId| {
            let acked = metrics.heartbeat.as_ref();
            let acked = acked.and_then(|acked| acked.get(node)?.as_ref());
            acked.is_some_and(|at| at.elapsed() <= self.silence())
        };
        let followers = metrics.replication.iter().flatten();
        let followers = followers.filter(|(node, _)| **node != metrics.id && is_there(node));
        let wanted = metrics.snapshot.next_index().saturating_sub(wanted);
        let needed = followers.map(|(_, matched)| matched.next_index()).min();
        purgeable(metrics.purged.next_index(), wanted, needed)
    }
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
