//! Each pair of nodes has exactly one link, despite packet loss.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quicraft_tests::sim::{ECHO, MS, SimCluster, SimNode, SimSpec, Sink};
use quicraft_tests::switch::Conditions;
use quicraft_transport::link::CallLane;
use tokio::time::sleep;

/// Maps the body of each call to whether the call got a response.
type Outcome = BTreeMap<Bytes, bool>;

/// Starts a call every 20 ms, alternating between the two lanes, without waiting for earlier calls.
async fn calls(from: &SimNode, to: u64) -> Outcome {
    let calls = (0..60_u32).map(|number| async move {
        sleep(number * 20 * MS).await;
        let body = Bytes::from(format!("{} to {to}: {number}", from.id));
        let lane = if number % 2 == 0 {
            CallLane::Control
        } else {
            CallLane::Call
        };
        let answer = from
            .call(to, lane, ECHO, 0, body.clone(), Duration::from_secs(2))
            .await;
        if let Ok(answer) = &answer {
            assert_eq!(*answer, body, "the response belongs to another call");
        }
        (body, answer.is_ok())
    });
    join_all(calls).await.into_iter().collect()
}

/// Waits until both ends agree on the connection. If packet loss delayed a dial, the dialer adopts
/// the connection half a round trip before the acceptor does.
async fn same_link(one: &SimNode, two: &SimNode) {
    tokio::select! {
        () = one.link_until(two.id, |link| link.link_id == two.link(one.id).link_id) => {}
        () = two.link_until(one.id, |link| link.link_id == one.link(two.id).link_id) => {}
    }
}

/// Both ends start calling immediately, so their dials may cross.
/// Protocol rule A11: there is one link, whichever end calls first.
#[tokio::test(start_paused = true)]
async fn one_link_per_pair() {
    let mut answered = 0;
    for seed in 1..=20 {
        let conditions = Conditions {
            loss: 0.05,
            jitter: 10 * MS,
            ..Conditions::delayed(20 * MS)
        };
        let spec = SimSpec::new(3, 0, Duration::ZERO)
            .on(conditions)
            .seeded(seed);
        let cluster = SimCluster::start_unlinked(spec).await;
        let sinks: BTreeMap<u64, Sink> = cluster
            .nodes()
            .map(|node| (node.id, Sink::new(1)))
            .collect();
        let serving: Vec<_> = cluster
            .nodes()
            .map(|node| {
                node.transport
                    .register(ECHO, std::sync::Arc::new(sinks[&node.id].clone()))
                    .expect("registered")
            })
            .collect();
        let pairs = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
        let outcomes = join_all(pairs.map(|(from, to)| calls(cluster.node(from), to))).await;
        for ((from, to), outcome) in pairs.into_iter().zip(outcomes) {
            for (body, ok) in outcome {
                let given = sinks[&to].given(&body);
                assert!(given <= 1, "seed {seed}: {body:?} ran {given} times");
                assert!(
                    !ok || given == 1,
                    "seed {seed}: {body:?} got a response but never ran"
                );
                answered += u32::from(ok);
            }
            let (there, back) = (cluster.node(from), cluster.node(to));
            same_link(there, back).await;
            let (link, back) = (there.link(to), back.link(from));
            assert_eq!(link.links_max, 1, "seed {seed}: {link:?}");
            assert_ne!(link.dialled, back.dialled, "seed {seed}");
        }
        drop(serving);
    }
    // On the end that waits to be dialled, calls made before the first link fail immediately. The
    // rest succeed despite the loss.
    assert!(answered > 20 * 6 * 50, "{answered} of {}", 20 * 6 * 60);
}
