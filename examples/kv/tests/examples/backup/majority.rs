//! Destroys a majority of the nodes under load, and recovers the cluster.

use std::fs;

use crate::process::client::{Load, assert_keys, write_keys};
use crate::process::nodes::{Node, Site, addresses, copy, fails, start_all, succeeds};

/// Runs a cluster under load, and kills node 3, then node 1, and then node 2. Returns the nodes and
/// all acknowledged keys.
///
/// Node 2 has every key, because the last commits needed it. Node 3 is so far behind that the
/// others have purged the entries that it lacks.
async fn destroyed(site: &mut Site) -> ([Node; 3], Vec<String>) {
    let mut nodes = site.cluster([1, 2, 3]);
    for node in &mut nodes {
        let flags = ["--snapshot-every=30", "--keep-entries=5"];
        node.flags.extend(flags.map(str::to_owned));
    }
    start_all(&mut nodes).await;
    nodes[0].post("/admin/drain", r#"{"node": 3}"#).await;
    let load = Load::start(&[nodes[1].http.as_str(); 8]);
    load.more(20).await;
    nodes[2].kill().await;
    load.more(200).await;
    nodes[0].kill().await;
    nodes[1].kill().await;
    (nodes, load.finish().await.0)
}

/// For each step of the recovery of `node`, starts from the node's original data, kills the
/// recovery after that step, runs it again, and checks the keys. Leaves the node's original data in
/// place. The `other_survivors` join it with empty directories.
async fn kill_at_each_step(
    site: &Site,
    node: &mut Node,
    other_survivors: &mut [Node],
    recover: &[&str],
    keys: &[String],
) -> u32 {
    let original = site.path("original");
    copy(&node.data, &original).await;
    for steps in 1.. {
        let mut killed = node.command(recover);
        let killed = killed.arg(format!("--die-after-steps={steps}")).output();
        let killed = killed.await.unwrap();
        if killed.status.success() {
            copy(&original, &node.data).await;
            return steps - 1;
        }
        assert_eq!(killed.status.code(), Some(137), "{killed:?}");
        if steps == 1 {
            fails(&mut node.command(&[]), "was interrupted").await;
        }
        let printed = succeeds(&mut node.command(recover)).await;
        assert!(printed.contains("repeats an earlier run"), "{printed}");
        node.start();
        for other in &mut *other_survivors {
            fs::remove_dir_all(&other.data).unwrap();
            other.start();
        }
        node.ready().await;
        assert_keys(&[&node.http], keys).await;
        for other in &mut *other_survivors {
            other.kill().await;
        }
        node.kill().await;
        copy(&original, &node.data).await;
    }
    unreachable!()
}

#[tokio::test]
async fn the_last_survivor_is_recovered_and_grown_back_to_three_nodes() {
    let mut site = Site::new(1);
    let ([mut first, mut survivor, _], mut keys) = destroyed(&mut site).await;
    let uid = || fs::read(survivor.data.join("runs/cluster.uid")).unwrap();
    let before = uid();
    let report = fails(&mut survivor.command(&["recover"]), "nothing was changed").await;
    assert!(report.contains("Lost nodes: 1, 3"), "{report}");
    assert!(report.contains("on node 2  writes after entry"), "{report}");
    assert_eq!(uid(), before);
    let recover = ["recover", "--yes"];
    assert!(kill_at_each_step(&site, &mut survivor, &mut [], &recover, &keys).await > 10);

    succeeds(&mut survivor.command(&recover)).await;
    survivor.start();
    survivor.ready().await;
    let mut new = site.cluster([4, 5]);
    for node in &mut new {
        node.flags.push(survivor.as_peer());
        node.start();
    }
    for node in &new {
        survivor.add(node).await;
    }

    // A lost node is refused, both with its data and without.
    first.start();
    first.shows("/status", "WRONG_CLUSTER").await;
    first.kill().await;
    fs::remove_dir_all(&first.data).unwrap();
    fails(&mut first.command(&[]), "node 1 is removed").await;

    survivor.kill().await;
    for node in &new {
        // A read waits for the election.
        node.shows(&format!("/kv/{}", keys[0]), &keys[0]).await;
    }
    keys.extend(write_keys(&addresses(&new), "new", 20).await);
    assert_keys(&addresses(&new), &keys).await;
}

#[tokio::test]
async fn a_recovery_takes_the_most_recent_log_among_the_survivors() {
    let mut site = Site::new(1);
    let ([_, mut ahead, mut behind], keys) = destroyed(&mut site).await;
    let export = site.path("export").to_str().unwrap().to_owned();
    succeeds(&mut ahead.command(&["export", "--out", &export])).await;
    let recover = ["recover", "--yes", "--with", &export];
    let others = std::slice::from_mut(&mut ahead);
    assert!(kill_at_each_step(&site, &mut behind, others, &recover, &keys).await > 13);

    // Without the export, a second attempt would silently continue from a truncated log.
    let mut killed = behind.command(&recover);
    killed.arg("--die-after-steps=3").output().await.unwrap();
    fails(&mut behind.command(&recover[..2]), "an export of node 2").await;
    succeeds(&mut behind.command(&recover)).await;
    fs::remove_dir_all(&ahead.data).unwrap();
    let mut nodes = [ahead, behind];
    start_all(&mut nodes).await;
    // The second start has the cluster ID from its first handshake on.
    nodes[0].kill().await;
    nodes[0].start();
    nodes[0].ready().await;
    assert_keys(&[&nodes[0].http], &keys).await;
}
