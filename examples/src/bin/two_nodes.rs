//! The smallest example: two nodes and one group replicate one write over an authenticated link.
//!
//! Both nodes run in one process to keep the example short, but separate processes would work the
//! same way. The storage is openraft's in-memory store, which a real application would replace.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft};
use openraft_memstore::{ClientRequest, MemStateMachine, TypeConfig, new_mem_store};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, serve};
use quicraft_transport::{GroupId, Registration, Roster, RosterEntry, Transport};

const GROUP: GroupId = GroupId::new(1);
const TIMEOUT: Duration = Duration::from_secs(10);

struct Node {
    raft: Raft<TypeConfig, Arc<MemStateMachine>>,
    transport: Transport,
    _serving: Registration,
}

async fn start(authority: &Authority, id: u64) -> Result<Node, Box<dyn Error>> {
    // Issue this node's certificate in memory. A real application loads it from files, and
    // also calls `.incarnation(Incarnation::persisted(data_dir)?)` if its log is durable.
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .bind("127.0.0.1:0".parse()?)
        .roster(Roster::closed())
        .start()?;

    let config = Arc::new(Config {
        // A leader replicates entries before they are on its own disk, so it must be elected
        // again after a crash.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        ..Config::default()
    });
    let (log, machine) = new_mem_store();
    let handle = transport.handle();

    // These three lines put an openraft group on Quicraft.
    let network = RaftFactory::new(&handle, GROUP, MemorySnapshots::new());
    let raft = Raft::new(id, config, network, log, machine).await?;
    let serving = serve(&handle, GROUP, raft.clone(), MemorySnapshots::new())?;

    Ok(Node {
        raft,
        transport,
        _serving: serving,
    })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("two-nodes.example")?)?;
    let (one, two) = (start(&authority, 1).await?, start(&authority, 2).await?);

    // A roster entry gives a peer's address and allows that peer to connect.
    for (node, peer) in [(&one, &two), (&two, &one)] {
        let address = peer.transport.local_addr().ok_or("no address")?.into();
        let entry = RosterEntry::new(peer.transport.node_id(), vec![address]);
        node.transport.roster().insert(entry)?;
    }

    one.raft
        .initialize(BTreeMap::from([(1, ()), (2, ())]))
        .await?;
    let wait = one.raft.wait(Some(TIMEOUT));
    wait.leader_with_quorum_acked(None, "an election").await?;

    let request = ClientRequest {
        client: "me".into(),
        serial: 1,
        status: "hello".into(),
    };
    let index = one.raft.client_write(request).await?.log_id.index;
    let wait = two.raft.wait(Some(TIMEOUT));
    wait.applied_index_at_least(Some(index), "replication")
        .await?;
    println!("log entry {index} is on both nodes");

    for node in [one, two] {
        node.raft.shutdown().await?;
        node.transport.shutdown(TIMEOUT).await;
    }
    Ok(())
}
