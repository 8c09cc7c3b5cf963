//! Judges one group: which of its voters work, whether it is served, and which losses it survives.
//! This module does no I/O.
//!
//! The status, the drain, removals and the planners all use this verdict, so they cannot disagree.
//! Raft's own safety checks do not use the verdict, because observations may be wrong.

use serde::{Deserialize, Serialize};

use super::{Disk, Table, Trouble};

/// The ability of a voter's replica to take part in its group, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum VoterState {
    /// The replica is up to date, and could lead.
    Working,
    /// The replica serves, but the group cannot rely on it. For example, it is catching up.
    Behind,
    /// The replica stores entries but serves no request, because it is stuck or outvoted, or has
    /// been without a leader for longer than an election takes.
    Storing,
    /// The replica is empty, has failed or cannot store entries, or its node does not respond.
    Down,
}

/// One voter in a [`GroupVerdict`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Voter {
    /// The voter's node ID.
    pub node: u64,
    /// The state of the voter's replica.
    pub state: VoterState,
    /// The other voters to which this voter has no link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlinked: Vec<u64>,
    /// Whether the voter's disk is below its reserve. The group refuses new data while it cannot commit
    /// without such voters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_low_on_space: bool,
    /// Whether the voter's node has lost files without which the replica would not survive a restart. No
    /// drain relies on such a voter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_not_restart: bool,
}

impl Voter {
    /// Describes a voter that has enough disk space, and a link to every other voter.
    pub const fn new(node: u64, state: VoterState) -> Self {
        Self {
            node,
            state,
            unlinked: Vec::new(),
            is_low_on_space: false,
            may_not_restart: false,
        }
    }
}

/// The state of a group's voters, and the conclusions that follow from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupVerdict {
    /// The voters in the group's actual membership.
    pub voters: Vec<Voter>,
    /// The number of voters that the group should have.
    pub factor: usize,
}

impl Table {
    /// Returns the verdict on the group with the ID `group` and these `voters`. The desired number
    /// of voters is set to the number of `voters`.
    pub(crate) fn verdict(
        &self,
        group: u64,
        voters: impl IntoIterator<Item = u64>,
    ) -> GroupVerdict {
        let nodes: Vec<u64> = voters.into_iter().collect();
        let voters = nodes.iter().map(|&node| Voter {
            unlinked: nodes
                .iter()
                .copied()
                .filter(|&other| self.is_cut(node, other))
                .collect(),
            is_low_on_space: self.disk(node) == Disk::Low,
            ..Voter::new(node, self.voter_state(node, group))
        });
        GroupVerdict {
            voters: voters.collect(),
            factor: nodes.len(),
        }
    }

    fn voter_state(&self, node: u64, group: u64) -> VoterState {
        if !self.can_store(node, group) {
            return VoterState::Down;
        }
        match self.trouble(node, group) {
            None if !self.is_out(node) => VoterState::Working,
            None | Some(Trouble::Behind) => VoterState::Behind,
            Some(_) => VoterState::Storing,
        }
    }
}

impl GroupVerdict {
    /// Returns the voters that reach a majority. Only the voters that `counts` accepts take part.
    fn electable(&self, counts: impl Fn(&Voter) -> bool + Copy) -> impl Iterator<Item = &Voter> {
        self.voters
            .iter()
            .filter(move |voter| counts(voter) && self.reaches_majority(voter, counts))
    }

    /// Returns whether `leader` reaches a majority. Only the voters that `counts` accepts take part.
    fn reaches_majority(&self, leader: &Voter, counts: impl Fn(&Voter) -> bool) -> bool {
        let reached = self
            .voters
            .iter()
            .filter(|voter| counts(voter) && !leader.unlinked.contains(&voter.node))
            .count();
        reached * 2 > self.voters.len()
    }

    /// Returns whether the voters that `counts` accepts could elect one of them.
    fn can_elect(&self, counts: impl Fn(&Voter) -> bool + Copy) -> bool {
        self.electable(counts).next().is_some()
    }

