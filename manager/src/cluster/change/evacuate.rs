//! Has the replicas of a node moved to other nodes before the node is removed. This concerns only
//! the groups that have a replication factor.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::drive::Change;
use crate::GroupName;
use crate::change::ChangeStep;
use crate::error::ClusterError;
use crate::many::{Scan, pause_after_scan};
use crate::meta::{GroupRole, MetaCommand, MetaRefusal, MetaState, NodeStanding};
use crate::replication::{MoveStage, ReplicationCommand};

impl Change<'_> {
    /// Records that the replicas of `node` should move to other nodes. Does nothing unless the
    /// cluster has a replication factor.
    pub(in crate::cluster) async fn record_evacuation(
        &self,
        node: u64,
    ) -> Result<(), ClusterError> {
        if self.cluster.meta.state().replication.is_none() {
            return Ok(());
        }
        let vacate = MetaCommand::Replication(ReplicationCommand::Vacate { node });
        self.record(ChangeStep::NotePlace, vacate).await
    }

    /// Waits until every group that would lack a replica without this node has another one, as far
    /// as the remaining nodes allow.
    pub(in crate::cluster) async fn evacuate(&self) -> Result<(), ClusterError> {
        let (cluster, node, deadline) = (self.cluster, self.node, self.options.deadline);
        let state = self.current_state().await?;
        // No group relies on a node that has not finished joining.
        if state.replication.is_none() || state.standing(node) != Some(NodeStanding::Member) {
            return Ok(());
        }
        match self.allowed(&MetaCommand::Leave { node }).await {
            // The last voter may leave if another node can take the group over.
            Err(ClusterError::Refused(MetaRefusal::LastVoter { group, .. }))
                if state.replication_factor(&group).is_some()
                    && !substitutes(&state, node).is_empty() => {}
            allowed => drop(allowed?),
        }
        self.record_evacuation(node).await?;
        let mut changes = cluster.meta.changes();
        loop {
            changes.mark_unchanged();
            let mut substitutes = substitutes(&cluster.meta.state(), node);
            // A group gains nothing from keeping a dead voter until another dead node returns.
            if !cluster.responds(node, deadline).await {
                let ask = async |it| cluster.responds(it, deadline).await.then_some(it);
                let responding = join_all(substitutes.iter().copied().map(ask)).await;
                substitutes = responding.into_iter().flatten().collect();
            }
            let state = cluster.meta.state();
            let remaining: Vec<_> = awaited(&state, node, &substitutes).collect();
            // At the deadline, no node has had time to respond.
            match (remaining.first(), Instant::now() < deadline) {
                (None, true) => return Ok(()),
                (_, true) => {}
                (first, false) => {
                    return Err(ClusterError::NotEvacuated {
                        node,
                        remaining: remaining.len(),
                        group: first.copied().cloned(),
                    });
                }
            }
            let groups = state.groups.len();
            drop(remaining);
            drop(state);
            pause_after_scan(Scan::Status, groups).await;
            drop(timeout_at(deadline.min(cluster.ask_deadline()), changes.changed()).await);
        }
    }
}

/// Returns the nodes that could take over replicas from `node`.
fn substitutes(state: &MetaState, node: u64) -> BTreeSet<u64> {
    let is_member = |&it: &u64| state.standing(it) == Some(NodeStanding::Member);
    let members = state.nodes.keys().copied().filter(is_member);
    let staying = members.filter(|&it| it != node && !state.is_vacating(it));
    staying.filter(|&it| state.is_recruitable(it)).collect()
}

/// Returns the groups that still need the vote of `node`, until one of `substitutes` has a replica.
fn awaited<'a>(
    state: &'a MetaState,
    node: u64,
    substitutes: &'a BTreeSet<u64>,
) -> impl Iterator<Item = &'a GroupName> {
    let groups = state.groups.iter().filter(move |&(name, group)| {
        let is_meta = state.meta.as_ref() == Some(name);
        let is_free = |&it: &u64| match group.role(it) {
            Some(role) => is_meta && role == GroupRole::Learner,
            None => true,
        };
        let moving = state.replica_move(name);
        let is_adding = moving.is_some_and(|it| it.stage == MoveStage::Adding);
        group.voters.contains(&node)
            && (is_adding || state.lacks_replicas(name) && substitutes.iter().any(is_free))
    });
    groups.map(|(name, _)| name)
}
