//! Makes the local replica the only voter of a group that has lost its majority.
//!
//! The replica receives the new membership as if a lost node had won one more election and had
//! committed it. The Raft therefore keeps running, stores the change like any other entry, and later
//! brings the other survivors up to date as their leader. The caller must have made sure that no
//! other replica can become the leader. That election is in the term of a [fork](super::fork).
//!
//! An outvoted replica may have applied entries that the source lacks. Raft never undoes applied
//! entries, so the source relabels its own state as a snapshot with a later log ID. That snapshot
//! then replaces the state of the outvoted replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::type_config::alias::{LeaderIdOf, LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{SnapshotIo, SnapshotSink as _};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{LocalRaft, snapshot};
use crate::data::backup::{FileReader, GroupHead, RaftHead, decode, encode};
use crate::data::config::ASK_TIMEOUT;
use crate::plan::history::{self, Recency, Source};
use crate::plan::repair::ReplicaState;
use crate::{ClusterNode, FactoryError, NodeRecord};

type Outcome<T = ()> = Result<T, FactoryError>;

/// The [positions](ReplicaState::position) of the most recent surviving logs of a lost group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NewestLogs {
    /// The most recent replica that is not outvoted. The group must not continue from an older copy.
    pub(crate) usable: Option<Bytes>,
    /// The most recent outvoted replica, whose further entries are given up.
    pub(crate) outvoted: Option<Bytes>,
}

/// The error of a takeover whose backup was replaced after the repair had chosen it.
#[derive(Debug, thiserror::Error)]
#[error("the file no longer has the copy that was chosen")]
pub(crate) struct BackupChanged;

/// The arguments of [`Repairable::take_over`].
pub(crate) struct Takeover<'a> {
    /// This node's record.
    pub(crate) me: &'a NodeRecord,
    /// The ID of any lost node.
    pub(crate) lost: u64,
    /// The [position](ReplicaState::position) at which the replica was found to be without a majority.
    pub(crate) position: &'a Bytes,
    pub(crate) newest: NewestLogs,
    /// A backup of the group, which is used if it is more recent than the replica, or if the replica is
    /// outvoted.
    pub(crate) backup: Option<(&'a GroupHead, &'a mut FileReader)>,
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

/// A backup of a group, whose head has been decoded.
struct Backup<'a, C: RaftTypeConfig> {
    state: RaftHead<C>,
    head: &'a GroupHead,
    reader: &'a mut FileReader,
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

