//! Tracks how far this node has come in joining the cluster, and reports the progress of formation
//! for each node and group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use quicraft_transport::internal::lock;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::GroupName;
use crate::data::error::{ClusterError, FactoryError};
use crate::data::meta::{GroupRecord, Meta, MetaState, NodeStanding};
use crate::group::{Restore, RestorePhase};
use crate::node::local_groups::LocalGroups;
use crate::node::watch::{FormationReport, FormationState};
use crate::requests::forward::{AWAITS_MEMBERS, Access};

/// The number of groups with which a set of named shards is declared. No other family has it.
pub(crate) const NAMED_COUNT: u32 = 0;

/// Returns the reason why a local group is not ready, or `None` if it is ready.
///
/// A node learns the leader from the first heartbeat, but learns its own membership from the log,
/// which may arrive later.
const fn why_not_ready(leader: Option<u64>, member: bool) -> Option<&'static str> {
    match (leader, member) {
        (None, _) => Some("no leader is known"),
        (Some(_), false) => Some("its log has not reached this node yet"),
        (Some(_), true) => None,
    }
}

/// This node's progress in joining the cluster.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// The node is still asking its peers whether a cluster exists and knows this node. The map
    /// gives the reason for waiting on each peer.
    Asking(BTreeMap<u64, String>),
    /// The local meta group is running.
    Running,
    /// The node must not take part in the cluster.
    Failed(ClusterError),
}

impl Phase {
    /// Changes to the `next` phase unless that would undo a failure, and returns whether it has. One
    /// task may find that the node was removed while another is still joining the cluster.
    pub(crate) fn advance(&mut self, next: Self) -> bool {
        let undoes_failure = matches!(self, Self::Failed(_)) && !matches!(next, Self::Failed(_));
        if !undoes_failure {
            *self = next;
        }
        !undoes_failure
    }
}

/// The subject of a problem that [`Progress`] records.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// A node that is being added to the cluster.
    Node(u64),
    Group(GroupName),
    /// The storing of the cluster ID. The problem is recorded only so that it is logged once.
    ClusterId,
    /// A node's entry in the roster. The problem is recorded only so that it is logged once.
    RosterEntry(u64),
}

/// The application's view of the cluster's groups. The methods are those of its
/// [`GroupFactory`](crate::GroupFactory).
pub(crate) trait Declared: Send + Sync {
    fn runs(&self, name: &GroupName) -> bool;
    fn families(&self) -> Option<BTreeMap<String, u32>>;
    fn check(&self, state: &MetaState) -> Result<(), FactoryError>;
}

/// The state of this node in its cluster. The cluster's tasks update it, and the formation and
/// health reports read it.
pub(crate) struct Progress {
    local: Arc<LocalGroups>,
    pub(crate) meta: Meta,
    declared: Arc<dyn Declared>,
    me: u64,
    /// The members in this node's settings.
    pub(crate) configured: BTreeSet<u64>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) restore: Arc<Restore>,
    /// The problem that currently blocks each subject, as it is shown to an operator.
    problems: Mutex<BTreeMap<Subject, String>>,
}

impl Progress {
    pub(crate) fn new(
        local: Arc<LocalGroups>,
        configured: BTreeSet<u64>,
        meta: Meta,
        declared: Arc<dyn Declared>,
        restore: Restore,
    ) -> Self {
        Self {
            me: local.me(),
            local,
            declared,
            meta,
            configured,
            phase: watch::Sender::new(Phase::Asking(BTreeMap::new())),
            restore: Arc::new(restore),
            problems: Mutex::default(),
        }
    }

    /// Returns the peers that keep this node from joining a cluster, each with the reason.
    pub(crate) fn awaited_peers(&self) -> BTreeMap<u64, String> {
        match &*self.phase.borrow() {
            Phase::Asking(peers) => peers.clone(),
            Phase::Running | Phase::Failed(_) => BTreeMap::new(),
        }
    }

    /// Returns whether the application no longer runs the group `name` of the cluster `state`.
    pub(crate) fn is_unused(&self, state: &MetaState, name: &GroupName) -> bool {
        !state.is_meta_group(name) && !self.declared.runs(name)
    }

    /// Returns the number of groups in each family that the application declares, if it declares them.
    pub(crate) fn families(&self) -> Option<BTreeMap<String, u32>> {
        self.declared.families()
    }

    /// Returns whether the application declares the family of `group` as a set of named shards.
    pub(crate) fn is_named(&self, group: &GroupName) -> bool {
        self.families()
            .is_some_and(|families| families.get(group.family()) == Some(&NAMED_COUNT))
    }

    /// Checks that the application can serve the cluster's groups.
    pub(crate) fn check_groups(&self) -> Result<(), FactoryError> {
        self.declared.check(&self.meta.state())
    }

