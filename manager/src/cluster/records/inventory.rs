//! The on-disk record of the groups that this node stores and the groups that it has left.
//!
//! At startup, a node opens every group that it stores, regardless of its recorded role, because
//! the group may still rely on the node's vote. A node that has deleted a group's data must not be
//! treated as if it still had that data (see [`Returned`](crate::group::Returned)).
//!
//! A transport without a data directory cannot store the record. After a restart, nothing would
//! show that a log is incomplete, so such a node keeps the data of the groups that it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use quicraft_transport::internal::{StoppedIncarnation, lock};
use quicraft_transport::{IncarnationError, RestoreState, TransportHandle};

use super::files::{self, FileError, GROUPS, KeepError, keep};
use super::stored_groups::StoredGroups;
use super::unfinished_restore;
use crate::GroupName;
use crate::cluster::Cluster;
use crate::data::meta::MetaState;
use crate::data::meta::named::{NAMED_SHARDS_MAX, named_id, named_number};
use crate::group::{CONTRADICTED_FILE, Left};

/// The number of deleted named shards that a node without its record looks for at a time. A cluster may
/// have deleted millions.
const SWEPT_MAX: usize = 64;

/// The on-disk record of the groups that this node stores and the groups that it has left.
///
/// A change takes effect in memory immediately, and the call returns once the change is on disk. If
/// the write fails, the change is included in the next write.
#[derive(Debug)]
pub(in crate::cluster) struct Inventory {
    handle: TransportHandle,
    record: Mutex<Record>,
    /// The text that is currently on disk. The lock ensures that changes are written in the order
    /// in which they were made.
    written: tokio::sync::Mutex<String>,
    /// Whether the record is as old as the node's data. If not, the node may have left groups that the
    /// record does not list.
    complete: bool,
    /// The IDs of the deleted groups that `release` or `forgotten` has already handled. This is
    /// `None` unless the record on disk was lost.
    swept: Option<Mutex<BTreeSet<u64>>>,
    /// The number of the last deleted named shard that `forgotten` has handled.
    swept_number: Mutex<u32>,
    /// The groups that this incarnation has left without deleting their data, by ID.
    retained: Mutex<BTreeMap<u64, GroupName>>,
}

/// The reason why the record could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum LoadError {
    #[error(transparent)]
    File(#[from] IncarnationError),
    #[error("the file {GROUPS} is damaged; use replace_node")]
    Damaged,
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Record {
    /// The epoch (run number) of the process that wrote the record, or 0 if an earlier run may have
    /// left groups without recording them.
    epoch: u64,
    /// The groups for which the application may have data.
    pub(in crate::cluster) stored: StoredGroups,
    /// The groups that the node has left and not fully rejoined, by ID. Deleted groups stay in the
    /// map, because a restart can replay a meta state from before the deletion. For named shards,
    /// `deletions` serves that purpose in constant space.
    ///
    /// Each value is the encoded log entry that the node must reach to rejoin the group, or an
    /// empty string if that entry is not known yet.
    pub(in crate::cluster) left: BTreeMap<u64, String>,
    /// The number of named shards that the cluster had deleted when one was last dropped from `left`.
    deletions: u64,
}

impl Record {
    /// Drops the named shards from `left` that `state` has deleted, and whose data is gone.
    pub(in crate::cluster) fn forget_deleted(&mut self, state: &MetaState) {
        let count = self.left.len();
        self.left.retain(|&id, _| {
            let is_deleted = named_number(id).is_some_and(|number| state.named.is_deleted(number));
            !is_deleted || self.stored.contains(id)
        });
        if self.left.len() < count {
            self.deletions = self.deletions.max(state.named.deletions());
        }
    }

    /// Serializes the record: one line for the epoch, then one for each group or range of named shards.
    fn text(&self) -> String {
        let mut lines = vec![self.epoch.to_string()];
        for (group, name) in self.stored.others() {
            lines.push(format!("stored {group} {name}"));
        }
        for (range, set) in self.stored.named() {
            lines.push(format!("named {set} {} {}", range.start(), range.end()));
        }
        for (group, floor) in &self.left {
            lines.push(format!("left {group} {floor}"));
        }
        if self.deletions > 0 {
            lines.push(format!("deletions {}", self.deletions));
        }
        lines.join("\n")
    }

    /// Parses the record, returning `None` if `text` is malformed.
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut record = Self {
            epoch: lines.next()?.parse().ok()?,
            ..Self::default()
        };
        for line in lines {
            match line.split_once(' ')? {
                ("stored", rest) => {
                    let (group, name) = rest.split_once(' ')?;
                    let name = GroupName::parse(name).ok()?;
                    record.stored.insert(group.parse().ok()?, name);
                }
                ("named", rest) => record.parse_named(rest)?,
                ("left", rest) => {
                    let (group, floor) = rest.split_once(' ')?;
                    record.left.insert(group.parse().ok()?, floor.to_owned());
                }
                ("deletions", count) => record.deletions = count.parse().ok()?,
                _ => return None,
            }
        }
        Some(record)
    }

    /// Adds the named shards in a `line` that has a set, and the first and the last number.
    fn parse_named(&mut self, line: &str) -> Option<()> {
        let (set, range) = line.split_once(' ')?;
        let set = GroupName::single(set).ok()?;
        let (first, last) = range.split_once(' ')?;
        let numbers = first.parse::<u32>().ok()?..=last.parse().ok()?;
        // Shards that are still being deleted come on top of the limit.
        if numbers.is_empty() || numbers.size_hint().0 > 2 * NAMED_SHARDS_MAX {
            return None;
        }
        self.stored.insert_named(&set, numbers);
        Some(())
    }
}

