//! Executes operations on the tables within one write transaction.

use std::collections::VecDeque;
use std::ops::RangeBounds;

use redb::{ReadableTableMetadata as _, Table, WriteTransaction};

use super::error::StoreError;
use super::memtable::{Frozen, Row};
use super::operation::{Operation, Queued};
use super::schema::{
    DATA, LOG, MACHINE, MEMBERSHIP, META, Machine, MachineState, PURGED, VOTE, data_key, encode,
};
use super::sweep::Garbage;

/// The open tables of one write transaction.
pub(super) struct Tables<'tx> {
    pub(super) log: Table<'tx, (u64, u64), &'static [u8]>,
    meta: Table<'tx, (u64, u8), &'static [u8]>,
    pub(super) data: Table<'tx, &'static [u8], &'static [u8]>,
}

impl<'tx> Tables<'tx> {
    pub(super) fn open(tx: &'tx WriteTransaction) -> Result<Self, StoreError> {
        Ok(Self {
            log: tx
                .open_table(LOG)
                .map_err(StoreError::database("open the log"))?,
            meta: tx
                .open_table(META)
                .map_err(StoreError::database("open the records"))?,
            data: tx
                .open_table(DATA)
                .map_err(StoreError::database("open the data"))?,
        })
    }

    /// Executes one operation in this transaction. Rows that the operation makes obsolete are not
    /// deleted immediately, but are added to `garbage` to be deleted later.
    pub(super) fn execute(
        &mut self,
        queued: &mut Queued,
        garbage: &mut VecDeque<Garbage>,
    ) -> Result<(), StoreError> {
        let group = queued.group.id;
        match &mut queued.operation {
            Operation::Append { entries, .. } => {
                for (index, bytes) in entries.iter() {
                    self.log
                        .insert((group, *index), bytes.as_slice())
                        .map_err(StoreError::database("append"))?;
                }
            }
            Operation::Truncate { from, .. } => self
                .log
                .retain_in((group, *from)..=(group, u64::MAX), |_, _| false)
                .map_err(StoreError::database("truncate"))?,
            Operation::Purge { upto } => {
                self.record(group, PURGED, &encode(group, "purged log id", upto)?)?;
                garbage.push_back(Garbage::Log {
                    group,
                    upto: upto.index,
                });
            }
            Operation::Vote { vote, .. } => {
                self.record(group, VOTE, &encode(group, "vote", vote)?)?;
            }
            Operation::Load {
                generation, rows, ..
            } => {
                for (key, value) in rows.iter() {
                    self.data
                        .insert(data_key(group, *generation, key).as_slice(), value.as_ref())
                        .map_err(StoreError::database("load a snapshot"))?;
                }
            }
            Operation::Switch { machine, .. } => {
                let old = queued.group.state().generation;
                self.record_machine(group, machine)?;
                garbage.push_back(Garbage::Generation {
                    group,
                    generation: old,
                });
            }
            // The applied rows were written earlier in this transaction.
            Operation::Apply { .. } | Operation::Flush { .. } => {}
            Operation::Remove { garbage: rows } => garbage.push_back(*rows),
            Operation::Erase { generation, .. } => {
                // Cancel pending purges: if the group is recreated, its new log reuses the purged
                // indexes.
                garbage.retain(
                    |rows| !matches!(rows, Garbage::Log { group: owner, .. } if *owner == group),
                );
                garbage.push_back(Garbage::Generation {
                    group,
                    generation: queued.group.state().generation,
                });
                self.erase(group, *generation)?;
            }
        }
        Ok(())
    }

    /// Writes `rows` to the key-value table. A row whose value is `None` is deleted.
    pub(super) fn put(&mut self, rows: &[Row<'_>]) -> Result<(), StoreError> {
        for (row, value) in rows {
            let changed = match value {
                Some(value) => self.data.insert(*row, value.as_ref()),
                None => self.data.remove(*row),
            };
            changed.map(drop).map_err(StoreError::database("put"))?;
        }
        Ok(())
    }

    /// Stores the applied index, digest and membership of those groups in `applied` whose IDs are in
    /// `groups`. Call this after their rows have been written.
    pub(super) fn record_machines(
        &mut self,
        applied: &Frozen,
        groups: impl RangeBounds<u64>,
    ) -> Result<(), StoreError> {
        for (&group, machine) in applied.machines.range(groups) {
            self.record_machine(group, machine)?;
        }
        Ok(())
    }

    /// Returns the total number of keys in all groups.
    pub(super) fn rows(&self) -> Result<u64, StoreError> {
        self.data
            .len()
            .map_err(StoreError::database("count the data"))
    }

    /// Deletes a group's log and metadata. The group switches to a new, empty version of its keys
    /// and values, identified by `generation`.
    fn erase(&mut self, group: u64, generation: u64) -> Result<(), StoreError> {
        self.log
            .retain_in((group, 0)..=(group, u64::MAX), |_, _| false)
            .map_err(StoreError::database("erase a log"))?;
        for field in [VOTE, PURGED, MEMBERSHIP] {
            self.meta
                .remove((group, field))
                .map(drop)
                .map_err(StoreError::database("erase a record"))?;
        }
        let state = MachineState {
            generation,
            ..MachineState::default()
        };
        self.record(group, MACHINE, &encode(group, "machine state", &state)?)
    }

    fn record_machine(&mut self, group: u64, machine: &Machine) -> Result<(), StoreError> {
        let state = encode(group, "machine state", &machine.state)?;
        self.record(group, MACHINE, &state)?;
        let membership = encode(group, "membership", &machine.membership)?;
        self.record(group, MEMBERSHIP, &membership)
    }

    fn record(&mut self, group: u64, field: u8, bytes: &[u8]) -> Result<(), StoreError> {
        self.meta
            .insert((group, field), bytes)
            .map(drop)
            .map_err(StoreError::database("write a record"))
    }
}
