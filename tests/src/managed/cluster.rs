//! A managed cluster: starts and crashes its nodes, and checks the data that they retain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftLogStorage as _;
use quicraft_manager::{
    ChangeOptions, ChangeReport, ClusterSpec, GroupName, GroupSelection, NewGroup,
};
use quicraft_transport::frame::Versions;
use tokio::time::{Instant, sleep, timeout};

use super::app::{Backup, Hosted, Opened, TestApp};
use super::load::{Load, Requests, assert_kept};
use super::meta::MetaMachine;
use super::spec::ManagedSpec;
use crate::cluster::{Cluster, NodeConfig};
use crate::lock;
use crate::sim::{LIMIT, MS, address_of};
use crate::switch::SocketOptions;

/// A [`Cluster`] whose nodes run a [`TestApp`], and are configured from a [`ManagedSpec`].
#[derive(Debug)]
pub struct ManagedCluster {
    base: Cluster<TestApp>,
    spec: ManagedSpec,
    /// Each node's configured members, if they differ from the bootstrap nodes plus the node
    /// itself.
    members: BTreeMap<u64, Vec<u64>>,
}

impl Deref for ManagedCluster {
    type Target = Cluster<TestApp>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

impl DerefMut for ManagedCluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.base
    }
}

impl ManagedCluster {
    /// Creates a cluster with a network but no nodes.
    pub fn new(spec: ManagedSpec) -> Self {
        Self {
            base: Cluster::new(spec.seed, spec.conditions.clone()),
            spec,
            members: BTreeMap::new(),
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

    /// Starts all bootstrap nodes without initializing a cluster, for tests that open their own
    /// groups.
    pub fn started(spec: ManagedSpec) -> Self {
        let mut cluster = Self::new(spec);
        for id in cluster.spec.founders.clone() {
            cluster.start(id);
        }
        cluster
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

    /// Makes `node` bind to the address of node `number` from its next start. Peers are not
    /// notified.
    pub fn move_to(&mut self, node: u64, number: u64) {
        self.host(node).bound = address_of(number);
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
        if let Err(error) = node.begin(&node.manager, self.cluster_spec(id)).await {
            panic!("node {id}: {error}");
        }
    }

    /// Starts a new or crashed node with the data on its disks.
    ///
    /// # Panics
    ///
    /// If the node is already running or fails to start.
    pub fn start(&mut self, id: u64) {
        let process = self.new_process(id);
        let (disks, spec) = (self.base.host(id).disk.clone(), &self.spec);
        let config = NodeConfig {
            members: self.cluster_spec(id).members,
            transport: spec.transport.clone(),
            manager: spec.manager.clone(),
            versions: spec.versions.get(&id).copied().unwrap_or(Versions::SPOKEN),
            release: spec.releases.get(&id).copied().unwrap_or_default(),
            socket: SocketOptions::default(),
            persisted: spec.persisted,
        };
        let app = TestApp {
            meta: disks.meta.machine.clone(),
            opened: Opened::default(),
            raft: Arc::new(spec.raft.clone()),
            disks,
            ids: spec.ids.clone(),
        };
        self.launch(process, &config, app);
    }

    /// Kills a node like `kill -9`. Everything that it has written to its disks survives.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn crash(&mut self, id: u64) {
        let app = self.node(id).app.clone();
        self.kill(id, app.disks.copy());
        lock(&app.opened.groups).clear();
    }

    /// Restarts a crashed node under the same ID, with empty disks and an empty directory.
    pub fn start_empty(&mut self, id: u64) {
        self.host(id).wipe();
        self.start(id);
    }

    /// Crashes a node, copies its data, and starts it again.
    pub async fn back_up(&mut self, id: u64) -> Backup {
        self.crash(id);
        let backup = self.host(id).back_up();
        self.begin(id).await;
        backup
    }

    /// Gives a crashed node an earlier state machine of the meta group, and a log that does not
    /// record what was committed.
    ///
    /// # Panics
    ///
    /// Never, because the log is in memory.
    pub async fn set_meta_back(&mut self, id: u64, machine: MetaMachine) {
        let disk = &mut self.host(id).disk.meta;
        disk.machine = machine;
        if let Err(error) = disk.log.save_committed(None).await {
            panic!("node {id}: {error}");
        }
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
}
