//! Writes and reads every shard on every node during a mistake, and passes the results to the checker.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, maybe_done};
use quicraft_checker::durability::{ReplicaReads, Writes};
use quicraft_manager::GroupName;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::remedies::is_restored;
use super::{Incident, Violated};
use crate::cluster::{Contents, Node};
use crate::kv::{Change, Content, Encoding, KvCommand, Request};
use crate::ledger::{Action, AnyShard, Ledger};
use crate::simulation::injector::repair::is_linked;

/// The shortest time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of each request. A round must not wait for the replicas that do not serve.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// The operation number of the first probe, which no ordinary client reaches.
const FIRST_PROBE: u64 = 1 << 32;
/// The register that probes write, which no ordinary client uses.
const REGISTER: u64 = u64::MAX;

/// The results of all requests to one shard in one round.
struct ShardRound {
    acknowledged: Vec<u64>,
    replicas: Vec<ReplicaRound>,
}

/// The results of the reads on one replica.
struct ReplicaRound {
    node: u64,
    is_voter: bool,
    /// The writes that a local read has returned, and whether that state has a flaw.
    local: Option<(Writes, bool)>,
    linearizable: Option<Content>,
}

impl Incident<'_> {
    /// Makes rounds of requests for at least `time`.
    pub(super) async fn probe_for(&mut self, time: Duration) -> Result<(), Violated> {
        self.probe_during(sleep(time)).await
    }

    /// Makes rounds of requests until `work` is done.
    pub(super) async fn probe_during<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Violated> {
        let mut work = pin!(maybe_done(work));
        loop {
            let mut round = pin!(self.probe());
            tokio::select! {
                biased;
                () = &mut work => drop(round.await?),
                result = &mut round => drop(result?),
            }
            if let Some(output) = work.as_mut().take_output() {
                return Ok(output);
            }
        }
    }

    /// Makes and checks one round of requests. Returns the data of all shards if every request has
    /// succeeded.
    pub(super) async fn probe(&mut self) -> Result<Option<Contents>, Violated> {
        let began = Instant::now();
        self.watch_nodes()?;
        let nodes: Vec<_> = self.injector.cluster.nodes().collect();
        let count = nodes.len();
        let groups = self.injector.groups.clone();
        let rounds = groups.iter().map(|group| {
            let first = FIRST_PROBE + self.durability.probes;
            self.durability.probes += count as u64;
            probe_shard(&nodes, group, first)
        });
        let rounds = join_all(rounds).await;
        let mut contents = Contents::new();
        for (group, round) in groups.iter().zip(rounds) {
            self.check(group, &round)?;
            let mut replicas = round.replicas.iter();
            let is_served = round.acknowledged.len() == count
                && replicas.all(|replica| replica.linearizable.is_some());
            let replica = round.replicas.into_iter().find(|_| is_served);
            if let Some(content) = replica.and_then(|replica| replica.linearizable) {
                contents.insert(self.shards[group].0, content);
            }
        }
        sleep_until(began + ROUND_INTERVAL).await;
        Ok((contents.len() == groups.len()).then_some(contents))
    }

    /// Advances the clocks, records the links, and runs the ordinary checks that still apply.
    fn watch_nodes(&mut self) -> Result<(), Violated> {
        self.injector.cluster.tick();
        let mut problems = self.injector.cluster.problems();
        problems.extend(self.admitted_rollback());
        if self.injector.cluster.plan().features.has_releases {
            problems.extend(self.injector.watch_releases());
        }
        let cluster = &self.injector.cluster;
        for node in cluster.nodes() {
            let mut peers = cluster.nodes().filter(|peer| peer.id != node.id);
            if peers.all(|peer| is_linked(node, peer)) {
                self.connected.entry(node.id).or_insert_with(Instant::now);
            } else {
                self.connected.remove(&node.id);
            }
        }
        self.report(problems)
    }

    fn check(&mut self, group: &GroupName, round: &ShardRound) -> Result<(), Violated> {
        let mut problems = Vec::new();
        let mut replicas = Vec::new();
        for replica in &round.replicas {
            let node = replica.node;
            let is_damaged = self.is_damaged(group, node);
            match replica.local {
                Some((_, false)) if is_damaged => {
                    self.damaged.remove(&(group.clone(), node));
                }
                Some((_, true)) if !is_damaged => problems.push(format!(
                    "{group}: node {node} has copied a replica that is known to be damaged"
                )),
                _ => {}
            }
            replicas.push(ReplicaReads {
                node,
                is_reachable_voter: replica.is_voter && self.may_hold(group, node),
                is_damaged,
                is_restored: self.injector.cluster.running(node).is_some_and(is_restored),
                connected_for: self.connected.get(&node).map(Instant::elapsed),
                local: replica.local.as_ref().map(|(writes, _)| writes.clone()),
                linearizable: replica.linearizable.as_ref().map(Content::operations),
            });
        }
        self.trace_round(group, round);
        let now = self.durability.began.elapsed();
        if let Some(checker) = self.durability.checkers.get_mut(group) {
            for &write in &round.acknowledged {
                checker.acknowledge(write);
            }
            let violations = checker.observe(now, &replicas).into_iter();
            problems.extend(violations.map(|violation| format!("{group}: {violation}")));
        }
        self.report(problems)
    }

    /// Returns whether the writes on `node` must survive. A restored copy counts only if its node is
    /// still a voter, and if no other copy can belong to another history.
    fn may_hold(&self, group: &GroupName, node: u64) -> bool {
        if self.restored.contains_key(&node) {
            return self.has_one_history && self.shards[group].1.contains(&node);
        }
        self.is_spared(node)
    }

    fn trace_round(&self, group: &GroupName, round: &ShardRound) {
        let describe = |replica: &ReplicaRound| {
            let local = replica.local.as_ref().map(|(writes, _)| writes.len());
            let serves = replica.linearizable.is_some();
            format!(
                "node {} has {local:?} writes, serves: {serves}",
                replica.node
            )
        };
        let replicas: Vec<_> = round.replicas.iter().map(describe).collect();
        self.trace.record(format_args!(
            "{group}: {} probes acknowledged; {}",
            round.acknowledged.len(),
            replicas.join("; ")
        ));
    }

    fn report(&mut self, mut problems: Vec<String>) -> Result<(), Violated> {
        let Some(last) = problems.pop() else {
            return Ok(());
        };
        for problem in problems {
            self.observer.violate(problem);
        }
        Err(self.violate(last))
    }
}

