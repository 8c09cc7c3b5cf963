//! The storage of a node that is not running, and its export to a file.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use quicraft_storage::StorageError;
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::{StoppedIncarnation, chance};
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo};
use quicraft_transport::{GroupId, NodeId};
use tokio::io::AsyncWrite;

use super::{RecoveryError, RecoveryStorage, StoppedGroup};
use crate::cluster::{Journal, left_groups, stored_groups, unfinished_restore};
use crate::data::backup::{
    BackupHeader, BackupKind, BackupSummary, GroupHead, GroupSnapshot, Writer,
};
use crate::observation::compare::wrong_replicas;
use crate::{ClusterNode, FactoryError, GroupName, GroupSpec, Meta, MetaCommand};

type Opening = BoxFuture<'static, Result<StoppedGroup, FactoryError>>;

type GroupCheck = dyn Fn(&BTreeSet<GroupName>) -> Result<(), FactoryError> + Send;

type Declares = dyn Fn(&str) -> bool + Send;

/// A group whose storage has been opened.
pub(super) struct OpenGroup {
    pub(super) group: StoppedGroup,
    /// The state that the group had when it was opened.
    pub(super) head: GroupHead,
}

/// A group that is treated as having no data on this node.
pub(super) struct Unusable {
    pub(super) name: GroupName,
    /// The error if the group's data is damaged, or `None` if it is discarded or outvoted.
    pub(super) damage: Option<StorageError>,
}

impl Unusable {
    /// Describes a group that is discarded or outvoted.
    fn given_up(name: &GroupName) -> Self {
        Self {
            name: name.clone(),
            damage: None,
        }
    }
}

/// The storage of a node that is not running. Dropping it unlocks the incarnation's directory and
/// drops the storage of all groups.
pub struct StoppedNode {
    pub(super) me: u64,
    pub(super) directory: StoppedIncarnation,
    pub(super) meta: Meta,
    pub(super) meta_name: GroupName,
    pub(super) meta_id: u64,
    open: Box<dyn FnMut(GroupName, GroupId) -> Opening + Send>,
    /// The groups that are open, by ID.
    groups: BTreeMap<u64, OpenGroup>,
    pub(super) storage: Option<Box<dyn RecoveryStorage>>,
    pub(super) check: Option<Box<GroupCheck>>,
    /// Returns whether the application has a family. `None` if it runs any group.
    declares: Option<Box<Declares>>,
    /// The groups whose data the operator has given up.
    pub(super) discarded: BTreeSet<GroupName>,
    /// The IDs of the groups whose replica is outvoted, or has a digest that fails.
    pub(super) outvoted: BTreeSet<u64>,
    /// The groups that are treated as having no data on this node, by ID.
    pub(super) unusable: BTreeMap<u64, Unusable>,
}

impl fmt::Debug for StoppedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoppedNode")
            .field("node", &self.me)
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

