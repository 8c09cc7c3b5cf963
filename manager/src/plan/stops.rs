//! Decides whether an operation would leave a group without a majority once the drained nodes stop.

use std::collections::BTreeSet;

use crate::GroupName;
use crate::data::meta::MetaState;
use crate::data::operations::Intent;
use crate::observation::peers::{GroupVerdict, Voter, VoterState};

/// A test of whether a group tolerates the loss of the selected nodes.
type Tolerates = fn(&GroupVerdict, &dyn Fn(u64) -> bool) -> bool;

/// The guarantees that a group must meet without its drained nodes, from the strongest to the
/// weakest. If a lost file or low disk space breaks one guarantee after the drain has begun, later
/// operations must still preserve the weaker ones.
const PROMISES: [Tolerates; 3] = [
    GroupVerdict::survives_restarts,
    GroupVerdict::survives,
    GroupVerdict::is_served_without,
];

/// Returns a drained node that a group would come to depend on, if its voters changed from those in
/// `before` to those in `after`.
pub(crate) fn newly_needed(
    before: &GroupVerdict,
    after: &GroupVerdict,
    is_drained: &dyn Fn(u64) -> bool,
) -> Option<u64> {
    let drained = after.voters.iter().find(|voter| is_drained(voter.node))?;
    let is_broken = |promise: Tolerates| promise(before, is_drained) && !promise(after, is_drained);
    if PROMISES.into_iter().any(is_broken) || is_broken(GroupVerdict::can_commit_without) {
        return Some(drained.node);
    }
    None
}

/// The nodes that may be stopped at any moment, and the running operations that may remove a voter.
#[derive(Clone)]
pub(crate) struct Stops<'a> {
    state: &'a MetaState,
    drained: BTreeSet<u64>,
    intents: Vec<&'a Intent>,
}

impl<'a> Stops<'a> {
    /// Collects the operations in progress. `drained` holds the nodes that are being drained and
    /// have not restarted yet.
    pub(crate) fn new(state: &'a MetaState, drained: BTreeSet<u64>) -> Self {
        Self {
            state,
            drained,
            intents: state
                .operations
                .running
                .iter()
                .map(|operation| &operation.intent)
                .collect(),
        }
    }

    /// Returns whether beginning `intent` would put the group `name` at risk.
    pub(crate) fn endangers(
        &self,
        intent: &Intent,
        name: &GroupName,
        verdict: &GroupVerdict,
    ) -> bool {
        let mut after: Stops<'_> = self.clone();
        after.intents.push(intent);
        if let Intent::Drain { node, .. } = *intent {
            after.drained.insert(node);
        }

        let has_something_to_lose = |promise| match *intent {
            Intent::Drain { node, .. } => {
                let own = verdict.voters.iter().find(|voter| voter.node == node);
                let has_replica = own.is_some() || self.state.role_in(name, node).is_some();
                let is_down = own.is_some_and(|voter| voter.state == VoterState::Down);
                has_replica && verdict.is_served() && !is_down
            }
            // Other operations are checked only if a voter is drained. Otherwise, the group's
            // leader itself keeps the voters that the group needs.
            _ => {
                self.keeps(promise, name, verdict)
                    && verdict
                        .voters
                        .iter()
                        .any(|voter| self.is_drained(voter.node))
            }
        };
        PROMISES
            .into_iter()
            .any(|promise| has_something_to_lose(promise) && !after.keeps(promise, name, verdict))
    }

    fn is_drained(&self, node: u64) -> bool {
        self.drained.contains(&node)
    }

    /// Returns whether the group meets `promise` without the drained nodes, both with its current
    /// voters and with those that it is about to have.
    fn keeps(&self, promise: Tolerates, name: &GroupName, verdict: &GroupVerdict) -> bool {
        let mut next = verdict.clone();
        for node in self.state.recorded_voters(name) {
            if self.is_drained(node) {
                next.voters.retain(|voter| voter.node != node);
                next.voters.push(Voter::new(node, VoterState::Down));
            }
        }
        next.voters.retain(|voter| !self.leaves(name, voter.node));

        let is_drained = |node| self.is_drained(node);
        promise(verdict, &is_drained) && promise(&next, &is_drained)
    }

