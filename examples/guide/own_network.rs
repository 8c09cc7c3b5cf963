//! Stage 1: the application with its own network layer. [JSON over HTTP](super::http) takes the
//! place of whatever carries your openraft messages today.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Config, Raft};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::app::{Command, Machine, Types};
use super::http::{HttpNetwork, routes};
use quicraft_small_examples::memory::Log;

struct Node {
    raft: Raft<Types, Machine>,
    machine: Machine,
    address: SocketAddr,
    server: JoinHandle<io::Result<()>>,
}

async fn start(id: u64) -> Result<Node, Box<dyn Error>> {
    let raft_config = Arc::new(Config {
        heartbeat_interval: 200,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        ..Config::default()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let log = Log::default();
    let machine = Machine::default();

    let network = HttpNetwork::default();
    let raft = Raft::new(id, raft_config, network, log, machine.clone()).await?;
    let server = tokio::spawn(axum::serve(listener, routes(raft.clone())).into_future());
    Ok(Node {
        raft,
        machine,
        address,
        server,
    })
}

/// Starts two nodes, writes a key on one and checks it on the other.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn run() -> Result<(), Box<dyn Error>> {
    let limit = Duration::from_secs(30);
    let nodes = [start(1).await?, start(2).await?];

    let first = &nodes[0].raft;
    let members = BTreeMap::from([
        (1, BasicNode::new(nodes[0].address)),
        (2, BasicNode::new(nodes[1].address)),
    ]);
    first.initialize(members).await?;
    first
        .wait(Some(limit))
        .leader_with_quorum_acked(None, "to lead")
        .await?;
    let command = Command::Put {
        key: "stop".to_owned(),
        value: "one".to_owned(),
    };
    let written = first.client_write(command).await?;
    nodes[1]
        .raft
        .wait(Some(limit))
        .applied_index_at_least(Some(written.log_id.index), "the copy")
        .await?;
    if nodes[1].machine.get("stop").as_deref() != Some("one") {
        return Err("the follower has a different value".into());
    }
    for node in nodes {
        node.raft.shutdown().await?;
        node.server.abort();
    }
    Ok(())
}
