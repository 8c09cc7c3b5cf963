//! The parts of the cluster status that concern zones.

use std::collections::{BTreeMap, BTreeSet};

use crate::watch::cluster_status::{GroupView, MemberView, Problem};
use crate::watch::report::Liveness;
use crate::zones::{Zone, spread};
use crate::{GroupName, GroupRole, MetaState};

/// Returns the groups that would have no quorum without the voters of one zone, with those zones.
pub(super) fn at_risk(
    groups: &[GroupView],
    meta: &MetaState,
) -> BTreeMap<GroupName, BTreeSet<Zone>> {
    let risks = groups.iter().map(|group| {
        let is_known = group.members.iter().any(|member| member.role.is_some());
        // If no responding node knows the membership, use the desired roles.
        let role = |member: &MemberView| if is_known { member.role } else { member.goal };
        let members = group.members.iter();
        let voters = members.filter(|member| role(member) == Some(GroupRole::Voter));
        let alive = voters.clone().filter(|it| it.liveness != Liveness::Dead);
        let alive: Vec<_> = alive.map(|member| meta.zone(member.node)).collect();
        let count = voters.count();
        let is_needed = |zone: &&&Zone| {
            let left = alive.iter().filter(|other| **other != Some(**zone));
            left.count() * 2 <= count
        };
        let needed = alive.iter().flatten().filter(is_needed);
        let needed: BTreeSet<Zone> = needed.copied().cloned().collect();
        (group.name.clone(), needed)
    });
    risks.filter(|(_, zones)| !zones.is_empty()).collect()
}

/// Returns the problems that keep the manager from applying the zone policies.
pub(super) fn problems(meta: &MetaState) -> Vec<Problem> {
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
    let paused = spread::paused(meta).filter(|_| spreads);
    let paused = paused.map(|paused| problem(Some(paused.node()), paused.to_string()));
    let mut empty: BTreeSet<_> = policies.flat_map(|it| &it.leader_zones).collect();
    empty.retain(|zone| zones.nodes.values().all(|other| other != *zone));
    let empty = empty.into_iter().map(|zone| {
        let what = format!("zone {zone} is preferred for leaders, but no node is in it");
        problem(None, what)
    });
    paused.chain(empty).collect()
}
