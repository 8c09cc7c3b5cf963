//! Starts, crashes, adds and removes the nodes of a managed cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use quicraft_manager::{
    ChangeOptions, ChangeReport, ClusterError, ClusterSpec, GroupRole, GroupSelection, NewGroup,
    NodeStanding, RaftManager,
};
use quicraft_transport::Dial;
use quicraft_transport::internal::frame::Versions;

use super::app::{Backup, Opened, TestApp};
use super::spec::{ManagedSpec, orders};
use crate::cluster::{Cluster, LIMIT, NodeConfig, address_of, soon};
use crate::lock;
use crate::switch::SocketOptions;

/// Returns the options of a membership change that times out after [`LIMIT`].
pub fn change() -> ChangeOptions {
    ChangeOptions::until(soon())
}

/// Selects one group of the `orders` family.
pub fn only(shard: u32) -> GroupSelection {
    GroupSelection::Some([orders(shard)].into())
}

/// A [`Cluster`] whose nodes run a [`TestApp`], and are configured from a [`ManagedSpec`].
#[derive(Debug)]
pub struct ManagedCluster {
    base: Cluster<TestApp>,
    /// The settings that nodes use from their next start.
    pub spec: ManagedSpec,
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
    pub async fn formed(spec: ManagedSpec) -> Self {
        let mut cluster = Self::new(spec);
        cluster.begin_all(&cluster.spec.founders.clone()).await;
        cluster.all_formed().await;
        cluster
    }

    /// Forms a cluster of the nodes 1 to `nodes`, with `groups` groups and default settings.
    pub async fn of(nodes: u64, groups: u32) -> Self {
        Self::formed(ManagedSpec::new(1..=nodes, groups)).await
    }

    /// Waits until every running node reports that the cluster has formed.
    pub async fn all_formed(&self) {
        for node in self.nodes() {
            if let Err(error) = node.manager.wait_for_cluster_formation(LIMIT).await {
                let formations: Vec<_> = self
                    .nodes()
                    .map(|node| (node.id, node.manager.formation()))
                    .collect();
                panic!("node {}: {error}: {formations:#?}", node.id);
            }
        }
    }

    /// Returns the manager of a running node.
    pub fn manager(&self, node: u64) -> &RaftManager {
        &self.node(node).manager
    }

    /// Returns the membership state of `node`, as applied on node `on`.
    pub fn standing(&self, on: u64, node: u64) -> Option<NodeStanding> {
        self.node(on).state().standing(node)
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

        let mut groups = Vec::new();
        for (name, &founder) in self.spec.groups.iter().zip(voters.iter().cycle()) {
            let mut group =
                NewGroup::new(name.clone(), voters.iter().copied()).bootstrapped_by(founder);
            group.learners.clone_from(&learners);
            groups.push(group);
        }

        let records = members.iter().map(|&member| self.record(member));
        let spec = ClusterSpec::new(node, records)
            .with_groups(groups)
            .in_zone(self.spec.zones.get(&node).cloned());
        // A single bootstrap node may grow without a restart, unless the test has configured its list.
        let may_grow = members.len() == 1 && !self.members.contains_key(&node);
        if may_grow || self.spec.forced.contains(&node) {
            spec.force_bootstrap()
        } else {
            spec
        }
    }

    /// Starts a new or crashed node with the data on its disks, without initializing its cluster
    /// membership.
    pub fn start(&mut self, id: u64) {
        let process = self.new_process(id);
        let disks = self.base.host(id).disk.clone();
        let spec = &self.spec;
        let config = NodeConfig {
            members: self.cluster_spec(id).members,
            dial: Dial::Eager,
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

    /// Initializes the cluster membership of a running node.
    pub async fn initialize(&self, id: u64) {
        let node = self.node(id);
        node.begin(&node.manager, self.cluster_spec(id))
            .await
            .unwrap_or_else(|error| panic!("node {id}: {error}"));
    }

    /// Starts a new or crashed node and initializes its cluster membership.
    pub async fn begin(&mut self, id: u64) {
        self.start(id);
        self.initialize(id).await;
    }

    /// Begins these nodes in order.
    pub async fn begin_all(&mut self, ids: &[u64]) {
        for &id in ids {
            self.begin(id).await;
        }
    }

    /// Kills a node like `kill -9`. Everything that it has written to its disks survives.
    pub fn crash(&mut self, id: u64) {
        let app = self.node(id).app.clone();
        self.kill(id, app.disks.copy());
        lock(&app.opened.groups).clear();
    }

    /// Kills these nodes at the same instant.
    pub fn crash_all(&mut self, ids: &[u64]) {
        for &id in ids {
            self.crash(id);
        }
    }

    /// Kills a node and begins it again immediately.
    pub async fn restart(&mut self, id: u64) {
        self.crash(id);
        self.begin(id).await;
    }

    /// Begins a crashed node under the same ID, with empty disks and an empty directory.
    pub async fn begin_empty(&mut self, id: u64) {
        self.host(id).wipe();
        self.begin(id).await;
    }

    /// Crashes a node, copies its data, and begins it again.
    pub async fn back_up(&mut self, id: u64) -> Backup {
        self.crash(id);
        let backup = self.host(id).back_up();
        self.begin(id).await;
        backup
    }

    /// Asks node `by` to add `node` to all groups, and waits until it has been added.
    pub async fn add(&self, by: u64, node: u64) -> ChangeReport {
        self.manager(by)
            .add_node(self.record(node), GroupSelection::All, &change())
            .await
            .unwrap_or_else(|error| panic!("node {node}, added by node {by}: {error}"))
    }

    /// Begins each of `nodes`, and asks node `by` to add it to all groups.
    pub async fn grow(&mut self, by: u64, nodes: &[u64]) {
        for &node in nodes {
            self.begin(node).await;
            self.add(by, node).await;
        }
    }

    /// Asks node `by` to remove `node` from the cluster.
    pub async fn remove(&self, by: u64, node: u64) -> Result<ChangeReport, ClusterError> {
        self.manager(by).remove_node(node, &change()).await
    }

    /// Asks node `by` to replace node `old` with node `new`. Returns the reports of the addition
    /// and of the removal.
    pub async fn replace(&self, by: u64, old: u64, new: u64) -> (ChangeReport, ChangeReport) {
        self.manager(by)
            .replace_node(old, self.record(new), &change())
            .await
            .unwrap()
    }

    /// Asks node `by` to give `node` this role in `orders/0`, or to remove it from the group.
    pub async fn place(
        &self,
        by: u64,
        node: u64,
        role: Option<GroupRole>,
    ) -> Result<ChangeReport, ClusterError> {
        self.manager(by).place(node, only(0), role, &change()).await
    }

    /// Asks node `by` to create a group.
    pub async fn create(&self, by: u64, group: NewGroup) -> Result<(), ClusterError> {
        self.manager(by).create_group(group, soon()).await
    }

    /// Asks node `by` to delete `orders/0`.
    pub async fn delete(&self, by: u64) {
        self.manager(by)
            .delete_group(&orders(0), soon())
            .await
            .unwrap();
    }
}
