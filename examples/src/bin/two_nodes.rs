//! The smallest example: two nodes and one group replicate one write over an authenticated link.
//!
//! Both nodes run in one process to keep the example short, but separate processes would work the
//! same way. An existing application keeps its own log and state machine. This example takes them
//! from `quicraft-storage`, in a temporary directory.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_storage::log_store::LogStoreOptions;
use quicraft_storage::{Checkpoint, Machine, State, Storage};
use quicraft_transport::openraft_010::{RaftFactory, serve};
use quicraft_transport::{GroupId, Incarnation, Registration, Roster, RosterEntry, Transport};

const GROUP: GroupId = GroupId::new(1);
const TIMEOUT: Duration = Duration::from_secs(10);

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

async fn start(authority: &Authority, id: u64, data: &Path) -> Result<Node, Box<dyn Error>> {
    // Issue this node's certificate in memory. A real application loads it from files.
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::persisted(data)?)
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

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("two-nodes.example")?)?;
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let one = start(&authority, 1, directories[0].path()).await?;
    let two = start(&authority, 2, directories[1].path()).await?;

    // A roster entry gives a peer's address and allows that peer to connect.
    for (node, peer) in [(&one, &two), (&two, &one)] {
        let address = peer.transport.local_addr().ok_or("no address")?.into();
        let entry = RosterEntry::new(peer.transport.node_id(), vec![address]);
        node.transport.roster().insert(entry)?;
    }

    one.raft
        .initialize(BTreeMap::from([(1, ()), (2, ())]))
        .await?;
    one.raft
        .wait(Some(TIMEOUT))
        .leader_with_quorum_acked(None, "an election")
        .await?;

    let index = one.raft.client_write("hello".into()).await?.log_id.index;
    two.raft
        .wait(Some(TIMEOUT))
        .applied_index_at_least(Some(index), "replication")
        .await?;
    println!("log entry {index} is on both nodes");

    for node in [one, two] {
        node.raft.shutdown().await?;
        node.transport.shutdown(TIMEOUT).await;
    }
    Ok(())
}
