//! A replicated log on openraft 0.9: three nodes and one group, with one authenticated link per
//! pair of nodes.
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
use quicraft_transport::openraft_09::openraft::storage::Adaptor;
use quicraft_transport::openraft_09::openraft::{Config, EntryPayload, Raft, RaftLogReader as _};
use quicraft_transport::openraft_09::{MemorySnapshots, RaftFactory, serve, timing};
use quicraft_transport::{
    GroupId, Incarnation, Registration, RosterEntry, Transport, TransportConfig,
};

const GROUP: GroupId = GroupId::new(1);
const LIMIT: Duration = Duration::from_secs(60);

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

/// Returns the lines in a node's log.
async fn lines(store: &Arc<MemStore>) -> Result<Vec<String>, Box<dyn Error>> {
    let entries = Arc::clone(store).try_get_log_entries(..).await?;
    let lines = entries.into_iter().filter_map(|entry| match entry.payload {
        EntryPayload::Normal(request) => Some(request.status),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    Ok(lines.collect())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("log.example")?)?;
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, start(&authority, id).await?);
    }
    // Add each node to every roster, which both gives its address and allows it to connect.
    for here in nodes.values() {
        for there in nodes.values() {
            let address = there.transport.local_addr().ok_or("no address")?;
            let entry = RosterEntry::new(there.transport.node_id(), vec![address.into()]);
            here.transport.roster().insert(entry)?;
        }
    }

    let members: BTreeMap<u64, ()> = nodes.keys().map(|&id| (id, ())).collect();
    nodes[&1].raft.initialize(members).await?;
    let metrics = nodes[&1]
        .raft
        .wait(Some(LIMIT))
        .metrics(|metrics| metrics.current_leader.is_some(), "a leader")
        .await?;
    let leader = metrics.current_leader.ok_or("no leader")?;

    let mut last = None;
    for (serial, line) in (1..).zip(["a line", "another line", "the last line"]) {
        let request = ClientRequest {
            client: "me".to_owned(),
            serial,
            status: line.to_owned(),
        };
        let response = nodes[&leader].raft.client_write(request).await?;
        last = Some(response.log_id.index);
    }
    for (id, node) in &nodes {
        node.raft
            .wait(Some(LIMIT))
            .applied_index_at_least(last, "the last line")
            .await?;
        println!("node {id} has {:?}", lines(&node.store).await?);
    }

    for node in nodes.into_values() {
        node.raft.shutdown().await?;
        node.transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
