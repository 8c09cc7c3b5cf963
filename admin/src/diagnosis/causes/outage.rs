//! Chooses how to recover from an outage, based on the state of all nodes rather than on each cause
//! alone.
//!
//! A step that loses writes is advised only if the groups would lack a majority even after every
//! node that is expected back has returned. If fixing a running node could make that step
//! unnecessary, the fix is advised first.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::{GroupName, GroupVerdict, Voter, VoterState};

use quicraft_manager::health::SymptomKind;

use super::Cause;
use crate::diagnosis::{Advice, Step};
use crate::overview::RefusalKind;
use crate::overview::{GroupSeen, Health, NodeSeen, Overview};

/// The nodes that do not take part in the cluster at the moment.
#[derive(Clone)]
pub(super) struct Outage<'a> {
    overview: &'a Overview,
    /// The nodes that respond to the reporting node.
    responding: BTreeSet<u64>,
    /// The nodes that may be lost for good.
    doubtful: BTreeSet<u64>,
    /// The nodes that are expected back, because they are restarting, or are running and only lack
    /// some links.
    returning: BTreeSet<u64>,
    /// The returning nodes that have no replica left to open, and only need leaders to fill the empty ones.
    unfilled: BTreeSet<u64>,
    /// The nodes that are connected, but do not vote because they were restored.
    restored: BTreeSet<u64>,
    /// The nodes that respond, but have replicas that do not work until an operator has fixed them.
    broken: BTreeSet<u64>,
}

/// The health reasons of the [broken](Outage::broken) nodes.
const BREAKAGES: [SymptomKind; 3] = [
    SymptomKind::CannotOpen,
    SymptomKind::GroupFailed,
    SymptomKind::DiskStalled,
];

/// Returns `verdict` as it would be if the replicas worked on the nodes that `is_back` selects.
pub(super) fn revived(verdict: &GroupVerdict, is_back: impl Fn(u64) -> bool) -> GroupVerdict {
    let mut verdict = verdict.clone();
    for voter in &mut verdict.voters {
        if is_back(voter.node) {
            *voter = Voter::new(voter.node, VoterState::Working);
        }
        voter.unlinked.retain(|&peer| !is_back(peer));
    }
    verdict
}

impl<'a> Outage<'a> {
    /// Describes the outage that has the causes `silences`.
    pub(super) fn new(overview: &'a Overview, silences: &[Cause]) -> Self {
        let mut outage = Self {
            overview,
            responding: overview.responding_nodes().map(|node| node.node).collect(),
            doubtful: BTreeSet::new(),
            returning: BTreeSet::new(),
            unfilled: BTreeSet::new(),
            restored: BTreeSet::new(),
            broken: BTreeSet::new(),
        };
        for cause in silences {
            if cause.may_be_lost {
                outage.doubtful.extend(&cause.nodes);
            } else {
                outage.returning.extend(&cause.nodes);
            }
        }
        for node in &overview.nodes {
            // A node that is still opening its replicas has not shown yet what it holds.
            let is_opening =
                node.has_symptom(SymptomKind::Starting) && awaits_replica(overview, node.node);
            let is_cut_off = node.is_hidden && !outage.doubtful.contains(&node.node);
            if is_cut_off || node.has_symptom(SymptomKind::Stopping) {
                outage.returning.insert(node.node);
            }
            if is_opening {
                let is_new = outage.returning.insert(node.node);
                if is_new && has_finished_opening(overview, node) {
                    outage.unfilled.insert(node.node);
                }
            }
            if node.has_symptom(SymptomKind::Restored) {
                outage.restored.insert(node.node);
            }
            if BREAKAGES.iter().any(|&kind| node.has_symptom(kind)) {
                outage.broken.insert(node.node);
            }
        }
        outage
    }

    /// Returns the verdict on `group` as it would be if all silent nodes were down. The group's own
    /// verdict still counts a node that has just died, until its links have timed out.
    fn verdict_without_silent(&self, group: &GroupSeen) -> GroupVerdict {
        let mut verdict = group.verdict.clone();
        for voter in &mut verdict.voters {
            if !self.responding.contains(&voter.node) {
                voter.state = VoterState::Down;
            }
        }
        verdict
    }

    /// Returns the verdict on `group` as it would be once the nodes that `is_back` selects have returned.
    fn verdict_after_return(
        &self,
        group: &GroupSeen,
        is_back: impl Fn(u64) -> bool,
    ) -> GroupVerdict {
        let verdict = self.verdict_without_silent(group);
        let is_responding = |node| self.responding.contains(&node);
        let regains_silent_voter = verdict
            .voters
            .iter()
            .any(|voter| is_back(voter.node) && !is_responding(voter.node));
        // An empty replica counts as down, but it can vote for a replica that returns with the data.
        if regains_silent_voter && is_empty_on_responding_nodes(self.overview, group) {
            return revived(&verdict, |node| is_back(node) || is_responding(node));
        }
        revived(&verdict, is_back)
    }

