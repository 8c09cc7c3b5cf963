//! Reports the groups whose snapshots have failed or whose copies would not fit on the disk, and the files
//! that a restart would lack.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;

use crate::GroupName;
use crate::data::health::limits::GROUPS_NAMED_MAX;
use crate::data::health::{DiskWatch, Reason};
use crate::node::local_groups::LocalGroups;

/// Returns the reasons that concern the snapshots of the running groups on `disks`.
pub(super) fn reasons(local: &LocalGroups, disks: &[DiskWatch]) -> Vec<Reason> {
    let mut reasons = Vec::new();

    let errors = disks
        .iter()
        .flat_map(|disk| disk.snapshot_errors().all())
        .collect();
    let errors = by_name(local, errors);
    if let Some(error) = errors.values().next() {
        reasons.push(Reason::SnapshotFailed {
            groups: errors.keys().cloned().collect(),
            error: error.in_full(),
        });
    }

    let missing = disks
        .iter()
        .flat_map(DiskWatch::missing_for_copies)
        .collect();
    let missing = by_name(local, missing);
    if let Some(&most) = missing.values().max() {
        reasons.push(Reason::NoRoomForCopy {
            groups: missing.keys().cloned().collect(),
            missing: most,
        });
    }

    reasons.extend(lost_files(local, disks));
    reasons
}

fn lost_files(local: &LocalGroups, disks: &[DiskWatch]) -> Option<Reason> {
    let mut of_node = Vec::new();
    let mut of_groups = BTreeMap::new();
    for (group, lost) in disks.iter().flat_map(|disk| disk.restart_checks().losses()) {
        match group {
            Some(group) => {
                of_groups.insert(group, lost);
            }
            None => of_node.push(lost),
        }
    }
    let of_groups = by_name(local, of_groups);
    let named: Vec<_> = of_node
        .iter()
        .chain(of_groups.values())
        .take(GROUPS_NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    if named.is_empty() {
        return None;
    }

    // No group is listed if the whole node needs one of the files.
    let groups = if of_node.is_empty() {
        of_groups.into_keys().collect()
    } else {
        Vec::new()
    };
    Some(Reason::CannotRestart {
        groups,
        detail: named.join(", and "),
    })
}

/// Replaces the keys of `values` with the names of the groups, and drops groups that are not running.
fn by_name<T>(local: &LocalGroups, mut values: BTreeMap<GroupId, T>) -> BTreeMap<GroupName, T> {
    if values.is_empty() {
        return BTreeMap::new();
    }
    let mut named = BTreeMap::new();
    for group in local.running() {
        if let Some(value) = values.remove(&group.id()) {
            named.insert(group.name().clone(), value);
        }
    }
    named
}
