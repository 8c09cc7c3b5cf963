//! The smallest example: two nodes and one group replicate writes over an authenticated link, before
//! and after a change of leader.
//!
//! Both nodes run in one process to keep the example short, but separate processes would work the
//! same way. An existing application keeps its own log and state machine. This example takes them
//! from `quicraft-storage`, in a temporary directory.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_storage::log_store::LogStoreOptions;
use quicraft_storage::{Checkpoint, Machine, State, Storage};
use quicraft_transport::openraft_010::{RaftFactory, RaftTiming, raft_config, serve};
use quicraft_transport::{
    GroupId, Incarnation, Registration, Roster, RosterEntry, Transport, TransportConfig,
};
use tokio::time::{sleep, timeout};

/// The group's ID. ID 1 is left for the `meta` group, in case the application adopts the manager.
const GROUP: GroupId = GroupId::new(10);
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a write is retried, while no node leads.
const RETRY_DELAY: Duration = Duration::from_millis(50);

openraft::declare_raft_types!(Types: D = String, R = (), Node = ());

/// The replicated state, which is the last command.
struct Message(String);

impl State for Message {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _index: u64, text: String) -> io::Result<()> {
        self.0 = text;
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let text = self.0.clone();
        Ok(Box::new(move |file: &mut dyn Write| {
            file.write_all(text.as_bytes())
        }))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(file)?;
        Ok(())
    }
}

struct Node {
    raft: Raft<Types, Machine<Types, Message>>,
    transport: Transport,
    _serving: Registration,
}

async fn start(
    authority: &Authority,
    id: u64,
    socket: UdpSocket,
    members: &[RosterEntry],
    data: &Path,
) -> Result<Node, Box<dyn Error>> {
    // A roster entry gives a peer's address and allows that peer to connect.
    let roster = Roster::closed();
    for member in members {
        roster.insert(member.clone())?;
    }
    // Issue this node's certificate in memory. A real application loads it from files.
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let config = Arc::new(raft_config::lan());
    let transport = Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::persisted(data)?)
        .udp_socket(socket)
        .roster(roster)
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&config)))
        .start()?;

    let storage = Storage::open(data.join("raft"), LogStoreOptions::default())?;
    let (log, machine) = storage.group(GROUP, Message(String::new())).await?;
    let handle = transport.handle();
    let snapshots = machine.snapshots();

    // These three lines put an openraft group on Quicraft.
    let network = RaftFactory::new(&handle, GROUP, snapshots.clone());
    let raft = Raft::new(id, config, network, log, machine).await?;
    let serving = serve(&handle, GROUP, raft.clone(), snapshots)?;

    Ok(Node {
        raft,
        transport,
        _serving: serving,
    })
}

/// Writes `text` through the current leader, waits until both nodes have applied it, and returns
/// the leader's ID.
///
/// After a change of leader, the write is retried and may be applied twice, which is harmless here.
/// `docs/guide.md` shows how to forward a write to a leader in another process.
async fn write(nodes: &BTreeMap<u64, Node>, text: &str) -> Result<u64, Box<dyn Error>> {
    let attempts = async {
        loop {
            for (&id, node) in nodes {
                match node.raft.client_write(text.to_owned()).await {
                    Err(error) if error.forward_to_leader().is_some() => {}
                    result => return (id, result),
                }
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let (leader, result) = timeout(TIMEOUT, attempts).await?;
    let index = result?.log_id.index;
    for node in nodes.values() {
        node.raft
            .wait(Some(TIMEOUT))
            .applied_index_at_least(Some(index), "replication")
            .await?;
    }
    println!("node {leader} has replicated {text:?}");
    Ok(leader)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("two-nodes.example")?)?;
    let directory = tempfile::tempdir()?;
    let mut sockets = BTreeMap::new();
    let mut members = Vec::new();
    for id in [1, 2] {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        let address = socket.local_addr()?.into();
        members.push(RosterEntry::new(NodeId::new(id)?, vec![address]));
        sockets.insert(id, socket);
    }
    let mut nodes = BTreeMap::new();
    for (id, socket) in sockets {
        let data = directory.path().join(id.to_string());
        nodes.insert(id, start(&authority, id, socket, &members, &data).await?);
    }

    let voters = BTreeMap::from([(1, ()), (2, ())]);
    nodes[&1].raft.initialize(voters).await?;
    let leader = write(&nodes, "hello").await?;

    // The leader can change at any time. Make that happen, and write again.
    let follower = if leader == 1 { 2 } else { 1 };
    let raft = &nodes[&leader].raft;
    raft.trigger().transfer_leader(follower).await?;
    write(&nodes, "hello again").await?;

    for node in nodes.into_values() {
        node.raft.shutdown().await?;
        node.transport.shutdown(TIMEOUT).await;
    }
    Ok(())
}
