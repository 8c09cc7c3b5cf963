//! Runs `kv-cluster`, and checks that it leaves no process or file behind.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

/// Builds a `kv-cluster` command that keeps its temporary files in `place`, so that leftovers can
/// be found.
pub(crate) fn kv_cluster(place: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-cluster"));
    command
        .args(arguments)
        .env("TMPDIR", place.path())
        .env_remove("RUST_LOG");
    command
}

/// Lists the processes whose command line contains `place`.
#[cfg(target_os = "linux")]
pub(crate) fn processes_in(place: &Path) -> Vec<String> {
    let place = place.to_str().unwrap();
    let all = fs::read_dir("/proc").unwrap();
    // A process may exit during the scan.
    all.filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok())
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(place))
        .collect()
}

#[cfg(not(target_os = "linux"))]
fn processes_in(_place: &Path) -> Vec<String> {
    Vec::new()
}

pub(crate) fn assert_nothing_left(place: &TempDir) {
    assert_eq!(processes_in(place.path()), Vec::<String>::new());
    let files: Vec<_> = fs::read_dir(place.path()).unwrap().collect();
    assert!(files.is_empty(), "{files:?}");
}

/// Runs `kv-cluster`, asserts that it succeeds, and returns its JSON report.
pub(crate) fn succeeds(arguments: &[&str]) -> Value {
    let place = tempfile::tempdir().unwrap();
    let output = kv_cluster(&place, arguments).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
    assert_nothing_left(&place);
    serde_json::from_str(stdout.lines().last().unwrap()).unwrap()
}
