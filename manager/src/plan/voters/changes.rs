//! The rules that find the next change for a group in the model.

use std::cmp::Reverse;

use super::Planned;
use super::model::{Change, Group, Kind, Model, Node};
use crate::observation::compare::Doubt;
use crate::observation::peers::Disk;

impl Model<'_> {
    /// Returns the next change that replaces a departing voter, or adds a missing one.
    pub(super) fn replenish(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let voters = group.voters.iter().copied();
        let departing = voters.filter(|&voter| group.loses(&self.nodes[voter]));
        let staying = group.voters.len() - departing.clone().count();
        let from = departing.min_by_key(|&voter| Reverse(self.rank(group, voter).as_holder()));
        let change = if staying < group.count {
            let cost = |&to: &usize| (self.penalty(group, (from, Some(to))), self.cost(group, to));
            let receivers = self.receivers(group);
            let possible = receivers.filter(|&to| self.is_possible(group, (from, Some(to))));
            (from, Some(possible.min_by_key(cost)?))
        } else if group.kind == Kind::Factor {
            (Some(from?), None)
        } else {
            // The removal of a node takes its remaining votes.
            return None;
        };
        (self.is_possible(group, change) && self.keeps_best(group, change)).then_some(change)
    }

    /// Returns whether a repair leaves `group` a replica that is as trustworthy as the one that it
    /// gives up.
    fn keeps_best(&self, group: &Group<'_>, (from, to): Change) -> bool {
        let Some(from) = from else {
            return true;
        };
        let others = group.voters.iter().filter(|&&voter| voter != from);
        let mut others = others.map(|&voter| self.rank(group, voter));
        if self.nodes[from].is_departing {
            // A substitute is copied from the best replica.
            return to.is_some() || self.rank(group, from).outranks(others).is_none();
        }
        // A lost node may return, and would then delete its replica.
        let doubt = self.rank(group, from).doubt;
        others.any(|other| !other.is_down && other.doubt <= doubt)
    }

    /// Returns the next change that is not a repair, and does not merely even out the load.
    pub(super) fn improve(&self, group: usize) -> Option<Change> {
        let change = self.trim(group).or_else(|| self.spread(group));
        change.or_else(|| self.relieve(group))
    }

    /// Returns the next change that removes a surplus voter.
    pub(super) fn trim(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let staying = self.staying(group);
        if staying.clone().count() <= group.count || !self.is_settled(group) || self.is_held(group)
        {
            return None;
        }
        // If the most doubtful replicas cannot go yet, no better one goes in their place.
        let doubt = |voter| self.rank(group, voter).doubt;
        let worst = staying.clone().map(doubt).max()?;
        let worst = staying.filter(|&from| doubt(from) == worst);
        let possible = worst.filter(|&from| self.is_possible(group, (Some(from), None)));
        let from = possible.min_by_key(|&from| {
            let rank = Reverse(self.rank(group, from).as_holder());
            let load = Reverse(self.load(group.family, from));
            (self.penalty(group, (Some(from), None)), rank, load)
        });
        Some((Some(from?), None))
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
        let mut voters = self.voters_after(group, (None, None));
        let is_fine = |it: &Node<'_>| self.table.is_up(it.id) && !group.loses(it);
        self.is_settled(group)
            && voters.all(is_fine)
            && !self.is_held(group)
            && self.is_possible(group, (None, None))
    }

    /// Returns the next change that spreads the voters of a group better across zones.
    fn spread(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let before = self.penalty(group, (None, None));
        if before == (0, 0) || !self.may_improve(group) {
            return None;
        }
        // All nodes of a zone have the same effect on the spread, so try only the cheapest.
        let mut receivers: Vec<_> = self.receivers(group).collect();
        receivers.sort_by_key(|&to| (self.nodes[to].zone, self.cost(group, to)));
        receivers.dedup_by_key(|to| self.nodes[*to].zone);
        let voters = group.voters.iter();
        let pairs = voters.flat_map(|&from| receivers.iter().map(move |&to| (from, to)));
        let costs = pairs.map(|(from, to)| {
            let (change, fuller) = ((Some(from), Some(to)), self.load(group.family, from));
            let penalty = self.penalty(group, change);
            let worse = Reverse(self.rank(group, from).doubt);
            (
                penalty,
                self.cost(group, to),
                worse,
                Reverse(fuller),
                change,
            )
        });
        let (after, .., change) = costs.min()?;
        (after < before && self.is_possible(group, change)).then_some(change)
    }

    /// Returns the next change that moves a replica off a disk that is below its reserve.
    fn relieve(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        group.family?;
        let is_low = |&&voter: &&usize| {
            let node = &self.nodes[voter];
            self.table.disk(node.id) == Disk::Low && node.room.is_some_and(|room| room < 0)
        };
        let low = group.voters.iter().filter(is_low);
        let changes = low.flat_map(|&from| self.receivers(group).map(move |to| (from, to)));
        let keeps_spread = |&(from, to): &(usize, usize)| {
            self.penalty(group, (Some(from), Some(to))) <= self.penalty(group, (None, None))
        };
        let changes = changes.filter(keeps_spread);
        let (from, to) = changes.min_by_key(|it| self.cost(group, it.1))?;
        let change = (Some(from), Some(to));
        (self.may_improve(group) && self.is_possible(group, change)).then_some(change)
    }

    /// Plans to release a standby of a group that needs no other change, if the group has more
    /// replicas than the application gave it, and none of them is in doubt.
    pub(super) fn release_standby(&mut self, group: usize) {
        let it = &self.groups[group];
        let Kind::Spread(settings) = it.kind else {
            return;
        };
        let is_member = |node: &&Node<'_>| {
            it.record.voters.contains(&node.id) || settings.standby.contains(&node.id)
        };
        let members = self.nodes.iter().filter(is_member);
        let is_sound = |node: &Node<'_>| self.table.doubt(node.id, it.record.id) == Doubt::None;
        let is_surplus = members.clone().filter(|node| !it.loses(node)).count() > settings.voters
            && members.clone().all(is_sound);
        if is_surplus && !settings.standby.is_empty() && !it.is_busy && !it.has_changed {
            let (group, from, to) = (it.name.clone(), None, None);
            self.planned.push(Planned { group, from, to });
        }
    }

    /// Moves replicas of `family` to emptier nodes, until there are `limit` moves. With
    /// `evens_totals`, this includes moves that only even out the totals of all families.
    pub(super) fn even_out(&mut self, family: usize, evens_totals: bool, limit: usize) {
        let count = self.nodes.len();
        let is_usable = |it: &Node<'_>| {
            it.is_eligible && self.table.is_up(it.id) && !self.table.is_stopping(it.id)
        };
        let mut nodes: Vec<_> = (0..count)
            .filter(|&it| is_usable(&self.nodes[it]))
            .collect();
        // The pairs of nodes between which no replica can move.
        let mut blocked = vec![vec![false; count]; count];
        // Each search starts after the last group that moved, so that moves can run concurrently.
        let mut start = 0;
        while self.planned.len() < limit {
            let load = |node: &usize| self.load(Some(family), *node);
            nodes.sort_by_key(load);
            let mut pairs = nodes.iter().rev().flat_map(|from| {
                let (held, total) = load(from);
                let gains = move |to: &&usize| match load(to) {
                    (theirs, _) if theirs + 1 < held => true,
                    (theirs, their_total) => {
                        evens_totals && theirs < held && their_total + 1 < total
                    }
                };
                nodes.iter().take_while(gains).map(move |&to| (*from, to))
            });
            let found = pairs.find_map(|(from, to)| {
                let search = || self.movable(family, start, from, to);
                let group = (!blocked[from][to]).then(search).flatten();
                blocked[from][to] = group.is_none();
                Some((group?, from, to))
            });
            let Some((group, from, to)) = found else {
                return;
            };
            self.apply(group, (Some(from), Some(to)));
            start = group + 1;
        }
    }

    /// Returns the first group, from `start` on and wrapping around, whose replica can move between
    /// two nodes without harming its spread.
    fn movable(&self, family: usize, start: usize, from: usize, to: usize) -> Option<usize> {
        let held = &self.held[family][from];
        let mut groups = held.range(start..).chain(held.range(..start)).copied();
        groups.find(|&group| {
            let group = &self.groups[group];
            self.can_receive(group, to)
                && self.may_improve(group)
                && self.penalty(group, (Some(from), Some(to))) <= self.penalty(group, (None, None))
        })
    }
}
