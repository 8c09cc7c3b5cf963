//! A node's data directory, which is tied to one node and locked against other processes.
//!
//! On its first start, the node writes a stamp file (`identity.toml`) that contains its cluster
//! name and node ID. A directory whose stamp file names a different node is rejected before
//! anything in it is changed. A node that used such a directory would forget its own votes and
//! adopt the wrong log.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

const STAMP: &str = "identity.toml";
/// The start of the name of the stamp file while it is being written.
const NEW_STAMP: &str = "identity.toml.new";
const LOCK: &str = "lock";
const DATABASE: &str = "kv.redb";
const SNAPSHOTS: &str = "snapshots";
const LOGS: &str = "logs";
const GITIGNORE: &str = ".gitignore";
/// The directory that ext4 and other file systems create in the root of a new volume.
const LOST_AND_FOUND: &str = "lost+found";

/// The layout of a data directory, which determines where the Raft logs are stored.
///
/// The layout is recorded in the directory's `identity.toml`. A release that does not support the
/// recorded layout refuses to open the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Layout {
    /// Layout 1: the Raft logs are in the same database as the keys and values. `kv09` uses this
    /// layout, and `kv` converts it to layout 2.
    LogsInDatabase,
    /// Layout 2: the logs are in separate files, which makes writes several times faster.
    LogsInFiles,
}

impl Layout {
    const fn number(self) -> u32 {
        match self {
            Self::LogsInDatabase => 1,
            Self::LogsInFiles => 2,
        }
    }

    const fn of(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::LogsInDatabase),
            2 => Some(Self::LogsInFiles),
            _ => None,
        }
    }
}

/// An error from opening a data directory. The directory is left unchanged, unless the error is
/// [`FolderError::Io`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// The directory belongs to another node or cluster.
    #[error(
        "data directory {} belongs to node {found_node} of cluster {found_cluster:?}, but this \
         is node {node} of cluster {cluster:?}; give this node its own directory (--data)",
        path.display()
    )]
    Foreign {
        /// The directory's path.
        path: PathBuf,
        /// The cluster name recorded in the directory's `identity.toml`.
        found_cluster: String,
        /// The node ID recorded in the directory's `identity.toml`.
        found_node: u64,
        /// The expected cluster name.
        cluster: String,
        /// The expected node ID.
        node: u64,
    },
    /// The directory is not empty, but has no `identity.toml` to show which node it belongs to.
    #[error(
        "data directory {} is not empty and has no {STAMP}; use an empty directory or this \
         node's own (--data)",
        path.display()
    )]
    Unstamped {
        /// The directory's path.
        path: PathBuf,
    },
    /// The directory has a layout that this version of the program does not support.
    #[error(
        "data directory {} has layout {found}, which this program does not know; use the version \
         that wrote it",
        path.display()
    )]
    Format {
        /// The directory's path.
        path: PathBuf,
        /// The layout number recorded in the directory's `identity.toml`.
        found: u32,
    },
    /// The directory's `identity.toml` cannot be parsed.
    #[error("{} is damaged; restore it, or give this node an empty directory", path.display())]
    Damaged {
        /// The path of the `identity.toml` file.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: Box<toml::de::Error>,
    },
    /// Another process has the directory open.
    #[error("data directory {} is in use by another process; stop it first", path.display())]
    InUse {
        /// The directory's path.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stamp {
    format: u32,
    cluster: String,
    node: u64,
}

/// A data directory that belongs to this node and is locked against other processes.
///
/// Dropping the value releases the lock, so keep it while any file in the directory is open.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    stamp: Stamp,
    _lock: File,
}

impl DataFolder {
    /// Opens the data directory at `path` for the given cluster and node ID.
    /// If the directory is missing or empty, it is created and marked
    /// as belonging to this node.
    ///
    /// This function blocks on the file system.
    ///
    /// # Errors
    ///
    /// Returns a [`FolderError`] if the directory cannot be used. A directory that belongs to
    /// another node or has a different layout is left unchanged.
    pub fn open(path: &Path, cluster: &str, node: u64) -> Result<Self, FolderError> {
        Self::open_up_to(path, cluster, node, Layout::LogsInFiles)
    }

    /// Opens a data directory like [`DataFolder::open`], but refuses any layout after
    /// `newest`. A new directory is created with the layout `newest`.
    ///
    /// # Errors
    ///
    /// See [`DataFolder::open`].
    pub fn open_up_to(
        path: &Path,
        cluster: &str,
        node: u64,
        newest: Layout,
    ) -> Result<Self, FolderError> {
        let wanted = Stamp {
            format: newest.number(),
            cluster: cluster.to_owned(),
            node,
        };
        // Check before creating the lock file, so that another node's directory is not modified.
        if check(path, &wanted)?.is_none() {
            refuse_unstamped(path)?;
            fs::create_dir_all(path).map_err(failed("create", path))?;
        }
        let lock = take_lock(path)?;
        // Check again under the lock, in case another process has stamped the directory since.
        let stamp = match check(path, &wanted)? {
            Some(found) => found,
            None => {
                make_private(path)?;
                write_stamp(path, &wanted)?;
                wanted
            }
        };
        let snapshots = path.join(SNAPSHOTS);
        fs::create_dir_all(&snapshots).map_err(failed("create", &snapshots))?;
        sync_folder(path)?;
        Ok(Self {
            path: path.to_owned(),
            stamp,
            _lock: lock,
        })
    }

