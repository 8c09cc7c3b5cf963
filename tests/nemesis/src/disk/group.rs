//! The application's storage for one group, and the observer's view of the group's stored data.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use quicraft_tests::managed::MetaTypes;
use quicraft_transport::GroupId;

use super::lock;
use super::power::Power;

// These types are the same in all groups.
pub(super) type LogId = LogIdOf<MetaTypes>;
pub(super) type Vote = VoteOf<MetaTypes>;
type Snapshot = (SnapshotMetaOf<MetaTypes>, Bytes);

/// The snapshot files of a node. They are synced independently of the log, so a snapshot can be
/// ahead of the log after a crash.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshots {
    current: BTreeMap<GroupId, Snapshot>,
    /// The groups whose log is being deleted.
    deleting: BTreeSet<GroupId>,
    /// How often each group has been deleted.
    deletions: BTreeMap<GroupId, u64>,
}

impl Snapshots {
    pub(super) fn begin_deletion(&mut self, group: GroupId) {
        self.deleting.insert(group);
    }

    pub(super) fn finish_deletion(&mut self, group: GroupId) {
        self.deleting.remove(&group);
        self.current.remove(&group);
        *self.deletions.entry(group).or_default() += 1;
    }

    /// Finishes the deletions that a crash interrupted after they had removed the log.
    pub(super) fn recover(&mut self, logs: &[GroupId]) {
        for group in std::mem::take(&mut self.deleting) {
            if !logs.contains(&group) {
                self.finish_deletion(group);
            }
        }
    }
}

/// A record of what openraft has read from and written to a group's log.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) vote: Option<Vote>,
    pub(super) synced_vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The ID and the payload hash of each entry, by index.
    pub(super) entries: BTreeMap<u64, (LogId, u64)>,
    /// The first log index that changed since the last view.
    changed_from: Option<u64>,
}

impl Seen {
    pub(super) fn mark_changed(&mut self, index: u64) {
        self.changed_from = Some(self.changed_from.map_or(index, |from| from.min(index)));
    }
}

/// The stored state of a group as the observer sees it.
#[derive(Debug)]
pub struct DiskView {
    /// The vote.
    pub vote: Option<Vote>,
    /// The vote that the log store has reported as durable.
    pub synced_vote: Option<Vote>,
    /// The committed log ID, which openraft saves before it applies the entries.
    pub committed: Option<LogId>,
    /// The last purged log ID.
    pub purged: Option<LogId>,
    /// The last entry in the current snapshot.
    pub snapshot: Option<LogId>,
    /// The first index at which the log changed, and the ID and payload hash of all entries from
    /// that index on.
    pub changed: Option<(u64, Vec<(LogId, u64)>)>,
}

/// The disk of one group on one node. Clones share the same disk within one incarnation.
#[derive(Debug, Clone)]
pub struct GroupDisk {
    group: GroupId,
    number: u64,
    snapshots: Arc<Mutex<Snapshots>>,
    pub(super) seen: Arc<Mutex<Seen>>,
    power: Power,
}

impl GroupDisk {
    pub(super) fn new(group: GroupId, snapshots: Arc<Mutex<Snapshots>>, power: Power) -> Self {
        let number = lock(&snapshots).deletions.get(&group).copied();
        Self {
            group,
            number: number.unwrap_or(0),
            snapshots,
            seen: Arc::default(),
            power,
        }
    }

    /// Returns a number that changes whenever the node deletes the group's data.
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the current snapshot.
    pub fn snapshot(&self) -> Option<Snapshot> {
        lock(&self.snapshots).current.get(&self.group).cloned()
    }

    /// Durably replaces the current snapshot, unless that snapshot is newer.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub async fn save_snapshot(&self, snapshot: Snapshot) -> io::Result<()> {
        self.power.sync().await?;
        let current = self.snapshot().and_then(|(meta, _)| meta.last_log_id);
        if current <= snapshot.0.last_log_id {
            lock(&self.snapshots).current.insert(self.group, snapshot);
        }
        self.power.point().await
    }

    /// Passes a crash point on behalf of the state machine that uses this disk.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub async fn point(&self) -> io::Result<()> {
        self.power.point().await
    }

    /// Returns the index of the last entry in the log or the snapshot.
    pub fn last_index(&self) -> Option<u64> {
        let snapshot = self.snapshot().and_then(|(meta, _)| meta.last_log_id);
        let last = lock(&self.seen).entries.keys().next_back().copied();
        last.max(snapshot.map(|id| id.index))
    }

    /// Returns the current state, including the part of the log that changed since the last call.
    pub fn view(&self) -> DiskView {
        let mut seen = lock(&self.seen);
        // The changed entries may have been purged since.
        let first = seen.purged.map_or(0, |id| id.index + 1);
        let from = seen.changed_from.take().map(|from| from.max(first));
        let entries = |from| seen.entries.range(from..).map(|(_, it)| *it).collect();
        DiskView {
            vote: seen.vote,
            synced_vote: seen.synced_vote,
            committed: seen.committed,
            purged: seen.purged,
            snapshot: self.snapshot().and_then(|(meta, _)| meta.last_log_id),
            changed: from.map(|from| (from, entries(from))),
        }
    }
}
