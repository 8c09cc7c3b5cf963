//! Makes the local replica the only voter of a group that has lost its majority.
//!
//! The replica receives the new membership as if a lost node had won one more election and had
//! committed it. The Raft therefore keeps running, stores the change like any other entry, and later
//! brings the other survivors up to date as their leader. The caller must have made sure that no
//! other replica can become the leader, and that none has a more recent log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::type_config::alias::{LeaderIdOf, LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftTerm as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::compat::outcome_of;
use quicraft_transport::openraft_010::{SnapshotIo, SnapshotSink as _};
use tokio::fs::File;

use super::LocalRaft;
use crate::backup::{GroupHead, RaftHead, Reader, decode, encode};
use crate::plan::repair::ReplicaState;
use crate::{ClusterNode, FactoryError, NodeRecord};

type Outcome<T = ()> = Result<T, FactoryError>;

/// The arguments of [`Repairable::take_over`].
pub(crate) struct Takeover<'a> {
    /// This node's record.
    pub(crate) me: &'a NodeRecord,
    /// The ID of any lost node.
    pub(crate) lost: u64,
    /// The [position](ReplicaState::position) at which the replica was found to be without a majority.
    pub(crate) position: &'a Bytes,
    /// A backup of the group, which is used if it is more recent than the replica.
    pub(crate) backup: Option<(&'a GroupHead, &'a mut Reader<File>)>,
}

/// The steps of a repair that depend on a group's types.
pub(crate) trait Repairable: Send + Sync {
    fn id(&self) -> GroupId;

    /// Returns the replica's state, once the Raft has processed every message that it has received.
    fn inspect(&self) -> BoxFuture<'_, Outcome<ReplicaState>>;

    /// Returns, for each of `positions`, how many of the others are less recent.
    fn rank(&self, positions: &[Bytes]) -> Outcome<Vec<usize>>;

    /// Makes this replica the only voter, unless its log has changed since it was inspected. Calls
    /// must not overlap, and must not be cancelled.
    fn take_over<'a>(&'a self, takeover: Takeover<'a>) -> BoxFuture<'a, Outcome>;

    /// Lets the replica lead after a takeover, even if it had yet to catch up after a rejoin.
    fn lead(&self) -> BoxFuture<'_, Outcome>;
}

struct LocalReplica<C: RaftTypeConfig, SM: RaftStateMachine<C>, S> {
    raft: Arc<LocalRaft<C, SM>>,
    snapshots: S,
}

/// Returns the handle through which a repair uses `raft`.
pub(super) fn repairable<C, SM, S>(
    raft: &Arc<LocalRaft<C, SM>>,
    snapshots: S,
) -> Arc<dyn Repairable>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
    S: SnapshotIo<Data = SM::SnapshotData>,
{
    let raft = Arc::clone(raft);
    Arc::new(LocalReplica { raft, snapshots })
}

fn last_in<C: RaftTypeConfig>(position: &[u8]) -> Outcome<Option<LogIdOf<C>>> {
    Ok(decode::<RaftHead<C>>(position)?.last)
}

