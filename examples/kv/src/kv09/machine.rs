//! A group's state machine: its keys and values, and a digest of all applied entries.

use std::io::{self, Cursor};
use std::sync::{Arc, Mutex, PoisonError};

use openraft09::{
    AnyError, EmptyNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership,
};
use redb::WriteTransaction;
use serde::{Deserialize, Serialize};

use super::store::{DATA, RECORDS, Store, decode, encode};
use super::{Put, TypeConfig};

const MACHINE: u8 = 3;
const SNAPSHOT: u8 = 4;

/// The metadata of a state machine: its last applied log ID, its membership, and a hash (digest) of
/// all applied entries. Replicas that have applied the same entries have the same digest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Applied {
    pub(super) last: Option<LogId<u64>>,
    membership: StoredMembership<u64, EmptyNode>,
    pub(super) digest: [u8; 32],
}

/// The contents of a snapshot: the state machine's metadata and all its keys and values. The same
/// format is used on disk and on the network.
#[derive(Default, Serialize, Deserialize)]
struct Content {
    applied: Applied,
    rows: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The state machine of one group. Clones share the same state.
#[derive(Clone)]
pub(super) struct GroupMachine {
    store: Store,
    group: u64,
    applied: Arc<Mutex<Applied>>,
}

impl GroupMachine {
    /// Loads the state machine from the database.
    pub(super) fn open(store: Store, group: u64) -> io::Result<Self> {
        let applied = match record(&store, group, MACHINE)? {
            Some(row) => decode(&row)?,
            None => Applied::default(),
        };
        Ok(Self {
            applied: Arc::new(Mutex::new(applied)),
            store,
            group,
        })
    }

    /// Returns the metadata as of the last applied entry.
    pub(super) fn applied(&self) -> Applied {
        self.shared().clone()
    }

    /// Returns the current local value of `key`.
    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let read = || {
            let table = self.store.read()?.open_table(DATA)?;
            let row = table.get((self.group, key))?;
            Ok::<_, redb::Error>(row.map(|row| row.value().to_vec()))
        };
        read().map_err(io::Error::other)
    }

    fn shared(&self) -> std::sync::MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the metadata and all rows in one transaction, so that they are consistent.
    fn content(&self) -> io::Result<Content> {
        let read = || {
            let transaction = self.store.read()?;
            let records = transaction.open_table(RECORDS)?;
            let applied = records.get((self.group, MACHINE))?;
            let applied = applied.map(|row| row.value().to_vec());
            let table = transaction.open_table(DATA)?;
            let rows = table.range(all(self.group))?;
            let rows = rows.map(|row| {
                let (key, value) = row?;
                let (_group, key) = key.value();
                Ok((key.to_vec(), value.value().to_vec()))
            });
            Ok::<_, redb::Error>((applied, rows.collect::<Result<_, redb::Error>>()?))
        };
        let (applied, rows) = read().map_err(io::Error::other)?;
        let applied = applied.map(|row| decode(&row)).transpose()?;
        Ok(Content {
            applied: applied.unwrap_or_default(),
            rows,
        })
    }

    fn current_snapshot(&self) -> io::Result<Option<Snapshot<TypeConfig>>> {
        let row = record(&self.store, self.group, SNAPSHOT)?;
        row.map(|row| snapshot(&row)).transpose()
    }

    async fn build(&self) -> io::Result<Snapshot<TypeConfig>> {
        let machine = self.clone();
        let built = tokio::task::spawn_blocking(move || encode(&machine.content()?));
        let bytes = built.await.map_err(io::Error::other)??;
        let group = self.group;
        let row = bytes.clone();
        self.store
            .write_synced(move |tables| {
                tables
                    .open_table(RECORDS)?
                    .insert((group, SNAPSHOT), row.as_slice())?;
                Ok(())
            })
            .await?;
        snapshot(&bytes)
    }

