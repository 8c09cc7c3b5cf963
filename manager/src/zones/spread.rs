//! Plans the steps that spread each group's voters across zones. This module does no I/O.
//!
//! The planner chooses the best voters for a group, and returns one step towards them. A group
//! gains its new voters before it loses any, and a voter becomes a learner before it leaves. An
//! outage alone never causes a step, because a current voter stays eligible while it is down.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{GroupZones, SpreadRole, Zone, ZoneCommand};
use crate::GroupName;
use crate::meta::{GroupRecord, MetaState, NodeStanding};

/// The reason why no voters are moved at the moment. A plan that was made without knowing every
/// zone would move data needlessly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paused {
    /// The node is joining the cluster.
    Joining(u64),
    /// The node is a voter and has no zone.
    NoZone(u64),
}

impl Paused {
    /// Returns the node that spreading is waiting for.
    pub(crate) const fn node(self) -> u64 {
        match self {
            Self::Joining(node) | Self::NoZone(node) => node,
        }
    }
}

impl fmt::Display for Paused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("voters are not spread across zones until this node ")?;
        f.write_str(match self {
            Self::Joining(_) => "has joined or is removed",
            Self::NoZone(_) => "has a zone",
        })
    }
}

/// Returns the nodes that spreading is waiting for.
pub(crate) fn paused(state: &MetaState) -> impl Iterator<Item = Paused> {
    let staying = state.nodes.iter().filter(|it| !state.is_vacating(*it.0));
    staying.filter_map(|(&node, entry)| {
        let votes = || state.groups.values().any(|it| it.voters.contains(&node));
        match entry.standing {
            NodeStanding::Joining => Some(Paused::Joining(node)),
            _ => (state.zone(node).is_none() && votes()).then_some(Paused::NoZone(node)),
        }
    })
}

/// Returns the zone settings of `group`, if this module chooses its voters. The planner in
/// `replication` does that for a group with a replication factor.
pub(crate) fn settings<'a>(state: &'a MetaState, group: &GroupName) -> Option<&'a GroupZones> {
    let settings = state.zones.as_ref()?.groups.get(group)?;
    (settings.policy.spread && state.replication_factor(group).is_none()).then_some(settings)
}

/// Returns whether this module currently chooses the voters of `group`.
pub(crate) fn is_spread(state: &MetaState, group: &GroupName) -> bool {
    settings(state, group).is_some() && paused(state).next().is_none()
}

/// One step towards spreading the voters of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) group: GroupName,
    /// The group's voters before the step.
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) node: u64,
    pub(crate) role: SpreadRole,
}

impl From<Step> for ZoneCommand {
    fn from(step: Step) -> Self {
        Self::Assign {
            group: step.group,
            voters: step.voters,
            node: step.node,
            role: step.role,
        }
    }
}

/// A node that may vote in a group.
#[derive(Debug)]
struct Candidate<'a> {
    zone: &'a Zone,
    is_reachable: bool,
    /// Whether the node may be given a vote in a group that it does not belong to.
    is_recruitable: bool,
    /// The number of groups in which the node votes, including the steps planned so far.
    load: usize,
}

