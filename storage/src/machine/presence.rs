//! Notices that the snapshot of a [`Machine`] has been deleted or damaged, and writes it again.

use std::io;
use std::sync::Arc;

use openraft::RaftTypeConfig;
use quicraft_transport::internal::descriptors::is_exhausted;
use quicraft_transport::internal::lock;

use super::{Machine, State};
use crate::restart::{LostFile, RestartCheck};

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Returns whether the snapshot that a restart would load is missing or cannot be opened. Its header
    /// and its trailer are verified, but not its data. Waits for any snapshot that is being written.
    ///
    /// A running node checks this periodically, and builds
    /// a new snapshot. Call this method just before you stop too, because only the state in memory
    /// can replace the file.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn has_lost_snapshot(&self) -> bool {
        if !self.needs_file() {
            return false;
        }
        let _turn = self.0.snapshot_turn.lock().await;
        let this = self.clone();
        let check = move || Ok(this.file_error().is_some());
        self.0.snapshots.runner().run(check).await.unwrap_or(false)
    }

    /// Adds the check that replaces a lost snapshot in the background.
    pub(super) fn add_file_check(&self) -> RestartCheck {
        let shared = Arc::downgrade(&self.0);
        self.0.snapshots.add_check(move || match shared.upgrade() {
            Some(shared) => Self(shared).check_file(),
            None => Ok(()),
        })
    }

    /// Starts to replace the snapshot if it is lost. Fails if the previous attempt to write one has failed
    /// too. This function blocks.
    fn check_file(&self) -> Result<(), LostFile> {
        let failure = self.0.snapshots.error();
        // If `snapshot_turn` is locked, its holder may be replacing the file, so skip this check
        // unless the last attempt failed. If the file stays lost, the next check notices.
        let turn = self.0.snapshot_turn.try_lock().ok();
        if turn.is_none() && failure.is_none() {
            return Ok(());
        }
        let Some(error) = self.file_error() else {
            return Ok(());
        };
        drop(turn);

        let _runtime = self.0.runtime.enter();
        self.on_unreadable().report(&error);
        match failure {
            Some(_) => Err(LostFile::new(
                self.0.snapshots.path(),
                "is lost, and cannot be written again",
            )),
            None => Ok(()),
        }
    }

    /// Returns whether a restart would load a snapshot, and the state in memory could be used to
    /// write that snapshot again.
    fn needs_file(&self) -> bool {
        self.0.durability.is_none()
            && lock(&self.0.snapshot_bytes).is_some()
            && self.failure().is_none()
    }

    /// Returns the error with which a restart would fail to open the snapshot. This function blocks.
    fn file_error(&self) -> Option<io::Error> {
        if !self.needs_file() {
            return None;
        }
        let snapshots = &self.0.snapshots;
        let error = match snapshots.open_current() {
            Ok(Some(_)) => return None,
            Ok(None) => snapshots.missing(),
            Err(error) => error,
        };
        if is_exhausted(&error) || !snapshots.is_current() {
            return None;
        }
        Some(error)
    }
}
