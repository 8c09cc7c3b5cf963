//! Implements openraft's log reader for one group. Entries come from the cache, or from disk if
//! they were evicted.

use std::fmt::{self, Debug};
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::entry::RaftEntry as _;
use openraft::storage::RaftLogReader;
use openraft::type_config::alias::{EntryOf, VoteOf};
use openraft::{OptionalSend, RaftTypeConfig};
use quicraft_transport::internal::sharing;
use serde::de::DeserializeOwned;

use super::codec::{decode, decode_entry};
use super::error::LogStoreError;
use super::format::Record;
use super::limits::READ_BYTES;
use super::shared::{Found, Group, Shared, lock};

/// A reader for the log and the vote of one group. Clones read the same log.
///
/// A reader keeps working after the store is closed, and does not keep the store open.
pub struct GroupLogReader<C> {
    shared: Arc<Shared>,
    pub(super) group: Arc<Group>,
    types: PhantomData<fn() -> C>,
}

impl<C> Debug for GroupLogReader<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupLogReader")
            .field(&self.group.id)
            .finish()
    }
}

impl<C> Clone for GroupLogReader<C> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared), Arc::clone(&self.group))
    }
}

impl<C> GroupLogReader<C> {
    pub(super) const fn new(shared: Arc<Shared>, group: Arc<Group>) -> Self {
        Self {
            shared,
            group,
            types: PhantomData,
        }
    }

    /// Returns the range of indexes in the log.
    pub fn indexes(&self) -> Range<u64> {
        lock(&self.group.state).tail.range.clone()
    }

    /// Marks the whole store as failed if `error` reports damaged data. A damaged directory cannot
    /// be opened after a restart, so the other groups must not keep writing to it.
    fn report(&self, error: &LogStoreError) {
        if matches!(error, LogStoreError::Damaged { .. }) {
            // If the store has already failed, keep the first error.
            drop(self.shared.failure.set(error.clone()));
        }
    }

    /// Decodes the value in a record that is held in memory.
    pub(super) fn value<T: DeserializeOwned>(
        &self,
        what: &'static str,
        record: Option<Record>,
    ) -> Result<Option<T>, LogStoreError> {
        record
            .map(|record| decode(&record.body))
            .transpose()
            .map_err(LogStoreError::unreadable(self.group.id, what))
    }
}

impl<C: RaftTypeConfig> GroupLogReader<C> {
    /// Reads the entries of `range` that are in the log. Stops at a total size of `limit` bytes,
    /// but always includes the first entry, even if that entry is larger.
    pub(super) async fn read(
        &self,
        range: Range<u64>,
        limit: usize,
    ) -> Result<Vec<EntryOf<C>>, LogStoreError> {
        let found = self.group.find(&self.shared, &range, limit)?;
        if found.iter().all(|entry| matches!(entry, Found::Held(_))) {
            return self.load(found);
        }
        let reader = self.clone();
        let read =
            quicraft_transport::internal::task::spawn_blocking(move || reader.load(found)).await;
        // The task does not panic, so a join error means that the runtime is shutting down.
        read.unwrap_or(Err(LogStoreError::Closed))
    }

    fn load(&self, found: Vec<Found>) -> Result<Vec<EntryOf<C>>, LogStoreError> {
        let group = self.group.id;
        let mut entries = Vec::with_capacity(found.len());
        for location in found {
            let bytes = location
                .load(group)
                .inspect_err(|error| self.report(error))?;
            let entry = sharing(&bytes, decode_entry::<C>)
                .map_err(LogStoreError::unreadable(group, "log entry"))?;
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// Converts any range of log indexes to a half-open range. This helps to implement log readers, to
/// which openraft passes arbitrary range types.
pub fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl<C: RaftTypeConfig> RaftLogReader<C> for GroupLogReader<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<C>>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read(half_open(&range), usize::MAX).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        let vote = lock(&self.group.state).written.vote.clone();
        Ok(self.value("vote", vote)?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<C>>> {
        let mut entries = self.read(start..end, READ_BYTES).await?;
        // After a follower's log has reverted, openraft can ask for entries that it has purged.
        // Return nothing in that case. openraft tolerates an empty result, but would send later
        // entries as if they began at `start`.
        if entries.first().is_some_and(|first| first.index() != start) {
            entries.clear();
        }
        Ok(entries)
    }

    /// Returns a stream of the entries in `range`. The entries are read in chunks, so that a group
    /// that applies a long log does not hold the whole log in memory.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<EntryOf<C>>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = half_open(&range);
        let cursor = Cursor {
            reader: self.clone(),
            next: start.max(self.indexes().start),
            end,
        };
        let chunks = stream::try_unfold(cursor, Cursor::next_chunk);
        let entries = chunks
            .map_ok(|chunk| stream::iter(chunk.into_iter().map(Ok)))
            .try_flatten();
        Box::pin(entries)
    }
}

/// The position of a stream of entries.
struct Cursor<C> {
    reader: GroupLogReader<C>,
    /// The index of the next entry to read.
    next: u64,
    end: u64,
}

impl<C: RaftTypeConfig> Cursor<C> {
    /// Reads the next entries, and returns them together with the advanced cursor. Returns `None` at
    /// the end of the stream.
    async fn next_chunk(mut self) -> io::Result<Option<(Vec<EntryOf<C>>, Self)>> {
        let chunk = self.reader.read(self.next..self.end, READ_BYTES).await?;
        let Some(first) = chunk.first() else {
            return Ok(None);
        };
        if first.index() != self.next {
            return Err(io::Error::from(LogStoreError::Hole {
                group: self.reader.group.id,
                index: self.next,
            }));
        }

        self.next += chunk.len() as u64;
        Ok(Some((chunk, self)))
    }
}
