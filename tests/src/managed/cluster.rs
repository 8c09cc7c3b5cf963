//! A managed cluster: starts and crashes its nodes, and checks the data that they retain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use openraft::storage::RaftLogStorage as _;
use quicraft_certs::{Authority, ClusterName};
use quicraft_manager::{
    ChangeOptions, ChangeReport, ClusterSpec, GroupName, GroupSelection, NewGroup, NodeRecord,
    RaftManager,
};
use quicraft_transport::frame::Versions;
use quicraft_transport::{Incarnation, Roster, RosterEntry, Transport};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::home::{Backup, Home};
use super::load::{Load, Requests, ServingNodes, assert_kept};
use super::meta::MetaMachine;
use super::node::{Hosted, ManagedNode, Opened};
use super::opener::Opener;
use super::spec::ManagedSpec;
use crate::sim::{LIMIT, MS, address_of, node_id};
use crate::switch::Switch;

/// How long the manager of a crashed node keeps running. After a second, everything it had started
/// has failed, and any side effects would be visible to a test.
const REMAINS: Duration = Duration::from_secs(1);

/// A cluster of managed nodes on a switch.
#[derive(Debug)]
pub struct ManagedCluster {
    /// The simulated network.
    pub switch: Switch,
    authority: Authority,
    spec: ManagedSpec,
    homes: BTreeMap<u64, Home>,
    /// Each node's configured members, if they differ from the bootstrap nodes plus the node
    /// itself.
    members: BTreeMap<u64, Vec<u64>>,
    nodes: BTreeMap<u64, ManagedNode>,
    serving: ServingNodes,
    /// Tasks that shut down the managers of crashed nodes.
    remains: JoinSet<()>,
}

impl ManagedCluster {
    /// Creates a cluster with a network but no nodes.
    ///
    /// # Panics
    ///
    /// Never, because the cluster name is valid.
    pub fn new(spec: ManagedSpec) -> Self {
        let switch = Switch::new(spec.seed);
        switch.set_default(spec.conditions.clone());
        let name = ClusterName::new("managed.example").ok();
        let Some(authority) = name.and_then(|name| Authority::new(name).ok()) else {
            panic!("the cluster's name is valid, and so is its authority");
        };
        Self {
            switch,
            authority,
            spec,
            homes: BTreeMap::new(),
            members: BTreeMap::new(),
            nodes: BTreeMap::new(),
            serving: ServingNodes::default(),
            remains: JoinSet::new(),
        }
    }

    /// Returns the cluster's settings.
    pub const fn spec(&self) -> &ManagedSpec {
        &self.spec
    }

    /// Returns the settings that nodes use from their next start.
    pub const fn spec_mut(&mut self) -> &mut ManagedSpec {
        &mut self.spec
    }

    /// Starts all bootstrap nodes and waits until each reports that the cluster has formed.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`].
    pub async fn formed(spec: ManagedSpec) -> Self {
        let mut cluster = Self::new(spec);
        for id in cluster.spec.founders.clone() {
            cluster.begin(id).await;
        }
        cluster.all_formed(LIMIT).await;
        cluster
    }

    /// Waits until every running node reports that the cluster has formed.
    ///
    /// # Panics
    ///
    /// If a node does not report it within `limit`.
    pub async fn all_formed(&self, limit: Duration) {
        for node in self.nodes() {
            if let Err(error) = node.manager.wait_for_cluster_formation(limit).await {
                let all = self.nodes().map(|node| (node.id, node.manager.formation()));
                panic!(
                    "node {}: {error}; all: {:#?}",
                    node.id,
                    all.collect::<Vec<_>>()
                );
            }
        }
    }

    /// Sets the member list that `node` is configured with from now on.
    pub fn configure(&mut self, node: u64, members: impl IntoIterator<Item = u64>) {
        self.members.insert(node, members.into_iter().collect());
    }

    /// Returns the record of `node`, which contains its current address.
    pub fn record(&self, node: u64) -> NodeRecord {
        NodeRecord::new(node, [self.address(node).to_string()])
    }

    /// Returns the address that `node` binds to.
    pub fn address(&self, node: u64) -> SocketAddr {
        let home = self.homes.get(&node);
        home.map_or_else(|| address_of(node), |home| home.address)
    }

    /// Makes `node` bind to the address of node `number` from its next start. Peers are not
    /// notified.
    pub fn move_to(&mut self, node: u64, number: u64) {
        self.home_mut(node).address = address_of(number);
    }

    /// Sets the protocol versions that `node` supports from its next start.
    pub fn speak(&mut self, node: u64, versions: Versions) {
        self.spec.versions.insert(node, versions);
    }

    /// Sets the application release that `node` reports from its next start.
    pub fn release(&mut self, node: u64, release: u64) {
        self.spec.releases.insert(node, release);
    }

