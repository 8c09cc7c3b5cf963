//! Checks that the files to which the store writes are still those that a restart would find.
//!
//! Writing to a deleted file succeeds, so the writer cannot notice the loss. The check has its own
//! thread and no timeout. A slow file system therefore only delays the check, and the check delays a
//! write only while it restores a deleted segment. The thread also runs the [other checks](crate::restart)
//! of the disk's files.
//!
//! The store survives a rename of its directory, because it opens files relative to that directory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::error::LogStoreError;
use super::limits::PRESENCE_INTERVAL;
use super::lock::{HOLDER, LOCK};
use super::segment::{Segment, name};
use super::shared::{Shared, lock};
use super::watermark::WATERMARK;
use crate::DiskWatch;
use crate::disk::{Anchor, Disk, Location};
use crate::limits::RESTART_CHECK_INTERVAL;
use crate::restart::{LostFile, check_access};
use crate::runner::catch_panic;

/// The checks of one store's files.
pub(super) struct Presence {
    anchor: Anchor,
    folder: PathBuf,
    shared: Arc<Shared>,
    watch: DiskWatch,
    /// The result of the previous check.
    last: Location,
}

/// The thread that checks a store's files. Dropping this value ends it.
pub(super) struct PresenceThread {
    stop: SyncSender<()>,
    thread: JoinHandle<()>,
}

impl PresenceThread {
    /// Ends the thread, and waits until it has written any deleted segments again.
    pub(super) fn finish(self) {
        drop(self.stop);
        // The thread stores its error or its panic in `failure`.
        drop(self.thread.join());
    }
}

impl Presence {
    pub(super) const fn new(
        anchor: Anchor,
        folder: PathBuf,
        shared: Arc<Shared>,
        watch: DiskWatch,
    ) -> Self {
        Self {
            anchor,
            folder,
            shared,
            watch,
            last: Location::Unchanged,
        }
    }

    /// Checks the files until the store fails, or until the result is dropped.
    pub(super) fn start(mut self) -> io::Result<PresenceThread> {
        let (sender, stop) = sync_channel(0);
        let disk = self.anchor.disk("");
        let shared = Arc::clone(&self.shared);
        let contents = self
            .watch
            .restart_checks()
            .add(None, move || check_contents(&*disk, &shared));

        let builder = std::thread::Builder::new().name("quicraft-files".to_owned());
        let thread = builder.spawn(move || {
            let ended = match catch_panic(|| Ok(self.run(&stop))) {
                Ok(result) => result,
                Err(panic) => Err(LogStoreError::from_io("check", &self.folder, panic)),
            };
            if let Err(error) = ended {
                tracing::error!(target: "quicraft::log_store", "log store has failed: {error}");
                drop(self.shared.failure.set(error));
            }
            drop(contents);
        })?;
        Ok(PresenceThread {
            stop: sender,
            thread,
        })
    }

    fn run(&mut self, stop: &Receiver<()>) -> Result<(), LogStoreError> {
        let mut waited = Duration::ZERO;
        while stop.recv_timeout(PRESENCE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.check()?;
            waited += PRESENCE_INTERVAL;
            // If the whole data directory is being deleted, no file may be written again.
            if waited >= RESTART_CHECK_INTERVAL && self.last != Location::Lost {
                waited = Duration::ZERO;
                self.watch.restart_checks().run();
            }
        }
        // Restore segments only after an explicit `close`. If the store was merely dropped, its
        // owner may already be deleting the directory.
        if self.shared.is_closing.load(Ordering::Acquire) && self.may_restore() {
            self.restore_segments();
        }
        Ok(())
    }

    /// Checks the files, and acts if both this check and the previous one find a loss. Deleted
    /// segments are then written again, and any other loss is an error. One check is not enough,
    /// because it takes several steps, between which a directory may be renamed or mounted again.
    pub(super) fn check(&mut self) -> Result<(), LogStoreError> {
        // An I/O error does not prove a loss. If the disk has failed, the next write fails too.
        let Ok((location, path)) = self.inspect() else {
            return Ok(());
        };
        if location != Location::Lost {
            *lock(&self.shared.unrestored) = None;
        }

        let previous = std::mem::replace(&mut self.last, location);
        match (previous, location) {
            (Location::Lost, Location::Lost) => {
                if !self.may_restore() {
                    return Err(LogStoreError::Vanished { path });
                }
                self.restore_segments();
                self.last = Location::Unchanged;
            }
            (Location::Unchanged | Location::Lost, Location::Moved) => tracing::warn!(
                target: "quicraft::log_store", path = %path.display(),
                "the log's directory or a parent has been renamed; the log and the snapshots keep \
                 working, but other files may not, so rename it back or restart with the new path"
            ),
            _ => {}
        }
        Ok(())
    }

