//! The on-disk record of the groups that this node stores and the groups that it has left.
//!
//! At startup, a node opens every group that it stores, regardless of its recorded role, because
//! the group may still rely on the node's vote. A node that has deleted a group's data must not be
//! treated as if it still had that data (see [`Returned`](crate::group::Returned)).

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::{Mutex, MutexGuard};

use quicraft_transport::{RestoreState, StoppedIncarnation, TransportHandle};

use super::{own_address, second_cluster};
use crate::GroupName;
use crate::group::Left;
use crate::lock::lock;
use crate::recovery::RecoveryError;

/// The name of the file that holds the record. The file is in the transport's incarnation
/// directory.
const FILE: &str = "groups";

/// The on-disk record of the groups that this node stores and the groups that it has left.
///
/// A change takes effect in memory immediately, and the call returns once the change is on disk. If
/// the write fails, the change is included in the next write.
#[derive(Debug)]
pub(super) struct GroupNotes {
    handle: TransportHandle,
    notes: Mutex<Notes>,
    /// The text that is currently on disk. The lock ensures that changes are written in the order
    /// in which they were made.
    written: tokio::sync::Mutex<String>,
    /// Whether every earlier incarnation of this node kept the record up to date. If not, the node
    /// may have left groups that the record does not list.
    complete: bool,
    /// If the record was lost, the deleted groups that have been accounted for since.
    swept: Option<Mutex<BTreeSet<u64>>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Notes {
    /// The epoch (run number) of the process that wrote the record, or 0 if an earlier run may have
    /// left groups without recording them.
    epoch: u64,
    /// The groups for which the application may have data, by ID.
    pub(super) stored: BTreeMap<u64, GroupName>,
    /// The groups that the node has left and not fully rejoined, by ID.
    ///
    /// Each value is the encoded log entry that the node must reach to rejoin the group, or an
    /// empty string if that entry is not known yet.
    pub(super) left: BTreeMap<u64, String>,
}

impl Notes {
    /// Serializes the record: one line for the epoch, then one for each group.
    fn text(&self) -> String {
        let stored = self.stored.iter();
        let stored = stored.map(|(group, name)| format!("stored {group} {name}"));
        let left = self.left.iter();
        let left = left.map(|(group, floor)| format!("left {group} {floor}"));
        let lines = iter::once(self.epoch.to_string()).chain(stored).chain(left);
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Parses the record, returning `None` if `text` is malformed.
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut notes = Self {
            epoch: lines.next()?.parse().ok()?,
            ..Self::default()
        };
        for line in lines {
            let (kind, note) = line.split_once(' ')?;
            let (group, what) = note.split_once(' ')?;
            let group = group.parse().ok()?;
            match kind {
                "stored" => drop(notes.stored.insert(group, GroupName::parse(what).ok()?)),
                "left" => drop(notes.left.insert(group, what.to_owned())),
                _ => return None,
            }
        }
        Some(notes)
    }

    /// Returns whether the incarnation numbered `epoch` can trust the record to list every group
    /// that this node has left. That requires the directly preceding incarnation to have written
    /// the record. Versions that predate this file advance the epoch without updating the file.
    const fn are_complete(&self, epoch: u64) -> bool {
        self.epoch != 0 && self.epoch.saturating_add(1) == epoch
    }
}

impl GroupNotes {
    /// Loads the record from disk. Pass `true` for `first` if the node has no data yet, and
    /// therefore cannot have left any group.
    pub(super) fn open(handle: &TransportHandle, first: bool) -> Result<Self, String> {
        let text = handle.kept(FILE).map_err(|error| error.to_string())?;
        let was_lost = text.is_none() && !first;
        let notes = text.map_or_else(|| Some(Notes::default()), |text| Notes::parse(&text));
        let damaged = || format!("the file {FILE} is damaged; restore it from a backup");
        let mut notes = notes.ok_or_else(damaged)?;
        let complete = first || notes.are_complete(handle.epoch());
        notes.epoch = if complete { handle.epoch() } else { 0 };
        let text = notes.text();
        let kept = handle.keep(FILE, &text);
        kept.map_err(|error| error.to_string())?;
        Ok(Self {
            handle: handle.clone(),
            notes: Mutex::new(notes),
            written: tokio::sync::Mutex::new(text),
            complete,
            swept: was_lost.then(Mutex::default),
        })
    }

    /// Returns whether this node left `group` at an earlier time.
    pub(super) fn earlier(&self, group: u64) -> Left {
        match self.notes().left.get(&group) {
            Some(floor) => Left::Noted(floor.clone()),
            None if self.complete => Left::Never,
            None => Left::Perhaps,
        }
    }

