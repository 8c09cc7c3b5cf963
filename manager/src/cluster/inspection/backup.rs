//! Takes a backup of a running cluster, one group at a time.
//!
//! Building one snapshot at a time keeps the extra load on the disks low. A group that this node
//! does not host is read from one of the group's members.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_transport::GroupId;
use quicraft_transport::internal::chance;
use quicraft_transport::internal::limits::WAIT_MAX;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::exports::{self, ExportError, Patience};
use crate::cluster::Cluster;
use crate::data::backup::contents::Coverage;
use crate::data::backup::{
    BackupError, BackupHeader, BackupKind, BackupProgress, BackupSummary, GroupHead, GroupSnapshot,
    LEADER_WAIT, Writer,
};
use crate::plan::rank::Rank;
use crate::{ClusterError, GroupName, GroupRecord};

/// Writes a backup of the whole cluster to `output`.
pub(crate) fn write_backup<'a>(
    cluster: &'a Cluster,
    mut output: &'a mut (dyn AsyncWrite + Send + Unpin),
    step_timeout: Duration,
    coverage: Coverage,
    mut progress: &'a mut (dyn FnMut(BackupProgress<'_>) + Send),
) -> BoxFuture<'a, Result<BackupSummary, BackupError>> {
    Box::pin(async move {
        let limit = step_timeout.min(WAIT_MAX);
        let unavailable = |error: ClusterError| BackupError::Cluster(Box::new(error));
        let credentials = cluster.transport().credentials();
        let began = credentials.now().as_secs();
        let state = cluster
            .current_state(Instant::now() + LEADER_WAIT)
            .await
            .map_err(unavailable)?;
        if state.uid == 0 {
            return Err(unavailable(crate::MetaRefusal::NotFounded.into()));
        }

        let header = BackupHeader {
            id: chance::random(),
            kind: BackupKind::Online,
            cluster: credentials.identity().cluster().to_string(),
            uid: state.uid,
            node: cluster.me(),
            began: Some(began),
            groups: state.groups.len(),
            epoch: None,
            outvoted: BTreeSet::new(),
        };
        // The meta group comes first.
        let mut groups: Vec<_> = state.groups.iter().collect();
        groups.sort_by_key(|(name, _)| {
            let is_meta = Some(*name) == state.meta.as_ref();
            Reverse(is_meta)
        });

        let mut writer = Writer::start(&mut output, header, limit).await?;
        for (name, record) in groups {
            let written = match snapshot(cluster, name, record, limit, coverage).await {
                Ok(snapshot) => writer.group(snapshot, &mut progress).await,
                // Skip a group that was deleted during the backup. If the meta group's snapshot
                // still lists the group, it is restored empty, or not at all if it is a named shard.
                Err(_) if cluster.meta.state().is_deleted(record.id) => Ok(()),
                Err(BackupError::Group { group, reason })
                    if coverage == Coverage::Partial && Some(name) != state.meta.as_ref() =>
                {
                    let head = GroupHead::empty(group, GroupId::new(record.id));
                    writer.leave_out(head, reason).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = written {
                if !matches!(error, BackupError::Write(_)) {
                    // The first error is the one to report.
                    drop(writer.fail(&error.to_string()).await);
                }
                return Err(error);
            }
        }
        writer.finish().await
    })
}

/// The order in which members are asked for a snapshot. The fields are compared from top to bottom,
/// and `false` comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SourceOrder<R> {
    rank: R,
    is_arriving: bool,
    /// A replica that is being moved may still be empty, or may soon be deleted.
    is_moving: bool,
    is_remote: bool,
}

/// Opens an up-to-date snapshot of a group on the first member that can provide one. Among the
/// members with the best rank, this node is tried first.
async fn snapshot(
    cluster: &Cluster,
    name: &GroupName,
    record: &GroupRecord,
    limit: Duration,
    coverage: Coverage,
) -> Result<GroupSnapshot, BackupError> {
    // The group may have moved since the backup began.
    let state = cluster.meta.state();
    let current = state
        .groups
        .get(name)
        .filter(|current| current.id == record.id);
    let record = current.unwrap_or(record);

    let table = cluster.peers().table();
    let down = record
        .voters
        .iter()
        .filter(|&&voter| !table.is_up(voter) && table.is_reported_down(voter))
        .count();
    let is_majority_down = down * 2 > record.voters.len();
    // Fail immediately. Otherwise each member would first wait for a leader, and that delay could
    // repeat for many groups.
    if coverage == Coverage::Partial && is_majority_down {
        return Err(BackupError::Group {
            group: name.clone(),
            reason: "most of its voters are down".to_owned(),
        });
    }

    let rank = |node| Rank::of(&state, &table, name, GroupId::new(record.id), node);
    let mut members: Vec<_> = record.voters.union(&record.learners).copied().collect();
    members.sort_by_key(|&node| SourceOrder {
        rank: rank(node).as_source(),
        is_arriving: state.is_arriving(name, node),
        is_moving: state.is_moving(name, node),
        is_remote: node != cluster.me(),
    });

    let patience = Patience {
        to_begin: limit,
        between_writes: limit,
    };
    let mut errors = Vec::new();
    for node in members {
        let local = &cluster.local;
        let open = |deadline| async move {
            if node == cluster.me() {
                exports::open_here(local, name, record.id, deadline).await
            } else {
                exports::open(&local.transport, node, name, record.id, deadline).await
            }
        };
        let opened = exports::while_saving(&local.peers, node, record.id, patience, open).await;
        match opened.unwrap_or(Err(ExportError::Stalled(limit))) {
            Ok(snapshot) => {
                rank(node).warn_if_doubtful(name, node, "a backup");
                return Ok(snapshot);
            }
            Err(error) => errors.push(format!("node {node}: {error}")),
        }
    }
    Err(BackupError::Group {
        group: name.clone(),
        reason: errors.join("; "),
    })
}
