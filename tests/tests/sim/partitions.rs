//! The cost of a network partition while it lasts, and recovery after it heals.

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const GROUPS: u64 = 4;

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_and_comes_back() {
    let cluster = SimCluster::start(SimSpec::new(3, GROUPS, ROUND_TRIP)).await;
    let old = cluster.leader(1).await;
    old.group(1).write("before").await.unwrap();
    cluster.isolate(old.id);

    // The majority elects a new leader in every group and continues.
    let known = || cluster.node(old.id % 3 + 1).current_leader(1);
    until!(known().is_some_and(|id| id != old.id));
    let new = cluster.node(known().unwrap());
    new.group(1).lease(LIMIT).await;
    new.group(1).write("during").await.unwrap();

    cluster.heal();
    for group in cluster.groups() {
        cluster.commit(group, "after").await;
    }
    for node in cluster.nodes() {
        for group in cluster.groups() {
            let writes = if group == 1 { 3 } else { 1 };
            let machine = &node.group(group).machine;
            within(machine.wait_for(writes)).await;
            assert_eq!(
                machine.applied(),
                cluster.node(1).group(group).machine.applied()
            );
        }
    }
}

/// Many groups each call a dead peer ten times a second. Calls must fail immediately, and the
/// number of dials must not grow with the number of calls.
#[tokio::test(start_paused = true)]
async fn calls_to_a_dead_peer_fail_fast_without_extra_dials() {
    let cluster = SimCluster::start(SimSpec::new(3, GROUPS, ROUND_TRIP)).await;
    for (down, asking) in [(3, 1), (1, 3)] {
        cluster.isolate(down);
        let asking = cluster.node(asking);
        asking
            .link_until(down, |link| matches!(link.state, LinkState::Down(_)))
            .await;
        let mut events = asking.transport.events();
        let lasting = Duration::from_secs(10);
        let start = Instant::now();
        while start.elapsed() < lasting {
            for lane in [CallLane::Control, CallLane::Call] {
                let asked = Instant::now();
                let answer = asking.call(down, lane, ECHO, 0, "x", LIMIT).await;
                assert_matches!(answer, Err(CallError::Unreachable { .. }));
                assert_eq!(asked.elapsed(), Duration::ZERO, "{lane:?} waited");
            }
            sleep(100 * MS).await;
        }
        let mut dials = 0;
        while let Ok(event) = events.try_recv() {
            let failed = matches!(event, Event::DialFailed { peer, .. } if peer.get() == down);
            dials += u32::from(failed);
        }
        // The backoff grows to half a second, and each dial waits a second for a response.
        assert!(dials <= 10, "{dials} dials in {lasting:?}");
        // Protocol rule A11: a node dials whether its ID is the smaller or the larger one.
        assert!(dials > 0, "node {} does not dial", asking.id);
        cluster.heal();
        asking.link_up(down).await;
        cluster.linked().await;
    }
}
