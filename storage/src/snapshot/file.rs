//! Reads and writes one snapshot file. All functions in this module block.

use std::fmt::Display;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use quicraft_transport::GroupId;
use quicraft_transport::internal::raft_limits::CODEC_INPUT_BYTES_MAX;

use crate::SpaceClaim;
use crate::disk::DiskFile;
use crate::error::Damage;
use crate::limits::SNAPSHOT_SYNC_BYTES;

const MAGIC: &[u8; 8] = b"QUICSNAP";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 12;
const BLOCK_BYTES: usize = 256 << 10;
const CHECKSUM_BYTES: usize = 4;
/// The size of the trailer without the metadata.
const TRAILER_BYTES: usize = 24;

/// Returns the file offset after `length` bytes of data and the checksums of their blocks.
const fn offset_after(length: u64) -> u64 {
    let checksums = length.div_ceil(BLOCK_BYTES as u64) * CHECKSUM_BYTES as u64;
    length.saturating_add(HEADER_BYTES as u64 + checksums)
}

/// Returns the checksum of the block whose data starts at `position`.
fn block_checksum(position: u64, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(position / BLOCK_BYTES as u64).to_le_bytes());
    hasher.update(data);
    hasher.finalize().to_le_bytes()
}

/// Returns the error for a snapshot of at least `bytes` bytes that might fill the disk. `missing` is the
/// free space that it lacks, if that is known.
pub(super) fn no_room(bytes: u64, missing: Option<u64>) -> io::Error {
    let amount = match missing {
        Some(missing) => format!(" by {} MiB", missing.div_ceil(1 << 20)),
        None => String::new(),
    };
    let message = format!(
        "the disk has no room for a snapshot of {bytes} bytes or more in addition to its reserve; \
         delete data or enlarge the disk{amount}"
    );
    io::Error::new(io::ErrorKind::StorageFull, message)
}

/// Returns whether `result` is an error such as [`no_room`].
pub(crate) fn lacks_room<T>(result: &io::Result<T>) -> bool {
    matches!(result, Err(error) if error.kind() == io::ErrorKind::StorageFull)
}

/// Writes the data of a snapshot to an empty file.
#[derive(Debug)]
pub(super) struct FileWriter {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The number of data bytes in the file.
    written: u64,
    block: Vec<u8>,
    /// The space that is set aside for the data, which is extended as the data grows.
    pub(super) claim: Option<SpaceClaim>,
    /// The first write error. The state machine may ignore an error, as `BufWriter` does when it is
    /// dropped, and the snapshot would then lack data.
    failure: Option<Arc<io::Error>>,
}

impl FileWriter {
    pub(super) fn new(file: Arc<dyn DiskFile>, path: PathBuf) -> io::Result<Self> {
        file.write(0, &[&MAGIC[..], &VERSION.to_le_bytes()].concat())?;
        Ok(Self {
            file,
            path,
            written: 0,
            block: Vec::new(),
            claim: None,
            failure: None,
        })
    }

    /// Writes the buffered block. Once this has failed, it always fails.
    fn write_block(&mut self) -> io::Result<()> {
        if self.failure.is_none()
            && let Err(error) = self.try_write_block()
        {
            self.failure = Some(Arc::new(error));
        }
        self.check()
    }

    /// Returns the error of the first write that has failed, if any has.
    pub(super) fn check(&self) -> io::Result<()> {
        match &self.failure {
            None => Ok(()),
            Some(error) => Err(io::Error::new(error.kind(), Arc::clone(error))),
        }
    }

    fn try_write_block(&mut self) -> io::Result<()> {
        let length = self.block.len();
        if length == 0 {
            return Ok(());
        }
        debug_assert!(
            self.written.is_multiple_of(BLOCK_BYTES as u64),
            "only the last block may be short"
        );

        if let Some(claim) = &mut self.claim {
            let has_room = claim.extend(self.written, length as u64);
            if !has_room {
                return Err(no_room(self.written + length as u64, None));
            }
        }

        self.block.extend(block_checksum(self.written, &self.block));
        self.file.write(offset_after(self.written), &self.block)?;
        self.written += length as u64;
        if self.written.is_multiple_of(SNAPSHOT_SYNC_BYTES) {
            self.file.sync()?;
        }
        self.block.clear();
        Ok(())
    }

