//! An application with its own PKI and its own node list. Each process runs one node:
//!
//! ```text
//! own_pki CERTIFICATES NODES
//! ```
//!
//! `CERTIFICATES` is a directory with `bundle.pem`, `svid.pem` and `svid_key.pem`, as written by
//! `spiffe-helper`. `NODES` is a file with one `ID HOST:PORT` line per node. Both may change while
//! the program runs. A node that becomes the leader announces it in the replicated log.
//!
//! A node that is listed under a DNS name listens on all IPv4 addresses, because the name may not
//! resolve until the node is up.
//!
//! The storage is in a temporary directory, so a node forgets its votes and its log when it exits.
//! A real application keeps the directory, and passes `Incarnation::persisted` to the transport.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Raft};
use quicraft_identity::{
    CredentialFiles, CredentialSettings, CredentialStore, Credentials, NodeId,
};
use quicraft_small_examples::node_list::read_nodes;
use quicraft_storage::log_store::LogStoreOptions;
use quicraft_storage::{Checkpoint, State, Storage};
use quicraft_transport::openraft_010::{RaftFactory, RaftTiming, raft_config, serve};
use quicraft_transport::{
    GroupId, Incarnation, PeerAddress, Roster, RosterEntry, Transport, TransportConfig,
};

const GROUP: GroupId = GroupId::new(1);

openraft::declare_raft_types!(Types: D = String, R = u64);

struct Lines(Vec<String>);

impl State for Lines {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _index: u64, line: String) -> io::Result<u64> {
        println!("in the log: {line}");
        self.0.push(line);
        Ok(self.0.len() as u64)
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let json = serde_json::to_vec(&self.0)?;
        Ok(Box::new(move |file: &mut dyn Write| file.write_all(&json)))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.0 = serde_json::from_reader(file)?;
        Ok(())
    }
}

/// Updates the roster so that it lists exactly the given nodes. Only those nodes may connect, and
/// the link to any node that was removed from the list is closed.
fn follow(roster: &Roster, nodes: &BTreeMap<NodeId, PeerAddress>) -> Result<(), Box<dyn Error>> {
    for (&node, address) in nodes {
        roster.insert(RosterEntry::new(node, vec![address.clone()]))?;
    }
    for node in roster.members() {
        if !nodes.contains_key(&node) {
            roster.withdraw(node);
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [certificates, list] = arguments.as_slice() else {
        return Err("usage: own_pki CERTIFICATES NODES".into());
    };

    // The files determine this node's identity and the CAs that it trusts. Loading validates them.
    let file = |name| certificates.join(name);
    let files = CredentialFiles::new(file("bundle.pem"), file("svid.pem"), file("svid_key.pem"));
    let settings = CredentialSettings::default();
    let credentials = Credentials::load(&files, &settings)?;
    let me = credentials.identity().node();
    // The application's own node list. A real one might come from a service or a database.
    let nodes = read_nodes(list).map_err(|error| format!("{}: {error}", list.display()))?;
    let address = nodes.get(&me).ok_or("this node is not in the list")?;
    let host: IpAddr = address
        .host()
        .parse()
        .unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));

    let config = Arc::new(raft_config::lan());
    let transport = Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::unordered())
        .bind((host, address.port()).into())
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&config)))
        .start()?;
    let handle = transport.handle();
    handle.follow_credentials(files, settings);
    follow(handle.roster(), &nodes)?;

    let data = tempfile::tempdir()?;
    let storage = Storage::open(&data, LogStoreOptions::default())?;
    let (log, machine) = storage.group::<Types, _>(GROUP, Lines(Vec::new())).await?;
    let snapshots = machine.snapshots();
    let network = RaftFactory::new(&handle, GROUP, snapshots.clone());
    let raft = Raft::new(me.get(), config, network, log, machine).await?;
    let _serving = serve(&handle, GROUP, raft.clone(), snapshots)?;
    // The node with the lowest ID bootstraps the group. With a durable log, this happens only once.
    if nodes.keys().next() == Some(&me) && !raft.is_initialized().await? {
        let members: BTreeMap<_, _> = nodes
            .iter()
            .map(|(id, address)| (id.get(), BasicNode::new(address)))
            .collect();
        raft.initialize(members).await?;
    }

    let mut has_announced = false;
    loop {
        let leads = raft.current_leader().await == Some(me.get());
        if leads && !has_announced {
            let written = raft.client_write(format!("node {me} leads")).await;
            has_announced = written.is_ok();
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
            _ = tokio::signal::ctrl_c() => break,
        }
        let followed = match read_nodes(list) {
            Ok(nodes) => follow(handle.roster(), &nodes),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = followed {
            tracing::warn!(%error, "the list of nodes is not taken; keeping the current one");
        }
    }
    raft.shutdown().await?;
    transport.shutdown(Duration::from_secs(5)).await;
    storage.close().await?;
    Ok(())
}
