//! Migrates a running cluster from its own network layer to Quicraft, node by node, while a client
//! writes.

use std::collections::BTreeMap;
use std::net::{self, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{BasicNode, Raft};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::raft_config;
use quicraft_small_examples::memory::Log;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftTiming, serve};
use quicraft_transport::{
    GroupId, Incarnation, LinkState, Registration, Roster, RosterEntry, Transport, TransportConfig,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::stages::app::{Command, Machine, Types};
use super::stages::http::{AppRaft, HttpNetwork, routes};

pub(crate) const GROUP: GroupId = GroupId::new(1);
const NODES: std::ops::RangeInclusive<u64> = 1..=3;
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
/// The timeout of a write.
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);

/// The state of a node that survives restarts.
///
/// The sockets stay bound while the node is down. Binding them again could fail, because other tests
/// spawn programs, and a new child process has a copy of every socket until it executes its program.
pub(crate) struct Home {
    listener: net::TcpListener,
    socket: UdpSocket,
    credentials: Arc<CredentialStore>,
    folder: TempDir,
    pub(crate) log: Log<Types>,
    pub(crate) machine: Machine,
}

impl Home {
    pub(crate) fn http_address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    pub(crate) fn quicraft_address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    pub(crate) fn http_listener(&self) -> TcpListener {
        let listener = self.listener.try_clone().unwrap();
        listener.set_nonblocking(true).unwrap();
        TcpListener::from_std(listener).unwrap()
    }
}

/// The network layer that a release of the application uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Http,
    Both,
    Quicraft,
}

pub(crate) struct Running {
    pub(crate) raft: AppRaft,
    answering: Option<JoinHandle<()>>,
    transport: Option<(Transport, Registration)>,
}

impl Running {
    pub(crate) async fn stop(self) {
        self.raft.shutdown().await.unwrap();
        if let Some(answering) = self.answering {
            answering.abort();
            // Wait for the task to end, so that it accepts no connection of the next start.
            drop(answering.await);
        }
        if let Some((transport, _)) = self.transport {
            assert!(transport.shutdown(DEADLINE).await.tasks_ended);
        }
    }
}

pub(crate) fn transport(homes: &BTreeMap<u64, Home>, id: u64, timing: RaftTiming) -> Transport {
    let home = &homes[&id];
    let roster = Roster::closed();
    for (&peer, there) in homes.iter().filter(|(peer, _)| **peer != id) {
        let peer = NodeId::new(peer).unwrap();
        let entry = RosterEntry::new(peer, vec![there.quicraft_address().into()]);
        roster.insert(entry).unwrap();
    }
    Transport::builder(Arc::clone(&home.credentials))
        .udp_socket(home.socket.try_clone().unwrap())
        .incarnation(Incarnation::persisted(home.folder.path()).unwrap())
        .roster(roster)
        .config(TransportConfig::default().with_timing(timing))
        .start()
        .unwrap()
}

pub(crate) async fn start(homes: &BTreeMap<u64, Home>, id: u64, release: Release) -> Running {
    let home = &homes[&id];
    let config = Arc::new(raft_config::lan());
    let (log, machine) = (home.log.clone(), home.machine.clone());
    let transport =
        (release != Release::Http).then(|| transport(homes, id, RaftTiming::derive(&config)));
    let raft = match &transport {
        Some(transport) if release == Release::Both => {
            let handle = transport.handle();
            let network = RaftFactory::new(&handle, GROUP, MemorySnapshots::new());
            let network = network.beside(HttpNetwork::default());
            Raft::new(id, config, network, log, machine).await
        }
        Some(transport) => {
            let network = RaftFactory::new(&transport.handle(), GROUP, MemorySnapshots::new());
            Raft::new(id, config, network, log, machine).await
        }
        None => Raft::new(id, config, HttpNetwork::default(), log, machine).await,
    };
    let raft = raft.unwrap();
    let transport = transport.map(|transport| {
        let snapshots = MemorySnapshots::new();
        let serving = serve(&transport.handle(), GROUP, raft.clone(), snapshots).unwrap();
        (transport, serving)
    });
    let mut answering = None;
    if release != Release::Quicraft {
        let listener = home.http_listener();
        let routes = routes(raft.clone());
        answering = Some(tokio::spawn(async move {
            axum::serve(listener, routes).await.unwrap();
        }));
    }
    Running {
        raft,
        answering,
        transport,
    }
}

/// The running Raft instances that the client can use.
pub(crate) type Rafts = Arc<Mutex<BTreeMap<u64, AppRaft>>>;

