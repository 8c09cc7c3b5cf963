//! Works out which further failures the groups that are served would survive.

use std::collections::BTreeMap;

use super::words::{any_node, count, join};
use crate::overview::{Overview, ZoneSeen};

/// Describes the failures that cause no outage, or the nodes whose failure would cause one.
pub(super) fn describe(overview: &Overview) -> String {
    let mut spare_counts = Vec::new();
    // For each node that some groups cannot do without, the number of those groups.
    let mut dependent_groups = BTreeMap::<u64, usize>::new();
    for group in &overview.groups {
        let verdict = &group.verdict;
        if !verdict.is_served() {
            continue;
        }
        spare_counts.push(verdict.spare());
        for node in verdict.indispensable() {
            *dependent_groups.entry(node).or_default() += 1;
        }
    }

    let Some(least_spare) = spare_counts.into_iter().min() else {
        return String::new();
    };
    let Some(&most_groups) = dependent_groups.values().max() else {
        return format!(
            "Any {} can fail without stopping a group{}.",
            count(least_spare, "node", "nodes"),
            zone_clause(&overview.zones)
        );
    };
    let is_exact = dependent_groups
        .values()
        .all(|&groups| groups == most_groups);
    let up_to = if is_exact { "" } else { "up to " };
    format!(
        "Losing {} would stop {up_to}{}.",
        any_node(&dependent_groups.into_keys().collect()),
        count(most_groups, "group", "groups")
    )
}

/// Returns the clause that says which zones can fail, or nothing if the cluster has no zones.
fn zone_clause(zones: &[ZoneSeen]) -> String {
    if zones.is_empty() {
        return String::new();
    }
    let needed = zones.iter().filter(|zone| zone.needed_by > 0);
    let needed_names = join(needed.map(|zone| &zone.name), "or");
    if needed_names.is_empty() {
        ", and so can any zone".to_owned()
    } else {
        format!(", but the zone {needed_names} cannot")
    }
}