    /// Writes the rest of the data and the trailer, and syncs the file.
    pub(super) fn finish(mut self, group: GroupId, metadata: &[u8]) -> io::Result<Contents> {
        self.write_block()?;
        let mut trailer = metadata.to_vec();
        trailer.put_u32_le(u32::try_from(metadata.len()).map_err(io::Error::other)?);
        trailer.put_u64_le(self.written);
        trailer.put_u64_le(group.get());
        trailer.put_u32_le(crc32fast::hash(&trailer));
        self.file.write(offset_after(self.written), &trailer)?;
        self.file.sync()?;
        Ok(Contents {
            file: self.file,
            path: self.path,
            length: self.written,
        })
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() >= BLOCK_BYTES {
            self.write_block()?;
        }
        let count = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing, because only the last block may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The data in a complete snapshot file. It stays readable when a newer snapshot replaces the file.
#[derive(Clone, Debug)]
pub(crate) struct Contents {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    length: u64,
}

impl Contents {
    /// Verifies the header and the trailer of `group`'s snapshot, and returns the metadata too.
    pub(super) fn open(
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        group: GroupId,
    ) -> io::Result<(Self, Vec<u8>)> {
        let size = file.size()?;
        let mut contents = Self {
            file,
            path,
            length: 0,
        };
        if size < (HEADER_BYTES + TRAILER_BYTES) as u64 {
            return Err(contents.damaged("it is too short"));
        }
        contents.check_header()?;

        let end = contents.read(size - TRAILER_BYTES as u64, TRAILER_BYTES)?;
        let mut end = &end[..];
        let metadata_bytes = end.get_u32_le() as usize;
        contents.length = end.get_u64_le();
        let owner = end.get_u64_le();
        let checksum = end.get_u32_le();

        let start = offset_after(contents.length);
        let expected_size = start.checked_add(metadata_bytes as u64 + TRAILER_BYTES as u64);
        if metadata_bytes > CODEC_INPUT_BYTES_MAX || expected_size != Some(size) {
            return Err(contents.damaged("its trailer does not match its size"));
        }
        let mut trailer = contents.read(start, metadata_bytes + TRAILER_BYTES - CHECKSUM_BYTES)?;
        if crc32fast::hash(&trailer) != checksum {
            return Err(contents.damaged("its trailer has a wrong checksum"));
        }
        if owner != group.get() {
            return Err(contents.damaged(format_args!("it belongs to group {owner}")));
        }
        trailer.truncate(metadata_bytes);
        Ok((contents, trailer))
    }

    fn check_header(&self) -> io::Result<()> {
        let header = self.read(0, HEADER_BYTES)?;
        let Some(mut rest) = header.strip_prefix(MAGIC) else {
            return Err(self.damaged("it does not start like a snapshot"));
        };
        let version = rest.get_u32_le();
        if version != VERSION {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} has format version {version}, but this version of Quicraft only reads \
                     format {VERSION}: use the version that wrote it",
                    self.path.display()
                ),
            ));
        }
        Ok(())
    }

    /// Returns the size of the data in bytes.
    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    /// Reads and verifies the block whose data starts at `position`. The block is empty at the end
    /// of the data.
    pub(super) fn block(&self, position: u64) -> io::Result<Bytes> {
        debug_assert!(
            position.is_multiple_of(BLOCK_BYTES as u64) || position == self.length,
            "a read starts at a block or at the end"
        );

        let rest = usize::try_from(self.length - position).unwrap_or(usize::MAX);
        let length = rest.min(BLOCK_BYTES);
        if length == 0 {
            return Ok(Bytes::new());
        }
        let offset = offset_after(position);
        let mut block = self.read(offset, length + CHECKSUM_BYTES)?;
        if block[length..] != block_checksum(position, &block[..length]) {
            let reason = format!("the block at byte {offset} has a wrong checksum");
            return Err(self.damaged(reason));
        }
        block.truncate(length);
        Ok(block.into())
    }

    /// Returns a reader for the data. Once a read has failed, all later reads fail too.
    pub(crate) fn reader(&self) -> impl Read + '_ {
        Reader {
            contents: self,
            position: 0,
            block: Bytes::new(),
        }
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read(offset, &mut bytes)?;
        Ok(bytes)
    }

    fn damaged(&self, reason: impl Display) -> io::Error {
        let path = self.path.display();
        let damage = Damage {
            description: format!("{path} is damaged, because {reason}"),
        };
        io::Error::new(io::ErrorKind::InvalidData, damage)
    }
}

