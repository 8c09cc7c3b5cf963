//! Demotes a node to learner before the meta group records that the node leaves its groups. Not all
//! nodes vote in the meta group, so another node is first promoted there as a replacement.
//!
//! At startup, a node opens the groups that the meta group assigns to it. If the departure were
//! recorded first and the node then restarted, the node would not open groups that still count it
//! as a voter. A group that needs that vote for a quorum could then never remove the node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::drive::{Change, Target};
use crate::change::ChangeStep;
use crate::control::at_most;
use crate::error::ClusterError;
use crate::meta::{
    GroupRecord, GroupRole, GroupSelection, META_VOTERS_MAX, MetaCommand, MetaRefusal, MetaState,
};
use crate::zones::spread::is_spread;

/// How long to wait for a leaving node to bootstrap the groups that it is responsible for. The wait
/// is limited because the node may be dead.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(10);

/// Returns the learner that should replace `leaver` as a voter of the meta group.
///
/// This is the first eligible learner that is not among the unresponsive nodes in `silent`. Returns
/// `None` if there is no such learner, or if removing `leaver` does not free a voter slot.
fn next_voter(state: &MetaState, leaver: u64, silent: &BTreeSet<u64>) -> Option<u64> {
    let meta = state.groups.get(state.meta.as_ref()?)?;
    if !meta.voters.contains(&leaver) || meta.voters.len() > META_VOTERS_MAX {
        return None;
    }
    let registered = |node: u64| state.nodes.get(&node).is_some_and(|entry| entry.seated);
    // A node that is a learner in other groups and a voter in none was deliberately added without a
    // vote.
    let may_vote = |node: u64| {
        let mut groups = state.groups_of(node);
        state.groups_of(node).count() == 1 || groups.any(|(_, role)| role == GroupRole::Voter)
    };
    let mut learners = meta.learners.iter().copied();
    learners.find(|&node| registered(node) && !silent.contains(&node) && may_vote(node))
}

