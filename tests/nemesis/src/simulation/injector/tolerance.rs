//! Checks that no change of voters passes through a membership that tolerates fewer failures than
//! the memberships before and after it.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, MetaState};

use super::Injector;
use super::outage::newest_replicas;

type Voters = BTreeSet<u64>;

/// The voters that each group has had.
#[derive(Debug, Default)]
pub(super) struct Tolerance {
    groups: BTreeMap<u64, History>,
    /// The nodes whose role in a group the operator has set directly.
    placed: BTreeSet<(GroupName, u64)>,
}

#[derive(Debug, Default)]
struct History {
    applied_index: Option<u64>,
    /// The replication factor, and whether voters are spread across zones. Each decides how many
    /// voters the group should have.
    settings: (Option<usize>, bool),
    /// The latest memberships under those settings with their log indexes, oldest first. A joint
    /// membership needs only the majorities of its neighbours, so it is left out.
    voters: Vec<(Option<u64>, Voters)>,
}

impl Tolerance {
    /// Records that the operator has asked for a change to the role of `node` in `group`.
    pub(super) fn allow(&mut self, group: &GroupName, node: u64) {
        self.placed.insert((group.clone(), node));
    }

    /// Forgets the memberships of a cluster that was lost.
    pub(super) fn start_over(&mut self) {
        self.groups.clear();
    }
}

/// Returns whether a group that passes through these memberships ends up with as many voters as it
/// began with, but tolerates fewer failures of nodes or zones in between.
fn is_dip<Z: Eq>(memberships: [&Voters; 3], zone_of: impl Fn(u64) -> Z) -> bool {
    let [before, between, after] = memberships;
    let survives_any_zone = |voters: &Voters| {
        let size = |node| {
            voters
                .iter()
                .filter(|&&it| zone_of(it) == zone_of(node))
                .count()
        };
        voters.iter().all(|&node| size(node) * 2 < voters.len())
    };
    let spare = |voters: &Voters| voters.len().saturating_sub(1) / 2;
    before.len() == after.len()
        && before.len() != between.len()
        && (spare(between) < spare(before)
            || memberships.map(survives_any_zone) == [true, false, true])
}

/// Returns the zone of `node` if the voters are spread across zones.
fn spread_zone(state: &MetaState, node: u64) -> Option<&Zone> {
    let spreads = state.zones.as_ref().is_some_and(|it| it.policy.spread);
    state.zone(node).filter(|_| spreads)
}

impl Injector {
    /// Records the voters of every group, and describes the dips in fault tolerance that the operator
    /// has not asked for.
    pub(in crate::simulation) fn watch_tolerance(&mut self) -> Vec<String> {
        let cluster = &self.cluster;
        let Some(node) = self.member_from(1) else {
            self.tolerance.start_over();
            return Vec::new();
        };
        let (state, mut problems) = (node.cluster_state(), Vec::new());
        for (id, sample) in newest_replicas(cluster.nodes()) {
            let (name, history) = (
                &sample.status.name,
                self.tolerance.groups.entry(id).or_default(),
            );
            let spreads = state.zones.as_ref().is_some_and(|it| it.policy.spread);
            let settings = (state.replication_factor(name), spreads);
            if std::mem::replace(&mut history.settings, settings) != settings {
                history.voters.clear();
            }
            let is_newer = sample.status.applied_index >= history.applied_index;
            let ([voters], true) = (&*sample.voter_sets, is_newer) else {
                continue;
            };
            history.applied_index = sample.status.applied_index;
            // A membership that was never committed disappears with its entry.
            let index = sample.membership_index;
            history.voters.retain(|it| it.0 <= index);
            if history.voters.last().is_some_and(|it| it.1 == *voters) {
                continue;
            }
            history.voters.push((index, voters.clone()));
            let [.., (_, before), (_, between), (_, after)] = &*history.voters else {
                continue;
            };
            let is_placed = |&node: &u64| self.tolerance.placed.contains(&(name.clone(), node));
            let is_requested = (before ^ between)
                .iter()
                .chain(&(between ^ after))
                .any(is_placed)
                || before
                    .difference(between)
                    .any(|it| !self.members.contains(it));
            // While a node counts as lost, the meta group may need fewer voters to survive any zone.
            // It gives them up one at a time, and the node may return after the first. A node counts as
            // lost if the planner cannot reach it, so it need not have been down.
            let has_factor = state.replication_factor(name).is_some();
            let is_half_way = has_factor && before.len() >= 5 && between.len() + 1 == before.len();
            let follows_losses = state.meta.as_ref() == Some(name)
                && cluster.plan().rebuilds_lost_nodes()
                && (between.len() + 2 == before.len() || is_half_way);
            if is_dip([before, between, after], |node| spread_zone(&state, node))
                && !is_requested
                && !follows_losses
            {
                problems.push(format!(
                    "{name} tolerated fewer failures with the voters {between:?}, between {before:?} \
                     and {after:?}"
                ));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dips(memberships: [&[u64]; 3]) -> bool {
        let sets = memberships.map(|it| Voters::from_iter(it.iter().copied()));
        is_dip(sets.each_ref(), |node| node % 3)
    }

    #[test]
    fn exchange_dips_if_it_passes_through_a_weaker_membership() {
        assert!(dips([&[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]]));
        assert!(dips([&[1, 2, 3], &[2, 3], &[2, 3, 4]]));
        assert!(!dips([&[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3]]));
        assert!(!dips([&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4, 5]]));
    }
}
