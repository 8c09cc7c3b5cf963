//! Decides when a node that was restored from an older copy of its data has caught up.
//!
//! The transport reports the restore when a peer refuses the node, which is after its groups have
//! started, and before any peer that knows of the restore admits it. From then on, the rejoin rule
//! restricts every group until it has caught up with its leader.
//!
//! The copy does not show which groups the node joined later. The restore is therefore finished
//! only when the node has caught up in every group that the current state of `meta` assigns to it.

use std::sync::Arc;

use quicraft_transport::RestoreState;

use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::records::inventory::{Inventory, Record};
use crate::data::meta::{GroupRecord, MetaState};

/// Waits until the transport reports a restore state other than `state`.
pub(super) async fn restore_state_leaves(cluster: &Cluster, state: RestoreState) {
    let mut states = cluster.transport().restore_state();
    // The handle keeps the channel open.
    drop(states.wait_for(|now| *now != state).await);
}

/// Waits until this node learns that it was restored from an older copy of its data. Then waits
/// until the node has caught up in all its groups, and tells the transport that the restore is
/// finished.
pub(in crate::cluster) async fn finish_restore(cluster: Arc<Cluster>, inventory: Arc<Inventory>) {
    restore_state_leaves(&cluster, RestoreState::Undetected).await;
    while cluster.progress.is_behind() {
        if let Ok(state) = cluster.current_state(cluster.ask_deadline()).await
            && has_caught_up(&cluster, &inventory, &state)
        {
            // The node may have joined and left any other group after the copy was taken.
            let left = |record: &mut Record| {
                let groups = other_groups(&cluster, &state);
                let groups = groups.filter(|id| !record.stored.contains_key(id));
                record.left.extend(groups.map(|id| (id, String::new())));
            };
            inventory
                .update_until_stored(&cluster, &cluster.meta_name, left)
                .await;
            cluster.set_problem(&cluster.meta_name, None);
            // One of those groups may have been opened in the meantime.
            if has_caught_up(&cluster, &inventory, &state) {
                cluster.transport().finish_restore();
                tracing::info!(
                    target: "quicraft::cluster",
                    node = cluster.me(), "caught up in all groups after a restore"
                );
                return;
            }
        }
        cluster.pause().await;
    }
}

/// Returns whether this restored node has caught up in all its groups. These are the
/// bootstrapped groups that are assigned to the node or for which it stores data.
fn has_caught_up(cluster: &Cluster, inventory: &Inventory, state: &MetaState) -> bool {
    let mut groups = state.groups.iter().filter(|(_, group)| group.founded);
    !groups.any(|(name, group)| {
        let here = belongs_here(cluster, name, group) || inventory.stores(group.id);
        here && cluster.progress.is_behind_in(group.id)
    })
}

/// Returns the IDs of the bootstrapped groups that are not assigned to this node.
fn other_groups(cluster: &Cluster, state: &MetaState) -> impl Iterator<Item = u64> {
    let groups = state.groups.iter();
    let others = groups.filter(|(name, it)| it.founded && !belongs_here(cluster, name, it));
    others.map(|(_, group)| group.id)
}

fn belongs_here(cluster: &Cluster, name: &GroupName, group: &GroupRecord) -> bool {
    *name == cluster.meta_name || group.role(cluster.me()).is_some()
}