impl Change<'_> {
    /// Promotes learners of the meta group to fill its free voter slots, before one of its voters
    /// leaves the cluster.
    ///
    /// Each learner is first promoted in Raft, and only then is its new role recorded in the meta
    /// state. A call that resumes an interrupted call therefore picks the same learner, and never
    /// fills a slot twice.
    pub(in crate::cluster) async fn fill_meta_voters(&self) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        // Do not promote any node for a removal that would be refused.
        let leave = MetaCommand::Leave { node: self.node };
        let (state, meta) = (cluster.meta.state(), &cluster.meta_name);
        if is_spread(&state, meta) || state.replication_factor(meta).is_some() {
            // The substitute was chosen by its zone or by rebalancing instead.
            return Ok(());
        }
        let mut silent = BTreeSet::new();
        while let Some(node) = next_voter(&*self.allowed(&leave).await?, self.node, &silent) {
            if !self.try_promote(node).await {
                tracing::warn!(
                    target: "quicraft::cluster",
                    node = cluster.me(), peer = node,
                    "not promoting a node in the meta group: it is unresponsive or lagging"
                );
                silent.insert(node);
                continue;
            }
            let place = MetaCommand::Place {
                node,
                groups: GroupSelection::Some([cluster.meta_name.clone()].into()),
                role: Some(GroupRole::Voter),
            };
            let change = Change::new(cluster, self.replicas, node, self.options);
            change.record(ChangeStep::NotePlace, place).await?;
        }
        Ok(())
    }

    /// Returns the current cluster state, or an error if the meta group would refuse the command
    /// `leaving`. In a new cluster, this first waits for the leaving node to bootstrap its groups.
    pub(super) async fn allowed(
        &self,
        leaving: &MetaCommand,
    ) -> Result<Arc<MetaState>, ClusterError> {
        let (cluster, deadline) = (self.cluster, self.options.deadline);
        cluster.current_state(deadline).await?;
        let has_bootstrapped = |state: &MetaState| {
            let refused = state.check(leaving).err();
            !matches!(refused, Some(MetaRefusal::Unfounded { .. }))
        };
        // On timeout, the refusal below explains what is missing.
        drop(
            cluster
                .wait_until(at_most(deadline, BOOTSTRAP_WAIT), has_bootstrapped)
                .await,
        );
        let state = cluster.meta.state();
        state.check(leaving)?;
        Ok(state)
    }

    /// Tries to promote `node` from learner to voter in the meta group, and returns whether that
    /// succeeded.
    ///
    /// The node must respond and catch up quickly, which a healthy node can do because the log is
    /// short. A removal therefore does not wait for a node that is down or whose meta group has
    /// failed.
    async fn try_promote(&self, node: u64) -> bool {
        let (cluster, deadline) = (self.cluster, self.options.deadline);
        if !cluster.responds(node, deadline).await {
            return false;
        }
        let mut options = self.options.clone();
        options.deadline = at_most(deadline, cluster.config().step_timeout);
        let mut voting = Change::new(cluster, self.replicas, node, &options);
        let given = voting.drive(Target::Vote, |name, _| *name == cluster.meta_name);
        given.await.is_ok()
    }

    /// Demotes the node to learner in `groups`. Call this before proposing `leaving`, the command
    /// that removes the node's roles in those groups from the meta state.
    ///
    /// The order matters because a node that restarts opens the groups in which the meta state
    /// gives it a role. If the roles were removed first, the node would not open groups that still
    /// count it as a voter. A group that needs the node's vote could then never remove the node.
    ///
    /// The demotion leaves the roles in the meta state unchanged, also because a replacement node
    /// would inherit them.
    pub(in crate::cluster) async fn demote(
        &mut self,
        groups: &GroupSelection,
        leaving: &MetaCommand,
    ) -> Result<(), ClusterError> {
        // Do not remove any vote for a change that would be refused.
        self.allowed(leaving).await?;
        let node = self.node;
        let own = |name: &_, group: &GroupRecord| groups.has(name) && group.role(node).is_some();
        self.drive(Target::NoVote, own).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupName;
    use crate::meta::{Meta, MetaReply, NewGroup, NodeRecord};

    #[test]
    fn eligible_meta_learner_replaces_a_leaving_voter() {
        let name = |text| GroupName::parse(text).unwrap();
        let node = |id: u64| NodeRecord::new(id, [format!("10.0.0.{id}:4000")]);
        let meta = Meta::new();
        let apply = |command| assert_eq!(meta.apply(&command), MetaReply::Done);
        apply(MetaCommand::Found {
            uid: 7,
            founder: node(1),
            joining: (2..=7).map(node).collect(),
            meta: NewGroup::new(name("meta"), 1..=7),
            groups: vec![NewGroup::new(name("orders/0"), [1])],
        });
        let join = |id, groups, role| {
            let record = node(id);
            apply(MetaCommand::Join {
                record,
                groups,
                role,
            });
        };
        join(8, GroupSelection::All, GroupRole::Learner);
        for id in [9, 10, 11] {
            join(id, GroupSelection::All, GroupRole::Voter);
        }
        join(12, GroupSelection::Some(BTreeSet::new()), GroupRole::Voter);
        for node in [8, 10, 11, 12] {
            apply(MetaCommand::Seat { node });
        }
        let next = |leaver, silent: &[u64]| {
            let silent = silent.iter().copied().collect();
            next_voter(&meta.state(), leaver, &silent)
        };
        // Node 8 was added as a non-voter, and node 9 has never registered.
        assert_eq!(next(2, &[]), Some(10));
        assert_eq!(next(2, &[10]), Some(11));
        assert_eq!(next(2, &[10, 11]), Some(12));
        assert_eq!(next(2, &[10, 11, 12]), None);
        // Node 11 is not a voter, so it frees no slot.
        assert_eq!(next(11, &[]), None);
        apply(MetaCommand::Place {
            node: 10,
            groups: GroupSelection::Some([name("meta")].into()),
            role: Some(GroupRole::Voter),
        });
        assert_eq!(next(2, &[]), None);
        apply(MetaCommand::Leave { node: 2 });
        assert_eq!(next(3, &[]), Some(11));
    }
}
