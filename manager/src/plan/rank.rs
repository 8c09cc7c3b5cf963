//! Ranks the replicas of a group, for every choice among them: which one leads, which one is copied,
//! which ones are kept, and which node receives a new one.
//!
//! [`Rank::of`] gathers the facts. Evidence against a replica's state outweighs all other facts,
//! except that a replica which temporarily cannot lead is not chosen as the leader.
//!
//! Among equally fit leaders, the best is the one that is cut off from the fewest live nodes, because a
//! node can serve a group's requests only if it reaches the leader. The preferred zones only break
//! ties. Every transfer that the manager starts uses this one order, so transfers do not undo each
//! other.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_transport::GroupId;

use crate::data::operations::Intent;
use crate::observation::compare::Doubt;
use crate::observation::peers::{Fitness, Table};
use crate::{GroupName, MetaState};

/// How long a link must be up before it counts as evidence that a node is running. A node that has
/// just started connects to its peers one after another, which must not look like a partition.
const SETTLED: Duration = Duration::from_secs(2);

/// How long a voter's links must be up before leadership returns to it for the sake of its zone,
/// and how long the current leader must have led by then. A node or a link that fails more often
/// than this attracts no leaders.
pub(crate) const STABLE: Duration = Duration::from_secs(10);

/// The facts by which the replicas of a group are ordered. In each order, lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rank {
    pub(crate) doubt: Doubt,
    /// Whether the replica's node does not respond to this node.
    pub(crate) is_down: bool,
    /// Whether the replica's node is drained, and so may be stopped at any moment.
    pub(crate) is_drained: bool,
    /// Whether the node is drained, but is a [bridge](Table::is_bridge) for the voters that are not. Its
    /// drain is then ignored when a leader is chosen, because some nodes could reach no other leader.
    pub(crate) is_bridge: bool,
    /// The replica's suitability as the leader.
    pub(crate) fitness: Fitness,
    /// The node's suitability for keeping or receiving the replica.
    pub(crate) fitness_to_hold: Fitness,
    /// The number of live nodes that the voter cannot reach.
    pub(crate) cuts: usize,
    /// The position of the voter's zone among the group's preferred zones. All other zones come
    /// last.
    pub(crate) zone: usize,
}

impl Rank {
    /// Ranks the replica that `node` has of a group, or would have.
    pub(crate) fn of(
        state: &MetaState,
        table: &Table,
        group: &GroupName,
        id: GroupId,
        node: u64,
    ) -> Self {
        let preferred = state.leader_zones(group);
        let own_zone = state.zone(node);
        let zone = preferred.iter().position(|zone| Some(zone) == own_zone);

        // A rebuild has settled the dispute in favour of its source.
        let is_source = matches!(
            state.operations.rebuild_in(group),
            Some(&Intent::Rebuild { source, .. }) if source == node
        );
        let doubt = match table.doubt(node, id.get()) {
            Doubt::Disputed if is_source => Doubt::None,
            doubt => doubt,
        };

        let is_drained = state.operations.drains(node);
        let is_bridge = is_drained
            && state.groups.get(group).is_some_and(|record| {
                let voters = record.voters.iter().copied();
                table.is_bridge(
                    node,
                    voters.filter(|&voter| !state.operations.drains(voter)),
                )
            });

        let mut fitness = if is_bridge {
            table.fitness_if_staying(node, id.get())
        } else {
            table.fitness(node, id.get())
        };
        // Clients must keep seeing the state that has answered them, so a replica that has missed a
        // dispute does not take over before a comparison has examined it.
        if doubt == Doubt::None && !is_source && serves_despite_dispute(state, table, group) {
            fitness = fitness.max(Fitness::Lagging);
        }

        Self {
            doubt,
            is_down: !table.is_up(node),
            is_drained,
            is_bridge,
            fitness,
            fitness_to_hold: table.fitness_to_hold(node, id.get()),
            cuts: cuts(table, node, SETTLED, Duration::ZERO),
            zone: zone.unwrap_or(preferred.len()),
        }
    }

    /// Returns the sort key for choosing a leader. This node's link to the replica does not count,
    /// because only the group's leader needs that link for a transfer.
    pub(crate) fn as_leader(self) -> impl Ord + Copy {
        (self.ability(), self.cuts, self.zone)
    }

