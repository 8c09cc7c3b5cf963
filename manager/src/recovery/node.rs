//! The storage of a node that is not running, and its export to a file.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::path::Path;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use quicraft_transport::limits::WAIT_MAX;
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo};
use quicraft_transport::{GroupId, StoppedIncarnation, chance};
use tokio::io::AsyncWrite;

use super::{Journal, RecoveryError, StoppedGroup};
use crate::backup::{BackupHeader, BackupKind, BackupSummary, GroupHead, GroupSnapshot, Writer};
use crate::cluster::stored_groups;
use crate::{ClusterNode, FactoryError, GroupName, GroupSpec, Meta, MetaCommand};

type Opening = BoxFuture<'static, Result<StoppedGroup, FactoryError>>;

/// The storage of a node that is not running. Dropping it unlocks the incarnation's directory and
/// drops the storage of all groups.
pub struct StoppedNode {
    pub(super) me: u64,
    pub(super) directory: StoppedIncarnation,
    pub(super) meta: Meta,
    pub(super) meta_name: GroupName,
    pub(super) meta_id: u64,
    open: Box<dyn FnMut(GroupName, GroupId) -> Opening + Send>,
    /// The groups that are open, by ID, with the state that each had when it was opened.
    groups: BTreeMap<u64, (StoppedGroup, GroupHead)>,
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
        let loaded = group.replica.load(me).await;
        let loaded = loaded.map_err(RecoveryError::of(&group.name))?;
        Ok(Self {
            me,
            directory,
            meta,
            meta_name: group.name.clone(),
            meta_id: group.id.get(),
            open: Box::new(move |name, id| open(name, id).boxed()),
            groups: BTreeMap::from([(group.id.get(), (group, loaded))]),
        })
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
        mut self,
        cluster: &str,
        mut output: impl AsyncWrite + Send + Unpin,
    ) -> Result<BackupSummary, RecoveryError> {
        let (node, uid) = (self.me, self.directory.cluster_uid());
        if let Some(journal) = Journal::repeatable(&self.directory)?
            && journal.finished.is_none()
        {
            let earlier = journal.operation;
            return Err(RecoveryError::OtherOperation { node, earlier });
        }
        if uid == 0 {
            return Err(RecoveryError::NoData { node });
        }
        let mut heads = self.heads().await?;
        heads.sort_by_key(|head| head.group.id != self.meta_id);
        let header = BackupHeader {
            id: chance::random(),
            kind: BackupKind::Export,
            cluster: cluster.to_owned(),
            uid,
            node,
            began: None,
            groups: heads.len(),
        };
        let mut writer = Writer::start(&mut output, header, WAIT_MAX).await?;
        for head in heads {
            // A group without data is listed, so that a recovery can report that it has no copy.
            if head.group.last_index.is_none() {
                let snapshot = GroupSnapshot::empty(head);
                writer.group(snapshot, &mut |_| {}).await?;
                continue;
            }
            let failed = RecoveryError::of(&head.group.name);
            let (group, _) = self.group(&head.group.name, head.group.id).await?;
            let exported = group.replica.export(head, &mut writer).await;
            exported.map_err(failed)?;
        }
        Ok(writer.finish().await?)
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
            if !state.retired.contains(&id) {
                heads.push(self.group(&name, id).await?.1.clone());
            }
        }
        Ok(heads)
    }

    /// Returns a group and the state that it had when it was opened. Opens the group if necessary.
    pub(super) async fn group(
        &mut self,
        name: &GroupName,
        id: u64,
    ) -> Result<&mut (StoppedGroup, GroupHead), RecoveryError> {
        match self.groups.entry(id) {
            Entry::Occupied(open) => Ok(open.into_mut()),
            Entry::Vacant(slot) => {
                let group = (self.open)(name.clone(), GroupId::new(id)).await;
                let mut group = group.map_err(RecoveryError::of(name))?;
                let loaded = group.replica.load(self.me).await;
                Ok(slot.insert((group, loaded.map_err(RecoveryError::of(name))?)))
            }
        }
    }

    /// Returns the names of the open groups other than `meta`, by ID.
    pub(super) fn opened(&self) -> BTreeMap<u64, GroupName> {
        let others = self.groups.iter().filter(|(id, _)| **id != self.meta_id);
        others.map(|(&id, it)| (id, it.0.name.clone())).collect()
    }
}
