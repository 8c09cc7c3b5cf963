//! The database schema: tables, keys, records and their encoding.
//!
//! Every key starts with the big-endian group ID, so each group occupies one contiguous range.

use bincode::config;
use redb::{ReadOnlyTable, TableDefinition};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error::StoreError;
use super::limits::{KEY_BYTES, RECORD_BYTES};
use crate::kv::types::{LogId, StoredMembership};

/// The table that holds the metadata of all groups. It maps a group ID and a field number, such as
/// [`MACHINE`], to a record.
pub(super) const META: TableDefinition<'static, (u64, u8), &[u8]> = TableDefinition::new("meta");
/// The table that holds the keys and values of all groups. Each table key consists of the group ID,
/// the version number (generation) of the group's data, and the client's key.
pub(super) const DATA: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("data");

/// The field number in [`META`] of the [`MachineState`]. The numbers 1 and 2 belong to the
/// [old logs](super::old_logs).
pub(super) const MACHINE: u8 = 3;
/// The field number in [`META`] of the last applied membership.
pub(super) const MEMBERSHIP: u8 = 4;

/// The ID of the last log entry that a group has applied, and a hash of all entries up to that
/// entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AppliedState {
    /// The last applied log ID.
    pub applied: Option<LogId>,
    /// A hash of all applied entries. Replicas that have applied the log up to the same entry have
    /// the same hash.
    pub digest: [u8; 32],
}

/// The metadata of a state machine, except for its membership. It is committed together with the
/// applied rows, or with the last of them if they span several transactions. The stored applied
/// index is therefore never ahead of the stored rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MachineState {
    pub(super) applied: Option<LogId>,
    pub(super) digest: [u8; 32],
    /// The number that identifies the current version of the group's rows in [`DATA`]. Installing a
    /// snapshot creates a new version.
    pub(super) generation: u64,
}

/// The metadata of a state machine, including its membership. The keys and values are stored
/// separately.
#[derive(Debug, Clone, Default)]
pub(super) struct Machine {
    pub(super) state: MachineState,
    pub(super) membership: StoredMembership,
}

impl Machine {
    /// Reads the records of `group` from [`META`].
    pub(super) fn read(
        records: &ReadOnlyTable<(u64, u8), &'static [u8]>,
        group: u64,
    ) -> Result<Self, StoreError> {
        let state = read_record(records, group, MACHINE, "machine state")?;
        let membership = read_record(records, group, MEMBERSHIP, "membership")?;
        Ok(Self {
            state: state.unwrap_or_default(),
            membership: membership.unwrap_or_default(),
        })
    }
}

/// The key in [`DATA`] under which the `meta` group stores the cluster state.
///
/// The key is empty, so it cannot collide with a client's key. Because the cluster state is an
/// ordinary row, it is included in snapshots and replaced along with the other rows.
pub(super) const CLUSTER: &[u8] = &[];

/// The length of the group ID and the generation, with which each key in [`DATA`] begins.
const PREFIX_BYTES: usize = 16;

/// Builds the key of a row in [`DATA`].
pub(super) fn data_key(group: u64, generation: u64, key: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(PREFIX_BYTES + key.len());
    row.extend_from_slice(&group.to_be_bytes());
    row.extend_from_slice(&generation.to_be_bytes());
    row.extend_from_slice(key);
    row
}

/// Extracts the client's key from a [`DATA`] key.
pub(super) fn user_key(row: &[u8]) -> &[u8] {
    row.get(PREFIX_BYTES..).unwrap_or_default()
}

/// Extracts the group's ID from a [`DATA`] key.
pub(super) fn group_of(row: &[u8]) -> u64 {
    row.first_chunk().map_or(0, |id| u64::from_be_bytes(*id))
}

/// Extracts the generation number, which identifies a version of the group's data, from a [`DATA`]
/// key.
pub(super) fn generation_of(row: &[u8]) -> u64 {
    row.get(size_of::<u64>()..PREFIX_BYTES)
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

/// Returns the exclusive end of the range of [`DATA`] keys that belong to the given group and
/// generation. If `generation` is `None`, the range covers all generations of the group.
pub(super) fn data_end(group: u64, generation: Option<u64>) -> Vec<u8> {
    if let Some(next) = generation.and_then(|generation| generation.checked_add(1)) {
        return data_key(group, next, &[]);
    }
    match group.checked_add(1) {
        Some(next) => data_key(next, 0, &[]),
        // The highest group ID has no successor, so use a key that sorts after every valid key.
        None => vec![u8::MAX; PREFIX_BYTES + KEY_BYTES + 1],
    }
}

/// Reads the record `field` of `group` from [`META`], or returns `None` if it does not exist.
/// `what` names the record in error messages.
pub(super) fn read_record<T: DeserializeOwned>(
    records: &ReadOnlyTable<(u64, u8), &'static [u8]>,
    group: u64,
    field: u8,
    what: &'static str,
) -> Result<Option<T>, StoreError> {
    let row = records
        .get((group, field))
        .map_err(StoreError::database("read a record"))?;
    row.map(|row| decode(group, what, row.value())).transpose()
}

/// Encodes a record of `group`.
pub(super) fn encode<T: Serialize>(
    group: u64,
    what: &'static str,
    record: &T,
) -> Result<Vec<u8>, StoreError> {
    bincode::serde::encode_to_vec(record, config::standard()).map_err(|error| StoreError::Encode {
        group,
        what,
        reason: error.to_string(),
    })
}

/// Decodes a record of `group`. Fails if any bytes are left over.
pub(super) fn decode<T: DeserializeOwned>(
    group: u64,
    what: &'static str,
    bytes: &[u8],
) -> Result<T, StoreError> {
    let damaged = |reason: String| StoreError::Damaged {
        group,
        what,
        reason,
    };
    let limited = config::standard().with_limit::<RECORD_BYTES>();
    let (record, used) = bincode::serde::decode_from_slice(bytes, limited)
        .map_err(|error| damaged(error.to_string()))?;
    if used != bytes.len() {
        return Err(damaged(format!(
            "{} bytes are left over",
            bytes.len() - used
        )));
    }
    Ok(record)
}
