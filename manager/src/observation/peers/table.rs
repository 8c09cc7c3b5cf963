//! The table of observations, and the verdicts that follow from it. This module does no I/O.
//!
//! The verdicts only rank candidates. They never decide whether a node may vote, whether a read is
//! current or that data may be deleted, so a wrong verdict costs an election or a delay at most.
//! A node about which nothing is known counts as fit, but a removed node counts as down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quicraft_storage::{CopyProgress, CopyStage};

use super::report::{Condition, Disk, Trouble};
use crate::observation::compare::{Comparison, Doubt};
use crate::requests::control::Links;

/// How well a node responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    #[default]
    Up,
    /// The node repeatedly responds much later than usual.
    Slow,
    Down,
}

/// The suitability of a replica as its group's leader, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    #[default]
    Fit,
    /// The replica can lead, but its node is slow, low on space, or about to stop.
    Impaired,
    /// The replica would respond only after it has applied its backlog.
    Lagging,
    Unable,
}

/// Everything that is known about one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    pub(crate) link: Link,
    pub(crate) disk: Disk,
    /// Whether the node is drained, or is being removed.
    pub(crate) is_stopping: bool,
    /// Whether the node has not worked for so long that its replicas should be rebuilt elsewhere.
    pub(crate) is_lost: bool,
    /// Whether a move to the node has recently been given up.
    pub(crate) is_avoided: bool,
    pub(crate) condition: Arc<Condition>,
}

impl Row {
    /// Returns whether the node as a whole does its work.
    pub(super) fn is_working(&self) -> bool {
        self.link != Link::Down && self.disk != Disk::Stalled && !self.condition.is_out
    }

    /// Compares the values that change only when something happens to the node.
    fn is_like(&self, other: &Self) -> bool {
        self.link == other.link
            && self.disk == other.disk
            && self.is_stopping == other.is_stopping
            && self.is_lost == other.is_lost
            && self.is_avoided == other.is_avoided
            && self.condition.is_out == other.condition.is_out
            && self.condition.troubles == other.condition.troubles
            && self.condition.doubts == other.condition.doubts
    }
}

/// The observations of all nodes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) rows: BTreeMap<u64, Row>,
    /// The nodes that have been removed, and so have no row. A repair removes a node while it still
    /// votes in its groups.
    pub(crate) removed: BTreeSet<u64>,
    /// The evidence that this node's comparisons have found, by group ID and node.
    pub(crate) doubts: BTreeMap<(u64, u64), Doubt>,
    /// The links of the nodes that were asked for them, by reporting node.
    pub(crate) links: BTreeMap<u64, Links>,
    /// The IDs of the groups whose leader the controller could not find.
    pub(crate) leaderless: BTreeSet<u64>,
    /// Whether a node has joined or changed its zone within the rebalancing delay.
    pub(crate) is_growing: bool,
}