    /// Returns whether the group could store new entries without the nodes that `is_lost` selects.
    pub fn can_commit_without(&self, is_lost: &dyn Fn(u64) -> bool) -> bool {
        self.can_elect(|voter| voter.state < VoterState::Down && !is_lost(voter.node))
    }

    /// Returns whether the group can store new entries, and so can change its members.
    pub fn can_commit(&self) -> bool {
        self.can_commit_without(&|_| false)
    }

    /// Returns the voters that could lead the group and respond to its requests.
    pub(crate) fn serving(&self) -> impl Iterator<Item = &Voter> {
        self.electable(|voter| voter.state < VoterState::Down)
            .filter(|voter| voter.state <= VoterState::Behind)
    }

    /// Returns whether the group responds to requests. That includes a group that is electing a
    /// leader.
    pub fn is_served(&self) -> bool {
        self.serving().next().is_some()
    }

    /// Returns whether the group has all the voters that it should have, and all of them work.
    pub fn is_complete(&self) -> bool {
        self.voters.len() >= self.factor && self.impaired().next().is_none()
    }

    /// Returns the voters that are not [working](VoterState::Working).
    pub fn impaired(&self) -> impl Iterator<Item = &Voter> {
        self.voters
            .iter()
            .filter(|voter| voter.state != VoterState::Working)
    }

    /// Returns whether the group is certain to be served without the nodes that `is_lost` selects.
    /// Only the voters that are [working](VoterState::Working) count.
    pub(crate) fn is_served_without(&self, is_lost: &dyn Fn(u64) -> bool) -> bool {
        self.can_elect(|voter| voter.state == VoterState::Working && !is_lost(voter.node))
    }

    /// Returns whether the group is certain to be served without the nodes that `is_lost` selects, and
    /// to go on accepting new data. Only the voters that are [working](VoterState::Working) count. One that
    /// is low on space counts only if the group refuses new data anyway.
    pub fn survives(&self, is_lost: &dyn Fn(u64) -> bool) -> bool {
        let is_dependable = self.dependable();
        self.can_elect(|voter| is_dependable(voter) && !is_lost(voter.node))
    }

    /// Works like [`survives`](Self::survives), but also counts the voters that may be unable to
    /// restart as lost.
    pub(crate) fn survives_restarts(&self, is_lost: &dyn Fn(u64) -> bool) -> bool {
        let is_fragile = |node| {
            self.voters
                .iter()
                .any(|voter| voter.node == node && voter.may_not_restart)
        };
        self.survives(&|node| is_lost(node) || is_fragile(node))
    }

    /// Returns a predicate that selects the voters that count towards a majority after another
    /// voter has failed.
    fn dependable(&self) -> impl Fn(&Voter) -> bool + Copy {
        let has_room = |voter: &Voter| voter.state < VoterState::Down && !voter.is_low_on_space;
        let is_any_low = self.voters.iter().any(|voter| voter.is_low_on_space);
        let refuses_data = is_any_low && !self.can_elect(has_room);

        // A lack of space does not matter in a group that refuses new data anyway.
        move |voter| voter.state == VoterState::Working && (refuses_data || !voter.is_low_on_space)
    }

    /// Returns the nodes that the group could not [survive](Self::survives) losing.
    pub fn indispensable(&self) -> impl Iterator<Item = u64> {
        self.voters
            .iter()
            .filter(|voter| voter.state < VoterState::Down)
            .map(|voter| voter.node)
            .filter(|&node| !self.survives(&|lost| lost == node))
    }

