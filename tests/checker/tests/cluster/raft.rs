//! Runs the checker on a small Raft model with message loss and crashes. The correct model must
//! produce no violations, whichever nodes are observed and when. Each injected bug must be found.

use quicraft_checker::cluster::{
    ClusterChecker, EntryView, GroupView, LeaderIds, Limits, LogId, LogView, NodeView, Observation,
    Violation, Vote,
};

const NODES: usize = 5;
const STEPS: usize = 600;

/// A small random number generator (SplitMix64), so that a seed determines the run.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }
}

/// A bug to inject into the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Nodes vote for any candidate, however short its log is.
    VotesBlindly,
    /// A crash loses the vote.
    ForgetsItsVote,
    /// A crash loses the end of the log, although it was acknowledged.
    AcknowledgesEarly,
    /// A leader commits entries that only one other node has.
    CountsTooFew,
    /// A follower keeps entries that conflict with the leader's.
    KeepsWhatItHas,
    /// A node applies an entry twice.
    AppliesTwice,
    /// A follower applies entries whether or not they are committed.
    AppliesEarly,
}

#[derive(Clone, Default)]
struct Node {
    boot: u128,
    vote: Vote,
    leads: bool,
    /// The log, in which entry `index` is stored at `index - 1`.
    log: Vec<EntryView>,
    committed: usize,
    applied: usize,
    digest: u64,
    purged: usize,
    /// On a leader, the number of entries that each node is known to have.
    has: [usize; NODES],
}

impl Node {
    fn last(&self) -> (u64, u64, usize) {
        let leader = self
            .log
            .last()
            .map_or((0, 0), |entry| (entry.id.term, entry.id.leader));
        (leader.0, leader.1, self.log.len())
    }

    fn propose(&mut self, payload: u64) {
        let index = self.log.len() as u64 + 1;
        let id = LogId {
            term: self.vote.term,
            leader: self.vote.node,
            index,
        };
        self.log.push(EntryView { id, payload });
    }

    fn apply(&mut self, times: u64) {
        let payload = self.log[self.applied].payload;
        for _ in 0..times {
            self.digest = self.digest.wrapping_mul(31).wrapping_add(payload);
        }
        self.applied += 1;
    }

    fn view(&self) -> GroupView {
        let id = |index: usize| {
            let entry = index.checked_sub(1).and_then(|at| self.log.get(at));
            entry.map(|entry| entry.id)
        };
        GroupView {
            group: 1,
            term: self.vote.term,
            vote: Some(self.vote),
            saved_vote: Some(self.vote),
            leads: self.leads,
            last_log: id(self.log.len()),
            committed: id(self.committed),
            applied: id(self.applied),
            purged: id(self.purged),
            log: Some(LogView {
                from: self.purged as u64 + 1,
                entries: self.log.get(self.purged..).unwrap_or_default().to_vec(),
            }),
            digest: Some(self.digest),
            ..GroupView::default()
        }
    }
}

struct Cluster {
    dice: Dice,
    ids: LeaderIds,
    bug: Option<Bug>,
    nodes: Vec<Node>,
    proposed: u64,
}

impl Cluster {
    fn step(&mut self) {
        let (at, other) = (self.dice.below(NODES), self.dice.below(NODES));
        match self.dice.below(40) {
            0 => self.elect(at),
            1 => self.crash(at),
            2..10 if self.nodes[at].leads => {
                self.proposed += 1;
                self.nodes[at].propose(self.proposed);
            }
            10..28 if self.nodes[at].leads && at != other => self.replicate(at, other),
            28..32 if self.nodes[at].leads => self.commit(at),
            32..39 => self.apply(at),
            39 if self.dice.below(4) == 0 => self.nodes[at].purged = self.nodes[at].applied,
            _ => {}
        }
    }

    /// Makes node `at` campaign, reaching a random subset of the others.
    fn elect(&mut self, at: usize) {
        let term = self.nodes[at].vote.term + self.dice.below(2) as u64;
        let asked = Vote {
            term,
            node: at as u64 + 1,
            committed: false,
        };
        if !self.outweighs(asked, self.nodes[at].vote) {
            return;
        }
        self.nodes[at].leads = false;
        self.nodes[at].vote = asked;
        let last = self.nodes[at].last();
        let mut votes = 1;
        for other in 0..NODES {
            let blind = self.bug == Some(Bug::VotesBlindly);
            let reached = other != at && self.dice.below(3) > 0;
            let grants = self.outweighs(asked, self.nodes[other].vote)
                && (blind || last >= self.nodes[other].last());
            if reached && grants {
                self.nodes[other].vote = asked;
                self.nodes[other].leads = false;
                votes += 1;
            }
        }
        if votes * 2 > NODES {
            let leader = &mut self.nodes[at];
            leader.vote.committed = true;
            leader.leads = true;
            leader.has = [0; NODES];
            leader.propose(0);
        }
    }

    /// Returns whether a node may change its vote from `was` to `now`.
    fn outweighs(&self, now: Vote, was: Vote) -> bool {
        match self.ids {
            LeaderIds::PerTermAndNode => now > was,
            LeaderIds::PerTerm => now.term > was.term,
        }
    }

    fn crash(&mut self, at: usize) {
        let bug = self.bug;
        let node = &mut self.nodes[at];
        node.boot += 1;
        node.leads = false;
        // The state machine is not synced, so entries after the purged ones are applied again.
        node.committed = node.applied.min(node.committed);
        match bug {
            Some(Bug::ForgetsItsVote) => node.vote = Vote::default(),
            Some(Bug::AcknowledgesEarly) => {
                let kept = node.log.len().saturating_sub(3).max(node.applied);
                node.log.truncate(kept);
            }
            _ => {}
        }
    }

