//! Makes the actual membership of one group match the group's record in the cluster state.

use std::sync::Arc;

use super::ChangeOptions;
use super::drive::Change;
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::replicas::Replicas;
use crate::data::config::STEP_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::meta::{GroupRole, NodeStanding};
use crate::requests::control::at_most;

/// Gives every member of the cluster the role in `group` that the meta state records for it, if
/// `is_chosen` accepts the node and that role. Promotions come first, so that the group never has
/// fewer voters than necessary.
pub(in crate::cluster) async fn match_record(
    cluster: &Cluster,
    replicas: &Arc<Replicas>,
    group: &GroupName,
    options: &ChangeOptions,
    is_chosen: impl Fn(u64, Option<GroupRole>) -> bool,
) -> Result<(), ClusterError> {
    let state = cluster.meta.state();
    let Some(record) = state.groups.get(group).filter(|record| record.founded) else {
        return Ok(());
    };
    let Ok(client) = cluster.directory.placed(group) else {
        return Ok(());
    };
    let deadline = at_most(options.deadline, STEP_TIMEOUT);
    let progress = client
        .progress(deadline)
        .await
        .map_err(|error| ClusterError::Groups {
            node: cluster.me(),
            total: 1,
            failed: [(group.clone(), error)].into(),
        })?;
    let actual_role = |node| {
        if progress.voters.contains(&node) {
            Some(GroupRole::Voter)
        } else if progress.learners.contains(&node) {
            Some(GroupRole::Learner)
        } else {
            None
        }
    };

    let others = state
        .nodes
        .keys()
        .filter(|node| !record.voters.contains(node));
    for &node in record.voters.iter().chain(others) {
        let role = record.role(node);
        let differs = match state.standing(node) {
            // Always have the leader confirm the role of a node that is part of a move, because
            // `progress` may have come from a former leader.
            Some(NodeStanding::Member) => {
                progress.joint || actual_role(node) != role || state.is_moving(group, node)
            }
            Some(NodeStanding::Removed) => actual_role(node).is_some(),
            // The operations that add and remove nodes take their own steps.
            _ => false,
        };
        // A departing or rebuilt node loses its vote before its record changes, so do not promote
        // it again.
        let is_losing_vote = role == Some(GroupRole::Voter) && state.is_losing_vote(group, node);
        if differs && !is_losing_vote && is_chosen(node, role) {
            let mut change = Change::new(cluster, replicas, node, options);
            change.settle(|name, _| name == group).await?;
        }
    }
    Ok(())
}
