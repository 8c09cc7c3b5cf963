//! Stores a group's incoming snapshot, and keeps the partial data if the transfer is interrupted.
//!
//! A transfer is cancelled when its link closes, but the data that it has delivered must survive.
//! Each storage step therefore runs as its own task, one at a time. A write to the sink is never
//! cancelled halfway, so the stored bytes always match the hashed bytes. Each group keeps at most
//! one partial snapshot, which may date from before a restart.
//!
//! A new transfer replaces the transfer in progress, because the old transfer may be stuck on a
//! link whose failure has not been detected yet. The exception is a new transfer from an earlier
//! leader, which is refused.
//!
//! Partial data is never trusted. Before the sender resumes, it compares the hash of the partial
//! data with its own snapshot. The hash at the end of the transfer also covers all bytes.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use bytes::{BufMut, BytesMut};
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, TryFutureExt};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Mutex, MutexGuard, Semaphore, oneshot, watch};
use tokio::time::{Duration, Instant, sleep_until};
use tokio::try_join;

use super::hashing::HashedPrefix;
use super::{Claim, LeftPart, Offer, ReceiveError, SnapshotIo, SnapshotSink};
use crate::GroupId;
use crate::raft_common::openraft_version::RaftTypes;
use crate::raft_limits::{
    PARTIAL_SNAPSHOT_AGE_MAX, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CLAIMS_MAX, SNAPSHOT_HASH_BYTES,
};

/// A function that spawns a task. The task is cancelled when the transport stops.
pub(crate) type Spawn = Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>;

/// Stores the incoming snapshots of one group, and keeps the data of an interrupted transfer so
/// that the transfer can resume.
pub(crate) struct SnapshotKeeper<C: RaftTypes, I: SnapshotIo> {
    group: GroupId,
    io: I,
    spawn: Spawn,
    /// Limits how many snapshot requests may wait for access to the stored data (the `kept` field).
    claims: Semaphore,
    /// The sequence number of the newest transfer. Only that transfer may write snapshot data. The
    /// channel has a receiver only while a transfer is in progress.
    transfer: watch::Sender<u64>,
    kept: Arc<Mutex<Kept<C, I::Sink>>>,
}

/// The snapshot data that is currently stored for one group, and the state of its expiry timer.
struct Kept<C: RaftTypes, S> {
    /// A partial snapshot that was stored before a restart. This field and `partial` are never both
    /// `Some`.
    left: Option<LeftPart<S>>,
    partial: Option<Partial<C, S>>,
    /// Whether the state machine is installing a received snapshot. The data stays on disk
    /// meanwhile, in case the process stops.
    is_installing: bool,
    /// The last time that data was stored, or that a leader asked how much data is stored. The
    /// expiry time is measured from this instant.
    touched: Instant,
    /// `Some` while the task that discards expired data is running. Dropping the sender stops that
    /// task.
    expiry_task: Option<oneshot::Sender<()>>,
}

struct Partial<C: RaftTypes, S> {
    /// Identifies the snapshot, and the latest leader that sent the snapshot or asked about it.
    claim: Claim<C>,
    sink: S,
    /// The length and hash of the stored data.
    prefix: HashedPrefix,
}

impl<C: RaftTypes, I: SnapshotIo> SnapshotKeeper<C, I> {
    /// Creates a keeper and starts looking for a partial snapshot from before a restart.
    pub(crate) fn new(group: GroupId, io: I, spawn: Spawn) -> Arc<Self> {
        let kept = Arc::new(Mutex::new(Kept {
            left: None,
            partial: None,
            is_installing: false,
            touched: Instant::now(),
            expiry_task: None,
        }));
        // Take the lock now, so that requests wait until the lookup has finished.
        let locked = Arc::clone(&kept).try_lock_owned();
        let keeper = Arc::new(Self {
            group,
            io,
            spawn,
            claims: Semaphore::new(SNAPSHOT_CLAIMS_MAX),
            transfer: watch::Sender::new(0),
            kept,
        });

        let this = Arc::clone(&keeper);
        (keeper.spawn)(Box::pin(async move {
            if let Ok(mut kept) = locked {
                let left = catch_panic(this.io.left(this.group)).await;
                kept.left = this.ok_or_warn(left).flatten();
                kept.touched = Instant::now();
                this.start_expiry_task(&mut kept);
            }
        }));
        keeper
    }

