//! Checks the names in a command against the cluster, so that a typing error changes nothing.

use std::collections::BTreeSet;

use quicraft_admin::internal::overview::{GroupSeen, Overview};
use quicraft_manager::GroupName;

use crate::session::{Failure, list};

/// The number of alternatives that a message lists.
const LISTED_MAX: usize = 10;

/// Returns the names of the sets of shards, including `meta`.
fn sets(overview: &Overview) -> BTreeSet<&str> {
    overview
        .groups
        .iter()
        .map(|group| group.name.family())
        .collect()
}

/// Returns the number of shards in the set `name`.
pub(crate) fn count_shards(overview: &Overview, name: &str) -> Result<usize, Failure> {
    let count = overview
        .groups
        .iter()
        .filter(|group| group.name.family() == name)
        .count();
    if count == 0 {
        return Err(Failure::Problem(format!(
            "the cluster has no shards named {name:?}; it has {}",
            list(sets(overview).into_iter().take(LISTED_MAX))
        )));
    }
    Ok(count)
}

fn find_group<'a>(overview: &'a Overview, name: &GroupName) -> Result<&'a GroupSeen, Failure> {
    overview
        .groups
        .iter()
        .find(|group| group.name == *name)
        .ok_or_else(|| {
            Failure::Problem(format!(
                "the cluster has no group {name}; `quicraft groups` lists its groups"
            ))
        })
}

/// Checks that `node` has a replica of the group `name`.
pub(crate) fn check_replica(
    overview: &Overview,
    name: &GroupName,
    node: u64,
) -> Result<(), Failure> {
    let group = find_group(overview, name)?;
    if group.members.iter().any(|member| member.node == node) {
        return Ok(());
    }
    Err(Failure::Problem(format!(
        "node {node} has no replica of {name}; its replicas are on {}",
        list(group.members.iter().map(|member| member.node))
    )))
}
