//! Checks that a shard that is both stuck and overloaded keeps no other shard from serving.

use std::time::Duration;

use futures_util::future::join_all;
use quicraft_manager::storage::internal::SimulatedWork;
use tokio::time::{Instant, sleep};

use super::injector::Injector;
use super::liveness::observing;
use super::observe::Observer;
use crate::clients::Clients;

/// For how many milliseconds the shard is stuck. This is longer than the timeout of a request.
const STUCK_MILLIS: u16 = 6_000;
/// The pause between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(700);

/// Breaks the first shard of a healthy cluster on every node, and uses all other shards meanwhile.
pub(super) async fn check(injector: &mut Injector, clients: &Clients, observer: &mut Observer) {
    let nodes = Vec::from_iter(injector.cluster.nodes().map(|node| node.id));
    let groups = injector.cluster.plan().groups.clone();
    for &node in &nodes {
        injector.slow_down(0, node, SimulatedWork::Apply, [STUCK_MILLIS; 2]);
        injector.flood(0, node);
    }
    let end = Instant::now() + Duration::from_millis(STUCK_MILLIS.into());
    while Instant::now() < end {
        let requests = groups[1..].iter().flat_map(|group| {
            nodes.iter().map(move |&node| async move {
                let has_served = clients.write_and_read(group, node, Duration::ZERO).await;
                (!has_served).then(|| format!("{group} fails at node {node}"))
            })
        });
        let problems = observing(injector, observer, join_all(requests)).await;
        for problem in problems.into_iter().flatten() {
            observer.violate(format_args!("{problem} while only {} is stuck", groups[0]));
        }
        observing(injector, observer, sleep(ROUND_INTERVAL)).await;
    }
    injector.repairs.count("isolated");
}
