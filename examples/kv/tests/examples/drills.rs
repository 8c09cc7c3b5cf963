//! Runs the failover demo and the drills at a reduced size, with real processes and real signals.
//!
//! The ignored tests run drills whose guarantees a simulation checks too, or that need root. Run
//! them after a change to the drills or to `kv`'s shutdown, with `-- --ignored --test-threads 1`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use quicraft_drills::kv as known;
use quicraft_drills::workload::Workload;
use quicraft_examples::kv::groups::FAMILY;
use quicraft_examples::kv::process;
use quicraft_examples::kv::shard::group_of;
use quicraft_examples::kv::store::limits;
use serde_json::Value;

#[cfg(target_os = "linux")]
use crate::kv_cluster::processes_in;
use crate::kv_cluster::{assert_nothing_left, kv_cluster, succeeds};
use crate::support::wait_for;

/// The drills treat nodes as black boxes, so their copies of `kv`'s constants must match.
#[test]
fn the_drills_constants_match_kv() {
    let address_in_use = i32::from(process::ADDRESS_IN_USE);
    assert_eq!(known::ADDRESS_IN_USE, address_in_use);
    assert_eq!(known::SHARDS, limits::SHARDS as u64);
    assert_eq!(known::VALUE_BYTES, limits::VALUE_BYTES as u64);
    assert_eq!(known::shard(7), format!("{FAMILY}/7"));
    let workload = Workload::new(1, 16, 0);
    for key in (0..100).map(|number| workload.key(number)) {
        assert_eq!(workload.group(&key), group_of(key.as_bytes(), 16));
    }
}

/// The project's core guarantees at small scale: no acknowledged write is lost, and each pair of
/// nodes has one link.
#[test]
fn a_killed_leader_loses_no_write() {
    let load = ["--nodes", "3", "--groups", "4", "--writes", "400"];
    let report = succeeds(&[&load[..], &["--kill-leader", "--json"]].concat());
    let number = |name: &str| {
        report[name]
            .as_f64()
            .unwrap_or_else(|| panic!("{name} in {report}"))
    };
    assert_eq!(number("nodes"), 3.0);
    assert_eq!(number("groups"), 4.0);
    assert_eq!(number("writes_acked"), 400.0);
    assert_eq!(number("writes_lost"), 0.0);
    assert_eq!(report["digests_differ"], serde_json::json!([]));
    assert_eq!(number("links_per_pair"), 1.0);
    assert_eq!(number("leader_kills"), 1.0);
    // No leader resumes its old term, so each of the killed node's groups had an election.
    assert!(number("groups_led_by_killed") >= 2.0, "{report}");
    assert!(
        number("elections") >= number("groups_led_by_killed"),
        "{report}"
    );
    assert!(number("retries") > 0.0, "{report}");
    assert!(
        number("failover_max_ms") >= number("failover_p95_ms"),
        "{report}"
    );
    for name in [
        "writes_unknown",
        "writes_per_second",
        "p50_ms",
        "p99_ms",
        "recovered_ms",
        "admitted_ms",
    ] {
        number(name);
    }
}

