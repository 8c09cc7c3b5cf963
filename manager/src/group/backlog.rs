//! Limits the bytes of the entries that are committed but not yet applied, for the node as a whole.
//!
//! openraft reads all such entries into memory. A replica with a large backlog therefore accepts no
//! more entries, and further entries wait in the logs of the other replicas or with the callers.
//!
//! Half of the limit is divided equally among the groups, so that a stuck group cannot hold up
//! another. The other half is a common pool. A group may exceed its share as long as its excess is
//! no larger than the unused part of that pool. Uncommitted entries do not count, because a new
//! leader can commit them only by appending another entry.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;

use crate::data::health::LogSizes;

/// The number of recent entries whose size is never cached. A log reports the size of an entry only
/// once it has written that entry, which may be after the commit.
const RECENT_ENTRIES: u64 = 1_024;

/// The backlogs of all groups on a node.
pub(crate) struct Backlogs {
    bytes_max: u64,
    groups: AtomicU64,
    /// The groups that have exceeded their share.
    behind: Mutex<BTreeMap<GroupId, Weak<Backlog>>>,
}

impl Backlogs {
    pub(crate) const fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            groups: AtomicU64::new(0),
            behind: Mutex::new(BTreeMap::new()),
        }
    }

    /// Adds a group. `unapplied` returns the indexes of its committed entries that are not applied.
    pub(super) fn add(
        self: &Arc<Self>,
        group: GroupId,
        sizes: Arc<dyn LogSizes>,
        unapplied: impl Fn() -> Range<u64> + Send + Sync + 'static,
    ) -> Arc<Backlog> {
        self.groups.fetch_add(1, Ordering::Relaxed);
        Arc::new(Backlog {
            all: Arc::clone(self),
            group,
            sizes,
            unapplied: Box::new(unapplied),
            measured: Mutex::default(),
        })
    }
}

/// The backlog of one group.
pub(super) struct Backlog {
    all: Arc<Backlogs>,
    group: GroupId,
    sizes: Arc<dyn LogSizes>,
    unapplied: Box<dyn Fn() -> Range<u64> + Send + Sync>,
    /// The cached size of the oldest entries in the backlog, so that they are not measured again
    /// when the backlog grows.
    measured: Mutex<Measured>,
}

/// A range of entries, and their total size.
#[derive(Default)]
struct Measured {
    indexes: Range<u64>,
    bytes: u64,
}

impl Backlog {
    /// Returns whether the replica must accept no more entries for now.
    pub(super) fn is_full(self: &Arc<Self>) -> bool {
        let own_bytes = self.bytes();
        let half = self.all.bytes_max / 2;
        let groups = self.all.groups.load(Ordering::Relaxed).max(1);
        let share = half / groups;
        if own_bytes <= share {
            return false;
        }

        let mut behind = lock(&self.all.behind);
        behind.insert(self.group, Arc::downgrade(self));
        let mut total_excess = 0;
        behind.retain(|_, backlog| {
            let bytes = backlog.upgrade().map_or(0, |backlog| backlog.bytes());
            total_excess += bytes.saturating_sub(share);
            bytes > share
        });
        own_bytes - share > half.saturating_sub(total_excess)
    }

    fn bytes(&self) -> u64 {
        let range = (self.unapplied)();
        if range.is_empty() {
            return 0;
        }

        let recent_start = range.end.saturating_sub(RECENT_ENTRIES).max(range.start);
        let mut measured = lock(&self.measured);
        if measured.indexes.start != range.start || measured.indexes.end > recent_start {
            *measured = Measured {
                indexes: range.start..range.start,
                bytes: 0,
            };
        }
        measured.bytes += self.sizes.bytes(measured.indexes.end..recent_start);
        measured.indexes.end = recent_start;
        measured.bytes + self.sizes.bytes(recent_start..range.end)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.all.groups.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::health::DiskWatch;

    /// A log whose entries have one byte each.
    #[derive(Debug)]
    struct Log(DiskWatch);

    impl LogSizes for Log {
        fn bytes(&self, indexes: Range<u64>) -> u64 {
            indexes.end - indexes.start
        }

        fn disk(&self) -> &DiskWatch {
            &self.0
        }
    }

    #[test]
    fn stuck_groups_stay_within_the_limit_and_leave_each_group_its_share() {
        let all = Arc::new(Backlogs::new(8_000));
        let groups = [1, 2, 3, 4].map(|id| {
            let (end, disk) = (Arc::new(AtomicU64::new(0)), DiskWatch::new("data"));
            let committed = Arc::clone(&end);
            let unapplied = move || 0..committed.load(Ordering::Relaxed);
            (
                all.add(GroupId::new(id), Arc::new(Log(disk)), unapplied),
                end,
            )
        });
        let fill = |(backlog, end): &(Arc<Backlog>, Arc<AtomicU64>)| {
            while !backlog.is_full() {
                end.fetch_add(1, Ordering::Relaxed);
            }
            end.load(Ordering::Relaxed)
        };
        assert_eq!(groups.each_ref().map(fill), [3_001, 2_000, 1_500, 1_250]);
        // The room of a group that has caught up is free again.
        groups[0].1.store(0, Ordering::Relaxed);
        assert_eq!(fill(&groups[3]), 2_251);
    }
}
