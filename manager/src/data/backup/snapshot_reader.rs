//! Reads the snapshot of one group from a verified backup, without reading the other groups again.
//!
//! A state machine loads its snapshot from a blocking [`Read`]. The frames are parsed by the same
//! asynchronous [`Reader`] as everywhere else, on a file that blocks and so is always ready.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, ReadBuf};

use super::file::open_regular_file;
use super::{BackupError, BackupFile, Reader};

/// The snapshot of one group in a backup file. No byte is returned before it has been verified.
pub struct SnapshotReader {
    frames: Reader<BlockingFile>,
    /// The unread part of the current chunk.
    chunk: Bytes,
    /// The first error. It is kept because a state machine may ignore it or replace it.
    failure: Option<BackupError>,
}

impl fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReader").finish_non_exhaustive()
    }
}

impl BackupFile {
    /// Opens the snapshot of the group at `position` in the [summary](Self::summary), starting at 0.
    /// This method blocks. It is for Quicraft's other crates and is not a stable API.
    #[doc(hidden)]
    pub fn snapshot(&self, position: usize) -> Result<SnapshotReader, BackupError> {
        let Some(&start) = self.starts.get(position) else {
            return Err(BackupError::Read(io::ErrorKind::NotFound.into()));
        };
        let mut file = open_regular_file(&self.path).map_err(BackupError::Read)?;
        let copy = file.try_clone().map_err(BackupError::Read)?;
        run(self.reopen(BlockingFile(copy)))?;

        file.seek(SeekFrom::Start(start.offset))
            .map_err(BackupError::Read)?;
        Ok(SnapshotReader {
            frames: Reader::at(BlockingFile(file), start),
            chunk: Bytes::new(),
            failure: None,
        })
    }
}

impl SnapshotReader {
    /// Checks that no read has failed.
    ///
    /// # Errors
    ///
    /// Returns the error of the first read that has failed.
    pub fn finish(self) -> Result<(), BackupError> {
        self.failure.map_or(Ok(()), Err)
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.failure.is_none() {
            match run(self.frames.next_chunk()) {
                Ok(Some(chunk)) => self.chunk = chunk.into(),
                Ok(None) => return Ok(0),
                Err(error) => self.failure = Some(error),
            }
        }
        if let Some(error) = &self.failure {
            return Err(io::Error::other(error.to_string()));
        }

        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Runs a future that waits only for a [`BlockingFile`].
fn run<T>(work: impl Future<Output = Result<T, BackupError>>) -> Result<T, BackupError> {
    work.now_or_never()
        .unwrap_or_else(|| Err(BackupError::Read(io::ErrorKind::WouldBlock.into())))
}

struct BlockingFile(File);

impl AsyncRead for BlockingFile {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let count = self.0.read(buffer.initialize_unfilled())?;
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}
