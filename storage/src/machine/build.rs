//! Builds the snapshots of a [`Machine`], when openraft asks for one or the current one is damaged.

use std::io;
use std::sync::Arc;

use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::Redacted;
use quicraft_transport::internal::lock;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::{Machine, State, encode};
use crate::error::redact;
use crate::limits::REBUILD_PAUSE;
use crate::runner::SimulatedWork;
use crate::snapshot::{OnUnreadable, lacks_room};
use crate::{CopyStage, SnapshotData, StorageError};

/// A writer that discards its input, and fails once a size limit is exceeded.
struct Room {
    /// The number of bytes that are still accepted, or `None` once the limit has been exceeded.
    left: Option<u64>,
}

impl io::Write for Room {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self
            .left
            .and_then(|left| left.checked_sub(bytes.len() as u64));
        match self.left {
            Some(_) => Ok(bytes.len()),
            None => Err(io::ErrorKind::FileTooLarge.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Returns whether a snapshot of the current state would have at most `bytes` bytes. Returns
    /// `false` if the state cannot be saved.
    ///
    /// This writes nothing to the disk, but otherwise costs up to as much as building a snapshot.
    /// A [durable](super::Durable) state needs no room for a snapshot, so it always fits.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn fits_in(&self, bytes: u64) -> bool {
        if self.0.durability.is_some() {
            return self.check().is_ok();
        }
        self.measure(bytes).await.is_ok()
    }

    /// Runs `save` once no other snapshot of this state is being built or installed, and the node has
    /// the memory for it.
    async fn in_turn<F: Future>(&self, save: impl FnOnce(OwnedMutexGuard<()>) -> F) -> F::Output {
        let turn = Arc::clone(&self.0.snapshot_turn).lock_owned().await;
        let save = Box::pin(save(turn));
        if self.0.may_block {
            save.await
        } else {
            self.0.snapshots.in_memory_turn(save).await
        }
    }

    /// Returns the size of a snapshot of the current state, or an error if that exceeds `bytes_max`.
    async fn measure(&self, bytes_max: u64) -> io::Result<u64> {
        self.in_turn(|turn| self.measure_in(turn, bytes_max)).await
    }

    async fn measure_in(&self, turn: OwnedMutexGuard<()>, bytes_max: u64) -> io::Result<u64> {
        let applied = Arc::clone(&self.0.applied).read_owned().await;
        self.check()?;
        let measure = move || {
            let _turn = turn;
            let checkpoint = applied.state.checkpoint().map_err(redact)?;
            drop(applied);

            let mut room = Room {
                left: Some(bytes_max),
            };
            checkpoint(&mut room).map_err(redact)?;
            let left = room.left.ok_or(io::ErrorKind::FileTooLarge)?;
            Ok(bytes_max - left)
        };
        self.0.snapshots.runner().run(measure).await
    }

    /// Writes a snapshot file, and records and logs any error.
    pub(super) async fn build(&self) -> Result<SnapshotOf<C, SnapshotData>, StorageError> {
        let path = self.0.snapshots.path();
        if self.0.durability.is_none() {
            let built = self.write_snapshot().await;
            let action = if built.is_err() && self.has_lost_snapshot().await {
                "replace a lost file that a restart needs:"
            } else {
                "write"
            };
            return self.report(built.map_err(StorageError::io(action, path)));
        }

        let built = self.write_copy().await;
        let is_refused = lacks_room(&built);
        self.0.snapshots.copies().size().is_refused = is_refused;
        let built = built.map_err(StorageError::io("write", path));
        if is_refused {
            // Do not report a refused copy as a snapshot error. It does not make the log grow, and
            // the disk watch reports the missing space.
            return built;
        }
        self.report(built)
    }

    /// Writes the snapshot of a durable state, unless it does not fit.
    async fn write_copy(&self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        let written = self.write_snapshot().await;
        let copies = self.0.snapshots.copies();
        if !lacks_room(&written) || !copies.size().may_measure() {
            return written;
        }

        // Measure the real size and try again, because the snapshot may be much smaller or larger
        // than the state's files.
        let began = Instant::now();
        let bytes = self.measure(u64::MAX).await?;
        copies.size().set_measured(bytes, began.elapsed());
        self.write_snapshot().await
    }

    fn report<T>(&self, built: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error) = &built {
            tracing::error!(
                target: "quicraft::storage",
                group = self.0.group.get(), error = Redacted::reveal(error),
                "cannot build a snapshot; the group keeps running, but its log keeps growing"
            );
        }
        self.0.snapshots.set_error(built.as_ref().err().cloned());
        built
    }

