//! Plans which node should lead each group.
//!
//! Each group goes to one of its best-ranked candidates (see the `rank` module). The best assignment
//! spreads leaders as evenly as that allows, and among such assignments needs the fewest transfers.
//! This is a minimum-cost flow problem. An assignment is optimal if no exchange of groups around a
//! cycle of nodes lowers its cost, so the planner cancels such cycles until none is left. It
//! finds them with the Bellman-Ford algorithm.
//!
//! An extra hub vertex lets a cycle change how many groups a node leads. One edge runs from the hub
//! to the node that gives up a group, and another runs from the node that gains a group back to the
//! hub.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::rank::Rank;
use crate::GroupName;
use crate::observation::peers::Fitness;

/// The planner's view of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LedGroup {
    /// The group's name.
    pub(crate) name: GroupName,
    /// The current leader. Groups without a leader cannot be transferred, so they are not planned.
    pub(crate) leader: u64,
    /// The voters that are currently able to lead.
    pub(crate) candidates: BTreeSet<u64>,
    /// The rank of each candidate. Only the candidates with the best, or lowest, rank are chosen. A
    /// missing entry counts as the best possible rank.
    pub(crate) ranks: BTreeMap<u64, Rank>,
}

impl LedGroup {
    pub(crate) fn rank(&self, node: u64) -> Rank {
        self.ranks.get(&node).copied().unwrap_or_default()
    }

    /// Returns whether no voter is excluded for a reason that may be temporary, such as lag,
    /// slowness or a broken link.
    pub(crate) fn can_use_every_voter(&self) -> bool {
        self.ranks.iter().all(|(node, rank)| {
            rank.fitness == Fitness::Fit && rank.cuts == 0 && self.candidates.contains(node)
        })
    }
}

/// A voter that could become the next leader of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) node: u64,
    pub(crate) rank: Rank,
    /// The number of log entries that the voter lacks.
    pub(crate) lag: u64,
}

/// Returns the best of `candidates` as the next leader of one group. `salt` breaks ties, so that
/// groups with different salts go to different nodes.
pub(crate) fn successor(candidates: impl Iterator<Item = Candidate>, salt: u64) -> Option<u64> {
    // Prefer the best rank, and then the smallest lag.
    let best = candidates.min_by_key(|candidate| {
        let tie_breaker = candidate.node ^ salt;
        (candidate.rank.as_leader(), candidate.lag, tie_breaker)
    })?;
    Some(best.node)
}

/// A planned leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handover {
    /// The group's name.
    pub(crate) group: GroupName,
    /// The current leader.
    pub(crate) from: u64,
    /// The desired leader.
    pub(crate) to: u64,
}

/// Returns the leadership transfers that spread the leaders of `groups` evenly, sorted by group
/// name.
///
/// After the transfers, no node could hand a group to a node that leads at least two fewer groups,
/// either directly or through other nodes. Nodes that are not fit receive no group, and keep
/// only the groups that have no fit candidate. As few groups as possible move, and each group moves at
/// most once, and never to a replica that is more likely to be damaged than its leader. The same
/// input gives the same plan on every node.
pub(crate) fn balance(groups: &[LedGroup]) -> Vec<Handover> {
    let assignments = groups.iter().map(|group| {
        Assignment::new(group, |node| {
            let rank = group.rank(node);
            rank.fitness == Fitness::Fit && rank.doubt <= group.rank(group.leader).doubt
        })
    });
    solve(assignments.collect())
}

/// Returns the leadership transfers that move every group led by `node` to another candidate, where
/// one exists. Those groups are spread as evenly as possible, and no other group moves. The node is
/// about to stop, so a candidate that is not fit is better than none.
pub(crate) fn drain(groups: &[LedGroup], node: u64) -> Vec<Handover> {
    let assignments = groups.iter().map(|group| {
        if group.leader != node {
            return Assignment::pinned(group);
        }
        Assignment::new(group, |candidate| {
            candidate != node && group.rank(candidate).fitness < Fitness::Unable
        })
    });
    solve(assignments.collect())
}

/// A group, the nodes that it may be assigned to, and its leader in the plan so far.
#[derive(Debug)]
struct Assignment<'a> {
    group: &'a LedGroup,
    eligible: Vec<u64>,
    holder: u64,
}

