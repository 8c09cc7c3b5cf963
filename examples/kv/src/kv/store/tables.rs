//! Executes operations on the tables within one write transaction.

use std::collections::VecDeque;
use std::ops::RangeBounds;

use redb::{ReadableTableMetadata as _, Table, WriteTransaction};

use super::error::StoreError;
use super::memtable::{Frozen, Row};
use super::operation::{Operation, Queued};
use super::schema::{DATA, MACHINE, MEMBERSHIP, META, Machine, MachineState, data_key, encode};
use super::sweep::Garbage;

/// The open tables of one write transaction.
pub(super) struct Tables<'tx> {
    meta: Table<'tx, (u64, u8), &'static [u8]>,
    pub(super) data: Table<'tx, &'static [u8], &'static [u8]>,
}

impl<'tx> Tables<'tx> {
    pub(super) fn open(tx: &'tx WriteTransaction) -> Result<Self, StoreError> {
        Ok(Self {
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
                garbage.push_back(Garbage {
                    group,
                    generation: old,
                });
            }
            // The applied rows were written earlier in this transaction.
            Operation::Apply { .. } | Operation::Flush { .. } => {}
            Operation::Remove { garbage: rows } => garbage.push_back(*rows),
            Operation::Erase { generation, .. } => {
                garbage.push_back(Garbage {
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

    /// Deletes a group's metadata. The group switches to a new, empty version of its keys
    /// and values, identified by `generation`.
    fn erase(&mut self, group: u64, generation: u64) -> Result<(), StoreError> {
        self.meta
            .remove((group, MEMBERSHIP))
            .map(drop)
            .map_err(StoreError::database("erase a record"))?;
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