    /// Returns the verdict on `group` as it would be once the expected nodes have returned.
    fn expected_verdict(&self, group: &GroupSeen) -> GroupVerdict {
        self.verdict_after_return(group, |node| self.returning.contains(&node))
    }

    /// Returns the groups that the responding nodes do not serve.
    fn unserved(&self) -> impl Iterator<Item = &'a GroupSeen> {
        self.overview
            .groups
            .iter()
            .filter(|group| !group.is_unused && !self.verdict_without_silent(group).is_served())
    }

    /// Returns whether only the doubtful nodes could give `group` its majority back.
    fn depends_on_doubtful(&self, group: &GroupSeen) -> bool {
        if self.expected_verdict(group).can_commit() {
            return false;
        }
        let may_return = |node| self.returning.contains(&node) || self.doubtful.contains(&node);
        self.verdict_after_return(group, may_return).is_served()
    }

    /// Returns the broken nodes that vote in a group that is down.
    fn needed_broken(&self) -> BTreeSet<u64> {
        self.unserved()
            .flat_map(|group| &group.verdict.voters)
            .filter(|voter| voter.state == VoterState::Down && self.broken.contains(&voter.node))
            .map(|voter| voter.node)
            .collect()
    }

    /// Returns whether `group` needs a restored voter even after the expected nodes have returned.
    fn depends_on_restored(&self, group: &GroupSeen) -> bool {
        let expected = self.expected_verdict(group);
        let is_restored = |node| self.restored.contains(&node);
        expected.voters.iter().any(|voter| is_restored(voter.node))
            && !expected.can_commit_without(&is_restored)
    }

    /// Returns whether a group that is down needs a restored voter.
    fn needs_restored(&self) -> bool {
        self.unserved().any(|group| self.depends_on_restored(group))
    }

    /// Returns a copy of this outage that counts the nodes with outdated data as `returning`,
    /// except for those in `nodes`. A node with outdated data is running, and its own finding
    /// covers the case that its data is lost.
    fn expecting_outdated_except(&self, nodes: &BTreeSet<u64>) -> Self {
        let mut outage = self.clone();
        for node in &self.overview.nodes {
            let is_outdated = node.refusal == Some(RefusalKind::PeerIsStale.into());
            if !is_outdated || nodes.contains(&node.node) {
                continue;
            }
            if self.doubtful.contains(&node.node) {
                outage.doubtful.remove(&node.node);
                outage.returning.insert(node.node);
            }
        }
        outage
    }

    /// Adds the steps for the case that the `nodes` of one cause are lost for good.
    pub(super) fn add_steps_if_lost(&self, advice: &mut Advice, nodes: &BTreeSet<u64>) {
        self.expecting_outdated_except(nodes)
            .add_steps(advice, nodes);
    }

    /// Returns the step that gives up the lost `nodes`.
    fn last_step(&self, nodes: &BTreeSet<u64>) -> Step {
        let lost_groups: Vec<_> = self
            .unserved()
            .filter(|group| self.depends_on_doubtful(group))
            .collect();
        let is_departing = self
            .overview
            .nodes
            .iter()
            .any(|node| node.is_departing && nodes.contains(&node.node));
        if lost_groups
            .iter()
            .any(|group| group.name == GroupName::meta())
        {
            Step::Recover
        } else if !lost_groups.is_empty() {
            Step::Repair {
                nodes: self.doubtful.clone(),
            }
        } else if is_departing {
            Step::other("follow the removal with `quicraft operations`")
        } else {
            Step::Replace {
                nodes: nodes.clone(),
            }
        }
    }

    fn add_steps(&self, advice: &mut Advice, nodes: &BTreeSet<u64>) {
        let is_down = self.unserved().next().is_some();
        let last = self.last_step(nodes);

        // While a group is down, the steps apply only if all doubtful nodes are lost, because those
        // nodes might still bring the group back.
        advice.lost = if is_down {
            self.doubtful.clone()
        } else {
            nodes.clone()
        };
        // The advice for a restored node waits for the doubtful nodes, so do not wait for it in turn.
        // Its readmission does come first, because it cannot finish its restore before that.
        let mut awaited = &self.returning - &self.restored;
        if self.needs_restored() {
            awaited = &awaited - &self.unfilled;
        }
        awaited.extend(self.readmissions().into_keys());
        if is_down && !awaited.is_empty() {
            advice.if_lost.push(Step::Await { nodes: awaited });
        }
        let broken = self.needed_broken();
        if !broken.is_empty() {
            advice.if_lost.push(Step::Fix { nodes: broken });
        }
        if self.needs_restored() && last != Step::Recover {
            advice.if_lost.push(Step::FinishRestore {
                on: self.restored.clone(),
            });
        }
        advice.if_lost.push(last);
    }

    /// Returns the advice for the nodes that have been restored.
    pub(super) fn advice_for_restored(&self) -> Advice {
        if let Some((node, peers)) = self.readmissions().pop_first() {
            return self.readmission(node, &peers).into();
        }
        if !self.needs_restored() {
            let text = "wait until the node has caught up; if a peer still refuses it, run `quicraft forget` there";
            return Step::other(text).into();
        }
        // An empty replica may get a leader only once the restore is finished, so do not wait for it.
        let awaited = &self.returning - &self.unfilled;
        for absent in [&awaited, &self.doubtful] {
            let nodes: BTreeSet<_> = absent.difference(&self.restored).copied().collect();
            if !nodes.is_empty() {
                return Step::Await { nodes }.into();
            }
        }
        let finish = Step::FinishRestore {
            on: self.restored.clone(),
        };
        let broken = self.needed_broken();
        if broken.is_empty() {
            return finish.into();
        }
        Advice {
            step: Step::Fix {
                nodes: broken.clone(),
            },
            lost: broken,
            if_lost: vec![finish],
        }
    }

    /// Returns the next step that readmits the restored `node` to the `peers` that have no link to it.
    fn readmission(&self, node: u64, peers: &BTreeSet<u64>) -> Step {
        let intact = peers - &self.restored;
        match peers.first() {
            // Either of two restored nodes may be the one that refuses the other.
            Some(&peer) if intact.is_empty() => Step::Forget {
                nodes: [node, peer].into(),
                on: [node, peer].into(),
            },
            _ => Step::Forget {
                nodes: [node].into(),
                on: intact,
            },
        }
    }

    /// Returns the restored nodes that still have to be readmitted, each with the responding nodes
    /// that have no link to it.
    fn readmissions(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        let mut readmissions = BTreeMap::new();
        for node in self.overview.responding_nodes() {
            if !self.restored.contains(&node.node) {
                continue;
            }
            let unlinked_peers: BTreeSet<_> = self
                .overview
                .responding_nodes()
                .filter(|peer| {
                    peer.unlinked.contains(&node.node) || node.unlinked.contains(&peer.node)
                })
                .map(|peer| peer.node)
                .collect();
            if !unlinked_peers.is_empty() {
                readmissions.insert(node.node, unlinked_peers);
            }
        }
        readmissions
    }
}