impl<'a> Assignment<'a> {
    fn new(group: &'a LedGroup, may_lead: impl Fn(u64) -> bool) -> Self {
        let allowed = group
            .candidates
            .iter()
            .copied()
            .filter(|&node| may_lead(node));
        let position = |node| group.rank(node).as_leader();
        let best = allowed.clone().map(position).min();
        let eligible: Vec<_> = allowed
            .filter(|&node| Some(position(node)) == best)
            .collect();
        let Some(&first) = eligible.first() else {
            return Self::pinned(group);
        };
        // If the leader cannot stay, start with any candidate. Cycle cancelling finds the best one.
        let is_leader_eligible = eligible.contains(&group.leader);
        Self {
            group,
            eligible,
            holder: if is_leader_eligible {
                group.leader
            } else {
                first
            },
        }
    }

    fn pinned(group: &'a LedGroup) -> Self {
        Self {
            group,
            eligible: vec![group.leader],
            holder: group.leader,
        }
    }

    /// Returns each node that the group could move to, with the offer for that move. `index` is the
    /// position of this assignment.
    fn offers(&self, index: usize) -> impl Iterator<Item = (u64, Offer)> {
        let others = self.eligible.iter().filter(|&&node| node != self.holder);
        others.map(move |&node| {
            let offer = Offer {
                moves: self.moves(node),
                assignment: index,
            };
            (node, offer)
        })
    }

    /// Returns how the total number of transfers changes (-1, 0 or 1) if the plan assigns this
    /// group to `node` instead of the node chosen so far.
    fn moves(&self, node: u64) -> i64 {
        let is_moved_now = self.holder != self.group.leader;
        let would_be_moved = node != self.group.leader;
        match (is_moved_now, would_be_moved) {
            (false, true) => 1,
            (true, false) => -1,
            (false, false) | (true, true) => 0,
        }
    }
}

/// The weight of imbalance in the cost of a plan, relative to one leadership transfer.
///
/// Imbalance is measured as the sum, over all nodes, of the squared number of groups that the node
/// leads. That sum is smallest when leaders are spread evenly. The weight is large enough that
/// imbalance outweighs any possible number of transfers.
const UNEVEN: i64 = 1 << 32;

fn solve(mut assignments: Vec<Assignment<'_>>) -> Vec<Handover> {
    assignments.sort_by(|one, other| one.group.name.cmp(&other.group.name));
    let nodes: BTreeSet<u64> = assignments
        .iter()
        .flat_map(|assignment| assignment.eligible.iter().copied())
        .collect();
    let nodes: Vec<u64> = nodes.into_iter().collect();

    let mut graph = Graph::new(&nodes);
    for (index, assignment) in assignments.iter().enumerate() {
        graph.add(index, assignment);
    }
    // Each cycle lowers the cost by at least one, so the loop terminates.
    loop {
        let edges = graph.edges();
        let Some(cycle) = negative_cycle(nodes.len() + 1, &edges) else {
            break;
        };
        debug_assert!(
            cycle.iter().map(|edge| edge.cost).sum::<i64>() < 0,
            "a cycle lowers the cost"
        );
        for edge in cycle {
            if let Some(index) = edge.carried {
                let assignment = &mut assignments[index];
                debug_assert_eq!(
                    assignment.holder, nodes[edge.from],
                    "a cycle moves each group at most once"
                );
                graph.remove(index, assignment);
                assignment.holder = nodes[edge.to];
                graph.add(index, assignment);
            }
        }
    }

    assignments
        .iter()
        .filter(|assignment| assignment.holder != assignment.group.leader)
        .map(|assignment| Handover {
            group: assignment.group.name.clone(),
            from: assignment.group.leader,
            to: assignment.holder,
        })
        .collect()
}

/// A group that could move from one node to another. The lowest offer is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// The change in the number of transfers.
    moves: i64,
    /// The index of the group's assignment.
    assignment: usize,
}

