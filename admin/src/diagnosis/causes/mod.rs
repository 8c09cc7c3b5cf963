//! Finds the causes of a cluster's problems, and assigns the trouble of each group to them.

mod credentials;
mod nodes;
mod outage;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::{GroupName, GroupVerdict, VoterState};

use self::nodes::{
    broken_links, distant_nodes, other_cluster, silent_nodes, symptoms, wrong_clocks,
};
use self::outage::{Outage, is_empty_on_responding_nodes, revived};
use super::effects::{Effect, Effects};
use super::{Advice, Step};
use crate::overview::{GroupSeen, Health, NodeSeen, Overview};

#[derive(Debug, Default)]
pub(super) struct Cause {
    pub(super) text: String,
    pub(super) advice: Advice,
    pub(super) details: Vec<String>,
    pub(super) effects: Effects,
    /// The nodes whose replicas may be down for this reason.
    pub(super) nodes: BTreeSet<u64>,
    /// The groups to which the cause is limited. An empty set means that it can affect any group.
    groups: BTreeSet<GroupName>,
    /// Whether the nodes may be lost for good, so that the remedy depends on the effects.
    may_be_lost: bool,
    /// Whether the cause is that the nodes do not respond.
    is_silence: bool,
}

impl Cause {
    fn new(text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::with_step(text, Step::other(remedy))
    }

    fn with_step(text: impl Into<String>, step: Step) -> Self {
        Self {
            text: text.into(),
            advice: step.into(),
            ..Self::default()
        }
    }

    fn affecting(mut self, effect: Effect, nodes: &BTreeSet<u64>) -> Self {
        for &node in nodes {
            self.effects.add_node(effect, node);
        }
        self
    }

    /// Returns whether this cause accounts for the trouble of `group`.
    fn explains(&self, overview: &Overview, group: &GroupSeen) -> bool {
        let verdict = &group.verdict;
        let impairs_voter = verdict
            .impaired()
            .any(|voter| self.nodes.contains(&voter.node));
        if !impairs_voter {
            return false;
        }
        let concerns_group = self.groups.is_empty() || self.groups.contains(&group.name);
        if !concerns_group {
            return false;
        }
        if self.is_silence && !verdict.is_served() {
            return needs_silent_nodes(overview, verdict)
                || is_empty_on_responding_nodes(overview, group);
        }
        true
    }
}

/// Returns every cause that has an effect.
pub(super) fn find(overview: &Overview) -> Vec<Cause> {
    // If most members belong to another cluster, report only that. The reporting node knows nothing
    // about those members, and their cluster may be healthy.
    if let Some(cause) = other_cluster(overview) {
        return vec![cause];
    }
    let mut causes = silent_nodes(overview);
    let outage = Outage::new(overview, &causes);
    for cause in causes.iter_mut().filter(|cause| cause.may_be_lost) {
        outage.add_steps_if_lost(&mut cause.advice, &cause.nodes);
    }
    causes.extend(symptoms(overview, &outage));
    causes.extend(broken_links(overview));
    // Only the causes up to here can explain the trouble of a group.
    let unexplained = assign_groups(overview, &mut causes);
    causes.extend(unexplained);

    causes.extend(credentials::find(overview));
    causes.extend(wrong_clocks(overview));
    causes.extend(distant_nodes(overview));
    causes.extend(warnings::find(overview));
    causes.extend(warnings::awaiting_addition(overview));
    if causes.is_empty() {
        causes.extend(warnings::unready(overview));
    }
    causes
}

/// Adds the trouble of each group to the `causes` that explain it. Returns further causes for the
/// groups that none of them explains.
fn assign_groups(overview: &Overview, causes: &mut [Cause]) -> Vec<Cause> {
    let mut unexplained = BTreeMap::new();
    for group in &overview.groups {
        let Some(effect) = effect_on(overview, group) else {
            continue;
        };
        let mut is_explained = false;
        for cause in causes.iter_mut() {
            if effect != Effect::Unused && cause.explains(overview, group) {
                cause.effects.add_group(effect, &group.name);
                is_explained = true;
            }
        }
        if !is_explained {
            let (text, remedy) = default_cause(overview, group, effect);
            let cause = unexplained
                .entry(text)
                .or_insert_with(|| Cause::new(text, remedy));
            cause.effects.add_group(effect, &group.name);
        }
    }
    unexplained.into_values().collect()
}

