//! Other traffic still gets through a slow path that one end saturates with appends.

use std::cell::Cell;

use futures_util::join;
use tokio::sync::oneshot;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The size of the largest log entry. One entry takes over three seconds to send, and the windows
/// allow two in flight.
const ENTRY_BYTES: usize = 4 << 20;
const BYTES_PER_SECOND: u64 = megabits(10);

/// Starts two nodes on a path of 10 Mbit/s in each direction, with sinks that are faster than the
/// path.
async fn start() -> SimCluster {
    let conditions = Conditions {
        bandwidth: Some(BYTES_PER_SECOND),
        queue_bytes: Some(BYTES_PER_SECOND / 5),
        ..Conditions::delayed(ROUND_TRIP / 2)
    };
    let spec = SimSpec::new(2, 0, ROUND_TRIP).on(conditions);
    SimCluster::start(spec.echoing_at(100 * BYTES_PER_SECOND)).await
}

/// Saturates the path from `from` to `to` with appends, and runs `doing` while they continue.
async fn during_appends<T>(from: &SimNode, to: u64, doing: impl Future<Output = T>) -> T {
    let (mut sender, mut receiver) = from.peer(to).append_stream(ECHO, STORE, LIMIT);
    let (fills, filled) = oneshot::channel();
    let appends = async {
        let entry = Bytes::from(vec![7; ENTRY_BYTES]);
        loop {
            sender.send(entry.clone()).await.unwrap();
        }
    };
    let answers = async {
        let first = receiver.next().await.unwrap();
        first.unwrap();
        fills.send(()).expect("the receiver is alive");
        while let Some(answer) = receiver.next().await {
            answer.unwrap();
        }
    };
    let done = async {
        filled.await.unwrap();
        doing.await
    };
    tokio::select! {
        done = done => done,
        () = appends => unreachable!("this future never completes"),
        () = answers => panic!("the appends have ended"),
    }
}

/// Protocol rule L1: calls share bandwidth with appends, both on the shared stream (small calls)
/// and on a dedicated one (large calls).
#[tokio::test(start_paused = true)]
async fn calls_progress_during_appends() {
    let cluster = start().await;
    let one = cluster.node(1);
    let calls = async {
        for (size, limit) in [(100, 250 * MS), (1 << 20, 4_000 * MS)] {
            let (start, body) = (Instant::now(), vec![7; size]);
            let answer = one.call(2, CallLane::Call, ECHO, 0, body, LIMIT).await;
            assert_eq!(answer.unwrap().len(), size);
            let took = start.elapsed();
            assert!(took < limit, "{size} bytes: {took:?}");
        }
    };
    during_appends(one, 2, calls).await;
}

/// Saturates the path from `from` to `to` with 128 append streams, and counts the bytes that `to` has
/// acknowledged.
async fn append_in_many_groups(from: &SimNode, to: u64, appended: &Cell<u64>) -> Vec<()> {
    let entry = &Bytes::from(vec![7; 8 << 10]);
    join_all((0..128).map(|_| async move {
        let (mut sender, mut receiver) = from.peer(to).append_stream(ECHO, STORE, LIMIT);
        loop {
            sender.send(entry.clone()).await.unwrap();
            receiver.next().await.unwrap().unwrap();
            appended.set(appended.get() + entry.len() as u64);
        }
    }))
    .await
}

/// Protocol rule L1: neither small calls nor the appends of many groups crowd out the other. The
/// appends compete with the requests of node 1, and with the responses to those of node 2.
#[tokio::test(start_paused = true)]
async fn small_calls_and_many_append_streams_share_the_path() {
    const SECONDS: u64 = 8;
    for (caller, callee) in [(1, 2), (2, 1)] {
        let (cluster, appended, called) = (start().await, Cell::new(0), &Cell::new(0));
        let caller = cluster.node(caller);
        let calls = join_all((0..256).map(|_| async move {
            loop {
                let call = caller.call(callee, CallLane::Call, ECHO, 0, vec![7; 4 << 10], LIMIT);
                let bytes = call.await.unwrap().len();
                called.set(called.get() + bytes as u64);
            }
        }));
        let appends = append_in_many_groups(cluster.node(1), 2, &appended);
        let both = async { join!(calls, appends) };
        let ended: Result<(Vec<()>, _), _> = timeout(Duration::from_secs(SECONDS), both).await;
        ended.expect_err("the load never ends");
        let percent = [called, &appended].map(|it| 100 * it.get() / (SECONDS * BYTES_PER_SECOND));
        assert!(percent.iter().all(|&it| it >= 15), "{percent:?}");
    }
}

/// Protocol rule L1: a snapshot shares bandwidth with continuous appends. Otherwise the follower
/// would never catch up.
#[tokio::test(start_paused = true)]
async fn snapshot_progresses_during_appends() {
    let cluster = start().await;
    let one = cluster.node(1);
    let bytes = 2 << 20;
    let sent = during_appends(one, 2, timed(send_zeros(one.peer(2), ECHO, bytes, LIMIT)));
    let (answer, took) = sent.await;
    assert_eq!(answer.unwrap(), bytes.to_be_bytes()[..]);
    let alone = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND as f64);
    assert!((alone..alone * 3).contains(&took), "{took:?}");
}

/// Protocol rule L1: a snapshot's progress reports are not delayed when its receiver saturates the
/// return path.
#[tokio::test(start_paused = true)]
async fn snapshot_progress_reports_are_not_blocked_by_appends() {
    let cluster = start().await;
    let (one, two) = (cluster.node(1), cluster.node(2));
    // Twice the amount that may be in flight without a progress report.
    let bytes = 8 << 20;
    let sent = during_appends(two, 1, timed(send_zeros(one.peer(2), ECHO, bytes, LIMIT)));
    let (answer, took) = sent.await;
    assert_eq!(answer.unwrap(), bytes.to_be_bytes()[..]);
    let alone = Duration::from_secs(bytes / BYTES_PER_SECOND);
    assert_below(took, alone * 2);
}

/// Protocol rules L1, L5: a snapshot's head is not queued behind appends. If a later stream arrives
/// first, the receiver waits at most 2 s for the head.
#[tokio::test(start_paused = true)]
async fn snapshot_head_is_not_blocked_by_appends() {
    let cluster = start().await;
    let one = cluster.node(1);
    let later = async {
        let (mut sender, mut receiver) = one.peer(2).append_stream(ECHO, STORE, LIMIT);
        sender.send(Bytes::from_static(b"x")).await.unwrap();
        receiver.next().await.unwrap().unwrap();
    };
    let both = async {
        let start = Instant::now();
        // An empty snapshot gets its response as soon as its head arrives.
        let (answer, ()) = join!(send_zeros(one.peer(2), ECHO, 0, LIMIT), later);
        (answer, start.elapsed())
    };
    let (answer, took) = during_appends(one, 2, both).await;
    assert_eq!(answer.unwrap(), 0_u64.to_be_bytes()[..]);
    assert_below(took, 500 * MS);
}
