//! Tracks the groups that run on this node, and opens them on the node's store.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::{Raft, SnapshotPolicy};
use quicraft_manager::{
    FactoryError, Group, GroupFactory, GroupName, GroupSpec, InvalidGroupName, Meta, MetaState,
    NewFamilyError, RaftManager, ShardFamily, StartGroupError,
};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{FileSnapshots, SnapshotIo as _};

use super::lock::lock;
use super::received::CheckedSnapshots;
use super::store::limits::SHARDS;
use super::store::{GroupLog, GroupMachine, Store, StoreError};
use super::types::TypeConfig;

/// The common prefix in the names of the shard groups, which hold the keys. The groups are named
/// `kv/0`, `kv/1` and so on.
pub const FAMILY: &str = "kv";

/// The ID of the `meta` group, which holds the cluster state. This ID is one greater than the
/// highest possible ID of a shard group.
pub const META: u64 = SHARDS as u64;

/// The settings and storage that the manager needs to start one Raft group of the key-value store.
pub type KvSpec = GroupSpec<GroupLog, GroupMachine, CheckedSnapshots>;

/// A handle to a running Raft group of the key-value store.
pub type KvGroup = Group<TypeConfig, GroupMachine>;

/// An error from opening a group.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The store failed.
    #[error("cannot open the store of group {group}")]
    Store {
        /// The group's name.
        group: GroupName,
        /// The store's error.
        #[source]
        source: StoreError,
    },
    /// The task that reads the store panicked or was cancelled.
    #[error("cannot read the store of group {group}")]
    Task {
        /// The group's name.
        group: GroupName,
        /// The task's error.
        #[source]
        source: io::Error,
    },
    /// The manager could not start the group.
    #[error(transparent)]
    Start(#[from] StartGroupError),
    /// The group's name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
}

/// The shard groups that run on this node, by group ID. Clones share the same set.
///
/// Each group has a single ID, which is used both in storage and on the network. The name of a
/// shard group also contains this ID.
#[derive(Debug, Clone)]
pub struct Groups {
    store: Store,
    raft: Arc<openraft::Config>,
    snapshot_every: u64,
    snapshots: CheckedSnapshots,
    open: Arc<Mutex<BTreeMap<u64, KvGroup>>>,
}

impl Groups {
    /// Creates an empty set of groups.
    ///
    /// The configuration `raft` must disable openraft's automatic snapshots, because this type
    /// triggers the snapshots itself. A group builds a snapshot after `snapshot_every` entries,
    /// provided that the new entries add up to at least the size of its previous snapshot.
    pub(super) fn new(
        store: Store,
        raft: Arc<openraft::Config>,
        snapshot_every: u64,
        snapshots: FileSnapshots,
    ) -> Self {
        Self {
            store,
            raft,
            snapshot_every,
            snapshots: CheckedSnapshots::new(snapshots),
            open: Arc::default(),
        }
    }

