//! Reports the groups whose snapshots have failed, or whose copies would not fit on the disk.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;

use crate::GroupName;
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
    failed.into_iter().chain(refused)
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
