//! Checks that routine operations fail no write.
//!
//! The test has an executable of its own, so that no other test runs at the same time. A node that
//! has to wait for the CPU counts as slow, and an election then replaces it as leader. As after any
//! election, the writes that were in flight may end with an unknown outcome.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "tests may panic on failure")]

#[path = "examples/kv_cluster.rs"]
mod kv_cluster;

use crate::kv_cluster::succeeds;

/// Nodes are added, removed and restarted under load, and a leader is killed, without any client
/// noticing. The load is below the default because the nodes are debug builds.
#[test]
fn a_cluster_grows_shrinks_and_restarts_under_load() {
    let load = ["--groups", "4", "--clients", "8", "--rate", "40"];
    let changes = ["--grow", "2", "--shrink", "2", "--rolling-restart"];
    let rest = ["--writes", "400", "--kill-leader", "--json"];
    let report = succeeds(&[&load[..], &changes, &rest].concat());
    let number = |name: &str| report[name].as_u64().unwrap_or_else(|| panic!("{report}"));
    for none in [
        "writes_lost",
        "reads_failed",
        "rolling_restart_failed_writes",
    ] {
        assert_eq!(number(none), 0, "{none}: {report}");
    }
    assert!(
        number("writes_acked") >= 400 && number("reads") > 10,
        "{report}"
    );
    assert!(number("rolling_restart_writes") > 10, "{report}");
    for time in ["grow_seconds", "shrink_seconds", "rolling_restart_p99_ms"] {
        assert!(report[time].as_f64().unwrap() > 0.0, "{time}: {report}");
    }
}
