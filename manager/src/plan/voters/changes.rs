//! The rules that find the next change for a group in the model.

use std::cmp::Reverse;

use super::Planned;
use super::model::{Change, Group, Kind, Load, Model, Node, Penalty};
use crate::observation::compare::Doubt;
use crate::observation::peers::Disk;

/// The replica counts that are balanced by moving the replicas of one family.
#[derive(Clone, Copy)]
pub(super) enum Balance {
    /// Only the numbers of replicas of that family.
    WithinFamily,
    /// Also the totals of all families.
    AcrossFamilies,
}

/// The order of the exchanges that could spread a group better. The fields are compared from the first
/// to the last, and the lowest value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ExchangeOrder<C> {
    penalty: Penalty,
    receiver_cost: C,
    source_doubt: Reverse<Doubt>,
    source_load: Reverse<Load>,
    from: usize,
    to: usize,
}

impl Model<'_> {
    /// Returns the next change that replaces a departing voter, or adds a missing one.
    pub(super) fn replenish(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let departing = group
            .voters
            .iter()
            .copied()
            .filter(|&voter| group.loses(&self.nodes[voter]));
        let remaining = group.voters.len() - departing.clone().count();
        // The voter that is least fit to hold a replica goes first.
        let from = departing.min_by_key(|&voter| Reverse(self.rank(group, voter).as_holder()));

        let change = if remaining < group.count {
            let change_to = |to: usize| Change { from, to: Some(to) };
            // Prefer the best spread, and then the cheapest node.
            let to = self
                .receivers(group)
                .filter(|&to| self.is_possible(group, change_to(to)))
                .min_by_key(|&to| (self.penalty(group, change_to(to)), self.cost(group, to)))?;
            change_to(to)
        } else if group.kind == Kind::Factor {
            Change::remove(from?)
        } else {
            // Plan nothing, because the node's removal itself demotes the node.
            return None;
        };

        if !self.is_possible(group, change) || !self.keeps_best(group, change) {
            return None;
        }
        Some(change)
    }

    /// Returns whether a repair leaves `group` a replica that is as trustworthy as the one that it
    /// gives up.
    fn keeps_best(&self, group: &Group<'_>, change: Change) -> bool {
        let Some(from) = change.from else {
            return true;
        };
        let mut others = group
            .voters
            .iter()
            .filter(|&&voter| voter != from)
            .map(|&voter| self.rank(group, voter));
        if self.nodes[from].is_departing {
            // A substitute is copied from the best replica.
            return change.to.is_some() || self.rank(group, from).outranks(others).is_none();
        }
        // Require a running replica that is at least as trustworthy, because a lost node that
        // returns would delete its own replica.
        let doubt = self.rank(group, from).doubt;
        others.any(|other| !other.is_down && other.doubt <= doubt)
    }

    /// Returns the next change that is not a repair, and does not merely even out the load.
    pub(super) fn improve(&self, group: usize) -> Option<Change> {
        self.trim(group)
            .or_else(|| self.spread(group))
            .or_else(|| self.relieve(group))
    }

    /// Returns the next change that removes a surplus voter.
    pub(super) fn trim(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let remaining = self.retained_voters(group);
        if remaining.clone().count() <= group.count
            || !self.is_settled(group)
            || self.is_held(group)
        {
            return None;
        }

        // Remove only the most doubtful replicas, even if none of them can be removed yet.
        let doubt = |voter| self.rank(group, voter).doubt;
        let worst_doubt = remaining.clone().map(doubt).max()?;
        let from = remaining
            .filter(|&from| doubt(from) == worst_doubt)
            .filter(|&from| self.is_possible(group, Change::remove(from)))
            .min_by_key(|&from| {
                let best_spread_first = self.penalty(group, Change::remove(from));
                let least_fit_first = Reverse(self.rank(group, from).as_holder());
                let fullest_first = Reverse(self.load(group.family, from));
                (best_spread_first, least_fit_first, fullest_first)
            })?;
        Some(Change::remove(from))
    }

    /// Returns whether enough is known about the zones to do more than repair `group`.
    fn is_settled(&self, group: &Group<'_>) -> bool {
        match group.kind {
            Kind::Factor => !self.awaits_zone,
            Kind::Spread(_) => true,
            Kind::Meta => false,
        }
    }

    /// Returns whether a voter of `group` may be exchanged for a reason other than a repair. A full
    /// disk is no obstacle, because the exchange may be what relieves it.
    fn may_improve(&self, group: &Group<'_>) -> bool {
        self.is_settled(group)
            && self
                .voters_after(group, Change::NONE)
                .all(|voter| self.table.is_up(voter.id) && !group.loses(voter))
            && !self.is_held(group)
            && self.is_possible(group, Change::NONE)
    }

    /// Returns the next change that spreads the voters of a group better across zones.
    fn spread(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let before = self.penalty(group, Change::NONE);
        if before == Penalty::NONE || !self.may_improve(group) {
            return None;
        }

        // All nodes of a zone have the same effect on the spread, so try only the cheapest.
        let mut receivers: Vec<_> = self.receivers(group).collect();
        receivers.sort_by_key(|&to| (self.nodes[to].zone, self.cost(group, to)));
        receivers.dedup_by_key(|to| self.nodes[*to].zone);

        let change = group
            .voters
            .iter()
            .flat_map(|&from| receivers.iter().map(move |&to| (from, to)))
            .min_by_key(|&(from, to)| ExchangeOrder {
                penalty: self.penalty(group, Change::exchange(from, to)),
                receiver_cost: self.cost(group, to),
                source_doubt: Reverse(self.rank(group, from).doubt),
                source_load: Reverse(self.load(group.family, from)),
                from,
                to,
            })
            .map(|(from, to)| Change::exchange(from, to))?;

        if self.penalty(group, change) >= before || !self.is_possible(group, change) {
            return None;
        }
        Some(change)
    }

    /// Returns the next change that moves a replica off a disk that is below its reserve.
    fn relieve(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        // Only the replicas of a family that is evened out are moved for space.
        let is_evened = group.family.is_some();
        if !is_evened {
            return None;
        }

        let is_low = |node: &Node<'_>| {
            self.table.disk(node.id) == Disk::Low && node.room.is_some_and(|room| room < 0)
        };
        let (from, to) = group
            .voters
            .iter()
            .filter(|&&voter| is_low(&self.nodes[voter]))
            .flat_map(|&from| self.receivers(group).map(move |to| (from, to)))
            .filter(|&(from, to)| self.keeps_spread(group, Change::exchange(from, to)))
            .min_by_key(|&(_, to)| self.cost(group, to))?;

        let change = Change::exchange(from, to);
        if !self.may_improve(group) || !self.is_possible(group, change) {
            return None;
        }
        Some(change)
    }

    /// Returns whether the voters of `group` are spread at least as well after `change` as before.
    fn keeps_spread(&self, group: &Group<'_>, change: Change) -> bool {
        self.penalty(group, change) <= self.penalty(group, Change::NONE)
    }

    /// Plans to release a standby of a group that needs no other change, if the group has more
    /// replicas than the application gave it, and none of them is in doubt.
    pub(super) fn release_standby(&mut self, group: usize) {
        let group = &self.groups[group];
        let Kind::Spread(settings) = group.kind else {
            return;
        };
        if settings.standby.is_empty() || group.is_busy || group.has_changed {
            return;
        }

        let mut members = self.nodes.iter().filter(|node| {
            group.record.voters.contains(&node.id) || settings.standby.contains(&node.id)
        });
        let remaining = members.clone().filter(|node| !group.loses(node)).count();
        let are_all_sound =
            members.all(|node| self.table.doubt(node.id, group.record.id) == Doubt::None);
        if remaining > settings.voters && are_all_sound {
            self.planned.push(Planned {
                group: group.name.clone(),
                from: None,
                to: None,
            });
        }
    }

    /// Moves replicas of `family` to emptier nodes, until there are `limit` moves.
    pub(super) fn even_out(&mut self, family: usize, balance: Balance, limit: usize) {
        let count = self.nodes.len();
        let is_usable = |node: &Node<'_>| {
            node.is_eligible && self.table.is_up(node.id) && !self.table.is_stopping(node.id)
        };
        let mut nodes: Vec<_> = (0..count)
            .filter(|&position| is_usable(&self.nodes[position]))
            .collect();
        // The pairs of nodes between which no replica can move.
        let mut blocked = vec![vec![false; count]; count];
        // Each search starts after the last group that moved, so that moves can run concurrently.
        let mut start = 0;
        'moves: while self.planned.len() < limit {
            nodes.sort_by_key(|&node| self.load(Some(family), node));
            // Try the fullest source and the emptiest destination first.
            for &from in nodes.iter().rev() {
                let from_load = self.load(Some(family), from);
                for &to in &nodes {
                    if !improves_balance(from_load, self.load(Some(family), to), balance) {
                        break;
                    }
                    if blocked[from][to] {
                        continue;
                    }
                    let Some(group) = self.movable(family, start, from, to) else {
                        blocked[from][to] = true;
                        continue;
                    };
                    self.apply(group, Change::exchange(from, to));
                    start = group + 1;
                    continue 'moves;
                }
            }
            // No replica can move.
            return;
        }
    }

    /// Returns the first group, from `start` on and wrapping around, whose replica can move between
    /// two nodes without harming its spread.
    fn movable(&self, family: usize, start: usize, from: usize, to: usize) -> Option<usize> {
        let held = &self.held[family][from];
        held.range(start..)
            .chain(held.range(..start))
            .copied()
            .find(|&group| {
                let group = &self.groups[group];
                self.can_receive(group, to)
                    && self.may_improve(group)
                    && self.keeps_spread(group, Change::exchange(from, to))
            })
    }
}

/// Returns whether moving one replica between nodes with these loads makes the loads more even.
fn improves_balance(from: Load, to: Load, balance: Balance) -> bool {
    // If two loads differ by only one replica, a move merely swaps them.
    if to.in_family + 1 < from.in_family {
        return true;
    }
    match balance {
        Balance::WithinFamily => false,
        Balance::AcrossFamilies => to.in_family < from.in_family && to.total + 1 < from.total,
    }
}
