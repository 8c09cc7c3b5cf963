//! Clients that offer more than the network carries are refused early, and do not stop the cluster.

use std::time::Duration;

use futures_util::future::join_all;
use quicraft_manager::{RequestError, RequestOptions, Timing};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::raft::Command;
use quicraft_tests::switch::{Conditions, megabits};
use tokio::time::{Instant, sleep, timeout_at};

const SECOND: Duration = Duration::from_secs(1);
const GROUPS: u32 = 4;

/// The size of a large command. A path carries about 15 of them per second.
const LARGE_BYTES: usize = 32 << 10;

/// Proposes a command of `bytes` bytes. The number of the client selects the node and the group.
async fn write(cluster: &ManagedCluster, client: u32, bytes: usize) -> Result<(), RequestError> {
    let opened = &cluster.node(u64::from(client % 3) + 1).opened;
    let group = opened.get(&orders(client % GROUPS)).expect("open").group;
    let options = RequestOptions::until(Instant::now() + 5 * SECOND);
    let written = group.propose(Command::new("x".repeat(bytes)), options);
    written.await.map(drop)
}

/// Runs clients that write large commands, and pause after an error. Returns the results of the
/// last 8 of 16 seconds.
async fn load(cluster: &ManagedCluster, clients: u32) -> Vec<Result<(), RequestError>> {
    let counted_from = Instant::now() + 8 * SECOND;
    let run = async |client| {
        let mut results = Vec::new();
        let write = || write(cluster, client, LARGE_BYTES);
        while let Ok(result) = timeout_at(counted_from + 8 * SECOND, write()).await {
            let pause = SECOND * u32::from(result.is_err());
            results.extend((Instant::now() >= counted_from).then_some(result));
            sleep(pause).await;
        }
        results
    };
    let results = join_all((0..clients).map(run)).await;
    results.into_iter().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn overloaded_cluster_keeps_its_throughput_and_recovers_quickly() {
    let mut spec = ManagedSpec::new(1..=3, GROUPS);
    spec.manager.timing = Timing::Adaptive;
    spec.conditions.bandwidth = Some(megabits(4));
    let cluster = ManagedCluster::formed(spec).await;
    let applied = |results: &[Result<(), _>]| results.iter().flatten().count();

    let peak = applied(&load(&cluster, 18).await);
    let overloaded = load(&cluster, 600).await;
    let kept = applied(&overloaded);
    assert!(peak > 50 && kept * 10 > peak * 8, "{kept} of {peak}");
    let errors = overloaded.into_iter().filter_map(Result::err);
    let (refused, other): (Vec<_>, Vec<_>) =
        errors.partition(|error| matches!(error, RequestError::Overloaded { .. }));
    assert!(refused.len() > 4 * peak, "only {} refusals", refused.len());
    // The windows probe for bandwidth, so a few admitted proposals can still be late.
    assert!(other.len() * 20 < refused.len(), "{other:?}");

    let small = (0..12).map(|client| write(&cluster, client, 1));
    for written in join_all(small).await {
        written.expect("the backlog is short");
    }
}

/// A forwarded write takes 0.8 s on this path, although nothing is queueing.
#[tokio::test(start_paused = true)]
async fn long_path_is_not_mistaken_for_an_overload() {
    let mut spec = ManagedSpec::new(1..=3, GROUPS);
    spec.manager.timing = Timing::Adaptive;
    spec.conditions = Conditions::delayed(SECOND / 5);
    let cluster = ManagedCluster::formed(spec).await;
    load(&cluster, 48).await;
    let results = load(&cluster, 48).await;
    assert!(results.len() > 300, "only {} writes", results.len());
    for result in results {
        result.expect("the window has grown");
    }
}
