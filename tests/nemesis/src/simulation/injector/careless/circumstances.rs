//! Damages a replica and takes a node away before a mistake.

use std::time::Duration;

use quicraft_manager::{GroupName, GroupSelection};
use tokio::time::{Instant, sleep};

use super::{Incident, Violated};
use crate::cluster::{Next, Protocol, Tail};
use crate::ledger::Ledger;
use crate::simulation::injector::disaster::{POLL_INTERVAL, REACTION, SERVE_TIMEOUT};
use crate::simulation::injector::repair::is_linked;
use crate::simulation::mistake::{Absence, StateDamage};
use crate::simulation::schedule::Step;

/// The timeout for a change of leader or a comparison.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Incident<'_> {
    /// Damages the replica and takes the absent node away, if the mistake has them.
    pub(super) async fn damage_and_remove_node(&mut self) -> Result<(), Violated> {
        let damage = self.mistake.damage;
        let Some((damage, node)) = damage.and_then(|damage| Some((damage, self.victim(damage)?)))
        else {
            self.remove_absent_node().await;
            return Ok(());
        };
        let features = self.injector.cluster.plan().features;
        if damage.is_unreadable && features.is_durable(node) {
            // A digest that fails is evidence by itself, so it needs no majority.
            self.remove_absent_node().await;
            self.damage(damage, node, Ledger::UNREADABLE).await
        } else {
            self.damage(damage, node, Ledger::DIFFERENT).await?;
            self.remove_absent_node().await;
            Ok(())
        }
    }

    /// Returns the node to damage. Another voter must stay intact, so that there is a right state.
    fn victim(&self, damage: StateDamage) -> Option<u64> {
        let (_, voters) = &self.shards[&self.injector.groups[damage.group as usize]];
        let first = self.injector.cluster.current(damage.node);
        let in_turn = voters.range(first..).chain(voters.range(..first));
        let mut spared = in_turn.copied().filter(|&voter| self.is_spared(voter));
        let victim = spared.next()?;
        (voters.len() >= 3 && spared.next().is_some()).then_some(victim)
    }

    /// Changes the state on `node`, and compares the replicas until the product has noticed.
    async fn damage(&mut self, damage: StateDamage, node: u64, flaw: u64) -> Result<(), Violated> {
        let group = self.injector.groups[damage.group as usize].clone();
        self.trace
            .record(format_args!("node {node} gets flaw {flaw} in {group}"));
        if damage.leads {
            self.transfer(&group, node).await;
        }
        let deadline = Instant::now() + SERVE_TIMEOUT;
        while Instant::now() < deadline {
            if self.damaged.is_empty()
                && let Some(shard) = self.injector.cluster.node(node).shard(&group)
                && shard.read(|ledger| ledger.flaw.set(flaw)).await.is_ok()
            {
                self.damaged.insert((group.clone(), node));
            }
            if self.is_evident(&group, node).await {
                self.injector.repairs.count("replicas damaged");
                self.record_earlier_copies(&group).await;
                sleep(REACTION).await;
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(self.violate(format_args!(
            "{group}: no comparison finds the damage on node {node}"
        )))
    }

    /// Records the replicas that have copied the damage before a comparison could find it. The cluster
    /// may move a replica at any time, and can avoid only a source that it knows to be damaged.
    async fn record_earlier_copies(&mut self, group: &GroupName) {
        for node in self.injector.cluster.nodes() {
            let has_flaw = |ledger: &Ledger| ledger.flaw.get() != 0;
            if let Some(shard) = node.shard(group)
                && let Ok((true, _)) = shard.read_local(0, has_flaw).await
            {
                self.damaged.insert((group.clone(), node.id));
            }
        }
    }

    /// Compares the replicas of `group`, and returns whether the result blames `node`.
    async fn is_evident(&self, group: &GroupName, node: u64) -> bool {
        let manager = &self.injector.cluster.node(node).manager;
        let groups = GroupSelection::Some([group.clone()].into());
        let deadline = Instant::now() + CALL_TIMEOUT;
        let compared = manager.compare_replicas(groups, deadline).await;
        let mut comparisons = compared.into_iter().flat_map(|compared| compared.result);
        comparisons
            .any(|comparison| (&comparison.outvoted() | &comparison.failed()).contains(&node))
    }

    /// Makes the running node `to` the leader of `group`, if the cluster agrees.
    pub(super) async fn transfer(&self, group: &GroupName, to: u64) {
        let manager = &self.injector.cluster.node(to).manager;
        let deadline = Instant::now() + CALL_TIMEOUT;
        drop(manager.transfer(group, to, deadline).await);
    }

    async fn remove_absent_node(&mut self) {
        let (Some(absence), Some(node)) = (self.mistake.absence, self.absent) else {
            return;
        };
        match absence {
            Absence::Down(_) | Absence::Dead(_) => self.injector.cluster.crash(node, Tail::Torn),
            Absence::CutOff(_) => self.injector.play(Step::Split(1 << (node - 1))).await,
            Absence::RolledBack(_) => {
                self.restart_with(node, Protocol::Previous);
                self.injector.repairs.count("rolled back");
            }
        }
    }

    fn restart_with(&mut self, node: u64, protocol: Protocol) {
        self.injector.cluster.crash(node, Tail::Kept);
        self.injector
            .cluster
            .prepare(node, Next::Protocol(protocol));
        self.injector.start(node);
    }

    /// Describes a link to a node that has been rolled back, if there is one.
    pub(super) fn admitted_rollback(&self) -> Option<String> {
        let cluster = &self.injector.cluster;
        let absent = cluster.running(self.absent?)?;
        if cluster.protocol(absent.id) == Protocol::Current {
            return None;
        }
        let peer = cluster.nodes().find(|peer| is_linked(peer, absent))?;
        Some(format!(
            "node {} has admitted node {}, which is below the active protocol version",
            peer.id, absent.id
        ))
    }

    /// Lets the absent node return. Returns its ID instead if it is dead.
    pub(super) fn end_absence(&mut self) -> Option<u64> {
        let node = self.absent?;
        self.trace
            .record(format_args!("the absence of node {node} ends"));
        match self.mistake.absence? {
            Absence::Down(_) => self.injector.start(node),
            Absence::CutOff(_) => {
                self.injector.cut(Step::Rejoin(1 << (node - 1)));
                self.injector.network();
            }
            Absence::RolledBack(_) => self.restart_with(node, Protocol::Current),
            Absence::Dead(_) => return Some(node),
        }
        None
    }
}
