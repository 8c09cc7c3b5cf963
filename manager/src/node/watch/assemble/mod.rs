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
pub fn assemble(
    reports: BTreeMap<u64, Result<NodeReport, String>>,
    meta: &MetaState,
) -> ClusterStatus {
    assemble_with(reports, meta, Observations::default())
}

/// Works like [`assemble`], and also bases the verdicts on this node's own `observations`.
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
        let led = groups
            .iter()
            .filter(|group| group.leader == Some(node.node));
        node.leads = led.count();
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
    let answered = reports.iter().filter(|(_, report)| report.is_ok());
    let ids: BTreeSet<_> = known.chain(answered.map(|(&node, _)| node)).collect();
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
    let mut by_node: BTreeMap<&GroupName, Reports<'_>> = BTreeMap::new();
    for name in meta.groups.keys() {
        by_node.entry(name).or_default();
    }
    for (&node, report) in reports {
        for group in report.iter().flat_map(|report| &report.groups) {
            by_node
                .entry(&group.status.name)
                .or_default()
                .insert(node, group);
        }
    }
    let views = by_node.into_iter().map(|(name, by_node)| {
        let mut view = group(name, &by_node, meta);
        let is_known = view.members.iter().any(|it| it.role.is_some());
        // If no responding node knows the membership, use the desired roles.
        let role = |member: &MemberView| if is_known { member.role } else { member.goal };
        let voters = view
            .members
            .iter()
            .filter(|it| role(it) == Some(GroupRole::Voter));
        for voter in voters.clone() {
            let has_responded = reports.get(&voter.node).is_some_and(Result::is_ok);
            let replicas = (&by_node, view.leader.is_some());
            observations.add_replica((name, view.id), replicas, voter, has_responded);
        }
        view.verdict = observations.table.judge(view.id, voters.map(|it| it.node));
        view.verdict.factor = meta.voters_wanted(name);
        for voter in &mut view.verdict.voters {
            let vitals = observations.vitals.get(&voter.node);
            voter.may_not_restart = vitals.is_some_and(|vitals| vitals.may_not_reopen(name));
        }
        let is_founded = is_known || meta.groups.get(name).is_some_and(|it| it.founded);
        view.health = health(&view, is_founded);
        view
    });
    views.collect()
}

