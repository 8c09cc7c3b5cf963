//! The database schema: tables, keys, records and their encoding.
//!
//! Every key starts with the big-endian group ID, so each group occupies one contiguous range.

use bincode::config;
use redb::{ReadOnlyTable, TableDefinition};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error::StoreError;
use super::limits::{KEY_BYTES, RECORD_BYTES};
use crate::kv::types::{LogId, StoredMembership};

/// The logs of all groups: (group, index) -> entry.
pub(super) const LOG: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("log");
/// The metadata records of all groups: (group, field) -> record.
pub(super) const META: TableDefinition<'static, (u64, u8), &[u8]> = TableDefinition::new("meta");
/// The keys and values of all groups: group, generation, key -> value.
pub(super) const DATA: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("data");

/// [`META`]: the last saved vote.
pub(super) const VOTE: u8 = 1;
/// [`META`]: the log ID up to which the log was purged.
pub(super) const PURGED: u8 = 2;
/// [`META`]: the [`MachineState`].
pub(super) const MACHINE: u8 = 3;
/// [`META`]: the last applied membership.
pub(super) const MEMBERSHIP: u8 = 4;

/// A group's last applied log ID and its digest at that point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AppliedState {
    /// The last applied log ID.
    pub applied: Option<LogId>,
    /// The digest of all applied entries. Replicas with the same `applied` have the same digest.
    pub digest: [u8; 32],
}

/// A state machine's metadata, other than its membership. It is written in the same transaction as
/// the applied rows, so the two are always consistent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MachineState {
    pub(super) applied: Option<LogId>,
    pub(super) digest: [u8; 32],
    /// The current generation of [`DATA`]. Installing a snapshot starts a new generation.
    pub(super) generation: u64,
}

/// All of a state machine except its keys and values.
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

/// The key in [`DATA`] under which the `meta` group stores the cluster state. Clients cannot use
/// the empty key. As an ordinary row, the cluster state is included in snapshots and generations.
pub(super) const CLUSTER: &[u8] = &[];

/// Builds the key of a row in [`DATA`].
pub(super) fn data_key(group: u64, generation: u64, key: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(16 + key.len());
    row.extend_from_slice(&group.to_be_bytes());
    row.extend_from_slice(&generation.to_be_bytes());
    row.extend_from_slice(key);
    row
}

/// Extracts the client's key from a [`DATA`] key.
pub(super) fn user_key(row: &[u8]) -> &[u8] {
    row.get(16..).unwrap_or_default()
}

/// Extracts the generation from a [`DATA`] key.
pub(super) fn generation_of(row: &[u8]) -> u64 {
    row.get(8..16)
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

/// Returns the exclusive upper bound of a generation's keys, or of the group's keys if `generation`
/// is `None`.
pub(super) fn data_end(group: u64, generation: Option<u64>) -> Vec<u8> {
    if let Some(next) = generation.and_then(|generation| generation.checked_add(1)) {
        return data_key(group, next, &[]);
    }
    match group.checked_add(1) {
        Some(next) => data_key(next, 0, &[]),
        // The highest group ID has no successor, so use a key that sorts after every valid key.
        None => vec![u8::MAX; 16 + KEY_BYTES + 1],
    }
}

/// Reads a record of `group` from [`META`], if it has one.
pub(super) fn read_record<T: DeserializeOwned>(
    records: &ReadOnlyTable<(u64, u8), &'static [u8]>,
    group: u64,
    field: u8,
    what: &'static str,
) -> Result<Option<T>, StoreError> {
    let row = records.get((group, field));
    let row = row.map_err(StoreError::database("read a record"))?;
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