/// Returns the next step for every group whose voters can be spread better. Only nodes for which
/// `is_reachable` returns `true` receive new votes.
pub(crate) fn plan(state: &MetaState, is_reachable: impl Fn(u64) -> bool) -> Vec<Step> {
    let zones = state.zones.as_ref();
    let Some(zones) = zones.filter(|_| paused(state).next().is_none()) else {
        return Vec::new();
    };
    let mut candidates = BTreeMap::new();
    for (&node, zone) in &zones.nodes {
        if state.standing(node) != Some(NodeStanding::Member) || state.is_vacating(node) {
            continue;
        }
        let groups = state.groups.values();
        let load = groups.filter(|it| it.voters.contains(&node)).count();
        let is_standby = zones.groups.values().any(|it| it.standby.contains(&node));
        let candidate = Candidate {
            zone,
            is_reachable: is_reachable(node),
            // A node that is only a learner, in more than the meta group, is not meant to vote.
            is_recruitable: load > 0 || is_standby || state.groups_of(node).count() == 1,
            load,
        };
        candidates.insert(node, candidate);
    }
    let mut steps = Vec::new();
    for (name, record) in state.groups.iter().filter(|(_, record)| record.founded) {
        let Some(settings) = settings(state, name) else {
            continue;
        };
        let is_meta = state.meta.as_ref() == Some(name);
        let Some((node, role)) = next_step(record, settings, is_meta, &candidates) else {
            continue;
        };
        candidates.entry(node).and_modify(|it| match role {
            SpreadRole::Voter => it.load += 1,
            SpreadRole::Standby => it.load -= 1,
            SpreadRole::Released => {}
        });
        steps.push(Step {
            group: name.clone(),
            voters: record.voters.clone(),
            node,
            role,
        });
    }
    steps
}

fn next_step(
    record: &GroupRecord,
    settings: &GroupZones,
    is_meta: bool,
    candidates: &BTreeMap<u64, Candidate<'_>>,
) -> Option<(u64, SpreadRole)> {
    let best = best_voters(record, settings, is_meta, candidates);
    if let Some(&node) = best.iter().find(|node| !record.voters.contains(node)) {
        return Some((node, SpreadRole::Voter));
    }
    let is_staying = |node: &&u64| candidates.contains_key(node);
    let mut voters = record.voters.iter().filter(is_staying);
    if let Some(&node) = voters.find(|node| !best.contains(node)) {
        return Some((node, SpreadRole::Standby));
    }
    let standby = settings.standby.iter().filter(is_staying);
    let is_surplus = best.len() + standby.clone().count() > settings.voters;
    let node = standby.max().filter(|_| is_surplus)?;
    Some((*node, SpreadRole::Released))
}

/// Returns the nodes that should vote in a group, as evenly spread as the zones allow.
///
/// The result has fewer voters than desired if only the smaller set survives the loss of any zone.
/// For example, four voters in three zones lose their quorum with the zone that has two of them,
/// but three voters do not.
fn best_voters(
    record: &GroupRecord,
    settings: &GroupZones,
    is_meta: bool,
    candidates: &BTreeMap<u64, Candidate<'_>>,
) -> Vec<u64> {
    // The cost of making a node a voter: a standby already has the data, and other nodes need it.
    let cost = |node: u64, candidate: &Candidate<'_>| {
        if record.voters.contains(&node) {
            Some(u8::from(!candidate.is_reachable))
        } else if settings.standby.contains(&node) {
            candidate.is_reachable.then_some(2)
        } else {
            let is_free = is_meta || !record.learners.contains(&node);
            (is_free && candidate.is_reachable && candidate.is_recruitable).then_some(3)
        }
    };
    let pool = candidates.iter();
    let pool = pool.filter_map(|(&node, it)| Some((node, (it, cost(node, it)?))));
    let mut pool: BTreeMap<_, _> = pool.collect();
    let (mut best, mut in_zone) = (Vec::new(), BTreeMap::<&Zone, usize>::new());
    let mut surviving = None;
    while best.len() < settings.voters.max(1) {
        let next = pool.iter().min_by_key(|&(&node, &(it, cost))| {
            let count = in_zone.get(it.zone).copied().unwrap_or(0);
            // A preferred leader zone needs a voter, even if there are more zones than voters.
            let mut preferred = settings.policy.leader_zones.iter();
            let preference = preferred.position(|zone| count == 0 && zone == it.zone);
            (count, preference.unwrap_or(usize::MAX), cost, it.load, node)
        });
        let Some((&node, &(candidate, _))) = next else {
            break;
        };
        pool.remove(&node);
        best.push(node);
        *in_zone.entry(candidate.zone).or_default() += 1;
        if in_zone.values().all(|&lost| lost * 2 < best.len()) {
            surviving = Some(best.len());
        }
    }
    best.truncate(surviving.unwrap_or(best.len()));
    best
}
