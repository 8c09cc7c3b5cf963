//! Checks that leaders and replicas stop moving while a fault lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_manager::GroupName;
use tokio::time::sleep;

use super::injector::{Injector, Majority};
use super::liveness::observing;
use super::observe::Observer;
use super::schedule::{LastingFault, Outage};

/// The time for which the cluster may still react to the fault, once it serves again. A leader returns
/// to its preferred zone only after ten seconds.
const SETTLE: Duration = Duration::from_secs(10);
/// The number of slow disk syncs by which that time is extended, for a few moves in a row.
const SLOW_SYNCS: u32 = 100;
/// For how long nothing may move afterwards. The pause between the passes that balance leaders
/// doubles, and this covers a pass that comes 30 s after the fault.
const QUIET: Duration = Duration::from_secs(20);
/// For how long nothing may move if something did move in that time. A node that was slow before the
/// fault counts as slow for up to 30 s, and may get its share of the leaders only then. This covers
/// the pass that comes a minute after the fault.
const QUIET_AFTER_MOVE: Duration = Duration::from_secs(45);

/// The term, the voters and the learners of each group.
type Placement = BTreeMap<GroupName, (String, Vec<BTreeSet<u64>>, Vec<u64>)>;

/// Watches the cluster during `outage`, if that gives it a reason to move anything.
pub(super) async fn check(
    outage: Outage,
    majority: &Majority,
    injector: &mut Injector,
    observer: &mut Observer,
) {
    let sync = match outage.fault {
        LastingFault::FullDisk => Duration::ZERO,
        LastingFault::Crash(millis) if injector.cluster.plan().rebuilds_lost_nodes() => {
            Duration::from_millis(millis.unwrap_or(0).into())
        }
        _ => return,
    };
    observing(injector, observer, sleep(SETTLE + sync * SLOW_SYNCS)).await;
    let mut before = placement(injector, majority);
    observing(injector, observer, sleep(QUIET)).await;
    if placement(injector, majority) != before {
        observing(injector, observer, sleep(SETTLE)).await;
        before = placement(injector, majority);
        observing(injector, observer, sleep(QUIET_AFTER_MOVE)).await;
    }
    for (group, after) in placement(injector, majority) {
        if let Some(before) = before.get(&group).filter(|it| **it != after) {
            observer.violate(format_args!(
                "{group} keeps moving during {outage:?}: its term and members went from {before:?} \
                 to {after:?}"
            ));
        }
    }
    injector.repairs.count("steady");
}

fn placement(injector: &Injector, majority: &Majority) -> Placement {
    let replicas = majority.newest_replicas(&injector.cluster).into_values();
    let placed = replicas.map(|it| {
        (
            it.status.name,
            (it.status.term, it.voter_sets, it.status.learners),
        )
    });
    placed.collect()
}