/// The nodes exit with `kv-cluster`, however it is terminated.
#[cfg(unix)]
#[tokio::test]
async fn killing_kv_cluster_stops_its_nodes() {
    let place = tempfile::tempdir().unwrap();
    let arguments = ["--groups", "1", "--writes", "5", "--keep"];
    let mut job = kv_cluster(&place, &arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // With `--keep`, it prints the nodes' URLs.
    let mut line = String::new();
    BufReader::new(job.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    assert!(line.starts_with("http://127.0.0.1:"), "{line}");
    let status = reqwest::get(line.trim()).await.unwrap();
    assert!(status.status().is_success());

    job.kill().unwrap();
    job.wait().unwrap();
    wait_for("the end of all nodes", async || {
        let left = processes_in(place.path());
        match (reqwest::get(line.trim()).await, left.as_slice()) {
            (Err(_), []) => Ok(()),
            _ => Err(format!("the end of {left:?}")),
        }
    })
    .await;
}

#[test]
fn kill_leader_requires_three_nodes() {
    let place = tempfile::tempdir().unwrap();
    let output = kv_cluster(&place, &["--nodes", "2", "--kill-leader"])
        .output()
        .unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("at least 3 nodes"), "{stderr}");
    assert_nothing_left(&place);
}

/// A node is added and removed. Each time the coordinating node crashes partway through, and the
/// same request to another node completes the change.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "the manager's simulations crash the coordinator at every step"]
fn membership_changes_complete_after_the_coordinator_crashes() {
    let load = ["--groups", "2", "--clients", "4", "--rate", "40"];
    let report = succeeds(&[&["killed-changes", "--pairs", "2", "--json"][..], &load].concat());
    let number = |name: &str| report[name].as_u64().unwrap_or_else(|| panic!("{report}"));
    assert_eq!((number("kills"), number("not_met")), (2, 0), "{report}");
    assert_eq!((number("writes_lost"), number("links_max")), (0, 1));
    assert!(number("writes_acked") > 10, "{report}");
    assert_eq!(report["members_wrong"], Value::Null);
    let pairs = report["pairs"].as_array().unwrap();
    let changes: Vec<_> = pairs.iter().map(|pair| pair["change"].as_str()).collect();
    assert_eq!(changes[0], Some("add"), "{report}");
    for pair in pairs {
        assert_ne!(pair["killed_node"], pair["other_node"]);
        assert_ne!(pair["killed_node"], pair["node"]);
        assert!(pair["seconds"].as_f64() > Some(0.0), "{report}");
    }
}

/// No acknowledged write is lost. Within 10 s of the last fault, each pair has one link, no call is
/// in flight, and the task and descriptor counts are back to their initial values. The seed
/// produces kills, stops and pauses.
#[cfg(target_os = "linux")]
#[test]
fn random_faults_leak_no_links_tasks_or_descriptors() {
    let faults = ["bad-days", "--events", "12", "--seed", "8", "--json"];
    let report = succeeds(&[&faults[..], &["--groups", "2", "--clients", "2"]].concat());
    let number = |value: &Value| value.as_u64().unwrap_or_else(|| panic!("{report}"));
    let sum = |name: &str| -> u64 {
        let numbers = report[name].as_array().unwrap();
        numbers.iter().map(&number).sum()
    };
    assert_eq!(number(&report["events"]), 12);
    for kind in ["kills", "stops", "pauses", "continues", "restarts"] {
        assert!(number(&report["happened"][kind]) > 0, "{kind}: {report}");
    }
    assert_eq!(report["links"], serde_json::json!([2, 2, 2]));
    assert_eq!(number(&report["links_max"]), 1);
    assert_eq!(number(&report["in_flight"]), 0);
    assert!(number(&report["rested_ms"]) <= 10_000);
    assert!(sum("tasks_before") > 0 && sum("tasks_after") == sum("tasks_before"));
    assert!(sum("descriptors_before") > 0);
    assert_eq!(report["descriptors_after"], report["descriptors_before"]);
    assert!(number(&report["writes_acked"]) > 100, "{report}");
    assert_eq!(number(&report["writes_lost"]), 0);
}

/// All certificates and then the CA are replaced during calls and writes, without any failure. The
/// load is below the 1,000 calls per second that `kv-cluster rotate` checks by default, because
/// debug builds share the machine with all other tests.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "the transport's simulations rotate certificates"]
fn a_rotation_of_leaves_and_ca_fails_no_call() {
    let smaller = ["--calls", "120", "--clients", "1", "--groups", "1"];
    let report = succeeds(&[&["rotate", "--json"][..], &smaller].concat());
    assert_eq!(report["steps"].as_array().unwrap().len(), 4);
    assert!(report["calls"].as_u64().unwrap() > 1_000, "{report}");
    assert!(report["writes_acked"].as_u64().unwrap() > 10, "{report}");
    for none in ["calls_failed", "elections", "retries", "writes_lost"] {
        assert_eq!(report[none], 0, "{none}: {report}");
    }
    assert_eq!(report["links_max"], 1);
}

/// Nine nodes that start together form 36 links, and no pair ever has two.
///
/// The limits are looser than the 2 s and fewer than two handshakes per pair that
/// `kv-cluster power-on` checks by default, and that a release build meets. In a debug build on two
/// cores, signing outlasts the 250 ms in which only the lower ID dials, so both ends may dial.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "the transport's simulations start all nodes together"]
fn a_power_on_of_nine_nodes_makes_one_link_for_each_pair() {
    let limits = ["--mesh-ms", "10000", "--handshakes", "3"];
    let report = succeeds(&[&["power-on", "--nodes", "9", "--json"][..], &limits].concat());
    assert_eq!(report["pairs"], 36);
    assert_eq!(report["links_max"], 1);
    assert!(
        report["links_established"].as_u64().unwrap() >= 36,
        "{report}"
    );
    let handshakes = report["handshakes"].as_u64().unwrap();
    assert!((36..108).contains(&handshakes), "{report}");
}

/// A node whose disk is full or fails exits with the cause, while the others keep serving, and it
/// can then be restarted. Creating the disk needs root, without which the drill reports that it was
/// skipped.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root to mount a disk; `make fire` runs this drill"]
fn a_node_whose_disk_fails_exits_with_the_cause() {
    let load = ["--groups", "2", "--clients", "4", "--rate", "40"];
    let report = succeeds(&[&["fire", "--only", "disk", "--json"][..], &load].concat());
    let drills = report["drills"].as_array().unwrap();
    let words = ["No space left", "Read-only file system"];
    assert_eq!(drills.len(), words.len(), "{report}");
    for (drill, words) in drills.iter().zip(words) {
        if drill["skipped"].is_null() {
            assert!(drill["said"].as_str().unwrap().contains(words), "{report}");
            assert!(drill["served"].as_u64().unwrap() > 0, "{report}");
            assert!(drill["back_ms"].is_u64(), "{report}");
        } else {
            assert!(!drill["skipped"].as_str().unwrap().is_empty(), "{report}");
        }
    }
}

/// A 15-second soak test. It is too short to say much about memory, but it exercises every check.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "`make soak` runs this drill"]
fn a_soak_loses_no_write_and_plots_its_samples() {
    let out = tempfile::tempdir().unwrap();
    let load = ["--groups", "2", "--clients", "4", "--rate", "40"];
    let looks = ["--sample-seconds", "1"];
    let soak = ["soak", "--minutes", "0.25", "--json", "--out"];
    let folder = [out.path().to_str().unwrap()];
    let report = succeeds(&[&soak[..], &folder, &load, &looks].concat());
    let number = |name: &str| report[name].as_u64().unwrap_or_else(|| panic!("{report}"));
    for none in ["reads_wrong", "writes_lost"] {
        assert_eq!(number(none), 0, "{none}: {report}");
    }
    assert!(
        number("writes_acked") > 10 && number("samples") > 5,
        "{report}"
    );
    assert_eq!(report["happened"]["kills"], 1, "{report}");
    assert!(report["rested_ms"].is_u64(), "{report}");
    let page = fs::read_to_string(out.path().join("report.md")).unwrap();
    for plot in ["throughput.svg", "latency.svg", "memory.svg", "leaders.svg"] {
        assert!(page.contains(plot), "{page}");
        let svg = fs::read_to_string(out.path().join(plot)).unwrap();
        assert!(svg.contains("<polyline"), "{svg}");
    }
}
