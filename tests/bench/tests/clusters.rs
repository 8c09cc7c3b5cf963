//! Smoke tests of the cluster benchmarks: each must finish and report every figure that the
//! documentation uses.

use std::process::Command;

use serde_json::Value;

fn report(arguments: &[&str]) -> Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quicraft-bench"));
    command.args(arguments).args(["--rounds", "1", "--json"]);
    let output = command.output().expect("the program starts");
    let said = String::from_utf8_lossy(&output.stdout);
    let failed = String::from_utf8_lossy(&output.stderr);
    println!("{said}{failed}");
    assert!(output.status.success());
    let report = said.lines().last().expect("a report");
    serde_json::from_str(report).expect("one JSON object")
}

fn figure(report: &Value, path: &str) -> f64 {
    let figure = report.pointer(path).and_then(Value::as_f64);
    let figure = figure.unwrap_or_else(|| panic!("no {path} in {report}"));
    assert!(figure.is_finite(), "{path} is {figure}");
    figure
}

/// Asserts that a figure is positive. The run is too short to check its value.
fn assert_figure(report: &Value, path: &str) {
    assert!(figure(report, path) > 0.0, "{path} in {report}");
}

#[test]
fn clusters_are_compared() {
    let report = report(&[
        "cluster",
        "--seconds",
        "0.2",
        "--clients",
        "1,64",
        "--groups",
        "1,2",
    ]);
    for (clients, groups) in [(1, 1), (64, 1), (1, 2), (64, 2)] {
        for peer in ["tonic", "channel"] {
            assert_figure(&report, &format!("/writes_{clients}_{groups}_vs_{peer}"));
        }
        assert_figure(&report, &format!("/propose_{clients}_{groups}_vs_tonic"));
        for network in ["quicraft", "propose", "tonic", "channel"] {
            for figure in ["writes_per_second", "p50_ms", "p99_ms", "cpu_us_per_write"] {
                let path = format!("/medians/{network}/{clients}/{groups}/{figure}");
                assert_figure(&report, &path);
            }
        }
    }
    assert_figure(&report, "/least_vs_tonic");
}

#[test]
fn meshes_are_measured() {
    let report = report(&["scale", "--nodes", "3,4", "--seconds", "0"]);
    assert_figure(&report, "/bytes_per_idle_link");
    for (number, (nodes, links)) in [(3, 3.0), (4, 6.0)].into_iter().enumerate() {
        assert_figure(&report, &format!("/mesh_seconds/{nodes}"));
        assert_figure(&report, &format!("/meshes/{number}/tasks"));
        assert_eq!(figure(&report, &format!("/meshes/{number}/links")), links);
    }
}

#[test]
fn groups_are_measured() {
    let report = report(&["groups", "--groups", "2", "--seconds", "0.5", "--etcd", "-"]);
    for figure in [
        "ready_s",
        "idle_cores",
        "writes_per_second",
        "failover_s",
        "restart_s",
    ] {
        assert_figure(&report, &format!("/medians/2/{figure}"));
    }
}