impl Inventory {
    /// Loads the record from disk. Pass `true` for `first` if the node has no data yet, and
    /// therefore cannot have left any group.
    pub(in crate::cluster) fn open(
        handle: &TransportHandle,
        first: bool,
    ) -> Result<Self, LoadError> {
        let text = handle.kept(GROUPS)?;
        let was_lost = text.is_none() && !first;
        let mut record = match text {
            Some(text) => Record::parse(&text).ok_or(LoadError::Damaged)?,
            None => Record::default(),
        };

        let complete = first || record.epoch != 0;
        record.epoch = if complete { handle.epoch() } else { 0 };
        let text = record.text();
        handle.keep(GROUPS, &text)?;
        Ok(Self {
            handle: handle.clone(),
            record: Mutex::new(record),
            written: tokio::sync::Mutex::new(text),
            complete,
            swept: was_lost.then(Mutex::default),
            swept_number: Mutex::default(),
            retained: Mutex::default(),
        })
    }

    /// Returns whether the record survives a restart.
    pub(in crate::cluster) fn is_durable(&self) -> bool {
        self.handle.epoch() != 0
    }

    /// Records that this node no longer opens a group, but still has its data.
    pub(in crate::cluster) fn retain(&self, id: u64, name: GroupName) {
        lock(&self.retained).insert(id, name);
        self.record().stored.remove(id);
    }

    /// Returns the groups that `state` has deleted, and whose data this node has [retained](Self::retain). Each
    /// group is returned only once.
    pub(in crate::cluster) fn release(&self, state: &MetaState) -> BTreeMap<u64, GroupName> {
        let mut retained = lock(&self.retained);
        let (released, others): (BTreeMap<_, _>, _) = std::mem::take(&mut *retained)
            .into_iter()
            .partition(|&(id, _)| state.is_deleted(id));
        *retained = others;
        if let Some(swept) = &self.swept {
            lock(swept).extend(released.keys());
        }
        released
    }

    /// Returns whether this node left `group` at an earlier time.
    pub(in crate::cluster) fn has_left(&self, group: u64) -> Left {
        match self.record().left.get(&group) {
            Some(floor) => Left::Noted(floor.clone()),
            None if self.complete => Left::Never,
            None => Left::Perhaps,
        }
    }

    /// Returns the groups for which the application may have local data, by ID.
    pub(in crate::cluster) fn stored(&self) -> BTreeMap<u64, GroupName> {
        self.record().stored.all()
    }

    /// Returns the deleted groups of `state` that this node may store without knowing it, because it
    /// has lost its record. Each group is returned only once, and named shards a few at a time.
    pub(in crate::cluster) fn forgotten(&self, state: &MetaState) -> Vec<u64> {
        let Some(swept) = &self.swept else {
            return Vec::new();
        };
        let mut swept = lock(swept);
        let mut forgotten = Vec::new();
        for &id in &state.retired {
            let is_new = swept.insert(id);
            if is_new && !self.stores(id) {
                forgotten.push(id);
            }
        }

        let mut swept_number = lock(&self.swept_number);
        for number in state.named.deleted_after(*swept_number).take(SWEPT_MAX) {
            *swept_number = number;
            forgotten.push(named_id(number));
        }
        forgotten
    }

    /// Returns how many named shards a state must have deleted before this node may open one that it
    /// does not store. An older state may list a shard whose data this node has deleted.
    pub(in crate::cluster) fn deletions(&self) -> u64 {
        self.record().deletions
    }

    /// Returns whether the application may have local data for `group`.
    pub(in crate::cluster) fn stores(&self, group: u64) -> bool {
        self.record().stored.contains(group)
    }

    /// Applies `change`, and writes the record if it differs from the one on disk.
    pub(in crate::cluster) async fn update(
        &self,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), KeepError> {
        // Change the record first, so that concurrent changes share the next write.
        change(&mut self.record());
        let mut written = self.written.lock().await;
        let text = self.record().text();
        if text == *written {
            return Ok(());
        }
        keep(&self.handle, GROUPS, text.clone()).await?;
        *written = text;
        Ok(())
    }

