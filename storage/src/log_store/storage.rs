//! Implements openraft's log storage for one group. Operations are queued in order for the writer
//! thread.
//!
//! Saving a vote or truncating the log returns only once the change is durable. Appended entries
//! can be read immediately, and their callback runs once they are durable. A purge is visible to
//! readers immediately.

use std::fmt::{self, Debug};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftTypeConfig};

use super::codec::{encode, encode_entry};
use super::error::LogStoreError;
use super::format::{Kind, Record};
use super::limits::{APPEND_BYTES, ENTRY_BYTES_MAX};
use super::progress::LogProgress;
use super::queue::Done;
use super::reader::GroupLogReader;
use super::shared::{Group, Lent, Shared, lock};
use super::store::Inner;
use crate::{DiskWatch, LogSizes};

/// The storage for the log and the vote of one group. Pass it to one `Raft`. Until it is dropped,
/// it keeps the store open and has exclusive use of the group.
///
/// An entry is rejected if it is larger than 512 MiB, or if it would not decode to the same value. A
/// rejected entry stops the `Raft`, so call `TransportHandle::check_command` before `client_write`.
pub struct GroupLog<C> {
    store: Arc<Inner>,
    reader: GroupLogReader<C>,
    lent: Lent,
    /// [`ENTRY_BYTES_MAX`], which tests lower.
    pub(super) entry_bytes_max: usize,
}

impl<C> Debug for GroupLog<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupLog")
            .field(&self.lent.group.id)
            .finish()
    }
}

impl<C: RaftTypeConfig> GroupLog<C> {
    pub(super) fn new(store: Arc<Inner>, lent: Lent) -> Self {
        Self {
            reader: GroupLogReader::new(Arc::clone(&store.shared), Arc::clone(&lent.group)),
            store,
            lent,
            entry_bytes_max: ENTRY_BYTES_MAX,
        }
    }

    /// Returns the sizes of this log, for the manager's `GroupSpec::with_log_sizes`.
    pub fn sizes(&self) -> Arc<dyn LogSizes> {
        Arc::new(GroupLogSizes {
            group: Arc::downgrade(&self.lent.group),
            shared: Arc::downgrade(&self.store.shared),
            disk: self.store.disk.clone(),
        })
    }

    pub(crate) fn progress(&self) -> LogProgress {
        LogProgress {
            store: Arc::downgrade(&self.store),
            group: Arc::clone(&self.lent.group),
        }
    }

    /// Encodes `entry` as a record. Returns an error unless the entry directly follows the record
    /// `last`, or directly follows the end of the log if `last` is `None`.
    fn entry(
        &self,
        entry: &EntryOf<C>,
        last: Option<&Record>,
        buffer: &mut BytesMut,
    ) -> Result<Record, LogStoreError> {
        let group = self.lent.group.id;
        let index = entry.index();
        let next = match last {
            Some(last) => Some(last.index + 1),
            None => lock(&self.lent.group.state).tail.next(),
        };
        if let Some(next) = next
            && next != index
        {
            return Err(LogStoreError::OutOfOrder { group, index, next });
        }

        let body = encode_entry::<C>(entry, buffer)
            .map_err(LogStoreError::unwritable(group, "log entry"))?;
        let bytes = body.len();
        if bytes > self.entry_bytes_max {
            return Err(LogStoreError::EntryTooLarge {
                group,
                index,
                bytes,
            });
        }
        Ok(Record::new(Kind::Entry, group, index, body))
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for GroupLog<C> {
    type LogReader = GroupLogReader<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let purged = lock(&self.lent.group.state).tail.purged.clone();
        let last_purged_log_id = self.reader.value("purged log id", purged)?;

        let end = self.reader.indexes().end;
        let entries = self
            .reader
            .read(end.saturating_sub(1)..end, usize::MAX)
            .await?;
        let last_log_id = entries.last().map(|entry| entry.log_id());
        Ok(LogState {
            last_log_id: last_log_id.or_else(|| last_purged_log_id.clone()),
            last_purged_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let group = &self.lent.group;
        let body = encode(vote).map_err(LogStoreError::unwritable(group.id, "vote"))?;
        let record = Record::new(Kind::Vote, group.id, Record::NO_INDEX, body);
        Ok(self.store.write(group, record, None).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let group = &self.lent.group;
        let body =
            encode(&committed).map_err(LogStoreError::unwritable(group.id, "committed log id"))?;
        let record = Record::new(Kind::Committed, group.id, Record::NO_INDEX, body);
        Ok(self.store.queue(group, vec![record], Done::NONE).await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        let committed = lock(&self.lent.group.state).tail.committed.clone();
        let committed = self.reader.value("committed log id", committed)?;
        Ok(committed.flatten())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = &self.lent.group;
        let mut part = Vec::new();
        let mut bytes = 0;
        let mut buffer = BytesMut::with_capacity(256);
        for entry in entries {
            let entry = self.entry(&entry, part.last(), &mut buffer)?;
            // Queue a long append in parts, so that each part fits in the queue.
            if !part.is_empty() && bytes + entry.body.len() > APPEND_BYTES {
                let full_part = std::mem::take(&mut part);
                self.store.queue(group, full_part, Done::NONE).await?;
                bytes = 0;
            }
            bytes += entry.body.len();
            part.push(entry);
        }
        if part.is_empty() {
            flushed.io_completed(Ok(()));
            return Ok(());
        }
        let done = Done::new(|result| flushed.io_completed(result.map_err(io::Error::from)));
        Ok(self.store.queue(group, part, done).await?)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        let group = &self.lent.group;
        let from = last.map_or(0, |last| last.index + 1);
        let truncate = Record::new(Kind::Truncate, group.id, from, Bytes::new());
        // Wait for the disk: openraft may install a snapshot next, and the entries that it replaces
        // must be gone by then.
        Ok(self.store.write(group, truncate, None).await?)
    }

    async fn purge(&mut self, upto: LogIdOf<C>) -> io::Result<()> {
        let group = &self.lent.group;
        let body = encode(&upto).map_err(LogStoreError::unwritable(group.id, "purged log id"))?;
        let record = Record::new(Kind::Purge, group.id, upto.index, body);
        Ok(self.store.queue(group, vec![record], Done::NONE).await?)
    }
}

/// The sizes of one group's log. It does not keep the log's index or cache in memory.
#[derive(Debug)]
struct GroupLogSizes {
    group: Weak<Group>,
    shared: Weak<Shared>,
    disk: DiskWatch,
}

impl LogSizes for GroupLogSizes {
    fn bytes(&self, indexes: Range<u64>) -> u64 {
        match self.group.upgrade() {
            Some(group) => lock(&group.state).written.places.bytes(indexes),
            None => 0,
        }
    }

    fn disk(&self) -> &DiskWatch {
        &self.disk
    }

    fn release_cache(&self) {
        if let Some(group) = self.group.upgrade()
            && let Some(shared) = self.shared.upgrade()
        {
            let bytes_to_keep = 0;
            lock(&group.state).tail.evict(&shared.held, bytes_to_keep);
        }
    }
}
