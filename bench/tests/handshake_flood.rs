//! Runs the handshake flood in a separate process and checks its limits on memory, bytes sent, and
//! the time that a legitimate peer needs to connect.

use std::process::Command;

/// Floods from one source, with clients that go silent either immediately or after a Retry. The
/// test takes 11 s, mostly waiting for the last handshakes to time out.
#[test]
fn flood_stays_within_its_limits() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft-bench"));
    command.args(["handshake-flood", "--json"]);
    command.args(["--flood", "one-source", "--flood", "validated"]);
    // A machine running other tests cannot guarantee one second. The simulation tests check that
    // limit.
    command.args(["--peer-ms", "10000"]);
    let output = command.output().expect("the program starts");
    let said = String::from_utf8_lossy(&output.stdout);
    let failed = String::from_utf8_lossy(&output.stderr);
    println!("{said}{failed}");
    assert!(output.status.success());
    let report = said.lines().last().expect("a report");
    let report: serde_json::Value = serde_json::from_str(report).expect("one JSON object");
    let floods = report["floods"].as_array().expect("floods");
    assert_eq!(floods.len(), 2);
    for flood in floods {
        assert_eq!(flood["handshakes"], 5_000);
        // Check that the flood arrived, since otherwise it would trivially cost nothing.
        let sent = flood["bytes_out"].as_u64().expect("a number");
        assert!(sent > 300_000, "{flood}");
    }
}
