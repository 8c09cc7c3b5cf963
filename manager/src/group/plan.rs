//! Plans the next step of a membership change from the leader's view of the group.
//!
//! This module does no I/O. It computes a step from the effective membership and each member's lag.
//! A step is applied only if the membership has not changed since the step was planned. Concurrent
//! changes to a group therefore never undo each other, and at worst have to retry.
//!
//! Before a leader reports that a change is done, it confirms its leadership with a read index,
//! because a partitioned leader may see an outdated membership.
//!
//! A voter is removed only if the remaining voters can continue without it. The joint configuration
//! needs a majority of the remaining voters. If too many of them could not store entries, neither
//! the change nor its rollback could ever commit.
//!
//! Every change passes through this module, regardless of its caller and of what that caller knew.
//! This module therefore also delays any step that would remove the most trustworthy replica, copy
//! a less trustworthy one, or make the group depend on a drained node.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::change::{GroupRefusal, GroupStep, JointChange};
use crate::data::meta::GroupRole;
use crate::observation::compare::Doubt;
use crate::observation::peers::{GroupVerdict, Voter, VoterState};
use crate::plan::leaders::{Candidate, successor};
use crate::plan::rank::Rank;
use crate::plan::stops::newly_needed;
use crate::requests::forward::MemberError;

/// The leader's view of its group.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The leader's own node ID.
    pub(crate) me: u64,
    /// The sets of voters. There is normally one set, but a joint configuration has several.
    pub(crate) configs: Vec<BTreeSet<u64>>,
    /// All members, both voters and learners.
    pub(crate) members: BTreeSet<u64>,
    /// Whether the membership is committed. An uncommitted membership may still be rolled back.
    pub(crate) committed: bool,
    /// The number of entries that each recently responsive member lacks.
    pub(crate) lag: BTreeMap<u64, u64>,
    /// The maximum lag, in entries, at which a node may become a voter or the leader.
    pub(crate) lag_max: u64,
    /// The rank of each member.
    pub(crate) ranks: BTreeMap<u64, Rank>,
}

/// The desired role of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Aim {
    pub(crate) node: u64,
    pub(crate) role: Option<GroupRole>,
    /// Whether the group's membership already stores the node's current record, such as its
    /// addresses.
    pub(crate) has_current_record: bool,
}

impl View {
    pub(super) fn votes(&self, node: u64) -> bool {
        self.configs.iter().any(|voters| voters.contains(&node))
    }

    pub(super) fn rank(&self, node: u64) -> Rank {
        self.ranks.get(&node).copied().unwrap_or_default()
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.configs.iter().flatten().copied().collect()
    }

    /// Returns the verdict on a group with these `voters`. A voter that has not caught up counts as
    /// down.
    fn verdict(&self, voters: &BTreeSet<u64>) -> GroupVerdict {
        let states = voters.iter().map(|&node| {
            if self.has_caught_up(node) {
                Voter::new(node, VoterState::Working)
            } else {
                Voter::new(node, VoterState::Down)
            }
        });
        GroupVerdict {
            voters: states.collect(),
            factor: voters.len(),
        }
    }

    /// Returns the number of entries that `node` lacks, or `None` if that is unknown.
    fn lag_of(&self, node: u64) -> Option<u64> {
        self.lag.get(&node).copied()
    }

    /// Returns whether `node` has caught up enough to vote or lead.
    fn has_caught_up(&self, node: u64) -> bool {
        self.lag_of(node).is_some_and(|lag| lag <= self.lag_max)
    }

    /// Returns the best voter other than the leader. Returns an error if there is no other voter, or
    /// if all of them are too far behind to lead.
    pub(crate) fn successor(&self) -> Result<u64, GroupRefusal> {
        match self.configs.last() {
            Some(voters) => self.successor_among(voters.iter()),
            None => Err(GroupRefusal::LastVoter { node: self.me }),
        }
    }

