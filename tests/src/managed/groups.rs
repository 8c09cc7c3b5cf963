//! Opens, inspects and uses the groups of a managed cluster.

use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use quicraft_manager::internal::{GroupGoal, GroupStep};
use quicraft_manager::{
    GroupName, GroupOperations as _, GroupRole, GroupStatus, Proposed, RequestError,
    RequestOptions, StartGroupError,
};
use quicraft_transport::GroupId;
use tokio::time::sleep;

use super::{Hosted, ManagedCluster, ManagedSpec, meta_name, orders};
use crate::cluster::{LIMIT, MS, soon};
use crate::raft::TypeConfig;
use crate::until;

/// The round trip in a cluster from [`ManagedCluster::with_group`].
pub const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The role of a voter.
pub const VOTER: Option<GroupRole> = Some(GroupRole::Voter);
/// The role of a learner.
pub const LEARNER: Option<GroupRole> = Some(GroupRole::Learner);

/// The result of a proposal.
pub type Written = Result<Proposed<TypeConfig>, RequestError>;

/// Returns the options of a proposal that runs at most once, and times out after [`LIMIT`].
pub fn once() -> RequestOptions {
    RequestOptions::until(soon())
}

impl ManagedCluster {
    /// Starts the nodes 1 to `nodes` without a meta group, and `orders/0` on `voters`.
    pub async fn with_group(nodes: u64, voters: &[u64]) -> Self {
        Self::with_group_in(ManagedSpec::without_groups(nodes, ROUND_TRIP), voters).await
    }

    /// Starts the nodes of `spec` without a meta group, and `orders/0` on `voters`.
    pub async fn with_group_in(spec: ManagedSpec, voters: &[u64]) -> Self {
        let cluster = Self::started(spec);
        cluster.bootstrap(0, voters).await;
        cluster
    }

    /// Opens a group of the `orders` family on `node`, without the help of a meta group.
    pub async fn open(&self, node: u64, shard: u32) -> Result<(), StartGroupError> {
        let node = self.node(node);
        let id = GroupId::new(u64::from(shard) + 1);
        node.open(&node.manager, orders(shard), id).await
    }

    /// Opens a group on `voters`, lets the first of them bootstrap it, and waits for its leader.
    pub async fn bootstrap(&self, shard: u32, voters: &[u64]) {
        for &node in voters {
            self.open(node, shard).await.unwrap();
        }
        let records = voters.iter().map(|&node| self.record(node)).collect();
        let first = self.replica_of(voters[0], shard);
        first.bootstrap(records).await.unwrap();
        until!(self.leader_of(shard).is_some());
        // On openraft 0.10.2, a follower can know its leader before it has any entry.
        for &node in voters {
            let wait = self.replica_of(node, shard).raft().wait(Some(LIMIT));
            wait.applied_index_at_least(Some(1), "").await.unwrap();
        }
    }

    /// Returns the replica of `orders/0` on `node`.
    pub fn replica(&self, node: u64) -> Hosted {
        self.replica_of(node, 0)
    }

    /// Returns the replica of a group of the `orders` family on `node`.
    pub fn replica_of(&self, node: u64, shard: u32) -> Hosted {
        self.node(node)
            .opened
            .get(&orders(shard))
            .unwrap_or_else(|| panic!("orders/{shard} is not open on node {node}"))
    }

    /// Returns the running nodes on which a group of the `orders` family is open.
    pub fn hosts(&self, shard: u32) -> Vec<u64> {
        self.nodes()
            .filter(|node| node.opened.get(&orders(shard)).is_some())
            .map(|node| node.id)
            .collect()
    }

    /// Returns the status of `orders/0` on `node`.
    pub fn status(&self, node: u64) -> GroupStatus {
        self.replica(node).status()
    }

    /// Returns the commands that `node` has applied to `orders/0`, or none if it is not open.
    pub fn applied(&self, node: u64) -> Vec<String> {
        match self.node(node).opened.get(&orders(0)) {
            Some(replica) => replica.bodies(),
            None => Vec::new(),
        }
    }

    /// Returns the voters of any group as `node` knows them, or none if the group is not open.
    pub fn voters(&self, node: u64, group: &GroupName) -> Vec<u64> {
        match self.manager(node).operations(group) {
            Ok(group) => group.status().voters,
            Err(_) => Vec::new(),
        }
    }

    /// Returns the term of every group on every running node. If two results are equal, no
    /// election took place between them.
    pub fn terms(&self) -> Vec<String> {
        self.nodes()
            .flat_map(|node| node.manager.group_status())
            .map(|status| status.term)
            .collect()
    }

