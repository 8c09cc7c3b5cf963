//! The state that log readers, log storage handles and the writer thread share: the groups, the
//! segments and the first write error.
//!
//! Locks are taken in this order: the map of groups, one group, the segments. No code panics while
//! holding a lock, so the data in a poisoned lock is still consistent.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quicraft_transport::GroupId;
use tokio::sync::SetOnce;

use super::error::LogStoreError;
use super::format::{HEAD_BYTES, to_usize};
use super::index::{Place, Tail, Written};
use super::segment::Segment;
use crate::restart::LostFile;
pub(super) use quicraft_transport::internal::lock;

/// The shared state of a store. See the module documentation for the lock order.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) groups: Mutex<BTreeMap<GroupId, Arc<Group>>>,
    pub(super) segments: Mutex<BTreeMap<u32, Arc<Segment>>>,
    /// The total size in bytes of the cached entries.
    pub(super) held: AtomicUsize,
    /// The number of writes that were synced.
    pub(super) syncs: AtomicU64,
    /// The first failed write, damaged entry or lost file. The writer stops once this is set.
    pub(super) failure: SetOnce<LogStoreError>,
    /// A deleted segment that could not be written again.
    pub(super) unrestored: Mutex<Option<LostFile>>,
    /// Whether a caller waits for the store to close.
    pub(super) is_closing: AtomicBool,
}

impl Shared {
    /// Creates the shared state from a recovered directory.
    pub(super) fn new(
        groups: BTreeMap<GroupId, Written>,
        segments: BTreeMap<u32, Arc<Segment>>,
    ) -> Self {
        let groups = groups
            .into_iter()
            .map(|(id, written)| (id, Arc::new(Group::new(id, written))))
            .collect();
        Self {
            groups: Mutex::new(groups),
            segments: Mutex::new(segments),
            ..Self::default()
        }
    }

    /// Returns the error for calls made after the writer has stopped.
    pub(super) fn ended(&self) -> LogStoreError {
        self.failure.get().cloned().unwrap_or(LogStoreError::Closed)
    }

    /// Returns the group with this ID, or `None` if the group has no stored data and has not been
    /// opened.
    pub(super) fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        lock(&self.groups).get(&id).cloned()
    }

    /// Returns the IDs of all groups that have stored data, in ascending order.
    pub(super) fn stored(&self) -> Vec<GroupId> {
        lock(&self.groups)
            .values()
            .filter(|group| !group.is_empty())
            .map(|group| group.id)
            .collect()
    }

    /// Gives the caller exclusive use of a group, creating the group if it does not exist.
    pub(super) fn lend(&self, id: GroupId) -> Result<Lent, LogStoreError> {
        let mut groups = lock(&self.groups);
        let group = groups
            .entry(id)
            .or_insert_with(|| Arc::new(Group::new(id, Written::default())));
        let was_lent = group.is_lent.swap(true, Ordering::AcqRel);
        if was_lent {
            return Err(LogStoreError::GroupInUse { group: id });
        }
        Ok(Lent {
            group: Arc::clone(group),
        })
    }
}

/// A guard that grants exclusive use of a group until it is dropped.
#[derive(Debug)]
pub(super) struct Lent {
    pub(super) group: Arc<Group>,
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.group.is_lent.store(false, Ordering::Release);
    }
}

/// The log of one group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: GroupId,
    is_lent: AtomicBool,
    pub(super) state: Mutex<State>,
}

/// A group's state on disk, and its state as openraft sees it.
#[derive(Debug)]
pub(super) struct State {
    pub(super) written: Written,
    pub(super) tail: Tail,
    /// The group's key in the writer's list of groups with evictable entries, if it is listed.
    pub(super) evictable_as: Option<u64>,
}

/// The location of an entry: in the cache or on disk.
#[derive(Debug)]
pub(super) enum Found {
    Held(Bytes),
    Stored {
        segment: Arc<Segment>,
        index: u64,
        place: Place,
    },
}

impl Group {
    fn new(id: GroupId, written: Written) -> Self {
        Self {
            id,
            is_lent: AtomicBool::new(false),
            state: Mutex::new(State {
                tail: Tail::of(&written),
                written,
                evictable_as: None,
            }),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        let state = lock(&self.state);
        state.written.is_empty() && state.tail.next().is_none()
    }

    /// Locates the entries of `range` that are in the log. Stops at a total size of `limit` bytes,
    /// but always includes the first entry, even if that entry is larger.
    pub(super) fn find(
        &self,
        shared: &Shared,
        range: &Range<u64>,
        limit: usize,
    ) -> Result<Vec<Found>, LogStoreError> {
        let state = lock(&self.state);
        let start = range.start.max(state.tail.range.start);
        let end = range.end.min(state.tail.range.end);

        let mut found = Vec::new();
        let mut bytes = 0_usize;
        for index in start..end {
            let location = match state.tail.get(index) {
                Some(entry) => Found::Held(entry.clone()),
                None => self.stored(&state.written, shared, index)?,
            };
            bytes = bytes.saturating_add(location.size());
            if bytes > limit && !found.is_empty() {
                break;
            }
            found.push(location);
        }
        Ok(found)
    }

    /// Locates an entry on disk.
    pub(super) fn stored(
        &self,
        written: &Written,
        shared: &Shared,
        index: u64,
    ) -> Result<Found, LogStoreError> {
        let hole = || LogStoreError::Hole {
            group: self.id,
            index,
        };
        let place = written.places.get(index).ok_or_else(hole)?;
        // A segment is deleted only after its last entry is removed, which needs the group lock
        // that the caller holds.
        let segment = lock(&shared.segments)
            .get(&place.segment)
            .cloned()
            .ok_or_else(hole)?;
        Ok(Found::Stored {
            segment,
            index,
            place,
        })
    }
}

impl Found {
    /// Returns the size of the encoded entry in bytes.
    fn size(&self) -> usize {
        match self {
            Self::Held(entry) => entry.len(),
            Self::Stored { place, .. } => to_usize(place.size).saturating_sub(HEAD_BYTES),
        }
    }

    /// Returns the encoded entry. Blocks if it has to be read from disk.
    pub(super) fn load(self, group: GroupId) -> Result<Bytes, LogStoreError> {
        match self {
            Self::Held(entry) => Ok(entry),
            Self::Stored {
                segment,
                index,
                place,
            } => segment.entry(group, index, place),
        }
    }
}
