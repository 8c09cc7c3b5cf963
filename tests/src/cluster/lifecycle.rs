//! Starts and stops the nodes of a cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::{NodeRecord, RaftManager, RaftManagerConfig};
use quicraft_transport::internal::frame::Versions;
use quicraft_transport::{Dial, Incarnation, Roster, RosterEntry, Transport, TransportConfig};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::credentials::Issuer;
use super::{
    Application, ClientAccess, Clocks, Host, Names, Node, Process, ServingNodes, host_name, node_id,
};
use crate::directory::copied;
use crate::lock;
use crate::switch::{Conditions, SocketOptions, Switch};

/// How long the manager of a crashed node keeps running. By then everything it had started has
/// failed, and any side effects would be visible.
const LEFTOVER_LIFETIME: Duration = Duration::from_secs(1);

/// The settings with which a node starts.
#[derive(Debug)]
pub struct NodeConfig {
    /// The nodes that this node may contact before it knows the cluster.
    pub members: Vec<NodeRecord>,
    /// When the node dials those members.
    pub dial: Dial,
    /// The settings of the transport.
    pub transport: TransportConfig,
    /// The settings of the manager.
    pub manager: RaftManagerConfig,
    /// The supported protocol versions.
    pub versions: Versions,
    /// The application release.
    pub release: u64,
    /// The behaviour of the socket.
    pub socket: SocketOptions,
    /// Whether the transport stores its incarnation in the node's directory.
    pub persisted: bool,
}

/// The nodes of a cluster on a switch. Each node runs a transport and an `A`.
#[derive(Debug)]
pub struct Cluster<A: Application> {
    /// The simulated network.
    pub switch: Switch,
    /// The name resolver of all nodes.
    pub names: Names,
    /// Whether [records](Self::record) hold host names, which follow the nodes when they move.
    pub uses_names: bool,
    /// The wall clocks of the nodes.
    pub clocks: Clocks,
    /// The nodes that clients can reach.
    pub serving: ServingNodes<A>,
    pub(super) issuer: Issuer,
    pub(super) hosts: BTreeMap<u64, Host<A>>,
    nodes: BTreeMap<u64, Node<A>>,
    /// Tasks that shut down the managers of crashed nodes.
    leftovers: JoinSet<()>,
}

impl<A: Application> Cluster<A> {
    /// Creates a cluster with no nodes, on a network that has these conditions on every path.
    pub fn new(seed: u64, conditions: Conditions) -> Self {
        let switch = Switch::new(seed);
        let clocks = Clocks::new();
        switch.set_default(conditions);
        Self {
            switch,
            names: Names::default(),
            uses_names: false,
            issuer: Issuer::new(clocks.reference()),
            clocks,
            serving: ServingNodes::new(),
            hosts: BTreeMap::new(),
            nodes: BTreeMap::new(),
            leftovers: JoinSet::new(),
        }
    }

    /// Returns node `id` if it is running.
    pub fn running(&self, id: u64) -> Option<&Node<A>> {
        self.nodes.get(&id)
    }

