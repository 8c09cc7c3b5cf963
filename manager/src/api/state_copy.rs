//! Copies a durable state from another replica, after this node has lost the state's files.
//!
//! Any replica's state holds only committed entries, so any copy that reaches the start of this
//! node's log will do. The node keeps its log and its vote, and the group needs no majority.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::vote::RaftLeaderId;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_storage::Storage;
use quicraft_transport::{GroupId, NodeId};
use tokio::time::Instant;

use crate::cluster::inspection::exports::{Patience, open_local, while_saving};
use crate::data::backup::{GroupSnapshot, RaftHead, decode};
use crate::data::config::ASK_TIMEOUT;
use crate::plan::rank::Rank;
use crate::requests::forward::reaches;
use crate::{FactoryError, GroupName, RaftManager};

/// The initial timeout for each replica to begin its snapshot. It starts short so that a hung
/// replica cannot block the copy. It doubles each round so that a replica that works but reports no
/// progress can still finish.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

/// The longest time that a replica gets to begin its snapshot.
const PATIENCE_MAX: Duration = Duration::from_secs(60 * 60);

/// How long a replica that has begun its snapshot may write nothing, as a multiple of the timeout
/// for beginning it.
const SAVING_FACTOR: u32 = 6;

/// The error of [`RaftManager::copy_state`].
#[derive(Debug, thiserror::Error)]
#[error("no other replica has provided the state of group {group}: {}", reasons.join("; "))]
#[non_exhaustive]
pub struct StateNotCopied {
    /// The group's name.
    pub group: GroupName,
    /// The reason for each replica.
    pub reasons: Vec<String>,
}

impl RaftManager {
    /// Stores a snapshot from one of the nodes `replicas` in `storage`. Call this when opening the
    /// group has failed with [`StateLost`](quicraft_storage::StorageError::StateLost), which gives
    /// the index `purged`. The group can be opened afterwards. A replica that differs from another one
    /// is tried last.
    ///
    /// # Errors
    ///
    /// Returns an error if none of the replicas is connected and has
    /// reached `purged`, or if the snapshot cannot be stored. It is safe to call again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either the whole snapshot is stored or none of it.
    #[doc(hidden)]
    pub async fn copy_state<C>(
        &self,
        storage: &Storage,
        (name, id): (&GroupName, GroupId),
        purged: u64,
        replicas: &[u64],
    ) -> Result<(), StateNotCopied>
    where
        C: RaftTypeConfig,
        C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
    {
        let transport = self.transport();
        let peers = &self.local().peers;
        let ranked = self.rank_sources(name, id, replicas).await;
        let mut to_begin = FIRST_PATIENCE;
        loop {
            let patience = Patience {
                to_begin,
                between_writes: to_begin * SAVING_FACTOR,
            };
            let mut reasons = Vec::new();
            let mut has_timed_out = false;
            for &(node, rank) in &ranked {
                let copy = async {
                    if !transport.peer(NodeId::new(node)?).is_linked() {
                        return Err("it is not connected".into());
                    }
                    let open = |deadline| open_local(transport, node, name, id.get(), deadline);
                    let Some(opened) = while_saving(peers, node, id.get(), patience, open).await
                    else {
                        has_timed_out = true;
                        return Err("its snapshot makes no progress".into());
                    };
                    store::<C>(storage, id, purged, opened?).await
                };
                match copy.await {
                    Ok(()) => {
                        rank.warn_if_doubtful(name, node, "the copy of a lost state");
                        return Ok(());
                    }
                    Err(error) => reasons.push(format!("node {node}: {error}")),
                }
            }

            if !has_timed_out || to_begin == PATIENCE_MAX {
                return Err(StateNotCopied {
                    group: name.clone(),
                    reasons,
                });
            }
            to_begin = PATIENCE_MAX.min(2 * to_begin);
        }
    }

    /// Returns the nodes `replicas` with their ranks in `group`, the best source first.
    fn rank_sources<'a>(
        &'a self,
        group: &'a GroupName,
        id: GroupId,
        replicas: &'a [u64],
    ) -> BoxFuture<'a, Vec<(u64, Rank)>> {
        Box::pin(async move {
            // Fetch the peers' reports first, because a node that has just started has none yet.
            let linked: Vec<_> = replicas
                .iter()
                .copied()
                .filter(|&node| reaches(self.transport(), node))
                .collect();
            let deadline = Instant::now() + ASK_TIMEOUT;
            let table = self.monitor().refresh(linked, deadline).await;

            let state = self.local().peers.cluster();
            let mut ranked: Vec<_> = replicas
                .iter()
                .map(|&node| (node, Rank::of(&state, &table, group, id, node)))
                .collect();
            ranked.sort_by_key(|(_, rank)| rank.as_source());
            ranked
        })
    }
}

async fn store<C>(
    storage: &Storage,
    id: GroupId,
    purged: u64,
    snapshot: GroupSnapshot,
) -> Result<(), FactoryError>
where
    C: RaftTypeConfig,
    C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
{
    let GroupSnapshot { head, chunks } = snapshot;
    let raft: RaftHead<C> = decode(&head.raft)?;
    if raft.snapshot.index() < Some(purged) {
        return Err(format!("it has not applied entry {purged} yet").into());
    }
    let position = SnapshotMetaOf::<C> {
        last_log_id: raft.snapshot,
        last_membership: raft.membership,
    };
    storage
        .store_snapshot::<C>(id, &position, head.group.snapshot_bytes, chunks)
        .await
        .map_err(|error| match std::error::Error::source(&error) {
            Some(source) => format!("{error}: {source}").into(),
            None => error.into(),
        })
}
