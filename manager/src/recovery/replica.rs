//! Reads and changes the log and the state machine of one group while no Raft runs on them.
//!
//! Only openraft's storage traits are used, in an order in which openraft itself could call them.
//! The storage is therefore valid after a crash at any point.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, stream};
use openraft::entry::RaftEntry as _;
use openraft::storage::{
    RaftLogReader as _, RaftLogStorage, RaftLogStorageExt as _, RaftSnapshotBuilder as _,
    RaftStateMachine,
};
use openraft::type_config::alias::{LeaderIdOf, LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftTerm as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, RaftTypeConfig, StorageHelper};
use quicraft_transport::internal::StandardMembership;
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo, SnapshotSink as _};
use quicraft_transport::{GroupId, NodeId};

use super::RecoveryAction as Action;
use crate::data::backup::{
    BackupKind, FileReader, GroupHead, GroupSnapshot, RaftHead, Writer, decode, encode,
};
use crate::data::health::LogSizes;
use crate::plan::history::{self, Source, entry_of};
use crate::{ClusterNode, FactoryError, GroupName, GroupSpec, MetaCommand, NodeRecord};

/// The number of entries that are read, appended or applied at a time. openraft replays a log in
/// batches of the same size.
pub(super) const BATCH_ENTRIES: u64 = 64;

pub(super) type Outcome<T = ()> = Result<T, FactoryError>;
pub(super) type Work<'a, T = ()> = BoxFuture<'a, Outcome<T>>;

/// A function that is called after each change to the storage.
pub(super) type Done<'a> = &'a mut (dyn FnMut(Action) + Send);

/// The storage of one group on a [`StoppedNode`](super::StoppedNode).
pub struct StoppedGroup {
    pub(super) name: GroupName,
    pub(super) id: GroupId,
    pub(super) replica: Box<dyn Replica>,
}

impl fmt::Debug for StoppedGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoppedGroup")
            .field("name", &self.name)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl StoppedGroup {
    /// Wraps the storage that the application would pass to
    /// [`RaftManager::start_group`](crate::RaftManager::start_group).
    pub fn new<C, L, SM, S>(spec: GroupSpec<L, SM, S>) -> Self
    where
        C: RaftTypeConfig<NodeId = u64>,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        Self::with_ids::<C, L, SM, S>(spec, NodeIds::same())
    }

    /// Wraps the storage that the application would pass to
    /// [`RaftManager::start_group_with_ids`](crate::RaftManager::start_group_with_ids).
    pub fn with_ids<C, L, SM, S>(spec: GroupSpec<L, SM, S>, ids: NodeIds<C::NodeId>) -> Self
    where
        C: RaftTypeConfig,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        Self::of::<C, L, SM, S>(spec, ids, None)
    }

    /// Wraps a group's storage. Only the meta group has a `command` function.
    pub(super) fn of<C, L, SM, S>(
        spec: GroupSpec<L, SM, S>,
        ids: NodeIds<C::NodeId>,
        command: Option<fn(MetaCommand) -> C::D>,
    ) -> Self
    where
        C: RaftTypeConfig,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        Self {
            name: spec.name.clone(),
            id: spec.id,
            replica: Box::new(Typed::<C, L, SM, S> { spec, ids, command }),
        }
    }
}

/// The operations on a group's storage. `me` is always the ID of the stopped node.
pub(super) trait Replica: Send {
    /// Brings the storage into the state in which openraft would start, and describes it. Call this
    /// before any other method.
    fn load(&mut self, me: u64) -> Work<'_, GroupHead>;

    /// See [`newest`].
    fn newest(&self, copies: &[Found<'_>]) -> Outcome<Option<usize>>;

    /// Writes the latest snapshot and the entries that follow it. `loaded` is the result of
    /// [`Replica::load`].
    fn export<'a>(&'a mut self, loaded: GroupHead, writer: &'a mut Writer<'_>) -> Work<'a>;

    /// Returns whether the more recent log in `reader` can follow the entries that this replica has
    /// applied. A snapshot from beyond those entries is assumed to contain them.
    fn is_continued_by<'a>(
        &'a mut self,
        head: &'a GroupHead,
        reader: &'a mut FileReader,
    ) -> Work<'a, bool>;