    /// Returns the leader lease of `orders/0`. This is the group's maximum election timeout, which
    /// is slightly longer than the configured one because groups are staggered.
    pub fn lease(&self) -> Duration {
        let replica = self.replica(self.hosts(0)[0]);
        Duration::from_millis(replica.raft().config().election_timeout_max)
    }

    /// Returns the running leader of a group, if all running replicas agree on it.
    pub fn leader_of(&self, shard: u32) -> Option<u64> {
        let name = orders(shard);
        let hosts = self.nodes().filter(|node| node.opened.get(&name).is_some());
        let mut known = hosts.map(|node| node.leader(&name));
        let leader = known.next()??;
        let is_agreed = known.all(|other| other == Some(leader));
        if !is_agreed || self.running(leader).is_none() {
            return None;
        }
        Some(leader)
    }

    /// Waits until all running replicas of `orders/0` agree on a leader, and returns it.
    pub async fn leader(&self) -> u64 {
        until!(self.leader_of(0).is_some());
        self.leader_of(0).unwrap()
    }

    /// Waits for a leader of `orders/0`, and returns it followed by two other replicas.
    pub async fn roles(&self) -> [u64; 3] {
        let leader = self.leader().await;
        let mut others = self.hosts(0);
        others.retain(|&node| node != leader);
        [leader, others[0], others[1]]
    }

    /// Proposes a command to `orders/0` on `node`.
    pub async fn propose(
        &self,
        node: u64,
        body: impl Into<Bytes>,
        options: RequestOptions,
    ) -> Written {
        self.replica(node).submit(body, options).await
    }

    /// Proposes a command that runs at most once, and waits until it has been applied.
    pub async fn write(&self, node: u64, body: impl Into<Bytes>) -> Proposed<TypeConfig> {
        self.propose(node, body, once())
            .await
            .unwrap_or_else(|error| panic!("node {node}: {error}"))
    }

    /// Proposes a command that may be retried, as is necessary while links are lost.
    pub async fn try_write(&self, node: u64, body: impl Into<Bytes>) -> Written {
        self.propose(node, body, once().idempotent()).await
    }

    /// Makes a linearizable read of `orders/0` on `node`.
    pub async fn read(&self, node: u64) -> Result<u64, RequestError> {
        self.replica(node).read(ReadPolicy::ReadIndex, soon()).await
    }

    /// Asks node `by` to transfer the leadership of any group to node `to`, and waits for it.
    pub async fn transfer(&self, by: u64, group: &GroupName, to: u64) {
        self.manager(by).transfer(group, to, soon()).await.unwrap();
    }

    /// Fails the disk of the leader of `orders/0`, which stops its Raft but not its process.
    /// Returns that node.
    pub async fn fail_leader(&self) -> u64 {
        let leader = self.leader().await;
        self.replica(leader).log.fail();
        let last = self.propose(leader, "last", once()).await;
        assert!(matches!(last, Err(RequestError::Failed { .. })), "{last:?}");
        leader
    }

    /// Returns the goal that `node` has this role in a group.
    pub fn goal(&self, node: u64, role: Option<GroupRole>) -> GroupGoal {
        GroupGoal::new(self.record(node), role)
    }

    /// Requests membership steps of `orders/0` on node `on` until `node` has this role. Returns the
    /// steps.
    pub async fn drive(&self, on: u64, node: u64, role: Option<GroupRole>) -> Vec<GroupStep> {
        self.drive_to(on, self.goal(node, role)).await
    }

    /// Requests membership steps of `orders/0` on node `on` until `goal` is reached. Returns the
    /// steps.
    pub async fn drive_to(&self, on: u64, goal: GroupGoal) -> Vec<GroupStep> {
        let deadline = soon();
        let mut steps = Vec::new();
        while steps.last() != Some(&GroupStep::Done) {
            let changed = self
                .replica(on)
                .change(goal.clone(), deadline)
                .await
                .unwrap_or_else(|error| panic!("after {steps:?}: {error}"));
            steps.push(changed.step);
            if let GroupStep::AwaitLag { .. } = changed.step {
                sleep(20 * MS).await;
            }
        }
        steps
    }

    /// Waits until each of these voters and learners reports exactly this membership of `orders/0`.
    pub async fn settled(&self, voters: &[u64], learners: &[u64]) {
        for &node in voters.iter().chain(learners) {
            until!(self.hosts(0).contains(&node));
            until!(self.status(node).voters == voters && self.status(node).learners == learners);
        }
    }

    /// Waits until each running node among `voters` reports exactly these voters for the meta group
    /// and for every initial group.
    pub async fn all_vote(&self, voters: &[u64]) {
        for group in self.spec.groups.iter().chain([&meta_name()]) {
            for node in self.nodes().filter(|node| voters.contains(&node.id)) {
                until!(self.voters(node.id, group) == voters);
            }
        }
    }
}
