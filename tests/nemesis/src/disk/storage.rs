//! The open storage of a running node. A task on tokio's clock does the work of the log store's
//! writer thread.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt as _;
use openraft::RaftTypeConfig;
use quicraft_manager::health::DiskWatch;
use quicraft_manager::log_store::{GroupLog, LogStore, LogStoreError, LogStoreOptions};
use quicraft_manager::storage::internal::simulation::ManualWriter;
use quicraft_manager::storage::internal::{SimulatedWork, simulation};
use quicraft_manager::storage::{self, StorageError};
use quicraft_tests::managed::MetaMachine;
use quicraft_transport::GroupId;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use tokio::task::AbortHandle;

use super::files::{StoredFile, files_in, files_on};
use super::group::{GroupDisk, Snapshots};
use super::image::{FileDamage, Image};
use super::power::Power;
use super::simulated::{Crash, Simulated};
use super::states::StateFiles;
use super::volume::{Powered, Supply};
use super::{Disk, lock};

/// The treatment of unsynced writes when a node stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tail {
    /// All of them survive, as when only the process dies.
    Kept,
    /// Random parts of them survive, as after a power loss.
    Torn,
    /// Like `Torn`, but no part of the batch that was waiting for its sync survives.
    Lost,
}

/// The log store's writer, until it fails or the node stops.
type Writer = Arc<Mutex<Option<ManualWriter>>>;

/// The storage of one incarnation of a node. Clones share the same storage.
#[derive(Debug, Clone)]
pub struct Storage {
    /// The power supply.
    pub power: Power,
    /// The state machine of the meta group.
    pub meta: MetaMachine,
    /// The files of the durable states.
    pub states: StateFiles,
    flushed_meta: Arc<Mutex<MetaMachine>>,
    store: LogStore,
    files: Arc<Simulated>,
    supply: Supply,
    snapshots: Arc<Mutex<Snapshots>>,
    snapshot_files: Arc<Simulated>,
    writer: Writer,
    task: Arc<AbortHandle>,
}

impl Storage {
    /// Opens a copy of `image`.
    ///
    /// # Errors
    ///
    /// If the log store refuses the files.
    pub fn open(
        image: &Image,
        power: Power,
        mut options: LogStoreOptions,
    ) -> Result<Self, LogStoreError> {
        let mut image = image.copy();
        options.must_exist = image.is_used;
        let supply = Supply::new(power.clone());
        let files: Arc<dyn Disk> = image.files.clone();
        let disk: Arc<dyn Disk> = Arc::new(Powered(files, supply.clone()));
        let (store, writer) = simulation::open(&disk, options)?;
        image.snapshots.recover(&store.groups());
        let writer = Arc::new(Mutex::new(Some(writer)));
        let task = write_batches(Arc::clone(&writer), power.clone(), store.disk().clone());
        let task = tokio::spawn(task);
        Ok(Self {
            power,
            flushed_meta: Arc::new(Mutex::new(image.meta.copy())),
            meta: image.meta,
            states: image.states,
            store,
            files: image.files,
            supply,
            snapshots: Arc::new(Mutex::new(image.snapshots)),
            snapshot_files: image.snapshot_files,
            writer,
            task: Arc::new(task.abort_handle()),
        })
    }