    /// Returns whether two of the voters that `counts` accepts cannot reach each other.
    fn has_broken_link(&self, counts: impl Fn(&Voter) -> bool) -> bool {
        for one in &self.voters {
            for other in &self.voters {
                if counts(one) && counts(other) && one.unlinked.contains(&other.node) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns the number of nodes that may fail, whichever they are. If some working voters cannot
    /// reach each other, the result is at most 1.
    pub fn spare(&self) -> usize {
        let is_dependable = self.dependable();
        if !self.has_broken_link(is_dependable) {
            let dependable = self.voters.iter().filter(|voter| is_dependable(voter));
            let majority = self.voters.len() / 2 + 1;
            return dependable.count().saturating_sub(majority);
        }
        if self.indispensable().next().is_some() {
            0
        } else {
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GROUP: u64 = 7;

    fn troubled(troubles: &[(u64, Trouble)]) -> GroupVerdict {
        let mut table = Table::default();
        for &(node, trouble) in troubles {
            table.add_trouble(node, GROUP, trouble);
        }
        table.verdict(GROUP, 1..=3)
    }

    fn indispensable(verdict: &GroupVerdict) -> Vec<u64> {
        verdict.indispensable().collect()
    }

    #[test]
    fn group_is_complete_only_with_as_many_working_voters_as_its_factor() {
        let mut verdict = troubled(&[]);
        assert!(verdict.is_complete() && verdict.spare() == 1);
        verdict.factor = 4;
        assert!(verdict.is_served() && !verdict.is_complete());
    }

    #[test]
    fn replica_with_any_trouble_makes_the_others_indispensable() {
        use Trouble::{Behind, Failed, Full, Outvoted, Stuck};
        for trouble in [Behind, Stuck, Outvoted, Full, Failed] {
            let verdict = troubled(&[(3, trouble)]);
            assert!(verdict.is_served() && !verdict.is_complete());
            assert_eq!(indispensable(&verdict), [1, 2], "{trouble:?}");
        }
    }

    #[test]
    fn voter_that_is_low_on_space_stands_in_for_no_other_while_the_group_accepts_data() {
        let with_low = |nodes| {
            let table = Table::default().with(nodes, |row| row.disk = Disk::Low);
            table.verdict(GROUP, 1..=3)
        };
        let one = with_low(&[3]);
        assert!(one.is_served() && one.is_complete());
        assert_eq!((indispensable(&one), one.spare()), (vec![1, 2], 0));
        let two = with_low(&[2, 3]);
        assert_eq!((indispensable(&two), two.spare()), (vec![], 1));
    }

    #[test]
    fn stuck_replicas_store_entries_but_cannot_serve() {
        assert!(troubled(&[(2, Trouble::Stuck), (3, Trouble::Failed)]).is_served());
        let stuck = troubled(&[1, 2, 3].map(|it| (it, Trouble::Stuck)));
        assert!(stuck.can_commit() && !stuck.is_served());
        assert!(!troubled(&[(2, Trouble::Failed), (3, Trouble::Failed)]).can_commit());
    }

    #[test]
    fn node_that_connects_the_others_is_indispensable() {
        let verdict = Table::default().cut(1, 3).verdict(GROUP, 1..=3);
        assert!(verdict.is_served());
        assert_eq!((indispensable(&verdict), verdict.spare()), (vec![2], 0));
        let isolated = Table::down(&[2]).cut(1, 3).verdict(GROUP, 1..=3);
        assert!(!isolated.can_commit());
    }

    proptest! {
        #[test]
        fn group_survives_the_loss_of_any_spare_nodes(
            count in 1..=7_u64,
            down in prop::collection::vec(1..=7_u64, 0..3),
            cuts in prop::collection::vec((1..=7_u64, 1..=7_u64), 0..4),
            low in prop::collection::vec(1..=7_u64, 0..3),
            lost in prop::collection::btree_set(1..=7_u64, 1..4),
        ) {
            let cuts = cuts.into_iter().filter(|it| it.0 != it.1);
            let table = cuts.fold(Table::down(&down), |table, (a, b)| table.cut(a, b));
            let table = table.with(&low, |row| row.disk = Disk::Low);
            let verdict = table.verdict(GROUP, 1..=count);
            if verdict.is_served() && lost.len() <= verdict.spare() {
                prop_assert!(verdict.survives(&|it| lost.contains(&it)));
            }
        }
    }
}
