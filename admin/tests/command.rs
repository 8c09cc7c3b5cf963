//! The `quicraft` command without a running node. The tests of the examples use it on clusters.

#![expect(clippy::unwrap_used, reason = "helpers fail the test by panicking")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::thread;

use quicraft_admin::internal::diagnosis::DiagnosedOverview;

/// An overview with every label that this version knows, and with some that it does not know.
const OVERVIEW: &str = include_str!("recorded/overview.json");

const OPERATIONS: &str = include_str!("recorded/operations.json");

/// Runs the command against a server that sends `response` once, and returns the output.
fn output_for(arguments: &str, response: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = BufReader::new(&stream).lines();
        while !request.next().unwrap().unwrap().is_empty() {}
        let length = response.len();
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all((head + response).as_bytes()).unwrap();
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft"));
    command.arg(format!("--url={address}"));
    let output = command.args(arguments.split(' ')).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn reports_have_the_recorded_output() {
    for (arguments, response, expected) in [
        ("status", OVERVIEW, include_str!("recorded/status.txt")),
        (
            "status --verbose",
            OVERVIEW,
            include_str!("recorded/status-verbose.txt"),
        ),
        ("status --json", OVERVIEW, OVERVIEW),
        ("groups", OVERVIEW, include_str!("recorded/groups.txt")),
        ("members", OVERVIEW, include_str!("recorded/members.txt")),
        (
            "operations",
            OPERATIONS,
            include_str!("recorded/operations.txt"),
        ),
        ("operations --json", OPERATIONS, OPERATIONS),
    ] {
        assert_eq!(output_for(arguments, response), expected, "{arguments}");
    }
}

#[test]
fn members_are_shown_as_read_replicas() {
    let marked = r#""is_read_replica": true, "is_departing""#;
    let overview = OVERVIEW.replace(r#""is_departing""#, marked).leak();
    let output = output_for("members", overview);
    assert!(output.contains("read replica"), "{output}");
}

#[test]
fn names_of_shards_cannot_control_the_terminal() {
    const SHARDS: &str = r#"[
        {"name": "zoë\u202e", "group": "tenants/1"}, {"name": "jobs", "group": "queues/2"}
    ]"#;
    let listed = output_for("shards list tenants", SHARDS);
    assert_eq!(listed, "GROUP      NAME\ntenants/1  \"zoë\\u{202e}\"\n");

    const LOAD: &str = r#"[{"name": "tenants/1", "shard_name": "zoë\u202e", "leader": 1}]"#;
    let load = output_for("groups --load", LOAD);
    assert!(load.contains(r#"tenants/1 "zoë\u{202e}""#), "{load}");
}

#[test]
fn load_is_sorted_with_unknown_values_last() {
    const LOAD: &str = r#"[
        {"name": "meta", "leader": null, "bytes": null, "entries_per_second": null},
        {"name": "notes/0", "leader": 1, "bytes": 20971520, "entries_per_second": 9.5},
        {"name": "notes/1", "leader": 2, "bytes": 2048, "entries_per_second": 120.0}
    ]"#;
    assert_eq!(
        output_for("groups --sort rate", LOAD),
        "GROUP    LEADER  SIZE    ENTRIES/S\n\
         notes/1  2       2 KiB   120.0\n\
         notes/0  1       20 MiB  9.5\n\
         meta     -       -       -\n"
    );
    for (arguments, expected) in [
        ("groups --load --json", ["meta", "notes/0", "notes/1"]),
        ("groups --sort size --json", ["notes/0", "notes/1", "meta"]),
    ] {
        let groups: serde_json::Value = serde_json::from_str(&output_for(arguments, LOAD)).unwrap();
        assert_eq!([0, 1, 2].map(|row| &groups[row]["name"]), expected);
    }
}

#[test]
fn recorded_facts_have_the_recorded_diagnosis() {
    let response = DiagnosedOverview::new(serde_json::from_str(OVERVIEW).unwrap());
    let json = serde_json::to_string_pretty(&response).unwrap();
    // The first difference is easier to read than both documents.
    let difference = json
        .lines()
        .zip(OVERVIEW.lines())
        .find(|(line, recorded)| line != recorded);
    assert_eq!(difference, None);
}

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