    fn successor_among<'a>(
        &self,
        voters: impl Iterator<Item = &'a u64> + Clone,
    ) -> Result<u64, GroupRefusal> {
        let others = voters.copied().filter(|&node| node != self.me);
        let candidates = others
            .clone()
            .filter(|&node| self.has_caught_up(node))
            .filter_map(|node| {
                Some(Candidate {
                    node,
                    rank: self.rank(node),
                    lag: self.lag_of(node)?,
                })
            });
        let salt = 0;
        let node = successor(candidates, salt)
            // Name a lagging voter in the error rather than an unresponsive one.
            .or_else(|| others.min_by_key(|&node| self.lag_of(node).unwrap_or(u64::MAX)))
            .ok_or(GroupRefusal::LastVoter { node: self.me })?;
        self.may_lead(node)?;
        Ok(node)
    }

    /// Checks that leadership may be transferred to `node`.
    pub(crate) fn may_lead(&self, node: u64) -> Result<(), GroupRefusal> {
        if !self.votes(node) {
            return Err(GroupRefusal::NotVoter { node });
        }
        if !self.has_caught_up(node) {
            return Err(GroupRefusal::Lagging {
                node,
                entries: self.lag_of(node),
            });
        }
        Ok(())
    }
}

/// Returns the step that has to come before any change, if there is one.
fn preparation(view: &View) -> Result<Option<GroupStep>, MemberError> {
    if !view.committed {
        return Err(not_now("its membership is not committed yet"));
    }
    if view.configs.len() > 1 {
        return Ok(Some(GroupStep::Settle));
    }
    // A removed leader is about to step down, and openraft asserts that it changes no membership.
    if !view.members.contains(&view.me) {
        return Err(not_now("its leader has been removed and is stepping down"));
    }
    // A leader loses its vote if it completes a joint configuration that drops it.
    if !view.votes(view.me) {
        return move_leader(view.successor()).map(Some);
    }
    Ok(None)
}

/// Returns the next step of a joint change. [`GroupStep::Promote`] stands for the change itself.
pub(crate) fn joint_step(view: &View, change: &JointChange) -> Result<GroupStep, MemberError> {
    let JointChange { from, to } = change;
    if let Some(step) = preparation(view)? {
        return Ok(step);
    }
    // Refuse instead of returning `NotNow`, which would make the caller repeat the same outdated
    // request until its deadline.
    if view.configs.first() != Some(from) {
        return Err(GroupRefusal::VotersChanged.into());
    }
    if let Some(node) = to.difference(from).find(|&&node| !view.has_caught_up(node)) {
        return Err(not_now(format!("node {node} has not caught up yet")));
    }
    let caught_up = to.iter().filter(|&&node| view.has_caught_up(node)).count();
    if caught_up * 2 <= to.len() {
        return Err(not_now(format!(
            "too many of the voters {to:?} are silent, unable to store entries or far behind"
        )));
    }
    check_remaining(view, to)?;

    if to.contains(&view.me) {
        Ok(GroupStep::Promote)
    } else {
        move_leader(view.successor_among(from.intersection(to)))
    }
}

/// Returns the next step that moves the group towards `aim`.
pub(crate) fn next_step(view: &View, aim: Aim) -> Result<GroupStep, MemberError> {
    if let Some(step) = preparation(view)? {
        return Ok(step);
    }

    let is_member = view.members.contains(&aim.node);
    let votes = view.votes(aim.node);
    let Some(role) = aim.role else {
        if !is_member {
            return Ok(GroupStep::Done);
        }
        if votes {
            return take_vote(view, aim.node, GroupStep::Remove);
        }
        check_learner(view, aim.node)?;
        return Ok(GroupStep::Remove);
    };

    if !is_member {
        check_source(view)?;
        return Ok(GroupStep::AddLearner);
    }
    if !aim.has_current_record {
        return Ok(GroupStep::SetNode);
    }
    match role {
        GroupRole::Voter if votes => Ok(GroupStep::Done),
        GroupRole::Voter if view.has_caught_up(aim.node) => Ok(GroupStep::Promote),
        GroupRole::Voter => Ok(GroupStep::AwaitLag {
            entries: view.lag_of(aim.node),
        }),
        GroupRole::Learner if votes => take_vote(view, aim.node, GroupStep::Demote),
        GroupRole::Learner => Ok(GroupStep::Done),
    }
}