    /// Returns the groups for which the application may have local data, by ID.
    pub(super) fn stored(&self) -> BTreeMap<u64, GroupName> {
        self.notes().stored.clone()
    }

    /// Returns those of the `deleted` groups that this node may store without knowing it, because it
    /// has lost its record. Each group is returned only once.
    pub(super) fn forgotten(&self, deleted: &BTreeSet<u64>) -> Vec<u64> {
        let Some(mut swept) = self.swept.as_ref().map(lock) else {
            return Vec::new();
        };
        let deleted = deleted.iter().copied();
        deleted
            .filter(|&id| swept.insert(id) && !self.stores(id))
            .collect()
    }

    /// Returns whether the application may have local data for `group`.
    pub(super) fn stores(&self, group: u64) -> bool {
        self.notes().stored.contains_key(&group)
    }

    /// Applies `change`, and writes the record if it differs from the one on disk.
    pub(super) async fn change(&self, change: impl FnOnce(&mut Notes)) -> Result<(), String> {
        let mut written = self.written.lock().await;
        let text = {
            let mut notes = self.notes();
            change(&mut notes);
            notes.text()
        };
        if text == *written {
            return Ok(());
        }
        keep(&self.handle, FILE, text.clone()).await?;
        *written = text;
        Ok(())
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }
}

/// Returns whether `group` must not start before the cluster does, according to the record on disk.
/// That is the case if this node left the group, or was restored from an older copy of its data and
/// has not caught up. Only the cluster can restrict the node until it has caught up.
///
/// Returns `false` if the record is unreadable. That error is reported when the cluster starts.
pub(crate) fn needs_cluster(handle: &TransportHandle, group: u64) -> bool {
    let text = handle.kept(FILE).ok().flatten();
    let notes = text.and_then(|text| Notes::parse(&text));
    let behind = *handle.restore_state().borrow() == RestoreState::Behind;
    notes.is_some_and(|it| {
        it.left.contains_key(&group) || (behind && it.stored.contains_key(&group))
    })
}

/// Returns the groups for which a stopped node may have data, by ID.
pub(crate) fn stored_groups(
    directory: &StoppedIncarnation,
) -> Result<BTreeMap<u64, GroupName>, RecoveryError> {
    let text = directory.kept(FILE)?;
    let notes = text.map_or_else(|| Some(Notes::default()), |text| Notes::parse(&text));
    Ok(notes.ok_or(RecoveryError::Damaged { file: FILE })?.stored)
}

/// Discards everything that a stopped node has recorded about its former cluster, and records that
/// the node has complete data for `groups`.
pub(crate) fn reset_notes(
    directory: &StoppedIncarnation,
    groups: BTreeMap<u64, GroupName>,
) -> Result<(), RecoveryError> {
    directory.remove(own_address::FILE)?;
    directory.remove(own_address::FORMER_FILE)?;
    directory.remove(second_cluster::FILE)?;
    // The node still has to delete any group that it stored and that has been deleted since.
    let mut stored = stored_groups(directory)?;
    stored.extend(groups);
    let notes = Notes {
        epoch: directory.epoch(),
        stored,
        left: BTreeMap::new(),
    };
    Ok(directory.keep(FILE, &notes.text())?)
}

/// Stores `text` in the incarnation directory without blocking the runtime.
pub(super) async fn keep(
    handle: &TransportHandle,
    file: &'static str,
    text: String,
) -> Result<(), String> {
    let keeping = {
        let handle = handle.clone();
        move || handle.keep(file, &text)
    };
    let kept = handle.runtime().spawn_blocking(keeping).await;
    let kept = kept.map_err(|error| error.to_string())?;
    kept.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_round_trip() {
        let whole = Notes {
            epoch: 3,
            stored: BTreeMap::from([(9, GroupName::parse("orders/1").unwrap())]),
            left: BTreeMap::from([(7, String::new()), (9, "0a1b".to_owned())]),
        };
        let epoch = 3;
        let empty = Notes {
            epoch,
            ..Notes::default()
        };
        for notes in [empty, whole] {
            assert_eq!(Notes::parse(&notes.text()), Some(notes));
        }
        for damaged in [
            "",
            "x\n",
            "3\n7\n",
            "3\nleft x 0a\n",
            "3\nstored 7 X\n",
            "3\ngone 7 0a\n",
        ] {
            assert_eq!(Notes::parse(damaged), None, "{damaged:?}");
        }
    }

    /// A version that predates this file may leave groups without recording it.
    #[test]
    fn skipped_incarnation_makes_the_notes_incomplete() {
        let of = |epoch| Notes {
            epoch,
            ..Notes::default()
        };
        assert!(of(3).are_complete(4));
        assert!(!of(3).are_complete(5));
        assert!(!of(0).are_complete(1));
    }
}