impl StoppedNode {
    /// Opens the storage of node `me`, without starting a transport or a Raft.
    ///
    /// `directory` is the directory of the node's
    /// [incarnation](quicraft_transport::Incarnation::persisted). `meta` and `group` are the values
    /// that the application would pass to
    /// [`initialize_cluster`](crate::RaftManager::initialize_cluster). `open` is called at most
    /// once for each other group, and must return empty storage for a group that the node does not
    /// have.
    ///
    /// Opening a group replays its committed entries, as a normal start does. The methods of this
    /// module briefly block on the small files in `directory`.
    ///
    /// # Errors
    ///
    /// Returns [`RecoveryError::Incarnation`] if the node is running, and [`RecoveryError::Group`]
    /// if the meta group's storage fails.
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn open<C, L, SM, S, F>(
        me: u64,
        directory: &Path,
        meta: Meta,
        group: GroupSpec<L, SM, S>,
        mut open: impl FnMut(GroupName, GroupId) -> F + Send + 'static,
    ) -> Result<Self, RecoveryError>
    where
        C: RaftTypeConfig<NodeId = u64>,
        C::Node: ClusterNode,
        C::D: From<MetaCommand>,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
        F: Future<Output = Result<StoppedGroup, FactoryError>> + Send + 'static,
    {
        let directory = StoppedIncarnation::open(directory)?;
        let mut group = StoppedGroup::of::<C, L, SM, S>(group, NodeIds::same(), Some(Into::into));
        let head = group
            .replica
            .load(me)
            .await
            .map_err(RecoveryError::of(&group.name))?;
        let meta_id = group.id.get();
        Ok(Self {
            me,
            outvoted: wrong_replicas(&directory)?,
            directory,
            meta,
            meta_name: group.name.clone(),
            meta_id,
            open: Box::new(move |name, id| open(name, id).boxed()),
            groups: BTreeMap::from([(meta_id, OpenGroup { group, head })]),
            storage: None,
            check: None,
            declares: None,
            discarded: BTreeSet::new(),
            unusable: BTreeMap::new(),
        })
    }

    /// Makes a recovery try the chosen copy of each group before it changes anything. A group whose
    /// snapshot is [lost](StorageError::is_snapshot_lost) is then replaced, if a file has a copy.
    #[must_use]
    pub fn with_storage(mut self, storage: impl RecoveryStorage + 'static) -> Self {
        self.storage = Some(Box::new(storage));
        self
    }

    /// Makes a restore or recovery pass the names of all groups to `check` before it changes
    /// anything. If the application could not run those groups, `check` returns an error.
    #[must_use]
    pub fn with_check(
        mut self,
        check: impl Fn(&BTreeSet<GroupName>) -> Result<(), FactoryError> + Send + 'static,
    ) -> Self {
        self.check = Some(Box::new(check));
        self
    }