    /// Returns the log store together with the real snapshot files, on the same power supply.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub fn with_snapshot_files(&self) -> Result<storage::Storage, StorageError> {
        let (files, power): (Arc<dyn Disk>, _) = (self.snapshot_files.clone(), self.power.clone());
        let disk = Arc::new(Powered(files, Supply::for_snapshots(power.clone())));
        storage::Storage::simulated_with(self.store.clone(), disk, move |work| {
            let power = power.clone();
            match work {
                // If the power fails, the work that follows fails too.
                SimulatedWork::Sync => async move { drop(power.sync().await) }.boxed(),
                SimulatedWork::Apply(_) | SimulatedWork::Copy(_) => {
                    async move { power.work(work).await }.boxed()
                }
            }
        })
    }

    /// Returns the watch that reports the disk's free space and its stalls.
    pub fn watch(&self) -> &DiskWatch {
        self.store.disk()
    }

    /// Returns the disk of a group, which is empty if the node does not host the group.
    pub fn disk(&self, group: GroupId) -> GroupDisk {
        GroupDisk::new(group, Arc::clone(&self.snapshots), self.power.clone())
    }

    /// Returns the log of a group.
    ///
    /// # Errors
    ///
    /// See [`LogStore::group`].
    pub fn log<C: RaftTypeConfig>(&self, group: GroupId) -> Result<GroupLog<C>, LogStoreError> {
        self.store.group(group)
    }

    /// Returns the indexes and the encodings of a group's cached entries in `range`.
    pub fn cached_entries(&self, group: GroupId, range: Range<u64>) -> Vec<(u64, Bytes)> {
        simulation::cached_entries(&self.store, group, range)
    }

    /// Returns the groups that have a log.
    pub fn groups(&self) -> Vec<GroupId> {
        self.store.groups()
    }

    /// Returns the files of the log store.
    pub fn log_files(&self) -> Vec<StoredFile> {
        files_on(&*self.files)
    }

    /// Returns the snapshot files, and the directories of the durable states.
    pub fn state_files(&self) -> Vec<StoredFile> {
        let mut files = files_on(&*self.snapshot_files);
        files.extend(files_in(&self.states.directory()));
        files
    }

    /// Deletes the log and the snapshot of a group.
    ///
    /// # Errors
    ///
    /// If the power is off or the log is in use.
    pub async fn delete(&self, group: GroupId) -> io::Result<()> {
        self.power.point().await?;
        lock(&self.snapshots).begin_deletion(group);
        self.store.delete_group(group).await?;
        self.power.point().await?;
        lock(&self.snapshots).finish_deletion(group);
        Ok(())
    }

    /// Returns the error with which the log store has stopped, unless the power is off.
    pub fn failure(&self) -> Option<LogStoreError> {
        let failure = self.store.failed().now_or_never();
        failure.filter(|_| self.power.is_on())
    }

    /// Makes the current state of the meta group durable. See [`Image::rewind_meta`].
    pub fn flush_meta(&self) {
        *lock(&self.flushed_meta) = self.meta.copy();
    }

    /// Flips a few bits in recent records while the store is running.
    pub fn flip_bits(&self, rng: &mut SmallRng) {
        for _ in 0..4 {
            FileDamage::RecentBitFlip.apply(&self.files, rng);
        }
    }

    /// Closes the log store gracefully. The power may still fail in the meantime.
    pub fn close(&self) {
        let writer = lock(&self.writer).take();
        drop(writer.map(ManualWriter::finish));
    }

    /// Cuts the power, and returns the data that the next incarnation finds.
    pub fn crash(&self, tail: Tail, seed: u64) -> Image {
        self.power.fail();
        self.task.abort();
        let writer = lock(&self.writer).take();
        if let Some(mut writer) = writer.filter(|_| tail != Tail::Lost) {
            // A real writer has written its batch by the time that it waits for the sync.
            self.supply.allow_until_sync();
            drop(writer.write());
        }
        let crash = match tail {
            Tail::Kept => Crash::Process,
            Tail::Torn | Tail::Lost => Crash::Power,
        };
        self.image_after(crash, seed)
    }

    /// Returns the data that has been written so far, while the node keeps running.
    pub fn image(&self) -> Image {
        self.image_after(Crash::Process, 0)
    }

    fn image_after(&self, crash: Crash, seed: u64) -> Image {
        let loses_power = matches!(crash, Crash::Power);
        Image {
            files: Arc::new(self.files.crash(crash, seed)),
            snapshots: lock(&self.snapshots).clone(),
            snapshot_files: Arc::new(self.snapshot_files.crash(crash, seed)),
            states: self
                .states
                .copy(loses_power.then(|| SmallRng::seed_from_u64(seed))),
            meta: self.meta.copy(),
            flushed_meta: lock(&self.flushed_meta).copy(),
            is_used: true,
        }
    }
}

/// Writes each batch once the time for its sync has passed.
async fn write_batches(writer: Writer, power: Power, watch: DiskWatch) {
    let next_batch = || {
        poll_fn(|cx| match lock(&writer).as_mut() {
            Some(writer) => writer.poll_batch(cx),
            None => Poll::Ready(None),
        })
    };
    while let Some(needs_sync) = next_batch().await {
        let _operation = watch.begin("write the log");
        let powered = if needs_sync {
            power.sync().await
        } else {
            power.point().await
        };
        if powered.is_err() {
            return;
        }
        let mut writer = lock(&writer);
        if writer.as_mut().is_some_and(|it| it.write().is_err()) {
            *writer = None;
        }
    }
}