    /// Returns the length and hash of the data that is already stored for the snapshot that `claim`
    /// identifies, or `None` if there is no such data. Any transfer in progress is ended first, so
    /// that the stored data cannot change.
    ///
    /// If `discard` is `true`, this discards the stored data and returns `None`.
    pub(crate) async fn offer(
        self: &Arc<Self>,
        claim: Claim<C>,
        discard: bool,
    ) -> Result<Option<Offer>, ReceiveError> {
        let this = Arc::clone(self);
        self.run(async move {
            let wants_old_data = !discard;
            let mut kept = this.lock_for_request(&claim, wants_old_data).await?;
            let offer = if !discard
                && let Some(partial) = &mut kept.partial
                && partial.claim.is_same(&claim)
                && partial.prefix.length() > 0
            {
                partial.claim.leader = claim.leader;
                Some(Offer {
                    offset: partial.prefix.length(),
                    hash: partial.prefix.hash(),
                })
            } else {
                kept.discard();
                None
            };

            // Restart the expiry timer, because the sender must now hash the prefix, which may take
            // minutes.
            kept.touched = Instant::now();
            Ok(offer)
        })
        .await
    }

    /// Starts receiving a snapshot at `offset`, and ends any earlier transfer.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        claim: Claim<C>,
        offset: u64,
    ) -> Result<Transfer<C, I>, ReceiveError> {
        let this = Arc::clone(self);
        self.run(async move {
            let wants_old_data = offset > 0;
            let mut kept = this.lock_for_request(&claim, wants_old_data).await?;
            let length = claim.length;
            if offset == 0 {
                // Discard the old snapshot first, so that space for two is never needed.
                kept.discard();
                let label = claim.label();
                let sink = catch_panic(this.io.receive_lasting(this.group, label, length)).await?;
                kept.partial = Some(Partial {
                    claim,
                    sink,
                    prefix: HashedPrefix::default(),
                });
            } else if let Some(partial) = &mut kept.partial
                && partial.claim.is_same(&claim)
                && partial.prefix.length() == offset
            {
                partial.claim.leader = claim.leader;
            } else {
                return Err(ReceiveError::NotKept { offset });
            }

            this.start_expiry_task(&mut kept);
            // Create the transfer under the lock, so that no other transfer can begin first.
            Ok(Transfer::new(Arc::clone(&this), offset, length))
        })
        .await
    }

    /// Records that the state machine has installed the last received snapshot. The copy that was
    /// kept for crash recovery is then removed in the background.
    pub(crate) fn installed(self: &Arc<Self>) {
        let this = Arc::clone(self);
        (self.spawn)(Box::pin(async move {
            let mut kept = this.kept.lock().await;
            this.forget(&mut kept).await;
            kept.stop_expiry_task_if_empty();
        }));
    }

    /// Subscribes to the sequence number of the newest transfer.
    fn transfers(&self) -> watch::Receiver<u64> {
        self.transfer.subscribe()
    }

    /// Spawns `step`, which runs to completion even if the returned future is dropped.
    fn run<T, F>(
        &self,
        step: F,
    ) -> impl Future<Output = Result<T, ReceiveError>> + Send + use<T, F, C, I>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ReceiveError>> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        (self.spawn)(Box::pin(async move { drop(sender.send(step.await)) }));
        async { receiver.await.unwrap_or(Err(ReceiveError::Stopped)) }
    }

    /// Locks the stored snapshot data for a request, and ends any transfer in progress. Fails if
    /// the stored data came from a leader that was elected after the leader in `claim`.
    ///
    /// If `wanted` is `false`, data that was stored before a restart is discarded rather than
    /// recovered.
    async fn lock_for_request(
        &self,
        claim: &Claim<C>,
        wanted: bool,
    ) -> Result<MutexGuard<'_, Kept<C, I::Sink>>, ReceiveError> {
        let _permit = self.claims.try_acquire().map_err(|_| ReceiveError::Busy)?;
        // Let the current transfer store the data that it has already read.
        tokio::task::yield_now().await;
        let mut kept = self.kept.lock().await;

        // The first request decides whether data from before a restart is used.
        if let Some(left) = kept.left.take() {
            debug_assert!(
                kept.partial.is_none(),
                "a transfer began before the old data was recovered"
            );
            kept.partial = self.recover(left, claim, wanted).await;
        }
        if let Some(partial) = &kept.partial
            && claim.leader < partial.claim.leader
        {
            return Err(ReceiveError::Outranked);
        }

        self.transfer.send_modify(|number| *number += 1);
        Ok(kept)
    }

    /// Verifies a partial snapshot that was stored before a restart, and returns the part that is
    /// intact. Verification hashes all of the stored data.
    ///
    /// Discards the data and returns `None` if the caller does not want to resume from it (`wanted`
    /// is `false`), or if `claim` identifies a different snapshot.
    async fn recover(
        &self,
        left: LeftPart<I::Sink>,
        claim: &Claim<C>,
        wanted: bool,
    ) -> Option<Partial<C, I::Sink>> {
        let LeftPart { label, mut sink } = left;
        let mut prefix = HashedPrefix::default();
        if wanted && label == claim.label() {
            let recovered = catch_panic(sink.recover(claim.length)).await;
            prefix = self.ok_or_warn(recovered).unwrap_or_default();
        }
        if prefix.length() == 0 {
            sink.discard();
            return None;
        }

        Some(Partial {
            claim: claim.clone(),
            sink,
            prefix,
        })
    }

    /// Stores the next bytes of a transfer.
    async fn store(&self, transfer: u64, offset: u64, bytes: &[u8]) -> Result<(), ReceiveError> {
        let mut kept = self.kept.lock().await;
        let partial = self.partial_of(&mut kept, transfer)?;
        if partial.prefix.length() != offset {
            // The preceding bytes were not stored.
            return Err(ReceiveError::Superseded);
        }

        let stored = catch_panic(partial.store(bytes)).await;
        if stored.is_err() {
            // An unknown amount of the chunk was written, so the data is unusable.
            kept.discard();
        }
        kept.touched = Instant::now();
        stored
    }

    /// Completes a transfer and returns the snapshot. Fails if the stored data does not have the
    /// announced length or does not match `hash`.
    async fn finish(&self, transfer: u64, hash: blake3::Hash) -> Result<I::Data, ReceiveError> {
        let mut kept = self.kept.lock().await;
        let partial = self.partial_of(&mut kept, transfer)?;
        let length = partial.claim.length;
        if partial.prefix.hash() != hash || partial.prefix.length() != length {
            kept.discard();
            return Err(ReceiveError::WrongHash { length });
        }

        let partial = kept.partial.take().ok_or(ReceiveError::Superseded)?;
        let data = catch_panic(partial.sink.finish()).await;
        kept.is_installing = data.is_ok();
        kept.touched = Instant::now();
        data
    }

    /// Returns the partial snapshot for writing. Fails if the transfer with the sequence number
    /// `transfer` has been replaced by a newer transfer.
    fn partial_of<'a>(
        &self,
        kept: &'a mut Kept<C, I::Sink>,
        transfer: u64,
    ) -> Result<&'a mut Partial<C, I::Sink>, ReceiveError> {
        if *self.transfer.borrow() != transfer {
            return Err(ReceiveError::Superseded);
        }
        kept.partial.as_mut().ok_or(ReceiveError::Superseded)
    }

    /// Removes the stored copy of the snapshot that was passed to the state machine. Does nothing
    /// if data of a newer snapshot has been stored in the meantime.
    async fn forget(&self, kept: &mut Kept<C, I::Sink>) {
        let was_installing = std::mem::take(&mut kept.is_installing);
        if was_installing && kept.is_empty() {
            self.ok_or_warn(catch_panic(self.io.forget(self.group)).await);
        }
    }

    /// Starts the task that discards the stored data when it expires, unless that task is already
    /// running.
    fn start_expiry_task(self: &Arc<Self>, kept: &mut Kept<C, I::Sink>) {
        if kept.is_empty() || kept.expiry_task.is_some() {
            return;
        }
        let (stop, stopped) = oneshot::channel();
        kept.expiry_task = Some(stop);

        // Use a weak reference, so that dropping the keeper frees the stored data.
        let keeper = Arc::downgrade(self);
        (self.spawn)(Box::pin(async move {
            let expire = async {
                while let Some(expires_at) = Self::discard_if_expired(&keeper).await {
                    sleep_until(expires_at).await;
                }
            };
            tokio::select! {
                () = expire => {}
                _ = stopped => {}
            }
        }));
    }

    /// Discards the stored data if it has expired. Returns the expiry time, or `None` if nothing is
    /// stored.
    async fn discard_if_expired(keeper: &Weak<Self>) -> Option<Instant> {
        let this = keeper.upgrade()?;
        let mut kept = this.kept.lock().await;
        let now = Instant::now();
        let is_transferring = this.transfer.receiver_count() > 0;
        if is_transferring {
            // A slow transfer in progress never expires.
            kept.touched = now;
        }

        // Expire one clock tick (a millisecond) after the limit.
        let expires_at = kept.touched + PARTIAL_SNAPSHOT_AGE_MAX + Duration::from_millis(1);
        if expires_at <= now {
            kept.discard();
            this.forget(&mut kept).await;
        }

        kept.stop_expiry_task_if_empty();
        let keeps_running = kept.expiry_task.is_some();
        if keeps_running {
            Some(expires_at)
        } else {
            None
        }
    }

    /// Returns the value in `result`, or logs the error as a warning and returns `None`. Such an
    /// error is harmless, because a transfer simply starts over if its partial data is unavailable.
    fn ok_or_warn<T>(&self, result: Result<T, ReceiveError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::warn!(
                    target: "quicraft::snapshot",
                    group = %self.group, %error, "failed to recover or remove a partial snapshot"
                );
                None
            }
        }
    }

    #[cfg(test)]
    pub(super) async fn keeps(&self) -> bool {
        !self.kept.lock().await.is_empty()
    }
}

