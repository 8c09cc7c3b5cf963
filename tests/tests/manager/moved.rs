//! Nodes restart at new addresses, with their data intact and the new addresses in their
//! configurations.

use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::sim::LIMIT;

/// Crashes all three nodes and restarts them in `order`, each at the address numbered `to(node)`.
async fn all_move(order: [u64; 3], to: impl Fn(u64) -> u64) {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let load = cluster.load(2 * LIMIT);
    load.more(10, LIMIT).await;
    for node in order {
        cluster.crash(node);
        cluster.move_to(node, to(node));
    }
    for node in order {
        cluster.begin(node).await;
    }
    load.more(10, LIMIT).await;
    let noted = |it: &ManagedCluster| {
        let addresses = |node: u64| it.record(node).addresses;
        it.nodes().all(|node| {
            let state = node.state();
            let mut entries = state.nodes.iter();
            entries.all(|(&id, entry)| entry.record.addresses == addresses(id))
        })
    };
    cluster
        .until(LIMIT, "all nodes know all addresses", noted)
        .await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_all_moved_find_each_other() {
    for order in [[1, 2, 3], [3, 1, 2], [2, 3, 1]] {
        all_move(order, |node| node + 10).await;
    }
}

/// Each node takes another node's address. The cluster never records two nodes at the same address.
#[tokio::test(start_paused = true)]
async fn nodes_that_swapped_addresses_find_each_other() {
    all_move([1, 2, 3], |node| node % 3 + 1).await;
}

/// One node moves while the others keep running with its old address in their configurations.
#[tokio::test(start_paused = true)]
async fn a_node_that_moves_alone_tells_the_others() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    cluster.crash(1);
    cluster.move_to(1, 11);
    cluster.begin(1).await;
    let moved = cluster.record(1).addresses;
    let noted = |it: &ManagedCluster| {
        let mut nodes = it.nodes();
        nodes.all(|node| node.state().nodes[&1].record.addresses == moved)
    };
    cluster
        .until(LIMIT, "all nodes know the new address", noted)
        .await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// Node 3 is missing from the moved node's configuration, and does not know its new address.
#[tokio::test(start_paused = true)]
async fn a_moved_node_dials_stored_addresses_only_if_it_lists_a_peer_at_one() {
    for (members, dials) in [(vec![1, 2], true), (vec![1], false)] {
        let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
        cluster.crash(1);
        cluster.crash(2);
        cluster.move_to(1, 11);
        cluster.configure(1, members);
        cluster.begin(1).await;
        tokio::time::sleep(LIMIT).await;
        assert_eq!(cluster.node(1).link(3).boot.is_some(), dials);
    }
}
