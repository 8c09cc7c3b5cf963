//! Helpers that several groups of tests share.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use quicraft_drills::wait::{Look, until};
use tokio::time::Instant;

/// The name of the cluster in the certificates and data directories of the tests.
pub(crate) const CLUSTER: &str = "kv.example";

/// A generous timeout for steps whose speed does not matter.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// Waits until `check` succeeds. A timeout reports its last error.
pub(crate) async fn wait_for<T>(
    what: &'static str,
    check: impl AsyncFn() -> Result<T, String>,
) -> T {
    let poll = async || Ok(check().await.map_or_else(Look::Missing, Look::There));
    until(what, LONG, poll).await.unwrap()
}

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

/// A process that is killed on drop.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Returns the path of a program in the build directory.
#[cfg(unix)]
pub(crate) fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_kv")).with_file_name(name)
}

/// Returns a value for `PATH` that includes the workspace's programs. Builds those of other crates
/// if they are missing, as when only this crate is tested.
#[cfg(unix)]
pub(crate) fn search_path() -> std::ffi::OsString {
    let others = [
        "quicraft-certs",
        "quicraft",
        "examples/notes",
        "examples/hello",
    ];
    if !others.iter().all(|name| program(name).exists()) {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args("build --bin quicraft-certs --bin quicraft".split(' '));
        cargo.args("--example notes --example hello".split(' '));
        assert!(cargo.current_dir(top("")).status().unwrap().success());
    }
    let system = std::env::var_os("PATH").unwrap();
    let path = [program(""), program("examples")].into_iter();
    std::env::join_paths(path.chain(std::env::split_paths(&system))).unwrap()
}

/// Resolves a path relative to the repository root.
pub(crate) fn top(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Recursively lists the files and subdirectories of a directory.
fn walk(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(walk(&path));
        }
        found.push(path);
    }
    found
}

/// Recursively lists the files that have `extension` in a directory of the repository.
pub(crate) fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    let mut found = walk(&top(directory));
    found.retain(|path| path.extension().is_some_and(|own| own == extension));
    found
}

/// Returns everything in a directory, with the contents of the files.
pub(crate) fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let read = |path: PathBuf| {
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        (path, bytes)
    };
    walk(directory).into_iter().map(read).collect()
}
