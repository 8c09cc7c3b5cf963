//! A replicated log on openraft 0.9: three nodes and one group, with one authenticated link per
//! pair of nodes. The leader stops halfway, and the other two nodes continue.
//!
//! All nodes run in one process to keep the example short, but separate processes would work the
//! same way. The storage is openraft's in-memory store, which a real application would replace.
//!
//! An application like this one does not need openraft 0.10. `docs/from-0.9.md` shows how to
//! declare its dependency on the transport.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use openraft_memstore09::{ClientRequest, MemStore, TypeConfig};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_transport::openraft_09::openraft::error::{ClientWriteError, RaftError};
use quicraft_transport::openraft_09::openraft::storage::Adaptor;
use quicraft_transport::openraft_09::openraft::{Config, EntryPayload, Raft, RaftLogReader as _};
use quicraft_transport::openraft_09::{MemorySnapshots, RaftFactory, serve, timing};
use quicraft_transport::{
    GroupId, Incarnation, Registration, RosterEntry, Transport, TransportConfig,
};
use tokio::time::{sleep, timeout};

const GROUP: GroupId = GroupId::new(10);
const LIMIT: Duration = Duration::from_secs(60);
/// The pause before a write is retried, while no node leads.
const RETRY_DELAY: Duration = Duration::from_millis(50);

struct Node {
    raft: Raft<TypeConfig>,
    store: Arc<MemStore>,
    transport: Transport,
    /// The group's registration with the transport. Peers can reach the group until it is dropped.
    _serving: Registration,
}

async fn start(authority: &Authority, id: u64) -> Result<Node, Box<dyn Error>> {
    let config = Config {
        heartbeat_interval: 150,
        election_timeout_min: 600,
        election_timeout_max: 1_200,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    // Issue this node's certificate in memory. A real application would load it from files.
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::unordered())
        .bind("127.0.0.1:0".parse()?)
        .config(TransportConfig::default().with_timing(timing(&config)))
        .start()?;

    // To switch to Quicraft, create the factory, pass it to openraft and serve the group.
    let store = MemStore::new_async().await;
    let (log, machine) = Adaptor::new(Arc::clone(&store));
    let network = RaftFactory::new(&transport, GROUP, MemorySnapshots::new());
    let raft = Raft::new(id, config, network, log, machine).await?;
    let serving = serve(&transport, GROUP, raft.clone(), MemorySnapshots::new())?;
    Ok(Node {
        raft,
        store,
        transport,
        _serving: serving,
    })
}

async fn stop(node: Node) -> Result<(), Box<dyn Error>> {
    node.raft.shutdown().await?;
    node.transport.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// The result of appending a line.
struct Appended {
    leader: u64,
    index: u64,
}

/// Appends a line through the current leader, and retries if the leader changes. `serial`
/// identifies the line, because a retry may put it into the log a second time.
async fn append(
    nodes: &BTreeMap<u64, Node>,
    serial: u64,
    line: &str,
) -> Result<Appended, Box<dyn Error>> {
    let request = ClientRequest {
        client: "me".to_owned(),
        serial,
        status: line.to_owned(),
    };
    let attempts = async {
        loop {
            for (&id, node) in nodes {
                match node.raft.client_write(request.clone()).await {
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
                    result => return (id, result),
                }
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let (leader, result) = timeout(LIMIT, attempts).await?;
    let index = result?.log_id.index;
    Ok(Appended { leader, index })
}

/// Returns the lines in a node's log, without those that a retry has repeated.
async fn lines(store: &Arc<MemStore>) -> Result<Vec<String>, Box<dyn Error>> {
    let entries = Arc::clone(store).try_get_log_entries(..).await?;
    let mut lines = BTreeMap::new();
    for entry in entries {
        if let EntryPayload::Normal(request) = entry.payload {
            lines.insert(request.serial, request.status);
        }
    }
    Ok(lines.into_values().collect())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("log.example")?)?;
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, start(&authority, id).await?);
    }
    // Add each node to every roster, which both gives its address and allows it to connect. An
    // application that knows its addresses passes the roster to the transport's builder instead.
    for here in nodes.values() {
        for there in nodes.values() {
            let address = there.transport.local_addr().ok_or("no address")?;
            let entry = RosterEntry::new(there.transport.node_id(), vec![address.into()]);
            here.transport.roster().insert(entry)?;
        }
    }

    let members: BTreeMap<u64, ()> = nodes.keys().map(|&id| (id, ())).collect();
    nodes[&1].raft.initialize(members).await?;
    append(&nodes, 1, "a line").await?;
    let leader = append(&nodes, 2, "another line").await?.leader;

    // Stop the leader. The other two nodes elect a new one, which accepts the last line.
    stop(nodes.remove(&leader).ok_or("unknown leader")?).await?;
    println!("the leader, node {leader}, has stopped");
    let last = append(&nodes, 3, "the last line").await?;
    for (id, node) in &nodes {
        node.raft
            .wait(Some(LIMIT))
            .applied_index_at_least(Some(last.index), "the last line")
            .await?;
        println!("node {id} has {:?}", lines(&node.store).await?);
    }

    for node in nodes.into_values() {
        stop(node).await?;
    }
    Ok(())
}
