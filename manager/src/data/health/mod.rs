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
//! A manager without a cluster cannot report its quorums. Such a leader is trusted for as long as it
//! is reachable.
//!
//! # Disks
//!
//! Pass each disk's [`DiskWatch`] to [`RaftManager::watch_disk`], and call
//! [`RaftManager::check_space`] before you propose a command that adds data. The probes tell every
//! node which nodes are low on space, because a follower's disk fills with writes that were accepted
//! elsewhere.
//!
//! [`RaftManager::health`]: crate::RaftManager::health
//! [`RaftManager::watch_disk`]: crate::RaftManager::watch_disk
//! [`RaftManager::check_space`]: crate::RaftManager::check_space

mod kind;
pub(crate) mod limits;
mod report;
mod resource;
mod vitals;

use sysinfo::System;

pub use quicraft_storage::{
    CopyProgress, CopyStage, DiskOperation, DiskWatch, LogSizes, SpaceClaim, Usage,
};

pub use self::kind::SymptomKind;
pub(crate) use self::report::{CONTRADICTED, named, nodes};
pub use self::report::{Health, LowDiskSpace, Reason};
pub use self::resource::Resource;
pub use self::vitals::{CredentialExpiry, CrlInUse, Symptom, Vitals};

/// Returns how many file descriptors the application's client connections may use, or `None` if the
/// system reports no limit.
///
/// The log store fails if it cannot create a file. A quarter of the process's limit, and at least
/// 64 descriptors, are therefore kept for storage and peers. The result is at least 1, and follows
/// changes to the limit.
pub fn client_descriptors_max() -> Option<usize> {
    let limit = System::open_files_limit()?;
    Some(client_share(
        limit + quicraft_transport::internal::descriptors::reserved(),
    ))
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
