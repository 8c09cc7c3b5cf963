//! The model of three nodes in one group, and the invariants that every step must preserve.

use super::super::rule::{Floor, Standing};

const NODES: usize = 3;
const TERMS: u8 = 3;
const ENTRIES: usize = 9;
const CHANGES: u8 = 4;

/// A term and an index, ordered the way openraft compares logs.
type Point = (u8, u8);

/// Selects which parts of the rejoin rule are enabled.
#[derive(Clone, Copy)]
pub(super) struct Parts {
    pub(super) follows: bool,
    pub(super) votes: bool,
    pub(super) campaigns: bool,
    /// Whether a node still knows that it is rejoining after it restarts.
    pub(super) kept: bool,
    /// Whether a node that is still catching up may vote. If so, it votes only for a candidate
    /// whose log includes the entry that the node itself must reach.
    pub(super) for_others: bool,
}

pub(super) const ALL: Parts = Parts {
    follows: true,
    votes: true,
    campaigns: true,
    kept: true,
    for_others: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Members {
    voters: u8,
    learners: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    by: u8,
    members: Option<Members>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Log {
    entries: [Entry; ENTRIES],
    len: usize,
}

impl Log {
    fn of(&self) -> &[Entry] {
        &self.entries[..self.len]
    }

    fn push(&mut self, entry: Entry) {
        self.entries[self.len] = entry;
        self.len += 1;
    }

    fn cut(&mut self, len: usize) {
        self.entries[len..].fill(Entry::default());
        self.len = self.len.min(len);
    }

    fn point(&self, len: usize) -> Option<Point> {
        let last = len.checked_sub(1)?;
        Some((self.entries[last].term, u8::try_from(last).ok()?))
    }

    fn last(&self) -> Option<Point> {
        self.point(self.len)
    }

    fn members(&self, len: usize) -> Members {
        let entries = self.entries[..len].iter().rev();
        entries
            .filter_map(|it| it.members)
            .next()
            .unwrap_or_default()
    }

    /// Returns the length of the common prefix of two logs.
    fn common(&self, other: &Self) -> usize {
        let both = self.of().iter().zip(other.of());
        both.take_while(|(a, b)| a == b).count()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    term: u8,
    leads: bool,
    log: Log,
    committed: usize,
    left: Option<Option<Floor<u8, Point>>>,
    standing: Standing<u8, Point>,
    came_back: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct World {
    nodes: [Node; NODES],
    /// Every entry that was ever acknowledged.
    committed: Log,
    wrote: bool,
    restarted: bool,
    changes: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A node is elected by its own vote and the votes of the nodes in the bit set.
    Elect(usize, u8),
    /// The leader's next entry reaches a follower, which acknowledges it.
    Append(usize, usize),
    Write(usize),
    /// A leader (the first index) removes a node (the second index) from the group.
    Remove(usize, usize),
    Add(usize, usize),
    /// A node rejoins without its log.
    Back(usize),
    /// A leader (the first index) tells a rejoining node (the second index) which log entry it must
    /// reach. A voter (the third index) confirms the leadership.
    Tell(usize, usize, usize),
    Restart(usize),
}

const fn bit(node: usize) -> u8 {
    1 << node
}

/// Returns whether `nodes` form a majority of the voters.
const fn decide(members: Members, nodes: u8) -> bool {
    (members.voters & nodes).count_ones() * 2 > members.voters.count_ones()
}

impl World {
    /// Creates the initial model state. Node 0 is the leader, and all nodes have the same log, with
    /// one entry for each voter set in `memberships`.
    pub(super) fn new(memberships: &[u8]) -> Self {
        let mut log = Log::default();
        for &voters in memberships {
            log.push(Entry {
                term: 1,
                by: 0,
                members: Some(Members {
                    voters,
                    learners: 0,
                }),
            });
        }
        let node = |leads| Node {
            term: 1,
            leads,
            log,
            committed: if leads { log.len } else { 0 },
            left: None,
            standing: Standing::Whole,
            came_back: false,
        };
        Self {
            nodes: [node(true), node(false), node(false)],
            committed: log,
            wrote: false,
            restarted: false,
            changes: 0,
        }
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for one in 0..NODES {
            steps.extend(
                (0..8_u8)
                    .filter(|with| with & bit(one) == 0)
                    .map(|with| Step::Elect(one, with)),
            );
            steps.extend([Step::Write(one), Step::Back(one), Step::Restart(one)]);
            for other in (0..NODES).filter(|&other| other != one) {
                steps.extend([
                    Step::Append(one, other),
                    Step::Remove(one, other),
                    Step::Add(one, other),
                ]);
                steps.extend((0..NODES).map(|by| Step::Tell(one, other, by)));
            }
        }
        steps
    }

    /// Returns the model state after `step`, or `None` if the step is not possible in this state.
    /// Returns an error if the step violates an invariant.
    pub(super) fn after(&self, parts: Parts, step: Step) -> Result<Option<Self>, &'static str> {
        let mut next = self.clone();
        let taken = match step {
            Step::Elect(node, with) => {
                let wins = next.nodes[node].term < TERMS && next.wins(parts, node, with);
                if wins && next.nodes[node].log.common(&next.committed) < next.committed.len {
                    return Err("a leader lacks what was acknowledged");
                }
                wins && next.add_entry(node, None)?
            }
            Step::Append(leader, to) => next.append(parts, leader, to)?,
            Step::Write(leader) => {
                let writes = !next.wrote && next.nodes[leader].leads;
                next.wrote = true;
                writes && next.add_entry(leader, None)?
            }
            Step::Remove(leader, node) => next.change(leader, node, false)?,
            Step::Add(leader, node) => next.change(leader, node, true)?,
            Step::Back(node) => next.back(node),
            Step::Tell(leader, node, by) => next.tell(parts, leader, node, by),
            Step::Restart(node) => next.restart(parts, node),
        };
        Ok(taken.then_some(next))
    }

    /// Runs an election with `node` as the candidate. Returns whether `node` wins with its own vote
    /// and the votes of exactly the nodes in the bit set `with`.
    fn wins(&mut self, parts: Parts, node: usize, with: u8) -> bool {
        let candidate = &self.nodes[node];
        let (log, term) = (candidate.log, candidate.term + 1);
        let members = log.members(log.len);
        let may = candidate.standing.campaigns() || !parts.campaigns;
        if candidate.leads || !may || members.voters & bit(node) == 0 {
            return false;
        }
        let mut votes = bit(node);
        for (voter, it) in self.nodes.iter_mut().enumerate() {
            if with & members.voters & bit(voter) == 0 {
                continue;
            }
            let allowed = it.standing.votes_for(log.last().as_ref())
                && (parts.for_others || it.standing.campaigns());
            if (allowed || !parts.votes) && term > it.term && log.last() >= it.log.last() {
                (it.term, it.leads, it.committed) = (term, false, 0);
                votes |= bit(voter);
            }
        }
        let leader = &mut self.nodes[node];
        (leader.term, leader.leads) = (term, true);
        // Lost elections are skipped, because they would only change terms.
        votes == with | bit(node) && decide(members, votes)
    }

    /// Appends an entry on the leader, and commits it if the leader is a quorum by itself.
    fn add_entry(&mut self, leader: usize, members: Option<Members>) -> Result<bool, &'static str> {
        let it = &mut self.nodes[leader];
        if it.log.len == ENTRIES {
            return Ok(false);
        }
        let by = u8::try_from(leader).unwrap_or_default();
        let term = it.term;
        it.log.push(Entry { term, by, members });
        let len = it.log.len;
        self.commit(leader, bit(leader), len)?;
        Ok(true)
    }

    /// Commits the leader's first `len` entries if the nodes in the bit set `acked` form a quorum.
    /// Those nodes have acknowledged the entries.
    fn commit(&mut self, leader: usize, acked: u8, len: usize) -> Result<(), &'static str> {
        let it = &mut self.nodes[leader];
        let own = len > 0 && it.log.entries[len - 1].term == it.term;
        if len <= it.committed || !own || !decide(it.log.members(it.log.len), acked) {
            return Ok(());
        }
        it.committed = len;
        let log = it.log;
        if log.common(&self.committed) < self.committed.len.min(len) {
            return Err("two leaders acknowledge different entries");
        }
        for entry in &log.of()[self.committed.len.min(len)..len] {
            self.committed.push(*entry);
        }
        Ok(())
    }

    fn append(&mut self, parts: Parts, leader: usize, to: usize) -> Result<bool, &'static str> {
        let Node {
            term, log, leads, ..
        } = self.nodes[leader];
        let members = log.members(log.len);
        let follower = &mut self.nodes[to];
        let follows = follower.standing.follows(&term) || !parts.follows;
        let known = (members.voters | members.learners) & bit(to) != 0;
        if !leads || !known || !follows || follower.term > term {
            return Ok(false);
        }
        (follower.term, follower.leads, follower.committed) = (term, false, 0);
        let common = log.common(&follower.log);
        if common < log.len {
            follower.log.cut(common);
            follower.log.push(log.entries[common]);
        }
        let len = (common + 1).min(log.len);
        follower.standing = follower.standing.clone().at(follower.log.last().as_ref());
        if follower.standing == Standing::Whole {
            follower.left = None;
        }
        self.commit(leader, bit(leader) | bit(to), len)?;
        Ok(true)
    }

    /// Adds, promotes or removes one member, and returns whether that was possible. The previous
    /// change and an entry of the leader's own term must already be committed.
    fn change(&mut self, leader: usize, node: usize, adds: bool) -> Result<bool, &'static str> {
        let it = &self.nodes[leader];
        let mut members = it.log.members(it.log.len);
        let settled = members == it.log.members(it.committed);
        let own = it.committed > 0 && it.log.entries[it.committed - 1].term == it.term;
        if !it.leads || !settled || !own || self.changes == CHANGES {
            return Ok(false);
        }
        let (votes, learns) = (
            members.voters & bit(node) != 0,
            members.learners & bit(node) != 0,
        );
        let follower = &self.nodes[node];
        let acked = follower.term == it.term && follower.log.common(&it.log) > 0;
        match (adds, votes, learns) {
            (true, false, false) => members.learners |= bit(node),
            (true, false, true) if acked => {
                members.learners &= !bit(node);
                members.voters |= bit(node);
            }
            (false, true, _) | (false, _, true) => {
                members.voters &= !bit(node);
                members.learners &= !bit(node);
            }
            _ => return Ok(false),
        }
        self.changes += 1;
        self.add_entry(leader, Some(members))
    }

    /// Makes `node` delete its log and rejoin, if an up-to-date leader has committed its removal.
    fn back(&mut self, node: usize) -> bool {
        let out = self.nodes.iter().any(|it| {
            let members = it.log.members(it.log.len);
            let settled = it.log.members(it.committed) == members;
            let newest = it.committed == self.committed.len;
            it.leads && settled && newest && (members.voters | members.learners) & bit(node) == 0
        });
        let it = &mut self.nodes[node];
        if !out || it.came_back {
            return false;
        }
        *it = Node {
            term: 0,
            leads: false,
            log: Log::default(),
            committed: 0,
            left: Some(None),
            standing: Standing::Unknown,
            came_back: true,
        };
        true
    }

    fn tell(&mut self, parts: Parts, leader: usize, node: usize, by: usize) -> bool {
        let Node {
            term,
            log,
            committed,
            leads,
            ..
        } = self.nodes[leader];
        let members = log.members(log.len);
        let confirms = &mut self.nodes[by];
        let follows = confirms.standing.follows(&term) || !parts.follows;
        if !leads || !follows || confirms.term > term || !decide(members, bit(leader) | bit(by)) {
            return false;
        }
        if by != leader {
            (confirms.term, confirms.leads, confirms.committed) = (term, false, 0);
        }
        let first = log.of().iter().position(|entry| entry.term == term);
        let first = first.and_then(|index| log.point(index + 1));
        let it = &mut self.nodes[node];
        let Some(entry) = first.max(log.point(committed)) else {
            return false;
        };
        if it.standing != Standing::Unknown {
            return false;
        }
        let floor = Floor {
            leader: term,
            entry,
        };
        it.left = Some(Some(floor.clone()));
        it.standing = Standing::Below(floor).at(it.log.last().as_ref());
        true
    }

    fn restart(&mut self, parts: Parts, node: usize) -> bool {
        if self.restarted {
            return false;
        }
        self.restarted = true;
        let it = &mut self.nodes[node];
        let left = it.left.clone().filter(|_| parts.kept);
        (it.leads, it.committed) = (false, 0);
        it.standing = Standing::at_start(left, it.log.last().as_ref());
        true
    }

    /// Returns whether some node can be elected when all nodes can reach each other.
    pub(super) fn can_elect(&self, parts: Parts) -> bool {
        let mut all = self.clone();
        // The highest term has spread to every node.
        let highest = all.nodes.iter().map(|it| it.term).max().unwrap_or_default();
        for node in &mut all.nodes {
            (node.term, node.leads) = (highest, false);
        }
        (0..NODES).any(|node| {
            let others = (0..8_u8).filter(|with| with & bit(node) == 0);
            others
                .into_iter()
                .any(|with| all.clone().wins(parts, node, with))
        })
    }
}
