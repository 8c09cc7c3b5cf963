//! Checks that unusable files are refused, and that a restore survives being killed.

use std::fs;

use crate::process::client::{assert_keys, write_keys};
use crate::process::nodes::{Node, Site, fails, kv, succeeds};

/// Starts a cluster of one node, and backs it up to the file `name`. Returns the node and its keys.
async fn backed_up(site: &mut Site, name: &str) -> (Node, Vec<String>) {
    let mut node = site.node(1);
    node.start();
    node.ready().await;
    let keys = write_keys(&[&node.http], "key", 20).await;
    let backup = ["backup", "--from", &node.http, "--out"];
    succeeds(kv().args(backup).arg(site.path(name))).await;
    (node, keys)
}

#[tokio::test]
async fn truncated_damaged_and_foreign_files_are_refused_and_nothing_is_created() {
    let mut site = Site::new(1);
    let (mut source, _) = backed_up(&mut site, "good").await;
    let (good, bad) = (site.path("good"), site.path("bad"));
    let bytes = fs::read(&good).unwrap();
    let changed = |at: usize| {
        let mut bytes = bytes.clone();
        bytes[at] ^= 2;
        bytes
    };
    let [first, second] = site.cluster([5, 6]);
    for (contents, message) in [
        (Vec::new(), "truncated: it ends after 0 bytes"),
        (bytes[..bytes.len() - 1].to_vec(), "truncated"),
        (changed(bytes.len() - 1_000), "checksum does not match"),
        (changed(16), "format version 3"),
        (b"some other file".to_vec(), "not a Quicraft backup"),
    ] {
        fs::write(&bad, contents).unwrap();
        fails(kv().arg("verify").arg(&bad), message).await;
        fails(first.command(&["restore"]).arg(&bad), message).await;
    }
    let mut other_name = first.command(&["restore", "--from-cluster=other.example"]);
    fails(other_name.arg(&good), "backup of cluster \"kv.example\"").await;
    fails(second.command(&["restore"]).arg(&good), "only on node 5").await;
    fails(&mut first.command(&["recover"]), "not a node's data").await;
    assert!(!first.data.exists() && !second.data.exists());

    let address = source.http.clone();
    let backup = ["backup", "--from", &address, "--out"];
    fails(kv().args(backup).arg(&good), "already exists").await;
    assert_eq!(fs::read(&good).unwrap(), bytes);
    source.kill().await;
    fails(kv().args(backup).arg(site.path("new")), "failed").await;
    assert!(!site.path("new").exists() && !site.path("new.part").exists());

    // Another cluster with the same name.
    let (mut other, keys) = backed_up(&mut site, "other").await;
    other.kill().await;
    let mut recover = other.command(&["recover", "--yes"]);
    fails(recover.arg("--with").arg(&good), "comes from cluster").await;
    let export = site.path("export");
    succeeds(other.command(&["export"]).arg("--out").arg(&export)).await;
    fails(first.command(&["restore"]).arg(&export), "is an export").await;
    other.start();
    other.ready().await;
    assert_keys(&[&other.http], &keys).await;
}

/// An idle group reuses its snapshot file, which may have been damaged since it was written.
#[tokio::test]
async fn a_snapshot_that_is_damaged_on_the_node_fails_one_backup() {
    let mut site = Site::new(1);
    let (node, _) = backed_up(&mut site, "first").await;
    for file in fs::read_dir(node.data.join("snapshots")).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_str().unwrap().starts_with("group-0-") {
            let mut bytes = fs::read(file.path()).unwrap();
            bytes[1_000] ^= 1;
            fs::write(file.path(), bytes).unwrap();
        }
    }
    let mut backup = kv();
    backup.args(["backup", "--from", &node.http, "--out"]);
    fails(backup.arg(site.path("second")), "damaged on the node").await;
    succeeds(&mut backup).await;
}

/// Each attempt is killed one step later than the previous attempt, and continues its work.
#[tokio::test]
async fn a_restore_that_is_killed_repeatedly_completes() {
    let mut site = Site::new(1);
    let (source, keys) = backed_up(&mut site, "first").await;
    let (file, other) = (site.path("first"), site.path("second"));
    let backup = ["backup", "--from", &source.http, "--out"];
    succeeds(kv().args(backup).arg(&other)).await;
    let mut node = site.node(4);
    let killed = async |steps: u32| {
        let mut restore = node.command(&["restore", &format!("--die-after-steps={steps}")]);
        let output = restore.arg(&file).output().await.unwrap();
        assert!(matches!(output.status.code(), Some(0 | 137)), "{output:?}");
        !output.status.success()
    };
    let mut steps = 1;
    while killed(steps).await {
        if steps == 4 {
            fails(&mut node.command(&[]), "was interrupted").await;
            fails(node.command(&["restore"]).arg(&other), "last prepared").await;
        }
        steps += 1;
    }
    assert!(steps > 10, "{steps}");
    node.start();
    node.ready().await;
    assert_keys(&[&node.http], &keys).await;
}