impl Table {
    /// Returns whether the verdicts about all nodes and replicas are the same as in `other`.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.doubts == other.doubts
            && self.leaderless == other.leaderless
            && self.rows.keys().eq(other.rows.keys())
            && self
                .rows
                .values()
                .zip(other.rows.values())
                .all(|(own, theirs)| own.is_like(theirs))
    }

    /// Returns whether `node` is connected and responds. A node without a row counts as up, unless it
    /// has been removed.
    pub(crate) fn is_up(&self, node: u64) -> bool {
        match self.rows.get(&node) {
            Some(row) => row.link != Link::Down,
            None => !self.removed.contains(&node),
        }
    }

    /// Returns whether another node that responds has no link to `node` either.
    pub(crate) fn is_reported_down(&self, node: u64) -> bool {
        self.rows
            .values()
            .any(|row| row.link != Link::Down && row.condition.down.contains(&node))
    }

    /// Returns this table with each node marked as up, unless a responding node reports it as down.
    pub(crate) fn seen_by_peers(mut self) -> Self {
        let hidden: Vec<u64> = self
            .rows
            .keys()
            .copied()
            .filter(|&node| !self.is_reported_down(node))
            .collect();
        for node in hidden {
            self.rows.entry(node).or_default().link = Link::Up;
        }
        self
    }

    /// Returns whether either of two nodes reports that it has no link to the other.
    pub(super) fn is_cut(&self, one: u64, other: u64) -> bool {
        self.reports_no_link(one, other) || self.reports_no_link(other, one)
    }

    /// Returns whether `node` has a link to some of the `others`, and each of those is cut off from a
    /// node that `node` reaches.
    pub(crate) fn is_bridge(&self, node: u64, others: impl Iterator<Item = u64>) -> bool {
        let reaches = |peer: u64| match self.links.get(&node) {
            Some(links) => links.get(&peer).is_some_and(Option::is_some),
            None => self.is_up(peer) && !self.is_cut(node, peer),
        };
        let reaches_less = |other: u64| {
            let mut peers = self.rows.keys();
            peers.any(|&peer| self.is_cut(other, peer) && reaches(peer))
        };
        let mut linked = others.filter(|&other| reaches(other)).peekable();
        linked.peek().is_some() && linked.all(reaches_less)
    }

    fn reports_no_link(&self, from: u64, to: u64) -> bool {
        match self.links.get(&from) {
            // A link that is down has no uptime.
            Some(links) => links.get(&to).is_some_and(|uptime| uptime.is_none()),
            None => self
                .rows
                .get(&from)
                .is_some_and(|row| row.condition.down.contains(&to)),
        }
    }

    /// See [`Condition::is_out`].
    pub(super) fn is_out(&self, node: u64) -> bool {
        self.rows.get(&node).is_some_and(|row| row.condition.is_out)
    }

    /// Returns the connected nodes that have last reported that they cannot serve.
    pub(crate) fn out_of_service(&self) -> Vec<u64> {
        let nodes = self.rows.keys().copied();
        nodes
            .filter(|&node| self.is_up(node) && self.is_out(node))
            .collect()
    }

    /// Returns whether `node` works, and serves every group that other nodes serve.
    pub(crate) fn is_sound(&self, node: u64) -> bool {
        self.rows
            .get(&node)
            .is_none_or(|row| row.is_working() && !row.condition.is_impaired)
    }

    /// Returns whether `node` is drained, or is being removed.
    pub(crate) fn is_stopping(&self, node: u64) -> bool {
        self.rows.get(&node).is_some_and(|row| row.is_stopping)
    }

    pub(crate) fn is_lost(&self, node: u64) -> bool {
        self.rows.get(&node).is_some_and(|row| row.is_lost)
    }

    pub(crate) fn disk(&self, node: u64) -> Disk {
        self.rows.get(&node).map_or(Disk::Working, |row| row.disk)
    }

    /// See [`Condition::room`].
    pub(crate) fn room(&self, node: u64) -> Option<i64> {
        self.rows.get(&node)?.condition.room
    }

    /// Returns the trouble of the replica that `node` has of the group with the ID `group`.
    pub(crate) fn trouble(&self, node: u64, group: u64) -> Option<Trouble> {
        let row = self.rows.get(&node);
        let reported = row.and_then(|row| row.condition.troubles.get(&group).copied());
        if self.is_outvoted(node, group) {
            reported.max(Some(Trouble::Outvoted))
        } else {
            reported
        }
    }

    /// Returns whether this node's comparisons have outvoted the replica that `node` has of the group with
    /// the ID `group`.
    fn is_outvoted(&self, node: u64, group: u64) -> bool {
        self.doubts.get(&(group, node)) == Some(&Doubt::Outvoted)
    }

    /// Returns the strongest evidence against the replica that `node` has of the group with the ID
    /// `group`, whether this node has found it or `node` has reported it.
    pub(crate) fn doubt(&self, node: u64, group: u64) -> Doubt {
        let reported = self
            .rows
            .get(&node)
            .and_then(|row| row.condition.doubts.get(&group))
            .copied()
            .unwrap_or_default();
        let found = self.doubts.get(&(group, node)).copied().unwrap_or_default();
        let implied = match self.trouble(node, group) {
            Some(Trouble::Failed) => Doubt::Failed,
            // A replica that is only suspended reports this trouble too, but with a weaker doubt.
            Some(Trouble::Outvoted) if reported.max(found) != Doubt::None => Doubt::None,
            Some(Trouble::Outvoted) => Doubt::Outvoted,
            Some(Trouble::Behind | Trouble::Stuck | Trouble::Full) | None => Doubt::None,
        };
        reported.max(found).max(implied)
    }

    /// Records the evidence in a comparison of the group with the ID `group`.
    pub(crate) fn add_comparison(&mut self, group: u64, comparison: &Comparison) {
        for (node, doubt) in comparison.doubts(&BTreeMap::new()) {
            let worst = self.doubts.entry((group, node)).or_default();
            *worst = doubt.max(*worst);
        }
    }

    /// Records the `trouble` of a replica, unless a worse one is known.
    pub(crate) fn add_trouble(&mut self, node: u64, group: u64, trouble: Trouble) {
        let condition = Arc::make_mut(&mut self.rows.entry(node).or_default().condition);
        let worst = condition.troubles.entry(group).or_insert(trouble);
        *worst = trouble.max(*worst);
    }

    /// Returns whether `node` stores the entries of a group, and so counts towards its majority.
    pub(crate) fn can_store(&self, node: u64, group: u64) -> bool {
        let trouble = self.trouble(node, group);
        self.is_up(node)
            && self.disk(node) != Disk::Stalled
            && !matches!(trouble, Some(Trouble::Full | Trouble::Failed))
    }

    /// Returns whether `node` may be given a replica or a vote.
    pub(crate) fn may_receive(&self, node: u64) -> bool {
        self.rows.get(&node).is_none_or(|row| {
            row.is_working() && row.disk == Disk::Working && !row.is_lost && !row.is_avoided
        })
    }

    /// Returns the suitability of `node` as the leader of a group. This node's link to `node` does
    /// not count, because only the group's leader needs that link for a transfer.
    pub(crate) fn fitness(&self, node: u64, group: u64) -> Fitness {
        self.fitness_if_staying(node, group)
            .max(self.fitness_to_stay(node))
    }

    /// Works like [`fitness`](Self::fitness), but ignores that `node` may be about to stop.
    pub(crate) fn fitness_if_staying(&self, node: u64, group: u64) -> Fitness {
        let is_slow = self
            .rows
            .get(&node)
            .is_some_and(|row| row.link == Link::Slow);
        let pace = match self.trouble(node, group) {
            Some(Trouble::Behind | Trouble::Stuck) => Fitness::Lagging,
            _ if is_slow => Fitness::Impaired,
            _ => Fitness::Fit,
        };
        pace.max(self.fitness_to_store(node, group))
    }

    /// Returns the suitability of `node` for keeping or receiving a replica of a group.
    ///
    /// A slow link or a backlog does not count. Either can pass within a second, and rebalancing would
    /// then copy back the replicas that it has just deleted.
    pub(crate) fn fitness_to_hold(&self, node: u64, group: u64) -> Fitness {
        self.fitness_to_store(node, group)
            .max(self.fitness_to_stay(node))
    }

    fn fitness_to_stay(&self, node: u64) -> Fitness {
        if self.is_stopping(node) {
            Fitness::Impaired
        } else {
            Fitness::Fit
        }
    }

    fn fitness_to_store(&self, node: u64, group: u64) -> Fitness {
        let of_node = match self.disk(node) {
            Disk::Stalled => Fitness::Unable,
            Disk::Low => Fitness::Impaired,
            Disk::Working => Fitness::Fit,
        };
        let of_replica = match self.trouble(node, group) {
            None | Some(Trouble::Behind | Trouble::Stuck) => Fitness::Fit,
            Some(Trouble::Outvoted | Trouble::Full | Trouble::Failed) => Fitness::Unable,
        };
        of_node.max(of_replica)
    }

    /// Returns the stages of copies that the nodes report, each with its node.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (u64, CopyProgress)> {
        self.rows
            .iter()
            .filter(|(_, row)| row.link != Link::Down)
            .flat_map(|(&node, row)| row.condition.copies.iter().map(move |&copy| (node, copy)))
    }

    /// Returns the stage and the bytes of the most advanced copy of `group`. Only considers the
    /// copies whose node and stage the predicate `counts` accepts.
    pub(crate) fn furthest_copy(
        &self,
        group: u64,
        counts: impl Fn(u64, CopyStage) -> bool,
    ) -> Option<(CopyStage, u64)> {
        self.copies()
            .filter(|(node, copy)| copy.group == group && counts(*node, copy.stage))
            .map(|(_, copy)| (copy.stage, copy.bytes))
            .max()
    }

    /// Returns the progress of an operation, if some node reports that it is carrying it out.
    pub(crate) fn progress_of(&self, operation: u64) -> Option<&str> {
        self.rows
            .values()
            .filter(|row| row.link != Link::Down)
            .find_map(|row| row.condition.operations.get(&operation))
            .map(String::as_str)
    }
}

#[cfg(test)]
impl Table {
    /// Returns this table after `change` has been applied to the rows of `nodes`.
    pub(crate) fn with(mut self, nodes: &[u64], change: impl Fn(&mut Row)) -> Self {
        for &node in nodes {
            change(self.rows.entry(node).or_default());
        }
        self
    }

    /// Returns this table with `doubt` about the replicas that `nodes` have of `group`.
    pub(crate) fn doubting(self, nodes: &[u64], group: u64, doubt: Doubt) -> Self {
        self.with(nodes, |row| {
            Arc::make_mut(&mut row.condition)
                .doubts
                .insert(group, doubt);
        })
    }

    /// Returns this table with the link between two nodes down.
    pub(crate) fn cut(mut self, one: u64, other: u64) -> Self {
        self.links.entry(one).or_default().insert(other, None);
        self
    }

    /// Returns a table in which only `nodes` have a problem: they are down.
    pub(crate) fn down(nodes: &[u64]) -> Self {
        Self::default().with(nodes, |row| row.link = Link::Down)
    }
}
