//! Stage 2: the application on Quicraft's transport. Its Raft instance, storage and openraft calls
//! are unchanged.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Raft};
use quicraft_transport::certs::{
    CredentialFiles, CredentialSettings, CredentialStore, Credentials,
};
use quicraft_transport::openraft_010::{
    MemorySnapshots, RaftFactory, RaftTiming, raft_config, serve,
};
use quicraft_transport::{
    GroupId, Incarnation, NodeId, PeerAddress, Registration, Roster, RosterEntry, Transport,
    TransportConfig,
};

use super::app::{Answer, Command, Machine, Types};
use super::forwarding;
use super::server::Server;

/// The group's ID, which must be the same on all nodes. In stage 3, the `meta` group has ID 1.
pub const GROUP: GroupId = GroupId::new(10);

/// The UDP address of each node.
type Addresses = BTreeMap<NodeId, PeerAddress>;

struct Node {
    raft: Raft<Types, Machine>,
    machine: Machine,
    transport: Transport,
    /// The group serves its peers until this is dropped.
    _serving: Registration,
    /// The node accepts forwarded writes until this is dropped.
    _writes: Registration,
}

async fn start(server: &Server, nodes: &Addresses) -> Result<Node, Box<dyn Error>> {
    let certificates = &server.certificates;
    let data = &server.data;
    let socket = server.socket.try_clone()?;
    let raft_config = Arc::new(raft_config::lan());

    let roster = Roster::closed();
    for (&node, address) in nodes {
        roster.insert(RosterEntry::new(node, vec![address.clone()]))?;
    }

    let files = CredentialFiles::in_directory(certificates)?;
    let settings = CredentialSettings::default();
    let credentials = Credentials::load(&files, &settings)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .udp_socket(socket)
        .incarnation(Incarnation::persisted(&data.join("incarnation"))?)
        .roster(roster)
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&raft_config)))
        .start()?;
    transport.follow_credentials(files, settings);
    let id = transport.node_id().get();

    let (log, machine) = server.store.open(GROUP);
    let network = RaftFactory::new(&transport, GROUP, MemorySnapshots::new());
    let raft = Raft::new(id, raft_config, network, log, machine.clone()).await?;
    let serving = serve(&transport, GROUP, raft.clone(), MemorySnapshots::new())?;
    let writes = forwarding::accept_writes(&transport, &raft)?;
    Ok(Node {
        raft,
        machine,
        transport,
        _serving: serving,
        _writes: writes,
    })
}

/// Bootstraps the group if it is new and `node` has the lowest ID.
async fn bootstrap(node: &Node, nodes: &Addresses) -> Result<(), Box<dyn Error>> {
    let raft = &node.raft;
    let me = node.transport.node_id();
    if nodes.keys().next() == Some(&me) && !raft.is_initialized().await? {
        let members: BTreeMap<_, _> = nodes
            .iter()
            .map(|(id, address)| (id.get(), BasicNode::new(address)))
            .collect();
        raft.initialize(members).await?;
    }
    Ok(())
}

fn set_stage(value: &str) -> Command {
    Command::Put {
        key: "stage".to_owned(),
        value: value.to_owned(),
    }
}

/// Runs a node on each of two or more `servers`, and writes through the leader and through a
/// follower. When the nodes have stopped, the key `stage` has the value `two`.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn run(servers: &[Server]) -> Result<(), Box<dyn Error>> {
    let limit = Duration::from_secs(30);
    let addresses: Addresses = servers
        .iter()
        .map(|server| (server.id, server.address.into()))
        .collect();
    let mut nodes = Vec::new();
    for server in servers {
        nodes.push(start(server, &addresses).await?);
    }
    for node in &nodes {
        bootstrap(node, &addresses).await?;
    }

    let leader = &nodes[0];
    let follower = &nodes[1];
    leader
        .raft
        .wait(Some(limit))
        .leader_with_quorum_acked(None, "to lead")
        .await?;
    let written = leader.raft.client_write(set_stage("one")).await?;
    follower
        .raft
        .wait(Some(limit))
        .applied_index_at_least(Some(written.log_id.index), "the copy")
        .await?;
    if follower.machine.get("stage").as_deref() != Some("one") {
        return Err("the follower has a different value".into());
    }
    let previous = forwarding::write(&follower.transport, &follower.raft, set_stage("two")).await?;
    if previous != Answer::Was(Some("one".to_owned())) {
        return Err("the forwarded write has another result".into());
    }

    for node in nodes {
        node.raft.shutdown().await?;
        node.transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