    /// Replaces everything after the last applied entry with the more recent log in `reader`.
    fn import<'a>(
        &'a mut self,
        me: u64,
        head: &'a GroupHead,
        reader: &'a mut FileReader,
        done: Done<'a>,
    ) -> Work<'a>;

    /// Commits and applies the whole log.
    fn apply_all(&mut self) -> Work<'_>;

    /// Makes `me` the only member, applies `command`, and replaces the whole log with a snapshot.
    fn take_over<'a>(
        &'a mut self,
        me: &'a NodeRecord,
        command: Option<MetaCommand>,
        done: Done<'a>,
    ) -> Work<'a>;
}

/// A copy of a group that a recovery has found.
#[derive(Clone, Copy)]
pub(super) struct Found<'a> {
    pub(super) head: &'a GroupHead,
    /// The kind of the file that has the copy, or `None` for the node's own copy.
    pub(super) kind: Option<BackupKind>,
    /// Whether the copy is used only if there is no other.
    pub(super) is_outvoted: bool,
}

/// Returns the position of the most recent of `copies` that is not outvoted, or else of the most recent
/// outvoted one. The first one wins a tie.
pub(super) fn newest<C: RaftTypeConfig>(copies: &[Found<'_>]) -> Outcome<Option<usize>> {
    let mut sources = Vec::new();
    for copy in copies {
        let history = decode::<RaftHead<C>>(&copy.head.raft)?.history();
        sources.push(match copy.kind {
            Some(BackupKind::Online) => Source::Backup(history),
            Some(BackupKind::Export) | None => Source::Replica(history),
        });
    }
    let ranks = history::rank(&sources);
    let best = (0..copies.len()).min_by_key(|&position| {
        let outvoted_last = copies[position].is_outvoted;
        let most_recent_first = Reverse(ranks[position]);
        (outvoted_last, most_recent_first)
    });
    Ok(best)
}

struct Typed<C: RaftTypeConfig, L, SM, S> {
    spec: GroupSpec<L, SM, S>,
    ids: NodeIds<C::NodeId>,
    command: Option<fn(MetaCommand) -> C::D>,
}

impl<C, L, SM, S> Typed<C, L, SM, S>
where
    C: RaftTypeConfig,
    L: RaftLogStorage<C>,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    fn raft_id(&self, node: u64) -> Outcome<C::NodeId> {
        match self.ids.try_raft(NodeId::new(node)?) {
            Some(id) => Ok(id),
            None => Err(format!("`NodeIds` has no Raft ID for node {node}").into()),
        }
    }

    fn standard() -> Outcome<StandardMembership<C>> {
        StandardMembership::check().ok_or_else(|| "it has a custom membership type".into())
    }

    async fn term(&mut self) -> Outcome<C::Term> {
        let vote = self.spec.log.get_log_reader().await.read_vote().await?;
        Ok(vote.map(|vote| vote.leader_id().term()).unwrap_or_default())
    }

    /// Stores a vote for `me` in a term that is higher than both `term` and the stored term.
    /// openraft requires the vote to be at least as high as every entry.
    async fn vote_after(&mut self, me: u64, term: C::Term) -> Outcome {
        let term = self.term().await?.max(term).next();
        let leader = LeaderIdOf::<C>::new(term, self.raft_id(me)?);
        let is_committed = false;
        let vote = VoteOf::<C>::from_leader_id(leader, is_committed);
        Ok(self.spec.log.save_vote(&vote).await?)
    }

    /// Reads one batch of the entries from index `start` up to and excluding `end`.
    async fn read(&mut self, start: u64, end: u64) -> Outcome<Vec<C::Entry>> {
        let end = end.min(start.saturating_add(BATCH_ENTRIES));
        let mut reader = self.spec.log.get_log_reader().await;
        let entries = reader.limited_get_log_entries(start, end).await?;
        if entries.first().map(|entry| entry.index()) != Some(start) {
            return Err(format!("entry {start} is missing from the log").into());
        }
        Ok(entries)
    }

    async fn append(&mut self, entries: Vec<C::Entry>) -> Outcome {
        self.spec
            .log
            .blocking_append(entries)
            .await
            .map_err(|error| error.to_string().into())
    }

    async fn build_snapshot(&mut self) -> Outcome<SnapshotOf<C, S::Data>> {
        let force = true;
        let mut builder = self
            .spec
            .machine
            .try_create_snapshot_builder(force)
            .await
            .ok_or("the state machine refused to build a snapshot")?;
        Ok(builder.build_snapshot().await?)
    }

    async fn install(
        &mut self,
        meta: SnapshotMetaOf<C>,
        bytes: u64,
        from: &mut FileReader,
    ) -> Outcome {
        let mut sink = self.spec.snapshots.receive(bytes).await?;
        while let Some(chunk) = from.next_chunk().await? {
            sink.write(&chunk).await?;
        }
        let data = sink.finish().await?;
        Ok(self.spec.machine.install_snapshot(&meta, data).await?)
    }
}

