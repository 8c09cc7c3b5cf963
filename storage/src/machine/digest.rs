//! Takes digests of a [`Machine`]'s state, so that replicas can be compared.
//!
//! All replicas must take their digests at the same log index. Each one is therefore asked in
//! advance, and takes its digest at the next blank entry, which the leader then writes. Nothing in
//! the log marks that entry, so a replica that replays it later has no extra work.

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::type_config::TypeConfigExt as _;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::Redacted;
use quicraft_transport::internal::portable_digest;
use serde::Serialize;
use tokio::sync::{OwnedRwLockReadGuard, watch};
use tokio::time::{Instant, sleep};

use super::{Applied, Machine, State};
use crate::error::redact;
use crate::limits::DIGEST_RETRY_PAUSE;
use crate::runner::Runner;
use crate::snapshot::Suspicion;

/// BLAKE3 hashes several KiB in parallel, so it needs large writes to be fast.
const HASH_BUFFER_BYTES: usize = 64 << 10;

/// A digest of a state, or the work that is left to compute it.
pub struct Digest(Box<dyn FnOnce() -> io::Result<u64> + Send>);

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digest").finish_non_exhaustive()
    }
}

impl Digest {
    /// Computes the digest of everything that `value` serializes. The order of a `HashMap` or a
    /// `HashSet` does not count, but the order of a `Vec` does.
    ///
    /// # Errors
    ///
    /// Returns an error if `value` cannot be serialized.
    pub fn of(value: &(impl Serialize + ?Sized)) -> io::Result<Self> {
        let digest = portable_digest(value).map_err(io::Error::other)?;
        Ok(Self(Box::new(move || Ok(digest))))
    }

    /// Returns the digest of the bytes that `write` writes. Equal states must write the same bytes.
    ///
    /// `write` runs later, on a thread that may block, while the group applies further commands. It
    /// must therefore own a view of the state that those commands do not change.
    pub fn of_stream(
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self(Box::new(|| {
            let mut output = BufWriter::with_capacity(HASH_BUFFER_BYTES, blake3::Hasher::new());
            write(&mut output)?;
            let hasher = output.into_inner().map_err(io::Error::from)?;
            let mut digest = [0; 8];
            hasher.finalize_xof().fill(&mut digest);
            Ok(u64::from_le_bytes(digest))
        }))
    }

    /// Returns a digest that differs if either this digest or `other` differs. Use it for a state
    /// that has several parts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self::of_stream(move |output| {
            for Self(finish) in [self, other] {
                output.write_all(&finish()?.to_le_bytes())?;
            }
            Ok(())
        })
    }
}

/// The result of a [request](Digests::request) for a digest.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TakenDigest {
    /// The index of the last entry that the state had applied. It may be after the blank entry if
    /// the first attempt has failed.
    pub index: u64,
    /// The result of [`State::digest`]. It is an error only if a second attempt has failed too.
    pub value: Result<Option<u64>, Arc<io::Error>>,
    /// The time that it took to compute the digest.
    pub took: Duration,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The digest is due at the first blank entry after this index.
    Requested(u64),
    Running,
    Done(TakenDigest),
}

/// Requests digests from one state machine, from [`Machine::digests`]. May be cloned to obtain
/// another handle to the same state machine.
#[derive(Clone, Debug, Default)]
pub struct Digests(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    stage: watch::Sender<Stage>,
    suspicion: Suspicion,
    last_command: AtomicU64,
}

impl Digests {
    pub(super) fn new(suspicion: Suspicion) -> Self {
        Self(Arc::new(Shared {
            stage: watch::Sender::default(),
            suspicion,
            last_command: AtomicU64::new(0),
        }))
    }

    /// Returns the index of the last command that the state machine has applied from the log since it
    /// was opened, or 0 if there is none.
    #[doc(hidden)]
    pub fn last_command(&self) -> u64 {
        self.0.last_command.load(Ordering::Relaxed)
    }

    pub(super) fn record_command(&self, index: u64) {
        self.0.last_command.store(index, Ordering::Relaxed);
    }

    /// Requests a digest at the first blank entry after the index `after`, instead of any earlier
    /// request. Returns `false` if an earlier digest is still being computed.
    pub fn request(&self, after: u64) -> bool {
        self.advance(
            |stage| !matches!(stage, Stage::Running),
            Stage::Requested(after),
        )
    }