    /// Returns whether `path` is the data directory of some node. Nothing is created or locked.
    pub fn exists(path: &Path) -> bool {
        path.join(STAMP).exists()
    }

    /// Returns the directory's log layout.
    pub fn layout(&self) -> Layout {
        // Stamps with any other number were rejected when the directory was opened.
        Layout::of(self.stamp.format).unwrap_or(Layout::LogsInDatabase)
    }

    /// Switches the directory to [`Layout::LogsInFiles`] after all Raft logs have been copied into
    /// files. From then on, the old logs in the database are ignored.
    pub(super) fn note_moved_logs(&mut self) -> Result<(), FolderError> {
        let stamp = Stamp {
            format: Layout::LogsInFiles.number(),
            ..self.stamp.clone()
        };
        write_stamp(&self.path, &stamp)?;
        self.stamp = stamp;
        Ok(())
    }

    /// Returns the directory's path. An application may keep its own files in a subdirectory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the database, which all groups share.
    pub fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }

    /// Returns whether the database has been created. A crash during the first start may leave an
    /// empty file, which does not count.
    pub(super) fn has_database(&self) -> bool {
        fs::metadata(self.database()).is_ok_and(|file| file.len() > 0)
    }

    /// Returns the directory that holds the log files of all groups in layout 2.
    pub fn logs(&self) -> PathBuf {
        self.path.join(LOGS)
    }

    /// Returns the directory that holds the snapshot files of all groups.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join(SNAPSHOTS)
    }
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> FolderError {
    FolderError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

/// Returns [`io_error`] as a function for `map_err`.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    move |source| io_error(action, path, source)
}

/// Reads the directory's `identity.toml`, or returns `None` if the file does not exist. Fails if
/// the file names a different cluster or node than `wanted`, or a newer layout.
fn check(folder: &Path, wanted: &Stamp) -> Result<Option<Stamp>, FolderError> {
    let path = folder.join(STAMP);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", &path, error)),
    };
    let found: Stamp = toml::from_str(&text).map_err(|source| FolderError::Damaged {
        path,
        source: Box::new(source),
    })?;
    if Layout::of(found.format).is_none() || found.format > wanted.format {
        return Err(FolderError::Format {
            path: folder.to_owned(),
            found: found.format,
        });
    }
    if found.cluster != wanted.cluster || found.node != wanted.node {
        return Err(FolderError::Foreign {
            path: folder.to_owned(),
            found_cluster: found.cluster,
            found_node: found.node,
            cluster: wanted.cluster.clone(),
            node: wanted.node,
        });
    }
    Ok(Some(found))
}

/// Checks that a directory without an `identity.toml` is empty, and so is safe to use as a new data
/// directory.
///
/// Four entries are allowed: `lost+found`, the lock file, `.gitignore` and the temporary file for
/// `identity.toml`. A crash during the first start can leave the three files behind.
fn refuse_unstamped(folder: &Path) -> Result<(), FolderError> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read", folder, error)),
    };
    for entry in entries {
        let name = entry.map_err(failed("read", folder))?.file_name();
        let name = name.to_string_lossy();
        if ![LOST_AND_FOUND, LOCK, GITIGNORE].contains(&&*name) && !name.starts_with(NEW_STAMP) {
            return Err(FolderError::Unstamped {
                path: folder.to_owned(),
            });
        }
    }
    Ok(())
}

/// Keeps the contents of a new data directory from other users, and out of git.
fn make_private(folder: &Path) -> Result<(), FolderError> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        // The root of a volume may belong to another user, and the node must still start on it.
        if let Err(error) = fs::set_permissions(folder, fs::Permissions::from_mode(0o700)) {
            tracing::warn!(
                target: "quicraft::kv", path = %folder.display(), %error,
                "cannot make the directory private, so other users may be able to read its data"
            );
        }
    }
    let gitignore = folder.join(GITIGNORE);
    fs::write(&gitignore, "*\n").map_err(failed("write", &gitignore))
}

fn take_lock(folder: &Path) -> Result<File, FolderError> {
    let path = folder.join(LOCK);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(failed("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(FolderError::InUse {
            path: folder.to_owned(),
        }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path, error)),
    }
}

/// Writes `stamp` to the directory's `identity.toml`. The file is replaced atomically, so a crash
/// never leaves it partly written.
fn write_stamp(folder: &Path, stamp: &Stamp) -> Result<(), FolderError> {
    let path = folder.join(STAMP);
    let text = toml::to_string(stamp)
        .map_err(|error| io_error("write", &path, io::Error::other(error)))?;
    let write = || -> io::Result<()> {
        let mut file = NamedTempFile::with_prefix_in(NEW_STAMP, folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(())
    };
    write().map_err(failed("write", &path))?;
    sync_folder(folder)
}

/// Syncs a directory, so that files created or renamed in it survive a power failure.
pub(crate) fn sync_folder(path: &Path) -> Result<(), FolderError> {
    File::open(path)
        .and_then(|folder| folder.sync_all())
        .map_err(failed("sync", path))
}
