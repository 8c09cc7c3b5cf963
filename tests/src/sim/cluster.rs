//! A [`Cluster`] whose application uses the bare transport: it runs Raft groups without a manager,
//! and optionally a [`Sink`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver as _;
use openraft::async_runtime::instant::Instant;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::type_config::alias::InstantOf;
use quicraft_certs::{Authority, ClusterName, CredentialStore};
use quicraft_manager::{GroupName, NodeRecord, RaftManagerConfig};
use quicraft_transport::internal::frame::Versions;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, serve};
use quicraft_transport::{GroupId, PeerAddress, Registration, ShutdownReport, Transport};

use super::sink::{ECHO, Sink};
use super::spec::{Families, HOLE, SimSpec};
use super::stranger::{STRANGER, Stranger};
use crate::cluster::{
    Application, Cluster, LIMIT, Node, NodeConfig, address_of, host_name, node_id, within,
};
use crate::directory::copied;
use crate::raft::{Disk, RaftNode, TypeConfig};
use crate::switch::{SocketOptions, address, address_v6};
use crate::{lock, until};

/// A running node.
pub type SimNode = Node<BareApp>;

/// The groups of one incarnation of a node.
#[derive(Debug, Clone)]
pub struct BareApp {
    /// The node's groups, by group ID.
    pub groups: BTreeMap<u64, RaftNode>,
    /// The registrations that keep the groups and the sink reachable.
    pub serving: Arc<Mutex<BTreeMap<GroupId, Registration>>>,
}

impl Application for BareApp {
    type Disk = BTreeMap<u64, Disk>;
    type Replica = ();
    type Manager = ();

    fn copy(disks: &Self::Disk) -> Self::Disk {
        disks.iter().map(|(&id, disk)| (id, disk.copy())).collect()
    }

    fn replica(&self, _: &GroupName) -> Option<()> {
        None
    }

    async fn shut_down(&self, (): &()) {
        lock(&self.serving).clear();
        join_all(self.groups.values().map(RaftNode::stop)).await;
    }
}

impl BareApp {
    /// Returns one of this node's groups.
    pub fn group(&self, group: u64) -> &RaftNode {
        &self.groups[&group]
    }

    /// Returns the leader of `group` as known to this node.
    pub fn current_leader(&self, group: u64) -> Option<u64> {
        let metrics = self.group(group).raft.metrics();
        metrics.borrow_watched().current_leader
    }

    /// Returns this node's current term in `group`.
    pub fn term(&self, group: u64) -> u64 {
        let metrics = self.group(group).raft.metrics();
        metrics.borrow_watched().current_term
    }
}

/// A [`Cluster`] whose nodes run a [`BareApp`], and are configured from a [`SimSpec`]. Methods that
/// wait panic after [`LIMIT`].
#[derive(Debug)]
pub struct SimCluster {
    base: Cluster<BareApp>,
    /// The CA that issues the nodes' certificates. It follows the clock of the spec, so that tests
    /// can issue, revoke and expire certificates in any way.
    pub authority: Authority,
    /// The settings that nodes use from their next start.
    pub spec: SimSpec,
    sinks: BTreeMap<u64, Sink>,
}

impl Deref for SimCluster {
    type Target = Cluster<BareApp>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

impl DerefMut for SimCluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.base
    }
}

impl SimCluster {
    /// Starts all nodes, waits for a link between each pair, and bootstraps all groups. Returns
    /// once every group has a leader that all nodes know and that accepts writes.
    pub async fn start(spec: SimSpec) -> Self {
        let cluster = Self::start_unlinked(spec).await;
        cluster.linked().await;
        let members: BTreeMap<_, _> = cluster
            .nodes()
            .map(|node| (node.id, BasicNode::default()))
            .collect();
        for group in cluster.node(1).groups.values() {
            group.raft.initialize(members.clone()).await.unwrap();
        }
        cluster.led().await;
        for group in cluster.nodes().flat_map(|node| node.groups.values()) {
            group.bootstrapped(LIMIT).await;
        }
        cluster
    }

    /// Starts all nodes without waiting for links or bootstrapping groups.
    pub async fn start_unlinked(spec: SimSpec) -> Self {
        let name = ClusterName::new("sim.example").unwrap();
        let ids = 1..=spec.nodes;
        let mut cluster = Self {
            base: Cluster::new(spec.seed, spec.conditions.clone()),
            authority: Authority::with_clock(name, spec.clock.clone()).unwrap(),
            sinks: BTreeMap::new(),
            spec,
        };
        for id in ids.clone() {
            cluster.prepare_host(id);
        }
        for &(guarded, other) in &cluster.spec.guarded {
            cluster
                .switch
                .guard(cluster.ip(guarded), cluster.ip(other), HOLE);
        }
        for id in ids {
            cluster.restart(id).await;
        }
        cluster
    }