impl<C: RaftTypes, S: SnapshotSink> Kept<C, S> {
    const fn is_empty(&self) -> bool {
        self.left.is_none() && self.partial.is_none() && !self.is_installing
    }

    /// Stops the expiry task if no snapshot data is stored.
    fn stop_expiry_task_if_empty(&mut self) {
        if self.is_empty() {
            self.expiry_task = None;
        }
    }

    /// Discards any partial snapshot, including one that was stored before a restart.
    fn discard(&mut self) {
        if let Some(partial) = self.partial.take() {
            partial.sink.discard();
        }
        if let Some(left) = self.left.take() {
            left.sink.discard();
        }
    }
}

impl<C: RaftTypes, S: SnapshotSink> Partial<C, S> {
    /// Stores and hashes one chunk of the snapshot. The chunk must be shorter than the distance
    /// between two checkpoints, because this method stores at most one checkpoint hash.
    async fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        debug_assert!(
            bytes.len() <= SNAPSHOT_CHUNK_BYTES,
            "a larger chunk could span two checkpoints"
        );
        if bytes.is_empty() {
            return Ok(());
        }
        self.sink.write(bytes).await?;

        let bytes_to_mark = self.prefix.bytes_to_next_mark();
        let (before_mark, after_mark) = bytes.split_at(bytes_to_mark.min(bytes.len()));
        self.prefix.add(before_mark);
        if before_mark.len() == bytes_to_mark {
            self.sink.mark(*self.prefix.hash().as_bytes()).await?;
        }
        self.prefix.add(after_mark);
        Ok(())
    }
}

