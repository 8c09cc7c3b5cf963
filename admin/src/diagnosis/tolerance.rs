//! Works out which further failures the groups that are served would survive.

use std::collections::BTreeMap;

use super::words::{any_node, count, join};
use crate::overview::Overview;

/// Describes the failures that cause no outage, or the nodes whose failure would cause one.
pub(super) fn describe(overview: &Overview) -> String {
    let (mut least, mut needed) = (None::<usize>, BTreeMap::<u64, usize>::new());
    for verdict in overview
        .groups
        .iter()
        .map(|it| it.verdict())
        .filter(|it| it.is_served())
    {
        let spare = verdict.spare();
        least = Some(least.map_or(spare, |it| it.min(spare)));
        for node in verdict.indispensable() {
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
