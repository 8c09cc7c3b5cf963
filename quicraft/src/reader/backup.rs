//! Opens a backup, and loads the state of one shard in the application's own type.

use std::any::type_name;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use futures_util::future::BoxFuture;
use quicraft_identity::internal::create_private_all;
use quicraft_manager::backup::{BackupError, BackupFile, BackupGroup, BackupKind, BackupSummary};
use quicraft_manager::{GroupName, Meta, MetaState};
use quicraft_storage::State as _;
use quicraft_transport::internal::task::spawn_blocking;

use super::error::ReadError;
use super::lookup::{Selector, find};
use crate::shard::SnapshotPrefix;
use crate::{DurableStateMachine, Error, StateMachine, StreamingStateMachine};

/// A [backup](crate::Node::backup) from which single shards can be read, without a certificate, a
/// node or a network. May be cloned cheaply.
///
/// Only the list of shards is kept in memory. Loading a shard reads only that shard's part of the
/// file, so the file must stay in place.
///
/// ```no_run
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counters(std::collections::BTreeMap<String, u64>);
/// # impl quicraft::StateMachine for Counters {
/// #     type Command = String;
/// #     type Response = u64;
/// # }
/// # async fn read() -> Result<(), quicraft::Error> {
/// let backup = quicraft::Backup::open("monday.backup").await?;
/// let counters: Counters = backup.for_key("counters", "home")?.load().await?;
/// println!("{:?}", counters.0.get("home"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Backup(Arc<Contents>);

struct Contents {
    file: BackupFile,
    cluster: Arc<MetaState>,
    /// The position of each shard among the file's groups.
    positions: BTreeMap<GroupName, usize>,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = &self.summary().header;
        f.debug_tuple("Backup").field(header).finish()
    }
}

impl Backup {
    /// Opens the backup at `path`, and verifies the checksums of the whole file.
    ///
    /// # Errors
    ///
    /// Returns an error if `path` is not a regular file, if the file is truncated or damaged, or if it
    /// is not a backup of a [`Node`](crate::Node). An [export](crate::NodeBuilder::export) is refused.
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::open_path(path.as_ref()).await
    }

    fn open_path(path: &Path) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let file = match BackupFile::open(path, |_progress, _bytes| Ok(())).await {
                Err(BackupError::Read(error)) => return Err(Error::io("read", path)(error)),
                opened => opened?,
            };
            spawn_blocking(move || Self::of(file))
                .await
                .map_err(|panic| ReadError::Foreign(panic.into()))?
        })
    }

    /// Reads the cluster state in `file`. This function blocks.
    pub(super) fn of(file: BackupFile) -> Result<Self, Error> {
        if file.summary().header.kind != BackupKind::Online {
            return Err(ReadError::Export.into());
        }

        // The meta group comes first.
        let mut input = file.snapshot(0)?;
        let mut meta = Meta::new();
        let restored = meta.restore(&mut input);
        input.finish()?;
        restored.map_err(ReadError::Foreign)?;

        let cluster = meta.state();
        let mut positions = BTreeMap::new();
        for (position, group) in file.summary().groups.iter().enumerate().skip(1) {
            // A shard may have been deleted just after the backup began.
            let record = cluster.groups.get(&group.name);
            if record.is_some_and(|record| record.id == group.id) {
                positions.insert(group.name.clone(), position);
            }
        }
        Ok(Self(Arc::new(Contents {
            file,
            cluster,
            positions,
        })))
    }

    /// Returns the backup's origin, its time, and the size of each group.
    pub fn summary(&self) -> &BackupSummary {
        self.0.file.summary()
    }

    /// Returns all shards, ordered by set and number. That includes the shards for which a
    /// [partial](crate::Node::backup_partial) backup has no data.
    pub fn shards(&self) -> impl ExactSizeIterator<Item = BackupShard> {
        self.0.positions.values().map(|&position| BackupShard {
            backup: self.clone(),
            position,
        })
    }

    /// Returns the shard of `set` with the given number, starting at 0.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Rejected`](crate::ErrorKind::Rejected) if the backup has no
    /// such shard.
    pub fn get(&self, set: &str, number: u32) -> Result<BackupShard, Error> {
        self.find(set, Selector::Number(number))
    }

    /// Returns the shard of `set` that is responsible for `key`, as
    /// [`Shards::for_key`](crate::Shards::for_key) did in the cluster.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Rejected`](crate::ErrorKind::Rejected) if the backup has no
    /// such set, or if the set's shards have names.
    pub fn for_key(&self, set: &str, key: impl AsRef<[u8]>) -> Result<BackupShard, Error> {
        self.find(set, Selector::Key(key.as_ref()))
    }

    /// Returns the [named shard](crate::NamedShards) of `set` that had the name `name` when the backup was taken.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Rejected`](crate::ErrorKind::Rejected) if the backup has no
    /// such shard.
    pub fn named(&self, set: &str, name: &str) -> Result<BackupShard, Error> {
        self.find(set, Selector::Name(name))
    }

    #[cfg(feature = "admin")]
    pub(super) fn cluster(&self) -> &MetaState {
        &self.0.cluster
    }

    pub(super) fn find(&self, set: &str, selector: Selector<'_>) -> Result<BackupShard, Error> {
        let group = find(&self.0.cluster, set, selector)?;
        // The file lacks a shard that was created or deleted while the backup was being taken.
        let &position = self
            .0
            .positions
            .get(&group)
            .ok_or_else(|| ReadError::NoShard {
                set: set.to_owned(),
                number: group.shard().unwrap_or(0),
            })?;
        Ok(BackupShard {
            backup: self.clone(),
            position,
        })
    }
}