/// Returns whether a group would be served if all nodes responded.
fn needs_silent_nodes(overview: &Overview, verdict: &GroupVerdict) -> bool {
    let is_silent = |id| !overview.responding_nodes().any(|node| node.node == id);
    revived(verdict, is_silent).is_served()
}

fn effect_on(overview: &Overview, group: &GroupSeen) -> Option<Effect> {
    let verdict = &group.verdict;
    if group.is_unused {
        return Some(Effect::Unused);
    }
    if !verdict.is_served() {
        return Some(Effect::Unavailable);
    }
    if !verdict.is_complete() {
        let only_lags = verdict.voters.len() >= verdict.factor
            && verdict
                .impaired()
                .all(|voter| voter.state == VoterState::Behind);
        if only_lags {
            return Some(Effect::Lagging);
        }
        return Some(Effect::Degraded);
    }
    let has_member_change = overview
        .operations
        .iter()
        .any(|operation| operation.changes_members);
    let is_changing = has_member_change || overview.rebalancing.moves.contains_key(&group.name);
    if !group.settled && !is_changing {
        return Some(Effect::Unsettled);
    }
    None
}

/// Returns the next step towards retiring the shards that no responding node declares.
fn remedy_for_unused(overview: &Overview) -> &'static str {
    let versions: BTreeSet<_> = overview.nodes.iter().map(|node| &node.version).collect();
    let releases: BTreeSet<_> = overview.nodes.iter().map(|node| node.release).collect();
    if overview.nodes.iter().any(|node| node.silent.is_some()) {
        "start the nodes that are down; if one is lost, see docs/shards.md#adding-and-retiring-a-set"
    } else if versions.len() > 1 || releases.len() > 1 {
        "finish the upgrade, or declare the shards again"
    } else if overview.active_release < overview.release.own {
        "declare them again, or check the status once the cluster has switched to this release"
    } else {
        "once you need no rollback, delete them with `quicraft shards retire NAME`"
    }
}

/// Returns the cause and the remedy for trouble in a group that no problem of a node explains.
fn default_cause(
    overview: &Overview,
    group: &GroupSeen,
    effect: Effect,
) -> (&'static str, &'static str) {
    let verdict = &group.verdict;
    let is_listed = |id: u64| overview.nodes.iter().any(|node| node.node == id);
    let has_removed_voter = verdict.voters.iter().any(|voter| !is_listed(voter.node));
    match effect {
        Effect::Unused => (
            "the application no longer declares some shards",
            remedy_for_unused(overview),
        ),
        _ if group.health == Health::NotBootstrapped => (
            "some groups have not been bootstrapped yet",
            "wait a moment; if this lasts, start their nodes, which `quicraft groups` lists",
        ),
        Effect::Unavailable if overview.has_unfinished_repair => (
            "a repair has not finished",
            "follow it with `quicraft operations`; if it has failed, run `quicraft repair` again",
        ),
        Effect::Unavailable if has_removed_voter => (
            "some groups depend on nodes that have been removed",
            "run `quicraft repair` again for the lost nodes",
        ),
        Effect::Unavailable => (
            "some groups have not elected a leader, although their nodes respond",
            "wait a few seconds; if this lasts, see docs/runbook/not-ready.md",
        ),
        Effect::Degraded if verdict.factor > overview.possible_voters() => (
            "the cluster has fewer nodes than a replication factor",
            "add a node with `quicraft add`, or lower the factor with `quicraft replicas`",
        ),
        Effect::Degraded if verdict.factor > verdict.voters.len() => (
            "some groups lack replicas",
            "follow their copies with `quicraft rebalance wait`; if none begins, check that the other nodes have room",
        ),
        Effect::Degraded | Effect::Lagging => (
            "some replicas do not keep up with their leaders",
            "wait a few seconds; if this lasts, find them with `quicraft groups` and read their nodes' logs",
        ),
        _ => (
            "a change of members has not finished",
            "wait for the cluster to finish it; `quicraft groups` shows the current members",
        ),
    }
}

/// Groups the node IDs by key. A node is listed under every key that `keys` returns for it.
fn nodes_by<'a, K: Ord, I: IntoIterator<Item = K>>(
    overview: &'a Overview,
    keys: impl Fn(&'a NodeSeen) -> I,
) -> BTreeMap<K, BTreeSet<u64>> {
    let mut grouped = BTreeMap::<_, BTreeSet<_>>::new();
    for node in &overview.nodes {
        for key in keys(node) {
            grouped.entry(key).or_default().insert(node.node);
        }
    }
    grouped
}