/// Awaits a future that the application has provided, and converts a panic into an error. The
/// storage task therefore survives the panic, and the caller can report it.
async fn catch_panic<T>(future: impl Future<Output = io::Result<T>>) -> Result<T, ReceiveError> {
    match AssertUnwindSafe(future).catch_unwind().await {
        Ok(result) => result.map_err(ReceiveError::Store),
        Err(_) => Err(ReceiveError::Panicked),
    }
}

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
    fn new(keeper: Arc<SnapshotKeeper<C, I>>, offset: u64, length: u64) -> Self {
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
            hash = self.store_body(body) => hash?,
        };

        let keeper = Arc::clone(&self.keeper);
        let number = self.number;
        self.keeper
            .run(async move { keeper.finish(number, hash).await })
            .await
    }

    /// Reads the snapshot data from `body`, stores it, and returns the hash that follows the data.
    /// Each chunk is read while the previous chunk is being stored.
    async fn store_body(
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
            .map_err(|source| self.truncated(source));
        try_join!(read, stored)?;
        Ok(hash.into())
    }

    /// Reads one full chunk, or the rest of the snapshot if that is shorter.
    async fn read_chunk(
        &mut self,
        body: &mut (impl AsyncRead + Unpin + Send),
    ) -> Result<(), ReceiveError> {
        debug_assert!(self.chunk.is_empty(), "the previous chunk was not stored");
        let missing = usize::try_from(self.length - self.offset).unwrap_or(usize::MAX);
        let want = missing.min(SNAPSHOT_CHUNK_BYTES);
        self.chunk.reserve(want);
        while self.chunk.len() < want {
            let missing = want - self.chunk.len();
            let mut room = (&mut self.chunk).limit(missing);
            match body.read_buf(&mut room).await {
                Ok(0) => return Err(self.truncated(io::ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(error) => return Err(self.truncated(error)),
            }
        }
        Ok(())
    }

    /// Returns the error for a body that has ended early because of `source`.
    fn truncated(&self, source: io::Error) -> ReceiveError {
        ReceiveError::Short {
            received: self.offset + self.chunk.len() as u64,
            length: self.length,
            source,
        }
    }

    /// Stores the buffered bytes. The write completes even if the returned future is dropped.
    fn store_chunk(&mut self) -> impl Future<Output = Result<(), ReceiveError>> + Send + use<C, I> {
        let keeper = Arc::clone(&self.keeper);
        let number = self.number;
        let offset = self.offset;
        let chunk = self.chunk.split().freeze();
        self.offset += chunk.len() as u64;
        self.keeper
            .run(async move { keeper.store(number, offset, &chunk).await })
    }
}

impl<C: RaftTypes, I: SnapshotIo> Drop for Transfer<C, I> {
    fn drop(&mut self) {
        // Keep the bytes that arrived before an error or a link failure.
        drop(self.store_chunk());
    }
}
