//! Helpers that several groups of tests share.

#[path = "../../../tests/examples/support.rs"]
mod shared;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use self::shared::walk;
pub(crate) use self::shared::{LONG, files, top, wait_for};
#[cfg(unix)]
pub(crate) use self::shared::{Running, search_path};

/// The name of the cluster in the certificates and data directories of the tests.
pub(crate) const CLUSTER: &str = "kv.example";

/// Waits until nothing holds the lock file at `path`, if it exists.
///
/// A lock can briefly outlive its owner, because a process that another test is spawning shares all
/// open files until it executes its program.
#[expect(clippy::disallowed_methods, reason = "a blocking lock has no deadline")]
pub(crate) fn wait_until_unlocked(path: &Path) {
    let Ok(file) = File::open(path) else {
        return;
    };
    let deadline = Instant::now() + LONG;
    while file.try_lock().is_err() {
        assert!(Instant::now() < deadline, "{} is locked", path.display());
        std::thread::sleep(Duration::from_millis(1));
    }
    file.unlock().unwrap();
}

/// Returns everything in a directory, with the contents of the files.
pub(crate) fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let read = |path: PathBuf| {
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        (path, bytes)
    };
    walk(directory).into_iter().map(read).collect()
}
