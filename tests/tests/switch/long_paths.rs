//! Tests lasting jitter, changes of round trip and the competing flow.

use std::time::Duration;

use quicraft_tests::switch::{Conditions, address, host, megabits};
use tokio::time::{Instant, sleep};

use crate::datagrams::{pair, receive, send};

const MS: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn lasting_jitter_changes_once_per_period() {
    let conditions = Conditions {
        jitter: 40 * MS,
        jitter_period: 1_000 * MS,
        ..Conditions::delayed(10 * MS)
    };
    let (_switch, one, two) = pair(5, conditions);
    let mut delays = Vec::new();
    for _period in 0..5 {
        let mut in_period = Vec::new();
        for _ in 0..5 {
            let start = Instant::now();
            send(&one, address(2), b"a");
            receive(&two).await;
            in_period.push(start.elapsed());
        }
        in_period.dedup();
        assert_eq!(in_period.len(), 1, "{in_period:?}");
        delays.extend(in_period);
        sleep(1_000 * MS).await;
    }
    delays.dedup();
    assert!(delays.len() > 2, "{delays:?}");
}

#[tokio::test(start_paused = true)]
async fn round_trip_changes_on_all_paths_and_keeps_the_order() {
    let (switch, one, two) = pair(1, Conditions::delayed(100 * MS));
    switch.set_path(host(2), host(1), Conditions::delayed(30 * MS));
    let start = Instant::now();
    send(&one, address(2), b"early");
    switch.set_round_trip(20 * MS);
    send(&one, address(2), b"late");
    send(&two, address(1), b"back");
    receive(&one).await;
    assert_eq!(start.elapsed(), 10 * MS);
    assert_eq!(receive(&two).await.0, b"early");
    assert_eq!(receive(&two).await.0, b"late");
    assert_eq!(switch.conditions(host(1), host(2)).delay, 10 * MS);
}

#[tokio::test(start_paused = true)]
async fn competing_flow_fills_the_path_and_its_queue() {
    let bandwidth = megabits(20);
    let conditions = Conditions {
        bandwidth: Some(bandwidth),
        queue_bytes: Some(bandwidth / 10),
        competing_flow: true,
        ..Conditions::delayed(35 * MS)
    };
    let (switch, one, _two) = pair(1, conditions);
    send(&one, address(2), b"a");
    sleep(20_000 * MS).await;
    send(&one, address(2), b"a");
    let counters = switch.counters(host(1), host(2));
    let share = counters.competing_bytes as f64 / (20 * bandwidth) as f64;
    assert!((0.95..1.01).contains(&share), "{share}");
    assert!(
        counters.longest_queue_bytes > bandwidth / 11,
        "{counters:?}"
    );
}
