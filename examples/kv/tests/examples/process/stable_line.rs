//! Tests of the store on openraft 0.9, with processes that are killed.

use std::time::Duration;

use quicraft_drills::OpenRaft;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::Nodes;
use quicraft_drills::wait::{Look, until};
use reqwest::{Client, StatusCode};

use crate::support::LONG;

/// A leader is killed right after acknowledging a write, and restarts before another node is
/// elected. The next leader must return that write.
#[tokio::test]
async fn a_quickly_restarted_leader_reads_its_acknowledged_writes() {
    let layout = Layout::new(3, 1).unwrap().running(OpenRaft::V09);
    let mut nodes = Nodes::laid_out(layout.run_by(env!("CARGO_BIN_EXE_kv-cluster"))).unwrap();
    nodes.start_all().unwrap();
    let client = Client::builder().no_proxy().build().unwrap();
    let keys: Vec<_> = nodes
        .urls()
        .iter()
        .map(|url| format!("{url}/kv/key"))
        .collect();
    for round in 0..15 {
        let value = round.to_string();
        let leader = until("an acknowledged write", LONG, async || {
            for (place, key) in keys.iter().enumerate() {
                let put = client.put(key).body(value.clone()).send().await;
                if put.is_ok_and(|answer| answer.status() == StatusCode::OK) {
                    return Ok(Look::There(place));
                }
            }
            Ok(Look::Missing("a leader".to_owned()))
        });
        let leader = leader.await.unwrap();
        nodes.kill(leader).await.unwrap();
        nodes.start(leader).unwrap();
        let read = async {
            loop {
                // Try the restarted node first, then the others in case they have elected a leader.
                for place in [leader, (leader + 1) % 3, (leader + 2) % 3] {
                    let Ok(answer) = client.get(&keys[place]).send().await else {
                        continue;
                    };
                    if matches!(answer.status(), StatusCode::OK | StatusCode::NOT_FOUND) {
                        return (place, answer.status(), answer.text().await.unwrap());
                    }
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let (place, status, seen) = tokio::time::timeout(LONG, read).await.unwrap();
        assert_eq!(
            seen, value,
            "round {round}: {leader} was killed, and {place} responded with {status}"
        );
    }
    assert_eq!(nodes.stop().await, Vec::<String>::new());
}
