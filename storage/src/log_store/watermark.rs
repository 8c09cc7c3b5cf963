//! The watermark: a small file that records how far the log has been synced.
//!
//! The segments cannot show that their own end is missing, because a shorter log is a valid log.
//! The watermark is a separate file, so it survives the loss of a segment or of its last blocks.
//!
//! A position is written only after the log has been synced up to it. Whichever version of the file
//! survives a power failure, it is therefore never ahead of the log, and writes need no second
//! sync. The file is synced only when the store opens and closes. In between, the operating system
//! writes it back at its own pace.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::error::LogStoreError;
use super::format::{POSITION_BYTES, Position};
use crate::disk::{Disk, DiskFile};

/// The name of the watermark file. It has no extension, so that a glob pattern for the segment
/// files does not match it.
pub(super) const WATERMARK: &str = "synced";

/// The open watermark file, which records how far the log has been synced.
#[derive(Debug)]
pub(super) struct Watermark {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// The position that was last written.
    written: Option<Position>,
}

impl Watermark {
    /// Returns a position up to which the log is known to have been synced. Returns `None` if there
    /// is no watermark, as in a new directory or one that only version 0.1.1 has opened.
    pub(super) fn read(disk: &dyn Disk) -> Result<Option<Position>, LogStoreError> {
        let path = disk.path(WATERMARK);
        let mut bytes = [0; POSITION_BYTES];
        let position = match disk
            .open(WATERMARK)
            .and_then(|file| file.read(0, &mut bytes))
        {
            Ok(()) => Position::read(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(LogStoreError::from_io("read", path, error)),
        };
        if position.is_none() {
            // A power failure may tear the file, so this is no reason to refuse an intact log.
            tracing::warn!(
                target: "quicraft::log_store",
                file = %path.display(),
                "the watermark is damaged, so this start cannot detect a lost end of the log",
            );
        }
        // The file is created after the first segment, so even a damaged file proves that there was
        // a log.
        Ok(Some(position.unwrap_or(Position::START)))
    }

    /// Opens or creates the watermark file, and durably writes the position `synced` to it. The
    /// caller must already have synced the log up to that position, and the log's directory.
    pub(super) fn open(disk: &dyn Disk, synced: Position) -> Result<Self, LogStoreError> {
        let path = disk.path(WATERMARK);
        let file = match disk.open(WATERMARK) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(WATERMARK),
            opened => opened,
        };
        let mut watermark = Self {
            file: file.map_err(LogStoreError::io("open", &path))?,
            path,
            written: None,
        };
        watermark.raise(synced)?;
        watermark.sync()?;
        disk.sync()
            .map_err(LogStoreError::io("sync", disk.path("")))?;
        Ok(watermark)
    }

    /// Records that the log has been synced up to `synced`. Does not wait for the disk.
    pub(super) fn raise(&mut self, synced: Position) -> Result<(), LogStoreError> {
        if self.written != Some(synced) {
            self.file
                .write(0, &synced.bytes())
                .map_err(LogStoreError::io("write", &self.path))?;
            self.written = Some(synced);
        }
        Ok(())
    }

    /// Makes the last recorded position durable.
    pub(super) fn sync(&self) -> Result<(), LogStoreError> {
        self.file
            .sync()
            .map_err(LogStoreError::io("sync", &self.path))
    }
}
