//! Notices that the snapshot of a [`Machine`] has been deleted or damaged, and writes it again.

use std::io;
use std::sync::Arc;

use openraft::RaftTypeConfig;
use quicraft_transport::descriptors::is_exhausted;

use super::{Machine, State};
use crate::lock::lock;
use crate::snapshot::FileCheck;

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Returns whether the snapshot that a restart would load is missing or cannot be opened. Its header
    /// and its trailer are verified, but not its data. Waits for any snapshot that is being written.
    ///
    /// A running node checks this [periodically](crate::limits::SNAPSHOT_CHECK_INTERVAL), and builds a new
    /// snapshot. Do the same just before you stop, because only the state in memory can replace the file.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn has_lost_snapshot(&self) -> bool {
        if !self.needs_file() {
            return false;
        }
        let _turn = self.0.snapshot_turn.lock().await;
        let this = self.clone();
        let check = move || Ok(this.file_error().is_some());
        self.0.snapshots.runner().run(check).await.unwrap_or(false)
    }

    /// Returns the check that replaces a lost snapshot in the background.
    pub(super) fn file_check(&self) -> FileCheck {
        let shared = Arc::downgrade(&self.0);
        FileCheck(Arc::new(move || {
            let Some(machine) = shared.upgrade().map(Self) else {
                return;
            };
            // The turn's holder may be replacing the file. Otherwise the next check finds the loss.
            let turn = machine.0.snapshot_turn.try_lock().ok();
            if let Some(error) = turn.and_then(|_turn| machine.file_error()) {
                let _runtime = machine.0.runtime.enter();
                machine.on_unreadable().report(&error);
            }
        }))
    }

    /// Returns whether a restart would load a snapshot, and the state could replace that snapshot.
    fn needs_file(&self) -> bool {
        self.0.durability.is_none()
            && lock(&self.0.snapshot_bytes).is_some()
            && self.failure().is_none()
    }

    /// Returns the error with which a restart would fail to open the snapshot. The caller must hold the
    /// snapshot turn. This function blocks.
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
        (!is_exhausted(&error) && snapshots.is_current()).then_some(error)
    }
}