/// Returns the next step towards demoting or removing the voter `node`. This is `step` itself, or a
/// leadership transfer if `node` is the leader.
///
/// Returns an error if too many of the remaining voters are unresponsive or lagging. Those voters
/// have to commit the change, so it would stall the group and could not be rolled back.
fn take_vote(view: &View, node: u64, step: GroupStep) -> Result<GroupStep, MemberError> {
    debug_assert!(view.votes(node), "the node has no vote to lose");
    let mut remaining = view.voters();
    remaining.remove(&node);
    if remaining.is_empty() {
        return Err(GroupRefusal::LastVoter { node }.into());
    }

    let absent: Vec<_> = remaining
        .iter()
        .filter(|&&voter| !view.has_caught_up(voter))
        .map(|voter| format!("node {voter}"))
        .collect();
    if absent.len() * 2 >= remaining.len() {
        return Err(not_now(format!(
            "it needs the vote of node {node} while other voters are silent, unable to store entries \
             or far behind ({}): repair these and let them catch up, or remove them first",
            absent.join(", ")
        )));
    }
    check_remaining(view, &remaining)?;

    if node != view.me {
        return Ok(step);
    }
    move_leader(view.successor())
}

/// Checks that the group may continue with the voters `remaining`.
fn check_remaining(view: &View, remaining: &BTreeSet<u64>) -> Result<(), MemberError> {
    let voters = view.voters();
    for &node in voters.difference(remaining) {
        let others = remaining.iter().map(|&voter| view.rank(voter));
        if let Some(doubt) = view.rank(node).outranks(others) {
            return Err(best_replica(node, doubt));
        }
    }

    let is_drained = |node| view.rank(node).is_drained;
    match newly_needed(
        &view.verdict(&voters),
        &view.verdict(remaining),
        &is_drained,
    ) {
        Some(node) => Err(not_now(format!(
            "it would then need node {node}, which is drained: restart that node first, or end its \
             drain with `quicraft cancel`"
        ))),
        None => Ok(()),
    }
}

/// Checks that the group may lose the learner `node`.
fn check_learner(view: &View, node: u64) -> Result<(), MemberError> {
    let voters = view.voters().into_iter().map(|voter| view.rank(voter));
    match view.rank(node).outranks(voters) {
        // Keep the learner only if it has caught up and the voters are worse than disputed. A
        // learner may be empty, or may be a copy of a disputed replica and not have been compared
        // yet.
        Some(doubt) if doubt > Doubt::Disputed && view.has_caught_up(node) => {
            Err(best_replica(node, doubt))
        }
        _ => Ok(()),
    }
}

/// Checks that a new member may be copied from this leader. A leader that fails this check resigns by
/// itself, as soon as the better voter can lead.
fn check_source(view: &View) -> Result<(), MemberError> {
    let own = view.rank(view.me);
    let better_voter = view
        .voters()
        .into_iter()
        .find(|&voter| view.rank(voter).outranks([own]).is_some());
    match better_voter {
        Some(node) => Err(not_now(format!(
            "its leader's replica {}, so a new replica waits until node {node} can lead",
            own.doubt
        ))),
        None => Ok(()),
    }
}

fn best_replica(node: u64, doubt: Doubt) -> MemberError {
    not_now(format!(
        "node {node} has its best replica, and the best of the others {doubt}: compare the replicas \
         and rebuild the wrong ones first (docs/replicas.md)"
    ))
}

fn move_leader(to: Result<u64, GroupRefusal>) -> Result<GroupStep, MemberError> {
    to.map(|to| GroupStep::MoveLeader { to })
        .map_err(|_| not_now("no other voter is caught up enough to lead"))
}

