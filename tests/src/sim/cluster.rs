//! A simulated cluster: starts its nodes and waits for links and leaders.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use openraft::BasicNode;
use openraft::async_runtime::instant::Instant;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::type_config::alias::InstantOf;
use quicraft_certs::{Authority, ClusterName, CredentialStore};
use quicraft_transport::frame::Versions;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, serve};
use quicraft_transport::{
    GroupId, Incarnation, IncarnationError, PeerAddress, Roster, RosterEntry, Transport,
};
use tokio::time::{sleep, timeout};

use super::faults::name_of;
use super::home::{Disk, Home, issue, node_id};
use super::names::Names;
use super::node::{SimGroup, SimNode};
use super::sink::{ECHO, Sink};
use super::spec::{HOLE, LIMIT, MS, SimSpec};
use crate::raft::{RaftNode, TypeConfig};
use crate::switch::Switch;

/// A cluster on a switch.
#[derive(Debug)]
pub struct SimCluster {
    /// The simulated network.
    pub switch: Switch,
    /// The CA that issues the cluster's certificates.
    pub authority: Authority,
    /// The cluster's name resolver.
    pub names: Names,
    spec: SimSpec,
    homes: BTreeMap<u64, Home>,
    nodes: BTreeMap<u64, SimNode>,
}

impl SimCluster {
    /// Starts all nodes, waits for a link between each pair, and bootstraps all groups. Returns
    /// once every group has a leader that all nodes know and that accepts writes.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`]. The other methods that wait use the same limit.
    pub async fn start(spec: SimSpec) -> Self {
        let cluster = Self::start_unlinked(spec).await;
        cluster.linked().await;
        let members: BTreeMap<u64, BasicNode> = cluster
            .homes
            .keys()
            .map(|&id| (id, BasicNode::default()))
            .collect();
        for group in cluster.groups() {
            let raft = &cluster.node(1).group(group).raft;
            if let Err(error) = raft.initialize(members.clone()).await {
                panic!("cannot bootstrap group {group}: {error}");
            }
        }
        cluster.led().await;
        for hosted in cluster.nodes().flat_map(|node| node.groups.values()) {
            hosted.node.bootstrapped(LIMIT).await;
        }
        cluster
    }

    /// Starts all nodes without waiting for links or bootstrapping groups.
    pub async fn start_unlinked(spec: SimSpec) -> Self {
        let switch = Switch::new(spec.seed);
        switch.set_default(spec.conditions.clone());
        let cluster = ClusterName::new("sim.example");
        let authority = cluster
            .ok()
            .and_then(|name| Authority::with_clock(name, spec.clock.clone()).ok());
        let Some(authority) = authority else {
            panic!("the cluster's name is valid, and so is its authority");
        };
        let homes = (1..=spec.nodes)
            .map(|id| (id, Home::new(&authority, id, &spec)))
            .collect();
        let mut cluster = Self {
            switch,
            authority,
            names: Names::default(),
            spec,
            homes,
            nodes: BTreeMap::new(),
        };
        for (&id, home) in &cluster.homes {
            cluster.names.set(&name_of(id).0, home.bound.clone());
        }
        for &(guarded, other) in &cluster.spec.guarded {
            let (guarded, other) = (cluster.address(guarded), cluster.address(other));
            cluster.switch.guard(guarded.ip(), other.ip(), HOLE);
        }
        for id in 1..=cluster.spec.nodes {
            cluster.boot(id).await;
        }
        cluster
    }

    /// Returns the cluster's settings.
    pub const fn spec(&self) -> &SimSpec {
        &self.spec
    }

    /// Returns the group IDs.
    pub fn groups(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.spec.groups
    }