    /// Replaces the whole state with a snapshot.
    async fn install(&self, bytes: Vec<u8>) -> io::Result<()> {
        let Content { applied, rows } = decode(&bytes)?;
        let group = self.group;
        let state = encode(&applied)?;
        self.store
            .write_synced(move |tables| {
                let mut data = tables.open_table(DATA)?;
                data.retain_in(all(group), |_, _| false)?;
                for (key, value) in &rows {
                    data.insert((group, key.as_slice()), value.as_slice())?;
                }
                let mut records = tables.open_table(RECORDS)?;
                records.insert((group, MACHINE), state.as_slice())?;
                records.insert((group, SNAPSHOT), bytes.as_slice())?;
                Ok(())
            })
            .await?;
        *self.shared() = applied;
        Ok(())
    }
}

/// Returns the range that covers all keys of a group.
const fn all(group: u64) -> std::ops::Range<(u64, &'static [u8])> {
    (group, &[])..(group + 1, &[])
}

/// Reads a metadata record of a group, if it exists.
fn record(store: &Store, group: u64, field: u8) -> io::Result<Option<Vec<u8>>> {
    let read = || {
        let table = store.read()?.open_table(RECORDS)?;
        let row = table.get((group, field))?;
        Ok::<_, redb::Error>(row.map(|row| row.value().to_vec()))
    };
    read().map_err(io::Error::other)
}

/// Builds a snapshot from its encoded contents, which include its metadata.
fn snapshot(bytes: &[u8]) -> io::Result<Snapshot<TypeConfig>> {
    let Content { applied, .. } = decode(bytes)?;
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
            snapshot_id: blake3::hash(bytes).to_hex().to_string(),
        },
        snapshot: Box::new(Cursor::new(bytes.to_vec())),
    })
}

/// Updates the metadata in `applied` to include `entry`. If the entry contains a `Put` command,
/// returns that command for the caller to write to the database.
fn apply(applied: &mut Applied, entry: Entry<TypeConfig>) -> io::Result<Option<Put>> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&applied.digest);
    hasher.update(&entry.log_id.index.to_le_bytes());
    hasher.update(&encode(&entry.payload)?);
    applied.digest = hasher.finalize().into();
    applied.last = Some(entry.log_id);
    Ok(match entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(put) => Some(put),
        EntryPayload::Membership(membership) => {
            applied.membership = StoredMembership::new(Some(entry.log_id), membership);
            None
        }
    })
}

fn write(
    tables: &WriteTransaction,
    group: u64,
    state: &[u8],
    puts: &[Put],
) -> Result<(), redb::Error> {
    let mut data = tables.open_table(DATA)?;
    for Put { key, value } in puts {
        data.insert((group, key.as_ref()), value.as_ref())?;
    }
    tables
        .open_table(RECORDS)?
        .insert((group, MACHINE), state)?;
    Ok(())
}

fn failed(error: io::Error) -> StorageError<u64> {
    StorageIOError::write_state_machine(AnyError::new(&error)).into()
}

impl GroupMachine {
    pub(super) fn applied_state(&self) -> (Option<LogId<u64>>, StoredMembership<u64, EmptyNode>) {
        let applied = self.applied();
        (applied.last, applied.membership)
    }

    pub(super) async fn apply(
        &self,
        entries: Vec<Entry<TypeConfig>>,
    ) -> Result<Vec<u64>, StorageError<u64>> {
        let mut applied = self.applied();
        let mut puts = Vec::new();
        let mut answers = Vec::new();
        for entry in entries {
            answers.push(entry.log_id.index);
            if let Some(put) = apply(&mut applied, entry).map_err(failed)? {
                puts.push(put);
            }
        }

        let group = self.group;
        let state = encode(&applied).map_err(failed)?;
        // No sync is needed: after a crash, the entries are applied again from the log.
        self.store
            .write_unsynced(move |tables| write(tables, group, &state, &puts))
            .await
            .map_err(failed)?;
        *self.shared() = applied;
        Ok(answers)
    }

    pub(super) async fn install_snapshot(
        &self,
        _: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        self.install(snapshot.into_inner()).await.map_err(failed)
    }

    pub(super) fn begin_receiving(&self) -> Box<Cursor<Vec<u8>>> {
        Box::default()
    }

    pub(super) fn current(&self) -> Result<Option<Snapshot<TypeConfig>>, StorageError<u64>> {
        self.current_snapshot().map_err(failed)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<u64>> {
        self.build().await.map_err(failed)
    }
}