/// Returns whether `node` is a voter of a group in which its replica does not run, but may still do so.
fn awaits_replica(overview: &Overview, node: u64) -> bool {
    overview
        .groups
        .iter()
        .any(|group| is_down_in(group, node) && !is_empty_on_responding_nodes(overview, group))
}

/// Returns whether every replica of `node` that counts as down is either open and empty, or broken.
fn has_finished_opening(overview: &Overview, node: &NodeSeen) -> bool {
    let is_broken_in = |group: &GroupSeen| {
        BREAKAGES
            .iter()
            .filter_map(|&kind| node.symptom(kind))
            .any(|symptom| symptom.groups.contains(&group.name))
    };
    overview
        .groups
        .iter()
        .filter(|group| is_down_in(group, node.node))
        .all(|group| is_open_in(group, node.node) || is_broken_in(group))
}

fn is_open_in(group: &GroupSeen, node: u64) -> bool {
    group
        .members
        .iter()
        .any(|member| member.node == node && !member.is_down())
}

fn is_down_in(group: &GroupSeen, node: u64) -> bool {
    group
        .verdict
        .impaired()
        .any(|voter| voter.node == node && voter.state == VoterState::Down)
}

/// Returns whether every voter of `group` that responds has opened its replica and found it empty.
/// Those nodes report that they are starting, but only a silent node can have the group's data.
pub(super) fn is_empty_on_responding_nodes(overview: &Overview, group: &GroupSeen) -> bool {
    if group.health == Health::NotBootstrapped {
        return false;
    }
    let is_empty = |node: &NodeSeen| {
        is_open_in(group, node.node)
            && is_down_in(group, node.node)
            && node.has_symptom(SymptomKind::Starting)
    };
    let verdict = &group.verdict;
    let mut voters = overview
        .responding_nodes()
        .filter(|node| verdict.voters.iter().any(|voter| voter.node == node.node))
        .peekable();
    voters.peek().is_some() && voters.all(is_empty)
}
