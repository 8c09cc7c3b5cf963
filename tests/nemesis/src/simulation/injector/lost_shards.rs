//! Loses two nodes, and repairs the shards that depended on them while the cluster keeps running.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use quicraft_manager::operations::{Intent, Outcome};
use quicraft_manager::recovery::{DataLoss, RepairReport};
use quicraft_manager::{ChangeOptions, NodeStanding};
use quicraft_tests::managed::meta_name;
use tokio::time::{Instant, sleep, sleep_until};

use super::Injector;
use super::disaster::{POLL_INTERVAL, Promise, REACTION, SERVE_TIMEOUT};
use super::members::CHANGE_TIMEOUT;
use crate::cluster::{Contents, Node, Tail};
use crate::simulation::schedule::Disaster;

/// The time that one of a [`Disaster`]'s crash points stands for.
const POINT: Duration = Duration::from_millis(10);

impl Injector {
    /// Crashes the `lost` nodes. Returns `None`, and crashes nothing, if the meta group needs them.
    pub(super) async fn lose_nodes(&mut self, lost: BTreeSet<u64>) -> Option<Promise> {
        self.heal();
        sleep_until(self.drained + REACTION).await;
        let can_spare = |node: &Node| {
            let (state, meta) = (node.cluster_state(), node.manager.operations(&meta_name()));
            let mut sets = meta.map(|it| it.sample().voter_sets).unwrap_or_default();
            sets.extend(state.groups.get(&meta_name()).map(|it| it.voters.clone()));
            state.records_operations()
                && sets
                    .iter()
                    .all(|it| it.difference(&lost).count() * 2 > it.len())
        };
        if !self.cluster.nodes().all(can_spare) {
            return None;
        }
        for &node in &lost {
            self.cluster.crash(node, Tail::Torn);
        }
        sleep(REACTION).await;
        let mut applied = Vec::new();
        for &survivor in self.members.difference(&lost) {
            applied.push(self.applied_on(survivor).await);
        }
        Some(Promise::Applied(applied))
    }

    /// Repairs the cluster after [`Self::lose_nodes`], and adds two new nodes. Returns the data of all
    /// shards, and of those for which the operator was promised that nothing is lost.
    pub(in crate::simulation) async fn repair_shards(
        &mut self,
        disaster: Disaster,
        other: u64,
    ) -> Result<(Contents, Contents), Box<dyn Error + Send + Sync>> {
        let lost = BTreeSet::from([disaster.node, other]);
        self.members.retain(|it| !lost.contains(it));
        let (caller, report) = self.plan_repair(&lost).await?;
        self.request_repair(caller, &lost);
        if let Some(points) = disaster.crash_after {
            sleep(POINT * points).await;
            self.restart(caller, Tail::Torn);
        }
        // A lost node that led a shard by itself would go on with that shard's old history.
        let may_return = report.groups.iter().all(|it| it.voters.len() > 1);
        self.await_repair(caller, &lost, may_return.then_some(other))
            .await?;
        let contents = self.read_everywhere().await?;
        let mut intact = contents.clone();
        let state = self.member_from(1).ok_or("no node runs")?.cluster_state();
        for group in report
            .groups
            .iter()
            .filter(|it| it.loss != DataLoss::Nothing)
        {
            intact.remove(&state.groups[&group.name].id);
            self.repairs.count("shards repaired");
        }
        self.tolerance.start_over();
        self.cluster.leaderships.start_over();
        for node in lost {
            let new = self.renumber(node);
            self.change_member(new);
        }
        Ok((contents, intact))
    }

    /// Returns a survivor, and its report of what a repair may lose.
    async fn plan_repair(&self, lost: &BTreeSet<u64>) -> Result<(u64, RepairReport), String> {
        let (caller, deadline) = (
            self.member_from(1).ok_or("no node runs")?,
            Instant::now() + SERVE_TIMEOUT,
        );
        loop {
            match caller.manager.plan_repair(lost, None, deadline).await {
                Ok(report) => return Ok((caller.id, report)),
                Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
                Err(_) => sleep(REACTION).await,
            }
        }
    }

    fn request_repair(&self, caller: u64, lost: &BTreeSet<u64>) {
        let (lost, options) = (
            lost.clone(),
            ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT),
        );
        if let Some(node) = self.cluster.running(caller) {
            node.run(|it| async move { drop(it.repair(lost, None, &options).await) });
        }
    }

    /// Waits until the repair is done, and repeats the request only until it is recorded. The node
    /// `returning` is started again as soon as that has happened.
    async fn await_repair(
        &mut self,
        caller: u64,
        lost: &BTreeSet<u64>,
        mut returning: Option<u64>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + 2 * SERVE_TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let node = self.cluster.running(caller).ok_or("the caller is down")?;
            let (state, is_busy) = (node.cluster_state(), node.is_busy());
            let mut ended = state.operations.ended.iter();
            if ended.any(|it| matches!(it.0.intent, Intent::Repair { .. }) && it.1 == Outcome::Done)
            {
                return Ok(());
            }
            if lost
                .iter()
                .all(|&it| state.standing(it) == Some(NodeStanding::Removed))
            {
                returning.take().into_iter().for_each(|it| self.start(it));
            } else if !is_busy {
                self.request_repair(caller, lost);
            }
        }
        Err(format!("the repair has not finished: {}", self.unsettled()))
    }

    /// Reads each shard on any survivor that has it.
    async fn read_everywhere(&self) -> Result<Contents, String> {
        let (mut contents, deadline) = (Contents::new(), Instant::now() + SERVE_TIMEOUT);
        while contents.len() < self.groups.len() {
            if Instant::now() >= deadline {
                return Err(format!("only the shards {:?} serve", contents.keys()));
            }
            sleep(POLL_INTERVAL).await;
            let survivors = self
                .members
                .iter()
                .filter_map(|&it| self.cluster.running(it));
            for (_, hosted) in survivors.flat_map(|it| it.opened.all()) {
                contents.extend(hosted.content().await.map(|it| (hosted.id(), it)));
            }
        }
        Ok(contents)
    }
}
