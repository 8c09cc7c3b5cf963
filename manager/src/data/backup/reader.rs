//! Reads and verifies a backup. No payload is used before its checksum has been verified.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use tokio::io::{AsyncRead, AsyncReadExt as _, BufReader};

use super::file::{self, Input};
use super::frame::{FORMAT_VERSION, MAGIC, checksum, kind, payload_max};
use super::{BackupError, BackupHeader, BackupProgress, BackupSummary, GroupHead};

/// Reads a whole backup, and verifies its checksums and its structure. Memory use does not depend
/// on the size of the snapshots.
///
/// `inspect` is called with an empty slice at the start of each group, and then with each part of
/// the group's snapshot. Use it to show progress, or to validate the application's snapshot format.
///
/// # Errors
///
/// Returns a [`BackupError`] if the input is truncated, damaged or not a backup, and
/// [`BackupError::Snapshot`] if `inspect` fails.
///
/// # Cancel safety
///
/// If the future is dropped, part of the input has been consumed.
pub async fn verify(
    input: impl AsyncRead + Unpin,
    inspect: impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()>,
) -> Result<BackupSummary, BackupError> {
    Ok(scan(input, inspect).await?.summary)
}

/// The result of reading a whole backup.
struct Scanned {
    summary: BackupSummary,
    heads: Vec<GroupHead>,
    starts: Vec<SnapshotStart>,
}

/// The state of a [`Reader`] at the start of a group's snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotStart {
    pub(super) offset: u64,
    checksum: [u8; 32],
    snapshot_bytes: u64,
}

async fn scan(
    input: impl AsyncRead + Unpin,
    mut inspect: impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()>,
) -> Result<Scanned, BackupError> {
    let (mut reader, header) = Reader::open(input).await?;
    let mut heads = Vec::new();
    let mut starts = Vec::new();
    let mut ids = BTreeSet::new();
    while let Some(head) = reader.next_group().await? {
        let is_new = ids.insert(head.group.id);
        if heads.len() == header.groups || !is_new {
            return Err(reader.damaged(format!("group {} is unexpected", head.group.name)));
        }
        starts.push(SnapshotStart {
            offset: reader.length,
            checksum: reader.checksum,
            snapshot_bytes: head.group.snapshot_bytes,
        });
        let mut progress = BackupProgress {
            group: &head.group,
            position: heads.len() + 1,
            groups: header.groups,
            bytes: 0,
        };
        // The empty slice tells `inspect` that a new group begins.
        let mut next = Some(Vec::new());
        while let Some(chunk) = next {
            progress.bytes += chunk.len() as u64;
            inspect(progress, &chunk).map_err(|source| BackupError::Snapshot {
                group: head.group.name.clone(),
                source,
            })?;
            next = reader.next_chunk().await?;
        }
        heads.push(head);
    }
    let summary = BackupSummary {
        header,
        groups: heads.iter().map(|head| head.group.clone()).collect(),
        bytes: reader.length,
        errors: BTreeMap::new(),
    };
    Ok(Scanned {
        summary,
        heads,
        starts,
    })
}

/// A backup file that has been verified, and can be used in a [restore or
/// recovery](crate::recovery).
#[derive(Clone, Debug)]
pub struct BackupFile {
    pub(crate) path: PathBuf,
    pub(crate) summary: BackupSummary,
    pub(crate) heads: Vec<GroupHead>,
    pub(super) starts: Vec<SnapshotStart>,
}

impl BackupFile {
    /// Opens the file at `path` and [verifies](verify) all of it.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Read`] if the file cannot be opened or is not a regular file, or an
    /// error from [`verify`].
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn open(
        path: &Path,
        inspect: impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()>,
    ) -> Result<Self, BackupError> {
        let file = file::open(path).await.map_err(BackupError::Read)?;
        let Scanned {
            summary,
            heads,
            starts,
        } = scan(file, inspect).await?;
        Ok(Self {
            path: path.to_owned(),
            summary,
            heads,
            starts,
        })
    }

    /// Returns the contents of the backup.
    pub const fn summary(&self) -> &BackupSummary {
        &self.summary
    }

    /// Reads only the header of the file at `path`.
    pub(crate) async fn header(path: &Path) -> Result<BackupHeader, BackupError> {
        let file = file::open(path).await.map_err(BackupError::Read)?;
        let (_, header) = Reader::open(file).await?;
        Ok(header)
    }

    /// Starts to read the file again.
    pub(crate) async fn read(&self) -> Result<FileReader, BackupError> {
        let file = file::open(&self.path).await.map_err(BackupError::Read)?;
        self.reopen(file).await
    }

    /// Reads the header of `input`, and checks that it is still this backup.
    pub(super) async fn reopen<R: AsyncRead + Unpin>(
        &self,
        input: R,
    ) -> Result<Reader<R>, BackupError> {
        let (reader, header) = Reader::open(input).await?;
        if header != self.summary.header {
            return Err(reader.damaged("the file was replaced after it was verified"));
        }
        Ok(reader)
    }
}

/// A backup file that is being read.
pub(crate) type FileReader = Reader<Input>;