    /// Returns the settings and storage needed to start the `meta` group, which replicates the
    /// cluster state. Also returns a handle to this node's copy of that state.
    pub(super) async fn meta(&self) -> Result<(KvSpec, Meta), OpenError> {
        let name = meta_name()?;
        // Use openraft's own snapshot policy. The `meta` group stays small, and the manager starts
        // it without a `make_snapshots` task.
        let raft = openraft::Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            ..(*self.raft).clone()
        };
        let spec = self.spec(name.clone(), META, Arc::new(raft)).await?;
        let cluster = self
            .store
            .cluster(META)
            .map_err(|source| OpenError::Store {
                group: name,
                source,
            })?;
        Ok((spec, cluster))
    }

    /// Starts a group from its stored state. Does nothing if the group is already running.
    async fn start(
        &self,
        manager: &RaftManager,
        name: GroupName,
        id: u64,
    ) -> Result<(), OpenError> {
        let is_running = manager.operations(&name).is_ok();
        if is_running {
            return Ok(());
        }
        let spec = self.spec(name, id, Arc::clone(&self.raft)).await?;
        match manager.start_group(spec).await {
            Ok(group) => {
                let raft = group.raft().clone();
                tokio::spawn(make_snapshots(
                    raft,
                    self.store.clone(),
                    id,
                    self.snapshot_every,
                ));
                lock(&self.open).insert(id, group);
            }
            Err(StartGroupError::NameTaken { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    pub(super) async fn spec(
        &self,
        name: GroupName,
        id: u64,
        raft: Arc<openraft::Config>,
    ) -> Result<KvSpec, OpenError> {
        let store = self.store.clone();
        let opened = tokio::task::spawn_blocking(move || store.group(id))
            .await
            .map_err(|error| OpenError::Task {
                group: name.clone(),
                source: io::Error::other(error),
            })?;
        let (log, machine) = opened.map_err(|source| OpenError::Store {
            group: name.clone(),
            source,
        })?;
        let snapshots = self.snapshots.for_machine(&machine);
        let sizes = log.sizes();
        let mut spec = GroupSpec::new(name, GroupId::new(id), raft, log, machine, snapshots);
        spec.log_sizes = Some(sizes);
        Ok(spec)
    }

    /// Returns the group with this ID, if it runs on this node.
    pub fn get(&self, id: u64) -> Option<KvGroup> {
        lock(&self.open).get(&id).cloned()
    }

    /// Returns all shard groups that run on this node.
    pub fn all(&self) -> BTreeMap<u64, KvGroup> {
        lock(&self.open).clone()
    }
}

/// Triggers a snapshot of the group `id` whenever one is due. Returns when the group's Raft
/// instance stops or the store fails.
async fn make_snapshots(raft: Raft<TypeConfig, GroupMachine>, store: Store, id: u64, every: u64) {
    let mut made = raft.watch_snapshot_progress();
    loop {
        let claim = tokio::select! {
            claim = store.snapshot_due(id, every) => claim,
            // A snapshot arrived from the leader, or an operator requested one.
            changed = made.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };
        let Ok(_claim) = claim else { return };
        let Ok(()) = raft.trigger().snapshot().await else {
            return;
        };
        // Hold the claim on disk space until the snapshot has been built.
        let Ok(()) = made.changed().await else { return };
    }
}

impl GroupFactory for Groups {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let groups = self.clone();
        async move { Ok(groups.start(&manager, name, id.get()).await?) }.boxed()
    }

    fn destroy(
        &self,
        _name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let groups = self.clone();
        async move {
            lock(&groups.open).remove(&id.get());
            groups.snapshots.forget(id).await?;
            Ok(groups.store.erase(id.get()).await?)
        }
        .boxed()
    }
}

/// Returns the name of the group that holds the cluster state.
pub(crate) fn meta_name() -> Result<GroupName, InvalidGroupName> {
    GroupName::single("meta")
}

/// Returns the [`ShardFamily`] that maps keys to shard groups. `groups` is the number of shard
/// groups.
///
/// The mapping from keys to groups is part of the storage format. Changing the hash function or the
/// number of groups would send lookups of existing keys to the wrong group.
///
/// # Errors
///
/// Returns [`NewFamilyError`] if the number of groups is invalid.
pub fn family(groups: u64) -> Result<ShardFamily, NewFamilyError> {
    ShardFamily::new(FAMILY, u32::try_from(groups).unwrap_or(u32::MAX))
}

/// Returns the set of shard groups that the cluster was bootstrapped with, or `None` if the cluster
/// state does not list any shard groups yet.
///
/// All shard groups are created at bootstrap and are never deleted, so the result never changes
/// once it is known.
pub(super) fn bootstrapped_family(cluster: &MetaState) -> Option<ShardFamily> {
    let shards = cluster
        .groups
        .keys()
        .filter(|name| name.family() == FAMILY)
        .count();
    family(shards as u64).ok()
}

#[cfg(test)]
mod tests {
    use super::super::shard::group_of;
    use super::*;

    /// Earlier releases assigned keys to groups with [`group_of`]. `ShardFamily` must choose the
    /// same groups, or existing keys would not be found.
    #[test]
    fn a_family_maps_keys_to_the_same_groups_as_group_of() {
        for groups in [1, 3, 16, 64, 4096] {
            let family = family(groups).unwrap();
            for number in 0..1_000 {
                let key = format!("key-{number}");
                let shard = u64::from(family.shard_of(key.as_bytes()));
                assert_eq!(shard, group_of(key.as_bytes(), groups), "{key} of {groups}");
            }
        }
        assert!(family(0).is_err());
    }
}
