//! Streams snapshots between their files and the transport.

use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::try_unfold;
use quicraft_transport::NodeId;
use quicraft_transport::openraft_010::{SnapshotIo, SnapshotSink};
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use super::{Contents, Draft, Snapshots, lacks_room};
use crate::CopyStage;
use crate::copies::{Copies, Holder};
use crate::error::Damage;
use crate::limits::DEFERRED_SNAPSHOT_LIFETIME;
use crate::progress::Meter;
use crate::runner::Runner;

/// The `SnapshotData` of a [`Machine`](crate::Machine). It is a handle to a file.
#[derive(Debug)]
pub struct SnapshotData(Option<Source>);

/// The origin of a snapshot's data. `next_index` is the first log index after the snapshot.
#[derive(Debug)]
enum Source {
    Stored {
        contents: Contents,
        next_index: u64,
        on_unreadable: OnUnreadable,
    },
    Received(Draft),
    /// A snapshot whose file is written when it is opened.
    Deferred {
        writing: Writing,
        next_index: u64,
        on_unreadable: OnUnreadable,
    },
    /// A snapshot whose file could not be opened, or must not be used.
    Unreadable(io::Error),
}

/// A future that writes a snapshot's file. The mutex only keeps [`SnapshotData`] `Sync`.
struct Writing(Mutex<BoxFuture<'static, io::Result<Contents>>>);

impl Writing {
    async fn finish(self) -> io::Result<Contents> {
        let writing = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        writing.await
    }
}

impl fmt::Debug for Writing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Writing")
    }
}

/// A function that starts to replace a group's snapshot. Its argument describes the read error.
#[derive(Clone)]
pub(crate) struct OnUnreadable(pub(crate) Arc<dyn Fn(&str) + Send + Sync>);

impl OnUnreadable {
    /// Calls the function, and returns the error for the reader of the snapshot.
    pub(crate) fn report(&self, error: &io::Error) -> io::Error {
        // Use only the description of the damage. The full message advises replacing the node,
        // which is unnecessary here.
        let reason = match Damage::of(error) {
            Some(damage) => damage.description.clone(),
            None => error.to_string(),
        };
        let Self(start_replacing) = self;
        start_replacing(&reason);

        let message = format!("{reason}; the node is building a new snapshot, so try again");
        io::Error::new(error.kind(), message)
    }
}

impl fmt::Debug for OnUnreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnUnreadable")
    }
}

impl SnapshotData {
    /// The data of a snapshot that could not be built.
    pub(crate) const NONE: Self = Self(None);

    pub(crate) const fn stored(
        contents: Contents,
        next_index: u64,
        on_unreadable: OnUnreadable,
    ) -> Self {
        Self(Some(Source::Stored {
            contents,
            next_index,
            on_unreadable,
        }))
    }

    pub(crate) fn deferred(
        write: BoxFuture<'static, io::Result<Contents>>,
        next_index: u64,
        on_unreadable: OnUnreadable,
    ) -> Self {
        Self(Some(Source::Deferred {
            writing: Writing(Mutex::new(write)),
            next_index,
            on_unreadable,
        }))
    }

    /// Reports that a snapshot's file cannot be opened, and returns data that fails to be read.
    pub(crate) fn unreadable(error: &io::Error, on_unreadable: &OnUnreadable) -> Self {
        Self(Some(Source::Unreadable(on_unreadable.report(error))))
    }

    /// Returns data that fails to be read, because its state differs from the other replicas.
    pub(crate) fn withheld() -> Self {
        Self(Some(Source::Unreadable(suspect())))
    }

    /// Returns the data as a new snapshot of `group`, ready to be committed.
    pub(crate) async fn into_draft(self, group: &Snapshots) -> io::Result<Draft> {
        let contents = match self.0.ok_or_else(no_data)? {
            Source::Received(draft) => return Ok(draft),
            Source::Unreadable(error) => return Err(error),
            // The application has passed on the snapshot of another state machine.
            Source::Stored { contents, .. } => contents,
            Source::Deferred { writing, .. } => writing.finish().await?,
        };
        let mut draft = group.draft(contents.length()).await?;
        let copy = move || {
            io::copy(&mut contents.reader(), draft.data())?;
            Ok(draft)
        };
        group.runner().run(copy).await
    }
}

fn suspect() -> io::Error {
    io::Error::other("this replica differs from the others, and must be rebuilt")
}

fn no_data() -> io::Error {
    io::Error::other("the snapshot has no stored data")
}

