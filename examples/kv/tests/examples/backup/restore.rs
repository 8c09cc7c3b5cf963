//! Backs up a running cluster, and restores it on other nodes.

use std::convert::Infallible;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::time::{Instant, interval};

use crate::process::client::{Load, assert_keys, call, write_keys};
use crate::process::nodes::{Node, Site, addresses, fails, kv, start_all, succeeds};

/// Returns a process's anonymous resident memory in MiB, or 0 if the system does not report it.
fn memory_mib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) / 1024
}

/// Runs `kv backup`. Returns the growth of the node's memory and the command's memory, in MiB.
async fn measured_backup(node: &Node, file: &Path) -> (u64, u64) {
    let before = memory_mib(node.pid());
    let mut command = kv();
    command.args(["backup", "--from", &node.http, "--out"]);
    let command = command.arg(file).stderr(Stdio::piped()).spawn().unwrap();
    let (pid, mut peaks) = (command.id().unwrap(), (before, 0));
    let sampling = async {
        let mut samples = interval(Duration::from_millis(10));
        loop {
            samples.tick().await;
            peaks.0 = peaks.0.max(memory_mib(node.pid()));
            peaks.1 = peaks.1.max(memory_mib(pid));
        }
    };
    let output = tokio::select! {
        output = command.wait_with_output() => output.unwrap(),
        never = sampling => {
            let never: Infallible = never;
            match never {}
        }
    };
    let progress = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{progress}");
    assert!(progress.contains("[17/17] kv/"), "{progress}");
    (peaks.0 - before, peaks.1)
}

/// `KV_KEYS` sets the number of keys, and `KV_PROGRAMS` a directory with an optimised `kv`. The
/// bounds on memory become significant at about a million keys, whose backup has 210 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_load_is_restored_on_three_other_nodes() {
    let count = std::env::var("KV_KEYS").map_or(1_000, |count| count.parse().unwrap());
    let started = Instant::now();
    let done = |what: String| eprintln!("{:6.1} s: {what}", started.elapsed().as_secs_f64());
    let mut site = Site::new(16);
    let mut old = site.cluster([1, 2, 3]);
    start_all(&mut old).await;
    let mut keys = write_keys(&addresses(&old), "key", count).await;
    done(format!("wrote {count} keys"));

    let load = Load::start(&addresses(&old).repeat(2));
    load.more(50).await;
    keys.extend(load.acknowledged());
    let file = site.path("backup");
    let (growth, client) = measured_backup(&old[1], &file).await;
    let (acknowledged, failures) = load.finish().await;
    done(format!(
        "backed up {} bytes during {} writes, of which {} failed; the node's memory grew by \
         {growth} MiB, and the command used {client} MiB",
        file.metadata().unwrap().len(),
        count + acknowledged.len() + failures.len() - keys.len(),
        failures.len()
    ));
    assert_eq!(failures, [""; 0]);
    assert!(growth <= 64 && client <= 16);
    drop(old);

    let mut new = site.cluster([3, 7, 8]);
    succeeds(new[0].command(&["restore"]).arg(&file)).await;
    done("restored the first node".to_owned());
    start_all(&mut new).await;
    done("all three nodes vote".to_owned());
    assert_keys(&addresses(&new), &keys).await;
    done(format!("read back {} keys", keys.len()));
    write_keys(&addresses(&new), "new", 50).await;
}

#[tokio::test]
async fn a_backup_includes_remote_groups_and_its_restore_cannot_join_the_original() {
    let mut site = Site::new(2);
    let mut old = site.cluster([1, 2, 3]);
    start_all(&mut old).await;
    let out = r#"{"node": 3, "role": "none"}"#;
    old[0].post("/admin/place", out).await;
    let keys = write_keys(&[&old[0].http], "key", 40).await;
    // A snapshot with these values takes several reads.
    let large = "x".repeat(1 << 20);
    for path in ["/kv/a", "/kv/b", "/kv/c"] {
        call(&old[0].http, "PUT", path, &large).await.unwrap();
    }
    let file = site.path("backup");
    let backup = ["backup", "--from", &old[2].http, "--out"];
    succeeds(kv().args(backup).arg(&file)).await;

    // The operator restores node 1 and gives it the original node 2 as a peer by mistake.
    let mut new = site.node(1);
    new.flags.push(old[1].as_peer());
    succeeds(new.command(&["restore"]).arg(&file)).await;
    old[0].kill().await;
    new.start();
    new.shows("/status", "WRONG_CLUSTER").await;
    // The restored node waits for that peer until it is removed.
    call(&new.http, "DELETE", "/admin/nodes/2", "")
        .await
        .unwrap();
    new.ready().await;
    assert_keys(&[&new.http], &keys).await;
    assert!(call(&new.http, "GET", "/kv/b", "").await.unwrap() == large);
    fails(new.command(&["restore"]).arg(&file), "in use").await;
    new.kill().await;
    fails(new.command(&["restore"]).arg(&file), "already has data").await;
}
