//! Holds a directory open, so that its files can be used wherever it is moved to, and so that a move
//! can be distinguished from the loss of the directory.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use quicraft_transport::internal::descriptors::with_reserve;
use rustix::fs::{self, AtFlags, CWD, Dir, Mode, OFlags, Stat};
use rustix::io::Errno;

use super::{Disk, DiskFile, Location};
use crate::DiskWatch;
use crate::disk_space::DiskSpace;

/// An open directory.
#[derive(Debug)]
pub(crate) struct Anchor {
    path: PathBuf,
    directory: Arc<File>,
    /// The absolute path and each of its parents, with the directory that it named at first.
    ancestors: Vec<(PathBuf, Stat)>,
}

impl Anchor {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        // An empty path stands for the working directory.
        let absolute = path::absolute(path.join("."))?;
        let directory = with_reserve(|| File::open(path.join(".")))?;

        let mut ancestors = Vec::new();
        for ancestor in absolute.ancestors() {
            if let Ok(stat) = fs::stat(ancestor) {
                ancestors.push((ancestor.to_owned(), stat));
            }
        }
        Ok(Self {
            path: path.to_owned(),
            directory: Arc::new(directory),
            ancestors,
        })
    }

    /// Returns the files of the subdirectory `name`, or those of this directory if `name` is empty.
    pub(crate) fn disk(&self, name: &str) -> Arc<dyn Disk> {
        Arc::new(Anchored {
            path: self.path.join(name),
            base: Arc::clone(&self.directory),
            inner: Path::new(".").join(name),
        })
    }

    /// Returns whether `name` in this directory is still the open `file`.
    pub(crate) fn holds(&self, name: &str, file: &dyn DiskFile) -> io::Result<bool> {
        let open = fs::fstat(file.as_file().ok_or(io::ErrorKind::Unsupported)?)?;
        let named = find(&self.directory, name.as_ref())?;
        Ok(named.is_some_and(|named| is_same(&named, &open)))
    }

    /// Returns what has become of the directory's path.
    pub(crate) fn locate(&self) -> io::Result<Location> {
        // Find the longest prefix of the path that still exists, and check whether it is the
        // original directory.
        for (missing_levels, (path, original)) in self.ancestors.iter().enumerate() {
            let Some(current) = find(CWD, path)? else {
                continue;
            };
            if missing_levels == 0 {
                if is_same(&current, &fs::fstat(&self.directory)?) {
                    return Ok(Location::Unchanged);
                }
            } else if is_same(&current, original) && self.is_mounted()? {
                return Ok(Location::Moved);
            }
            return Ok(Location::Lost);
        }
        Ok(Location::Lost)
    }

    /// Returns whether the directory's parents lead to the root. In a file system that has been
    /// unmounted while it was in use, they end at the top of that file system.
    fn is_mounted(&self) -> io::Result<bool> {
        let mut path = PathBuf::new();
        let mut top = fs::fstat(&self.directory)?;
        // The limit on the length of a path bounds this loop.
        loop {
            path.push("..");
            let parent = fs::statat(&self.directory, &path, AtFlags::empty())?;
            if is_same(&parent, &top) {
                return Ok(is_same(&top, &fs::stat("/")?));
            }
            top = parent;
        }
    }
}

/// Returns the file that `path` names relative to `base`, if there is one.
fn find(base: impl AsFd, path: &Path) -> io::Result<Option<Stat>> {
    match fs::statat(base, path, AtFlags::empty()) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

const fn is_same(one: &Stat, other: &Stat) -> bool {
    one.st_dev == other.st_dev && one.st_ino == other.st_ino
}

/// The files in the directory `inner`, which is relative to the open directory `base`.
#[derive(Debug)]
struct Anchored {
    /// The original path, for messages.
    path: PathBuf,
    base: Arc<File>,
    inner: PathBuf,
}

impl Anchored {
    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let path = self.inner.join(name);
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(0o666);
        with_reserve(|| Ok(fs::openat(&self.base, &path, flags, mode)?.into()))
    }

    /// Creates the directory `inner` durably, unless it exists.
    fn create_subdirectory(&self) -> io::Result<()> {
        match fs::mkdirat(&self.base, &self.inner, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => self.base.sync_all(),
            Err(error) => Err(error.into()),
        }
    }
}

impl Disk for Anchored {
    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn watch(&self) -> DiskWatch {
        let base = Arc::clone(&self.base);
        DiskWatch::measured_by(self.path(""), move || {
            Ok(DiskSpace::of_stats(&fs::fstatvfs(&base)?))
        })
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with("", OFlags::RDONLY)?)? {
            // Skip names that are not valid Unicode. The store never creates any.
            if let Ok(name) = entry?.file_name().to_str() {
                names.push(name.to_owned());
            }
        }
        names.retain(|name| name != "." && name != "..");
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC;
        let file = match self.open_with(name, flags) {
            // A clean-up job may have deleted the subdirectory together with its files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.create_subdirectory()?;
                self.open_with(name, flags)?
            }
            opened => opened?,
        };
        Ok(Arc::new(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        // A snapshot can still be read after its disk has become read-only.
        let file = self
            .open_with(name, OFlags::RDWR)
            .or_else(|_| self.open_with(name, OFlags::RDONLY))?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let from = self.inner.join(from);
        let to = self.inner.join(to);
        Ok(fs::renameat(&self.base, from, &self.base, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.inner.join(name);
        Ok(fs::unlinkat(&self.base, path, AtFlags::empty())?)
    }

    fn sync(&self) -> io::Result<()> {
        self.open_with("", OFlags::RDONLY)?.sync_all()
    }
}