/// Reads a snapshot for another node or a backup. The reader is registered as a holder of the
/// snapshot from its first block until the reader is dropped.
struct Reader {
    contents: Contents,
    /// The index of the first entry after the snapshot.
    next_index: u64,
    position: u64,
    follower: Option<NodeId>,
    holder: Holder,
    copies: Copies,
    runner: Runner,
    meter: Meter,
}

impl Reader {
    async fn next_block(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let contents = self.contents.clone();
        let position = self.position;
        let block = self.runner.run(move || contents.block(position)).await?;
        self.position += block.len() as u64;
        self.meter.add(block.len());

        if let Some(follower) = self.follower {
            self.copies
                .advance(Holder::Follower(follower), self.next_index, self.position);
        }
        self.copies
            .advance(self.holder, self.next_index, self.position);
        if position == 0 {
            self.copies.release(Holder::FirstReader);
        }

        if block.is_empty() {
            return Ok(None);
        }
        Ok(Some((block, self)))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.copies.release(self.holder);
    }
}

impl Snapshots {
    async fn read(
        &self,
        data: SnapshotData,
        follower: Option<NodeId>,
    ) -> io::Result<(u64, Box<dyn AsyncRead + Send + Unpin>)> {
        let (contents, next_index, on_unreadable) = match data.0 {
            Some(Source::Stored {
                contents,
                next_index,
                on_unreadable,
            }) => (contents, next_index, on_unreadable),
            Some(Source::Deferred {
                writing,
                next_index,
                on_unreadable,
            }) => (writing.finish().await?, next_index, on_unreadable),
            Some(Source::Unreadable(error)) => return Err(error),
            Some(Source::Received(_)) | None => return Err(no_data()),
        };

        let length = contents.length();
        let reader = Reader {
            contents,
            next_index,
            position: 0,
            follower,
            holder: self.copies().new_reader(),
            copies: self.copies().clone(),
            runner: self.runner().clone(),
            meter: self.meter(CopyStage::Sending, length),
        };

        let suspicion = self.suspicion().clone();
        let blocks = try_unfold(reader, Reader::next_block).map(move |block| {
            if suspicion.is_set() {
                return Err(suspect());
            }
            block.map_err(|error| on_unreadable.report(&error))
        });
        Ok((length, Box::new(StreamReader::new(blocks.boxed().fuse()))))
    }
}

impl SnapshotIo for Snapshots {
    type Data = SnapshotData;
    type Source = Box<dyn AsyncRead + Send + Unpin>;
    type Sink = IncomingSnapshot;

    async fn open(&self, data: SnapshotData) -> io::Result<(u64, Self::Source)> {
        self.read(data, None).await
    }

    async fn open_for(
        &self,
        data: SnapshotData,
        follower: NodeId,
    ) -> io::Result<(u64, Self::Source)> {
        self.read(data, Some(follower)).await
    }

    fn transfer_ended(&self, follower: NodeId, is_complete: bool) {
        let holder = Holder::Follower(follower);
        if is_complete {
            self.copies().release(holder);
        } else {
            self.copies().pause(holder, DEFERRED_SNAPSHOT_LIFETIME);
        }
    }

    fn replaces_unreadable(&self) -> bool {
        true
    }

    fn is_deferred(&self, data: &SnapshotData) -> bool {
        matches!(data.0, Some(Source::Deferred { .. }))
    }

    async fn receive(&self, length: u64) -> io::Result<IncomingSnapshot> {
        let space = self.copies().size().space_to_receive(length);
        let draft = self.draft(space).await;
        self.copies().size().refused_incoming = if lacks_room(&draft) { length } else { 0 };
        Ok(IncomingSnapshot {
            draft: Some(draft?),
            meter: self.meter(CopyStage::Receiving, length),
            runner: self.runner().clone(),
        })
    }
}

/// A snapshot that is being received. Dropping it removes its file.
#[derive(Debug)]
pub struct IncomingSnapshot {
    /// The file, unless a write has failed or was cancelled.
    draft: Option<Draft>,
    meter: Meter,
    runner: Runner,
}

impl SnapshotSink for IncomingSnapshot {
    type Data = SnapshotData;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.meter.add(bytes.len());
        let mut draft = self.draft.take().ok_or_else(no_data)?;
        let bytes = bytes.to_vec();
        let write = move || {
            draft.data().write_all(&bytes)?;
            Ok(draft)
        };
        self.draft = Some(self.runner.run(write).await?);
        Ok(())
    }

    async fn finish(self) -> io::Result<SnapshotData> {
        let draft = self.draft.ok_or_else(no_data)?;
        Ok(SnapshotData(Some(Source::Received(draft))))
    }
}