impl<C, SM, S> LocalReplica<C, SM, S>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
    S: SnapshotIo<Data = SM::SnapshotData>,
{
    fn last_log_id(&self) -> Option<LogIdOf<C>> {
        self.raft.data_metrics().borrow_watched().last_log.clone()
    }

    /// Returns a leader ID of the node `lost` whose term is higher than both `term` and the replica's.
    fn next_leader(&self, lost: u64, term: C::Term) -> Outcome<LeaderIdOf<C>> {
        let term = self.raft.now.borrow_watched().current_term.max(term);
        Ok(LeaderIdOf::<C>::new(term.next(), self.raft.id_of(lost)?))
    }

    /// Replaces the replica's state with the snapshot that `reader` is about to return.
    async fn install(
        &self,
        vote: VoteOf<C>,
        meta: SnapshotMetaOf<C>,
        (head, reader): (&GroupHead, &mut Reader<File>),
    ) -> Outcome {
        let mut sink = self.snapshots.receive(head.group.snapshot_bytes).await?;
        while let Some(chunk) = reader.next_chunk().await? {
            sink.write(&chunk).await?;
        }
        let snapshot = sink.finish().await?;
        let installed = self
            .raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot });
        Ok(installed.await.map(drop)?)
    }

    async fn force(&self, takeover: Takeover<'_>) -> Outcome {
        let (raft, mut last) = (&*self.raft, self.last_log_id());
        if last != last_in::<C>(takeover.position)? {
            return Err("its log has changed in the meantime".into());
        }
        let mut leader = self.next_leader(takeover.lost, C::Term::default())?;
        if let Some(backup) = takeover.backup
            && let head = decode::<RaftHead<C>>(&backup.0.raft)?
            && head.snapshot > last
        {
            (leader, last) = (self.next_leader(takeover.lost, head.term)?, head.snapshot);
            let meta = SnapshotMetaOf::<C> {
                last_log_id: last.clone(),
                last_membership: head.membership,
            };
            let vote = VoteOf::<C>::from_leader_id(leader.clone(), true);
            self.install(vote, meta, backup).await?;
        }
        let id = LogIdOf::<C>::new(leader.to_committed(), last.next_index());
        let alone = BTreeMap::from([(raft.node_id().clone(), C::Node::of(takeover.me))]);
        #[allow(clippy::useless_conversion, reason = "openraft's alpha needs it")]
        let entry = C::Entry::new_membership(id.clone(), raft.standard.initial(alone).into());
        let end = Some(id);
        let response = raft.append_entries(AppendEntriesRequest {
            vote: VoteOf::<C>::from_leader_id(leader, true),
            prev_log_id: last.clone(),
            entries: vec![entry],
            leader_commit: end.clone(),
        });
        let response = response.await.map_err(|error| error.to_string())?;
        if outcome_of::<C>(response, last, end.clone()).is_err() {
            return Err("its vote has changed in the meantime".into());
        }
        // The next call must find the new position.
        let mut metrics = raft.data_metrics();
        metrics.wait_until(|it| it.last_log >= end).await?;
        Ok(())
    }
}

impl<C, SM, S> Repairable for LocalReplica<C, SM, S>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
    S: SnapshotIo<Data = SM::SnapshotData>,
{
    fn id(&self) -> GroupId {
        self.raft.origin.id
    }

    fn inspect(&self) -> BoxFuture<'_, Outcome<ReplicaState>> {
        async {
            let raft = &*self.raft;
            raft.with_raft_state(|_| ()).await?;
            let mut head = RaftHead::<C>::new(C::Term::default(), Default::default());
            head.last = self.last_log_id();
            Ok(ReplicaState {
                position: encode(&head)?,
                last_index: head.last.index(),
                voters: raft.voter_sets(raft.now.borrow_watched().membership_config.membership()),
                can_vote: raft.restrictions.campaigns(),
            })
        }
        .boxed()
    }

    fn rank(&self, positions: &[Bytes]) -> Outcome<Vec<usize>> {
        let ids = positions.iter().map(|it| last_in::<C>(it));
        let ids = ids.collect::<Outcome<Vec<_>>>()?;
        let mut sorted = ids.clone();
        sorted.sort();
        let rank = |id| sorted.partition_point(|it| it < id);
        Ok(ids.iter().map(rank).collect())
    }

    fn take_over<'a>(&'a self, takeover: Takeover<'a>) -> BoxFuture<'a, Outcome> {
        self.force(takeover).boxed()
    }

    fn lead(&self) -> BoxFuture<'_, Outcome> {
        self.raft.restrictions.lift();
        self.raft.resume_elections();
        async { Ok(self.raft.trigger().elect(false).await?) }.boxed()
    }
}