struct Reader<'a> {
    contents: &'a Contents,
    /// The position of the next block in the data.
    position: u64,
    /// The unread part of the current block.
    block: Bytes,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.is_empty() {
            self.block = self.contents.block(self.position)?;
            self.position += self.block.len() as u64;
        }
        let count = buffer.len().min(self.block.len());
        self.block.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::disk::Disk as _;
    use crate::disk::simulated::Simulated;

    const GROUP: GroupId = GroupId::new(7);

    fn write(data: &[u8]) -> (Simulated, Arc<dyn DiskFile>) {
        let disk = Simulated::default();
        let file = disk.create("a").unwrap();
        let mut writer = FileWriter::new(Arc::clone(&file), "a".into()).unwrap();
        writer.write_all(data).unwrap();
        writer.finish(GROUP, b"meta").unwrap();
        (disk, file)
    }

    fn read(file: &Arc<dyn DiskFile>, group: GroupId) -> io::Result<Vec<u8>> {
        let (contents, metadata) = Contents::open(Arc::clone(file), "a".into(), group)?;
        assert_eq!(metadata, b"meta");
        let mut data = Vec::new();
        contents.reader().read_to_end(&mut data)?;
        Ok(data)
    }

    #[test]
    fn data_round_trips_at_block_boundaries() {
        let block = BLOCK_BYTES;
        for length in [0, 1, block - 1, block, block + 1, 2 * block] {
            let data: Vec<_> = (0..251).cycle().take(length).collect();
            assert!(read(&write(&data).1, GROUP).unwrap() == data, "{length}");
        }
    }

    #[test]
    fn format_is_stable() {
        let (_, file) = write(b"hi");
        let mut bytes = vec![0; 46];
        assert_eq!(file.size().unwrap(), 46);
        file.read(0, &mut bytes).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = [
            "51554943534e415001000000",
            "68692550c07a",
            "6d657461040000000200000000000000070000000000000017131955",
        ];
        assert_eq!(hex, expected.concat());
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let (disk, file) = write(b"some data");
        let size = file.size().unwrap();
        let is_refused = || read(&file, GROUP).unwrap_err().kind() == io::ErrorKind::InvalidData;
        for offset in 0..usize::try_from(size).unwrap() {
            for bit in 0..8 {
                disk.damage("a", offset, 1 << bit);
                assert!(is_refused(), "bit {bit} of byte {offset}");
                disk.damage("a", offset, 1 << bit);
            }
        }
        for size in (0..size).rev() {
            file.cut(size).unwrap();
            assert!(is_refused(), "{size} bytes");
        }
    }

    /// A file whose second write fails, as on a disk that is full for a moment.
    #[derive(Debug)]
    struct FailsOnce(Arc<dyn DiskFile>, AtomicU64);

    impl DiskFile for FailsOnce {
        fn size(&self) -> io::Result<u64> {
            self.0.size()
        }

        fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
            self.0.read(offset, buffer)
        }

        fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            match self.1.fetch_add(1, Ordering::Relaxed) {
                1 => Err(io::ErrorKind::StorageFull.into()),
                _ => self.0.write(offset, bytes),
            }
        }

        fn cut(&self, size: u64) -> io::Result<()> {
            self.0.cut(size)
        }

        fn sync(&self) -> io::Result<()> {
            self.0.sync()
        }
    }

    #[test]
    fn ignored_write_error_fails_the_whole_snapshot() {
        let file = FailsOnce(Simulated::default().create("a").unwrap(), AtomicU64::new(0));
        let mut writer = FileWriter::new(Arc::new(file), "a".into()).unwrap();
        writer.write_all(&vec![0; 2 * BLOCK_BYTES]).unwrap_err();
        writer.write_all(b"more").unwrap_err();
        let error = writer.finish(GROUP, b"meta").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn snapshot_of_another_group_is_refused() {
        let error = read(&write(b"data").1, GroupId::new(8)).unwrap_err();
        assert!(error.to_string().contains("belongs to group 7"), "{error}");
    }
}
