//! Stores a group's incoming snapshot, and keeps the partial data if the transfer is interrupted.
//!
//! A transfer ends with its link, but the data that it delivered must survive. Each storage step
//! therefore runs as its own task, one at a time. A write to the sink is never cancelled halfway,
//! so the stored bytes always match the hashed bytes. At most one partial snapshot is kept, which
//! may come from before a restart.
//!
//! A newer transfer replaces an older one, unless it comes from an earlier leader. The older
//! transfer may be stuck on a link whose failure has not been detected yet. Partial data is never
//! trusted. The sender compares its hash with the local snapshot before resuming, and the final
//! hash covers all bytes.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, MutexGuard, Semaphore, oneshot, watch};
use tokio::time::{Duration, Instant, sleep_until};

use super::super::limits::{PARTIAL_SNAPSHOT_AGE_MAX, SNAPSHOT_CLAIMS_MAX};
use super::hashing::HashedPrefix;
use super::transfer::Transfer;
use super::{Claim, LeftPart, Offer, ReceiveError, SnapshotIo, SnapshotSink};
use crate::GroupId;
use crate::raft_common::line::RaftTypes;

/// Spawns a task that is cancelled when the transport stops.
pub(crate) type Spawn = Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>;

/// Receives the snapshots of one group.
pub(crate) struct SnapshotKeeper<C: RaftTypes, I: SnapshotIo> {
    group: GroupId,
    io: I,
    spawn: Spawn,
    /// Permits for requests that are waiting for the lock.
    claims: Semaphore,
    /// The sequence number of the only transfer that may write. The channel has a receiver while a
    /// transfer is in progress.
    transfer: watch::Sender<u64>,
    kept: Arc<Mutex<Kept<C, I::Sink>>>,
}

/// The partial snapshot state of one group.
struct Kept<C: RaftTypes, S> {
    /// A partial snapshot from before a restart. Never set at the same time as `partial`.
    left: Option<LeftPart<S>>,
    partial: Option<Partial<C, S>>,
    /// Whether the state machine is installing a received snapshot. The data stays on disk
    /// meanwhile, in case the process stops.
    handed_over: bool,
    /// When the snapshot was last written to or asked about.
    touched: Instant,
    /// Set while the expiry task runs. Dropping the sender stops that task.
    ageing: Option<oneshot::Sender<()>>,
}

