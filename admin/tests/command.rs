//! The `quicraft` command without a running node. The tests of the examples use it on clusters.

#![expect(clippy::unwrap_used, reason = "helpers fail the test by panicking")]

use std::process::{Command, Stdio};

/// Runs the command in an empty directory, and returns its error message.
fn error_of(arguments: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft"));
    command.args(arguments.split(' ')).stdin(Stdio::null());
    let command = command.current_dir(&directory).env_remove("QUICRAFT_DATA");
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(output.stdout, b"");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn errors_name_their_cause_and_leave_no_files() {
    for (arguments, cause) in [
        ("status", "--data DIRECTORY"),
        #[cfg(unix)]
        ("status --data missing", "missing/admin.sock"),
        #[cfg(unix)]
        ("backup --data missing --out file", "missing/admin.sock"),
        ("verify missing.backup", "missing.backup"),
        ("verify -", "standard input"),
    ] {
        let error = error_of(arguments);
        assert!(error.contains(cause), "{arguments}: {error}");
    }
}

#[test]
fn mistyped_check_is_unknown_and_not_critical() {
    let code = |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft"));
        let output = command.args(arguments.split(' ')).output().unwrap();
        output.status.code()
    };
    assert_eq!(code("status --dat x --check"), Some(3));
    assert_eq!(code("status --dat x"), Some(2));
    assert_eq!(code("status --check --help"), Some(0));
}

#[test]
fn compressed_backup_is_explained() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"\x1f\x8b\x08").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft"));
    let output = command.arg("verify").arg(file.path()).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(error.matches("not a Quicraft backup").count(), 1, "{error}");
    assert!(error.contains("gzip"), "{error}");
}
