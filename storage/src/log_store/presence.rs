//! Checks that the files to which the store writes are still those that a restart would find.
//!
//! Writing to a deleted file succeeds, so the writer cannot notice the loss. The check has its own
//! thread and no timeout. A slow file system therefore only delays the check, and the check never
//! delays a write.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};

use super::error::LogStoreError;
use super::limits::PRESENCE_INTERVAL;
use super::segment::name;
use super::shared::{Shared, lock};
use crate::disk::{Anchor, Location};

/// The checks of one store's files.
pub(super) struct Presence {
    anchor: Anchor,
    folder: PathBuf,
    shared: Arc<Shared>,
    /// The result of the previous check.
    last: Location,
}

impl Presence {
    pub(super) const fn new(anchor: Anchor, folder: PathBuf, shared: Arc<Shared>) -> Self {
        Self {
            anchor,
            folder,
            shared,
            last: Location::Unchanged,
        }
    }

    /// Checks the files until the store fails, or until the returned sender is dropped.
    pub(super) fn start(mut self) -> io::Result<SyncSender<()>> {
        let (sender, stop) = sync_channel(0);
        let thread = std::thread::Builder::new().name("quicraft-files".to_owned());
        thread.spawn(move || {
            while stop.recv_timeout(PRESENCE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = self.check() {
                    tracing::error!(target: "quicraft::log_store", "log store has failed: {error}");
                    return drop(self.shared.failure.set(error));
                }
            }
        })?;
        Ok(sender)
    }

    /// Fails if both this check and the previous one find a loss. One check is not enough, because
    /// it takes several steps, between which a directory may be renamed or mounted again.
    pub(super) fn check(&mut self) -> Result<(), LogStoreError> {
        // An I/O error does not prove a loss. If the disk has failed, the next write fails too.
        let Ok((location, path)) = self.inspect() else {
            return Ok(());
        };
        match (std::mem::replace(&mut self.last, location), location) {
            (Location::Lost, Location::Lost) => return Err(LogStoreError::Vanished { path }),
            (Location::Unchanged | Location::Lost, Location::Moved) => tracing::warn!(
                target: "quicraft::log_store", path = %path.display(),
                "the log's directory or a parent has been renamed; the log and the snapshots keep \
                 working, but other files may not, so rename it back or restart with the new path"
            ),
            _ => {}
        }
        Ok(())
    }

    /// Returns where the files are, and the path that this concerns.
    fn inspect(&self) -> io::Result<(Location, PathBuf)> {
        let segments = lock(&self.shared.segments).clone();
        for (number, segment) in segments {
            // The writer forgets a segment before it deletes the file.
            if !self.anchor.holds(&name(number), &*segment.file)?
                && lock(&self.shared.segments).contains_key(&number)
            {
                return Ok((Location::Lost, segment.path.clone()));
            }
        }
        Ok((self.anchor.locate()?, self.folder.clone()))
    }
}
