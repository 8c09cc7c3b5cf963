//! Tries a copy of a group on a scratch state machine, before a recovery changes anything.
//!
//! A recovery installs a snapshot, applies entries that may never have been applied anywhere, and
//! builds a new snapshot. Each step runs the application's code, and may fail.

use std::fmt;
use std::marker::PhantomData;

use futures_util::future::{BoxFuture, try_join};
use futures_util::{FutureExt as _, stream};
use openraft::RaftTypeConfig;
use openraft::storage::{RaftSnapshotBuilder as _, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use quicraft_transport::GroupId;
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::openraft_010::{SnapshotIo, SnapshotSink as _};
use tokio::io::{AsyncRead, duplex};

use super::replica::{BATCH_ENTRIES, Found, Outcome, Replica, Work, newest};
use crate::data::backup::{BackupError, BackupHeader, GroupHead, RaftHead, Reader, Writer, decode};
use crate::{FactoryError, GroupName};

/// The size in bytes of the pipe through which a node's own copy is passed.
const PIPE_BYTES: usize = 256 << 10;

/// The operations that let a recovery check all data in advance, and replace a group whose data is
/// unusable. See [`StoppedNode::with_storage`](super::StoppedNode::with_storage).
pub trait RecoveryStorage: Send + Sync {
    /// Creates an empty state machine for a group, which does not affect the group's stored data.
    /// The previous scratch state machine has been dropped by then.
    fn scratch(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<ScratchGroup, FactoryError>>;

    /// Durably deletes the stored data of a group that is not open, if there is any.
    fn delete(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, Result<(), FactoryError>>;
}

/// A temporary state machine, from [`RecoveryStorage::scratch`].
pub struct ScratchGroup {
    pub(super) machine: Box<dyn Scratch>,
}

impl fmt::Debug for ScratchGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScratchGroup").finish_non_exhaustive()
    }
}

impl ScratchGroup {
    /// Wraps an empty state machine and its `SnapshotIo`.
    pub fn new<C, SM, S>(machine: SM, snapshots: S) -> Self
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        Self {
            machine: Box::new(Typed::<C, SM, S> {
                machine,
                snapshots,
                types: PhantomData,
            }),
        }
    }

    /// Tries the copy in `replica`, by exporting it to a pipe. `loaded` describes that copy.
    pub(super) async fn try_replica(
        mut self,
        replica: &mut dyn Replica,
        loaded: GroupHead,
        header: BackupHeader,
    ) -> Outcome {
        let (mut output, input) = duplex(PIPE_BYTES);
        let write = async {
            let mut writer = Writer::start(&mut output, header, WAIT_MAX).await?;
            replica.export(loaded, &mut writer).await?;
            Outcome::Ok(writer.finish().await?)
        };
        let read = async {
            let (mut reader, _) = Reader::open(input).await?;
            let head = reader.next_group().await?.ok_or("the export is empty")?;
            self.machine.try_copy(&head, &mut reader).await
        };
        try_join(write, read).await.map(drop)
    }
}

type Part<'a> = BoxFuture<'a, Result<Option<Vec<u8>>, BackupError>>;

/// The data of the current group in a backup, whatever the type of the input.
pub(super) trait GroupData: Send {
    fn chunk(&mut self) -> Part<'_>;
    fn entry(&mut self) -> Part<'_>;
}

impl<R: AsyncRead + Send + Unpin> GroupData for Reader<R> {
    fn chunk(&mut self) -> Part<'_> {
        self.next_chunk().boxed()
    }

    fn entry(&mut self) -> Part<'_> {
        self.next_entry().boxed()
    }
}

pub(super) trait Scratch: Send {
    /// See [`newest`].
    fn newest(&self, copies: &[Found<'_>]) -> Outcome<Option<usize>>;

    /// Installs the snapshot in `data`, applies the entries that follow it, and builds a snapshot.
    fn try_copy<'a>(&'a mut self, head: &'a GroupHead, data: &'a mut dyn GroupData) -> Work<'a>;
}

struct Typed<C, SM, S> {
    machine: SM,
    snapshots: S,
    types: PhantomData<fn() -> C>,
}

impl<C, SM, S> Scratch for Typed<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    fn newest(&self, copies: &[Found<'_>]) -> Outcome<Option<usize>> {
        newest::<C>(copies)
    }

    fn try_copy<'a>(&'a mut self, head: &'a GroupHead, data: &'a mut dyn GroupData) -> Work<'a> {
        async move {
            let raft: RaftHead<C> = decode(&head.raft)?;
            if raft.snapshot.is_some() {
                let mut sink = self.snapshots.receive(head.group.snapshot_bytes).await?;
                while let Some(chunk) = data.chunk().await? {
                    sink.write(&chunk).await?;
                }
                let meta = SnapshotMetaOf::<C> {
                    last_log_id: raft.snapshot,
                    last_membership: raft.membership,
                };
                let snapshot = sink.finish().await?;
                self.machine.install_snapshot(&meta, snapshot).await?;
            }

            loop {
                let mut batch = Vec::new();
                while (batch.len() as u64) < BATCH_ENTRIES
                    && let Some(entry) = data.entry().await?
                {
                    batch.push(Ok((decode::<C::Entry>(&entry)?, None)));
                }
                if batch.is_empty() {
                    break;
                }
                self.machine.apply(stream::iter(batch)).await?;
            }

            let force = true;
            let mut builder = self
                .machine
                .try_create_snapshot_builder(force)
                .await
                .ok_or("the state machine refused to build a snapshot")?;
            if builder.build_snapshot().await?.meta.last_log_id != raft.last {
                return Err("the state machine built a snapshot without its last entry".into());
            }
            Ok(())
        }
        .boxed()
    }
}
