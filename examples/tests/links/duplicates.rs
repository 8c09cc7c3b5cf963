//! When two live processes have the same node ID, the first is undisturbed and the second is
//! refused.

use std::fs;
use std::time::Duration;

use quicraft_drills::copy::copy;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::TwinData;
use quicraft_drills::status::{Status, links_total};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, GROUPS, LONG, MIDDLE, ends};
use crate::twin::{Twin, parked};

/// How long both processes run together.
const TOGETHER: Duration = Duration::from_secs(10);

/// The number of calls per second that each node makes to the others.
const CALLS: u64 = 60;

fn failed_calls(all: &[Status]) -> u64 {
    all.iter().map(|status| status.calls.failed).sum()
}

fn answered_calls(all: &[Status]) -> u64 {
    all.iter().map(|status| status.calls.answered).sum()
}

fn elections(cluster: &Cluster) -> u64 {
    cluster.observed.elections()
}

/// Covers a data directory that was copied while its node ran, as on a cloned machine, and a node
/// that was set up twice. In the second case the start count is already used, so no probe is
/// needed.
#[tokio::test]
async fn a_second_process_never_displaces_the_first() {
    for data in [TwinData::Copied, TwinData::None] {
        let layout = Layout::new(3, GROUPS).unwrap().calling(CALLS);
        let mut cluster = Cluster::start(layout).await;
        cluster.works().await;
        let before = cluster.whole().await;
        let elected = elections(&cluster);
        let mut twin = Twin::of(&cluster, MIDDLE, data);
        let started = Instant::now();
        twin.start();
        let told = twin.until("a refusal of the second process", |status| {
            let of = |link: &str| link.contains("DUPLICATE_NODE");
            let not_told = status
                .links
                .iter()
                .find(|link| !link.last_problem.as_deref().is_some_and(of));
            not_told.map(|link| format!("the reason for no link: {link:?}"))
        });
        told.await;
        let since = Instant::now();
        while since.elapsed() < TOGETHER {
            let now = cluster.whole().await;
            assert_eq!(ends(&now), ends(&before), "a link was replaced");
            let second = twin.until("the second process", |_| None).await;
            let up = second.links.iter().find(|link| link.connected);
            assert!(up.is_none(), "{up:?}");
            sleep(Duration::from_millis(50)).await;
        }

        let after = cluster.whole().await;
        assert_eq!(links_total(&after), links_total(&before));
        assert_eq!(failed_calls(&after), failed_calls(&before), "{after:?}");
        let calls = answered_calls(&after) - answered_calls(&before);
        let wanted = 3 * CALLS * TOGETHER.as_secs();
        assert!(calls >= wanted / 2, "{calls} of {wanted} calls");
        assert_eq!(elections(&cluster), elected);
        // A start count that is already used identifies a duplicate without a probe.
        let seconds = started.elapsed().as_secs();
        let probes = if data == TwinData::None {
            0..=0
        } else {
            1..=seconds + 1
        };
        let asked: Vec<u64> = after[MIDDLE].links.iter().map(|link| link.probes).collect();
        eprintln!(
            "{data:?}: {calls} calls, none failed; probes of each link in {seconds} s: {asked:?}"
        );
        assert!(
            asked.iter().all(|asked| probes.contains(asked)),
            "{asked:?}"
        );
        for (node, log) in (0..3).map(|node| (node, cluster.nodes.log(node))) {
            // The peers log the duplicate, but the original process is not notified.
            assert_eq!(log.contains("duplicate_node"), node != MIDDLE, "{node}");
        }
        twin.nodes.kill(0).await.unwrap();
        cluster.works().await;
        cluster.stop().await;
    }
}

/// On the same machine, the directory lock catches the duplicate without any network traffic.
#[tokio::test]
async fn a_second_process_cannot_open_the_data_directory() {
    let mut cluster = Cluster::start(Layout::new(3, GROUPS).unwrap()).await;
    let before = cluster.whole().await;
    let mut twin = Twin::of(&cluster, MIDDLE, TwinData::Same);
    twin.start();
    let log = twin.refuses().await;
    assert!(log.contains("is in use by another process"), "{log}");
    let after = cluster.whole().await;
    assert_eq!(ends(&after), ends(&before));
    cluster.stop().await;
}

/// The start count is restored from a backup, so the peers have already seen it used. The groups'
/// data stays current, because a voter that forgets what it acknowledged is a separate problem that
/// no transport can fix.
#[tokio::test]
async fn a_restored_node_waits_for_its_operator() {
    let mut cluster = Cluster::start(Layout::new(3, GROUPS).unwrap()).await;
    let runs = cluster.nodes.data(MIDDLE).unwrap().join("runs");
    let backup = tempfile::tempdir().unwrap();
    let backup = copy(&runs, &backup.path().join("runs")).unwrap();
    for _ in 0..2 {
        restart(&mut cluster).await;
        cluster.whole().await;
    }
    stop(&mut cluster).await;
    fs::remove_dir_all(&runs).unwrap();
    copy(&backup, &runs).unwrap();
    cluster.nodes.start(MIDDLE).unwrap();

    // Both peers refuse it with a fatal error, and it does not recover by itself.
    parked(&mut cluster, MIDDLE, &["STALE_INCARNATION"]).await;
    sleep(Duration::from_secs(3)).await;
    let still = parked(&mut cluster, MIDDLE, &["STALE_INCARNATION"]).await;
    assert!(still.links.iter().all(|link| link.links_total == 0));

    // The operator confirms that no other process of this node is running.
    let http = reqwest::Client::new();
    for other in [0, 2] {
        let url = format!("{}/peers/2/forget", cluster.nodes.url(other).unwrap());
        let answer = http.post(url).send().await.unwrap();
        assert!(answer.status().is_success(), "{answer:?}");
    }
    let since = Instant::now();
    cluster.whole().await;
    eprintln!("back {:?} after the peers forgot it", since.elapsed());
    cluster.works().await;
    cluster.stop().await;
}

async fn stop(cluster: &mut Cluster) {
    cluster.nodes.terminate(MIDDLE).await.unwrap();
    let status = cluster.nodes.ended(MIDDLE, LONG).await.unwrap();
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
}

async fn restart(cluster: &mut Cluster) {
    stop(cluster).await;
    cluster.nodes.start(MIDDLE).unwrap();
}