    /// Returns the part of the [leader sort key](Self::as_leader) that decides whether a leader
    /// should resign in favour of another replica.
    pub(crate) fn ability(self) -> impl Ord + Copy {
        // A replica that lags or is drained would soon lose leadership again, even if its state is
        // correct. Lag and draining therefore rank before doubt, and an impairment after doubt.
        let serious_unfitness = match self.fitness {
            Fitness::Fit | Fitness::Impaired => None,
            Fitness::Lagging | Fitness::Unable => Some(self.fitness),
        };
        let is_avoided = self.is_drained && !self.is_bridge;
        (serious_unfitness, is_avoided, self.doubt, self.fitness)
    }

    /// Returns the sort key for choosing the replica to copy from.
    pub(crate) fn as_source(self) -> impl Ord + Copy {
        // A replica that is down or lags would hold the request until its timeout.
        let would_stall = self.is_down || self.fitness >= Fitness::Lagging;
        (self.doubt, would_stall)
    }

    /// Returns the sort key for choosing the node that keeps or receives a replica.
    pub(crate) fn as_holder(self) -> impl Ord + Copy {
        (
            self.doubt,
            self.is_down,
            self.fitness_to_hold,
            self.is_drained,
        )
    }

    /// Returns whether the replica's node responds, and there is no evidence against its state.
    pub(crate) fn is_trusted(self) -> bool {
        self.doubt == Doubt::None && !self.is_down
    }

    /// Logs that the replica of `group` on `source` is used for `copy`, if there is evidence
    /// against it.
    pub(crate) fn warn_if_doubtful(self, group: &GroupName, source: u64, copy: &str) {
        if self.doubt != Doubt::None {
            tracing::warn!(
                target: "quicraft::cluster", %group, source,
                "{copy} is made from a replica that {}, because no better one is available; see \
                 docs/replicas.md",
                self.doubt
            );
        }
    }

    /// Returns the weakest evidence against the `others`, if each of them has more against it than
    /// this replica. The group must then neither give this replica up nor copy one of the others.
    ///
    /// Replicas that are down are left out, so that a dead node can always be removed.
    pub(crate) fn outranks(self, others: impl IntoIterator<Item = Self>) -> Option<Doubt> {
        let weakest = others
            .into_iter()
            .filter(|other| !other.is_down)
            .map(|other| other.doubt)
            .min()?;
        if self.is_down || self.doubt >= weakest {
            return None;
        }
        Some(weakest)
    }
}

/// Returns whether a disputed voter serves `group`. Those of the meta group answer no clients.
fn serves_despite_dispute(state: &MetaState, table: &Table, group: &GroupName) -> bool {
    let Some(record) = state.groups.get(group) else {
        return false;
    };
    let serves = |&voter: &u64| {
        table.doubt(voter, record.id) == Doubt::Disputed
            && table.is_up(voter)
            && table.trouble(voter, record.id).is_none()
    };
    record.voters.iter().any(serves) && !state.is_meta_group(group)
}

/// Returns a group whose only correct replica may be on the running node `node`, so that removing
/// the node could delete it. Also returns the evidence against the best of the group's other
/// voters.
pub(crate) fn relying_on<'a>(
    state: &'a MetaState,
    table: &Table,
    node: u64,
) -> Option<(&'a GroupName, Doubt)> {
    for (name, record) in &state.groups {
        if !record.voters.contains(&node) {
            continue;
        }
        let rank = |voter| Rank::of(state, table, name, GroupId::new(record.id), voter);
        let mut own = rank(node);
        // Treat this node's disputed replica as correct, because either side may be right.
        if own.doubt == Doubt::Disputed {
            own.doubt = Doubt::None;
        }
        let others = record
            .voters
            .iter()
            .filter(|&&voter| voter != node)
            .map(|&voter| rank(voter));
        if let Some(doubt) = own.outranks(others) {
            return Some((name, doubt));
        }
    }
    None
}

/// Returns whether either end reports that a link is down, or has been up for less than `age`.
fn is_young(table: &Table, one: u64, other: u64, age: Duration) -> bool {
    let reports_young = |from: u64, to: u64| {
        match table.links.get(&from).and_then(|links| links.get(&to)) {
            Some(Some(uptime)) => *uptime < age,
            // The link is down.
            Some(None) => true,
            // The node has not reported this link.
            None => false,
        }
    };
    reports_young(one, other) || reports_young(other, one)
}

