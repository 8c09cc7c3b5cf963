//! Opens and deletes this node's replicas of shards, when the manager asks for it.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{Config, SnapshotPolicy};
use quicraft_manager::recovery::{RecoveryStorage, ScratchGroup};
use quicraft_manager::{FactoryError, GroupFactory, GroupName, Meta, RaftManager, StoredGroup};
use quicraft_storage::Storage;
use quicraft_transport::GroupId;
use quicraft_transport::task::spawn_blocking;
use tokio::sync::{Semaphore, SetOnce};
use tokio_util::task::AbortOnDropHandle;

use super::application::remove_directory;
use super::entry::Types;
use super::family::{Declaration, Family};
use super::releases::{ActiveRelease, commit_markers};
use super::slot::{Local, Replica, ShardMachine, Slot};
use super::snapshots::Schedule;
use super::state::{Published, Settings, ShardState};
use crate::Error;
use crate::error::Problem;

/// The name of the directory of a streaming state that a recovery only tries out.
const SCRATCH: &str = "scratch";

/// All shards that the application has declared.
#[derive(Debug)]
pub(crate) struct Families(BTreeMap<String, Arc<Family>>);

impl Families {
    pub(crate) fn new(declarations: &[Declaration]) -> Result<Self, Error> {
        let mut families = BTreeMap::new();
        for declaration in declarations {
            let family = Family::new(declaration)?;
            let name = family.keys.name().to_owned();
            let is_reserved = name == GroupName::meta().family();
            if is_reserved || families.insert(name.clone(), Arc::new(family)).is_some() {
                return Err(Problem::NameTaken { name }.into());
            }
        }
        Ok(Self(families))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Arc<Family>, Error> {
        let undeclared = || Problem::Undeclared {
            name: name.to_owned(),
        };
        Ok(self.0.get(name).ok_or_else(undeclared)?)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.0.values().flat_map(|family| &family.slots)
    }

    /// Returns the running replicas whose states are in memory.
    pub(crate) fn in_memory(&self) -> Vec<Arc<Replica>> {
        let families = self.0.values().filter(|it| it.constructor.is_in_memory);
        let slots = families.flat_map(|family| &family.slots);
        let running = slots.filter_map(|slot| match slot.local() {
            Local::Running(replica) => Some(replica),
            Local::Absent | Local::Ended(_) => None,
        });
        running.collect()
    }
}

/// Runs the shards of a node on its storage.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) families: Families,
    pub(crate) storage: Storage,
    pub(crate) meta: Meta,
    pub(crate) settings: Settings,
    /// The first error that has stopped a shard or the whole node.
    pub(crate) failure: SetOnce<Error>,
    /// The reason why the whole node has stopped.
    pub(crate) stopped: SetOnce<Error>,
    pub(super) active_release: ActiveRelease,
    /// The permit to measure the size of a state.
    measuring: Semaphore,
    raft: Arc<Config>,
    /// The parent of the directories of streaming state machines.
    directory: PathBuf,
}

impl Host {
    pub(crate) fn new(
        families: Families,
        storage: Storage,
        meta: Meta,
        raft: &Config,
        directory: PathBuf,
        settings: Settings,
    ) -> Arc<Self> {
        let raft = Arc::new(Config {
            // openraft's policy counts entries, and would rewrite a large state far too often.
            snapshot_policy: SnapshotPolicy::Never,
            ..raft.clone()
        });
        Arc::new(Self {
            families,
            storage,
            meta,
            settings,
            failure: SetOnce::new(),
            stopped: SetOnce::new(),
            active_release: ActiveRelease::default(),
            measuring: Semaphore::new(1),
            raft,
            directory,
        })
    }

    /// Loads a shard's state from its snapshot, and opens its log.
    pub(crate) async fn load(
        &self,
        name: &GroupName,
        id: GroupId,
    ) -> Result<(StoredGroup<Types, ShardState>, Published), Error> {
        let state = self.empty_state(name, self.directory_of(id)).await?;
        let (published, raft) = (state.published(), Arc::clone(&self.raft));
        let group = StoredGroup::open(&self.storage, name.clone(), id, raft, state);
        Ok((group.await?, published))
    }

    /// Creates an empty state for a shard, after deleting any files in `directory`.
    async fn empty_state(&self, name: &GroupName, directory: PathBuf) -> Result<ShardState, Error> {
        let (constructor, settings) =
            (self.families.get(name.family())?.constructor, self.settings);
        let failed = Error::io("create the state in", directory.clone());
        let name = name.clone();
        let create = move || ShardState::new(name, constructor, directory, settings);
        let state = match constructor.is_in_memory {
            true => create(),
            false => blocking(create).await,
        };
        state.map_err(failed)
    }

    /// Removes the files that the scratch states of a recovery have left.
    pub(crate) async fn remove_scratch(&self) -> Result<(), Error> {
        let mut families = self.families.0.values();
        if families.all(|family| family.constructor.is_in_memory) {
            return Ok(());
        }
        let directory = self.directory.join(SCRATCH);
        let failed = Error::io("delete", directory.clone());
        blocking(move || remove_directory(&directory))
            .await
            .map_err(failed)
    }

    fn directory_of(&self, id: GroupId) -> PathBuf {
        self.directory.join(id.get().to_string())
    }

    /// Records that this node cannot continue as it should.
    pub(crate) fn report(&self, error: &Error) {
        tracing::error!(target: "quicraft::node", "{error:#}");
        // Only the first error is kept, because later ones are usually its consequences.
        drop(self.failure.set(error.clone()));
    }

