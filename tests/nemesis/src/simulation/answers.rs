//! Checks the cluster's answers to an operator against the truth: whether every group is served, and
//! whether a node may be stopped.
//!
//! The cluster gets a few lasting faults. Real requests then show which groups serve, and a node that
//! the cluster calls dispensable is really stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quicraft_admin::internal::diagnosis::{Diagnosis, Severity};
use quicraft_admin::internal::overview::{Overview, Role};
use quicraft_manager::storage::internal::SimulatedWork;
use quicraft_manager::{ChangeOptions, GroupName, RaftManager};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::injector::Injector;
use super::liveness::{SERVE_TIMEOUT, observing};
use super::observe::Observer;
use super::schedule::Step;
use crate::clients::Clients;
use crate::cluster::Tail;

/// The time after a fault in which the status may be wrong. A replica counts as stuck after 7 s.
const GRACE: Duration = Duration::from_secs(10);

/// For how many milliseconds a disk hangs or a replica is stuck. This covers the grace period and
/// two comparisons with the truth.
const FAULT_MILLIS: u16 = 35_000;

/// The timeout of the operator's calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The operator, and the faults that the operator does not know of.
struct Exam<'a> {
    injector: &'a mut Injector,
    clients: &'a Clients,
    observer: &'a mut Observer,
    rng: SmallRng,
    /// The nodes that have crashed, or whose disks hang.
    broken: BTreeSet<u64>,
    /// The nodes that have lost a link, and so may see only a part of the cluster.
    cut: BTreeSet<u64>,
}

/// Injects faults into a healthy cluster, and checks its answers. The caller must heal the cluster.
pub(super) async fn check(injector: &mut Injector, clients: &Clients, observer: &mut Observer) {
    let mut exam = Exam {
        rng: SmallRng::seed_from_u64(injector.cluster.plan().seed ^ 0x616e_7377),
        injector,
        clients,
        observer,
        broken: BTreeSet::new(),
        cut: BTreeSet::new(),
    };
    for _ in 0..exam.rng.random_range(0..=2) {
        exam.add_fault().await;
    }
    observing(exam.injector, exam.observer, sleep(GRACE)).await;
    // A replica that is being moved can make one comparison unfair.
    let mut compared = exam.compare_status().await;
    if compared.is_err() {
        compared = exam.compare_status().await;
    }
    match compared {
        Ok((served, any_may_fail)) => exam.stop_dispensable_nodes(&served, any_may_fail).await,
        Err(problem) => exam.observer.violate(problem),
    }
}

