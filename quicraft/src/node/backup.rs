//! Backs up a running cluster, and restores, exports or recovers a stopped node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::backup::{BackupFile, BackupSummary};
use quicraft_manager::internal::{Coverage, SyncingFile};
use quicraft_manager::recovery::{Recovery, RecoveryReport, StoppedGroup, StoppedNode};
use quicraft_manager::{ClusterSpec, FactoryError, GroupName};
use quicraft_storage::{Storage, StorageError};

use super::start::Checked;
use super::{Node, NodeBuilder};
use crate::Error;
use crate::error::Problem;
use crate::shard::{Factory, Families, Host, Types};

/// How long the snapshot of one shard may make no progress during a backup.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// # Backups
impl Node {
    /// Writes a backup of the whole cluster to the file `path`, while the cluster keeps serving
    /// requests. An existing file is replaced only once the backup is complete and synced.
    ///
    /// The backup contains every command that was acknowledged before this call. Different shards
    /// are captured at different times. The file is not encrypted. [`NodeBuilder::restore`] restores
    /// it.
    ///
    /// # Errors
    ///
    /// Returns an error if a shard has no leader, if no replica of a shard can take a snapshot, or
    /// if the file cannot be written.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `path` holds either its old contents or the complete backup.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<BackupSummary, Error> {
        self.check_all_declared()?;
        self.write_backup(path.as_ref(), Coverage::Complete).await
    }

    /// Writes a backup like [`Node::backup`], but leaves out each shard of which no replica can
    /// provide a snapshot. The `errors` field of the result lists those shards. To restore the
    /// backup, pass them to [`NodeBuilder::discard_shards`].
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster has no majority, if a snapshot fails after part of it has
    /// been copied, or if the file cannot be written.
    ///
    /// # Cancel safety
    ///
    /// See [`Node::backup`].
    pub async fn backup_partial(&self, path: impl AsRef<Path>) -> Result<BackupSummary, Error> {
        self.write_backup(path.as_ref(), Coverage::Partial).await
    }

    fn write_backup<'a>(
        &'a self,
        path: &'a Path,
        coverage: Coverage,
    ) -> BoxFuture<'a, Result<BackupSummary, Error>> {
        Box::pin(async move {
            let mut file = create_output(path).await?;
            let summary = self
                .manager()
                .write_backup(&mut file, SNAPSHOT_TIMEOUT, coverage, &mut |_progress| {})
                .await?;
            file.persist().await.map_err(Error::io("write", path))?;
            Ok(summary)
        })
    }
}

/// These methods work on the data directory of a node that is not running. If one of them is
/// cancelled or interrupted by a crash, call it again with the same arguments.
impl NodeBuilder {
    /// Gives up the data of some shards, so that the other shards can be exported, recovered or
    /// restored. This setting has no effect on [`start`](Self::start).
    ///
    /// An [export](Self::export) leaves these shards out. A [recovery](Self::recover) **deletes**
    /// them from this node, and ignores their copies in exports. In a recovery or a
    /// [restore](Self::restore), they continue from a backup that has them, or else start empty.
    ///
    /// If the data has a set of shards that this builder does not declare, those shards must be
    /// discarded, and the new cluster does not have them. For such a set, its name without a number
    /// stands for all of its shards.
    pub fn discard_shards(mut self, shards: impl IntoIterator<Item = GroupName>) -> Self {
        self.discarded.extend(shards);
        self
    }

    /// Restores a [backup](Node::backup) into this node's empty data directory, as a new cluster.
    ///
    /// Afterwards, start this node, and start the other [members](Self::members) with empty data
    /// directories. The new cluster serves once most of them have started. The old cluster and the new
    /// one refuse each other's connections.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory already has data, or if the backup is damaged, belongs to
    /// a cluster with another name, or has a missing or undeclared shard that is not
    /// [discarded](Self::discard_shards).
    pub async fn restore(&self, backup: impl AsRef<Path>) -> Result<(), Error> {
        self.restore_from(backup.as_ref()).await
    }

