//! Reports whether this node can serve requests, and protects it from a full or stalled disk.
//!
//! [`RaftManager::health`] returns one [`Health`] report, from which the manager also sets its
//! gauges. Use [`Health::is_ready`] for a readiness probe and [`Health::is_live`] for a liveness
//! probe.
//!
//! # Evidence of a quorum
//!
//! The leader that openraft names may have died long ago. A group therefore counts as having a
//! leader only if a quorum has acknowledged that leader recently. Only the leader knows this, so
//! each node probes the leaders of its groups twice per second, with one call per peer. The response
//! also carries each group's commit index, which shows whether this node is catching up.
//!
//! A peer that runs release `b5741c3` or older cannot report its quorums, and neither can a manager
//! without a cluster. Such a leader is trusted for as long as it is reachable.
//!
//! # Disks
//!
//! Pass each disk's [`DiskWatch`] to [`RaftManager::watch_disk`], and call
//! [`RaftManager::check_space`] before you propose a command that adds data. The probes tell every
//! node which nodes are low on space, because a follower's disk fills with writes that were accepted
//! elsewhere.

mod assess;
mod gauges;
pub mod limits;
mod monitor;
mod probe;
mod quorum;
mod report;
mod tasks;

use std::collections::BTreeSet;

use sysinfo::System;
use tokio::time::Instant;

pub use quicraft_storage::{DiskOperation, DiskSpace, DiskWatch, LogSizes, SpaceClaim};

pub use self::report::{Health, LowDiskSpace, Reason};
use crate::{GroupName, NodeAt, RaftManager};

pub(crate) use self::monitor::Monitor;
pub(crate) use self::probe::PeerReport;
pub(crate) use self::tasks::monitor_health;

impl RaftManager {
    /// Returns the current health of this node. This does not block or contact a peer.
    pub fn health(&self) -> Health {
        self.monitor().assess(self)
    }

    /// Asks `node`, which may be this node, for the reasons in its health report that need an
    /// operator's attention. Returns `None` if the node does not respond by `deadline`, or runs
    /// release `b5741c3` or older.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn health_of(&self, node: u64, deadline: Instant) -> Option<Vec<String>> {
        if node == self.transport().node_id().get() {
            return Some(self.health().concerns().map(Reason::to_string).collect());
        }
        let response = probe::send(self.transport(), node, deadline).await?;
        Some(response.report?.concerns)
    }

    /// Includes `disk` in the health report until the manager shuts down. Call this once for each
    /// disk that holds logs or state machines.
    ///
    /// While the disk has less free space than
    /// [`disk_reserve_bytes`](crate::RaftManagerConfig::disk_reserve_bytes),
    /// [`check_space`](Self::check_space) fails on every node. While an operation on the disk
    /// exceeds [`disk_deadline`](crate::RaftManagerConfig::disk_deadline), this node is not ready
    /// and transfers its leaderships to other nodes.
    pub fn watch_disk(&self, disk: &DiskWatch) {
        if self.monitor().add_disk(disk) {
            self.spawn(tasks::measure_space(self.downgrade(), disk.clone()));
        }
    }

    /// Checks that every member of `group` has room for more data. Call this before you propose a
    /// command that adds data, but not before one that deletes data.
    ///
    /// The check costs one atomic load while no node is low on space. A node learns of a change on
    /// another node within about two seconds. Members that do not respond are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`LowDiskSpace`] if a member has less free space than its reserve.
    pub fn check_space(&self, group: &GroupName) -> Result<(), LowDiskSpace> {
        let low = self.monitor().low_on_space();
        if low.is_empty() {
            return Ok(());
        }
        match low.intersection(&self.members_of(group)).next() {
            None => Ok(()),
            Some(&node) => Err(LowDiskSpace {
                group: group.clone(),
                node: NodeAt::of(self.transport(), node),
            }),
        }
    }

    /// Returns whether any node is known to be low on disk space. If none is,
    /// [`check_space`](Self::check_space) succeeds for every group.
    pub fn is_any_disk_low(&self) -> bool {
        !self.monitor().low_on_space().is_empty()
    }

    /// Returns the voters and learners of `group`, whether or not this node hosts the group.
    fn members_of(&self, group: &GroupName) -> BTreeSet<u64> {
        if let Ok(hosted) = self.operations(group) {
            let status = hosted.status();
            return status.voters.into_iter().chain(status.learners).collect();
        }
        let Ok(cluster) = self.cluster() else {
            return BTreeSet::new();
        };
        let state = cluster.meta().state();
        let record = state.groups.get(group);
        let is_member = |&node: &u64| record.is_some_and(|it| it.role(node).is_some());
        state.nodes.keys().copied().filter(is_member).collect()
    }

    /// Returns the response to a peer's health probe.
    pub(crate) fn probe_response(&self) -> PeerReport {
        self.monitor().peer_report()
    }
}

/// Returns how many file descriptors the application's client connections may use, or `None` if the
/// system reports no limit.
///
/// The log store fails if it cannot create a file. A quarter of the process's limit, and at least
/// [`DESCRIPTORS_KEPT_MIN`](limits::DESCRIPTORS_KEPT_MIN) descriptors, are therefore kept for
/// storage and peers. The result is at least 1, and follows changes to the limit.
pub fn client_descriptors_max() -> Option<usize> {
    System::open_files_limit().map(client_share)
}

fn client_share(limit: usize) -> usize {
    let kept = (limit / 4).max(limits::DESCRIPTORS_KEPT_MIN);
    limit.saturating_sub(kept).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_storage() {
        assert_eq!([1_024, 128, 10].map(client_share), [768, 64, 1]);
    }
}
