//! The redb database that all groups of a node share, and its writer thread.
//!
//! Queued writes are committed together, so any number of groups share one fsync. State machine
//! updates are committed first and without an fsync, because their entries are already durable in
//! the logs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{Database, Durability, ReadTransaction, ReadableDatabase as _};
use redb::{TableDefinition, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use crate::kv::status::StoreStatus;

/// The table that holds the Raft logs of all groups. It maps a group and a log index to an entry.
pub(super) const LOG: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("log");
/// The table that holds the metadata of all groups. It maps a group and a field number to a record.
pub(super) const RECORDS: TableDefinition<'static, (u64, u8), &[u8]> =
    TableDefinition::new("records");
/// The table that holds the keys and values of all groups. It maps a group and a key to a value.
pub(super) const DATA: TableDefinition<'static, (u64, &[u8]), &[u8]> = TableDefinition::new("data");

/// The maximum number of queued writes. Further writes wait for space. Each group has only a few
/// writes in flight at a time.
const QUEUE_WRITES: usize = 4_096;

/// The maximum number of writes that are combined into one commit. The limit is high enough for all
/// groups of a node to share a commit, and bounds how long the first write in a batch has to wait.
const BATCH_WRITES: usize = 1_024;

/// A function that performs one write on the tables.
type Work = Box<dyn FnOnce(&WriteTransaction) -> Result<(), redb::Error> + Send>;

struct Write {
    work: Work,
    synced: bool,
    done: oneshot::Sender<()>,
}

#[derive(Default)]
struct Counters {
    synced: AtomicU64,
    unsynced: AtomicU64,
    appends: AtomicU64,
}

/// A handle to the database. The writer thread exits when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Store {
    db: Arc<Database>,
    writes: mpsc::Sender<Write>,
    counters: Arc<Counters>,
}

impl Store {
    /// Opens or creates the database at `path`. Blocks on the disk.
    pub(super) fn open(path: &Path, cache_bytes: usize) -> Result<Self, redb::Error> {
        let db = Database::builder()
            .set_cache_size(cache_bytes)
            .create(path)?;
        let tables = db.begin_write()?;
        tables.open_table(LOG)?;
        tables.open_table(RECORDS)?;
        tables.open_table(DATA)?;
        tables.commit()?;
        let db = Arc::new(db);
        let (writes, waiting) = mpsc::channel(QUEUE_WRITES);
        let counters = Arc::new(Counters::default());
        let writer_db = Arc::clone(&db);
        let writer_counters = Arc::clone(&counters);
        std::thread::Builder::new()
            .name("kv09-writer".to_owned())
            .spawn(move || write_all(&writer_db, &writer_counters, waiting))?;
        Ok(Self {
            db,
            writes,
            counters,
        })
    }

    /// Commits `work`, and waits until the commit is synced to disk.
    pub(super) async fn write_synced(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error> + Send + 'static,
    ) -> io::Result<()> {
        let synced = true;
        self.write(synced, Box::new(work)).await
    }

    /// Commits `work` without syncing it to disk.
    pub(super) async fn write_unsynced(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error> + Send + 'static,
    ) -> io::Result<()> {
        let synced = false;
        self.write(synced, Box::new(work)).await
    }

    /// Runs `work` in a write transaction, and waits until the transaction is committed. If
    /// `synced` is `true`, also waits until the commit is synced to disk.
    ///
    /// # Errors
    ///
    /// Fails if this or an earlier commit failed. The cause is logged.
    async fn write(&self, synced: bool, work: Work) -> io::Result<()> {
        let (done, committed) = oneshot::channel();
        let failed =
            || io::Error::other("the database has failed; see the node's log for the cause");
        let write = Write { work, synced, done };
        self.writes.send(write).await.map_err(|_| failed())?;
        committed.await.map_err(|_| failed())
    }

    /// Opens a read transaction on the current state.
    pub(super) fn read(&self) -> Result<ReadTransaction, redb::Error> {
        Ok(self.db.begin_read()?)
    }

    /// Increments the counter of log appends that have been synced to disk.
    pub(super) fn appended(&self) {
        self.counters.appends.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the write counters since the node started.
    pub(super) fn status(&self) -> StoreStatus {
        StoreStatus {
            synced_commits: self.counters.synced.load(Ordering::Relaxed),
            unsynced_commits: self.counters.unsynced.load(Ordering::Relaxed),
            appends: self.counters.appends.load(Ordering::Relaxed),
        }
    }
}

/// Commits queued writes until all senders are dropped or a commit fails. When this function
/// returns, its channels close, so any callers that are still waiting get an error.
fn write_all(db: &Database, counters: &Counters, mut waiting: mpsc::Receiver<Write>) {
    let mut batch = Vec::new();
    while waiting.blocking_recv_many(&mut batch, BATCH_WRITES) > 0 {
        let (synced, unsynced): (Vec<_>, Vec<_>) = batch.drain(..).partition(|write| write.synced);
        let parts = [
            (unsynced, Durability::None, &counters.unsynced),
            (synced, Durability::Immediate, &counters.synced),
        ];
        for (writes, durability, count) in parts {
            if writes.is_empty() {
                continue;
            }
            if let Err(error) = commit(db, writes, durability) {
                tracing::error!(target: "quicraft::kv", %error, "the database has failed");
                return;
            }
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn commit(db: &Database, writes: Vec<Write>, durability: Durability) -> Result<(), redb::Error> {
    let mut transaction = db.begin_write()?;
    transaction.set_durability(durability)?;
    let mut waiting = Vec::with_capacity(writes.len());
    for write in writes {
        (write.work)(&transaction)?;
        waiting.push(write.done);
    }
    transaction.commit()?;
    for done in waiting {
        // The caller may have stopped waiting.
        done.send(()).unwrap_or_default();
    }
    Ok(())
}

/// Encodes a record.
pub(super) fn encode<T: Serialize>(record: &T) -> io::Result<Vec<u8>> {
    bincode::serde::encode_to_vec(record, bincode::config::standard()).map_err(io::Error::other)
}

/// Decodes a record that this program wrote.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let (record, _length) = bincode::serde::decode_from_slice(bytes, bincode::config::standard())
        .map_err(io::Error::other)?;
    Ok(record)
}