    /// Stops a shard on this node until the next restart. Opening it again would only repeat the
    /// error, after reloading the whole state.
    fn fail(&self, slot: &Slot, error: Error) -> Error {
        self.report(&error);
        slot.set(Local::Ended(error.clone()));
        error
    }

    async fn start(
        self: Arc<Self>,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> Result<(), FactoryError> {
        let family = self.families.get(name.family())?;
        let count = family.check_count(&self.meta.state());
        let Some(slot) = family.slot(&name) else {
            let name = name.to_string();
            return Err(count
                .err()
                .unwrap_or_else(|| Problem::Undeclared { name }.into())
                .into());
        };
        match slot.local() {
            Local::Ended(error) => return Err(format!("{error:#}").into()),
            Local::Running(_) if manager.operations(&name).is_ok() => return Ok(()),
            Local::Running(_) | Local::Absent => slot.set(Local::Absent),
        }
        count.map_err(|error| self.fail(slot, error))?;
        let (
            spec,
            Published {
                applied_bytes,
                release,
            },
        ) = match self.load(&name, id).await {
            Ok(loaded) => loaded,
            Err(error) if is_transient(&error) => return Err(error.into()),
            Err(error) => return Err(self.fail(slot, error).into()),
        };
        let log = spec.log.sizes();
        let (machine, failed) = (spec.machine.clone(), |source| {
            let shard = name.clone();
            self.fail(slot, Problem::ShardFailed { shard, source }.into())
        });
        let group = match manager.start_group(spec).await {
            Ok(group) => group,
            // openraft applies the committed entries while it starts.
            Err(error) => match machine.failure() {
                Some(source) => return Err(failed(source.clone().into()).into()),
                None => return Err(error.into()),
            },
        };
        let schedule = Schedule {
            id,
            raft: group.raft().clone(),
            machine: machine.clone(),
            log,
            applied_bytes,
        };
        let markers = {
            let (group, release) = (group.clone(), Arc::clone(&release));
            let (me, active) = (
                manager.transport().node_id().get(),
                manager.watch_active_release(),
            );
            async move { commit_markers(&group, me, &release, active).await }
        };
        let task = Arc::clone(&self).supervise(Arc::clone(slot), schedule, markers);
        slot.set(Local::Running(Arc::new(Replica {
            group,
            machine,
            release,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        })));
        Ok(())
    }

    /// Runs `markers` and triggers a replica's snapshots until its Raft stops, and reports the
    /// cause if that is a failure.
    async fn supervise(
        self: Arc<Self>,
        slot: Arc<Slot>,
        schedule: Schedule,
        markers: impl Future<Output = ()>,
    ) {
        let Schedule { raft, machine, .. } = &schedule;
        // These metrics change rarely, and their channel closes when the Raft stops.
        let mut changes = raft.server_metrics();
        let stopped = async { while changes.changed().await.is_ok() {} };
        let work = join(schedule.run(&self.measuring), markers).then(|_| pending());
        tokio::select! {
            _ = machine.failed() => {}
            () = stopped => {}
            () = work => {}
        }
        let state = raft.metrics().borrow_watched().running_state.clone();
        let source: FactoryError = match (machine.failure(), state) {
            (Some(error), _) => error.clone().into(),
            (None, Err(Fatal::Stopped)) => return,
            // A failure of the log is reported once, for the whole node.
            (None, _) if self.storage.log().failed().now_or_never().is_some() => return,
            // A Raft that panics does not record its state.
            (None, state) => state.err().unwrap_or(Fatal::Panicked).into(),
        };
        let shard = slot.name.clone();
        self.fail(&slot, Problem::ShardFailed { shard, source }.into());
    }

    async fn delete(self: Arc<Self>, name: GroupName, id: GroupId) -> Result<(), FactoryError> {
        let family = self.families.get(name.family()).ok();
        if let Some(slot) = family.and_then(|family| family.slot(&name)) {
            slot.set(Local::Absent);
        }
        self.storage.delete_group(id).await?;
        if family.is_none_or(|family| !family.constructor.is_in_memory) {
            let directory = self.directory_of(id);
            blocking(move || remove_directory(&directory)).await?;
        }
        Ok(())
    }
}

/// Returns whether `error` only means that the shard's previous Raft has not released its log yet.
fn is_transient(error: &Error) -> bool {
    use quicraft_storage::StorageError::Log;
    use quicraft_storage::log_store::LogStoreError::GroupInUse;

    matches!(error.downcast_ref(), Some(Log(GroupInUse { .. })))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

/// The manager's handle to the host.
pub(crate) struct Factory(pub(crate) Arc<Host>);

impl GroupFactory for Factory {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        Arc::clone(&self.0).start(manager, name, id).boxed()
    }

    fn destroy(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        Arc::clone(&self.0).delete(name, id).boxed()
    }
}

impl RecoveryStorage for Factory {
    fn scratch(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<ScratchGroup, FactoryError>> {
        let host = Arc::clone(&self.0);
        async move {
            let state = host
                .empty_state(&name, host.directory.join(SCRATCH))
                .await?;
            let machine: ShardMachine = host.storage.scratch(id, state);
            let snapshots = machine.snapshots();
            Ok(ScratchGroup::new::<Types, _, _>(machine, snapshots))
        }
        .boxed()
    }

    fn delete(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, Result<(), FactoryError>> {
        self.destroy(name, id)
    }
}
