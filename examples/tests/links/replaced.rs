//! A process is paused, replaced by another and then resumed, like a suspended machine whose copy
//! was started elsewhere.

use std::time::Duration;

use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::TwinData;
use quicraft_drills::status::Status;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{Cluster, GROUPS, MIDDLE};
use crate::twin::{Twin, parked};

/// How long the first process is paused.
const ASLEEP: Duration = Duration::from_secs(10);

/// The time allowed for the second process to get its links: a probe timeout of at most 3 s, two
/// round trips, and a margin for a busy machine.
const TAKEN_OVER: Duration = Duration::from_secs(3 + 2);

/// Returns the other nodes' view of each link: the peer's boot ID, the link ID and the total number
/// of links.
fn seen(others: &[Status]) -> Vec<(u64, Option<String>, Option<String>, u64)> {
    let links = others.iter().flat_map(|other| {
        let links = other.links.iter();
        links.map(move |link| {
            (
                other.node,
                link.boot.clone(),
                link.link_id.clone(),
                link.links_total,
            )
        })
    });
    links.collect()
}

fn terms(others: &[Status]) -> Vec<u64> {
    let groups = others.iter().flat_map(|other| &other.groups);
    groups.map(|group| group.term).collect()
}

#[tokio::test]
async fn a_process_that_resumes_after_being_replaced_is_refused() {
    let mut cluster = Cluster::start(Layout::new(3, GROUPS).unwrap()).await;
    cluster.works().await;
    cluster.whole().await;
    cluster.nodes.pause(MIDDLE).await.unwrap();
    let asleep = Instant::now();
    // The paused process still holds the lock on its data directory.
    let mut same = Twin::of(&cluster, MIDDLE, TwinData::Same);
    same.start();
    same.refuses().await;

    let mut twin = Twin::of(&cluster, MIDDLE, TwinData::Copied);
    twin.start();
    let second = twin.until("the links of the second process", |status| {
        let down = status.links.iter().find(|link| !link.connected);
        down.map(|link| format!("{link:?}"))
    });
    let second = second.await;
    let took = second
        .links
        .iter()
        .filter_map(|link| link.established_in_ms);
    let took = Duration::from_millis(took.max().unwrap());
    eprintln!("the second process has its links {took:?} after its start");
    assert!(took < TAKEN_OVER, "{took:?}");

    sleep_until(asleep + ASLEEP).await;
    let led = twin.until("a leader of every group", |status| {
        let none = status.groups.iter().find(|group| group.leader.is_none());
        none.map(|group| format!("{group:?}"))
    });
    led.await;
    let others = others(&cluster).await;
    let woken = cluster.nodes.go_on(MIDDLE).await.unwrap();
    let codes = ["REPLACED", "STALE_INCARNATION"];
    let first = parked(&mut cluster, MIDDLE, &codes).await;
    eprintln!(
        "the first process backed off {:?} after it resumed:",
        woken.elapsed()
    );
    for link in &first.links {
        eprintln!(
            "  by {}: {:?}, {:?}",
            link.peer, link.last_code, link.last_problem
        );
    }
    let dialled = first.handshakes.dialled;
    sleep(Duration::from_secs(5)).await;
    let later = parked(&mut cluster, MIDDLE, &codes).await;
    assert_eq!(later.handshakes.dialled, dialled, "it kept dialling");

    let still = self::others(&cluster).await;
    assert_eq!(seen(&still), seen(&others));
    assert_eq!(terms(&still), terms(&others), "an election took place");
    cluster.nodes.kill(MIDDLE).await.unwrap();
    twin.nodes.kill(0).await.unwrap();
}

async fn others(cluster: &Cluster) -> Vec<Status> {
    let (one, three) = (cluster.clients.status(0), cluster.clients.status(2));
    vec![one.await.unwrap(), three.await.unwrap()]
}