/// Returns the last entry of the log at an encoded `position`, if there is such a log.
fn last_in<C: RaftTypeConfig>(position: Option<&[u8]>) -> Outcome<Option<LogIdOf<C>>> {
    match position {
        Some(position) => Ok(decode::<RaftHead<C>>(position)?.last),
        None => Ok(None),
    }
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

    /// Returns a leader ID of the node `lost` whose term is higher than `term`, than the replica's
    /// term, and than that of the entry `after`.
    fn next_leader(
        &self,
        lost: u64,
        term: C::Term,
        after: Option<&LogIdOf<C>>,
    ) -> Outcome<LeaderIdOf<C>> {
        let lost = self.raft.id_of(lost)?;
        for term in self.raft.fork_terms(term) {
            let leader = LeaderIdOf::<C>::new(term, lost.clone());
            if after.is_none_or(|after| LogIdOf::<C>::new(leader.to_committed(), 0) > *after) {
                return Ok(leader);
            }
        }
        Err("an outvoted replica is too many terms ahead; name its node as lost too".into())
    }

    /// Reads the group's snapshot from the current position of `reader`, and stores it.
    async fn receive(
        &self,
        head: &GroupHead,
        reader: &mut FileReader,
    ) -> Outcome<SM::SnapshotData> {
        let mut sink = self.snapshots.receive(head.group.snapshot_bytes).await?;
        while let Some(chunk) = reader.next_chunk().await? {
            sink.write(&chunk).await?;
        }
        Ok(sink.finish().await?)
    }

    /// Appends `entries` after the entry `last` on behalf of `leader`, and commits the whole log.
    async fn commit(
        &self,
        leader: &LeaderIdOf<C>,
        last: Option<LogIdOf<C>>,
        entries: Vec<C::Entry>,
    ) -> Outcome {
        let end = match entries.last() {
            Some(entry) => Some(entry.log_id()),
            None => last.clone(),
        };
        let is_committed = true;
        let request = AppendEntriesRequest {
            vote: VoteOf::<C>::from_leader_id(leader.clone(), is_committed),
            prev_log_id: last.clone(),
            entries,
            leader_commit: end.clone(),
        };
        let response = self
            .raft
            .append_entries(request)
            .await
            .map_err(|error| error.to_string())?;
        if response.is_err() {
            return Err("its vote has changed in the meantime".into());
        }

        // Wait until the metrics show the new entries, because the next takeover reads the log's
        // position from the metrics.
        let mut changes = self.raft.data_metrics();
        changes
            .wait_until(|metrics| metrics.last_log >= end)
            .await?;
        Ok(())
    }

    /// Commits the replica's log up to the entry `last`, and returns a snapshot of the result.
    async fn own_snapshot(
        &self,
        leader: &LeaderIdOf<C>,
        last: Option<LogIdOf<C>>,
    ) -> Outcome<SnapshotOf<C, SM::SnapshotData>> {
        let index = last.index();
        self.commit(leader, last, Vec::new()).await?;
        snapshot::build(&self.raft, index).await?;
        let built = self
            .raft
            .get_snapshot()
            .await
            .map_err(|error| error.to_string())?;
        Ok(built.ok_or("it has neither a log nor a backup")?)
    }

    /// Gives the replica the state that the group continues with. Returns the leader on whose behalf
    /// that was done, and the last entry of the log.
    async fn prepare(
        &self,
        takeover: Takeover<'_>,
    ) -> Outcome<(LeaderIdOf<C>, Option<LogIdOf<C>>)> {
        let raft = &*self.raft;
        let last = self.last_log_id();
        let inspected = decode::<RaftHead<C>>(takeover.position)?;
        if last != inspected.last {
            return Err("its log has changed in the meantime".into());
        }

        let NewestLogs { usable, outvoted } = &takeover.newest;
        let last_usable = last_in::<C>(usable.as_deref())?;
        let last_outvoted = last_in::<C>(outvoted.as_deref())?;
        let is_wrong = last_outvoted.is_some() && raft.participant.is_wrong();

        let mut backup = None;
        if let Some((head, reader)) = takeover.backup {
            let state = decode::<RaftHead<C>>(&head.raft)?;
            if is_wrong || state.history().compare(&inspected.history()) == Recency::Newer {
                backup = Some(Backup {
                    state,
                    head,
                    reader,
                });
            }
        }
        let replaces_wrong_state = is_wrong && backup.is_some();

        let (last_kept, term) = match &backup {
            Some(backup) => (backup.state.snapshot.clone(), backup.state.term),
            None => (last.clone(), C::Term::default()),
        };
        if last_kept < last_usable {
            return Err(BackupChanged.into());
        }
        let given_up = if replaces_wrong_state || last_outvoted > last_kept {
            last_outvoted
        } else {
            None
        };
        let leader = self.next_leader(takeover.lost, term, given_up.as_ref())?;

        let mut snapshot = match backup {
            Some(Backup {
                state,
                head,
                reader,
            }) => Snapshot {
                meta: SnapshotMetaOf::<C> {
                    last_log_id: state.snapshot,
                    last_membership: state.membership,
                },
                snapshot: self.receive(head, reader).await?,
            },
            None if given_up.is_some() => self.own_snapshot(&leader, last.clone()).await?,
            None => return Ok((leader, last)),
        };
        if given_up.is_some() {
            let index = given_up
                .next_index()
                .max(last_kept.next_index())
                .max(last.next_index());
            snapshot.meta.last_log_id = Some(LogIdOf::<C>::new(leader.to_committed(), index));
        }

        let end = snapshot.meta.last_log_id.clone();
        let is_committed = true;
        let vote = VoteOf::<C>::from_leader_id(leader.clone(), is_committed);
        raft.install_full_snapshot(vote, snapshot).await?;

        if replaces_wrong_state {
            // This fails if openraft has ignored the snapshot because of a higher vote.
            self.commit(&leader, end.clone(), Vec::new()).await?;
            let me = raft.origin.me();
            let members = [me].into();
            let deadline = Instant::now() + ASK_TIMEOUT;
            raft.participant
                .trust(&members, me, deadline)
                .await
                .map_err(|error| format!("{error:?}"))?;
        }
        Ok((leader, end))
    }

    async fn force(&self, takeover: Takeover<'_>) -> Outcome {
        let raft = &*self.raft;
        let me = takeover.me;
        let (leader, last) = self.prepare(takeover).await?;
        let id = LogIdOf::<C>::new(leader.to_committed(), last.next_index());
        let alone = BTreeMap::from([(raft.node_id().clone(), C::Node::of(me))]);
        let entry = C::Entry::new_membership(id, raft.standard.initial(alone));
        self.commit(&leader, last, vec![entry]).await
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
            let mut head = RaftHead::<C>::new(C::Term::default(), Default::default());
            head.committed = raft
                .with_raft_state(|state| state.local_committed().cloned())
                .await?;
            head.last = self.last_log_id();
            Ok(ReplicaState {
                position: encode(&head)?,
                last_index: head.last.index(),
                voters: raft.voter_sets(raft.now.borrow_watched().membership_config.membership()),
                can_vote: raft.restrictions.campaigns(),
                is_outvoted: raft.participant.is_wrong(),
            })
        }
        .boxed()
    }

    fn rank(&self, positions: &[Bytes]) -> Outcome<Vec<usize>> {
        let mut sources = Vec::new();
        for position in positions {
            let head = decode::<RaftHead<C>>(position)?;
            // Only the position of a backup names a snapshot, which distinguishes it from the
            // position of a replica.
            sources.push(if head.snapshot.is_some() {
                Source::Backup(head.history())
            } else {
                Source::Replica(head.history())
            });
        }
        Ok(history::rank(&sources))
    }

    fn take_over<'a>(&'a self, takeover: Takeover<'a>) -> BoxFuture<'a, Outcome> {
        self.force(takeover).boxed()
    }

    fn lead(&self) -> BoxFuture<'_, Outcome> {
        self.raft.restrictions.lift();
        self.raft.resume_elections();
        let pre_vote = false;
        async move { Ok(self.raft.trigger().elect(pre_vote).await?) }.boxed()
    }
}
