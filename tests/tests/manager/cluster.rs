//! A simulated cluster with a manager on each node, and one group on some or all of the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Config;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    Group, GroupGoal, GroupName, GroupOperations, GroupRole, GroupSpec, GroupStep, RaftManager,
    RaftManagerConfig, RequestError, RequestOptions, StartGroupError,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::raft::{Command, InMemory, Machine, MemLog, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(20);

pub(crate) type TestGroup = Group<TypeConfig, Machine<InMemory>>;

/// A group's replica on one node, with its state machine and log.
pub(crate) struct Member {
    pub(crate) group: TestGroup,
    pub(crate) machine: Machine<InMemory>,
    pub(crate) log: MemLog,
}

impl Member {
    /// Returns the bodies of all commands that this node has applied.
    pub(crate) fn applied(&self) -> Vec<Vec<u8>> {
        let applied = self.machine.applied();
        applied.iter().map(|entry| entry.command.to_vec()).collect()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let metrics = self.group.raft().metrics();
        metrics.borrow_watched().current_leader
    }
}

pub(crate) struct Managed {
    pub(crate) cluster: ManagedCluster,
    pub(crate) members: BTreeMap<u64, Member>,
}

pub(crate) fn name(text: &str) -> GroupName {
    GroupName::parse(text).expect("a name")
}

pub(crate) async fn start_group(
    manager: &RaftManager,
    text: &str,
    id: u64,
    config: &Config,
) -> Result<Member, StartGroupError> {
    let machine = Machine::new(InMemory);
    let log = MemLog::new();
    let spec = GroupSpec::new(
        name(text),
        GroupId::new(id),
        Arc::new(config.clone()),
        log.clone(),
        machine.clone(),
        MemorySnapshots::new(),
    );
    let group = manager.start_group(spec).await?;
    Ok(Member {
        group,
        machine,
        log,
    })
}

impl Managed {
    /// Starts three nodes, with the group `orders/0` on the nodes in `on`. The first of those
    /// bootstraps the group.
    pub(crate) async fn start(on: &[u64], config: RaftManagerConfig) -> Self {
        Self::start_of(3, on, config).await
    }

    /// Like `start`, but with `nodes` nodes.
    pub(crate) async fn start_of(nodes: u64, on: &[u64], config: RaftManagerConfig) -> Self {
        Self::start_in(ManagedSpec::without_groups(nodes, ROUND_TRIP), on, config).await
    }

    /// Like `start`, but with the cluster described by `spec`.
    pub(crate) async fn start_in(
        spec: ManagedSpec,
        on: &[u64],
        manager: RaftManagerConfig,
    ) -> Self {
        let mut managed = Self {
            cluster: ManagedCluster::started(ManagedSpec { manager, ..spec }),
            members: BTreeMap::new(),
        };
        for &node in on {
            managed.open(node).await;
        }
        let voters = on
            .iter()
            .map(|&node| managed.cluster.record(node))
            .collect();
        let founder = managed.group(on[0]);
        founder.bootstrap(voters).await.expect("bootstrapped");
        managed.led().await;
        // On openraft 0.10.2, a follower can know its leader before it has any entry.
        for member in managed.members.values() {
            let wait = member.group.raft().wait(Some(LIMIT));
            let applied = wait.applied_index_at_least(Some(1), "the bootstrap");
            applied.await.expect("every member is bootstrapped");
        }
        managed
    }

    pub(crate) fn manager(&self, node: u64) -> &RaftManager {
        &self.cluster.node(node).manager
    }

    pub(crate) fn goal(&self, node: u64, role: Option<GroupRole>) -> GroupGoal {
        GroupGoal::new(self.cluster.record(node), role)
    }

    /// Opens the group on another node. The node becomes a member only when the leader adds it.
    pub(crate) async fn open(&mut self, node: u64) {
        let raft = self.cluster.spec().raft.clone();
        let member = start_group(self.manager(node), "orders/0", 1, &raft).await;
        self.members.insert(node, member.expect("the group starts"));
    }

    /// Requests membership steps on node `on` until `goal` is reached, and returns the steps.
    pub(crate) async fn drive(&self, on: u64, goal: &GroupGoal) -> Vec<GroupStep> {
        let mut steps = Vec::new();
        let deadline = Instant::now() + LIMIT;
        while steps.last() != Some(&GroupStep::Done) {
            let changed = self.group(on).change(goal.clone(), deadline).await;
            let changed = changed.unwrap_or_else(|error| panic!("after {steps:?}: {error}"));
            steps.push(changed.step);
            if let GroupStep::AwaitLag { .. } = changed.step {
                sleep(20 * MS).await;
            }
        }
        steps
    }

    /// Waits until each of the given voters and learners reports exactly this membership.
    pub(crate) async fn settled(&self, voters: &[u64], learners: &[u64]) {
        let seen = async {
            for node in voters.iter().chain(learners) {
                loop {
                    let status = GroupOperations::status(self.group(*node));
                    if status.voters == voters && status.learners == learners {
                        break;
                    }
                    sleep(10 * MS).await;
                }
            }
        };
        timeout(LIMIT, seen).await.expect("membership converges");
    }

    pub(crate) fn group(&self, node: u64) -> &TestGroup {
        &self.members[&node].group
    }

    /// Returns the leader lease of `orders/0` in milliseconds. This is the group's maximum election
    /// timeout, which is slightly longer than the configured one because groups are staggered.
    pub(crate) fn lease(&self) -> u64 {
        let mut groups = self.members.values().map(|member| &member.group);
        let group = groups.next().expect("the group has a member");
        group.raft().config().election_timeout_max
    }

    /// Waits until all members agree on a leader, and returns it.
    pub(crate) async fn led(&self) -> u64 {
        let agreed = async {
            loop {
                let leaders: Vec<_> = self.members.values().map(Member::leader).collect();
                if let [Some(first), rest @ ..] = &leaders[..]
                    && rest.iter().all(|other| *other == Some(*first))
                {
                    return *first;
                }
                sleep(10 * MS).await;
            }
        };
        timeout(LIMIT, agreed).await.expect("a leader")
    }

    /// Fails the leader's disk, which stops its Raft instance but not its process. Returns the
    /// leader.
    pub(crate) async fn fail_leader(&self) -> u64 {
        let leader = self.led().await;
        let member = &self.members[&leader];
        member.log.fail();
        let options = RequestOptions::until(Instant::now() + LIMIT);
        let last = member.group.propose(Command::new("last"), options).await;
        let error = last.expect_err("the disk has failed");
        assert!(matches!(error, RequestError::Failed { .. }), "{error}");
        leader
    }

    /// Returns a follower and the leader.
    pub(crate) async fn follower_and_leader(&self) -> (u64, u64) {
        let leader = self.led().await;
        let follower = self.members.keys().find(|&&node| node != leader);
        (*follower.expect("a follower"), leader)
    }
}
