//! Writes an incoming snapshot to a file, together with the checkpoint hashes that are needed to
//! resume the transfer after a restart.

use std::fs::File as StdFile;
use std::io::{self, SeekFrom};
use std::sync::Arc;

use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

use super::super::limits::{SNAPSHOT_HASH_BYTES, SNAPSHOT_MARK_BYTES};
use super::SnapshotSink;
use super::file::FileSnapshotReader;
use super::hashing::{HashedPrefix, SnapshotMark};
use super::memory::check_length;
use super::part_files::Part;

/// A sink that writes an incoming snapshot to a file.
///
/// If at least one checkpoint hash has been stored, dropping the sink keeps the file, so that the
/// transfer can resume after a restart. [`SnapshotSink::discard`] removes the file.
#[derive(Debug)]
pub struct FileSnapshotSink {
    bytes: File,
    /// The files that let the transfer resume after a restart. This is `None` if the data is
    /// written to an unlinked temporary file, which disappears when it is closed.
    part: Option<Part>,
    bytes_max: u64,
}

impl FileSnapshotSink {
    pub(super) fn new(bytes: StdFile, part: Option<Part>, bytes_max: u64) -> Self {
        Self {
            bytes: File::from_std(bytes),
            part,
            bytes_max,
        }
    }
}

impl SnapshotSink for FileSnapshotSink {
    type Data = File;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.write_all(bytes).await
    }

    async fn mark(&mut self, mark: SnapshotMark) -> io::Result<()> {
        if let Some(part) = &mut self.part {
            part.marks.write_all(&mark).await?;
            part.stays = true;
        }
        Ok(())
    }

    async fn recover(&mut self, length: u64) -> io::Result<HashedPrefix> {
        check_length(length, self.bytes_max)?;
        let Some(Part { marks, stays, .. }) = &mut self.part else {
            return Ok(HashedPrefix::default());
        };
        let place = |bytes: u64| SNAPSHOT_HASH_BYTES as u64 * (1 + bytes / SNAPSHOT_MARK_BYTES);
        marks.seek(SeekFrom::Start(place(0))).await?;
        let mut noted = Vec::new();
        let most = place(length) - place(0);
        (&mut *marks).take(most).read_to_end(&mut noted).await?;
        // Ignore a truncated last hash.
        let (noted, _) = noted.as_chunks();
        let file = self.bytes.try_clone().await?.into_std().await;
        let mut source = FileSnapshotReader::new(Arc::new(file));
        let prefix = HashedPrefix::verify(&mut source, noted).await?;
        *stays = prefix.length() > 0;
        truncate(&mut self.bytes, prefix.length()).await?;
        truncate(marks, place(prefix.length())).await?;
        Ok(prefix)
    }

    async fn finish(mut self) -> io::Result<File> {
        // tokio completes file writes in the background and reports an error on the next operation.
        self.bytes.flush().await?;
        self.bytes.rewind().await?;
        Ok(self.bytes)
    }

    fn discard(mut self) {
        if let Some(part) = &mut self.part {
            part.stays = false;
        }
    }
}

/// Truncates a file to `length` bytes and moves the cursor to its end.
async fn truncate(file: &mut File, length: u64) -> io::Result<()> {
    file.set_len(length).await?;
    file.seek(SeekFrom::Start(length)).await.map(drop)
}