/// Returns the number of live nodes whose link to `node` is down, or has been up for less than
/// `up_for`. A node is live if any link to it has been up for `live_for`, so dead nodes are never
/// counted.
fn cuts(table: &Table, node: u64, live_for: Duration, up_for: Duration) -> usize {
    let live: BTreeSet<u64> = table
        .links
        .values()
        .flatten()
        .filter(|(_, uptime)| uptime.is_some_and(|uptime| uptime >= live_for))
        .map(|(&peer, _)| peer)
        .collect();
    live.into_iter()
        .filter(|&peer| is_young(table, node, peer, up_for))
        .count()
}

/// Returns whether the leader should transfer leadership to the candidate without being asked. Each
/// is given with its rank. `led_for` is the time for which the leader has led the group.
///
/// The candidate's new links do not count in its favour, so that a link that keeps failing does not
/// move leadership back and forth.
pub(crate) fn should_move(
    table: &Table,
    (leader, leader_rank): (u64, Rank),
    (candidate, candidate_rank): (u64, Rank),
    led_for: Duration,
) -> bool {
    if !table.links.contains_key(&candidate) {
        return false;
    }
    let settled_cuts = cuts(table, candidate, SETTLED, SETTLED);
    if settled_cuts < leader_rank.cuts {
        return true;
    }

    // Otherwise only a better zone is a reason, and only once the links and the leader are stable.
    let has_better_zone = candidate_rank.zone < leader_rank.zone;
    if !has_better_zone || settled_cuts > leader_rank.cuts {
        return false;
    }
    let has_stable_links = cuts(table, candidate, STABLE, STABLE) <= leader_rank.cuts;
    let is_leader_stable = led_for >= STABLE;
    has_stable_links && is_leader_stable && !is_young(table, leader, candidate, STABLE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::control::Links;

    const OLD: Option<Duration> = Some(STABLE);
    const MOMENT: Duration = Duration::from_millis(1);

    /// Returns the links of three nodes, given the age of the links 1-2, 1-3 and 2-3.
    fn links([a, b, c]: [Option<Duration>; 3]) -> Table {
        let all = [
            (1, Links::from([(2, a), (3, b)])),
            (2, Links::from([(1, a), (3, c)])),
            (3, Links::from([(1, b), (2, c)])),
        ];
        Table {
            links: all.into(),
            ..Table::default()
        }
    }

    /// Returns whether leadership moves in a group that prefers the zone of node 1.
    fn moves(links: &Table, from: u64, to: u64, led_for: Duration) -> bool {
        let rank = |node: u64| Rank {
            cuts: cuts(links, node, SETTLED, Duration::ZERO),
            zone: usize::from(node != 1),
            ..Rank::default()
        };
        should_move(links, (from, rank(from)), (to, rank(to)), led_for)
    }

    fn with(doubt: Doubt, fitness: Fitness) -> Rank {
        Rank {
            doubt,
            fitness,
            ..Rank::default()
        }
    }

    #[test]
    fn evidence_comes_first_unless_the_replica_cannot_lead() {
        let drained = Rank {
            is_drained: true,
            ..with(Doubt::None, Fitness::Impaired)
        };
        let slow = with(Doubt::None, Fitness::Impaired);
        let lagging = with(Doubt::None, Fitness::Lagging);
        let disputed = with(Doubt::Disputed, Fitness::Fit);
        let damaged = with(Doubt::Damaged, Fitness::Fit);
        let outvoted = with(Doubt::Outvoted, Fitness::Unable);
        let leaders = [slow, disputed, damaged, drained, lagging, outvoted];
        assert!(leaders.is_sorted_by(|one, next| one.as_leader() < next.as_leader()));
        let sources = [slow, lagging, disputed, damaged, outvoted];
        assert!(sources.is_sorted_by(|one, next| one.as_source() < next.as_source()));
        let full = Rank {
            fitness_to_hold: Fitness::Unable,
            ..with(Doubt::None, Fitness::Unable)
        };
        let holders = [lagging, drained, full, disputed, damaged, outvoted];
        assert!(holders.is_sorted_by(|one, next| one.as_holder() < next.as_holder()));
    }

    #[test]
    fn replica_that_is_down_neither_outranks_others_nor_stands_in_for_one() {
        let sound = Rank::default();
        let damaged = with(Doubt::Damaged, Fitness::Fit);
        let down = Rank {
            is_down: true,
            ..sound
        };
        assert_eq!(sound.outranks([damaged, down]), Some(Doubt::Damaged));
        assert_eq!(sound.outranks([damaged, sound]), None);
        assert_eq!(damaged.outranks([damaged]), None);
        assert_eq!(down.outranks([damaged]), None);
        assert_eq!(sound.outranks([down]), None);
    }

    #[test]
    fn disputed_leader_is_not_replaced_by_a_replica_that_has_not_been_compared() {
        let state = crate::plan::voters::factor_tests::cluster(3, 3, 1).state();
        let (name, record) = state.groups.last_key_value().unwrap();
        let best = |table: Table| {
            let rank = |node| Rank::of(&state, &table, name, GroupId::new(record.id), node);
            (1..=3).min_by_key(|&node| rank(node).as_leader())
        };
        let disputed = |table: Table| table.doubting(&[1, 2], record.id, Doubt::Disputed);
        assert_eq!(best(disputed(Table::default())), Some(1));
        assert_eq!(best(disputed(Table::down(&[1, 2]))), Some(3));
        let damaged = Table::default().doubting(&[1, 2], record.id, Doubt::Damaged);
        assert_eq!(best(damaged), Some(3));
    }

    #[test]
    fn group_relies_on_a_running_node_that_may_have_its_only_right_state() {
        let state = crate::plan::voters::factor_tests::cluster(3, 3, 1).state();
        let id = state.groups.values().next_back().unwrap().id;
        let relies = |table: Table| relying_on(&state, &table, 3).map(|(_, doubt)| doubt);
        let doubting = |nodes, doubt| Table::default().doubting(nodes, id, doubt);
        assert_eq!(relies(doubting(&[1], Doubt::Damaged)), None);
        assert_eq!(relies(doubting(&[1, 2, 3], Doubt::Damaged)), None);
        assert_eq!(
            relies(doubting(&[1, 2], Doubt::Damaged)),
            Some(Doubt::Damaged)
        );
        assert_eq!(
            relies(doubting(&[1, 2, 3], Doubt::Disputed)),
            Some(Doubt::Disputed)
        );
        assert_eq!(
            relies(Table::down(&[3]).doubting(&[1, 2], id, Doubt::Damaged)),
            None
        );
    }

    #[test]
    fn reaching_every_node_outweighs_the_preferred_zone() {
        let cut = links([OLD, None, OLD]);
        assert!(moves(&cut, 1, 2, Duration::ZERO));
        assert!(moves(&cut, 3, 2, Duration::ZERO));
        assert!(!moves(&cut, 2, 1, STABLE));
        assert!(!moves(&cut, 2, 3, STABLE));
    }

    #[test]
    fn dead_or_starting_node_moves_no_leader() {
        assert!(!moves(&links([OLD, None, None]), 1, 2, STABLE));
        let starting = |up| links([OLD, None, Some(up)]);
        assert!(!moves(&starting(SETTLED - MOMENT), 1, 2, STABLE));
        assert!(moves(&starting(SETTLED), 1, 2, STABLE));
        // A dead node does not keep the leader out of its preferred zone either.
        assert!(moves(&links([OLD, None, None]), 2, 1, STABLE));
    }

    #[test]
    fn leadership_returns_only_when_links_and_leader_are_stable() {
        let young = Some(STABLE - MOMENT);
        assert!(moves(&links([OLD; 3]), 2, 1, STABLE));
        assert!(!moves(&links([OLD; 3]), 2, 1, STABLE - MOMENT));
        assert!(!moves(&links([young, OLD, OLD]), 2, 1, STABLE));
        assert!(!moves(&links([OLD, young, OLD]), 2, 1, STABLE));
        assert!(!moves(&links([OLD; 3]), 2, 3, STABLE));
    }

    #[test]
    fn node_that_did_not_report_receives_no_leader() {
        let mut links = links([OLD; 3]);
        links.links.remove(&1);
        assert!(!moves(&links, 2, 1, STABLE));
    }
}