    /// Returns the status of the files, with the path of the first lost segment, or else of the
    /// directory.
    fn inspect(&self) -> io::Result<(Location, PathBuf)> {
        match self.lost_segments()?.first() {
            Some(segment) => Ok((Location::Lost, segment.path.clone())),
            None => Ok((self.anchor.locate()?, self.folder.clone())),
        }
    }

    /// Returns the segments whose names no longer lead to their open files.
    fn lost_segments(&self) -> io::Result<Vec<Arc<Segment>>> {
        let mut lost = Vec::new();
        let segments = lock(&self.shared.segments).clone();
        for (number, segment) in segments {
            let is_held = self.anchor.holds(&name(number), &**segment.file())?;
            // Skip a segment that the writer has deleted in the meantime. The writer removes a
            // segment from the map before it deletes the file.
            if !is_held && lock(&self.shared.segments).contains_key(&number) {
                lost.push(segment);
            }
        }
        Ok(lost)
    }

    /// Returns whether deleted segments may be written again, because nothing has been replaced.
    fn may_restore(&self) -> bool {
        match self.is_replaced() {
            Ok(false) => true,
            Ok(true) | Err(_) => false,
        }
    }

    /// Returns whether the directory is no longer at its path, or another file has replaced a
    /// segment.
    fn is_replaced(&self) -> io::Result<bool> {
        if self.anchor.locate()? != Location::Unchanged {
            return Ok(true);
        }
        let lost = self.lost_segments()?;
        let names = self.anchor.disk("").names()?;
        Ok(lost
            .iter()
            .any(|segment| names.contains(&name(segment.header.number))))
    }

    /// Writes the deleted segments again. The store keeps running if that fails, because the open file is the
    /// only copy.
    fn restore_segments(&self) {
        for segment in self.lost_segments().unwrap_or_default() {
            let path = segment.path.display();
            let Err(error) = self.restore(&segment) else {
                tracing::warn!(
                    target: "quicraft::log_store", %path,
                    "the file was deleted, and has been written again; keep clean-up jobs away from the data \
                     directory"
                );
                continue;
            };
            let problem = format!("has been deleted, and cannot be written again: {error}");
            let lost = LostFile::new(&segment.path, problem);
            let reported = lock(&self.shared.unrestored).replace(lost.clone());
            if reported.as_ref() != Some(&lost) {
                tracing::error!(target: "quicraft::log_store", "{lost}");
            }
            return;
        }
    }

    fn restore(&self, segment: &Segment) -> io::Result<()> {
        // Check the free space first, because a copy that fills the disk would make the writer
        // fail.
        let bytes = segment.file().size()?;
        if self.watch.level().is_some_and(|level| level.free < bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        segment.restore(&*self.anchor.disk(""))
    }
}

/// Checks that a restart could open the store's files, and that no segment has been shortened. The records are
/// not read.
fn check_contents(disk: &dyn Disk, shared: &Shared) -> Result<(), LostFile> {
    let segments = lock(&shared.segments).clone();
    // Each header records where the previous segment ends.
    let mut previous: Option<&Segment> = None;
    for segment in segments.values() {
        if let Some(previous) = previous {
            previous.raise_length(segment.header.previous_end.into());
        }
        previous = Some(segment);
    }
    for segment in segments.values() {
        let problem = match segment.is_complete() {
            Ok(true) => continue,
            Ok(false) => "has been shortened or overwritten".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        return Err(LostFile::new(&segment.path, problem));
    }

    if let Some(lost) = lock(&shared.unrestored).clone() {
        return Err(lost);
    }

    check_access(&disk.path(""))?;
    // A start reads no other file, so those of other programs do not matter.
    for name in [LOCK, HOLDER, WATERMARK] {
        check_access(&disk.path(name))?;
    }
    for &number in segments.keys() {
        check_access(&disk.path(&name(number)))?;
    }
    Ok(())
}
