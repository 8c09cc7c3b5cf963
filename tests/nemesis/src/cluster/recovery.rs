//! Takes online backups, and restores, exports or recovers the storage of a stopped node.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::backup::BackupFile;
use quicraft_manager::recovery::{Recovery, StoppedGroup, StoppedNode};
use quicraft_manager::{ClusterSpec, GroupSpec};
use quicraft_tests::cluster::CLUSTER_NAME;
use quicraft_tests::lock;
use quicraft_tests::managed::{MetaTypes, meta_name};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;
use rand::RngExt as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::app::META;
use super::lifecycle::Cluster;
use super::plan::{RETIRED, node_ids};
use crate::disk::{Power, Storage, SyncTime, Tail};
use crate::kv::{Content, KvMachine, KvTypes};

/// The timeout for each step of an online backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The contents of the register groups, by group ID.
pub type Contents = BTreeMap<u64, Content>;

/// A complete online backup.
#[derive(Debug, Clone)]
pub struct OnlineBackup {
    /// When the backup was requested. It must have every write that was acknowledged by then.
    pub began: Instant,
    /// The backup file.
    pub bytes: Vec<u8>,
    /// Whether the backup has shards that only release 1 declares.
    pub needs_old_release: bool,
    /// The read replicas that the cluster had recorded before the backup began.
    pub read_replicas: BTreeSet<u64>,
}

/// The data from which a node builds a new cluster.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// An online backup.
    Backup(&'a Path),
    /// The node's own data, and the export of another survivor if there is one.
    Survivors(Option<&'a Path>),
}

impl Cluster {
    /// Starts an online backup through a node, unless the node is down.
    pub fn back_up_online(&self, id: u64) {
        let (Some(node), backups) = (self.running(id), Arc::clone(&self.online_backups)) else {
            return;
        };
        let read_replicas = node.cluster_state().read_replicas.clone();
        node.run(|manager| async move {
            let (began, mut bytes) = (Instant::now(), Vec::new());
            if let Ok(summary) = manager.backup(&mut bytes, BACKUP_TIMEOUT, |_| {}).await {
                let needs_old_release = summary.groups.iter().any(|it| it.name.family() == RETIRED);
                lock(&backups).push(OnlineBackup {
                    began,
                    bytes,
                    needs_old_release,
                    read_replicas,
                });
            }
        });
    }

    /// Returns the online backups that have completed, in the order of their completion.
    pub fn online_backups(&self) -> Vec<OnlineBackup> {
        lock(&self.online_backups).clone()
    }

    /// Returns the export of a stopped node.
    ///
    /// # Errors
    ///
    /// If the export fails.
    pub async fn export(&mut self, id: u64) -> Outcome<Vec<u8>> {
        let export = async |node: StoppedNode, _, _: &Storage| {
            let mut bytes = Vec::new();
            node.export(CLUSTER_NAME, &mut bytes).await?;
            Ok(bytes)
        };
        self.while_stopped(id, None, export).await
    }

    /// Turns a stopped node into a new cluster, and returns the data that the cluster starts with.
    /// That is empty for the `quicraft` crate, whose data can only be read from a running node.
    /// If `crash_after` is set, the power fails after that many crash points.
    ///
    /// # Errors
    ///
    /// If the operation fails, or the power does.
    pub async fn rebuild(
        &mut self,
        id: u64,
        source: Source<'_>,
        crash_after: Option<u32>,
    ) -> Outcome<Contents> {
        let mut groups = self.plan.permanent_ids();
        groups.retain(|&group| group != META.get() && !self.plan.uses_api);
        let rebuild = async |node: StoppedNode, spec, storage: &Storage| {
            let open = |path| BackupFile::open(path, |_, _| Ok(()));
            let recovery = match source {
                Source::Backup(path) => Recovery::restore(spec, open(path).await?, CLUSTER_NAME),
                Source::Survivors(None) => Recovery::from_survivors(spec, Vec::new()),
                Source::Survivors(Some(path)) => {
                    Recovery::from_survivors(spec, vec![open(path).await?])
                }
            };
            recovery?.plan(node).await?.run(|_| {}).await?;
            let content = |group| {
                let machine = KvMachine::<KvTypes>::new(storage.disk(GroupId::new(group)));
                (group, machine.registers().read(Content::clone))
            };
            Ok(groups.into_iter().map(content).collect())
        };
        self.while_stopped(id, crash_after, rebuild).await
    }

    /// Opens the storage of a stopped node for `work`, as a command-line tool would.
    async fn while_stopped<T>(
        &mut self,
        id: u64,
        crash_after: Option<u32>,
        work: impl AsyncFnOnce(StoppedNode, ClusterSpec, &Storage) -> Outcome<T>,
    ) -> Outcome<T> {
        let (cut, power_is_off) = oneshot::channel::<()>();
        let power = Power::new(self.rng.random(), SyncTime::HEALTHY, || drop(cut));
        let storage = Storage::open(&self.base.host(id).disk, power, self.plan.log)?;
        if let Some(points) = crash_after {
            storage.power.fail_after(points);
        }
        let directory = self.base.host(id).directory.path().to_owned();
        let working = async {
            let (node, spec) = if self.plan.uses_api {
                let (builder, files) = (self.builder(id, &storage), storage.with_snapshot_files()?);
                builder.simulate_stopped(id, files, directory).await?
            } else {
                let node = self.open_registers(id, &storage, &directory).await?;
                (node, self.cluster_spec(id))
            };
            work(node, spec, &storage).await
        };
        let result = tokio::select! {
            biased;
            _ = power_is_off => Err("the power failed".into()),
            result = Box::pin(working) => result,
        };
        // The storage is not closed, because a finished operation must already be durable.
        self.base.host(id).disk = storage.crash(Tail::Torn, self.rng.random());
        result
    }

    /// Opens a stopped node that uses the manager directly.
    async fn open_registers(
        &self,
        id: u64,
        storage: &Storage,
        directory: &Path,
    ) -> Outcome<StoppedNode> {
        let raft = Arc::new(self.plan.preset.raft());
        let (log, snapshots) = (storage.log::<MetaTypes>(META)?, MemorySnapshots::new());
        let (machine, config) = (storage.meta.clone(), Arc::clone(&raft));
        let meta = GroupSpec::new(meta_name(), META, config, log, machine, snapshots);
        let groups = storage.clone();
        let open = move |name, id| {
            let (storage, raft) = (groups.clone(), Arc::clone(&raft));
            async move {
                let (log, machine) = (
                    storage.log(id)?,
                    KvMachine::<KvTypes>::new(storage.disk(id)),
                );
                let spec = GroupSpec::new(name, id, raft, log, machine, MemorySnapshots::new());
                Ok(StoppedGroup::with_ids::<KvTypes, _, _, _>(
                    spec,
                    node_ids(id),
                ))
            }
        };
        Ok(StoppedNode::open(id, directory, storage.meta.meta(), meta, open).await?)
    }
}
