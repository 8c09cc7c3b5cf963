//! A node whose data directory was restored is refused until its peers are told to forget it.

use std::fs;
use std::time::Duration;

use quicraft_drills::copy::copy;
use quicraft_drills::layout::Layout;
use quicraft_drills::status::{Link, Status};
use tokio::time::sleep;

use super::cluster::{Cluster, GROUPS};
use crate::support::{LONG, wait_for};

/// The index of node 2. One of its peers dials first, and the other does not.
const RESTORED: usize = 1;

/// The start count is restored from a backup, so the peers have already seen it used. The groups'
/// data stays current, because a voter that forgets what it acknowledged is a separate problem that
/// no transport can fix.
#[tokio::test]
async fn a_restored_node_waits_for_its_operator() {
    let mut cluster = Cluster::start(Layout::new(3, GROUPS).unwrap()).await;
    let runs = cluster.nodes.data(RESTORED).unwrap().join("runs");
    let backup = tempfile::tempdir().unwrap();
    let backup = copy(&runs, &backup.path().join("runs")).unwrap();
    for _ in 0..2 {
        restart(&mut cluster).await;
        cluster.linked().await;
    }
    stop(&mut cluster).await;
    fs::remove_dir_all(&runs).unwrap();
    copy(&backup, &runs).unwrap();
    cluster.nodes.start(RESTORED).unwrap();

    // Both peers refuse it with a fatal error, and it does not recover by itself.
    refused(&cluster).await;
    sleep(Duration::from_secs(3)).await;
    let still = refused(&cluster).await;
    assert!(still.links.iter().all(|link| link.links_total == 0));

    // The operator confirms that no other process of this node is running.
    let http = reqwest::Client::new();
    for other in [0, 2] {
        let url = format!("{}/peers/2/forget", cluster.nodes.url(other).unwrap());
        let answer = http.post(url).send().await.unwrap();
        assert!(answer.status().is_success(), "{answer:?}");
    }
    cluster.linked().await;
    cluster.works().await;
    cluster.stop().await;
}

async fn stop(cluster: &mut Cluster) {
    cluster.nodes.terminate(RESTORED).await.unwrap();
    let status = cluster.nodes.ended(RESTORED, LONG).await.unwrap();
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
}

async fn restart(cluster: &mut Cluster) {
    stop(cluster).await;
    cluster.nodes.start(RESTORED).unwrap();
}

/// Waits until the restored node backs off from both peers, and returns its status.
async fn refused(cluster: &Cluster) -> Status {
    let is_refused = |link: &Link| {
        let mut reasons = link.last_problem.iter().chain(&link.last_code);
        link.state == "parked" && reasons.any(|reason| reason.contains("STALE_INCARNATION"))
    };
    wait_for("a fatal refusal", async || {
        let status = cluster.clients.status(RESTORED).await?;
        match status.links.iter().filter(|link| is_refused(link)).count() {
            2 => Ok(status),
            _ => Err(format!("{:?}", status.links)),
        }
    })
    .await
}
