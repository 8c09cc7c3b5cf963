//! Reads the data of one incoming snapshot transfer and passes it to the `SnapshotKeeper`, which
//! stores it.

use std::io;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, TryFutureExt};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;
use tokio::try_join;

use super::super::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_HASH_BYTES};
use super::keeper::SnapshotKeeper;
use super::{ReceiveError, SnapshotIo};
use crate::raft_common::line::RaftTypes;

/// An incoming snapshot transfer that this node has accepted. If the transfer is dropped, the data
/// read so far is kept, so that a later transfer can resume from it.
pub(crate) struct Transfer<C: RaftTypes, I: SnapshotIo> {
    keeper: Arc<SnapshotKeeper<C, I>>,
    number: u64,
    /// The sequence number of the group's newest transfer. It changes when another transfer
    /// replaces this transfer.
    newest: watch::Receiver<u64>,
    /// The offset in the snapshot of the first byte that has not been passed to `keeper` for
    /// storage.
    offset: u64,
    length: u64,
    /// The bytes that have been read but not yet stored. They start at `offset` in the snapshot.
    chunk: BytesMut,
}

impl<C: RaftTypes, I: SnapshotIo> Transfer<C, I> {
    /// Creates a transfer for a snapshot of `length` bytes, of which the first `offset` bytes are
    /// already stored. The transfer records the group's current transfer sequence number, so that
    /// it can detect when a newer transfer replaces it.
    pub(super) fn new(keeper: Arc<SnapshotKeeper<C, I>>, offset: u64, length: u64) -> Self {
        let newest = keeper.transfers();
        let number = *newest.borrow();
        Self {
            keeper,
            number,
            newest,
            offset,
            length,
            chunk: BytesMut::new(),
        }
    }

    /// Reads the remaining bytes and the final hash, and returns the verified snapshot.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future keeps the data read so far for a later transfer.
    pub(crate) async fn receive(
        mut self,
        body: &mut (impl AsyncRead + Unpin + Send),
    ) -> Result<I::Data, ReceiveError> {
        let mut newest = self.newest.clone();
        let hash = tokio::select! {
            biased;
            _ = newest.changed() => return Err(ReceiveError::Superseded),
            hash = self.hand_over(body) => hash?,
        };
        let (keeper, number) = (Arc::clone(&self.keeper), self.number);
        let finishing = async move { keeper.finish(number, hash).await };
        self.keeper.run(finishing).await
    }

    /// Reads the snapshot data from `body`, stores it, and returns the hash that follows the data.
    /// Each chunk is read while the previous chunk is being stored.
    async fn hand_over(
        &mut self,
        body: &mut (impl AsyncRead + Unpin + Send),
    ) -> Result<blake3::Hash, ReceiveError> {
        let mut stored: BoxFuture<'static, _> = ready(Ok(())).boxed();
        while self.offset < self.length {
            try_join!(self.read_chunk(body), stored)?;
            stored = self.store_chunk().boxed();
        }
        let mut hash = [0; SNAPSHOT_HASH_BYTES];
        let read = body
            .read_exact(&mut hash)
            .map_err(|source| self.short(source));
        try_join!(read, stored)?;
        Ok(hash.into())
    }

    /// Reads one full chunk, or the rest of the snapshot if that is shorter.
    async fn read_chunk(
        &mut self,
        body: &mut (impl AsyncRead + Unpin + Send),
    ) -> Result<(), ReceiveError> {
        let missing = usize::try_from(self.length - self.offset).unwrap_or(usize::MAX);
        let want = missing.min(SNAPSHOT_CHUNK_BYTES);
        self.chunk.reserve(want);
        while self.chunk.len() < want {
            let missing = want - self.chunk.len();
            let mut room = (&mut self.chunk).limit(missing);
            match body.read_buf(&mut room).await {
                Ok(0) => return Err(self.short(io::ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(error) => return Err(self.short(error)),
            }
        }
        Ok(())
    }

    fn short(&self, source: io::Error) -> ReceiveError {
        ReceiveError::Short {
            received: self.offset + self.chunk.len() as u64,
            length: self.length,
            source,
        }
    }

    /// Stores the buffered bytes. The write completes even if the returned future is dropped.
    fn store_chunk(&mut self) -> impl Future<Output = Result<(), ReceiveError>> + Send + use<C, I> {
        let (keeper, number, offset) = (Arc::clone(&self.keeper), self.number, self.offset);
        let chunk = self.chunk.split().freeze();
        self.offset += chunk.len() as u64;
        let storing = async move { keeper.store(number, offset, &chunk).await };
        self.keeper.run(storing)
    }
}

impl<C: RaftTypes, I: SnapshotIo> Drop for Transfer<C, I> {
    fn drop(&mut self) {
        // Keep the bytes that arrived before an error or a link failure.
        drop(self.store_chunk());
    }
}