impl<C, L, SM, S> Replica for Typed<C, L, SM, S>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    L: RaftLogStorage<C>,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    fn load(&mut self, me: u64) -> Work<'_, GroupHead> {
        async move {
            let me = self.raft_id(me)?;
            let standard = Self::standard()?;
            let GroupSpec { log, machine, .. } = &mut self.spec;
            let mut helper = StorageHelper::<C, L, SM>::new(log, machine).with_id(me);
            helper
                .get_initial_state()
                .await
                .map_err(|error| error.to_string())?;
            let memberships = helper
                .get_membership()
                .await
                .map_err(|error| error.to_string())?;

            let mut raft = RaftHead::<C>::new(self.term().await?, Default::default());
            raft.last = self.spec.log.get_log_state().await?.last_log_id;
            let (applied, _) = self.spec.machine.applied_state().await?;
            raft.committed = applied;

            let mut head = GroupSnapshot::of(self.spec.name.clone(), self.spec.id, &raft)?.head;
            let membership = standard.get(memberships.effective().membership());
            for voters in membership.get_joint_config() {
                let voters = voters.iter().map(|node| self.ids.number(node)).collect();
                head.voters.push(voters);
            }
            Ok(head)
        }
        .boxed()
    }

    fn newest(&self, copies: &[Found<'_>]) -> Outcome<Option<usize>> {
        newest::<C>(copies)
    }

    fn export<'a>(&'a mut self, loaded: GroupHead, writer: &'a mut Writer<'_>) -> Work<'a> {
        async move {
            let log = self.spec.log.get_log_state().await?;
            let mut current = self.spec.machine.get_current_snapshot().await?;
            let covered = current
                .as_ref()
                .and_then(|current| current.meta.last_log_id.clone());
            // The snapshot must cover every entry that the log no longer has.
            if covered < log.last_purged_log_id {
                current = Some(self.build_snapshot().await?);
            }
            if let Some(deferred) =
                current.take_if(|current| self.spec.snapshots.is_deferred(&current.snapshot))
            {
                // Opening the data builds a snapshot, which may be more recent than `deferred`.
                match self.spec.snapshots.open(deferred.snapshot).await {
                    Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                        return Err(error.into());
                    }
                    _ => current = self.spec.machine.get_current_snapshot().await?,
                }
            }

            let (meta, data) = current
                .map(|current| (current.meta, current.snapshot))
                .unzip();
            let mut raft = RaftHead::<C>::new(self.term().await?, meta.unwrap_or_default());
            raft.last = log.last_log_id;
            let mut next = raft.snapshot.next_index();
            let end = raft.last.next_index();
            let mut snapshot = GroupSnapshot::of(self.spec.name.clone(), self.spec.id, &raft)?;
            snapshot.head.voters = loaded.voters;
            if let Some(data) = data {
                snapshot = snapshot.with_data(&self.spec.snapshots, data).await?;
            }
            writer.group(snapshot, &mut |_| {}).await?;

            while next < end {
                for entry in self.read(next, end).await? {
                    let entry = encode(&entry)?;
                    writer.entry(&entry).await?;
                    next += 1;
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn is_continued_by<'a>(
        &'a mut self,
        head: &'a GroupHead,
        reader: &'a mut FileReader,
    ) -> Work<'a, bool> {
        async move {
            let theirs = decode::<RaftHead<C>>(&head.raft)?.history();
            let (applied, _) = self.spec.machine.applied_state().await?;
            let Some(applied) = applied else {
                return Ok(true);
            };
            let applied = entry_of::<C>(applied);
            if let Some(snapshot) = theirs.committed
                && snapshot.index >= applied.index
            {
                return Ok(!snapshot.contradicts(&applied));
            }
            while let Some(entry) = reader.next_entry().await? {
                let entry: C::Entry = decode(&entry)?;
                if entry.index() == applied.index {
                    return Ok(entry.log_id() == applied.id);
                }
            }
            Ok(false)
        }
        .boxed()
    }

    fn import<'a>(
        &'a mut self,
        me: u64,
        head: &'a GroupHead,
        reader: &'a mut FileReader,
        done: Done<'a>,
    ) -> Work<'a> {
        async move {
            let raft: RaftHead<C> = decode(&head.raft)?;
            self.vote_after(me, raft.term).await?;
            let (applied, _) = self.spec.machine.applied_state().await?;
            self.spec.log.truncate_after(applied.clone()).await?;
            done(Action::TruncateLog);

            let mut next = applied.next_index();
            if let Some(last) = raft.snapshot
                && last.index() >= next
            {
                next = last.index().saturating_add(1);
                let meta = SnapshotMetaOf::<C> {
                    last_log_id: Some(last.clone()),
                    last_membership: raft.membership,
                };
                self.install(meta, head.group.snapshot_bytes, reader)
                    .await?;
                done(Action::InstallSnapshot);
                self.spec.log.purge(last).await?;
            }

            let mut batch = Vec::new();
            while let Some(entry) = reader.next_entry().await? {
                let entry: C::Entry = decode(&entry)?;
                if entry.index() == next {
                    next = next.saturating_add(1);
                    batch.push(entry);
                }
                if batch.len() as u64 == BATCH_ENTRIES {
                    self.append(std::mem::take(&mut batch)).await?;
                }
            }
            if !batch.is_empty() {
                self.append(batch).await?;
            }
            if next != raft.last.next_index() {
                return Err(format!("the file's log does not continue at entry {next}").into());
            }
            done(Action::CopyEntries);
            Ok(())
        }
        .boxed()
    }

    fn apply_all(&mut self) -> Work<'_> {
        async move {
            let last = self.spec.log.get_log_state().await?.last_log_id;
            let end = last.next_index();
            self.spec.log.save_committed(last).await?;
            let (applied, _) = self.spec.machine.applied_state().await?;
            let mut next = applied.next_index();
            while next < end {
                let entries = self.read(next, end).await?;
                next += entries.len() as u64;
                // No caller waits for the responses.
                let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
                self.spec.machine.apply(stream::iter(entries)).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn take_over<'a>(
        &'a mut self,
        me: &'a NodeRecord,
        command: Option<MetaCommand>,
        done: Done<'a>,
    ) -> Work<'a> {
        async move {
            let id = self.raft_id(me.node)?;
            self.vote_after(me.node, C::Term::default()).await?;
            let leader = LeaderIdOf::<C>::new(self.term().await?, id.clone()).to_committed();
            let log = self.spec.log.get_log_state().await?;
            let index = log.last_log_id.next_index();
            let mut last = LogIdOf::<C>::new(leader.clone(), index);
            let alone = Self::standard()?.initial(BTreeMap::from([(id, C::Node::of(me))]));
            let mut entries = vec![C::Entry::new_membership(last.clone(), alone)];
            if let Some(command) = command
                && let Some(convert) = self.command
            {
                last = LogIdOf::<C>::new(leader, index.saturating_add(1));
                entries.push(C::Entry::new_normal(last.clone(), convert(command)));
            }
            self.append(entries).await?;
            done(Action::ChangeMembership);

            self.apply_all().await?;
            done(Action::ApplyLog);

            if self.build_snapshot().await?.meta.last_log_id.as_ref() != Some(&last) {
                let disk = self.spec.log_sizes.as_deref().map(LogSizes::disk);
                let cause = disk.and_then(|disk| disk.snapshot_errors().get(self.spec.id));
                if let Some(error) = cause {
                    return Err(error.into());
                }
                return Err("the state machine built a snapshot without its last entry".into());
            }
            done(Action::BuildSnapshot);

            self.spec.log.purge(last).await?;
            // A purge may be buffered, but it is durable once a later vote is.
            self.vote_after(me.node, C::Term::default()).await?;
            done(Action::PurgeLog);
            Ok(())
        }
        .boxed()
    }
}
