//! Decides which replicas this node opens and deletes, as the meta state changes.
//!
//! Groups that existed before the cluster keep running while the cluster forms. They cannot wait
//! for formation to finish, because in a rolling restart each node must be back in its groups
//! before the next node stops.

use std::sync::Arc;

use tokio::time::sleep;

use super::group_bootstrap::GroupBootstrap;
use super::{Replicas, UNKNOWN_FLOOR};
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::records::inventory::Inventory;
use crate::data::config::ASK_TIMEOUT;
use crate::data::meta::MetaState;
use crate::group::Left;
use crate::node::many::{Scan, pause_after_scan, scan_interval};
use crate::requests::control::Close;

/// Makes this node's replicas match the groups that the cluster assigns to it.
pub(in crate::cluster) struct Placement {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) inventory: Arc<Inventory>,
    pub(in crate::cluster) replicas: Arc<Replicas>,
}

impl Placement {
    /// Opens, bootstraps and deletes groups as the meta state changes. This task starts before the
    /// node has any meta state, and runs until the cluster stops.
    pub(in crate::cluster) async fn run(self: Arc<Self>) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        let mut openings = self.replicas.watch_opening();
        let mut deletions = self.replicas.watch_deleting();
        let mut phases = cluster.progress.phase.subscribe();
        let mut bootstrap = GroupBootstrap::new(cluster);
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            openings.mark_unchanged();
            deletions.mark_unchanged();
            phases.mark_unchanged();
            let mut bootstrapped = true;
            if cluster.progress.has_lost_its_disk() {
                self.stop_groups().await;
            } else if state.uid == 0 {
                self.replicas.open(self.taken_over()).await;
            } else if cluster.group().is_some() {
                self.delete_unneeded(&state);
                self.open_placed(&state).await;
                bootstrapped = bootstrap.run(&state).await;
            }
            let groups = state.groups.len();
            // Release the state before waiting, so that the next change does not have to copy it.
            drop(state);
            pause_after_scan(Scan::Records, groups).await;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return; },
                // A group has opened and may need bootstrapping, or has failed to open and needs a
                // retry.
                _ = openings.changed() => {}
                // A group name may be free again.
                _ = deletions.changed() => {}
                // The meta group has started.
                _ = phases.changed() => {}
                () = cluster.pause(), if !bootstrapped => {}
            }
        }
    }

    /// Stops every group that runs on this node, and keeps its data.
    async fn stop_groups(&self) {
        for group in self.cluster.local.running() {
            self.replicas.stop(group.name(), group.id().get()).await;
        }
    }

    /// Starts opening every closed group that is assigned to this node or stored on it.
    async fn open_placed(&self, state: &MetaState) {
        let cluster = &self.cluster;
        let stored = self.inventory.stored();
        let deleting = self.replicas.watch_deleting().borrow().clone();
        let is_replayed = state.named.deletions() < self.inventory.deletions();
        let mut closed = Vec::new();
        for (name, group) in &state.groups {
            // This node may have deleted a named shard that a replayed state still lists.
            let may_be_deleted = is_replayed && state.named.is_published(group.id);
            let is_assigned = group.role(cluster.me()).is_some() && !may_be_deleted;
            let is_here = is_assigned || stored.contains_key(&group.id);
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
        self.replicas.open(closed).await;
    }

    /// Returns the IDs and names of this node's groups that existed before the cluster and are not
    /// running yet.
    fn taken_over(&self) -> Vec<(u64, GroupName)> {
        let cluster = &self.cluster;
        let me = cluster.me();
        let stored = self.inventory.stored();
        let in_cluster = cluster.transport().cluster_uid() != 0;

        let mut closed = Vec::new();
        for group in &cluster.spec.groups {
            let Some(id) = group
                .id
                .filter(|&id| cluster.spec.takes_over(&group.name, id))
            else {
                continue;
            };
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
