//! Helpers that several groups of tests share. The tests of `kv` include this file too.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use quicraft_drills::wait::{Look, until};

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
    Path::new(crate::PROGRAM).with_file_name(name)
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
    Path::new(crate::ROOT).join(path)
}

/// Recursively lists the files and subdirectories of a directory.
pub(crate) fn walk(directory: &Path) -> Vec<PathBuf> {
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
