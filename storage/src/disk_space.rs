//! Measures the bytes and the inodes of a file system.

use std::io;
use std::path::Path;

use crate::Usage;

/// The size and the free space of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The number of bytes that this process can still write.
    pub free: u64,
    /// The size of the disk, in bytes.
    pub total: u64,
    /// The use of the disk's inodes, or `None` if they have no known limit.
    pub inodes: Option<Usage>,
}

impl DiskSpace {
    /// Describes a disk of `total` bytes, of which `free` bytes are free.
    pub const fn new(free: u64, total: u64) -> Self {
        Self {
            free,
            total,
            inodes: None,
        }
    }

    /// Adds the use of the disk's inodes. A limit of 0 means that the limit is unknown.
    #[must_use]
    pub fn with_inodes(self, inodes: Usage) -> Self {
        let inodes = if inodes.limit > 0 { Some(inodes) } else { None };
        Self { inodes, ..self }
    }

    /// Returns whether the file system reports no size, as ramfs and some FUSE file systems do.
    pub(crate) const fn is_unknown(self) -> bool {
        self.total == 0 && self.free == 0
    }

    /// Measures the file system that holds `path`.
    #[cfg(unix)]
    pub(crate) fn of_path(path: &Path) -> io::Result<Self> {
        Ok(Self::of_stats(&rustix::fs::statvfs(path)?))
    }

    /// Measures the file system that holds `path`.
    #[cfg(windows)]
    pub(crate) fn of_path(path: &Path) -> io::Result<Self> {
        let stats = fs4::statvfs(path)?;
        Ok(Self::new(stats.available_space(), stats.total_space()))
    }

    #[cfg(unix)]
    pub(crate) fn of_stats(stats: &rustix::fs::StatVfs) -> Self {
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        let inodes = Usage::new(stats.f_files.saturating_sub(stats.f_favail), stats.f_files);
        Self::new(bytes(stats.f_bavail), bytes(stats.f_blocks)).with_inodes(inodes)
    }
}

/// Returns the ID of the file system that holds `path`, if it is known. This function blocks.
#[cfg(unix)]
pub(crate) fn device_of(path: &Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt as _;

    Some(path.metadata().ok()?.dev())
}

/// Returns `None`, because the standard library has no ID of a volume on Windows.
#[cfg(windows)]
pub(crate) const fn device_of(_path: &Path) -> Option<u64> {
    None
}