    /// Records that this node left a group, and retries until the record is on disk.
    ///
    /// `floor` is the encoded log entry that the node must reach to rejoin, or an empty string if
    /// that entry is not known.
    pub(in crate::cluster) async fn record_left(
        &self,
        cluster: &Cluster,
        id: u64,
        group: &GroupName,
        floor: &str,
    ) {
        self.update_until_stored(cluster, group, |record| {
            record.left.insert(id, floor.to_owned());
        })
        .await;
    }

    /// Applies `change`, and retries until it is on disk. Failures are reported for `group`.
    pub(in crate::cluster) async fn update_until_stored(
        &self,
        cluster: &Cluster,
        group: &GroupName,
        change: impl Fn(&mut Record),
    ) {
        while let Err(error) = self.update(&change).await {
            let problem = format!(
                "node {} cannot record the groups that it left: {error}",
                cluster.me()
            );
            cluster.set_group_problem(group, Some(problem));
            cluster.pause().await;
        }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }
}

/// Returns whether `group` must not start before the cluster does, according to the record on disk.
/// That is the case if this node left the group, or was restored from an older copy of its data and
/// has not caught up. Only the cluster can restrict the node until it has caught up.
///
/// Returns `false` if the record is unreadable. That error is reported when the cluster starts.
pub(crate) fn needs_cluster(handle: &TransportHandle, group: u64) -> bool {
    let text = handle.kept(GROUPS).ok().flatten();
    let record = text.and_then(|text| Record::parse(&text));
    let is_behind = *handle.restore_state().borrow() == RestoreState::Behind
        || unfinished_restore::load(handle).is_some_and(|caught_up| !caught_up.contains(&group));
    let Some(record) = record else {
        return false;
    };
    if record.left.contains_key(&group) {
        return true;
    }
    is_behind && record.stored.contains(group)
}

/// Returns the groups for which a stopped node may have data, by ID.
pub(crate) fn stored_groups(
    directory: &StoppedIncarnation,
) -> Result<BTreeMap<u64, GroupName>, FileError> {
    Ok(record_of(directory)?.stored.all())
}

/// Returns the IDs of the groups that a stopped node has left and not fully rejoined.
pub(crate) fn left_groups(directory: &StoppedIncarnation) -> Result<BTreeSet<u64>, FileError> {
    Ok(record_of(directory)?.left.into_keys().collect())
}

fn record_of(directory: &StoppedIncarnation) -> Result<Record, FileError> {
    match directory.kept(GROUPS)? {
        Some(text) => Record::parse(&text).ok_or(FileError::Damaged { file: GROUPS }),
        None => Ok(Record::default()),
    }
}

/// Discards everything that a stopped node has recorded about its former cluster, and records that
/// the node has complete data for `groups`.
pub(crate) fn reset_inventory(
    directory: &StoppedIncarnation,
    groups: BTreeMap<u64, GroupName>,
) -> Result<(), FileError> {
    directory.remove(files::ADDRESSES)?;
    directory.remove(files::FORMER_ADDRESSES)?;
    directory.remove(files::RESTORE)?;
    directory.remove(CONTRADICTED_FILE)?;
    // The node still has to delete any group that it stored and that has been deleted since.
    let mut stored = record_of(directory)?.stored;
    stored.extend(groups);
    let record = Record {
        epoch: directory.epoch(),
        stored,
        ..Record::default()
    };
    Ok(directory.keep(GROUPS, &record.text())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(set: &str, number: u32) -> (u64, GroupName) {
        (named_id(number), GroupName::of_shard(set, number))
    }

    #[test]
    fn record_round_trips() {
        let mut stored = StoredGroups::default();
        stored.insert(9, GroupName::parse("orders/1").unwrap());
        stored.extend([1, 2, 3, 5].map(|number| named("a", number)));
        stored.extend([4, u32::MAX].map(|number| named("b", number)));
        let full = Record {
            epoch: 3,
            stored,
            left: BTreeMap::from([(7, String::new()), (9, "0a1b".to_owned())]),
            deletions: 6,
        };
        assert!(full.text().contains("\nnamed a 1 3\nnamed b 4 4\n"));
        let epoch = 3;
        let empty = Record {
            epoch,
            ..Record::default()
        };
        for record in [empty, full] {
            assert_eq!(Record::parse(&record.text()), Some(record));
        }
        for damaged in [
            "",
            "x\n",
            "3\n7\n",
            "3\nleft x 0a\n",
            "3\nstored 7 X\n",
            "3\ngone 7 0a\n",
            "3\nnamed a 7\n",
            "3\nnamed a 7 6\n",
            "3\nnamed a 1 4000000000\n",
        ] {
            assert_eq!(Record::parse(damaged), None, "{damaged:?}");
        }
    }
}
