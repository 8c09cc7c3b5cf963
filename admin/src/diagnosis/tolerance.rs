//! Works out which further failures the groups that are served would survive.

use std::collections::{BTreeMap, BTreeSet};

use super::words::{any_node, count, join};
use crate::overview::{GroupSeen, Overview};

/// The voters of a group.
pub(super) struct Voters {
    pub(super) working: BTreeSet<u64>,
    pub(super) down: BTreeSet<u64>,
}

impl Voters {
    pub(super) fn of(overview: &Overview, group: &GroupSeen) -> Self {
        let (mut working, mut down) = (BTreeSet::new(), BTreeSet::new());
        for voter in group
            .members
            .iter()
            .filter(|it| ["leader", "voter"].contains(&&*it.role))
        {
            let node = overview.nodes.iter().find(|it| it.node == voter.node);
            let is_node_down = node.is_some_and(|it| it.has_symptom("disk_stalled"))
                // The leader may reach a node that the node with the overview does not.
                || node.is_some_and(|it| it.silent.is_some()) && voter.life != "alive";
            match is_node_down || ["dead", "failed"].contains(&&*voter.life) {
                true => down.insert(voter.node),
                false => working.insert(voter.node),
            };
        }
        Self { working, down }
    }

    /// Returns the number of voters that form a majority.
    pub(super) fn majority(&self) -> usize {
        usize::midpoint(self.working.len(), self.down.len()) + 1
    }
}

/// Describes the failures that cause no outage, or the nodes whose failure would cause one.
pub(super) fn describe(overview: &Overview) -> String {
    let served = overview.groups.iter().filter(|it| it.leader.is_some());
    let (mut least, mut needed) = (None::<usize>, BTreeMap::<u64, usize>::new());
    for voters in served.map(|it| Voters::of(overview, it)) {
        let spare = voters.working.len().saturating_sub(voters.majority());
        least = Some(least.map_or(spare, |it| it.min(spare)));
        for &node in voters.working.iter().filter(|_| spare == 0) {
            *needed.entry(node).or_default() += 1;
        }
    }
    match (least, needed.values().max()) {
        (None, _) => String::new(),
        (_, Some(&most)) => {
            let limit = if needed.values().all(|&it| it == most) {
                ""
            } else {
                "up to "
            };
            let (needed, most) = (
                any_node(&needed.into_keys().collect()),
                count(most, "group", "groups"),
            );
            format!("Losing {needed} would stop {limit}{most}.")
        }
        (Some(spare), None) => {
            let vital = overview.zones.iter().filter(|it| it.needed_by > 0);
            let zones = match join(vital.map(|it| &it.name), "or") {
                _ if overview.zones.is_empty() => String::new(),
                vital if vital.is_empty() => ", and so can any zone".to_owned(),
                vital => format!(", but the zone {vital} cannot"),
            };
            format!(
                "Any {} can fail without stopping a group{zones}.",
                count(spare, "node", "nodes")
            )
        }
    }
}