    /// Starts node 1 of two, and a scripted peer that has a certificate of node 2.
    pub async fn with_stranger(spec: SimSpec) -> (Self, Stranger) {
        let mut cluster = Self::start_unlinked(spec).await;
        cluster.crash(STRANGER).await;
        let stranger = Stranger::new(&cluster.switch, address(99), &cluster.credentials(STRANGER));
        (cluster, stranger)
    }

    fn prepare_host(&mut self, id: u64) {
        let credentials = self.credentials(id);
        let disks = self.groups().map(|group| (group, Disk::default()));
        let families = self.spec.families.get(&id).copied().unwrap_or_default();
        let host = self.base.host(id);
        host.credentials = credentials;
        host.disk = disks.collect();
        if families != Families::V4 {
            host.bound = address_v6(u8::try_from(id).unwrap());
            host.second = (families == Families::Both).then(|| address_of(id));
        }
        let addresses = host.addresses();
        self.names.set(&host_name(id), addresses);
        if let Some(bytes_per_second) = self.spec.echo {
            self.sinks.insert(id, Sink::new(bytes_per_second));
        }
    }

    /// Returns the group IDs.
    pub fn groups(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.spec.groups
    }

    /// Issues new credentials for `node`, so that a second process can use its identity.
    pub fn credentials(&self, node: u64) -> Arc<CredentialStore> {
        let issued = self.authority.issue(node_id(node)).unwrap();
        CredentialStore::new(issued.credentials(&self.authority).unwrap())
    }

    /// Gives a node a new certificate and key.
    pub fn renew(&mut self, node: u64) {
        let issued = self.authority.issue(node_id(node)).unwrap();
        let renewed = issued.credentials(&self.authority).unwrap();
        self.host(node).credentials.replace(renewed).unwrap();
    }

    /// Returns the sink that `node` serves across restarts if the spec sets `echo`.
    pub fn sink(&self, node: u64) -> &Sink {
        &self.sinks[&node]
    }

    /// Starts a stopped node at its bound address, with the data on its disks.
    pub async fn restart(&mut self, id: u64) {
        let process = self.new_process(id);
        let members = (1..=self.spec.nodes)
            .map(|node| self.advertised(node))
            .collect();
        let spec = &self.spec;
        let config = NodeConfig {
            members,
            dial: spec.dial,
            transport: spec.transport.clone(),
            manager: RaftManagerConfig::default(),
            versions: spec.versions.get(&id).copied().unwrap_or(Versions::SPOKEN),
            release: spec.releases.get(&id).copied().unwrap_or_default(),
            socket: SocketOptions::default(),
            persisted: spec.persisted,
        };
        let transport = self.transport_of(&process, &config);
        let app = self.open(id, &transport).await;
        self.attach(process, transport, (), app);
    }

    fn advertised(&mut self, node: u64) -> NodeRecord {
        let addresses = self.host(node).addresses();
        let addresses: Vec<_> = match self.spec.advertised.get(&node) {
            Some(advertised) => advertised.iter().map(ToString::to_string).collect(),
            None if self.spec.named => vec![format!("{}:7000", host_name(node))],
            None => addresses.iter().map(ToString::to_string).collect(),
        };
        NodeRecord::new(node, addresses)
    }

    async fn open(&mut self, id: u64, transport: &Transport) -> BareApp {
        let mut groups = BTreeMap::new();
        let mut serving = BTreeMap::new();
        if let Some(sink) = self.sinks.get(&id).cloned().map(Arc::new) {
            serving.insert(ECHO, transport.register(ECHO, sink).unwrap());
        }
        for (number, disk) in self.host(id).disk.clone() {
            let group = GroupId::new(number);
            let config = self.spec.raft.clone();
            let (node, registration) = start_raft(transport, group, config, disk).await;
            groups.insert(number, node);
            serving.insert(group, registration);
        }
        BareApp {
            groups,
            serving: Arc::new(Mutex::new(serving)),
        }
    }

    /// Restarts a stopped node at another address. Peers are not notified.
    pub async fn restart_at(&mut self, id: u64, address: SocketAddr) {
        self.host(id).bound = address;
        self.restart(id).await;
    }