/// A backup that is being read.
pub(crate) struct Reader<R> {
    input: BufReader<R>,
    /// The number of bytes that have been read.
    length: u64,
    /// The offset of the frame that was read last.
    offset: u64,
    checksum: [u8; 32],
    /// The number of bytes of the current snapshot that have not been read yet.
    unread_snapshot_bytes: u64,
    /// The frame that followed the current group's last entry.
    peeked: Option<Frame>,
}

/// A frame whose checksum has been verified.
struct Frame {
    kind: u8,
    payload: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// Reads the start of a backup.
    pub(crate) async fn open(input: R) -> Result<(Self, BackupHeader), BackupError> {
        let mut reader = Self {
            input: BufReader::new(input),
            length: 0,
            offset: 0,
            checksum: [0; 32],
            unread_snapshot_bytes: 0,
            peeked: None,
        };
        // A file that ends inside the magic number is reported as truncated by the next read.
        let magic = reader.read_up_to(MAGIC.len()).await?;
        if !MAGIC.starts_with(&magic) {
            return Err(BackupError::NotABackup);
        }

        let found = u32::from_le_bytes(reader.read_array().await?);
        if found != FORMAT_VERSION {
            return Err(BackupError::Version { found });
        }

        let frame = reader.read_frame().await?;
        if frame.kind != kind::HEADER {
            return Err(reader.damaged("the header is missing"));
        }
        let header = BackupHeader::decode(&frame.payload).map_err(|error| reader.damaged(error))?;
        Ok((reader, header))
    }

    /// Continues at `start`. `input` must be at that offset.
    pub(super) fn at(input: R, start: SnapshotStart) -> Self {
        Self {
            input: BufReader::new(input),
            length: start.offset,
            offset: start.offset,
            checksum: start.checksum,
            unread_snapshot_bytes: start.snapshot_bytes,
            peeked: None,
        }
    }

    /// Skips the rest of the current group and returns the next group. Returns `None` at the end of
    /// the backup.
    pub(crate) async fn next_group(&mut self) -> Result<Option<GroupHead>, BackupError> {
        // Skip the rest of the current group.
        while self.next_entry().await?.is_some() {}

        let frame = self.read_frame().await?;
        match frame.kind {
            kind::GROUP => {
                let head =
                    GroupHead::decode(&frame.payload).map_err(|error| self.damaged(error))?;
                self.unread_snapshot_bytes = head.group.snapshot_bytes;
                Ok(Some(head))
            }
            kind::END => {
                let trailing = self.read_up_to(1).await?;
                if !trailing.is_empty() {
                    return Err(self.damaged("data follows the end of the backup"));
                }
                Ok(None)
            }
            kind => Err(self.damaged(format!("a record of kind {kind} is unexpected"))),
        }
    }

    /// Returns the next part of the current group's snapshot.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        if self.unread_snapshot_bytes == 0 {
            return Ok(None);
        }

        let frame = self.read_frame().await?;
        let length = frame.payload.len() as u64;
        if frame.kind != kind::CHUNK || length > self.unread_snapshot_bytes {
            return Err(self.damaged("a snapshot has the wrong length"));
        }
        self.unread_snapshot_bytes -= length;
        Ok(Some(frame.payload))
    }

    /// Skips the rest of the current group's snapshot, and returns the group's next encoded entry.
    pub(crate) async fn next_entry(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        while self.next_chunk().await?.is_some() {}

        let frame = self.read_frame().await?;
        if frame.kind != kind::ENTRY {
            self.peeked = Some(frame);
            return Ok(None);
        }
        Ok(Some(frame.payload))
    }

    async fn read_frame(&mut self) -> Result<Frame, BackupError> {
        if let Some(frame) = self.peeked.take() {
            return Ok(frame);
        }

        self.offset = self.length;
        let start: [u8; 5] = self.read_array().await?;
        let [kind, length @ ..] = start;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > payload_max(kind) {
            return Err(self.damaged(format!("a record claims to have {length} bytes")));
        }

        // A short payload is reported as truncated by the next read.
        let payload = self.read_up_to(length).await?;
        self.checksum = checksum(&self.checksum, start, &payload);
        if self.read_array::<32>().await? != self.checksum {
            return Err(self.damaged("the checksum does not match"));
        }
        if kind == kind::FAILURE {
            let reason = String::from_utf8_lossy(&payload).into_owned();
            return Err(BackupError::Incomplete { reason });
        }
        Ok(Frame { kind, payload })
    }

    async fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let bytes = self.read_up_to(N).await?;
        bytes.try_into().map_err(|_| BackupError::Truncated {
            length: self.length,
        })
    }

    /// Reads `count` bytes, or fewer if the input ends.
    async fn read_up_to(&mut self, count: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::with_capacity(count.min(payload_max(kind::CHUNK)));
        let mut input = (&mut self.input).take(count as u64);
        let read = input
            .read_to_end(&mut bytes)
            .await
            .map_err(BackupError::Read)?;
        self.length += read as u64;
        Ok(bytes)
    }

    fn damaged(&self, reason: impl ToString) -> BackupError {
        BackupError::Damaged {
            offset: self.offset,
            reason: reason.to_string(),
        }
    }
}