    async fn write_snapshot(&self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        self.in_turn(|turn| self.write_snapshot_in(turn)).await
    }

    async fn write_snapshot_in(
        &self,
        turn: OwnedMutexGuard<()>,
    ) -> io::Result<SnapshotOf<C, SnapshotData>> {
        let snapshots = &self.0.snapshots;
        let expected = snapshots.copies().size().of_snapshot();
        let meter = snapshots.meter(CopyStage::Saving, expected);
        // The snapshot of a durable state releases no space, so it is refused in advance if its
        // expected size does not fit.
        let mut draft = match self.0.durability {
            Some(_) => snapshots.draft(expected).await?,
            None => snapshots.growing_draft(expected).await?,
        };
        snapshots.copies().size().is_refused = false;

        let applied = Arc::clone(&self.0.applied).read_owned().await;
        self.check()?;
        let this = self.clone();
        let runner = snapshots.runner();
        let capture = move || {
            let checkpoint = applied.state.checkpoint().map_err(redact)?;
            Ok((applied.position.clone(), checkpoint))
        };
        let (meta, checkpoint) = runner.run(capture).await?;

        runner.simulate(SimulatedWork::Copy(self.0.group)).await;
        let write = move || {
            let _turn = turn;
            let saved = checkpoint(&mut meter.wrap(draft.data()));
            // Prefer the disk's own error, whose text is public, to the state's version of it.
            draft.check()?;
            saved.map_err(redact)?;
            let contents = draft.commit(&encode::<C>(&meta)?)?;

            let length = contents.length();
            *lock(&this.0.snapshot_bytes) = Some(length);
            this.0.snapshots.copies().size().set_written(length);
            this.on_file_written(&meta);

            let next_index = meta.last_log_id.next_index();
            let snapshot = SnapshotData::stored(contents, next_index, this.on_unreadable());
            Ok(Snapshot { meta, snapshot })
        };
        runner.run(write).await
    }

    /// Returns a function that replaces the snapshot in the background.
    ///
    /// openraft does not learn of the new snapshot until it reads the current one again. It only
    /// requires that snapshot to be at least as recent as the last one that it has built.
    pub(super) fn on_unreadable(&self) -> OnUnreadable {
        let shared = Arc::downgrade(&self.0);
        OnUnreadable(Arc::new(move |error: &str| {
            let Some(machine) = shared.upgrade().map(Self) else {
                return;
            };
            let Ok(turn) = Arc::clone(&machine.0.rebuild_turn).try_lock_owned() else {
                return;
            };
            tracing::warn!(
                target: "quicraft::storage", group = machine.0.group.get(), error,
                "cannot read the snapshot; building a new one from the current state"
            );
            drop(C::spawn(async move {
                let has_failed = machine.build().await.is_err();
                drop(machine);
                if has_failed {
                    tokio::time::sleep(REBUILD_PAUSE).await;
                }
                drop(turn);
            }));
        }))
    }
}

impl<C: RaftTypeConfig, S: State> RaftSnapshotBuilder<C> for Machine<C, S> {
    type SnapshotData = SnapshotData;

    /// Builds a snapshot. If that fails, this method returns a snapshot without any entries, which
    /// openraft ignores. An error would stop the group, although its log is intact.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        if self.0.snapshots.is_scratch() {
            return self.write_snapshot().await;
        }
        let built = match &self.0.durability {
            None => self.build().await,
            Some(durability) => {
                let synced = self.sync(durability).await;
                self.report(synced).map(|meta| Snapshot {
                    meta,
                    snapshot: SnapshotData::NONE,
                })
            }
        };
        Ok(built.unwrap_or_else(|_| Snapshot {
            meta: SnapshotMetaOf::<C>::default(),
            snapshot: SnapshotData::NONE,
        }))
    }
}
