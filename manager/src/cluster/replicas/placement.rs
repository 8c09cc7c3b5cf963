//! Decides which replicas this node opens and deletes, as the meta state changes.
//!
//! Groups that existed before the cluster keep running while the cluster forms. They cannot wait
//! for formation to finish, because in a rolling restart each node must be back in its groups
//! before the next node stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;

use super::group_bootstrap::GroupBootstrap;
use super::{Replicas, UNKNOWN_FLOOR};
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::records::inventory::Inventory;
use crate::data::config::ASK_TIMEOUT;
use crate::data::meta::{GroupRecord, MetaState};
use crate::group::Left;
use crate::node::directory::Phase;
use crate::node::many::{Scan, pause_after_scan, scan_interval};
use crate::requests::control::Close;

/// Makes this node's replicas match the groups that the cluster assigns to it.
pub(in crate::cluster) struct Placement {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) inventory: Arc<Inventory>,
    pub(in crate::cluster) replicas: Arc<Replicas>,
}

/// The changes that wake the placement.
struct Inputs {
    states: watch::Receiver<Arc<MetaState>>,
    /// A group that has opened may need bootstrapping, and one that has failed to open needs a retry.
    openings: watch::Receiver<BTreeSet<GroupName>>,
    /// The end of a deletion frees a group's name.
    deletions: watch::Receiver<BTreeMap<u64, GroupName>>,
    /// The phase changes when the meta group starts.
    phases: watch::Receiver<Phase>,
}

/// The inputs that have changed.
#[derive(PartialEq, Eq)]
enum Changed {
    StateOrOpenings,
    Other,
}

/// Identifies the meta state and the running groups, apart from the named shards that have been created.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    revision: u64,
    deleted_shards: u64,
    stopped_groups: u64,
}

impl Inputs {
    /// Returns the meta state, and marks it and the openings as seen.
    fn read(&mut self, cluster: &Cluster) -> (Arc<MetaState>, Version) {
        self.openings.mark_unchanged();
        let state = self.states.borrow_and_update();
        let version = Version {
            revision: cluster.meta.revision(),
            deleted_shards: state.named.deletions(),
            stopped_groups: cluster.local.table.removals(),
        };
        (Arc::clone(&state), version)
    }

    /// Waits for a change. The placement keeps all senders alive, so no channel can close.
    async fn changed(&mut self) -> Changed {
        tokio::select! {
            biased;
            _ = self.deletions.changed() => Changed::Other,
            _ = self.phases.changed() => Changed::Other,
            _ = self.states.changed() => Changed::StateOrOpenings,
            _ = self.openings.changed() => Changed::StateOrOpenings,
        }
    }
}

impl Placement {
    /// Opens, bootstraps and deletes groups as the meta state changes. This task starts before the
    /// node has any meta state, and runs until the cluster stops.
    pub(in crate::cluster) async fn run(self: Arc<Self>) {
        let cluster = &self.cluster;
        let mut inputs = Inputs {
            states: cluster.meta.changes(),
            openings: self.replicas.watch_opening(),
            deletions: self.replicas.watch_deleting(),
            phases: cluster.progress.phase.subscribe(),
        };
        let mut bootstrap = GroupBootstrap::new(cluster);
        loop {
            let (state, version) = inputs.read(cluster);
            inputs.deletions.mark_unchanged();
            inputs.phases.mark_unchanged();
            let mut bootstrapped = true;
            let mut were_all_open = false;
            if cluster.progress.has_lost_its_disk() {
                self.stop_groups().await;
            } else if state.uid == 0 {
                self.replicas.open(self.taken_over()).await;
            } else if cluster.group().is_some() {
                self.delete_unneeded(&state);
                let closed = self.closed(&state, state.groups.iter());
                were_all_open = closed.is_empty();
                self.replicas.open(closed).await;
                bootstrapped = bootstrap.run(&state).await;
            }
            let groups = state.groups.len();
            let first_new = state.named.lowest_publishable();
            // Release the state before waiting, so that the next change does not have to copy it.
            drop(state);
            pause_after_scan(Scan::Records, groups).await;

            if were_all_open && bootstrapped {
                self.open_new_shards(&mut inputs, version, first_new).await;
                continue;
            }
            tokio::select! {
                _ = inputs.changed() => {}
                () = cluster.pause(), if !bootstrapped => {}
            }
        }
    }

