//! Writes a backup, frame by frame.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::io::{AsyncWrite, AsyncWriteExt as _, BufWriter};
use tokio::time::timeout;

use super::frame::{FORMAT_VERSION, MAGIC, checksum, kind, payload_max};
use super::limits::CHUNK_BYTES_MAX;
use super::{BackupError, BackupHeader, BackupProgress, BackupSummary, GroupHead, GroupSnapshot};

type Output<'a> = &'a mut (dyn AsyncWrite + Send + Unpin);

/// A backup that is being written.
pub(crate) struct Writer<'a> {
    output: BufWriter<Output<'a>>,
    /// How long to wait for the output to accept a frame, or for the next bytes of a snapshot.
    limit: Duration,
    checksum: [u8; 32],
    summary: BackupSummary,
}

impl<'a> Writer<'a> {
    /// Writes the start of a backup.
    pub(crate) async fn start(
        output: Output<'a>,
        header: BackupHeader,
        limit: Duration,
    ) -> Result<Self, BackupError> {
        let payload = header.encode().map_err(BackupError::Write)?;
        let mut writer = Self {
            output: BufWriter::new(output),
            limit,
            checksum: [0; 32],
            summary: BackupSummary {
                header,
                groups: Vec::new(),
                bytes: 0,
                errors: BTreeMap::new(),
            },
        };
        writer.write(MAGIC).await?;
        writer.write(&FORMAT_VERSION.to_le_bytes()).await?;
        writer.frame(kind::HEADER, &payload).await?;
        writer.flush().await?;
        Ok(writer)
    }

    /// Writes a group and its snapshot.
    pub(crate) async fn group(
        &mut self,
        snapshot: GroupSnapshot,
        progress: &mut (dyn FnMut(BackupProgress<'_>) + Send),
    ) -> Result<(), BackupError> {
        let GroupSnapshot { head, mut chunks } = snapshot;
        let payload = head.encode().map_err(BackupError::Write)?;
        self.frame(kind::GROUP, &payload).await?;

        let group = &head.group;
        let failed = |reason: String| BackupError::Group {
            group: group.name.clone(),
            reason,
        };
        let mut done = BackupProgress {
            group,
            position: self.summary.groups.len() + 1,
            groups: self.summary.header.groups,
            bytes: 0,
        };
        progress(done);
        while done.bytes < group.snapshot_bytes {
            let chunk = match timeout(self.limit, chunks.next()).await {
                Ok(Some(Ok(chunk))) => chunk,
                Ok(Some(Err(error))) => return Err(failed(error.to_string())),
                // The check below reports a snapshot that ends early.
                Ok(None) => Bytes::new(),
                Err(_) => return Err(failed(format!("no data for {:?}", self.limit))),
            };
            done.bytes = done.bytes.saturating_add(chunk.len() as u64);
            if chunk.is_empty() || done.bytes > group.snapshot_bytes {
                let length = group.snapshot_bytes;
                return Err(failed(format!("it does not have {length} bytes")));
            }
            for part in chunk.chunks(CHUNK_BYTES_MAX) {
                self.frame(kind::CHUNK, part).await?;
            }
            progress(done);
        }
        self.summary.groups.push(group.clone());
        self.flush().await
    }

    /// Lists a group without any data, and records the reason in the summary.
    pub(crate) async fn leave_out(
        &mut self,
        head: GroupHead,
        reason: String,
    ) -> Result<(), BackupError> {
        self.summary.errors.insert(head.group.name.clone(), reason);
        self.group(GroupSnapshot::empty(head), &mut |_| {}).await
    }

    /// Writes an encoded log entry of the current group.
    pub(crate) async fn entry(&mut self, entry: &[u8]) -> Result<(), BackupError> {
        self.frame(kind::ENTRY, entry).await
    }

    /// Writes the end of the backup.
    pub(crate) async fn finish(mut self) -> Result<BackupSummary, BackupError> {
        self.frame(kind::END, &[]).await?;
        self.flush().await?;
        Ok(self.summary)
    }

    /// Ends the backup with the reason for its failure. A reader on another machine would otherwise
    /// only learn that the backup is truncated.
    pub(crate) async fn fail(mut self, reason: &str) -> Result<(), BackupError> {
        self.frame(kind::FAILURE, reason.as_bytes()).await?;
        self.flush().await
    }

    pub(super) async fn frame(&mut self, kind: u8, payload: &[u8]) -> Result<(), BackupError> {
        let size = payload.len();
        let limit = payload_max(kind);
        let length = match u32::try_from(size) {
            Ok(length) if size <= limit => length,
            _ => {
                let error = format!("a record has {size} bytes; the limit is {limit}");
                return Err(BackupError::Write(io::Error::other(error)));
            }
        };

        let mut start = [0; 5];
        start[0] = kind;
        start[1..].copy_from_slice(&length.to_le_bytes());
        let sum = checksum(&self.checksum, start, payload);
        self.checksum = sum;
        self.write(&start).await?;
        self.write(payload).await?;
        self.write(&sum).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.summary.bytes += bytes.len() as u64;
        within(self.limit, self.output.write_all(bytes)).await
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        within(self.limit, self.output.flush()).await
    }
}

async fn within(
    limit: Duration,
    write: impl Future<Output = io::Result<()>>,
) -> Result<(), BackupError> {
    let Ok(written) = timeout(limit, write).await else {
        let message = format!("the output accepted no data for {limit:?}");
        return Err(BackupError::Write(io::Error::new(
            io::ErrorKind::TimedOut,
            message,
        )));
    };
    written.map_err(BackupError::Write)
}
