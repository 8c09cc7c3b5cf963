//! Reports the progress of cluster formation for each node and group, as seen by this node.

use std::collections::BTreeMap;
use std::fmt;

use tokio::time::{Instant, timeout_at};

use super::error::ClusterError;
use super::{Cluster, Phase};
use crate::GroupName;
use crate::lock::lock;
use crate::many::{Scan, pause_after_scan};
use crate::meta::{GroupRecord, MetaState, NodeStanding};

/// The formation progress of one node or group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FormationState {
    /// The node or group is ready.
    Done,
    /// The node or group is not ready yet, for the given reason.
    Pending(String),
    /// The node or group will not become ready without intervention, for the given reason.
    Failed(String),
}

impl fmt::Display for FormationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Pending(why) => write!(f, "pending: {why}"),
            Self::Failed(why) => write!(f, "failed: {why}"),
        }
    }
}

/// The progress of cluster formation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FormationReport {
    /// The cluster ID, once the cluster is bootstrapped.
    pub uid: Option<u128>,
    /// The state of every configured member, and of every cluster node that was not removed.
    pub nodes: BTreeMap<u64, FormationState>,
    /// The state of every group.
    pub groups: BTreeMap<GroupName, FormationState>,
}

impl FormationReport {
    /// Returns whether every node and every group is ready.
    pub fn is_done(&self) -> bool {
        let mut states = self.nodes.values().chain(self.groups.values());
        self.uid.is_some() && states.all(|state| *state == FormationState::Done)
    }

    /// Returns the nodes and groups that are not ready, each with the reason.
    pub(crate) fn pending(&self) -> BTreeMap<String, String> {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|(node, state)| (format!("node {node}"), state));
        let groups = self.groups.iter();
        let groups = groups.map(|(group, state)| (format!("group {group}"), state));
        let open = nodes
            .chain(groups)
            .filter(|(_, state)| **state != FormationState::Done);
        open.map(|(what, state)| (what, state.to_string()))
            .collect()
    }
}

/// Returns the reason why a local group is not ready, or `None` if it is ready.
///
/// A node learns the leader from the first heartbeat, but learns its own membership from the log,
/// which may arrive later.
const fn misses(leader: Option<u64>, member: bool) -> Option<&'static str> {
    match (leader, member) {
        (None, _) => Some("no leader is known"),
        (Some(_), false) => Some("its log has not reached this node yet"),
        (Some(_), true) => None,
    }
}

impl Cluster {
    /// Returns the progress of cluster formation.
    pub(crate) fn report(&self) -> FormationReport {
        let state = self.meta.state();
        let admitted = state.admitted().map(|entry| entry.record.node);
        let nodes = self.spec.configured().into_iter().chain(admitted);
        let groups = state.groups.iter();
        FormationReport {
            uid: (state.uid != 0).then_some(state.uid),
            nodes: nodes
                .map(|node| (node, self.node_state(&state, node)))
                .collect(),
            groups: groups
                .map(|(name, group)| (name.clone(), self.group_state(name, group)))
                .collect(),
        }
    }

    pub(crate) fn node_state(&self, state: &MetaState, node: u64) -> FormationState {
        match &*self.phase.borrow() {
            Phase::Failed(error) if node == self.me() => {
                return FormationState::Failed(error.to_string());
            }
            Phase::Asking(why) if state.uid == 0 => {
                let otherwise = match node == self.me() {
                    true => "it is querying its peers",
                    false => "it has responded",
                };
                let why = why.get(&node).cloned();
                return FormationState::Pending(why.unwrap_or_else(|| otherwise.to_owned()));
            }
            Phase::Asking(_) | Phase::Running | Phase::Failed(_) => {}
        }
        match state.standing(node) {
            // A configured member that has since been removed does not block formation.
            Some(NodeStanding::Member | NodeStanding::Removed) => FormationState::Done,
            Some(NodeStanding::Joining) => self.pending(format!("node {node}"), "it is joining"),
            Some(NodeStanding::Leaving) => FormationState::Pending("it is leaving".to_owned()),
            None => FormationState::Pending("it is not in the cluster".to_owned()),
        }
    }

    fn group_state(&self, name: &GroupName, group: &GroupRecord) -> FormationState {
        if !group.founded {
            let why = format!("node {} has not bootstrapped it yet", group.founder);
            return self.pending(name, &why);
        }
        if group.role(self.me()).is_none() {
            return FormationState::Done;
        }
        let is_behind = self.is_behind_in(group.id);
        if !is_behind && self.manager.table().is_resting(name) {
            return FormationState::Done;
        }
        let Ok(open) = self.manager.operations(name) else {
            return self.pending(name, "it is not open here yet");
        };
        if is_behind {
            return self.pending(name, "this node was restored and has not caught up yet");
        }
        let status = open.status();
        let mut members = status.voters.iter().chain(&status.learners);
        let member = members.any(|node| *node == self.me());
        misses(status.leader, member).map_or(FormationState::Done, |why| self.pending(name, why))
    }

    /// Returns a `Pending` state for the node or group `what`. The reason is the recorded problem,
    /// or the text `otherwise` if no problem is recorded.
    fn pending(&self, what: impl fmt::Display, otherwise: &str) -> FormationState {
        let known = lock(&self.problems).get(&what.to_string()).cloned();
        FormationState::Pending(known.unwrap_or_else(|| otherwise.to_owned()))
    }

    /// Waits until the cluster is formed.
    pub(crate) async fn formed(&self, deadline: Instant) -> Result<FormationReport, ClusterError> {
        let started = Instant::now();
        let mut changes = self.meta.changes();
        let formed = async {
            loop {
                changes.mark_unchanged();
                if let Phase::Failed(error) = &*self.phase.borrow() {
                    return Err(error.clone());
                }
                let report = self.report();
                if report.is_done() {
                    return Ok(report);
                }
                pause_after_scan(Scan::Status, report.groups.len()).await;
                tokio::select! {
                    _ = changes.changed() => {}
                    // Poll as well, because a leader can become known without a state change.
                    () = self.pause() => {}
                    () = self.stop.cancelled() => return Err(ClusterError::ShuttingDown),
                }
            }
        };
        let formed = timeout_at(deadline, formed).await;
        formed.unwrap_or_else(|_| Err(self.not_formed(started)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node can learn the leader from a heartbeat before it receives the membership in the log.
    #[test]
    fn group_is_ready_once_leader_and_membership_are_known() {
        assert_eq!(misses(None, true), Some("no leader is known"));
        assert_eq!(
            misses(Some(1), false),
            Some("its log has not reached this node yet")
        );
        assert_eq!(misses(Some(1), true), None);
    }
}