/// Writes through each node, then reads each replica locally, and then reads each one linearizably.
/// The writes have consecutive operation numbers from `first` on.
async fn probe_shard(nodes: &[&Node], group: &GroupName, first: u64) -> ShardRound {
    let shards = nodes.iter().filter_map(|node| node.shard(group));
    let writes = (first..).zip(shards);
    let acknowledged = join_all(writes.map(|(operation, shard)| write(shard, operation))).await;

    let mut replicas = Vec::new();
    let mut shards = Vec::new();
    for node in nodes {
        if let Some((hosted, shard)) = node.opened.get(group).zip(node.shard(group)) {
            shards.push(shard);
            replicas.push(ReplicaRound {
                node: node.id,
                is_voter: hosted.voters().contains(&node.id),
                local: None,
                linearizable: None,
            });
        }
    }
    let local = replicas
        .iter_mut()
        .zip(&shards)
        .map(async |(replica, shard)| {
            let read = |ledger: &Ledger| (ledger.content.operations(), ledger.flaw.get() != 0);
            let result = succeeded(shard.read_local(0, read)).await;
            replica.local = result.map(|(state, _)| state);
        });
    join_all(local).await;
    let linearizable = replicas
        .iter_mut()
        .zip(&shards)
        .map(async |(replica, shard)| {
            replica.linearizable = succeeded(shard.read(|ledger| ledger.content.clone())).await;
        });
    join_all(linearizable).await;
    ShardRound {
        acknowledged: acknowledged.into_iter().flatten().collect(),
        replicas,
    }
}

/// Proposes a write, and returns its operation number if it is acknowledged in time.
async fn write(shard: AnyShard, operation: u64) -> Option<u64> {
    let request = Request {
        operation,
        register: REGISTER,
        change: Change::Write(operation),
    };
    let action = Action::Change(KvCommand::new(request, Encoding::Plain));
    succeeded(shard.propose(action)).await.map(|_| operation)
}

async fn succeeded<T>(request: impl Future<Output = Result<T, quicraft::Error>>) -> Option<T> {
    timeout(PROBE_TIMEOUT, request).await.ok()?.ok()
}
