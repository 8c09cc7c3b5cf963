//! Clients that offer more than the network carries are refused early, and do not stop the cluster.

use quicraft_tests::switch::megabits;
use tokio::time::timeout_at;

use super::*;

const GROUPS: u32 = 4;
/// The size of a large command. A path carries about 15 of them per second.
const LARGE_BYTES: usize = 32 << 10;

async fn cluster(change: impl FnOnce(&mut Conditions)) -> ManagedCluster {
    let mut spec = ManagedSpec::new(1..=3, GROUPS).with_manager(|it| it.timing = Timing::Adaptive);
    change(&mut spec.conditions);
    ManagedCluster::formed(spec).await
}

/// Proposes a command of `bytes` bytes. The number of the client selects the node and the group.
async fn write(cluster: &ManagedCluster, client: u32, bytes: usize) -> Written {
    let replica = cluster.replica_of(u64::from(client % 3) + 1, client % GROUPS);
    let options = RequestOptions::until(after(5 * SECOND));
    replica.submit("x".repeat(bytes), options).await
}

/// Runs clients that write large commands, and pause after an error. Returns the results of the
/// last 8 of 16 seconds.
async fn load(cluster: &ManagedCluster, clients: u32) -> Vec<Written> {
    let (counted_from, end) = (after(8 * SECOND), after(16 * SECOND));
    let run = async |client| {
        let mut results = Vec::new();
        while let Ok(result) = timeout_at(end, write(cluster, client, LARGE_BYTES)).await {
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
    let cluster = cluster(|path| path.bandwidth = Some(megabits(4))).await;
    let peak = load(&cluster, 18).await.iter().flatten().count();
    let overloaded = load(&cluster, 600).await;
    let kept = overloaded.iter().flatten().count();
    assert!(peak > 50 && kept * 10 > peak * 8, "{kept} of {peak}");
    let errors = overloaded.into_iter().filter_map(Result::err);
    let (refused, other): (Vec<_>, Vec<_>) =
        errors.partition(|error| matches!(error, RequestError::Overloaded { .. }));
    assert!(refused.len() > 4 * peak, "only {} refusals", refused.len());
    // The windows probe for bandwidth, so a few admitted proposals can still be late.
    assert!(other.len() * 20 < refused.len(), "{other:?}");
    for written in join_all((0..12).map(|client| write(&cluster, client, 1))).await {
        written.expect("the backlog is short");
    }
}

/// A forwarded write takes 0.8 s on this path, although nothing is queueing.
#[tokio::test(start_paused = true)]
async fn long_path_is_not_mistaken_for_an_overload() {
    let cluster = cluster(|path| *path = Conditions::delayed(200 * MS)).await;
    load(&cluster, 48).await;
    let results = load(&cluster, 48).await;
    assert!(results.len() > 300, "only {} writes", results.len());
    for result in results {
        result.expect("the window has grown");
    }
}