fn not_now(why: impl Into<String>) -> MemberError {
    MemberError::NotNow(why.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LAG_MAX: u64 = 1_000;

    fn view(voters: &[u64], learners: &[u64]) -> View {
        let voters: BTreeSet<_> = voters.iter().copied().collect();
        let members = voters.iter().chain(learners).copied();
        let members: BTreeSet<_> = members.collect();
        View {
            me: voters.first().copied().unwrap_or(1),
            lag: members.iter().map(|&node| (node, 0)).collect(),
            configs: vec![voters],
            members,
            committed: true,
            lag_max: LAG_MAX,
            ranks: BTreeMap::new(),
        }
    }

    fn aim(node: u64, role: impl Into<Option<GroupRole>>) -> Aim {
        let role = role.into();
        Aim {
            node,
            role,
            has_current_record: true,
        }
    }

    const VOTER: GroupRole = GroupRole::Voter;
    const LEARNER: GroupRole = GroupRole::Learner;

    #[test]
    fn each_situation_has_its_step() {
        let three = || view(&[1, 2, 3], &[4]);
        let next = |view: &View, aim| next_step(view, aim).unwrap();
        assert_eq!(next(&three(), aim(5, VOTER)), GroupStep::AddLearner);
        assert_eq!(next(&three(), aim(5, LEARNER)), GroupStep::AddLearner);
        assert_eq!(next(&three(), aim(5, None)), GroupStep::Done);
        assert_eq!(next(&three(), aim(4, VOTER)), GroupStep::Promote);
        assert_eq!(next(&three(), aim(4, LEARNER)), GroupStep::Done);
        assert_eq!(next(&three(), aim(4, None)), GroupStep::Remove);
        assert_eq!(next(&three(), aim(2, VOTER)), GroupStep::Done);
        assert_eq!(next(&three(), aim(2, LEARNER)), GroupStep::Demote);
        assert_eq!(next(&three(), aim(2, None)), GroupStep::Remove);
        let moved = |node| Aim {
            has_current_record: false,
            ..aim(node, VOTER)
        };
        assert_eq!(next(&three(), moved(2)), GroupStep::SetNode);
        assert_eq!(next(&three(), moved(4)), GroupStep::SetNode);
        assert_eq!(next(&three(), moved(5)), GroupStep::AddLearner);
    }

    #[test]
    fn joint_config_is_completed_only_once_committed() {
        let mut joint = view(&[1, 2, 3], &[]);
        joint.configs.push(BTreeSet::from([1, 2]));
        assert_eq!(next_step(&joint, aim(2, VOTER)), Ok(GroupStep::Settle));
        joint.committed = false;
        let held = next_step(&joint, aim(2, VOTER));
        assert!(matches!(held, Err(MemberError::NotNow(_))), "{held:?}");
    }

    #[test]
    fn learner_is_promoted_only_with_known_lag_within_limit() {
        let mut view = view(&[1, 2, 3], &[4]);
        let step = |view: &View| next_step(view, aim(4, VOTER)).unwrap();
        view.lag.insert(4, LAG_MAX);
        assert_eq!(step(&view), GroupStep::Promote);
        view.lag.insert(4, LAG_MAX + 1);
        let entries = Some(LAG_MAX + 1);
        assert_eq!(step(&view), GroupStep::AwaitLag { entries });
        view.lag.remove(&4);
        assert_eq!(step(&view), GroupStep::AwaitLag { entries: None });
    }

    #[test]
    fn leader_transfers_to_least_lagging_voter_before_losing_its_vote() {
        let mut view = view(&[1, 2, 3], &[4]);
        view.lag.insert(2, 7);
        view.lag.insert(3, 5);
        for role in [None, Some(LEARNER)] {
            let step = next_step(&view, aim(1, role));
            assert_eq!(step, Ok(GroupStep::MoveLeader { to: 3 }));
        }
        view.lag.remove(&3);
        view.lag.insert(2, LAG_MAX + 1);
        let held = next_step(&view, aim(1, None));
        assert!(matches!(held, Err(MemberError::NotNow(_))), "{held:?}");
    }

    #[test]
    fn leader_without_a_vote_transfers_before_any_change() {
        let mut view = view(&[1, 2, 3], &[4]);
        view.me = 4;
        view.lag.insert(1, 7);
        for aim in [aim(4, None), aim(4, VOTER), aim(5, VOTER), aim(3, None)] {
            assert_eq!(next_step(&view, aim), Ok(GroupStep::MoveLeader { to: 2 }));
        }
    }

    #[test]
    fn successor_is_the_fittest_voter_that_has_caught_up() {
        let mut view = view(&[1, 2, 3], &[]);
        let fitness = crate::observation::peers::Fitness::Lagging;
        view.ranks.insert(
            2,
            Rank {
                fitness,
                ..Rank::default()
            },
        );
        view.lag.insert(3, LAG_MAX);
        assert_eq!(view.successor(), Ok(3));
        view.lag.insert(3, LAG_MAX + 1);
        assert_eq!(view.successor(), Ok(2));
    }

    #[test]
    fn joint_change_needs_its_new_voters_and_a_leader_that_stays() {
        let step = |view: &View, from: [u64; 3], to: [u64; 3]| {
            let (from, to) = (from.into(), to.into());
            joint_step(view, &JointChange { from, to }).ok()
        };
        let (mut view, old) = (view(&[1, 2, 3], &[4]), [1, 2, 3]);
        assert_eq!(step(&view, old, [1, 2, 4]), Some(GroupStep::Promote));
        assert_eq!(
            step(&view, old, [2, 3, 4]),
            Some(GroupStep::MoveLeader { to: 2 })
        );
        assert_eq!(step(&view, old, [1, 2, 5]), None, "node 5 is no member");
        view.lag.remove(&3);
        assert_eq!(step(&view, old, [1, 2, 4]), Some(GroupStep::Promote));
        view.lag.remove(&4);
        assert_eq!(step(&view, old, [1, 2, 4]), None);
    }

    #[test]
    fn outdated_joint_change_is_returned_to_be_planned_again() {
        let (from, to) = ([1, 2, 5].into(), [1, 2, 4].into());
        let refused = joint_step(&view(&[1, 2, 3], &[4]), &JointChange { from, to });
        let Err(MemberError::Refused(refusal)) = refused else {
            panic!("{refused:?}");
        };
        assert_eq!(refusal, GroupRefusal::VotersChanged);
        assert!(refusal.is_retryable());
    }

    fn doubting(mut view: View, nodes: &[u64], doubt: Doubt) -> View {
        for &node in nodes {
            view.ranks.entry(node).or_default().doubt = doubt;
        }
        view
    }

    #[track_caller]
    fn assert_waits(step: Result<GroupStep, MemberError>, reason: &str) {
        let is_expected = matches!(&step, Err(MemberError::NotNow(why)) if why.contains(reason));
        assert!(is_expected, "{step:?}");
    }

    #[test]
    fn last_replica_without_evidence_against_it_keeps_its_vote() {
        let exchange = JointChange {
            from: [1, 2, 3].into(),
            to: [1, 2, 4].into(),
        };
        for doubt in [Doubt::Disputed, Doubt::Damaged, Doubt::Outvoted] {
            let view = doubting(view(&[1, 2, 3], &[4]), &[1, 2], doubt);
            assert_waits(next_step(&view, aim(3, None)), "node 3 has its best");
            assert_waits(next_step(&view, aim(3, LEARNER)), "node 3 has its best");
            assert_eq!(next_step(&view, aim(2, None)), Ok(GroupStep::Remove));
            assert_eq!(joint_step(&view, &exchange), Ok(GroupStep::Promote));
            let mut view = doubting(view, &[4], doubt);
            assert_waits(joint_step(&view, &exchange), "node 3 has its best");
            view.ranks.entry(3).or_default().is_down = true;
            assert_eq!(next_step(&view, aim(3, None)), Ok(GroupStep::Remove));
        }
    }

    #[test]
    fn learner_that_has_caught_up_stays_while_all_voters_are_damaged() {
        let disputed = doubting(view(&[1, 2], &[3]), &[1, 2], Doubt::Disputed);
        assert_eq!(next_step(&disputed, aim(3, None)), Ok(GroupStep::Remove));
        let mut damaged = doubting(disputed, &[1, 2], Doubt::Damaged);
        assert_waits(next_step(&damaged, aim(3, None)), "node 3 has its best");
        damaged.lag.remove(&3);
        assert_eq!(next_step(&damaged, aim(3, None)), Ok(GroupStep::Remove));
    }

    #[test]
    fn doubtful_leader_adds_a_member_only_if_no_voter_is_better() {
        let view = doubting(view(&[1, 2], &[]), &[1], Doubt::Damaged);
        assert_waits(next_step(&view, aim(3, VOTER)), "until node 2 can lead");
        let view = doubting(view, &[2], Doubt::Damaged);
        assert_eq!(next_step(&view, aim(3, VOTER)), Ok(GroupStep::AddLearner));
    }

    #[test]
    fn no_step_makes_the_group_depend_on_a_drained_node() {
        let mut view = view(&[1, 2, 3], &[4]);
        view.ranks.entry(3).or_default().is_drained = true;
        assert_waits(
            next_step(&view, aim(2, LEARNER)),
            "node 3, which is drained",
        );
        assert_eq!(next_step(&view, aim(3, LEARNER)), Ok(GroupStep::Demote));
        let exchange = JointChange {
            from: [1, 2, 3].into(),
            to: [1, 3, 4].into(),
        };
        assert_eq!(joint_step(&view, &exchange), Ok(GroupStep::Promote));
        view.ranks.entry(4).or_default().is_drained = true;
        assert_waits(joint_step(&view, &exchange), "which is drained");
    }

    #[test]
    fn removed_leader_changes_nothing() {
        let mut view = view(&[1, 2, 3], &[]);
        view.me = 4;
        let held = next_step(&view, aim(4, VOTER));
        assert!(matches!(held, Err(MemberError::NotNow(_))), "{held:?}");
    }

    #[test]
    fn last_voter_cannot_be_removed_or_demoted() {
        for role in [None, Some(LEARNER)] {
            let held = next_step(&view(&[1], &[2]), aim(1, role));
            let refused = MemberError::Refused(GroupRefusal::LastVoter { node: 1 });
            assert_eq!(held, Err(refused));
        }
    }

    #[test]
    fn only_a_caught_up_voter_may_lead() {
        let mut view = view(&[1, 2, 3], &[4]);
        assert_eq!(view.may_lead(2), Ok(()));
        assert_eq!(view.may_lead(4), Err(GroupRefusal::NotVoter { node: 4 }));
        view.lag.insert(2, LAG_MAX + 1);
        let entries = Some(LAG_MAX + 1);
        let lagging = GroupRefusal::Lagging { node: 2, entries };
        assert_eq!(view.may_lead(2), Err(lagging));
        view.lag.remove(&2);
        let (node, entries) = (2, None);
        assert_eq!(
            view.may_lead(2),
            Err(GroupRefusal::Lagging { node, entries })
        );
    }

    /// When one of three voters is unresponsive or far behind, that voter can be removed. The other
    /// two voters, including the leader, cannot be removed, because the quorum needs them.
    #[test]
    fn voter_needed_for_quorum_is_not_removed() {
        let mut view = view(&[1, 2, 3], &[]);
        for lag in [None, Some(LAG_MAX + 1)] {
            view.lag.remove(&3);
            view.lag.extend(lag.map(|lag| (3, lag)));
            for (node, role) in [(1, None), (1, Some(LEARNER)), (2, None), (2, Some(LEARNER))] {
                let held = next_step(&view, aim(node, role));
                let Err(MemberError::NotNow(why)) = &held else {
                    panic!("{node} as {role:?}: {held:?}");
                };
                assert!(why.contains("behind (node 3)"), "{why}");
            }
            assert_eq!(next_step(&view, aim(3, None)), Ok(GroupStep::Remove));
            assert_eq!(next_step(&view, aim(3, LEARNER)), Ok(GroupStep::Demote));
        }
    }

    /// A model of a group that applies membership changes the way openraft does.
    #[derive(Clone, Debug)]
    struct Model {
        view: View,
        version: u64,
    }

    impl Model {
        /// Applies `step` if the membership is still at `version`. A change of voters takes two log
        /// entries. If `stops` is `true`, only the first entry is applied, which leaves a joint
        /// configuration.
        fn take(&mut self, version: u64, step: GroupStep, node: u64, stops: bool) {
            if version != self.version {
                return;
            }
            let Some(voters) = self.view.configs.last().cloned() else {
                return;
            };
            let without = || voters.iter().copied().filter(|&n| n != node).collect();
            match step {
                GroupStep::Done | GroupStep::AwaitLag { .. } | GroupStep::SetNode => return,
                GroupStep::MoveLeader { to } => {
                    self.view.me = to;
                    return;
                }
                GroupStep::AddLearner => drop(self.view.members.insert(node)),
                GroupStep::Settle => self.view.configs = vec![voters],
                GroupStep::Promote => {
                    let mut with = voters.clone();
                    with.insert(node);
                    self.reconfigure(voters, with, stops);
                }
                GroupStep::Demote => self.reconfigure(voters.clone(), without(), stops),
                GroupStep::Remove if voters.contains(&node) => {
                    self.reconfigure(voters.clone(), without(), stops);
                    if !stops {
                        self.view.members.remove(&node);
                    }
                }
                GroupStep::Remove => drop(self.view.members.remove(&node)),
            }
            self.view.lag = self.view.members.iter().map(|&node| (node, 0)).collect();
            self.version += 1;
        }

        fn reconfigure(&mut self, from: BTreeSet<u64>, to: BTreeSet<u64>, stops: bool) {
            self.view.configs = if stops { vec![from, to] } else { vec![to] };
        }

        fn is(&self, aim: Aim) -> bool {
            let here = self.view.members.contains(&aim.node);
            let votes = self.view.votes(aim.node);
            match aim.role {
                None => !here,
                Some(GroupRole::Learner) => here && !votes,
                Some(GroupRole::Voter) => votes,
            }
        }
    }

    /// One event in the model: a caller plans or applies a step, or a leader is elected.
    #[derive(Clone, Debug)]
    enum Move {
        Plan(usize),
        Take { who: usize, stops: bool },
        Elect(prop::sample::Index),
    }

    fn moves() -> impl Strategy<Value = Vec<Move>> {
        let one = prop_oneof![
            (0..3_usize).prop_map(Move::Plan),
            (0..3_usize, any::<bool>()).prop_map(|(who, stops)| Move::Take { who, stops }),
            any::<prop::sample::Index>().prop_map(Move::Elect),
        ];
        prop::collection::vec(one, 0..60)
    }

    fn role() -> impl Strategy<Value = Option<GroupRole>> {
        prop_oneof![Just(None), Just(Some(VOTER)), Just(Some(LEARNER))]
    }

    proptest! {
        /// Checks every goal while a minority of the voters is unresponsive. Each voter set must
        /// keep a responsive majority, even in the middle of a step, and an unresponsive voter can
        /// always be removed.
        #[test]
        fn no_step_depends_on_an_unresponsive_voter(
            voters in prop::collection::btree_set(1..8_u64, 1..8),
            silent in 0..4_usize,
            node in 1..10_u64,
            role in role(),
        ) {
            let voters: Vec<_> = voters.into_iter().collect();
            let silent = silent.min((voters.len() - 1) / 2);
            let silent: BTreeSet<_> = voters.iter().rev().take(silent).copied().collect();
            let mut model = Model { view: view(&voters, &[8]), version: 0 };
            model.view.lag.retain(|node, _| !silent.contains(node));
            let step = next_step(&model.view, aim(node, role));
            if role.is_none() && silent.contains(&node) {
                prop_assert_eq!(&step, &Ok(GroupStep::Remove));
            }
            if let Ok(step) = step {
                model.take(0, step, node, true);
            }
            for voters in &model.view.configs {
                let missing = voters.intersection(&silent).count();
                prop_assert!(missing * 2 < voters.len(), "{step:?}: {silent:?} of {voters:?}");
            }
        }

        /// Three callers concurrently change different nodes of a group with five voters, while
        /// leaders change and steps stop halfway. Unaffected voters keep their vote throughout,
        /// there is always a voter, and each caller reaches its goal once the interference ends.
        #[test]
        fn concurrent_changes_all_reach_their_goals(
            roles in (role(), role(), role()),
            moves in moves(),
        ) {
            let mut model = Model { view: view(&[1, 2, 3, 4, 5], &[6]), version: 0 };
            let aims = [aim(1, roles.0), aim(6, roles.1), aim(7, roles.2)];
            let mut plans = [None; 3];
            for step in moves {
                match step {
                    Move::Plan(who) => {
                        let step = next_step(&model.view, aims[who]).ok();
                        plans[who] = step.map(|step| (model.view.me, model.version, step));
                    }
                    Move::Take { who, stops } => {
                        // Only the node that planned a step applies it, and only while it leads.
                        if let Some((leader, version, step)) = plans[who].take()
                            && leader == model.view.me
                        {
                            model.take(version, step, aims[who].node, stops);
                        }
                    }
                    Move::Elect(who) => {
                        let voters: Vec<_> = model.view.configs.iter().flatten().copied().collect();
                        model.view.me = *who.get(&voters);
                    }
                }
                for voters in &model.view.configs {
                    prop_assert!(voters.is_superset(&BTreeSet::from([2, 3, 4, 5])), "{voters:?}");
                }
                let known = model.view.configs.iter().flatten();
                prop_assert!(known.copied().all(|node| model.view.members.contains(&node)));
            }
            for aim in aims {
                let mut steps = 0;
                while next_step(&model.view, aim) != Ok(GroupStep::Done) {
                    let step = next_step(&model.view, aim);
                    let step = step.map_err(|held| TestCaseError::fail(format!("{held:?}")))?;
                    model.take(model.version, step, aim.node, false);
                    steps += 1;
                    // At most: finish a joint config, transfer leadership, add a learner, promote
                    // it.
                    prop_assert!(steps <= 4, "{step:?}");
                }
            }
            for aim in aims {
                prop_assert!(model.is(aim), "{aim:?}");
            }
        }
    }
}
