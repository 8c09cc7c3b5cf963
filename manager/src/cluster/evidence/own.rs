//! Describes what this node declares and whether its replicas run, and keeps its release history.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use quicraft_transport::TransportHandle;
use quicraft_transport::internal::lock;
use tokio::time::sleep;

use super::{Evidence, Replica};
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::records::files::{RELEASE_HISTORY, keep};
use crate::cluster::records::release_history::ReleaseHistory;
use crate::data::meta::MetaState;
use crate::observation::peers::Trouble;

/// The facts behind this node's [`Evidence`] that its groups do not hold.
#[derive(Debug)]
pub(in crate::cluster) struct OwnEvidence {
    history: Mutex<ReleaseHistory>,
    /// The end of each replica's log when the replica was first described, by group ID. A replica
    /// under load never reaches the current end, but it does reach this one.
    replay_ends: Mutex<HashMap<u64, u64>>,
}

impl OwnEvidence {
    pub(in crate::cluster) fn load(transport: &TransportHandle) -> Self {
        Self {
            history: Mutex::new(ReleaseHistory::load(transport)),
            replay_ends: Mutex::default(),
        }
    }
}

/// Returns the evidence about this node.
pub(crate) fn describe(cluster: &Cluster) -> Evidence {
    let state = cluster.meta.state();
    let release = cluster.transport().release();
    let history = lock(&cluster.evidence.history).clone();

    let mut replicas = BTreeMap::new();
    for (name, group) in &state.groups {
        if group.role(cluster.me()).is_none() {
            continue;
        }
        let failed_in = history.failed.get(&group.id);
        let has_failed_before = failed_in.is_some_and(|&earlier| earlier < release);
        let replica = match observe(cluster, &state, name, group.id) {
            Replica::Failed if has_failed_before => Replica::FailedBefore,
            replica => replica,
        };
        replicas.insert(group.id, replica);
    }
    lock(&cluster.evidence.replay_ends).retain(|id, _| replicas.contains_key(id));
    Evidence {
        release,
        declared: cluster.progress.families(),
        last_declared: history.declared,
        replicas,
    }
}

/// Returns the current state of this node's replica of a group.
fn observe(cluster: &Cluster, state: &MetaState, name: &GroupName, id: u64) -> Replica {
    if cluster.progress.is_unused(state, name) {
        return Replica::Unused;
    }
    let Ok(group) = cluster.local.operations(name) else {
        if cluster.peers().has_failed_to_open(id) {
            return Replica::Failed;
        }
        return Replica::Starting;
    };
    let status = group.status();
    if status.failure.is_some() {
        return Replica::Failed;
    }
    let Some(last) = status.last_log_index else {
        return Replica::Running;
    };
    let replay_end = *lock(&cluster.evidence.replay_ends)
        .entry(id)
        .or_insert(last);
    // A new leader may have truncated the log.
    if status.applied_index >= Some(replay_end.min(last)) {
        Replica::Running
    } else {
        Replica::Starting
    }
}

/// Keeps this node's release history up to date, until the cluster stops.
#[expect(clippy::infinite_loop, reason = "the task ends with the cluster")]
pub(in crate::cluster) async fn keep_history(cluster: Arc<Cluster>) {
    let release = cluster.transport().release();
    let mut stored = lock(&cluster.evidence.history).clone();
    let mut history = stored.clone();
    for family in cluster.progress.families().unwrap_or_default().into_keys() {
        let highest = history.declared.entry(family).or_default();
        *highest = release.max(*highest);
    }
    loop {
        update_failures(&cluster, &mut history.failed);
        if history != stored {
            lock(&cluster.evidence.history).clone_from(&history);
            // A failed write is repeated in the next round.
            let written = keep(cluster.transport(), RELEASE_HISTORY, history.text()).await;
            if written.is_ok() {
                stored.clone_from(&history);
            }
        }
        sleep(cluster.config().watch_interval).await;
    }
}

/// Makes `failed` list the replicas that have failed, if this node runs the active release. A release
/// that is still on trial must not excuse its own failures, nor those of the next release.
fn update_failures(cluster: &Cluster, failed: &mut BTreeMap<u64, u64>) {
    let state = cluster.meta.state();
    let release = cluster.transport().release();
    if release != state.release.map_or(0, |recorded| recorded.active) {
        return;
    }
    let troubles = cluster.peers().own_condition().troubles;
    let has_failures = troubles.values().any(|&trouble| trouble == Trouble::Failed);
    if !has_failures && failed.is_empty() {
        return;
    }
    // A fault that also stops the meta group is the node's, and says nothing about a release.
    let meta_group = cluster.local.operations(&cluster.meta_name);
    if !meta_group.is_ok_and(|group| group.status().failure.is_none()) {
        return;
    }

    failed.retain(|id, _| !state.is_deleted(*id));
    for (name, group) in &state.groups {
        if !troubles.contains_key(&group.id) && !failed.contains_key(&group.id) {
            continue;
        }
        match observe(cluster, &state, name, group.id) {
            Replica::Failed => {
                failed.entry(group.id).or_insert(release);
            }
            Replica::Running => {
                failed.remove(&group.id);
            }
            Replica::Starting | Replica::FailedBefore | Replica::Unused => {}
        }
    }
}
