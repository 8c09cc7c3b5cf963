//! Plans which node should lead each group. This module is pure.
//!
//! The best assignment is a minimum-cost flow: first as even as the groups allow, then with as few
//! moves as possible. An assignment is optimal if no exchange of groups around a cycle of nodes
//! lowers its cost, so the planner cancels such cycles until none is left. An extra hub vertex
//! turns changes in a node's load into cycles: an edge leads from the hub to a node that gives up a
//! group, and from a node that gains one back to the hub.

mod cycle;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::GroupName;
use cycle::{Edge, negative_cycle};

/// The planner's view of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LedGroup {
    /// The group's name.
    pub(super) name: GroupName,
    /// The current leader. Groups without a leader cannot be transferred, so they are not planned.
    pub(super) leader: u64,
    /// The voters that are currently able to lead.
    pub(super) candidates: BTreeSet<u64>,
}

/// A planned leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handover {
    /// The group's name.
    pub(super) group: GroupName,
    /// The current leader.
    pub(super) from: u64,
    /// The desired leader.
    pub(super) to: u64,
}

/// Returns the transfers that balance `groups`, sorted by group name.
///
/// Afterwards, no node leads two more groups than another node to which it could pass one, directly
/// or through other nodes. Nodes in `unfit` receive no group, and keep only groups that have no
/// other candidate. As few groups as possible move, each at most once, and the same input gives the
/// same plan on every node.
pub(super) fn balance(groups: &[LedGroup], unfit: &BTreeSet<u64>) -> Vec<Handover> {
    let assignments = groups.iter().map(|group| Assignment::new(group, unfit));
    solve(assignments.collect())
}

/// Returns the transfers after which `node` leads no group that has another candidate. Its groups
/// are spread as evenly as possible, and no other group moves.
pub(super) fn drain(groups: &[LedGroup], node: u64, unfit: &BTreeSet<u64>) -> Vec<Handover> {
    let mut unfit = unfit.clone();
    unfit.insert(node);
    let assignments = groups.iter().map(|group| {
        if group.leader == node {
            Assignment::new(group, &unfit)
        } else {
            Assignment::pinned(group)
        }
    });
    solve(assignments.collect())
}

/// A group, the nodes that it may be assigned to, and its leader in the plan so far.
#[derive(Debug)]
struct Assignment<'a> {
    group: &'a LedGroup,
    open: Vec<u64>,
    holder: u64,
}

impl<'a> Assignment<'a> {
    fn new(group: &'a LedGroup, unfit: &BTreeSet<u64>) -> Self {
        let fit = group.candidates.iter().filter(|node| !unfit.contains(node));
        let open: Vec<_> = fit.copied().collect();
        let Some(&first) = open.first() else {
            return Self::pinned(group);
        };
        // If the leader cannot stay, start with any candidate. Cycle cancelling finds the best one.
        let stays = open.contains(&group.leader);
        Self {
            group,
            open,
            holder: if stays { group.leader } else { first },
        }
    }

    fn pinned(group: &'a LedGroup) -> Self {
        Self {
            group,
            open: vec![group.leader],
            holder: group.leader,
        }
    }

    /// Returns the change in the number of moves if this group is assigned to `node` instead of its
    /// current holder.
    fn moves(&self, node: u64) -> i64 {
        i64::from(node != self.group.leader) - i64::from(self.holder != self.group.leader)
    }
}

/// The cost, in moves, of one unit in the sum of squared loads. That sum is smallest when the load
/// is most even, and this weight makes it outweigh any possible number of moves.
const UNEVEN: i64 = 1 << 32;

fn solve(mut assignments: Vec<Assignment<'_>>) -> Vec<Handover> {
    assignments.sort_by(|one, other| one.group.name.cmp(&other.group.name));
    let open = assignments
        .iter()
        .flat_map(|assignment| assignment.open.iter().copied());
    let nodes: BTreeSet<u64> = open.collect();
    let nodes: Vec<u64> = nodes.into_iter().collect();
    // Each cycle lowers the cost by at least one, so the loop terminates.
    loop {
        let edges = edges(&assignments, &nodes);
        let Some(cycle) = negative_cycle(nodes.len() + 1, &edges) else {
            break;
        };
        for edge in cycle {
            if let Some(assignment) = edge.carried {
                assignments[assignment].holder = nodes[edge.to];
            }
        }
    }
    let moved = assignments
        .iter()
        .filter(|assignment| assignment.holder != assignment.group.leader);
    let handovers = moved.map(|assignment| Handover {
        group: assignment.group.name.clone(),
        from: assignment.group.leader,
        to: assignment.holder,
    });
    handovers.collect()
}

/// Builds the graph. The edge between two nodes carries the group that costs the fewest moves to
/// pass between them. Nodes are indexed in ID order, and the hub comes last.
fn edges(assignments: &[Assignment<'_>], nodes: &[u64]) -> Vec<Edge> {
    let hub = nodes.len();
    let mut load = vec![0_i64; hub];
    let mut cheapest = vec![vec![None; hub]; hub];
    for (index, assignment) in assignments.iter().enumerate() {
        // A holder is always one of its group's eligible nodes.
        let Ok(from) = nodes.binary_search(&assignment.holder) else {
            continue;
        };
        load[from] += 1;
        for node in assignment
            .open
            .iter()
            .filter(|&&node| node != assignment.holder)
        {
            if let Ok(to) = nodes.binary_search(node) {
                let offer = (assignment.moves(*node), index);
                let best = cheapest[from][to].get_or_insert(offer);
                *best = offer.min(*best);
            }
        }
    }
    let edge = |from, to, cost, carried| Edge {
        from,
        to,
        cost,
        carried,
    };
    let mut edges = Vec::new();
    for (from, (offers, load)) in cheapest.into_iter().zip(load).enumerate() {
        let offers = offers.into_iter().enumerate();
        edges.extend(offers.filter_map(|(to, offer)| {
            let (moves, assignment) = offer?;
            Some(edge(from, to, moves, Some(assignment)))
        }));
        // Gaining a group costs (load + 1)^2 - load^2, and losing one costs (load - 1)^2 - load^2.
        edges.push(edge(from, hub, UNEVEN * (2 * load + 1), None));
        edges.push(edge(hub, from, UNEVEN * (1 - 2 * load), None));
    }
    edges
}
