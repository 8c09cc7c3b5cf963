//! A node misses a membership change, and has to find the current members.

use std::time::Duration;

use quicraft_manager::ChangeOptions;
use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::sim::{LIMIT, node_id};
use quicraft_transport::close::CloseCode;
use tokio::time::{Instant, sleep};

use crate::returned::write;

/// Long enough for every node to dial and to check its roster several times.
const SETTLED: Duration = Duration::from_secs(10);

/// Lets node 4 replace node 1, and then crashes node 2. Node 3 is needed for a majority afterwards.
async fn replace_and_fail(cluster: &mut ManagedCluster) {
    cluster.begin(4).await;
    cluster.add(2, 4).await;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let removed = cluster.node(2).manager.remove_node(1, &options).await;
    removed.expect("node 1 is removed");
    cluster.crash(1);
    assert!(write(cluster, 4, "missed").await);
    cluster.crash(2);
}

/// Returns the reason for which node `on` last refused `node`, which must have no link to it.
fn refusal(cluster: &ManagedCluster, on: u64, node: u64) -> Option<&'static str> {
    let link = cluster.node(node).link(on);
    assert_eq!(link.links, 0, "{link:?}");
    link.last_refusal
        .filter(|it| it.by_peer)
        .map(|it| it.reason)
}

/// Protocol rule M6: node 3 admits node 4 on the word of its configuration, but not on the word of
/// node 4 itself.
#[tokio::test(start_paused = true)]
async fn node_that_missed_a_replacement_serves_once_it_is_configured_with_the_new_node() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    cluster.crash(3);
    replace_and_fail(&mut cluster).await;
    cluster.begin(3).await;
    sleep(SETTLED).await;
    assert_eq!(refusal(&cluster, 3, 4), Some("NOT_MEMBER"));
    assert_eq!(cluster.node(3).manager.lowest_release(), None);

    cluster.crash(3);
    cluster.configure(3, [2, 3, 4]);
    cluster.begin(3).await;
    sleep(SETTLED).await;
    for node in [3, 4] {
        assert!(write(&cluster, node, "served").await);
    }
    cluster.begin(1).await;
    sleep(SETTLED).await;
    assert_eq!(refusal(&cluster, 3, 1), Some("REMOVED"));
}

/// Protocol rule M6: a configured node is refused while the cluster is known not to have it. It is
/// admitted again when that knowledge may be outdated, without a restart.
#[tokio::test(start_paused = true)]
async fn configured_node_is_refused_only_while_the_state_is_confirmed() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    cluster.crash(3);
    cluster.configure(3, [1, 2, 3, 4]);
    cluster.begin(3).await;
    sleep(SETTLED).await;
    assert_eq!(cluster.node(3).transport.roster().get(node_id(4)), None);

    for node in [1, 2, 4] {
        cluster.host(node);
        cluster.cut(3, node);
    }
    replace_and_fail(&mut cluster).await;
    cluster.switch.heal();
    sleep(SETTLED).await;
    assert!(write(&cluster, 3, "served").await);
}

/// Protocol rules A2, M6: a node without a leader admits no removed node, even if it is configured
/// with that node, and no unknown node.
#[tokio::test(start_paused = true)]
async fn node_without_a_leader_refuses_removed_and_unknown_nodes() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3, 4], 1)).await;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let removed = cluster.node(1).manager.remove_node(4, &options).await;
    removed.expect("node 4 is removed");
    sleep(SETTLED).await;
    for node in [1, 2, 3, 4] {
        cluster.crash(node);
    }
    for node in [3, 4, 5] {
        cluster.begin(node).await;
    }
    sleep(SETTLED).await;
    assert_eq!(cluster.node(4).link(3).links, 0);
    let standing = cluster.node(3).transport.roster().standing(node_id(4));
    assert_eq!(standing.bars(), Some(CloseCode::Removed));
    assert_eq!(refusal(&cluster, 3, 5), Some("NOT_MEMBER"));
}
