//! The digest of a group's state machine: a hash of every entry that it has applied.
//!
//! The digest is a hash chain, `digest = blake3(previous ‖ index as u64 LE ‖ kind ‖
//! body)`, that starts from 32 zero bytes. `kind` and `body` are:
//!
//! | entry | kind | body |
//! | --- | --- | --- |
//! | blank | 0 | nothing |
//! | put | 1 | key length as u64 LE, key, value |
//! | delete | 2 | key |
//! | membership | 3 | the membership as bincode |
//! | cluster change | 4 | the command as bincode |
//!
//! An entry's term and leader are left out, so two histories with the same entries at the same
//! indexes have the same digest, even if their elections differed. Every entry counts, including
//! blank ones. Two replicas with the same applied index therefore have the same digest unless they
//! applied different entries. Snapshots include the digest.

use openraft::EntryPayload;

use super::error::StoreError;
use super::schema::encode;
use crate::kv::types::{Command, Entry};

/// Returns the digest that results from applying `entry` to a state with the digest `previous`.
pub(super) fn chain(
    group: u64,
    previous: &[u8; 32],
    entry: &Entry,
) -> Result<[u8; 32], StoreError> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(previous);
    hasher.update(&entry.log_id.index.to_le_bytes());
    match &entry.payload {
        EntryPayload::Blank => {
            hasher.update(&[0]);
        }
        EntryPayload::Normal(Command::Put { key, value }) => {
            hasher.update(&[1]);
            hasher.update(&(key.len() as u64).to_le_bytes());
            hasher.update(key);
            hasher.update(value);
        }
        EntryPayload::Normal(Command::Delete { key }) => {
            hasher.update(&[2]);
            hasher.update(key);
        }
        EntryPayload::Normal(Command::Meta(command)) => {
            hasher.update(&[4]);
            hasher.update(&encode(group, "cluster change", command)?);
        }
        EntryPayload::Membership(membership) => {
            hasher.update(&[3]);
            hasher.update(&encode(group, "membership", membership)?);
        }
    }
    Ok(hasher.finalize().into())
}
