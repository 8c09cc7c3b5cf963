//! Decides when a node that was restored from an older copy of its data has caught up.
//!
//! The transport reports the restore when a peer refuses the node. That happens after the node's
//! groups have started, but before any peer that knows of the restore admits the node. From then
//! on, the rejoin rule restricts every group until it has caught up with its leader. If a group has
//! no leader, an operator can [force] the restore, which lets the replica help to elect one.
//!
//! The copy does not show which groups the node joined later. The restore therefore ends only when
//! the node has caught up in every group that the current state of `meta` assigns to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use quicraft_transport::{LinkState, NodeId};
use tokio::time::{Instant, timeout_at};

use super::UNKNOWN_FLOOR;
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::inspection::refusals::LinkRefusal;
use crate::cluster::records::inventory::{Inventory, Record};
use crate::cluster::records::unfinished_restore;
use crate::data::meta::{GroupRecord, MetaState};
use crate::data::restore::{FinishRestoreError, RestoreOutcome, RestoreReport};
use crate::group::RestorePhase;

/// Follows every restore of this node: waits until it has caught up in all its groups, and then lifts
/// the restrictions. Runs until the cluster stops.
pub(in crate::cluster) async fn follow_restores(cluster: Arc<Cluster>, inventory: Arc<Inventory>) {
    let restore = &cluster.progress.restore;
    while !cluster.stop.is_cancelled() {
        restore
            .until(|| restore.phase() != RestorePhase::Normal)
            .await;
        catch_up(&cluster, &inventory).await;
        cluster.end_restore();
        tracing::info!(
            target: "quicraft::cluster",
            node = cluster.me(), "caught up in all groups after a restore"
        );
    }
}

/// Waits until this node has caught up in all its groups, and keeps a record of the progress.
async fn catch_up(cluster: &Cluster, inventory: &Inventory) {
    let restore = &cluster.progress.restore;
    let mut stored = None;
    let mut next_dial = Instant::now();
    loop {
        let finished = restore.finished_groups();
        if stored.as_ref() != Some(&finished) {
            let is_stored = unfinished_restore::store(cluster.transport(), Some(&finished)).await;
            if is_stored {
                stored = Some(finished);
            }
        }
        if restore.phase() == RestorePhase::Forced && Instant::now() >= next_dial {
            redial_refusing_peers(cluster);
            next_dial = cluster.ask_deadline();
        }
        if let Ok(state) = cluster.current_state(cluster.ask_deadline()).await
            && has_caught_up(cluster, inventory, &state)
        {
            // Mark every other group as left, because the node may have joined and left any of them
            // after the copy was taken.
            let mark_as_left = |record: &mut Record| {
                for id in other_groups(cluster, &state) {
                    if !record.stored.contains(id) {
                        record.left.insert(id, UNKNOWN_FLOOR.to_owned());
                    }
                }
            };
            inventory
                .update_until_stored(cluster, &cluster.meta_name, mark_as_left)
                .await;
            cluster.set_group_problem(&cluster.meta_name, None);
            stored = None;
            let is_cleared = unfinished_restore::store(cluster.transport(), None).await;
            // Check again, because a group that was marked as left may have been opened in the
            // meantime.
            if is_cleared && has_caught_up(cluster, inventory, &state) {
                return;
            }
        }
        cluster.pause().await;
    }
}

/// Lets this node's replicas help to elect leaders, and reports what each of them does.
pub(crate) async fn force(
    cluster: &Cluster,
    deadline: Instant,
) -> Result<RestoreReport, FinishRestoreError> {
    let node = cluster.me();
    let restore = &cluster.progress.restore;
    if restore.phase() == RestorePhase::Normal {
        return Err(FinishRestoreError::NotRestored { node });
    }
    // Redial first, because a refusal is remembered for minutes, and the peer may have been stopped
    // since.
    redial_refusing_peers(cluster);
    await_dials(cluster, deadline.min(cluster.ask_deadline())).await;
    let peers: BTreeSet<_> = refusing_peers(cluster).map(NodeId::get).collect();
    if !peers.is_empty() {
        return Err(FinishRestoreError::Refused { node, peers });
    }

    restore.record_request();
    cluster.transport().finish_restore();
    tracing::warn!(target: "quicraft::cluster", node, "an operator has finished the restore");

    let groups: BTreeMap<_, _> = cluster
        .local
        .running()
        .into_iter()
        .filter(|group| group.status().failure.is_none())
        .map(|group| (group.name().clone(), group.id().get()))
        .collect();
    let outcome_of = |id: u64, outcomes: &BTreeMap<u64, RestoreOutcome>| match outcomes.get(&id) {
        Some(outcome) => outcome.clone(),
        None if restore.has_caught_up(id) => RestoreOutcome::Led,
        None => RestoreOutcome::Undecided,
    };
    let mut changes = restore.outcomes.subscribe();
    let decided = changes.wait_for(|outcomes| {
        groups
            .values()
            .all(|&id| outcome_of(id, outcomes) != RestoreOutcome::Undecided)
    });
    drop(timeout_at(deadline, decided).await);

    let outcomes = restore.outcomes.borrow();
    let mut reported = BTreeMap::new();
    for (name, id) in groups {
        let outcome = outcome_of(id, &outcomes);
        restore.record_reported(id, &outcome);
        reported.insert(name, outcome);
    }
    Ok(RestoreReport { groups: reported })
}

/// Returns the peers whose latest response was to refuse this node as restored.
fn refusing_peers(cluster: &Cluster) -> impl Iterator<Item = NodeId> {
    cluster
        .transport()
        .roster()
        .members()
        .into_iter()
        .filter(|peer| cluster.refusal_of(peer.get()) == Some(LinkRefusal::ThisNodeIsStale))
}

/// Redials the peers that have refused this node.
fn redial_refusing_peers(cluster: &Cluster) {
    for peer in refusing_peers(cluster) {
        cluster.transport().unpark(peer);
    }
}

/// Gives the dials in progress until `deadline` to succeed. While a peer is being dialled, it is not known
/// whether that peer still refuses this node.
async fn await_dials(cluster: &Cluster, deadline: Instant) {
    let dials = cluster
        .other_members()
        .into_iter()
        .map(|node| cluster.transport().peer(node))
        .filter(|peer| peer.status().state == LinkState::Dialling)
        .map(|peer| async move { peer.wait_connected(deadline).await });
    join_all(dials).await;
}

impl Cluster {
    /// Lifts the restrictions of a restore in all groups.
    pub(in crate::cluster) fn end_restore(&self) {
        self.progress.restore.end();
        self.transport().finish_restore();
    }
}

/// Returns whether this restored node has caught up in all its groups. These are the
/// bootstrapped groups that are assigned to the node or for which it stores data.
fn has_caught_up(cluster: &Cluster, inventory: &Inventory, state: &MetaState) -> bool {
    state
        .groups
        .iter()
        .filter(|(_, group)| group.founded)
        .all(|(name, group)| {
            let is_here = belongs_here(cluster, name, group) || inventory.stores(group.id);
            !is_here || cluster.progress.restore.has_caught_up(group.id)
        })
}

/// Returns the IDs of the bootstrapped groups that are not assigned to this node.
fn other_groups(cluster: &Cluster, state: &MetaState) -> impl Iterator<Item = u64> {
    state
        .groups
        .iter()
        .filter(|(name, group)| group.founded && !belongs_here(cluster, name, group))
        .map(|(_, group)| group.id)
}

fn belongs_here(cluster: &Cluster, name: &GroupName, group: &GroupRecord) -> bool {
    *name == cluster.meta_name || group.role(cluster.me()).is_some()
}
