//! Checks that the snapshots which a restart would load are still there.
//!
//! A running group rarely reads its snapshot, so it would not notice that a clean-up job has deleted the
//! file. The check has its own thread, so that a slow file system delays nothing else.

use std::io;
use std::sync::Weak;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};

use super::SnapshotDirectory;
use crate::limits::SNAPSHOT_CHECK_INTERVAL;

/// Checks the files in `directory` until the returned sender or the directory is dropped.
pub(super) fn start(directory: Weak<SnapshotDirectory>) -> io::Result<SyncSender<()>> {
    let (sender, stop) = sync_channel(0);
    let thread = std::thread::Builder::new().name("quicraft-snaps".to_owned());
    thread.spawn(move || {
        while stop.recv_timeout(SNAPSHOT_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
            && let Some(directory) = directory.upgrade()
        {
            directory.replace_lost_files();
        }
    })?;
    Ok(sender)
}