/// Describes a group, apart from its verdict and its health.
fn group(name: &GroupName, by_node: &Reports<'_>, meta: &MetaState) -> GroupView {
    let goal = meta.groups.get(name);
    // Prefer the newest term, because a partitioned leader may not know that it was replaced.
    let replicas = by_node.values().copied();
    let newest = replicas.max_by_key(|it| {
        (
            !it.status.voters.is_empty(),
            term(it),
            it.status.last_log_index,
        )
    });
    let leaders = by_node.iter().filter(|(_, group)| group.leads());
    let leader = leaders.max_by_key(|(_, group)| term(group));
    let leader = leader.map(|(&node, group)| (node, *group));
    let members = members(by_node, leader, newest, goal);
    let id = newest.map(|group| group.status.id.get());
    let in_place = |member: &MemberView| member.role == member.goal;
    let zones = meta.zones.as_ref().and_then(|it| it.groups.get(name));
    GroupView {
        name: name.clone(),
        id: goal.map(|goal| goal.id).or(id).unwrap_or(0),
        leader: leader.map(|(node, _)| node),
        term: newest.map_or_else(String::new, |group| group.status.term.clone()),
        last_log_index: leader.and_then(|(_, group)| group.status.last_log_index),
        // A group that is not in the meta state is placed by the application, so it counts as
        // settled.
        settled: goal.is_none() || members.iter().all(in_place),
        members,
        health: GroupHealth::NotFounded,
        verdict: GroupVerdict::default(),
        is_unused: false,
        zone_policy: zones.map(|group| group.policy.clone()),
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
    let status = membership.map(|group| &group.status);
    let voters = status.map_or(&[][..], |status| &status.voters);
    let learners = status.map_or(&[][..], |status| &status.learners);
    let mut ids: BTreeSet<_> = voters.iter().chain(learners).copied().collect();
    if let Some(goal) = goal {
        ids.extend(goal.voters.iter().chain(&goal.learners));
    }
    let view = |node: u64| {
        let own = by_node.get(&node).copied();
        let failure = own.and_then(|own| own.status.failure.clone());
        let followers = leader.and_then(|(_, group)| group.followers.as_deref());
        let followers = followers.unwrap_or_default();
        let seen = followers.iter().find(|follower| follower.node == node);
        let leads = leader.is_some_and(|(leader, _)| leader == node);
        let role = if voters.contains(&node) {
            Some(GroupRole::Voter)
        } else {
            learners.contains(&node).then_some(GroupRole::Learner)
        };
        MemberView {
            node,
            role,
            goal: goal.and_then(|goal| goal.role(node)),
            liveness: liveness(leads, seen, own, leader.is_some()),
            lag_entries: if leads {
                Some(0)
            } else {
                seen.and_then(|it| it.lag_entries)
            },
            lag: seen.map(|seen| seen.lag),
            applied_index: own.and_then(|own| own.status.applied_index),
            failure,
        }
    };
    ids.into_iter().map(view).collect()
}

fn liveness(
    leads: bool,
    seen: Option<&FollowerReport>,
    own: Option<&GroupReport>,
    led: bool,
) -> Liveness {
    if own.is_some_and(|own| own.status.failure.is_some()) {
        return Liveness::Dead;
    }
    match (leads, seen, own) {
        (true, _, _) => Liveness::Alive,
        (_, Some(seen), _) => seen.liveness,
        // The leader does not track this node, so its liveness in the group is unknown.
        (_, None, _) if led => Liveness::Unknown,
        (_, None, Some(_)) => Liveness::Alive,
        (_, None, None) => Liveness::Dead,
    }
}

/// Summarizes the verdict on a group. `is_founded` is whether the group has been bootstrapped.
fn health(group: &GroupView, is_founded: bool) -> GroupHealth {
    let members = group.members.iter().filter(|it| it.role.is_some());
    let dead = members.filter(|it| it.liveness == Liveness::Dead);
    let dead = BTreeSet::from_iter(dead.map(|it| it.node));
    let down = group
        .verdict
        .impaired()
        .filter(|it| it.state == VoterState::Down);
    match group.leader {
        Some(_) if dead.is_empty() => GroupHealth::Healthy,
        Some(_) => GroupHealth::Degraded(dead),
        None if !is_founded => GroupHealth::NotFounded,
        None if group.verdict.can_commit() => GroupHealth::Leaderless,
        None => GroupHealth::Lost(down.map(|it| it.node).collect()),
    }
}

fn problems(nodes: &[NodeView], groups: &[GroupView]) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut note = |node, group: Option<&GroupView>, what| {
        let group = group.map(|view| view.name.clone());
        problems.push(Problem { node, group, what });
    };
    for view in nodes {
        let mut of_node = |what| note(Some(view.node), None, what);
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
        let mut of_group = |node, what| note(node, Some(view), what);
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

/// Returns the groups that would have no quorum without the voters of one zone, with those zones.
fn at_risk(groups: &[GroupView], meta: &MetaState) -> BTreeMap<GroupName, BTreeSet<Zone>> {
    let risks = groups.iter().map(|group| {
        let voters = group
            .verdict
            .voters
            .iter()
            .filter(|it| it.state < VoterState::Down);
        let zones = voters.filter_map(|it| meta.zone(it.node));
        let needed =
            zones.filter(|&zone| !group.verdict.survives(&|it| meta.zone(it) == Some(zone)));
        (group.name.clone(), BTreeSet::from_iter(needed.cloned()))
    });
    risks.filter(|(_, zones)| !zones.is_empty()).collect()
}

/// Returns the changes that have begun but have not ended.
fn unfinished(groups: &[GroupView], meta: &MetaState) -> Vec<Problem> {
    let operations = &meta.operations;
    let problem = |node, what| Problem {
        node,
        group: None,
        what,
    };
    let running = operations.running.iter().map(|it| {
        problem(
            None,
            format!("operation {} ({}) is in progress", it.id, it.intent),
        )
    });
    let nodes = meta.admitted().map(|entry| entry.record.node);
    let leaving = nodes.filter(|&it| meta.is_vacating(it) || !meta.stays(it));
    let leaving = leaving.filter(|&it| !operations.removes(it)).map(|node| {
        let remedy = match meta.stays(node) {
            true => "if that was interrupted, repeat it, or add the node again to keep it",
            false => "if that was interrupted, repeat it",
        };
        problem(Some(node), format!("it is being removed; {remedy}"))
    });
    // These groups tolerate fewer failures than their records suggest, and no move explains that.
    let mut missing = BTreeMap::<u64, usize>::new();
    for group in groups.iter().filter(|it| it.leader.is_some()) {
        let is_missing = |it: &&MemberView| {
            (it.goal, it.role) == (Some(GroupRole::Voter), Some(GroupRole::Learner))
                && meta.standing(it.node) == Some(NodeStanding::Member)
                && !meta.is_losing_vote(&group.name, it.node)
                && !operations.adds(it.node)
                && meta.replica_move(&group.name).is_none()
        };
        for member in group.members.iter().filter(is_missing) {
            *missing.entry(member.node).or_default() += 1;
        }
    }
    let missing = missing.into_iter().map(|(node, count)| {
        let what = format!("it does not vote in {count} groups in which it should");
        problem(Some(node), what)
    });
    running.chain(leaving).chain(missing).collect()
}

/// Returns the problems that keep the manager from applying the zone policies.
fn zone_problems(meta: &MetaState) -> Vec<Problem> {
    let Some(zones) = &meta.zones else {
        return Vec::new();
    };
    let problem = |node, what| Problem {
        node,
        group: None,
        what,
    };
    let policies = zones.groups.values().map(|group| &group.policy);
    let spreads = !zones.nodes.is_empty() && policies.clone().any(|policy| policy.spread);
    let paused = voters::paused(meta).filter(|_| spreads);
    let paused = paused.map(|paused| problem(Some(paused.node()), paused.to_string()));
    let mut empty: BTreeSet<_> = policies.flat_map(|it| &it.leader_zones).collect();
    empty.retain(|zone| zones.nodes.values().all(|other| other != *zone));
    let empty = empty.into_iter().map(|zone| {
        let what = format!("zone {zone} is preferred for leaders, but no node is in it");
        problem(None, what)
    });
    paused.chain(empty).collect()
}
