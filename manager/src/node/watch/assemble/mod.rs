//! Combines the reports of all nodes into a cluster status. This module does no I/O.

mod observe;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::observe::Observations;
use super::cluster_status::{
    ClusterStatus, GroupHealth, GroupView, MemberView, NodeView, Problem, Reach,
};
use super::report::{FollowerReport, GroupReport, Liveness, NodeReport};
use crate::data::zones::Zone;
use crate::observation::peers::{GroupVerdict, VoterState};
use crate::plan::voters;
use crate::{GroupName, GroupRecord, GroupRole, MetaState, NodeStanding};

/// Builds the cluster status from the nodes' reports. For a node that did not respond, `reports`
/// holds the reason instead.
///
/// A node is never considered alive based on stale information. A node counts as a group's leader
/// only if it sent a report itself, and a majority acknowledged it within the election timeout. The
/// liveness of each follower comes from that leader's report.
///
/// The verdicts are also based on this node's own `observations`.
pub(crate) fn assemble_with(
    reports: BTreeMap<u64, Result<NodeReport, String>>,
    meta: &MetaState,
    mut observations: Observations,
) -> ClusterStatus {
    observations.add_nodes(&reports, meta);
    let groups = groups(&reports, meta, &mut observations);
    let mut nodes = nodes(reports, meta);
    for node in &mut nodes {
        node.vitals = observations.vitals.remove(&node.node);
        node.leads = groups
            .iter()
            .filter(|group| group.leader == Some(node.node))
            .count();
    }
    let mut problems = problems(&nodes, &groups);
    problems.extend(zone_problems(meta));
    problems.extend(unfinished(&groups, meta));
    ClusterStatus {
        uid: meta.uid,
        problems,
        at_risk: at_risk(&groups, meta),
        nodes,
        groups,
        // Only a running node knows the lowest release.
        lowest_release: None,
        awaiting_addition: BTreeMap::new(),
    }
}

fn nodes(
    mut reports: BTreeMap<u64, Result<NodeReport, String>>,
    meta: &MetaState,
) -> Vec<NodeView> {
    let known = meta.admitted().map(|entry| entry.record.node);
    let responding = reports.iter().filter(|(_, report)| report.is_ok());
    let ids: BTreeSet<_> = known.chain(responding.map(|(&node, _)| node)).collect();
    let view = |node| {
        let entry = meta.nodes.get(&node);
        let record = entry.map(|entry| &entry.record);
        let reach = match reports.remove(&node) {
            Some(Ok(report)) => Reach::Reached(Box::new(report)),
            Some(Err(why)) => Reach::Unreachable(why),
            None => Reach::Unreachable("it was not asked".to_owned()),
        };
        NodeView {
            node,
            standing: entry.map(|entry| entry.standing),
            addresses: record.map_or_else(Vec::new, |record| record.addresses.clone()),
            data: record.map_or_else(String::new, |record| record.data.clone()),
            leads: 0,
            reach,
            zone: meta.zone(node).cloned(),
            vitals: None,
            refusal: None,
            is_restarting: false,
            fault: None,
        }
    };
    ids.into_iter().map(view).collect()
}

/// The reports that the nodes have sent about the same group, by node ID.
type Reports<'a> = BTreeMap<u64, &'a GroupReport>;

fn groups(
    reports: &BTreeMap<u64, Result<NodeReport, String>>,
    meta: &MetaState,
    observations: &mut Observations,
) -> Vec<GroupView> {
    let mut by_group: BTreeMap<&GroupName, Reports<'_>> = BTreeMap::new();
    for name in meta.groups.keys() {
        by_group.entry(name).or_default();
    }
    for (&node, report) in reports {
        let Ok(report) = report else {
            continue;
        };
        for group in &report.groups {
            by_group
                .entry(&group.status.name)
                .or_default()
                .insert(node, group);
        }
    }

    let mut views = Vec::new();
    for (name, by_node) in by_group {
        let mut view = group(name, &by_node, meta);
        let is_known = view.members.iter().any(|member| member.role.is_some());
        let voters = view.members.iter().filter(|member| {
            // If no responding node knows the membership, use the desired roles.
            let role = if is_known { member.role } else { member.goal };
            role == Some(GroupRole::Voter)
        });
        for voter in voters.clone() {
            let has_responded = reports.get(&voter.node).is_some_and(Result::is_ok);
            observations.add_replica(&view, &by_node, voter, has_responded);
        }

        view.verdict = observations
            .table
            .verdict(view.id, voters.map(|voter| voter.node));
        view.verdict.factor = meta.voters_wanted(name);
        for voter in &mut view.verdict.voters {
            let vitals = observations.vitals.get(&voter.node);
            voter.may_not_restart = vitals.is_some_and(|vitals| vitals.may_not_reopen(name));
        }

        let is_bootstrapped =
            is_known || meta.groups.get(name).is_some_and(|record| record.founded);
        view.health = health(&view, is_bootstrapped);
        views.push(view);
    }
    views
}

