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

use crate::cluster::inspection::exports::{open_local, while_saving};
use crate::data::backup::{GroupSnapshot, RaftHead, decode};
use crate::plan::rank::Rank;
use crate::requests::forward::reaches;
use crate::{FactoryError, GroupName, RaftManager};

/// The time that each replica first gets to begin its snapshot, and the most that it gets. The time
/// doubles, so that neither a hung replica nor one that reports no progress prevents the copy.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60 * 60));

/// How much longer a replica that has begun its snapshot may write nothing.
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
    /// Returns an error if none of the replicas is connected, uses protocol version 6 and has
    /// reached `purged`, or if the snapshot cannot be stored. It is safe to call again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either the whole snapshot is stored or none of it.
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
        let (transport, (mut patience, longest)) = (self.transport(), PATIENCE);
        let ranked = self.rank_sources((name, id), replicas).await;
        loop {
            let (mut reasons, mut has_timed_out) = (Vec::new(), false);
            for &(node, rank) in &ranked {
                let copy = async {
                    if !transport.peer(NodeId::new(node)?).is_linked() {
                        return Err("it is not connected".into());
                    }
                    let open = |deadline| open_local(transport, node, name, id.get(), deadline);
                    let (peers, patience) =
                        (&self.local().peers, (patience, patience * SAVING_FACTOR));
                    let opened = while_saving(peers, (node, id.get()), patience, open).await;
                    has_timed_out |= opened.is_none();
                    let opened = opened.ok_or("its snapshot makes no progress")?;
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
            if !has_timed_out || patience == longest {
                let group = name.clone();
                return Err(StateNotCopied { group, reasons });
            }
            patience = longest.min(2 * patience);
        }
    }

    /// Returns the nodes `replicas` with their ranks in `group`, the best source first.
    fn rank_sources<'a>(
        &'a self,
        group: (&'a GroupName, GroupId),
        replicas: &'a [u64],
    ) -> BoxFuture<'a, Vec<(u64, Rank)>> {
        Box::pin(async move {
            // A node that has just started has no reports yet.
            let nodes = replicas.iter().copied();
            let linked = nodes
                .clone()
                .filter(|&node| reaches(self.transport(), node));
            let linked: Vec<_> = linked.collect();
            let deadline = Instant::now() + self.config().ask_timeout;
            let table = self.monitor().refresh(linked, deadline).await;
            let state = self.local().peers.cluster();
            let ranked = nodes.map(|node| (node, Rank::of(&state, &table, group, node)));
            let mut ranked: Vec<_> = ranked.collect();
            ranked.sort_by_key(|(_, rank)| rank.as_source());
            ranked
        })
    }
}

async fn store<C>(
    storage: &Storage,
    id: GroupId,
    purged: u64,
    GroupSnapshot { head, chunks }: GroupSnapshot,
) -> Result<(), FactoryError>
where
    C: RaftTypeConfig,
    C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
{
    let raft: RaftHead<C> = decode(&head.raft)?;
    if raft.snapshot.index() < Some(purged) {
        return Err(format!("it has not applied entry {purged} yet").into());
    }
    let position = SnapshotMetaOf::<C> {
        last_log_id: raft.snapshot,
        last_membership: raft.membership,
    };
    let stored = storage.store_snapshot::<C>(id, &position, head.group.snapshot_bytes, chunks);
    stored
        .await
        .map_err(|error| match std::error::Error::source(&error) {
            Some(source) => format!("{error}: {source}").into(),
            None => error.into(),
        })
}