    /// Kills a node like `kill -9`: it sends nothing more, and peers are not notified. Unflushed
    /// log entries survive, unless the test calls [`MemLog::lose_power`](crate::raft::MemLog).
    pub async fn crash(&mut self, id: u64) {
        let node = self.take(id);
        node.process.disconnect();
        drop(node.transport);
        node.app.shut_down(&()).await;
        self.release_directory(id);
    }

    /// Shuts a node down gracefully within `limit`.
    pub async fn stop(&mut self, id: u64, limit: Duration) -> ShutdownReport {
        let node = self.take(id);
        join_all(node.groups.values().map(RaftNode::stop)).await;
        lock(&node.serving).retain(|&group, _| group == ECHO);
        let report = node.transport.shutdown(limit).await;
        // Process exit closes the socket. quinn would otherwise hold it until every peer has had
        // time to learn of the shutdown.
        node.process.disconnect();
        self.release_directory(id);
        report
    }

    /// Gives the next incarnation a copy of the directory, because handles that the test still
    /// holds keep the original locked.
    fn release_directory(&mut self, id: u64) {
        let host = self.host(id);
        host.directory = copied(&host.directory);
    }

    /// Shuts a node down gracefully and restarts it with support for these protocol versions.
    pub async fn upgrade(&mut self, id: u64, versions: Versions) {
        self.stop(id, LIMIT).await;
        self.spec.versions.insert(id, versions);
        self.restart(id).await;
    }

    /// Shuts a node down gracefully and restarts it with another application release.
    pub async fn release(&mut self, id: u64, release: u64) {
        self.stop(id, LIMIT).await;
        self.spec.releases.insert(id, release);
        self.restart(id).await;
    }

    /// Sets a node's addresses in the rosters of all running nodes and all nodes started later.
    pub fn advertise(&mut self, node: u64, addresses: Vec<PeerAddress>) {
        for other in self.nodes() {
            let roster = other.transport.roster();
            roster.learn(node_id(node), addresses.clone()).unwrap();
        }
        self.spec.advertised.insert(node, addresses);
    }

    /// Waits until every group has a leader that all running nodes know and that accepts writes.
    pub async fn led(&self) {
        join_all(self.groups().map(|group| self.leader(group))).await;
    }

    /// Waits until `group` has a running leader that all running nodes know and that accepts
    /// writes, and returns that leader.
    pub async fn leader(&self, group: u64) -> &SimNode {
        within(async {
            loop {
                until!(self.agreed_leader(group).is_some());
                let id = self.agreed_leader(group).unwrap();
                // An earlier lease may have expired if the leader was partitioned.
                let since = Some(InstantOf::<TypeConfig>::now());
                let wait = self.node(id).group(group).raft.wait(Some(LIMIT));
                tokio::select! {
                    biased;
                    Ok(_) = wait.leader_with_quorum_acked(since, "a lease") => break self.node(id),
                    () = async { until!(self.agreed_leader(group) != Some(id)) } => {}
                }
            }
        })
        .await
    }

    fn agreed_leader(&self, group: u64) -> Option<u64> {
        self.agreed(|node| node.current_leader(group))
    }

    /// Commits a command through the group's current leader. Like a client that follows leader
    /// hints, it retries a rejected write but not one whose outcome is unknown.
    pub async fn commit(&self, group: u64, bytes: &'static str) {
        within(async {
            loop {
                match self.leader(group).await.group(group).write(bytes).await {
                    Ok(_) => return,
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
                    Err(error) => panic!("group {group}: {error}"),
                }
            }
        })
        .await;
    }

    /// Returns the terms of `groups` on every node. If two results are equal, no election took
    /// place between them.
    pub fn terms(&self, groups: &[u64]) -> Vec<u64> {
        let mut terms = Vec::new();
        for node in self.nodes() {
            terms.extend(groups.iter().map(|&group| node.term(group)));
        }
        terms
    }
}

/// Starts a Raft from the data on `disk`, and serves it on `transport` until the registration is
/// dropped.
///
/// The future is boxed so that openraft's core is compiled here, and not in each test executable.
pub fn start_raft(
    transport: &Transport,
    group: GroupId,
    config: openraft::Config,
    disk: Disk,
) -> BoxFuture<'_, (RaftNode, Registration)> {
    Box::pin(async move {
        let network = RaftFactory::new(transport, group, MemorySnapshots::new());
        let id = transport.node_id().get();
        let node = RaftNode::build(id, config, network, disk.log, disk.machine)
            .await
            .unwrap();
        let serving = serve(transport, group, node.raft.clone(), MemorySnapshots::new());
        node.raft.run();
        (node, serving.unwrap())
    })
}