struct Partial<C: RaftTypes, S> {
    /// The snapshot's identity, and the latest leader that sent it or asked about it.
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
            handed_over: false,
            touched: Instant::now(),
            ageing: None,
        }));
        // Take the lock now, so that requests wait until the lookup has finished.
        let looking = Arc::clone(&kept).try_lock_owned();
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
            if let Ok(mut kept) = looking {
                kept.left = this
                    .warned(guarded(this.io.left(this.group)).await)
                    .flatten();
                kept.touched = Instant::now();
                this.age(&mut kept);
            }
        }));
        keeper
    }

    /// Returns the stored prefix of the claimed snapshot, if any. Ends any transfer in progress
    /// first, so that the prefix cannot change.
    ///
    /// If `discard` is set, the stored data is discarded instead.
    pub(crate) async fn offer(
        self: &Arc<Self>,
        claim: Claim<C>,
        discard: bool,
    ) -> Result<Option<Offer>, ReceiveError> {
        let this = Arc::clone(self);
        let offering = self.run(async move {
            let mut kept = this.turn(&claim, !discard).await?;
            let offered = kept.partial.as_mut().filter(|partial| {
                !discard && partial.claim.is_same(&claim) && partial.prefix.length() > 0
            });
            let offer = offered.map(|partial| {
                partial.claim.leader = claim.leader;
                Offer {
                    offset: partial.prefix.length(),
                    hash: partial.prefix.hash(),
                }
            });
            if offer.is_none() {
                kept.discard();
            }
            // Restart the expiry timer, because the sender must now hash the prefix, which may take
            // minutes.
            kept.touched = Instant::now();
            Ok(offer)
        });
        offering.await
    }

    /// Starts receiving a snapshot at `offset`, and ends any earlier transfer.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        claim: Claim<C>,
        offset: u64,
    ) -> Result<Transfer<C, I>, ReceiveError> {
        let this = Arc::clone(self);
        let beginning = self.run(async move {
            let mut kept = this.turn(&claim, offset > 0).await?;
            let length = claim.length;
            if offset == 0 {
                // Discard the old snapshot first, so that space for two is never needed.
                kept.discard();
                let sink = this.io.receive_lasting(this.group, claim.label(), length);
                kept.partial = Some(Partial {
                    sink: guarded(sink).await?,
                    claim,
                    prefix: HashedPrefix::default(),
                });
            } else {
                let partial = kept.partial.as_mut();
                let behind = partial.filter(|partial| {
                    partial.claim.is_same(&claim) && partial.prefix.length() == offset
                });
                behind.ok_or(ReceiveError::NotKept { offset })?.claim.leader = claim.leader;
            }
            this.age(&mut kept);
            // Create the transfer under the lock, so that no other transfer can begin first.
            Ok(Transfer::new(Arc::clone(&this), offset, length))
        });
        beginning.await
    }

    /// Records that the last received snapshot is installed, so its copy for crash recovery can be
    /// removed.
    pub(crate) fn installed(self: &Arc<Self>) {
        let this = Arc::clone(self);
        (self.spawn)(Box::pin(async move {
            let mut kept = this.kept.lock().await;
            this.forget(&mut kept).await;
            kept.ages();
        }));
    }

    /// Subscribes to the sequence number of the newest transfer.
    pub(super) fn transfers(&self) -> watch::Receiver<u64> {
        self.transfer.subscribe()
    }

    /// Spawns `step`, which runs to completion even if the returned future is dropped.
    pub(super) fn run<T, F>(
        &self,
        step: F,
    ) -> impl Future<Output = Result<T, ReceiveError>> + Send + use<T, F, C, I>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ReceiveError>> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        (self.spawn)(Box::pin(async move { drop(reply.send(step.await)) }));
        async { answer.await.unwrap_or(Err(ReceiveError::Stopped)) }
    }

    /// Waits for the lock and ends any transfer in progress. Fails if the stored snapshot belongs
    /// to a later leader.
    async fn turn(
        &self,
        claim: &Claim<C>,
        wanted: bool,
    ) -> Result<MutexGuard<'_, Kept<C, I::Sink>>, ReceiveError> {
        let _place = self.claims.try_acquire().map_err(|_| ReceiveError::Busy)?;
        // Let the current transfer store the data that it has already read.
        tokio::task::yield_now().await;
        let mut kept = self.kept.lock().await;
        // The first request decides whether data from before a restart is used.
        if let Some(left) = kept.left.take() {
            kept.partial = self.recover(left, claim, wanted).await;
        }
        let partial = kept.partial.as_ref();
        if partial.is_some_and(|partial| claim.leader < partial.claim.leader) {
            return Err(ReceiveError::Outranked);
        }
        self.transfer.send_modify(|number| *number += 1);
        Ok(kept)
    }

    /// Verifies a partial snapshot from before a restart and returns its valid prefix. This hashes
    /// all of the stored data.
    ///
    /// The data is discarded unless it is `wanted` and matches `claim`.
    async fn recover(
        &self,
        left: LeftPart<I::Sink>,
        claim: &Claim<C>,
        wanted: bool,
    ) -> Option<Partial<C, I::Sink>> {
        let LeftPart { label, mut sink } = left;
        let mut prefix = HashedPrefix::default();
        if wanted && label == claim.label() {
            let right = self.warned(guarded(sink.recover(claim.length)).await);
            prefix = right.unwrap_or_default();
        }
        if prefix.length() == 0 {
            sink.discard();
            return None;
        }
        let claim = claim.clone();
        Some(Partial {
            claim,
            sink,
            prefix,
        })
    }

    /// Stores the next bytes of a transfer.
    pub(super) async fn store(
        &self,
        transfer: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), ReceiveError> {
        let mut kept = self.kept.lock().await;
        let partial = self.partial_of(&mut kept, transfer)?;
        if partial.prefix.length() != offset {
            // The preceding bytes were not stored.
            return Err(ReceiveError::Superseded);
        }
        let stored = guarded(partial.store(bytes)).await;
        if stored.is_err() {
            // An unknown amount of the chunk was written, so the data is unusable.
            kept.discard();
        }
        kept.touched = Instant::now();
        stored
    }

    /// Completes a transfer and returns the snapshot, after checking its length and `hash`.
    pub(super) async fn finish(
        &self,
        transfer: u64,
        hash: blake3::Hash,
    ) -> Result<I::Data, ReceiveError> {
        let mut kept = self.kept.lock().await;
        let partial = self.partial_of(&mut kept, transfer)?;
        let length = partial.claim.length;
        if partial.prefix.hash() != hash || partial.prefix.length() != length {
            kept.discard();
            return Err(ReceiveError::WrongHash { length });
        }
        let partial = kept.partial.take().ok_or(ReceiveError::Superseded)?;
        let data = guarded(partial.sink.finish()).await;
        kept.handed_over = data.is_ok();
        kept.touched = Instant::now();
        data
    }

    /// Returns the partial snapshot that `transfer` writes to, or an error if a newer transfer has
    /// replaced it.
    fn partial_of<'a>(
        &self,
        kept: &'a mut Kept<C, I::Sink>,
        transfer: u64,
    ) -> Result<&'a mut Partial<C, I::Sink>, ReceiveError> {
        let partial = kept.partial.as_mut();
        partial
            .filter(|_| *self.transfer.borrow() == transfer)
            .ok_or(ReceiveError::Superseded)
    }

    /// Removes the snapshot that was passed to the state machine, unless a newer one has been
    /// stored since.
    async fn forget(&self, kept: &mut Kept<C, I::Sink>) {
        if std::mem::take(&mut kept.handed_over) && kept.is_empty() {
            self.warned(guarded(self.io.forget(self.group)).await);
        }
    }

    /// Starts the task that discards the stored data when it expires, unless that task is already
    /// running.
    fn age(self: &Arc<Self>, kept: &mut Kept<C, I::Sink>) {
        if kept.is_empty() || kept.ages() {
            return;
        }
        let (ageing, ended) = oneshot::channel();
        kept.ageing = Some(ageing);
        // Use a weak reference, so that dropping the keeper frees the stored data.
        let keeper = Arc::downgrade(self);
        (self.spawn)(Box::pin(async move {
            let ageing = async {
                while let Some(stale_at) = Self::stale_at(&keeper).await {
                    sleep_until(stale_at).await;
                }
            };
            tokio::select! {
                () = ageing => {}
                _ = ended => {}
            }
        }));
    }

    /// Discards the stored data if it has expired. Returns the expiry time, or `None` if nothing is
    /// stored.
    async fn stale_at(keeper: &Weak<Self>) -> Option<Instant> {
        let this = keeper.upgrade()?;
        let mut kept = this.kept.lock().await;
        let now = Instant::now();
        if this.transfer.receiver_count() > 0 {
            // A slow transfer in progress never expires.
            kept.touched = now;
        }
        // Expire one clock tick (a millisecond) after the limit.
        let stale_at = kept.touched + PARTIAL_SNAPSHOT_AGE_MAX + Duration::from_millis(1);
        if stale_at <= now {
            kept.discard();
            this.forget(&mut kept).await;
        }
        kept.ages().then_some(stale_at)
    }

    /// Logs an error and returns `None`. Partial data is only an optimization, and without it the
    /// transfer starts over.
    fn warned<T>(&self, found: Result<T, ReceiveError>) -> Option<T> {
        let warn = |error: &ReceiveError| {
            tracing::warn!(
                target: "quicraft::snapshot",
                group = %self.group, %error, "failed to recover or remove a partial snapshot"
            );
        };
        found.inspect_err(warn).ok()
    }

    #[cfg(test)]
    pub(super) async fn keeps(&self) -> bool {
        !self.kept.lock().await.is_empty()
    }
}