    /// Opens the named shards from the number `first` on as they are published, without scanning the
    /// other groups. Returns once anything else has changed since the scan of version `scanned`.
    async fn open_new_shards(&self, inputs: &mut Inputs, scanned: Version, mut first: u32) {
        while inputs.changed().await == Changed::StateOrOpenings {
            let (state, version) = inputs.read(&self.cluster);
            if version != scanned {
                return;
            }
            let examined = state.named_from(first).count();
            let mut closed = self.closed(&state, state.named_from(first));
            // Examine a closed shard again until it runs, so that a failed opening is retried.
            first = closed
                .iter()
                .filter_map(|(_, name)| name.shard())
                .fold(state.named.lowest_publishable(), u32::min);
            drop(state);

            closed.retain(|(_, name)| !inputs.openings.borrow().contains(name));
            if !closed.is_empty() {
                self.replicas.open(closed).await;
            }
            pause_after_scan(Scan::Records, examined).await;
        }
    }

    /// Stops every group that runs on this node, and keeps its data.
    async fn stop_groups(&self) {
        for group in self.cluster.local.running() {
            self.replicas.stop(group.name(), group.id().get()).await;
        }
    }

    /// Returns the IDs and names of the `groups` that are closed, although they are assigned to this node
    /// or stored on it.
    fn closed<'a>(
        &self,
        state: &MetaState,
        groups: impl Iterator<Item = (&'a GroupName, &'a GroupRecord)>,
    ) -> Vec<(u64, GroupName)> {
        let cluster = &self.cluster;
        let deleting = self.replicas.watch_deleting().borrow().clone();
        let is_replayed = state.named.deletions() < self.inventory.deletions();
        let mut closed = Vec::new();
        for (name, group) in groups {
            // This node may have deleted a named shard that a replayed state still lists.
            let may_be_deleted = is_replayed && state.named.is_published(group.id);
            let is_assigned = group.role(cluster.me()).is_some() && !may_be_deleted;
            let is_here = is_assigned || self.inventory.stores(group.id);
            let is_closed =
                !cluster.local.table.is_running(name) && !deleting.contains_key(&group.id);
            if is_here
                && is_closed
                && *name != cluster.meta_name
                && !cluster.progress.is_unused(state, name)
            {
                closed.push((group.id, name.clone()));
            }
        }
        closed
    }

    /// Returns the IDs and names of this node's groups that existed before the cluster and are not
    /// running yet.
    fn taken_over(&self) -> Vec<(u64, GroupName)> {
        let cluster = &self.cluster;
        let me = cluster.me();
        let stored = self.inventory.stored();
        let in_cluster = cluster.transport().cluster_uid() != 0;

        let mut closed = Vec::new();
        for (group, id) in cluster.spec.takeovers() {
            let is_member = group.voters.contains(&me) || group.learners.contains(&me);
            // A cluster node that does not store the group has left it.
            let is_here = if in_cluster {
                is_member && stored.contains_key(&id)
            } else {
                is_member
            };
            let is_closed = cluster.local.operations(&group.name).is_err();
            if is_here && is_closed {
                closed.push((id, group.name.clone()));
            }
        }
        closed
    }

    /// Starts deleting local group data that is no longer needed. This covers groups that the
    /// cluster has deleted, and groups that this node left before a restart without deleting their
    /// data.
    fn delete_unneeded(&self, state: &MetaState) {
        for (id, name) in self.inventory.release(state) {
            self.replicas.delete(name, id);
        }
        // Use a placeholder name, because the cluster state keeps only the ID of a deleted group.
        if let Ok(name) = GroupName::single("deleted") {
            for id in self.inventory.forgotten(state) {
                self.replicas.delete(name.clone(), id);
            }
        }
        for (id, name) in self.inventory.stored() {
            // A group does not rely on a node that has left it and has not learned its floor (the
            // log entry that the node must reach to rejoin).
            let lacks_floor = self.inventory.has_left(id) == Left::Noted(UNKNOWN_FLOOR.to_owned());
            let is_abandoned = || lacks_floor && !self.cluster.has_role(&name, id);
            if state.is_deleted(id) || is_abandoned() {
                self.replicas.delete(name, id);
            }
        }
    }

    /// Periodically deletes the local replicas of groups that removed this node while the node was
    /// unreachable. Runs until the cluster stops.
    pub(in crate::cluster) async fn delete_left_groups(self: Arc<Self>) {
        let cluster = &self.cluster;
        while !cluster.stop.is_cancelled() {
            let state = cluster.meta.state();
            for (id, group) in self.inventory.stored() {
                // Check only groups in which this node has no role according to its applied state.
                let known = state.groups.get(&group).filter(|known| known.id == id);
                let left = known.is_some_and(|known| known.role(cluster.me()).is_none());
                if left && self.replicas.is_removed_from(&group).await {
                    let close = Close { group, id };
                    // A failure is retried on the next tick.
                    drop(self.replicas.close(&close, cluster.ask_deadline()).await);
                }
            }
            let interval = scan_interval(ASK_TIMEOUT, state.groups.len());
            drop(state);
            sleep(interval).await;
        }
    }
}