/// Describes a group, apart from its verdict and its health.
fn group(name: &GroupName, by_node: &Reports<'_>, meta: &MetaState) -> GroupView {
    let goal = meta.groups.get(name);
    // Prefer a replica that has a membership, then the newest term, and then the longest log. The
    // term matters because a partitioned leader may not know that it was replaced.
    let newest = by_node.values().copied().max_by_key(|replica| {
        let has_membership = !replica.status.voters.is_empty();
        (has_membership, term(replica), replica.status.last_log_index)
    });
    let leader = by_node
        .iter()
        .map(|(&node, &replica)| (node, replica))
        .filter(|(_, replica)| replica.leads())
        .max_by_key(|&(_, replica)| term(replica));
    let members = members(by_node, leader, newest, goal);
    let id = match (goal, newest) {
        (Some(goal), _) => goal.id,
        (None, Some(replica)) => replica.status.id.get(),
        (None, None) => 0,
    };
    GroupView {
        name: name.clone(),
        id,
        leader: leader.map(|(node, _)| node),
        term: newest.map_or_else(String::new, |group| group.status.term.clone()),
        last_log_index: leader.and_then(|(_, group)| group.status.last_log_index),
        // A group that is not in the meta state is placed by the application, so it counts as
        // settled.
        settled: goal.is_none() || members.iter().all(|member| member.role == member.goal),
        members,
        health: GroupHealth::NotFounded,
        verdict: GroupVerdict::default(),
        is_unused: false,
        zone_policy: meta
            .zone_settings(name)
            .map(|settings| settings.policy.clone()),
    }
}

/// Returns a key for sorting reports by term. Terms are compared by numeric value if they have one,
/// then by the length of their text, and then by the text itself.
fn term(group: &GroupReport) -> (Option<u64>, usize, &str) {
    let text = group.status.term.as_str();
    (group.term, text.len(), text)
}

fn members(
    by_node: &Reports<'_>,
    leader: Option<(u64, &GroupReport)>,
    newest: Option<&GroupReport>,
    goal: Option<&GroupRecord>,
) -> Vec<MemberView> {
    let membership = leader.map(|(_, group)| group).or(newest);
    let (voters, learners): (&[u64], &[u64]) = match membership {
        Some(report) => (&report.status.voters, &report.status.learners),
        None => (&[], &[]),
    };
    let mut ids: BTreeSet<_> = voters.iter().chain(learners).copied().collect();
    if let Some(goal) = goal {
        ids.extend(goal.voters.iter().chain(&goal.learners));
    }

    let followers = leader
        .and_then(|(_, group)| group.followers.as_deref())
        .unwrap_or_default();
    let view = |node: u64| {
        let own = by_node.get(&node).copied();
        let seen = followers.iter().find(|follower| follower.node == node);
        let leads = leader.is_some_and(|(leader, _)| leader == node);
        let role = if voters.contains(&node) {
            Some(GroupRole::Voter)
        } else if learners.contains(&node) {
            Some(GroupRole::Learner)
        } else {
            None
        };
        MemberView {
            node,
            role,
            goal: goal.and_then(|goal| goal.role(node)),
            liveness: liveness(leads, seen, own, leader.is_some()),
            lag_entries: if leads {
                Some(0)
            } else {
                seen.and_then(|seen| seen.lag_entries)
            },
            lag: seen.map(|seen| seen.lag),
            applied_index: own.and_then(|own| own.status.applied_index),
            failure: own.and_then(|own| own.status.failure.clone()),
        }
    };
    ids.into_iter().map(view).collect()
}

fn liveness(
    leads: bool,
    seen: Option<&FollowerReport>,
    own: Option<&GroupReport>,
    has_leader: bool,
) -> Liveness {
    if own.is_some_and(|own| own.status.failure.is_some()) {
        return Liveness::Dead;
    }
    if leads {
        return Liveness::Alive;
    }
    match seen {
        Some(seen) => seen.liveness,
        // The leader does not track this node, so its liveness in the group is unknown.
        None if has_leader => Liveness::Unknown,
        None if own.is_some() => Liveness::Alive,
        None => Liveness::Dead,
    }
}

/// Summarizes the verdict on a group.
fn health(group: &GroupView, is_bootstrapped: bool) -> GroupHealth {
    let dead: BTreeSet<u64> = group
        .members
        .iter()
        .filter(|member| member.role.is_some() && member.liveness == Liveness::Dead)
        .map(|member| member.node)
        .collect();
    let down = group
        .verdict
        .impaired()
        .filter(|voter| voter.state == VoterState::Down)
        .map(|voter| voter.node);
    match group.leader {
        Some(_) if dead.is_empty() => GroupHealth::Healthy,
        Some(_) => GroupHealth::Degraded(dead),
        None if !is_bootstrapped => GroupHealth::NotFounded,
        None if group.verdict.can_commit() => GroupHealth::Leaderless,
        None => GroupHealth::Lost(down.collect()),
    }
}

