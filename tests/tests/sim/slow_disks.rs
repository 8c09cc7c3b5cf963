//! A slow or hanging disk in one group does not affect other groups.

use futures_util::future::select_all;
use quicraft_transport::internal::limits::SNAPSHOT_STREAMS_MAX;
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::service::{CallContext, Service};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);
const GROUPS: u64 = 16;
/// The group with the slow log.
const SLOW: u64 = 1;
/// A flush delay longer than any test.
const HANGS: Duration = Duration::from_secs(3_600);
/// The entry count and entry size of the backlog for each hanging log. The total of 25 MiB exceeds
/// the lane's budget.
const BACKLOG: (usize, usize) = (400, 64 << 10);

/// Writes to each of `groups` in turn for `lasting`, and returns the latencies. Writes to the same
/// group are at least 50 ms apart.
async fn write_to(cluster: &SimCluster, groups: &[u64], lasting: Duration) -> Latencies {
    let leaders = groups
        .iter()
        .map(async |&group| (group, cluster.leader(group).await));
    let leaders: Vec<(u64, &SimNode)> = join_all(leaders).await;
    let start = Instant::now();
    let mut took = Latencies::default();
    while start.elapsed() < lasting {
        for (group, leader) in &leaders {
            let start = Instant::now();
            leader.group(*group).write("x").await.unwrap();
            took.push(start.elapsed());
        }
        sleep(50 * MS).await;
    }
    took
}

/// Slows down one group's log on its leader or on a follower. That group is written to
/// continuously, so its appends share the links with the other groups.
async fn slow_log(on_leader: bool) {
    let cluster = SimCluster::start(SimSpec::new(3, GROUPS, ROUND_TRIP)).await;
    let leader = cluster.leader(SLOW).await;
    let slow = cluster
        .nodes()
        .find(|node| (node.id == leader.id) == on_leader)
        .unwrap();
    slow.group(SLOW).log.set_flush_delay(500 * MS);
    let others: Vec<u64> = cluster.groups().filter(|&group| group != SLOW).collect();
    let terms = cluster.terms(&others);

    // A little more than twice the maximum election timeout.
    let lasting = Duration::from_secs(5);
    let (of_slow, took) = tokio::join!(
        write_to(&cluster, &[SLOW], lasting),
        write_to(&cluster, &others, lasting)
    );
    assert_eq!(cluster.terms(&others), terms, "an election");
    // The two nodes with fast disks form a majority.
    assert_below(of_slow.p50(), ROUND_TRIP + 10 * MS);
    assert!(took.p50() < ROUND_TRIP + 5 * MS, "p50 {:?}", took.p50());
    assert!(
        took.max() < ROUND_TRIP + 10 * MS,
        "longest {:?}",
        took.max()
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_log_does_not_disturb_other_groups() {
    slow_log(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_log_of_the_leader_does_not_disturb_other_groups() {
    slow_log(true).await;
}

/// Returns a healthy group's commit latencies, for the first 6 seconds and the next 24, while
/// `hanging` other groups with the same leader have a backlog for a hanging follower. There are
/// only two nodes, so every commit needs the follower.
async fn with_hanging_logs(hanging: usize) -> (Latencies, Latencies) {
    let cluster = SimCluster::start(SimSpec::new(2, 8, ROUND_TRIP)).await;
    let mut led = [const { Vec::new() }; 2];
    for group in cluster.groups() {
        let leads_first = cluster.leader(group).await.id == 1;
        led[usize::from(leads_first)].push(group);
    }
    let [by_second, by_first] = led;
    let (leader, follower, led) = if by_first.len() >= by_second.len() {
        (cluster.node(1), cluster.node(2), by_first)
    } else {
        (cluster.node(2), cluster.node(1), by_second)
    };
    let (hung, others) = led.split_at(hanging);
    let (entries, bytes) = BACKLOG;
    let backlog = hung.iter().flat_map(|&group| {
        follower.group(group).log.set_flush_delay(HANGS);
        (0..entries).map(move |_| leader.group(group).write(vec![7; bytes]))
    });
    let healthy = async {
        // Let the backlog use up as much budget as it can.
        sleep(ROUND_TRIP * 10).await;
        let first = write_to(&cluster, &others[..1], Duration::from_secs(6)).await;
        let later = write_to(&cluster, &others[..1], Duration::from_secs(24)).await;
        (first, later)
    };
    tokio::select! {
        took = healthy => took,
        _ = join_all(backlog) => unreachable!("no commit without a flush"),
    }
}

/// The backlog repeatedly fills one group's share of the link.
/// Protocol rule L9: the per-session share of the budget.
#[tokio::test(start_paused = true)]
async fn a_log_that_hangs_does_not_disturb_other_groups() {
    let (first, later) = with_hanging_logs(1).await;
    let longest = first.max().max(later.max());
    assert_below(longest, ROUND_TRIP + 10 * MS);
}

/// Three backlogs fill the lane until their sessions reach the 5 s stall limit. After that, each
/// has only one entry in flight.
#[tokio::test(start_paused = true)]
async fn several_logs_that_hang_disturb_other_groups_once_at_most() {
    let (first, later) = with_hanging_logs(3).await;
    assert_below(first.max(), Duration::from_secs(5));
    assert_below(later.max(), ROUND_TRIP + 10 * MS);
}

/// A service that reads a whole snapshot and then hangs while installing it.
struct HangsInstalling;

impl Service for HangsInstalling {
    fn snapshot_stream(
        &self,
        _: CallContext,
        _: Bytes,
        mut body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        async move {
            let copied = tokio::io::copy(&mut body, &mut tokio::io::sink()).await;
            copied.expect("all bytes");
            std::future::pending().await
        }
        .boxed()
    }
}

/// As many installations hang as a link allows concurrent snapshots. They stay pending, and another
/// group's snapshot still gets through.
#[tokio::test(start_paused = true)]
async fn installations_that_hang_do_not_hold_up_other_snapshots() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP).echoing()).await;
    let hung = GroupId::new(1);
    let receiver = &cluster.node(2).transport;
    let serving = receiver.register(hung, Arc::new(HangsInstalling));
    let _serving = serving.unwrap();
    let (peer, stall_limit) = (cluster.node(1).peer(2), Duration::from_secs(10));
    let send = |group| {
        let request = Request::new(group, 0, Bytes::new());
        Box::pin(peer.snapshot_stream(request, 1_000, tokio::io::repeat(0), stall_limit))
    };
    let hanging = select_all((0..SNAPSHOT_STREAMS_MAX).map(|_| send(hung)));
    let passing = async {
        // Let the hanging transfers take their slots first.
        tokio::task::yield_now().await;
        send(ECHO).await.expect("a slot becomes free in time");
        sleep(2 * stall_limit).await;
    };
    tokio::select! {
        biased;
        ended = hanging => panic!("a slow installation was aborted: {:?}", ended.0),
        () = passing => {}
    }
}