    fn restore_from<'a>(&'a self, backup: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let file = BackupFile::open(backup, |_progress, _bytes| Ok(())).await?;
            let stopped = self.open_stopped().await?;
            let restore = async {
                let recovery = Recovery::restore(stopped.cluster, file, &stopped.cluster_name)?;
                let plan = recovery.plan(stopped.node).await?;
                plan.run(|_progress| {}).await
            };
            let restored = restore.await.map(drop);
            close(&stopped.storage, restored).await
        })
    }

    /// Writes this node's data to the file `path`, for a [recovery](Self::recover) on another node.
    /// The node's data is not changed.
    ///
    /// # Errors
    ///
    /// Returns an error if the node is running or has no data, if the file cannot be written, or if
    /// a shard is unusable and not [discarded](Self::discard_shards).
    pub async fn export(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        let path = path.as_ref();
        let mut file = create_output(path).await?;
        let stopped = self.open_stopped().await?;
        let exported = stopped.node.export(&stopped.cluster_name, &mut file).await;
        close(&stopped.storage, exported).await?;
        file.persist().await.map_err(Error::io("write", path))
    }

    /// Turns this node into a new cluster, after the majority of the old cluster has been lost for
    /// good. Each shard continues from the most recent copy on this node or in `exports`, which are
    /// the [exports](Self::export) of any other survivors, and any [backups](Node::backup). A copy
    /// whose snapshot is damaged is ignored if there is another one.
    ///
    /// Each shard's copy is first loaded, applied and saved on a temporary state, so that a failure
    /// of the state machine leaves the node unchanged.
    ///
    /// **Acknowledged commands may be lost.** `confirm` receives a report of what may be lost, and
    /// nothing is changed unless it returns `true`. Afterwards, start this node, start the other
    /// survivors with empty data directories, and [add](Node::add_node) new nodes. The new cluster
    /// serves once most of the survivors have started.
    ///
    /// # Errors
    ///
    /// Returns an error if the recovery is not confirmed, if the node is running or has no data, if
    /// an export is damaged or belongs to another cluster, or if a shard is unusable and not
    /// [discarded](Self::discard_shards).
    pub async fn recover(
        &self,
        exports: &[PathBuf],
        confirm: impl FnOnce(&RecoveryReport) -> bool,
    ) -> Result<(), Error> {
        let mut files = Vec::new();
        for path in exports {
            files.push(BackupFile::open(path, |_progress, _bytes| Ok(())).await?);
        }

        let stopped = self.open_stopped().await?;
        let recover = async {
            let recovery = Recovery::from_survivors(stopped.cluster, files)?;
            let planned = recovery.plan(stopped.node).await;
            // The temporary states must be removed even if the planning has failed.
            let removed = stopped.host.remove_scratch().await;
            let plan = planned?;
            removed?;

            if !confirm(plan.report()) {
                return Err(Error::from(Problem::NotConfirmed));
            }
            plan.run(|_progress| {}).await?;
            Ok(())
        };
        let recovered = recover.await;
        close(&stopped.storage, recovered).await
    }

    pub(super) fn open_stopped(&self) -> BoxFuture<'_, Result<Stopped, Error>> {
        async move {
            let checked = self.check().await?;
            let storage = self.open_storage(&checked).await?;
            match self.load_stopped(checked, storage.clone()).await {
                Ok(stopped) => Ok(stopped),
                Err(error) => close(&storage, Err(error)).await,
            }
        }
        .boxed()
    }

    /// Opens the storage of the stopped node `me` in a simulator. This method is for Quicraft's own
    /// tests and is not a stable API.
    #[doc(hidden)]
    pub fn simulate_stopped(
        self,
        me: u64,
        storage: Storage,
        incarnation: PathBuf,
    ) -> BoxFuture<'static, Result<(StoppedNode, ClusterSpec), Error>> {
        async move {
            let families = Families::new(&self.shards, &self.responders)?;
            let cluster = self.cluster(me, &families)?;
            let (node, _) = self.load_node(me, families, storage, &incarnation).await?;
            Ok((node, cluster))
        }
        .boxed()
    }

    async fn load_stopped(&self, checked: Checked, storage: Storage) -> Result<Stopped, Error> {
        let me = checked.cluster.me;
        let incarnation = self.directory.incarnation();
        let (node, host) = self
            .load_node(me, checked.families, storage.clone(), &incarnation)
            .await?;
        Ok(Stopped {
            node,
            host,
            storage,
            cluster: checked.cluster,
            cluster_name: checked.credentials.identity().cluster().to_string(),
        })
    }

    async fn load_node(
        &self,
        me: u64,
        families: Families,
        storage: Storage,
        incarnation: &Path,
    ) -> Result<(StoppedNode, Arc<Host>), Error> {
        let (host, meta_group) = self.host(families, storage).await?;
        let open_shard = {
            let host = Arc::clone(&host);
            move |name, id| {
                let host = Arc::clone(&host);
                async move {
                    let (group, _) = host.load(&name, id).await.map_err(unwrap_storage_error)?;
                    Ok(StoppedGroup::new::<Types, _, _, _>(group))
                }
            }
        };

        let node = StoppedNode::open(me, incarnation, host.meta.clone(), meta_group, open_shard)
            .await?
            .with_check({
                let host = Arc::clone(&host);
                move |names| Ok(host.families.check_names(names)?)
            })
            .with_families({
                let host = Arc::clone(&host);
                move |name| host.families.declares(name)
            })
            .with_storage(Factory(Arc::clone(&host)))
            .discard(self.discarded.iter().cloned());
        Ok((node, host))
    }
}

pub(super) struct Stopped {
    pub(super) node: StoppedNode,
    pub(super) host: Arc<Host>,
    storage: Storage,
    cluster: ClusterSpec,
    cluster_name: String,
}

/// Returns the storage's own error if there is one, so that a recovery can recognise damage.
fn unwrap_storage_error(error: Error) -> FactoryError {
    match error.downcast_ref::<StorageError>() {
        Some(error) => error.clone().into(),
        None => error.into(),
    }
}

/// Closes `storage`, and returns `result`. If `result` is `Ok` but closing fails, returns that
/// error instead.
async fn close<T>(storage: &Storage, result: Result<T, impl Into<Error>>) -> Result<T, Error> {
    let result = result.map_err(Into::into);
    let closed = storage.close().await;
    let value = result?;
    closed?;
    Ok(value)
}

async fn create_output(path: &Path) -> Result<SyncingFile, Error> {
    SyncingFile::create(path)
        .await
        .map_err(Error::io("create", path))
}
