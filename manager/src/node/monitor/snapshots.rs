//! Reports the groups whose snapshots have failed or whose copies would not fit on the disk, and the files
//! that a restart would lack.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;

use crate::GroupName;
use crate::data::health::limits::GROUPS_NAMED_MAX;
use crate::data::health::{DiskWatch, Reason};
use crate::node::local_groups::LocalGroups;

/// Returns the reasons that concern the snapshots of the running groups on `disks`.
pub(super) fn reasons(
    local: &LocalGroups,
    disks: &[DiskWatch],
) -> impl Iterator<Item = Reason> + use<> {
    let errors = disks.iter().flat_map(|it| it.snapshot_errors().all());
    let errors = by_name(local, errors.collect());
    let failed = errors.values().next().map(|error| Reason::SnapshotFailed {
        groups: errors.keys().cloned().collect(),
        error: error.in_full(),
    });
    let missing = disks.iter().flat_map(DiskWatch::missing_for_copies);
    let missing = by_name(local, missing.collect());
    let refused = missing.values().max().map(|&most| Reason::NoRoomForCopy {
        groups: missing.keys().cloned().collect(),
        missing: most,
    });
    failed
        .into_iter()
        .chain(refused)
        .chain(lost_files(local, disks))
}

fn lost_files(local: &LocalGroups, disks: &[DiskWatch]) -> Option<Reason> {
    let mut of_node = Vec::new();
    let mut of_groups = BTreeMap::new();
    for (group, lost) in disks.iter().flat_map(|disk| disk.restart_checks().losses()) {
        match group {
            Some(group) => drop(of_groups.insert(group, lost)),
            None => of_node.push(lost),
        }
    }
    let of_groups = by_name(local, of_groups);
    let files = of_node.iter().chain(of_groups.values());
    let named: Vec<_> = files
        .take(GROUPS_NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    (!named.is_empty()).then(|| Reason::CannotRestart {
        groups: of_groups
            .into_keys()
            .filter(|_| of_node.is_empty())
            .collect(),
        detail: named.join(", and "),
    })
}

/// Replaces the keys of `values` with the names of the groups, and drops groups that are not running.
fn by_name<T>(local: &LocalGroups, mut values: BTreeMap<GroupId, T>) -> BTreeMap<GroupName, T> {
    if values.is_empty() {
        return BTreeMap::new();
    }
    let running = local.running().into_iter();
    let named = running.filter_map(|it| Some((it.name().clone(), values.remove(&it.id())?)));
    named.collect()
}