fn problems(nodes: &[NodeView], groups: &[GroupView]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for view in nodes {
        let mut of_node = |what| problems.push(node_problem(view.node, what));
        match &view.reach {
            Reach::Unreachable(why) => of_node(format!("it does not respond: {why}")),
            Reach::Reached(report) => {
                for warning in &report.timing {
                    of_node(warning.to_string());
                }
                if view.standing.is_none() || view.standing == Some(NodeStanding::Removed) {
                    of_node("it responds but is not in the cluster".to_owned());
                }
            }
        }
    }

    for view in groups {
        let mut of_group = |node, what| {
            problems.push(Problem {
                node,
                group: Some(view.name.clone()),
                what,
            })
        };
        for member in &view.members {
            if let Some(failure) = &member.failure {
                of_group(
                    Some(member.node),
                    format!("it has failed on this node: {failure}"),
                );
            }
        }
        match &view.health {
            GroupHealth::Healthy => {}
            GroupHealth::Degraded(dead) => of_group(None, format!("dead: {dead:?}")),
            GroupHealth::Leaderless => of_group(None, "it has no leader".to_owned()),
            GroupHealth::Lost(dead) => {
                of_group(
                    None,
                    format!("a majority of its voters is unavailable; dead: {dead:?}"),
                );
            }
            GroupHealth::NotFounded => of_group(None, "it is not bootstrapped yet".to_owned()),
        }
    }
    problems
}

/// Returns a problem that concerns one node, and no particular group.
const fn node_problem(node: u64, what: String) -> Problem {
    Problem {
        node: Some(node),
        group: None,
        what,
    }
}

/// Returns a problem that concerns no particular node or group.
const fn cluster_problem(what: String) -> Problem {
    Problem {
        node: None,
        group: None,
        what,
    }
}

/// Returns the groups that would have no quorum without the voters of one zone, with those zones.
fn at_risk(groups: &[GroupView], meta: &MetaState) -> BTreeMap<GroupName, BTreeSet<Zone>> {
    let mut risks = BTreeMap::new();
    for group in groups {
        let verdict = &group.verdict;
        let needed: BTreeSet<Zone> = verdict
            .voters
            .iter()
            .filter(|voter| voter.state < VoterState::Down)
            .filter_map(|voter| meta.zone(voter.node))
            .filter(|&zone| !verdict.survives(&|node| meta.zone(node) == Some(zone)))
            .cloned()
            .collect();
        if !needed.is_empty() {
            risks.insert(group.name.clone(), needed);
        }
    }
    risks
}

/// Returns the changes that have begun but have not ended.
fn unfinished(groups: &[GroupView], meta: &MetaState) -> Vec<Problem> {
    let operations = &meta.operations;
    let mut problems = Vec::new();
    for operation in &operations.running {
        problems.push(cluster_problem(format!(
            "operation {} ({}) is in progress",
            operation.id, operation.intent
        )));
    }

    for entry in meta.admitted() {
        let node = entry.record.node;
        let is_leaving = meta.is_vacating(node) || !meta.is_joining_or_member(node);
        if !is_leaving || operations.removes(node) {
            continue;
        }
        let remedy = if meta.is_joining_or_member(node) {
            "if that was interrupted, repeat it, or add the node again to keep it"
        } else {
            "if that was interrupted, repeat it"
        };
        problems.push(node_problem(node, format!("it is being removed; {remedy}")));
    }

    // Report desired voters that are still learners although no running change explains it. Their
    // groups tolerate fewer failures than their records suggest.
    let mut missing_votes = BTreeMap::<u64, usize>::new();
    for group in groups.iter().filter(|group| group.leader.is_some()) {
        for member in &group.members {
            let lacks_vote = member.goal == Some(GroupRole::Voter)
                && member.role == Some(GroupRole::Learner)
                && meta.is_full_member(member.node)
                && !meta.is_losing_vote(&group.name, member.node)
                && !operations.adds(member.node)
                && meta.replica_move(&group.name).is_none();
            if lacks_vote {
                *missing_votes.entry(member.node).or_default() += 1;
            }
        }
    }
    for (node, count) in missing_votes {
        problems.push(node_problem(
            node,
            format!("it does not vote in {count} groups in which it should"),
        ));
    }
    problems
}

/// Returns the problems that keep the manager from applying the zone policies.
fn zone_problems(meta: &MetaState) -> Vec<Problem> {
    let Some(zones) = &meta.zones else {
        return Vec::new();
    };
    let mut problems = Vec::new();

    let spreads = !zones.nodes.is_empty() && zones.groups.values().any(|group| group.policy.spread);
    if spreads {
        for paused in voters::paused(meta) {
            problems.push(node_problem(paused.node(), paused.to_string()));
        }
    }

    let preferred: BTreeSet<_> = zones
        .groups
        .values()
        .flat_map(|group| &group.policy.leader_zones)
        .collect();
    for zone in preferred {
        let mut nodes = zones.nodes.iter().filter(|&(_, other)| other == zone);
        let lack = if nodes.clone().next().is_none() {
            "no node is in it"
        } else if nodes.all(|(&node, _)| meta.is_read_replica(node)) {
            "it has only read replicas"
        } else {
            continue;
        };
        problems.push(cluster_problem(format!(
            "zone {zone} is preferred for leaders, but {lack}"
        )));
    }
    problems
}