    /// Replicates more of the leader's log to node `other`.
    fn replicate(&mut self, at: usize, other: usize) {
        let leader = self.nodes[at].clone();
        let count = self.dice.below(leader.log.len() + 1).max(leader.has[other]);
        let keeps = self.bug == Some(Bug::KeepsWhatItHas);
        let follower = &mut self.nodes[other];
        if follower.vote.term > leader.vote.term
            || (follower.vote.term == leader.vote.term && follower.vote > leader.vote)
        {
            self.nodes[at].leads = self.dice.below(2) == 0;
            return;
        }
        follower.vote = leader.vote;
        follower.leads = false;
        for index in 0..count {
            match follower.log.get(index) {
                Some(has) if keeps || *has == leader.log[index] => {}
                Some(_) => {
                    follower.log.truncate(index);
                    follower.log.push(leader.log[index]);
                }
                None => follower.log.push(leader.log[index]),
            }
        }
        let knows = leader.committed.min(count);
        follower.committed = follower.committed.max(knows);
        // The acknowledgement may be lost.
        if self.dice.below(4) > 0 {
            self.nodes[at].has[other] = count;
        }
    }

    fn commit(&mut self, at: usize) {
        let (bug, leader) = (self.bug, &mut self.nodes[at]);
        leader.has[at] = leader.log.len();
        let mut has = leader.has;
        has.sort_unstable();
        let quorum = if bug == Some(Bug::CountsTooFew) {
            NODES - 2
        } else {
            NODES / 2
        };
        let reached = has[quorum];
        let ours = |entry: &EntryView| {
            (entry.id.term, entry.id.leader) == (leader.vote.term, leader.vote.node)
        };
        let is_ours = reached > 0 && ours(&leader.log[reached - 1]);
        if is_ours {
            leader.committed = leader.committed.max(reached);
        }
    }

    fn apply(&mut self, at: usize) {
        let goes_wrong = self.dice.below(20) == 0;
        let (bug, node) = (self.bug, &mut self.nodes[at]);
        let early = bug == Some(Bug::AppliesEarly) && goes_wrong;
        let may = if early {
            node.log.len()
        } else {
            node.committed
        };
        if node.applied < may.min(node.log.len()) {
            node.apply(if bug == Some(Bug::AppliesTwice) && goes_wrong {
                2
            } else {
                1
            });
        }
    }

    fn observation(&mut self) -> Observation {
        let mut nodes = Vec::new();
        for (at, node) in self.nodes.iter().enumerate() {
            // Some nodes cannot be queried.
            if self.dice.below(5) > 0 {
                nodes.push(NodeView {
                    node: at as u64 + 1,
                    boot: node.boot,
                    groups: vec![node.view()],
                    ..NodeView::default()
                });
            }
        }
        Observation {
            nodes,
            ..Observation::default()
        }
    }
}

/// Runs the model and returns the first violations found.
fn run(seed: u64, ids: LeaderIds, bug: Option<Bug>) -> Vec<Violation> {
    let limits = Limits {
        leader_ids: ids,
        groups: Some(Vec::new()),
        ..Limits::default()
    };
    let mut checker = ClusterChecker::new(limits);
    let nodes = vec![Node::default(); NODES];
    let mut cluster = Cluster {
        dice: Dice(seed),
        ids,
        bug,
        nodes,
        proposed: 0,
    };
    for _ in 0..STEPS {
        for _ in 0..=cluster.dice.below(4) {
            cluster.step();
        }
        let observation = cluster.observation();
        let found = checker.observe(&observation);
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}

#[test]
fn correct_raft_has_no_violations() {
    for ids in [LeaderIds::PerTermAndNode, LeaderIds::PerTerm] {
        for seed in 0..100 {
            assert_eq!(run(seed, ids, None), [], "{ids:?}, seed {seed}");
        }
    }
}

/// Returns how many of 40 runs find a violation, and the names of the violations.
fn found(bug: Bug, ids: LeaderIds) -> (usize, Vec<String>) {
    let mut names = Vec::new();
    let mut runs = 0;
    for seed in 0..40 {
        let found = run(seed, ids, Some(bug));
        runs += usize::from(!found.is_empty());
        let name = |violation: &Violation| {
            let words = format!("{violation:?}");
            words
                .split([' ', '{'])
                .next()
                .unwrap_or_default()
                .to_owned()
        };
        names.extend(found.iter().map(name));
    }
    names.sort_unstable();
    names.dedup();
    (runs, names)
}

#[test]
fn each_injected_bug_is_found() {
    for ids in [LeaderIds::PerTermAndNode, LeaderIds::PerTerm] {
        for (bug, at_least) in [
            (Bug::VotesBlindly, 10),
            (Bug::ForgetsItsVote, 30),
            (Bug::AcknowledgesEarly, 7),
            (Bug::CountsTooFew, 5),
            (Bug::KeepsWhatItHas, 15),
            (Bug::AppliesTwice, 3),
            (Bug::AppliesEarly, 15),
        ] {
            let (runs, names) = found(bug, ids);
            println!("{ids:?} {bug:?}: {runs} of 40: {names:?}");
            assert!(runs >= at_least, "{ids:?} {bug:?}: {runs}");
        }
    }
}