/// Retries a write until it is acknowledged.
async fn write(rafts: &Rafts, number: u64) {
    let written = async {
        loop {
            let known: Vec<_> = rafts.lock().unwrap().values().cloned().collect();
            for raft in known {
                let (key, value) = (number.to_string(), "kept".to_owned());
                if raft.is_leader() && raft.client_write(Command::Put { key, value }).await.is_ok()
                {
                    return;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let written = timeout(DEADLINE, written).await;
    assert!(written.is_ok(), "write {number} failed");
}

/// A client that writes keys sequentially.
pub(crate) struct Client {
    ended: Arc<AtomicBool>,
    written: watch::Receiver<u64>,
    writing: JoinHandle<()>,
}

impl Client {
    pub(crate) fn start(rafts: &Rafts) -> Self {
        let ended = Arc::new(AtomicBool::new(false));
        let (rafts, over) = (Arc::clone(rafts), Arc::clone(&ended));
        let (count, written) = watch::channel(0);
        let writing = tokio::spawn(async move {
            while !over.load(Ordering::Relaxed) {
                let number = *count.borrow();
                write(&rafts, number).await;
                count.send_replace(number + 1);
            }
        });
        Self {
            ended,
            written,
            writing,
        }
    }

    /// Waits for five more writes.
    pub(crate) async fn goes_on(&mut self) {
        let wanted = *self.written.borrow() + 5;
        let more = self.written.wait_for(|written| *written >= wanted);
        drop(more.await.unwrap());
    }

    /// Stops the client and returns the number of keys written.
    pub(crate) async fn end(self) -> u64 {
        self.ended.store(true, Ordering::Relaxed);
        self.writing.await.unwrap();
        *self.written.borrow()
    }
}

pub(crate) fn homes(nodes: std::ops::RangeInclusive<u64>) -> BTreeMap<u64, Home> {
    let authority = Authority::new(ClusterName::new("moving.example").unwrap()).unwrap();
    let mut homes = BTreeMap::new();
    for id in nodes {
        let issued = authority.issue(NodeId::new(id).unwrap()).unwrap();
        let home = Home {
            listener: net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(),
            socket: UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(),
            credentials: CredentialStore::new(issued.credentials(&authority).unwrap()),
            folder: tempfile::tempdir().unwrap(),
            log: Log::default(),
            machine: Machine::default(),
        };
        homes.insert(id, home);
    }
    homes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_moves_node_by_node() {
    let homes = homes(NODES);
    let mut running = BTreeMap::new();
    for id in NODES {
        running.insert(id, start(&homes, id, Release::Http).await);
    }
    let nodes = homes
        .iter()
        .map(|(&id, home)| (id, BasicNode::new(home.http_address())));
    let nodes: BTreeMap<_, _> = nodes.collect();
    running[&1].raft.initialize(nodes).await.unwrap();
    let rafts: Rafts = Arc::default();
    let known = running.iter().map(|(&id, node)| (id, node.raft.clone()));
    rafts.lock().unwrap().extend(known);
    let mut client = Client::start(&rafts);
    for release in [Release::Both, Release::Quicraft] {
        for id in NODES {
            rafts.lock().unwrap().remove(&id);
            running.remove(&id).unwrap().stop().await;
            let node = start(&homes, id, release).await;
            rafts.lock().unwrap().insert(id, node.raft.clone());
            let others = running.values().map(|node| &node.raft);
            let last = others.filter_map(|raft| raft.metrics().borrow_watched().last_log_index);
            let caught_up = node.raft.wait(Some(LIMIT));
            caught_up
                .applied_index_at_least(last.max(), "to catch up")
                .await
                .unwrap();
            running.insert(id, node);
            client.goes_on().await;
        }
        // Wait for all links, because the next step drops the old network.
        let since = Instant::now();
        let linked = |node: &Running| {
            let (transport, _) = node.transport.as_ref().unwrap();
            let links = transport.status();
            links.len() == 2 && links.iter().all(|link| link.state == LinkState::Up)
        };
        while !running.values().all(linked) {
            assert!(since.elapsed() < LIMIT, "no links after {release:?}");
            sleep(Duration::from_millis(10)).await;
        }
    }
    let written = client.end().await;
    // A follower may not have received the last write yet, so use the longest log.
    let rafts = running.values().map(|node| &node.raft);
    let last = rafts.filter_map(|raft| raft.metrics().borrow_watched().last_log_index);
    let last = last.max();
    // Check all nodes before stopping any: an entry that only the leader and one follower have
    // needs both.
    for (id, node) in &running {
        let applied = node.raft.wait(Some(LIMIT));
        applied
            .applied_index_at_least(last, "the last write")
            .await
            .unwrap();
        let lost = (0..written).find(|number| homes[id].machine.get(&number.to_string()).is_none());
        assert_eq!(lost, None, "node {id}");
    }
    for node in running.into_values() {
        node.stop().await;
    }
}