    /// Returns whether this node takes part in the cluster.
    pub(crate) fn is_running(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Running)
    }

    /// Returns whether this node has learned that it was removed.
    pub(crate) fn is_removed(&self) -> bool {
        matches!(
            *self.phase.borrow(),
            Phase::Failed(ClusterError::Gone { .. })
        )
    }

    /// Returns whether this node has learned that it lost its disk.
    pub(crate) fn has_lost_its_disk(&self) -> bool {
        matches!(
            *self.phase.borrow(),
            Phase::Failed(ClusterError::LostIdentity { .. })
        )
    }

    /// Returns whether this node was restored from an older copy of its data, and waits for a leader
    /// to catch up with in at least one group.
    pub(crate) fn is_behind(&self) -> bool {
        self.restore.phase() == RestorePhase::Behind
    }

    /// Records the problem that blocks `subject`, or clears the problem if `why` is `None`.
    /// Returns whether a problem was already recorded.
    pub(crate) fn set_problem(&self, subject: Subject, why: Option<String>) -> bool {
        let mut problems = lock(&self.problems);
        let before = match why {
            Some(why) => problems.insert(subject, why),
            None => problems.remove(&subject),
        };
        before.is_some()
    }

    /// Returns the problem that is recorded for `subject`.
    pub(crate) fn problem(&self, subject: &Subject) -> Option<String> {
        lock(&self.problems).get(subject).cloned()
    }

    /// Returns the error for a wait that began at `started` and has timed out.
    pub(crate) fn not_formed(&self, started: Instant) -> ClusterError {
        ClusterError::NotFormed {
            waited: started.elapsed(),
            pending: self.awaited().pending(),
        }
    }

    /// Returns the part of the [report](Self::report) for which a starting node waits. Of the other nodes,
    /// those are only the initial members. An addition or a removal may wait for an operator.
    pub(crate) fn awaited(&self) -> FormationReport {
        let state = self.meta.state();
        let is_initial = |node: u64| {
            let is_joining = state.standing(node) == Some(NodeStanding::Joining);
            self.configured.contains(&node)
                && (state.uid == 0 || (is_joining && !state.operations.adds(node)))
        };
        let mut report = self.report();
        report.nodes.retain(|&node, formation| {
            node == self.me || is_initial(node) || *formation == FormationState::Done
        });
        report
    }

    /// Returns the progress of cluster formation.
    pub(crate) fn report(&self) -> FormationReport {
        let state = self.meta.state();
        let admitted = state.admitted().map(|entry| entry.record.node);
        let nodes = self.configured.iter().copied().chain(admitted);
        let groups = self.group_states(&state);
        FormationReport {
            uid: (state.uid != 0).then_some(state.uid),
            nodes: nodes
                .map(|node| (node, self.node_state(&state, node)))
                .collect(),
            groups: groups.map(|(name, state)| (name.clone(), state)).collect(),
        }
    }

    pub(crate) fn node_state(&self, state: &MetaState, node: u64) -> FormationState {
        match &*self.phase.borrow() {
            Phase::Failed(error) if node == self.me => {
                return FormationState::Failed(error.to_string());
            }
            Phase::Asking(reasons) if state.uid == 0 => {
                let reason = match reasons.get(&node) {
                    Some(reason) => reason.as_str(),
                    None if node == self.me => "it is querying its peers",
                    None => "it has responded",
                };
                return FormationState::Pending(reason.to_owned());
            }
            Phase::Asking(_) | Phase::Running | Phase::Failed(_) => {}
        }
        if node == self.me && self.local.concerns.withholds(Access::Writes) {
            return FormationState::Pending(AWAITS_MEMBERS.to_owned());
        }
        match state.standing(node) {
            // A configured member that has since been removed does not block formation.
            Some(NodeStanding::Member | NodeStanding::Removed) => FormationState::Done,
            Some(NodeStanding::Joining) => self.pending(&Subject::Node(node), "it is joining"),
            Some(NodeStanding::Leaving) => FormationState::Pending("it is leaving".to_owned()),
            None => FormationState::Pending("it is not in the cluster".to_owned()),
        }
    }

    /// Returns the state of each group in `state`, in the order of their names.
    pub(crate) fn group_states<'a>(
        &'a self,
        state: &'a MetaState,
    ) -> impl Iterator<Item = (&'a GroupName, FormationState)> {
        state.groups.iter().map(|(name, group)| {
            if self.is_unused(state, name) || state.is_arriving(name, self.me) {
                (name, FormationState::Done)
            } else {
                (name, self.group_state(name, group))
            }
        })
    }

    fn group_state(&self, name: &GroupName, group: &GroupRecord) -> FormationState {
        let pending = |otherwise: &str| self.pending(&Subject::Group(name.clone()), otherwise);
        if !group.founded {
            let why = format!("node {} has not bootstrapped it yet", group.founder);
            return pending(&why);
        }
        if group.role(self.me).is_none() {
            return FormationState::Done;
        }
        let is_behind = !self.restore.has_caught_up(group.id);
        if !is_behind && self.local.table.is_resting(name) {
            return FormationState::Done;
        }
        let Ok(open) = self.local.operations(name) else {
            return pending("it is not open here yet");
        };
        if is_behind {
            return pending("this node was restored and has not caught up yet");
        }
        let status = open.status();
        let is_member = status.voters.contains(&self.me) || status.learners.contains(&self.me);
        match why_not_ready(status.leader, is_member) {
            Some(reason) => pending(reason),
            None => FormationState::Done,
        }
    }

    /// Returns a `Pending` state for `subject`. The reason is the recorded problem,
    /// or the text `otherwise` if no problem is recorded.
    fn pending(&self, subject: &Subject, otherwise: &str) -> FormationState {
        let known = self.problem(subject);
        FormationState::Pending(known.unwrap_or_else(|| otherwise.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_the_join_does_not_undo_a_failure() {
        let mut phase = Phase::Asking(BTreeMap::new());
        assert!(phase.advance(Phase::Failed(ClusterError::ShuttingDown)));
        for late in [Phase::Asking(BTreeMap::new()), Phase::Running] {
            assert!(!phase.advance(late));
            assert!(matches!(phase, Phase::Failed(_)), "{phase:?}");
        }
    }

    /// A node can learn the leader from a heartbeat before it receives the membership in the log.
    #[test]
    fn group_is_ready_once_leader_and_membership_are_known() {
        assert_eq!(why_not_ready(None, true), Some("no leader is known"));
        assert_eq!(
            why_not_ready(Some(1), false),
            Some("its log has not reached this node yet")
        );
        assert_eq!(why_not_ready(Some(1), true), None);
    }
}