    /// Returns a running node.
    ///
    /// # Panics
    ///
    /// If the node is not running. This also applies to the methods that stop or pause a node.
    pub fn node(&self, id: u64) -> &Node<A> {
        self.running(id)
            .unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Returns the running nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<A>> + Clone {
        self.nodes.values()
    }

    /// Returns the node that every running node names, if they agree and that node is running.
    pub fn agreed(&self, named_by: impl FnMut(&Node<A>) -> Option<u64>) -> Option<u64> {
        let mut named = self.nodes().map(named_by);
        let first = named.next()??;
        let is_agreed = named.all(|other| other == Some(first));
        if !is_agreed || self.running(first).is_none() {
            return None;
        }
        Some(first)
    }

    /// Begins a new incarnation of a node. Open the application's storage next, and then call
    /// [`Cluster::launch`].
    ///
    /// # Panics
    ///
    /// If the node is already running.
    pub fn new_process(&mut self, id: u64) -> Process {
        assert!(self.running(id).is_none(), "node {id} is already running");
        let switch = self.switch.clone();
        let names = self.names.clone();
        let uses_names = self.uses_names;

        let host = self.host(id);
        host.starts += 1;
        *lock(&host.seen) = host.bound;
        if uses_names {
            names.set(&host_name(id), vec![host.bound]);
        }
        Process {
            id,
            incarnation: host.starts,
            switch,
            seen: Arc::clone(&host.seen),
            down: watch::Sender::new(false),
        }
    }

    /// Starts the transport and the manager of `process`, and lets clients reach the node.
    ///
    /// # Panics
    ///
    /// If the node fails to start.
    pub fn launch(&mut self, process: Process, config: &NodeConfig, app: A) -> &Node<A>
    where
        A: Application<Manager = RaftManager>,
    {
        let transport = self.transport_of(&process, config);
        let manager = RaftManager::new(transport.handle(), config.manager.clone())
            .unwrap_or_else(|error| panic!("node {}: {error}", process.id));
        self.attach(process, transport, manager, app)
    }

    /// Starts the transport of `process`.
    pub(crate) fn transport_of(&self, process: &Process, config: &NodeConfig) -> Transport {
        let host = &self.hosts[&process.id];
        self.start_transport(process.id, &host.directory, host.bound, config)
    }

    /// Makes a node that has started part of the cluster.
    pub(crate) fn attach(
        &mut self,
        process: Process,
        transport: Transport,
        manager: A::Manager,
        app: A,
    ) -> &Node<A> {
        let id = process.id;
        self.serving.open(ClientAccess {
            node: id,
            manager: manager.clone(),
            app: app.clone(),
            down: process.down.subscribe(),
        });
        self.nodes.entry(id).or_insert(Node {
            id,
            incarnation: process.incarnation,
            started: Instant::now(),
            transport,
            manager,
            app,
            process,
            tasks: Default::default(),
        })
    }

    /// Starts a transport that has the credentials of node `id`. The cluster does not track it.
    ///
    /// # Panics
    ///
    /// If the transport fails to start.
    pub fn start_transport(
        &self,
        id: u64,
        directory: &TempDir,
        address: SocketAddr,
        config: &NodeConfig,
    ) -> Transport {
        let start = || -> Result<_, Box<dyn std::error::Error>> {
            let incarnation = if config.persisted {
                Incarnation::persisted(directory.path())?
            } else {
                Incarnation::unordered()
            };

            let roster = Roster::closed();
            for member in &config.members {
                let mut entry = RosterEntry::new(node_id(member.node), member.peer_addresses());
                entry.dial = config.dial;
                roster.insert(entry)?;
            }

            let socket: Arc<dyn quinn::AsyncUdpSocket> = match self.hosts[&id].second {
                Some(v4) => self.switch.dual_socket(address, v4),
                None => self.switch.bind(address, config.socket)?,
            };
            Ok(Transport::builder(Arc::clone(&self.hosts[&id].credentials))
                .incarnation(incarnation)
                .config(config.transport.clone())
                .roster(roster)
                .resolver(Arc::new(self.names.clone()))
                .abstract_socket(socket, self.switch.runtime())
                .speaking(config.versions)
                .release(config.release)
                .start()?)
        };
        start().unwrap_or_else(|error| panic!("node {id} failed to start: {error}"))
    }

    /// Removes a running node from the cluster, so that the caller can stop it in its own way.
    pub fn take(&mut self, id: u64) -> Node<A> {
        self.serving.close(id);
        self.nodes
            .remove(&id)
            .unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Kills a node like `kill -9`: it sends and stores nothing more, and peers are not notified.
    /// Its next incarnation finds `disk`, which the node's leftover tasks must be unable to change.
    pub fn kill(&mut self, id: u64, disk: A::Disk) {
        self.node(id).process.disconnect();
        drop(self.end_process(id, disk));
    }

    /// Ends a node like [`Self::kill`], but its transport notifies the peers within the time `limit`.
    pub async fn exit(&mut self, id: u64, disk: A::Disk, limit: Duration) {
        let (transport, process) = self.end_process(id, disk);
        transport.shutdown(limit).await;
        process.disconnect();
    }

    /// Ends everything of a node except its transport and its sockets, and returns those.
    fn end_process(&mut self, id: u64, disk: A::Disk) -> (Transport, Process) {
        let node = self.take(id);
        let host = self.host(id);
        host.directory = copied(&host.directory);
        host.disk = disk;
        lock(&node.tasks).abort_all();

        while self.leftovers.try_join_next().is_some() {}
        let app = node.app;
        let manager = node.manager;
        self.leftovers.spawn(async move {
            sleep(LEFTOVER_LIFETIME).await;
            app.shut_down(&manager).await;
        });
        (node.transport, node.process)
    }

    /// Waits until the managers of all killed nodes have shut down.
    pub async fn join_leftovers(&mut self) {
        while self.leftovers.join_next().await.is_some() {}
    }
}