/// The graph that the planner searches for cycles. It is updated as groups move, so that the cost of a
/// cycle does not grow with the number of groups.
///
/// There is one vertex per node, numbered in node ID order. An edge from one node to another stands
/// for moving one group's leadership between them. Of the groups that could move, the edge uses the
/// one that adds the fewest transfers to the plan.
///
/// The last vertex is an extra one, the hub. Its edges carry the cost of changing the number of
/// groups that a node leads.
struct Graph<'a> {
    nodes: &'a [u64],
    /// The number of groups that each vertex leads.
    loads: Vec<i64>,
    /// The groups that could move from each vertex, by the vertex that they could move to.
    offers: Vec<BTreeMap<usize, BTreeSet<Offer>>>,
}

impl<'a> Graph<'a> {
    fn new(nodes: &'a [u64]) -> Self {
        Self {
            nodes,
            loads: vec![0; nodes.len()],
            offers: vec![BTreeMap::new(); nodes.len()],
        }
    }

    /// Returns the vertex of `node`, which must be eligible for some group.
    fn vertex(&self, node: u64) -> usize {
        self.nodes.partition_point(|&other| other < node)
    }

    fn add(&mut self, index: usize, assignment: &Assignment<'_>) {
        let from = self.vertex(assignment.holder);
        self.loads[from] += 1;
        for (node, offer) in assignment.offers(index) {
            let to = self.vertex(node);
            self.offers[from].entry(to).or_default().insert(offer);
        }
    }

    fn remove(&mut self, index: usize, assignment: &Assignment<'_>) {
        let from = self.vertex(assignment.holder);
        self.loads[from] -= 1;
        for (node, offer) in assignment.offers(index) {
            let to = self.vertex(node);
            self.offers[from].entry(to).or_default().remove(&offer);
        }
    }

    fn edges(&self) -> Vec<Edge> {
        let hub = self.nodes.len();
        let mut edges = Vec::new();
        for (from, (offers, load)) in self.offers.iter().zip(&self.loads).enumerate() {
            for (&to, offers) in offers {
                if let Some(offer) = offers.first() {
                    edges.push(Edge {
                        from,
                        to,
                        cost: offer.moves,
                        carried: Some(offer.assignment),
                    });
                }
            }

            // Gaining a group costs (load + 1)^2 - load^2, and losing one costs (load - 1)^2 - load^2.
            edges.push(Edge {
                from,
                to: hub,
                cost: UNEVEN * (2 * load + 1),
                carried: None,
            });
            edges.push(Edge {
                from: hub,
                to: from,
                cost: UNEVEN * (1 - 2 * load),
                carried: None,
            });
        }
        edges
    }
}

/// A directed edge with a cost.
#[derive(Clone, Copy, Debug)]
struct Edge {
    from: usize,
    to: usize,
    cost: i64,
    /// The index of the group whose leadership is transferred along this edge, if any.
    carried: Option<usize>,
}

/// Returns a cycle with a negative total cost, if there is one. The result is deterministic for a
/// given edge order.
fn negative_cycle(vertices: usize, edges: &[Edge]) -> Option<Vec<&Edge>> {
    // Start from every vertex at zero cost, because the cycle may be anywhere.
    let mut cost = vec![0; vertices];
    let mut predecessors: Vec<Option<&Edge>> = vec![None; vertices];
    // Without a negative cycle, costs stop falling within one round per vertex.
    for _ in 0..=vertices {
        let mut last_improved = None;
        for edge in edges {
            let through = cost[edge.from] + edge.cost;
            if through < cost[edge.to] {
                cost[edge.to] = through;
                predecessors[edge.to] = Some(edge);
                last_improved = Some(edge.to);
            }
        }
        // If no cost has fallen, there is no negative cycle.
        let improved = last_improved?;
        // This usually finds a cycle long before the last round.
        if let Some(cycle) = cycle_before(improved, &predecessors) {
            return Some(cycle);
        }
    }
    None
}

/// Follows the `predecessors` back from `vertex`, and returns the cycle that they lead to, if any.
fn cycle_before<'a>(mut vertex: usize, predecessors: &[Option<&'a Edge>]) -> Option<Vec<&'a Edge>> {
    // Walking back one step per vertex ends on a cycle, unless a vertex has no predecessor.
    for _ in 0..predecessors.len() {
        vertex = predecessors[vertex]?.from;
    }

    let end = vertex;
    let mut cycle = Vec::new();
    loop {
        let edge = predecessors[vertex]?;
        cycle.push(edge);
        vertex = edge.from;
        if vertex == end {
            return Some(cycle);
        }
    }
}
