//! Tests that addresses from openraft's membership are added to the roster.

use openraft::{BasicNode, RaftNetworkFactory as _};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory};

use super::*;

/// Returns the roster's addresses for node 2.
fn known(transport: &Transport) -> Vec<String> {
    let entry = transport.roster().get(id(2));
    let addresses = entry.map(|entry| entry.addresses).unwrap_or_default();
    addresses.iter().map(ToString::to_string).collect()
}

#[tokio::test]
async fn creating_a_client_adds_the_peers_address_to_the_roster() {
    let authority = authority();
    let one = start(&authority, 1);
    let mut bare: RaftFactory<Config, MemorySnapshots> =
        RaftFactory::new(&one.handle(), GROUP, MemorySnapshots::new());
    let read = |node: &BasicNode| node.addr.parse().into_iter().collect();
    // A clone of the factory updates the roster too.
    let mut teaching = bare.clone().addresses_from(read).clone();
    drop(bare.new_client(2, &BasicNode::new("a.example:1")).await);
    assert_eq!(known(&one), [""; 0], "no address function was set");
    // Groups may disagree about an address, so earlier addresses are kept and tried after the new
    // one.
    let both = ["b.example:2", "a.example:1"];
    for (address, expected) in [
        ("a.example:1", &both[1..]),
        ("b.example:2", &both),
        ("a.example:1", &both),
        ("no address", &both),
    ] {
        drop(teaching.new_client(2, &BasicNode::new(address)).await);
        assert_eq!(known(&one), expected);
    }
    // Node 0 and the local node are never added.
    for nobody in [0, 1] {
        drop(
            teaching
                .new_client(nobody, &BasicNode::new("c.example:3"))
                .await,
        );
    }
    assert_eq!(one.roster().members(), [id(2)]);
}