    /// Returns the cluster configuration of `node`.
    pub fn cluster_spec(&self, node: u64) -> ClusterSpec {
        // Sort the members, so that all nodes choose the same bootstrap node for each group.
        let members: BTreeSet<_> = match self.members.get(&node) {
            Some(members) => members.iter().copied().collect(),
            None => self.spec.founders.iter().copied().chain([node]).collect(),
        };
        let (learners, voters): (BTreeSet<_>, BTreeSet<_>) = members
            .iter()
            .partition(|id| self.spec.learners.contains(id));
        let groups = self.spec.groups.iter().zip(voters.iter().cycle());
        let groups = groups.map(|(name, &founder)| {
            let mut group =
                NewGroup::new(name.clone(), voters.iter().copied()).bootstrapped_by(founder);
            group.learners.clone_from(&learners);
            group
        });
        let records = members.iter().map(|&member| self.record(member));
        let spec = ClusterSpec::new(node, records).with_groups(groups.collect::<Vec<_>>());
        let spec = spec.in_zone(self.spec.zones.get(&node).cloned());
        if self.spec.forced.contains(&node) {
            spec.force_bootstrap()
        } else {
            spec
        }
    }

    /// Starts a new or crashed node and initializes its cluster membership.
    ///
    /// # Panics
    ///
    /// If initialization fails.
    pub async fn begin(&mut self, id: u64) {
        self.start(id);
        self.initialize(id).await;
    }

    /// Asks node `by` to add `node` to all groups. `node` need not be running.
    ///
    /// # Panics
    ///
    /// If it has not been added to all groups within [`LIMIT`].
    pub async fn add(&self, by: u64, node: u64) -> ChangeReport {
        let manager = &self.node(by).manager;
        let options = ChangeOptions::until(Instant::now() + LIMIT);
        let added = manager.add_node(self.record(node), GroupSelection::All, &options);
        match added.await {
            Ok(report) => report,
            Err(error) => panic!("node {node}, added by node {by}: {error}"),
        }
    }

    /// Initializes the cluster membership of a running node.
    ///
    /// # Panics
    ///
    /// If initialization fails.
    pub async fn initialize(&self, id: u64) {
        let node = self.node(id);
        if let Err(error) = node
            .opener
            .begin(&node.manager, self.cluster_spec(id))
            .await
        {
            panic!("node {id}: {error}");
        }
    }