/// One shard of a [`Backup`]. May be cloned cheaply.
///
/// A state is loaded as it was saved. No command is applied, no timer fires, and
/// [`upgrade`](StateMachine::upgrade) is not called. The shard's request IDs are left behind.
///
/// A backup does not record the names of types. A wrong type is refused because it cannot decode the
/// data, or because it would lose a field. A streaming state has to check the data in its own
/// [`load`](StreamingStateMachine::load).
///
/// # Errors
///
/// The methods that read the file return an error of the kind [`Storage`](crate::ErrorKind::Storage)
/// if a partial backup has no data for the shard, or if the file has changed since it was opened.
/// The kind is [`Config`](crate::ErrorKind::Config) if the state machine fails or panics.
///
/// # Cancel safety
///
/// If a future is dropped, the load finishes on a blocking thread, and its state is dropped.
#[derive(Clone)]
pub struct BackupShard {
    backup: Backup,
    position: usize,
}

impl fmt::Debug for BackupShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackupShard").field(self.group()).finish()
    }
}

#[expect(clippy::missing_errors_doc, reason = "the type documents all errors")]
impl BackupShard {
    /// Returns the name of the shard's Raft group, such as `counters/7`, which has the set and the
    /// number.
    pub fn group(&self) -> &GroupName {
        &self.stored().name
    }

    /// Returns the name of a named shard, or `None` for any other shard.
    pub fn name(&self) -> Option<&str> {
        self.backup.0.cluster.shard_name(self.group())
    }

    /// Returns the application's [release](crate::NodeBuilder::release) to which the state has been
    /// migrated. Pass it to [`NamedShards::create_from`](crate::NamedShards::create_from).
    pub async fn release(&self) -> Result<u64, Error> {
        self.load_with("snapshot", |prefix, _input| Ok(prefix.release()))
            .await
    }

    /// Loads a state that is kept in memory.
    pub async fn load<S: StateMachine>(&self) -> Result<S, Error> {
        self.load_with(type_name::<S>(), |_prefix, input| {
            let mut state = S::default();
            StreamingStateMachine::load(&mut state, input)?;
            Ok(state)
        })
        .await
    }

    /// Loads a streaming state into `directory`, which must be empty or missing. The caller deletes
    /// the directory afterwards, also after an error.
    pub async fn load_streaming<S: StreamingStateMachine>(
        &self,
        directory: impl AsRef<Path>,
    ) -> Result<S, Error> {
        let directory = directory.as_ref().to_owned();
        create_empty(&directory).await?;
        self.load_with(type_name::<S>(), move |_prefix, input| {
            let mut state = S::create(&directory)?;
            state.load(input)?;
            Ok(state)
        })
        .await
    }

    /// Loads a durable state into `directory`, which must be empty or missing. The state is committed
    /// and synced, so other programs can open its files. The caller deletes the directory afterwards,
    /// also after an error.
    pub async fn load_durable<S: DurableStateMachine>(
        &self,
        directory: impl AsRef<Path>,
        settings: S::Settings,
    ) -> Result<S, Error> {
        let directory = directory.as_ref().to_owned();
        create_empty(&directory).await?;
        self.load_with(type_name::<S>(), move |prefix, input| {
            let mut state = S::open(&directory, &settings)?;
            state.load(input)?;
            state.commit(&prefix.bookmark()?)?;
            state.sync()?;
            Ok(state)
        })
        .await
    }

    /// Calls `load` on a blocking thread, with the application's part of the snapshot.
    async fn load_with<T: Send + 'static>(
        &self,
        state: &'static str,
        load: impl FnOnce(SnapshotPrefix, &mut dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let shard = self.clone();
        let read = move || shard.read(|input| load(SnapshotPrefix::read(input)?, input));
        let loaded = match spawn_blocking(read).await {
            Ok(read) => read?,
            Err(panic) => Err(panic.into()),
        };
        loaded.map_err(|source| self.unloadable(state, source))
    }

    fn unloadable(&self, state: &'static str, source: io::Error) -> Error {
        Error::from(ReadError::Unloadable {
            shard: self.group().clone(),
            state,
            source,
        })
    }

    /// Passes the shard's snapshot to `load`, and returns that function's result unless the file is at
    /// fault. This method blocks.
    pub(super) fn read<T>(&self, load: impl FnOnce(&mut dyn Read) -> T) -> Result<T, Error> {
        if self.stored().last_index.is_none() {
            let shard = self.group().clone();
            return Err(ReadError::LeftOut { shard }.into());
        }
        let mut input = self.backup.0.file.snapshot(self.position)?;
        let loaded = load(&mut input);
        input.finish()?;
        Ok(loaded)
    }

    pub(super) fn stored(&self) -> &BackupGroup {
        &self.backup.summary().groups[self.position]
    }
}

/// Creates a private directory, unless it exists and is empty.
fn create_empty(directory: &Path) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let path = directory.to_owned();
        let create = move || {
            create_private_all(&path)?;
            Ok(fs::read_dir(&path)?.next().is_none())
        };
        let is_empty = spawn_blocking(create)
            .await
            .unwrap_or_else(|panic| Err(io::Error::from(panic)))
            .map_err(Error::io("create", directory))?;
        if !is_empty {
            let directory = directory.to_owned();
            return Err(ReadError::NotEmpty { directory }.into());
        }
        Ok(())
    })
}
