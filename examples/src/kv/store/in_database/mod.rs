//! Stores a group's Raft log in the database, as version 0.1.0 did. The writer thread performs
//! all appends, truncations, purges and vote updates.
//!
//! - Saving a vote or truncating the log returns only after the database commit.
//! - Appended entries can be read from memory immediately. The append callback runs after the
//!   commit.
//! - A purge is visible immediately, and is committed in order with the other operations.

pub(super) mod reader;
pub(super) mod tail;

use std::io;
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};

use self::reader::DatabaseLogReader;
use super::group::Group;
use super::inner::{Inner, NO_PAYLOAD, Slot};
use super::operation::{Flushed, Operation};
use super::schema::encode;
use crate::kv::types::{Entry, LogId, TypeConfig, Vote};

/// The log of one group.
#[derive(Debug)]
pub(super) struct DatabaseLog {
    store: Arc<Inner>,
    group: Arc<Group>,
}

impl DatabaseLog {
    pub(super) const fn new(store: Arc<Inner>, group: Arc<Group>) -> Self {
        Self { store, group }
    }

    async fn reserve(&self, bytes: usize) -> Result<Slot<'_>, io::Error> {
        self.store
            .reserve(bytes)
            .await
            .map_err(|error| self.store.fatal(error))
    }
}

impl RaftLogStorage<TypeConfig> for DatabaseLog {
    type LogReader = DatabaseLogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (last_purged_log_id, last_log_id) = self.group.tail.ends();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        DatabaseLogReader::new(Arc::clone(&self.store), Arc::clone(&self.group))
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.store
            .call(&self.group, NO_PAYLOAD, |done| Operation::Vote {
                vote,
                done,
            })
            .await
            .map_err(|error| self.store.fatal(error))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut held = Vec::new();
        let mut total = 0;
        for entry in entries {
            let bytes = encode(self.group.id, "log entry", &entry)
                .map_err(|error| self.store.fatal(error))?;
            total += bytes.len();
            held.push((entry.clone(), bytes.len()));
            encoded.push((entry.log_id.index, bytes));
        }
        let slot = self.reserve(total).await?;
        // Nothing below awaits, so the call cannot be cancelled between making the entries readable
        // and queuing them for the writer.
        let mark = self.group.tail.push(held);
        let flushed = Flushed::new(callback);
        slot.send(
            &self.group,
            Operation::Append {
                entries: encoded,
                mark,
                flushed,
            },
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |last| last.index + 1);
        // Wait for the commit. openraft may install a snapshot next, and the snapshot file becomes
        // durable independently of the writer's queue. If the truncated entries survived a crash,
        // the node could not use the snapshot on restart.
        self.store
            .call(&self.group, NO_PAYLOAD, |done| {
                self.group.tail.truncate(last_log_id);
                Operation::Truncate { from, done }
            })
            .await
            .map_err(|error| self.store.fatal(error))
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let slot = self.reserve(NO_PAYLOAD).await?;
        self.group.tail.purge(upto);
        slot.send(&self.group, Operation::Purge { upto });
        Ok(())
    }
}