impl<C: RaftTypes, S: SnapshotSink> Kept<C, S> {
    const fn is_empty(&self) -> bool {
        self.left.is_none() && self.partial.is_none() && !self.handed_over
    }

    /// Returns whether the expiry task is running, after stopping it if nothing is stored.
    fn ages(&mut self) -> bool {
        if self.is_empty() {
            self.ageing = None;
        }
        self.ageing.is_some()
    }

    /// Discards any resumable data.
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
    /// Stores and hashes a chunk, which must be shorter than the distance between checkpoints.
    async fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.sink.write(bytes).await?;
        let to_mark = self.prefix.to_mark();
        let (before, behind) = bytes.split_at(to_mark.min(bytes.len()));
        self.prefix.add(before);
        if before.len() == to_mark {
            self.sink.mark(*self.prefix.hash().as_bytes()).await?;
        }
        self.prefix.add(behind);
        Ok(())
    }
}

/// Runs application code, and converts a panic to an error so that the task survives and the caller
/// can report it.
async fn guarded<T>(host: impl Future<Output = io::Result<T>>) -> Result<T, ReceiveError> {
    match AssertUnwindSafe(host).catch_unwind().await {
        Ok(result) => result.map_err(ReceiveError::Store),
        Err(_) => Err(ReceiveError::Panicked),
    }
}