    /// Sets the families that the application has. The groups of any other family have to be
    /// [discarded](Self::discard), one by one or by the family's name, and are then left out of the new
    /// cluster. This method is for Quicraft's other crates and is not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_families(mut self, declares: impl Fn(&str) -> bool + Send + 'static) -> Self {
        self.declares = Some(Box::new(declares));
        self
    }

    /// Returns whether the application no longer has the family of the group `name`.
    pub(super) fn is_undeclared(&self, name: &GroupName) -> bool {
        let Some(declares) = &self.declares else {
            return false;
        };
        *name != self.meta_name && !declares(name.family())
    }

    /// Fails if the group `name` is undeclared, unless it or its whole family is discarded.
    pub(super) fn check_declared(&mut self, name: &GroupName) -> Result<(), RecoveryError> {
        if !self.is_undeclared(name) || self.discarded.contains(name) {
            return Ok(());
        }
        let family = GroupName::single(name.family());
        if !family.is_ok_and(|family| self.discarded.contains(&family)) {
            return Err(RecoveryError::Undeclared {
                group: name.clone(),
            });
        }
        self.discarded.insert(name.clone());
        Ok(())
    }

    /// Gives up the survivors' data of `groups`, so that the other groups can be saved. The `meta`
    /// group cannot be discarded.
    ///
    /// An export leaves these groups out. A recovery deletes them from this node, for which it needs
    /// [`with_storage`](Self::with_storage), and ignores their copies in exports. In a recovery or
    /// restore, they continue from an online backup if one has them, and otherwise start empty.
    #[must_use]
    pub fn discard(mut self, groups: impl IntoIterator<Item = GroupName>) -> Self {
        self.discarded.extend(groups);
        self.discarded.remove(&self.meta_name);
        self
    }

    /// Writes this node's snapshots and logs to `output`, for use in a
    /// [recovery](super::Recovery::from_survivors) on another node. `cluster` is the cluster's
    /// name. The node's data is not changed, so the node can still start in its old cluster.
    ///
    /// # Errors
    ///
    /// Returns [`RecoveryError::NoData`] if the node is not in a cluster,
    /// [`RecoveryError::OtherOperation`] if it is being restored or recovered itself, or the error
    /// of the storage or the output.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the output is incomplete and does not pass verification.
    pub async fn export(
        self,
        cluster: &str,
        mut output: impl AsyncWrite + Send + Unpin,
    ) -> Result<BackupSummary, RecoveryError> {
        self.export_boxed(cluster, &mut output).await
    }

    fn export_boxed<'a>(
        mut self,
        cluster: &'a str,
        output: &'a mut (dyn AsyncWrite + Send + Unpin),
    ) -> BoxFuture<'a, Result<BackupSummary, RecoveryError>> {
        Box::pin(async move {
            let node = self.me;
            let uid = self.directory.cluster_uid();
            if let Some(journal) = Journal::repeatable(&self.directory)?
                && journal.finished.is_none()
            {
                return Err(RecoveryError::OtherOperation {
                    node,
                    earlier: journal.operation,
                });
            }
            if uid == 0 {
                return Err(RecoveryError::NoData { node });
            }

            let mut heads = self.heads().await?;
            let is_replaced = |_| false;
            self.check_damage(is_replaced)?;
            // The meta group comes first, because `false` sorts before `true`.
            heads.sort_by_key(|head| head.group.id != self.meta_id);
            let header = self.header(cluster, heads.len());
            let mut writer = Writer::start(output, header, WAIT_MAX).await?;
            for head in heads {
                // A group without data is listed, so that a recovery can report that it has no
                // copy.
                if head.group.last_index.is_none() {
                    let snapshot = GroupSnapshot::empty(head);
                    writer.group(snapshot, &mut |_| {}).await?;
                    continue;
                }
                let failed = RecoveryError::of(&head.group.name);
                let open = self.group(&head.group.name, head.group.id).await?;
                open.group
                    .replica
                    .export(head, &mut writer)
                    .await
                    .map_err(failed)?;
            }
            Ok(writer.finish().await?)
        })
    }

    /// Returns the header for an export of `groups` groups.
    pub(super) fn header(&self, cluster: &str, groups: usize) -> BackupHeader {
        BackupHeader {
            id: chance::random(),
            kind: BackupKind::Export,
            cluster: cluster.to_owned(),
            uid: self.directory.cluster_uid(),
            node: self.me,
            began: None,
            groups,
            epoch: Some(self.directory.epoch()),
            outvoted: self.outvoted.clone(),
        }
    }

    /// Returns whether `header` belongs to an outdated export: the exporting node has restarted
    /// since the export, and has connected to this node.
    pub(super) fn knows_later_start(&self, header: &BackupHeader) -> Result<bool, RecoveryError> {
        let (Some(epoch), Ok(node)) = (header.epoch, NodeId::new(header.node)) else {
            return Ok(false);
        };
        let last_epoch = self.directory.last_epoch_of(node)?;
        Ok(last_epoch.is_some_and(|last_epoch| last_epoch > epoch))
    }

    /// Fails if the data of a group is damaged, unless `is_replaced` returns `true` for its ID.
    pub(super) fn check_damage(
        &self,
        is_replaced: impl Fn(u64) -> bool,
    ) -> Result<(), RecoveryError> {
        for (&id, unusable) in &self.unusable {
            if let Some(damage) = &unusable.damage
                && !is_replaced(id)
            {
                return Err(RecoveryError::Unusable {
                    group: unusable.name.clone(),
                    source: damage.clone().into(),
                });
            }
        }
        Ok(())
    }

    /// Opens a group and describes its data. A group that is discarded or damaged has no data.
    pub(super) async fn head(
        &mut self,
        name: &GroupName,
        id: u64,
    ) -> Result<GroupHead, RecoveryError> {
        self.check_declared(name)?;
        if self.discarded.contains(name) {
            self.unusable.insert(id, Unusable::given_up(name));
        }
        if !self.unusable.contains_key(&id) {
            let can_replace = self.storage.is_some();
            let source = match self.group(name, id).await {
                Ok(open) => return Ok(open.head.clone()),
                Err(RecoveryError::Group { source, .. }) if can_replace => source,
                Err(error) => return Err(error),
            };
            let damage = match source.downcast_ref::<StorageError>() {
                Some(error) if error.is_snapshot_lost() => error.clone(),
                _ => {
                    return Err(RecoveryError::Unusable {
                        group: name.clone(),
                        source,
                    });
                }
            };
            self.unusable.insert(
                id,
                Unusable {
                    name: name.clone(),
                    damage: Some(damage),
                },
            );
        }
        Ok(GroupHead::empty(name.clone(), GroupId::new(id)))
    }

    /// Closes a group whose replica is outvoted, so that another copy can replace it.
    pub(super) fn give_up(&mut self, name: &GroupName, id: u64) {
        self.groups.remove(&id);
        self.unusable
            .entry(id)
            .or_insert_with(|| Unusable::given_up(name));
    }

    /// Returns the application's storage, which is needed to replace the group `name`.
    pub(super) fn storage(&self, name: &GroupName) -> Result<&dyn RecoveryStorage, RecoveryError> {
        self.storage.as_deref().ok_or_else(|| RecoveryError::Group {
            group: name.clone(),
            source: "call with_storage to discard a group".into(),
        })
    }

    /// Describes this node's data for every group that the node knows. Opens only the groups that
    /// are assigned to the node or recorded as stored.
    pub(super) async fn heads(&mut self) -> Result<Vec<GroupHead>, RecoveryError> {
        let state = self.meta.state();
        let mut stored = stored_groups(&self.directory)?;
        stored.insert(self.meta_id, self.meta_name.clone());
        stored.extend(self.opened());
        let mut heads = Vec::new();
        for (name, group) in &state.groups {
            if group.role(self.me).is_some() {
                stored.insert(group.id, name.clone());
            } else if !stored.contains_key(&group.id) {
                heads.push(GroupHead::empty(name.clone(), GroupId::new(group.id)));
            }
        }
        for (id, name) in stored {
            // Keep a pending shard, because a more recent log of the meta group may publish it.
            if !state.is_deleted(id) {
                heads.push(self.head(&name, id).await?);
            }
        }

        // Clear the voters of a replica that has to catch up, so that it does not count as intact.
        // It may lack writes that it has acknowledged.
        let is_behind = self.directory.is_behind()?;
        let left = left_groups(&self.directory)?;
        let caught_up = unfinished_restore(&self.directory)?;
        for head in &mut heads {
            let id = head.group.id;
            let is_restoring = caught_up.as_ref().is_some_and(|ids| !ids.contains(&id));
            if is_behind || left.contains(&id) || is_restoring {
                head.voters.clear();
            }
        }
        Ok(heads)
    }

    /// Returns a group, and opens it if necessary.
    pub(super) async fn group(
        &mut self,
        name: &GroupName,
        id: u64,
    ) -> Result<&mut OpenGroup, RecoveryError> {
        match self.groups.entry(id) {
            Entry::Occupied(open) => Ok(open.into_mut()),
            Entry::Vacant(slot) => {
                let mut group = (self.open)(name.clone(), GroupId::new(id))
                    .await
                    .map_err(RecoveryError::of(name))?;
                let head = group
                    .replica
                    .load(self.me)
                    .await
                    .map_err(RecoveryError::of(name))?;
                Ok(slot.insert(OpenGroup { group, head }))
            }
        }
    }

    /// Returns the names of the open groups other than `meta`, by ID.
    pub(super) fn opened(&self) -> BTreeMap<u64, GroupName> {
        self.groups
            .iter()
            .filter(|&(&id, _)| id != self.meta_id)
            .map(|(&id, open)| (id, open.group.name.clone()))
            .collect()
    }
}
