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
        f.debug_tuple("GroupLog").field(&self.lent.0.id).finish()
    }
}

impl<C: RaftTypeConfig> GroupLog<C> {
    pub(super) fn new(store: Arc<Inner>, lent: Lent) -> Self {
        Self {
            reader: GroupLogReader::new(Arc::clone(&store.shared), Arc::clone(&lent.0)),
            store,
            lent,
            entry_bytes_max: ENTRY_BYTES_MAX,
        }
    }

    /// Returns the sizes of this log, for the manager's `GroupSpec::with_log_sizes`.
    pub fn sizes(&self) -> Arc<dyn LogSizes> {
        Arc::new(GroupLogSizes {
            group: Arc::downgrade(&self.lent.0),
            shared: Arc::downgrade(&self.store.shared),
            disk: self.store.disk.clone(),
        })
    }

    pub(crate) fn progress(&self) -> LogProgress {
        LogProgress {
            store: Arc::downgrade(&self.store),
            group: Arc::clone(&self.lent.0),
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
        let (group, index) = (self.lent.0.id, entry.index());
        let next = match last {
            Some(last) => Some(last.index + 1),
            None => lock(&self.lent.0.state).tail.next(),
        };
        if let Some(next) = next.filter(|&next| next != index) {
            return Err(LogStoreError::OutOfOrder { group, index, next });
        }
        let unwritable = LogStoreError::unwritable(group, "log entry");
        let body = encode_entry::<C>(entry, buffer).map_err(unwritable)?;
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
        let purged = lock(&self.lent.0.state).tail.purged.clone();
        let last_purged_log_id = self.reader.value("purged log id", purged)?;
        let end = self.reader.indexes().end;
        let last = end.saturating_sub(1)..end;
        let last = self.reader.read(last, usize::MAX).await?;
        let last_log_id = last.last().map(|entry| entry.log_id());
        Ok(LogState {
            last_log_id: last_log_id.or_else(|| last_purged_log_id.clone()),
            last_purged_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let group = &self.lent.0;
        let vote = encode(vote).map_err(LogStoreError::unwritable(group.id, "vote"))?;
        let vote = Record::new(Kind::Vote, group.id, 0, vote);
        Ok(self.store.write(group, vote, None).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let group = &self.lent.0;
        let unwritable = LogStoreError::unwritable(group.id, "committed log id");
        let committed = encode(&committed).map_err(unwritable)?;
        let committed = Record::new(Kind::Committed, group.id, 0, committed);
        let no_callback = Done::tell(drop);
        Ok(self
            .store
            .queue(group, vec![committed], no_callback)
            .await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        let committed = lock(&self.lent.0.state).tail.committed.clone();
        let committed = self.reader.value("committed log id", committed)?;
        Ok(committed.flatten())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = &self.lent.0;
        let (mut part, mut bytes) = (Vec::new(), 0);
        let mut buffer = BytesMut::with_capacity(256);
        for entry in entries {
            let entry = self.entry(&entry, part.last(), &mut buffer)?;
            // Queue a long append in parts, so that each part fits in the queue.
            if !part.is_empty() && bytes + entry.body.len() > APPEND_BYTES {
                let (part, no_callback) = (std::mem::take(&mut part), Done::tell(drop));
                self.store.queue(group, part, no_callback).await?;
                bytes = 0;
            }
            bytes += entry.body.len();
            part.push(entry);
        }
        if part.is_empty() {
            flushed.io_completed(Ok(()));
            return Ok(());
        }
        let done = Done::tell(|result| flushed.io_completed(result.map_err(io::Error::from)));
        Ok(self.store.queue(group, part, done).await?)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        let group = &self.lent.0;
        let from = last.map_or(0, |last| last.index + 1);
        let truncate = Record::new(Kind::Truncate, group.id, from, Bytes::new());
        // Wait for the disk: openraft may install a snapshot next, and the entries that it replaces
        // must be gone by then.
        Ok(self.store.write(group, truncate, None).await?)
    }

    async fn purge(&mut self, upto: LogIdOf<C>) -> io::Result<()> {
        let group = &self.lent.0;
        let unwritable = LogStoreError::unwritable(group.id, "purged log id");
        let purged = encode(&upto).map_err(unwritable)?;
        let purge = Record::new(Kind::Purge, group.id, upto.index, purged);
        let no_callback = Done::tell(drop);
        Ok(self.store.queue(group, vec![purge], no_callback).await?)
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
        let group = self.group.upgrade();
        group.map_or(0, |group| lock(&group.state).written.places.bytes(indexes))
    }

    fn disk(&self) -> &DiskWatch {
        &self.disk
    }

    fn release_cache(&self) {
        if let Some((group, shared)) = self.group.upgrade().zip(self.shared.upgrade()) {
            lock(&group.state).tail.evict(&shared.held, 0);
        }
    }
}
