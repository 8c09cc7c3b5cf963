//! The in-memory state of one group. The writer thread and the group's own task update this state,
//! so that readers can see the result of each write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use openraft::LogIdOptionExt as _;
use quicraft_manager::{Meta, MetaState};
use redb::{Database, ReadableDatabase as _};

use super::error::StoreError;
use super::growth::Growth;
use super::schema::{
    CLUSTER, DATA, META, Machine, MachineState, data_end, data_key, decode, generation_of,
};
use super::snapshot::SnapshotFile;
use super::snapshot_check::DamageFlag;
use super::sweep::Garbage;
use crate::kv::lock::lock;
use crate::kv::types::StoredMembership;

/// A group's latest committed state.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: u64,
    machine: Mutex<Machine>,
    pub(super) snapshot: Mutex<Option<SnapshotFile>>,
    /// A flag that is set if the group's snapshot file turns out to be damaged while it is being
    /// sent to a follower.
    pub(super) snapshot_damage: DamageFlag,
    pub(super) growth: Arc<Growth>,
    /// The cluster state. This field is only used by the `meta` group.
    pub(super) cluster: Meta,
    next_generation: AtomicU64,
}

impl Group {
    /// Loads the state of group `id` from the database. Also returns its obsolete rows that had not been
    /// deleted yet when the node last stopped.
    pub(super) fn load(
        db: &Database,
        id: u64,
        snapshot: Option<SnapshotFile>,
    ) -> Result<(Self, Vec<Garbage>), StoreError> {
        let tx = db
            .begin_read()
            .map_err(StoreError::database("begin reading"))?;
        let meta = tx
            .open_table(META)
            .map_err(StoreError::database("open a table"))?;
        let Machine { state, membership } = Machine::read(&meta, id)?;

        let generations = generations(&tx, id)?;
        let newest_stored = generations.last().copied().unwrap_or(0);
        let newest = newest_stored.max(state.generation);
        let leftover = generations
            .into_iter()
            .filter(|&generation| generation != state.generation)
            .map(|generation| Garbage {
                group: id,
                generation,
            })
            .collect();
        let snapshot_end = snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.meta.last_log_id)
            .next_index();
        let entries_since_snapshot = state.applied.next_index().saturating_sub(snapshot_end);
        let group = Self {
            id,
            growth: Arc::new(Growth::new(entries_since_snapshot)),
            machine: Mutex::new(Machine { state, membership }),
            snapshot: Mutex::new(snapshot),
            snapshot_damage: DamageFlag::default(),
            cluster: Meta::restored(cluster(&tx, id, state.generation)?.unwrap_or_default()),
            next_generation: AtomicU64::new(newest + 1),
        };
        Ok((group, leftover))
    }

    /// Returns the applied state and membership.
    pub(super) fn machine(&self) -> Machine {
        lock(&self.machine).clone()
    }

    /// Returns the applied state without the membership.
    pub(super) fn state(&self) -> MachineState {
        lock(&self.machine).state
    }

    pub(super) fn publish_machine(&self, machine: Machine) {
        *lock(&self.machine) = machine;
    }

    /// Makes a new applied state visible to readers. Also replaces the membership if `membership`
    /// is `Some`.
    pub(super) fn publish_applied(
        &self,
        state: MachineState,
        membership: Option<StoredMembership>,
    ) {
        let mut machine = lock(&self.machine);
        machine.state = state;
        if let Some(membership) = membership {
            machine.membership = membership;
        }
    }

    /// Returns an unused generation number. A generation is one version of the group's keys and
    /// values, such as the version loaded from a snapshot.
    pub(super) fn new_generation(&self) -> u64 {
        self.next_generation.fetch_add(1, Ordering::Relaxed)
    }
}

/// Reads the cluster state that is stored in the given version (`generation`) of a group's data.
/// Returns `None` if no cluster state is stored there.
pub(super) fn cluster(
    tx: &redb::ReadTransaction,
    group: u64,
    generation: u64,
) -> Result<Option<MetaState>, StoreError> {
    let data = tx
        .open_table(DATA)
        .map_err(StoreError::database("open a table"))?;
    let row = data
        .get(data_key(group, generation, CLUSTER).as_slice())
        .map_err(StoreError::database("read the cluster"))?;
    row.map(|row| decode(group, "cluster", row.value()))
        .transpose()
}

/// Returns the numbers of all generations (versions of the group's data) that have rows in the
/// database. Only the first row of each generation is read, so the cost does not depend on the
/// number of rows.
fn generations(tx: &redb::ReadTransaction, group: u64) -> Result<Vec<u64>, StoreError> {
    let data = tx
        .open_table(DATA)
        .map_err(StoreError::database("open a table"))?;
    let end = data_end(group, None);
    let mut found = Vec::new();
    let mut next_generation = Some(0);
    while let Some(lowest) = next_generation {
        let start = data_key(group, lowest, &[]);
        let mut rows = data
            .range(start.as_slice()..end.as_slice())
            .map_err(StoreError::database("read the data"))?;
        let Some(row) = rows.next() else {
            break;
        };
        let (key, _value) = row.map_err(StoreError::database("read the data"))?;
        let generation = generation_of(key.value());
        found.push(generation);
        next_generation = generation.checked_add(1);
    }
    Ok(found)
}
