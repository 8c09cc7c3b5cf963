//! Stage 2: the application on Quicraft's transport. Its Raft instance, storage and openraft calls
//! are unchanged.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Config, Raft};
use quicraft_certs::{Authority, ClusterName, CredentialStore, Credentials, NodeId};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftTiming, serve};
use quicraft_transport::{
    GroupId, Incarnation, Registration, Roster, RosterEntry, Transport, TransportConfig,
};

use super::app::{Answer, Command, Machine, Types};
use super::forwarding;
use quicraft_small_examples::memory::Log;

/// The group's ID on the wire. It must be the same on all nodes. The two highest IDs are reserved.
const GROUP: GroupId = GroupId::new(1);

struct Node {
    raft: Raft<Types, Machine>,
    machine: Machine,
    transport: Transport,
    /// The group serves its peers until this is dropped.
    _serving: Registration,
}

async fn start(
    credentials: Credentials,
    bind: SocketAddr,
    data_folder: &Path,
) -> Result<Node, Box<dyn Error>> {
    let raft_config = Arc::new(
        Config {
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            ..Config::default()
        }
        .validate()?,
    );
    let transport = Transport::builder(CredentialStore::new(credentials))
        .bind(bind)
        .incarnation(Incarnation::persisted(data_folder)?)
        .roster(Roster::closed())
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&raft_config)))
        .start()?;
    let id = transport.node_id().get();
    let log = Log::default();
    let machine = Machine::default();

    let network = RaftFactory::new(&transport.handle(), GROUP, MemorySnapshots::new());
    let raft = Raft::new(id, raft_config, network, log, machine.clone()).await?;
    let serving = serve(
        &transport.handle(),
        GROUP,
        raft.clone(),
        MemorySnapshots::new(),
    )?;
    Ok(Node {
        raft,
        machine,
        transport,
        _serving: serving,
    })
}

/// Adds `there` to the roster of `here`, which both gives its address and allows it to connect.
fn introduce(here: &Node, there: &Node) -> Result<(), Box<dyn Error>> {
    let address = there.transport.local_addr().ok_or("no address")?;
    let entry = RosterEntry::new(there.transport.node_id(), vec![address.into()]);
    here.transport.roster().insert(entry)?;
    Ok(())
}

/// Starts two nodes, writes a key on one, and checks and removes it on the other. Each node gets a subdirectory
/// of `data`.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn run(data: &Path) -> Result<(), Box<dyn Error>> {
    let limit = Duration::from_secs(30);
    let authority = Authority::new(ClusterName::new("guide.example")?)?;
    let mut nodes = Vec::new();
    for id in [1, 2] {
        let folder = data.join(format!("node-{id}"));
        std::fs::create_dir_all(&folder)?;
        let issued = authority.issue(NodeId::new(id)?)?;
        let credentials = issued.credentials(&authority)?;
        nodes.push(start(credentials, "127.0.0.1:0".parse()?, &folder).await?);
    }
    introduce(&nodes[0], &nodes[1])?;
    introduce(&nodes[1], &nodes[0])?;

    let first = &nodes[0].raft;
    let members = BTreeMap::from([(1, BasicNode::new("")), (2, BasicNode::new(""))]);
    first.initialize(members).await?;
    first
        .wait(Some(limit))
        .leader_with_quorum_acked(None, "to lead")
        .await?;
    let command = Command::Put {
        key: "stop".to_owned(),
        value: "two".to_owned(),
    };
    let written = first.client_write(command).await?;
    nodes[1]
        .raft
        .wait(Some(limit))
        .applied_index_at_least(Some(written.log_id.index), "the copy")
        .await?;
    if nodes[1].machine.get("stop").as_deref() != Some("two") {
        return Err("the follower has a different value".into());
    }
    let _writes = forwarding::accept_writes(&nodes[0].transport, first)?;
    let follower = &nodes[1];
    let command = Command::Remove {
        key: "stop".to_owned(),
    };
    let removed = forwarding::write(&follower.transport, &follower.raft, command).await?;
    if removed != Answer::Was(Some("two".to_owned())) {
        return Err("the forwarded write has another result".into());
    }
    for node in nodes {
        node.raft.shutdown().await?;
        node.transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