    /// Returns a running node.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn node(&self, id: u64) -> &SimNode {
        match self.nodes.get(&id) {
            Some(node) => node,
            None => panic!("node {id} is not running"),
        }
    }

    /// Returns the running nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &SimNode> + Clone {
        self.nodes.values()
    }

    /// Removes a running node from the cluster, so that the caller can stop it in its own way.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn take(&mut self, id: u64) -> SimNode {
        match self.nodes.remove(&id) {
            Some(node) => node,
            None => panic!("node {id} is not running"),
        }
    }

    pub(super) async fn boot(&mut self, id: u64) {
        let incarnation = self.incarnation(id).await;
        let home = &self.homes[&id];
        let socket = match home.bound[..] {
            [address] => self.switch.socket(address),
            [v6, v4] => self.switch.dual_socket(v6, v4),
            _ => panic!("node {id} must have one address, or one of each family"),
        };
        let versions = self.spec.versions.get(&id).copied();
        let started = Transport::builder(Arc::clone(&home.credentials))
            .incarnation(incarnation)
            .config(self.spec.transport.clone())
            .roster(self.roster())
            .resolver(Arc::new(self.names.clone()))
            .abstract_socket(socket, self.switch.runtime())
            .speaking(versions.unwrap_or(Versions::SPOKEN))
            .release(self.spec.releases.get(&id).copied().unwrap_or_default())
            .start();
        let transport =
            started.unwrap_or_else(|error| panic!("node {id} failed to start: {error}"));
        let serving = self.spec.echo.then(|| {
            let serving = transport.register(ECHO, Arc::new(home.sink.clone()));
            serving.unwrap_or_else(|error| panic!("node {id}: {error}"))
        });
        let mut groups = BTreeMap::new();
        for (&group, disk) in &home.disks {
            let hosted = host(&transport, id, group, disk.clone(), &self.spec).await;
            groups.insert(group, hosted);
        }
        let node = SimNode {
            id,
            transport,
            groups,
            serving,
        };
        self.nodes.insert(id, node);
    }

    /// Returns the roster that every node starts with.
    fn roster(&self) -> Roster {
        let roster = Roster::closed();
        for &node in self.homes.keys() {
            let mut entry = RosterEntry::new(node_id(node), self.advertised(node));
            entry.dial = self.spec.dial;
            if let Err(error) = roster.insert(entry) {
                panic!("node {node} does not fit the roster: {error}");
            }
        }
        roster
    }

    fn advertised(&self, node: u64) -> Vec<PeerAddress> {
        if let Some(advertised) = self.spec.advertised.get(&node) {
            return advertised.clone();
        }
        if self.spec.named {
            return vec![name_of(node).1];
        }
        let bound = &self.homes[&node].bound;
        bound.iter().map(|&address| address.into()).collect()
    }

    /// Returns a node's next incarnation. Waits for the previous one's lock, which is held until
    /// its last task ends.
    async fn incarnation(&self, id: u64) -> Incarnation {
        if !self.spec.persisted {
            return Incarnation::unordered();
        }
        let directory = self.homes[&id].directory.path();
        let unlocked = async {
            loop {
                match Incarnation::persisted(directory) {
                    Ok(incarnation) => return incarnation,
                    Err(IncarnationError::Locked(_)) => sleep(MS).await,
                    Err(error) => panic!("node {id}: {error}"),
                }
            }
        };
        match timeout(LIMIT, unlocked).await {
            Ok(incarnation) => incarnation,
            Err(_) => panic!("node {id} still runs {LIMIT:?} after it was dropped"),
        }
    }

    /// Waits until both ends of every pair of running nodes report a link.
    pub async fn linked(&self) {
        for node in self.nodes() {
            for other in self.nodes().filter(|other| other.id != node.id) {
                node.link_up(other.id).await;
            }
        }
    }

    /// Waits until every group has a leader that all running nodes know and that accepts writes.
    pub async fn led(&self) {
        join_all(self.groups().map(|group| self.leader(group))).await;
    }

    /// Waits until `group` has a running leader that all running nodes know and that accepts
    /// writes, and returns that leader.
    pub async fn leader(&self, group: u64) -> &SimNode {
        let leading = async {
            loop {
                if let Some(id) = self.agreed_leader(group) {
                    // An earlier lease may have expired if the leader was partitioned.
                    let since = Some(InstantOf::<TypeConfig>::now());
                    let wait = self.node(id).group(group).raft.wait(Some(LIMIT));
                    let replaced = async {
                        while self.agreed_leader(group) == Some(id) {
                            sleep(10 * MS).await;
                        }
                    };
                    tokio::select! {
                        biased;
                        Ok(_) = wait.leader_with_quorum_acked(since, "a lease") => return id,
                        () = replaced => {}
                    }
                }
                sleep(10 * MS).await;
            }
        };
        match timeout(LIMIT, leading).await {
            Ok(leader) => self.node(leader),
            Err(_) => panic!("group {group} has no agreed leader with a lease after {LIMIT:?}"),
        }
    }

    /// Commits a command through the group's current leader. Like a client that follows leader
    /// hints, it retries a rejected write but not one whose outcome is unknown.
    ///
    /// # Panics
    ///
    /// If the outcome of the write is unknown, or no node accepts it within [`LIMIT`].
    pub async fn commit(&self, group: u64, bytes: &'static str) {
        let committed = async {
            loop {
                let leader = self.leader(group).await;
                match leader.group(group).write(bytes).await {
                    Ok(_) => return,
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
                    Err(error) => panic!("group {group}: {error}"),
                }
            }
        };
        if timeout(LIMIT, committed).await.is_err() {
            panic!("group {group} did not commit within {LIMIT:?}");
        }
    }

    fn agreed_leader(&self, group: u64) -> Option<u64> {
        let mut known = self.nodes().map(|node| node.current_leader(group));
        let first = known.next().flatten()?;
        let agreed = known.all(|leader| leader == Some(first));
        (agreed && self.nodes.contains_key(&first)).then_some(first)
    }

    /// Issues new credentials for `node`, so that a second process can use its identity.
    pub fn credentials(&self, node: u64) -> Arc<CredentialStore> {
        CredentialStore::new(issue(&self.authority, node))
    }

    /// Returns a node's address as seen on the network. For a dual-stack node, this is the IPv6
    /// address.
    pub fn address(&self, node: u64) -> SocketAddr {
        self.seen(node)[0]
    }

    /// Returns the sink that `node` serves across restarts if the spec sets `echo`.
    pub fn sink(&self, node: u64) -> &Sink {
        &self.homes[&node].sink
    }

    pub(super) fn credentials_of(&self, node: u64) -> &Arc<CredentialStore> {
        &self.homes[&node].credentials
    }

    pub(super) fn seen(&self, node: u64) -> &[SocketAddr] {
        &self.homes[&node].seen
    }

    pub(super) fn home_mut(&mut self, node: u64) -> &mut Home {
        match self.homes.get_mut(&node) {
            Some(home) => home,
            None => panic!("there is no node {node}"),
        }
    }

    pub(super) const fn spec_mut(&mut self) -> &mut SimSpec {
        &mut self.spec
    }
}

async fn host(transport: &Transport, id: u64, group: u64, disk: Disk, spec: &SimSpec) -> SimGroup {
    let group = GroupId::new(group);
    let network = RaftFactory::new(transport, group, MemorySnapshots::new());
    let built = RaftNode::build(id, spec.raft.clone(), network, disk.log, disk.machine).await;
    let node = built.unwrap_or_else(|error| panic!("node {id}, group {group}: {error}"));
    let served = serve(transport, group, node.raft.clone(), MemorySnapshots::new());
    let serving = served.unwrap_or_else(|error| panic!("node {id}: {error}"));
    node.raft.run();
    SimGroup { node, serving }
}
