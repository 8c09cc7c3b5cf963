//! openraft 0.9's `RaftStorage` for one group, which combines the log, vote and state machine.

use std::fmt::Debug;
use std::io::Cursor;
use std::ops::RangeBounds;

use openraft09::storage::RaftStorage;
use openraft09::{
    EmptyNode, Entry, LogId, LogState, OptionalSend, RaftLogReader, Snapshot, SnapshotMeta,
    StorageError, StoredMembership, Vote,
};

use super::{GroupLog, GroupMachine, TypeConfig};

/// The log, vote and state machine of one group on one node. Clones share the same state.
#[derive(Clone)]
pub(super) struct GroupStorage {
    /// The log and the vote.
    pub(super) log: GroupLog,
    /// The state machine.
    pub(super) machine: GroupMachine,
}

impl RaftLogReader<TypeConfig> for GroupStorage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<TypeConfig>>, StorageError<u64>> {
        self.log.try_get_log_entries(range).await
    }
}

impl RaftStorage<TypeConfig> for GroupStorage {
    type LogReader = GroupLog;
    type SnapshotBuilder = GroupMachine;

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.log.save_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        self.log.read_vote()
    }

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError<u64>> {
        self.log.state()
    }

    async fn get_log_reader(&mut self) -> GroupLog {
        self.log.clone()
    }

    async fn append_to_log<I>(&mut self, entries: I) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        self.log.append(entries).await
    }

    async fn delete_conflict_logs_since(
        &mut self,
        log_id: LogId<u64>,
    ) -> Result<(), StorageError<u64>> {
        self.log.truncate(log_id).await
    }

    async fn purge_logs_upto(&mut self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.log.purge(log_id).await
    }

    async fn last_applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>), StorageError<u64>> {
        Ok(self.machine.applied_state())
    }

    async fn apply_to_state_machine(
        &mut self,
        entries: &[Entry<TypeConfig>],
    ) -> Result<Vec<u64>, StorageError<u64>> {
        self.machine.apply(entries.to_vec()).await
    }

    async fn get_snapshot_builder(&mut self) -> GroupMachine {
        self.machine.clone()
    }

    /// Returns an empty buffer for an incoming snapshot. The transport only calls this method if
    /// the group is served with `StateMachineSnapshots`.
    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(self.machine.begin_receiving())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        self.machine.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<TypeConfig>>, StorageError<u64>> {
        self.machine.current()
    }
}