    /// Waits until the state machine has reached the entry of the latest request, or has skipped
    /// that entry by loading a snapshot.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn reached(&self) {
        self.wait_while(|stage| matches!(stage, Stage::Requested(_)))
            .await;
    }

    /// Waits for the digest that is being computed, if any, and returns it. Returns `None` if the
    /// latest request has not led to a digest.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn taken(&self) -> Option<TakenDigest> {
        self.wait_while(|stage| matches!(stage, Stage::Running))
            .await;
        match &*self.0.stage.borrow() {
            Stage::Done(taken) => Some(taken.clone()),
            Stage::Idle | Stage::Requested(_) | Stage::Running => None,
        }
    }

    /// Sets whether the state is known to differ from those of the other replicas. The snapshots of
    /// such a state cannot be read, so that the difference does not spread. Reads that have already
    /// begun fail too.
    #[doc(hidden)]
    pub fn set_suspect(&self, is_suspect: bool) {
        self.0.suspicion.set(is_suspect);
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.0.suspicion.is_set()
    }

    /// Returns the index after which a digest is due, if one has been requested.
    pub(super) fn due_after(&self) -> Option<u64> {
        match *self.0.stage.borrow() {
            Stage::Requested(after) => Some(after),
            Stage::Idle | Stage::Running | Stage::Done(_) => None,
        }
    }

    /// Drops the pending request, and waits until no digest uses the state any longer.
    pub(super) async fn cancel(&self) {
        self.advance(|stage| matches!(stage, Stage::Requested(_)), Stage::Idle);
        self.wait_while(|stage| matches!(stage, Stage::Running))
            .await;
    }

    /// Enters the stage `next` if `may_leave` accepts the current one, and returns whether it does.
    fn advance(&self, may_leave: impl FnOnce(&Stage) -> bool, next: Stage) -> bool {
        self.0.stage.send_if_modified(|stage| {
            let is_leaving = may_leave(stage);
            if is_leaving {
                *stage = next;
            }
            is_leaving
        })
    }

    async fn wait_while(&self, holds: impl Fn(&Stage) -> bool) {
        let mut stages = self.0.stage.subscribe();
        // The sender belongs to `self`, so the channel cannot close.
        drop(stages.wait_for(|stage| !holds(stage)).await);
    }
}

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Returns the handle through which replicas are compared.
    pub fn digests(&self) -> Digests {
        self.0.digests.clone()
    }

    /// Starts to compute the digest of the state, which has just applied the blank entry `index`.
    pub(super) async fn start_digest(&self, index: u64) {
        let applied = Arc::clone(&self.0.applied).read_owned().await;
        let digests = self.digests();
        let has_started = digests.advance(
            |stage| matches!(*stage, Stage::Requested(after) if after < index),
            Stage::Running,
        );
        if !has_started {
            return;
        }

        let runner = self.0.snapshots.runner().clone();
        let group = self.0.group.get();
        let shared = Arc::downgrade(&self.0);
        drop(C::spawn(async move {
            let mut taken = compute(&runner, applied).await;
            if taken.value.is_err() {
                sleep(DIGEST_RETRY_PAUSE).await;
                if let Some(machine) = shared.upgrade().map(Self) {
                    let applied = Arc::clone(&machine.0.applied).read_owned().await;
                    // A state that has failed may be half changed.
                    if machine.check().is_ok() {
                        drop(machine);
                        let first_took = taken.took;
                        taken = compute(&runner, applied).await;
                        taken.took += first_took;
                    }
                }
            }
            if let Err(error) = &taken.value {
                tracing::error!(
                    target: "quicraft::storage", group, error = Redacted::reveal(error),
                    "cannot compute the digest of the state"
                );
            }
            debug_assert!(
                matches!(*digests.0.stage.borrow(), Stage::Running),
                "only this task ends a running digest"
            );
            let from_any_stage = |_: &Stage| true;
            digests.advance(from_any_stage, Stage::Done(taken));
        }));
    }
}

async fn compute<C: RaftTypeConfig, S: State>(
    runner: &Runner,
    applied: OwnedRwLockReadGuard<Applied<C, S>>,
) -> TakenDigest {
    let index = applied.position.last_log_id.index().unwrap_or(0);
    let began = Instant::now();
    let compute = move || {
        let digest = applied.state.digest()?;
        drop(applied);
        match digest {
            Some(Digest(finish)) => finish().map(Some),
            None => Ok(None),
        }
    };
    let value = runner.run(compute).await.map_err(redact).map_err(Arc::new);
    TakenDigest {
        index,
        value,
        took: began.elapsed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksummed(number: u64) -> Digest {
        Digest::of_stream(move |output| {
            output.write_all(&number.to_le_bytes())?;
            output.write_all(&crc32fast::hash(&number.to_le_bytes()).to_le_bytes())
        })
    }

    fn value(Digest(finish): Digest) -> u64 {
        finish().unwrap()
    }

    #[test]
    fn streams_that_end_in_their_own_checksum_differ() {
        assert_ne!(value(checksummed(1)), value(checksummed(2)));
    }

    #[test]
    fn stream_has_the_same_digest_in_every_process() {
        let digest = value(Digest::of_stream(|output| output.write_all(b"abc")));
        // This is the start of the BLAKE3 hash of "abc".
        assert_eq!(digest.swap_bytes(), 0x6437_b3ac_3846_5133);
    }

    #[test]
    fn combined_digest_depends_on_both_parts() {
        let both = |one, other| value(checksummed(one).and(checksummed(other)));
        assert_eq!(both(1, 2), both(1, 2));
        assert!(
            [both(1, 3), both(3, 2), both(2, 1)]
                .iter()
                .all(|&digest| digest != both(1, 2))
        );
    }
}