    /// Returns a running node.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn node(&self, id: u64) -> &ManagedNode {
        match self.nodes.get(&id) {
            Some(node) => node,
            None => panic!("node {id} is not running"),
        }
    }

    /// Returns the running nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &ManagedNode> + Clone {
        self.nodes.values()
    }

    /// Starts a new or crashed node with the data on its disks.
    ///
    /// # Panics
    ///
    /// If the node is already running or fails to start.
    pub fn start(&mut self, id: u64) {
        assert!(
            !self.nodes.contains_key(&id),
            "node {id} is already running"
        );
        let (address, roster) = (self.address(id), self.roster(id));
        let authority = &self.authority;
        let home = self
            .homes
            .entry(id)
            .or_insert_with(|| Home::new(authority, id));
        let incarnation = match self.spec.persisted {
            true => Incarnation::persisted(home.directory.path()),
            false => Ok(Incarnation::unordered()),
        };
        let incarnation = incarnation.unwrap_or_else(|error| panic!("node {id}: {error}"));
        let versions = self.spec.versions.get(&id).copied();
        let started = Transport::builder(Arc::clone(&home.credentials))
            .incarnation(incarnation)
            .config(self.spec.transport.clone())
            .roster(roster)
            .abstract_socket(self.switch.socket(address), self.switch.runtime())
            .speaking(versions.unwrap_or(Versions::SPOKEN))
            .release(self.spec.releases.get(&id).copied().unwrap_or_default())
            .start();
        let transport =
            started.unwrap_or_else(|error| panic!("node {id} failed to start: {error}"));
        let manager = RaftManager::new(transport.handle(), self.spec.manager.clone());
        let manager = manager.unwrap_or_else(|error| panic!("node {id}: {error}"));
        let (down, _) = watch::channel(false);
        let opener = Opener {
            raft: Arc::new(self.spec.raft.clone()),
            disks: self.homes[&id].disks.clone(),
            opened: Opened::default(),
            ids: self.spec.ids.clone(),
        };
        let node = ManagedNode {
            id,
            transport,
            manager,
            meta: self.homes[&id].disks.meta.machine.clone(),
            opened: opener.opened.clone(),
            opener,
            down,
            tasks: std::sync::Mutex::default(),
        };
        self.serving.open(id, node.client_access());
        self.nodes.insert(id, node);
    }

    /// Returns a roster of the configured members, which `node` may contact before it knows the
    /// cluster.
    fn roster(&self, node: u64) -> Roster {
        let roster = Roster::closed();
        for record in self.cluster_spec(node).members {
            let entry = RosterEntry::new(node_id(record.node), record.peer_addresses());
            if let Err(error) = roster.insert(entry) {
                panic!("node {} does not fit the roster: {error}", record.node);
            }
        }
        roster
    }

    /// Kills a node like `kill -9`: it sends and stores nothing more, and peers are not notified.
    ///
    /// # Panics
    ///
    /// If the node is not running. This also applies to the other faults.
    pub fn crash(&mut self, id: u64) {
        let Some(node) = self.nodes.remove(&id) else {
            panic!("node {id} is not running");
        };
        assert!(
            self.switch.crash(self.address(id)),
            "node {id} has no socket"
        );
        self.serving.close(id);
        self.home_mut(id).cut_off();
        node.down.send_replace(true);
        node.opened.clear();
        let mut tasks = node
            .tasks
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        tasks.abort_all();
        drop(node.transport);
        let manager = node.manager;
        self.remains.spawn(async move {
            sleep(REMAINS).await;
            drop(manager.shutdown().await);
        });
    }

    /// Restarts a crashed node under the same ID, with empty disks and an empty directory.
    pub fn start_empty(&mut self, id: u64) {
        self.home_mut(id).lose();
        self.start(id);
    }

    /// Crashes a node, copies its data, and starts it again.
    pub async fn back_up(&mut self, id: u64) -> Backup {
        self.crash(id);
        let backup = self.home_mut(id).back_up();
        self.begin(id).await;
        backup
    }

    /// Replaces the data of a crashed node with a backup.
    pub fn restore(&mut self, id: u64, backup: &Backup) {
        self.home_mut(id).restore(backup);
    }

    /// Gives a crashed node an earlier state machine of the meta group, and a log that does not
    /// record what was committed.
    ///
    /// # Panics
    ///
    /// Never, because the log is in memory.
    pub async fn set_meta_back(&mut self, id: u64, machine: MetaMachine) {
        let disk = &mut self.home_mut(id).disks.meta;
        disk.machine = machine;
        if let Err(error) = disk.log.save_committed(None).await {
            panic!("node {id}: {error}");
        }
    }

    /// Pauses a node like SIGSTOP. See [`Switch::pause`] for what is not modelled.
    pub fn pause(&self, id: u64) {
        assert!(
            self.switch.pause(self.address(id)),
            "node {id} has no socket"
        );
    }

    /// Resumes a paused node.
    pub fn resume(&self, id: u64) {
        self.switch.resume(self.address(id));
    }

    /// Stops load clients from sending new requests to `node`.
    pub fn close_door(&self, node: u64) {
        self.serving.close(node);
    }

    /// Starts a load on all initial groups. Each request times out after `limit`.
    pub fn load(&self, limit: Duration) -> Load {
        Load::start(&self.serving, &self.spec.groups, self.spec.seed, limit)
    }

    /// Checks that every running voter has applied each acknowledged write exactly once and in the
    /// same order, and that no read was stale.
    ///
    /// # Panics
    ///
    /// If a check fails, or the voters do not converge within [`LIMIT`].
    pub async fn assert_kept(&self, requests: &Requests) {
        assert!(
            requests.stale_reads.is_empty(),
            "{:?}",
            requests.stale_reads
        );
        for (group, acknowledged) in &requests.acknowledged {
            let voters = self.voters(group);
            let mut members = self.members(group);
            members.retain(|node, _| voters.contains(node));
            assert!(
                members.len() * 2 > voters.len(),
                "{group}: of the voters {voters:?}, only {:?} are running",
                members.keys()
            );
            Self::assert_applied(group, &members, acknowledged).await;
        }
    }

    /// Waits until `members` have applied the same entries, then checks that no acknowledged write
    /// is missing and no write was applied twice.
    ///
    /// # Panics
    ///
    /// If a check fails, or the members do not converge within [`LIMIT`].
    pub async fn assert_applied(
        group: &GroupName,
        members: &BTreeMap<u64, Hosted>,
        acknowledged: &[String],
    ) {
        assert_kept(group, members, acknowledged, Instant::now() + LIMIT).await;
    }

    /// Returns the running nodes on which `group` is open.
    pub fn members(&self, group: &GroupName) -> BTreeMap<u64, Hosted> {
        let members = self.nodes();
        let members = members.filter_map(|node| Some((node.id, node.opened.get(group)?)));
        members.collect()
    }

    /// Returns the desired voters of `group`, according to the most up-to-date node.
    fn voters(&self, group: &GroupName) -> Vec<u64> {
        let states = self.nodes().map(|node| {
            let applied = node.meta.applied_id().map(|id| id.index);
            (applied, node.state())
        });
        let newest = states.max_by_key(|(applied, _)| *applied);
        let record = newest.and_then(|(_, state)| state.groups.get(group).cloned());
        record.map_or_else(Vec::new, |record| record.voters.into_iter().collect())
    }

    /// Waits until `holds` returns true.
    ///
    /// # Panics
    ///
    /// If that takes longer than `limit`.
    pub async fn until(&self, limit: Duration, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let waiting = async {
            while !holds(self) {
                sleep(10 * MS).await;
            }
        };
        if timeout(limit, waiting).await.is_err() {
            let states = self.nodes().map(|node| (node.id, node.state()));
            panic!(
                "timed out after {limit:?} waiting for: {what}; {:#?}",
                states.collect::<Vec<_>>()
            );
        }
    }

    fn home_mut(&mut self, node: u64) -> &mut Home {
        match self.homes.get_mut(&node) {
            Some(home) => home,
            None => panic!("there is no node {node}"),
        }
    }
}