impl Exam<'_> {
    /// Returns the running nodes in a random order.
    fn nodes(&mut self) -> Vec<u64> {
        let mut nodes = Vec::from_iter(self.injector.cluster.nodes().map(|it| it.id));
        nodes.shuffle(&mut self.rng);
        nodes
    }

    fn manager(&self, node: u64) -> RaftManager {
        self.injector.cluster.node(node).manager.clone()
    }

    async fn add_fault(&mut self) {
        let nodes = self.nodes();
        let &[node, other, ..] = &nodes[..] else {
            return;
        };
        match self.rng.random_range(0..6) {
            0 | 1 => {
                self.broken.insert(node);
                self.injector.play(Step::Crash(node, Tail::Torn)).await;
            }
            2 => {
                self.broken.insert(node);
                self.injector.play(Step::Stall(node, FAULT_MILLIS)).await;
            }
            3 | 4 => {
                self.cut.extend([node, other]);
                self.injector.play(Step::Cut(node, other)).await;
                self.injector.play(Step::Cut(other, node)).await;
            }
            _ => {
                for node in nodes {
                    self.injector
                        .slow_down(0, node, SimulatedWork::Apply, [FAULT_MILLIS; 2]);
                }
            }
        }
    }

    /// Returns the shards that serve a write and a read through at least one node.
    fn served(&mut self) -> impl Future<Output = BTreeSet<GroupName>> + use<> {
        let (nodes, mut requests) = (self.nodes(), Vec::new());
        for group in &self.injector.cluster.plan().groups {
            for &node in &nodes {
                let request = self.clients.write_and_read(group, node, Duration::ZERO);
                let group = group.clone();
                requests.push(async move { request.await.then_some(group) });
            }
        }
        async { join_all(requests).await.into_iter().flatten().collect() }
    }

    /// Compares the status with real requests. Returns the shards that serve, and whether the status
    /// says that any node may fail.
    async fn compare_status(&mut self) -> Result<(BTreeSet<GroupName>, bool), String> {
        let mut nodes = self.nodes().into_iter();
        let witness = nodes.find(|it| !self.cut.contains(it) && !self.broken.contains(it));
        let (served, manager) = (self.served(), witness.map(|it| self.manager(it)));
        let asked = async {
            let (manager, deadline) = (manager?, Instant::now() + CALL_TIMEOUT);
            Overview::collect(&manager, deadline).await.ok()
        };
        let both = async { tokio::join!(served, asked) };
        let (served, overview) = observing(self.injector, self.observer, both).await;
        let Some(overview) = overview else {
            return Ok((served, false));
        };
        let diagnosis = Diagnosis::of(&overview);
        let shards = &self.injector.cluster.plan().groups;
        let mut seen = overview
            .groups
            .iter()
            .filter(|it| shards.contains(&it.name));
        let mut voters = overview
            .groups
            .iter()
            .flat_map(|it| &it.members)
            .filter(|it| it.role == Role::Voter);
        let is_critical = diagnosis.severity == Severity::Critical;
        let is_wrong = seen.any(|it| it.is_served() != served.contains(&it.name))
            || is_critical == overview.groups.iter().all(|it| it.is_served())
            || diagnosis.severity == Severity::Ok
                && voters.any(|it| self.broken.contains(&it.node));
        if is_wrong {
            let (node, broken, cut) = (overview.node, &self.broken, &self.cut);
            return Err(format!(
                "the status of node {node} is wrong: {served:?} serve while the nodes {broken:?} are \
                 broken and {cut:?} are cut off, but it says {diagnosis:?}"
            ));
        }
        self.injector.repairs.count("statuses checked");
        Ok((served, diagnosis.tolerance.starts_with("Any")))
    }

    /// Drains two nodes concurrently, sometimes during a rebuild, and returns those that were approved.
    async fn drain(&mut self) -> Vec<u64> {
        let (nodes, deadline) = (self.nodes(), Instant::now() + CALL_TIMEOUT);
        let group = self
            .injector
            .cluster
            .plan()
            .groups
            .choose(&mut self.rng)
            .cloned();
        if let (Some(group), Some(&node), true) = (group, nodes.last(), self.rng.random_ratio(1, 3))
        {
            self.injector.allow_rebuild(&group, node);
            self.injector.cluster.node(node).run(|manager| async move {
                drop(
                    manager
                        .rebuild_replica(&group, node, &ChangeOptions::until(deadline))
                        .await,
                );
            });
        }
        let drains = nodes.iter().take(2).map(|&node| {
            let manager = self.manager(node);
            async move {
                let drained = manager.drain_node(node, false, deadline).await;
                drained.is_ok().then_some(node)
            }
        });
        let drains = join_all(Vec::from_iter(drains));
        let approved = observing(self.injector, self.observer, drains).await;
        approved.into_iter().flatten().collect()
    }

    /// Stops the nodes that the cluster says it can do without. The shards in `served` must go on.
    async fn stop_dispensable_nodes(&mut self, served: &BTreeSet<GroupName>, any_may_fail: bool) {
        let (stopped, answer) = match any_may_fail && self.rng.random_ratio(1, 3) {
            true => (self.nodes()[..1].to_vec(), "the status"),
            false => (self.drain().await, "a drain"),
        };
        for &node in &stopped {
            self.injector.play(Step::Crash(node, Tail::Kept)).await;
            self.injector.repairs.count("approved stops");
        }
        let deadline = Instant::now() + SERVE_TIMEOUT;
        loop {
            let requests = self.served();
            let serving = observing(self.injector, self.observer, requests).await;
            if serving.is_superset(served) {
                return;
            }
            if Instant::now() >= deadline {
                let (lost, broken, cut) = (served - &serving, &self.broken, &self.cut);
                return self.observer.violate(format_args!(
                    "{answer} approved stopping the nodes {stopped:?}, which has stopped {lost:?}; the \
                     nodes {broken:?} were broken and {cut:?} were cut off"
                ));
            }
            observing(self.injector, self.observer, sleep(GRACE / 10)).await;
        }
    }
}
