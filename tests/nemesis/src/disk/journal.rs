//! The contents of a disk: the synced state and the ordered writes that follow it. As with a
//! journal, a power loss keeps a prefix of those writes and discards the rest.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, VoteOf};

/// A single write to the disk.
#[derive(Debug, Clone)]
pub(super) enum Write<C: RaftTypeConfig<Entry: Clone>> {
    Vote(VoteOf<C>),
    Committed(Option<LogIdOf<C>>),
    Entry(EntryOf<C>),
    /// Removes all entries from this index on.
    Truncate(u64),
    Purge(LogIdOf<C>),
    Snapshot(SnapshotMetaOf<C>, Bytes),
}

/// The stored state as a reader sees it.
#[derive(Debug, Clone)]
pub(super) struct Content<C: RaftTypeConfig<Entry: Clone>> {
    pub(super) vote: Option<VoteOf<C>>,
    pub(super) committed: Option<LogIdOf<C>>,
    pub(super) purged: Option<LogIdOf<C>>,
    pub(super) entries: BTreeMap<u64, EntryOf<C>>,
    pub(super) snapshot: Option<(SnapshotMetaOf<C>, Bytes)>,
}

impl<C: RaftTypeConfig<Entry: Clone>> Default for Content<C> {
    fn default() -> Self {
        Self {
            vote: None,
            committed: None,
            purged: None,
            entries: BTreeMap::new(),
            snapshot: None,
        }
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> Content<C> {
    fn take(&mut self, write: Write<C>) {
        match write {
            Write::Vote(vote) => self.vote = Some(vote),
            Write::Committed(committed) => self.committed = committed,
            Write::Entry(entry) => {
                self.entries.insert(entry.index(), entry);
            }
            Write::Truncate(first_gone) => {
                self.entries.split_off(&first_gone);
            }
            Write::Purge(to) => {
                self.entries = self.entries.split_off(&(to.index + 1));
                self.purged = Some(to);
            }
            Write::Snapshot(meta, bytes) => self.snapshot = Some((meta, bytes)),
        }
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> Content<C> {
    /// Returns a copy with the entries converted to other types.
    fn reread<B>(&self, read: &impl Fn(&EntryOf<C>) -> EntryOf<B>) -> Content<B>
    where
        B: RaftTypeConfig<
                Entry: Clone,
                LeaderId = C::LeaderId,
                Vote = C::Vote,
                NodeId = C::NodeId,
                Node = C::Node,
            >,
    {
        let entries = self.entries.iter();
        Content {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            entries: entries
                .map(|(&index, entry)| (index, read(entry)))
                .collect(),
            snapshot: self.snapshot.clone(),
        }
    }
}

/// The synced state, the latest state, and the pending writes between them.
#[derive(Debug)]
pub(super) struct Journal<C: RaftTypeConfig<Entry: Clone>> {
    pub(super) kept: Content<C>,
    pub(super) live: Content<C>,
    pending: VecDeque<Write<C>>,
    /// The number of synced writes.
    synced: u64,
    /// The first log index that changed since the last observation.
    pub(super) changed_from: Option<u64>,
}

impl<C: RaftTypeConfig<Entry: Clone>> Default for Journal<C> {
    fn default() -> Self {
        Self {
            kept: Content::default(),
            live: Content::default(),
            pending: VecDeque::new(),
            synced: 0,
            changed_from: Some(0),
        }
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> Journal<C> {
    /// Records a write and returns its sequence number.
    pub(super) fn write(&mut self, write: Write<C>) -> u64 {
        let changed = match &write {
            Write::Entry(entry) => Some(entry.index()),
            Write::Truncate(first_gone) => Some(*first_gone),
            Write::Vote(_) | Write::Committed(_) | Write::Purge(_) | Write::Snapshot(..) => None,
        };
        if let Some(changed) = changed {
            let from = self.changed_from.unwrap_or(changed);
            self.changed_from = Some(from.min(changed));
        }
        self.live.take(write.clone());
        self.pending.push_back(write);
        self.synced + self.pending.len() as u64
    }

    /// Returns the sequence number of the last write.
    pub(super) fn written(&self) -> u64 {
        self.synced + self.pending.len() as u64
    }

    /// Marks all writes up to `number` as synced.
    pub(super) fn sync(&mut self, number: u64) {
        while self.synced < number
            && let Some(write) = self.pending.pop_front()
        {
            self.kept.take(write);
            self.synced += 1;
        }
    }

    /// Returns the number of writes that a power loss could discard.
    pub(super) fn unsynced(&self) -> usize {
        self.pending.len()
    }

    /// Returns a copy with the entries converted to other types. No writes may be pending.
    pub(super) fn reread<B>(&self, read: impl Fn(&EntryOf<C>) -> EntryOf<B>) -> Journal<B>
    where
        B: RaftTypeConfig<
                Entry: Clone,
                LeaderId = C::LeaderId,
                Vote = C::Vote,
                NodeId = C::NodeId,
                Node = C::Node,
            >,
    {
        Journal {
            kept: self.kept.reread(&read),
            live: self.live.reread(&read),
            pending: VecDeque::new(),
            synced: self.synced,
            changed_from: Some(0),
        }
    }

    /// Simulates a power loss that keeps only the first `keep` unsynced writes.
    pub(super) fn lose(&mut self, keep: usize) {
        self.sync(self.synced + keep as u64);
        self.pending.clear();
        self.live = self.kept.clone();
        self.changed_from = Some(0);
    }
}