    /// Returns whether `node` is about to lose its vote in `group` without a substitute. A
    /// substitute catches up before the exchange, so the group is not weakened.
    fn leaves(&self, group: &GroupName, node: u64) -> bool {
        let has_operation = self.intents.iter().any(|intent| match intent {
            Intent::Rebuild {
                group: rebuilt_group,
                node: rebuilt_node,
                ..
            } => rebuilt_group == group && *rebuilt_node == node,
            Intent::Remove { node: removed } => *removed == node && !self.has_substitutes(group),
            _ => false,
        });
        let has_move = self
            .state
            .replica_move(group)
            .is_some_and(|moving| moving.from == Some(node) && moving.to.is_none());
        has_operation || has_move
    }

    fn has_substitutes(&self, group: &GroupName) -> bool {
        let Some(factor) = self.state.replication_factor(group) else {
            return false;
        };
        let is_removed = |node| {
            self.intents
                .iter()
                .any(|intent| intent.removed() == Some(node))
        };
        let remaining = self
            .state
            .nodes
            .keys()
            .filter(|&&node| self.state.is_full_member(node) && !is_removed(node))
            .count();
        remaining >= factor
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::meta::GroupRole;
    use crate::observation::peers::{Disk, Table};
    use crate::plan::voters::factor_tests::cluster;

    fn group() -> GroupName {
        GroupName::parse("orders/0").unwrap()
    }

    fn drain(node: u64) -> Intent {
        Intent::Drain { node, boot: 1 }
    }

    fn rebuild(node: u64) -> Intent {
        Intent::Rebuild {
            group: group(),
            node,
            role: GroupRole::Voter,
            source: 1,
            is_trusted: false,
        }
    }

    /// Returns whether `intent` is refused for a group on the first three of `nodes` nodes.
    fn is_refused(nodes: u64, table: &Table, running: Option<Intent>, intent: &Intent) -> bool {
        let state = cluster(3, nodes, 1).state();
        let mut stops = Stops::new(&state, BTreeSet::new());
        stops.intents.extend(&running);
        if let Some(Intent::Drain { node, .. }) = running {
            stops.drained.insert(node);
        }
        stops.endangers(intent, &group(), &table.verdict(1, 1..=3))
    }

    #[test]
    fn drain_is_refused_if_another_voter_is_down_or_unreachable() {
        let refused = |table, node| is_refused(4, &table, None, &drain(node));
        assert!(!refused(Table::default(), 1));
        assert!(refused(Table::down(&[2]), 1));
        assert!(refused(Table::default().cut(1, 3), 2));
        // Stopping these nodes makes nothing worse.
        assert!(!refused(Table::down(&[2]), 2));
        assert!(!refused(Table::down(&[2]), 4));
        assert!(!refused(Table::down(&[2, 3]), 1));
    }

    #[test]
    fn drain_is_refused_if_it_would_make_the_group_refuse_new_data() {
        let low = |nodes| Table::default().with(nodes, |row| row.disk = Disk::Low);
        let refused = |table, node| is_refused(3, &table, None, &drain(node));
        assert!(refused(low(&[3]), 2));
        assert!(!refused(low(&[3]), 3));
        // The operator must be able to enlarge the disks one by one.
        for node in 1..=3 {
            assert!(!refused(low(&[2, 3]), node));
        }
        assert!(is_refused(3, &low(&[3]), Some(drain(2)), &rebuild(1)));
    }

    #[test]
    fn drain_relies_on_no_replica_that_may_not_restart() {
        let state = cluster(3, 3, 1).state();
        let mut verdict = Table::default().verdict(1, 1..=3);
        verdict.voters[2].may_not_restart = true;
        let stops = Stops::new(&state, BTreeSet::new());
        let refused = [1, 2, 3].map(|node| stops.endangers(&drain(node), &group(), &verdict));
        assert_eq!(refused, [true, true, false]);
    }

    #[test]
    fn drain_and_the_loss_of_another_vote_exclude_each_other_in_either_order() {
        let table = Table::default();
        for other in [drain(3), rebuild(3), Intent::Remove { node: 3 }] {
            assert!(
                is_refused(3, &table, Some(other.clone()), &drain(2)),
                "{other}"
            );
            assert!(is_refused(3, &table, Some(drain(2)), &other), "{other}");
            assert!(!is_refused(3, &table, Some(drain(3)), &other), "{other}");
        }
    }

    #[test]
    fn removal_with_a_substitute_does_not_hold_up_a_drain() {
        let removal = Some(Intent::Remove { node: 3 });
        assert!(!is_refused(4, &Table::default(), removal, &drain(2)));
    }
}
