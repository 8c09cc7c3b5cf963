//! Loses two nodes, and repairs the shards that depended on them while the cluster keeps running.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quicraft_manager::operations::{Intent, Operation, Outcome};
use quicraft_manager::recovery::{DataLoss, RepairReport};
use quicraft_manager::storage::internal::SimulatedWork;
use quicraft_manager::{ChangeOptions, ClusterError, NodeStanding, RaftManager};
use quicraft_tests::directory::new_directory;
use quicraft_tests::managed::meta_name;
use rand::RngExt as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::Injector;
use super::disaster::{POLL_INTERVAL, Promise, REACTION, SERVE_TIMEOUT};
use super::members::CHANGE_TIMEOUT;
use crate::cluster::{Contents, Node, Tail};
use crate::ledger::Oracle;
use crate::simulation::schedule::{Disaster, Step};

/// The time that one of a [`Disaster`]'s crash points stands for.
const POINT: Duration = Duration::from_millis(10);

/// The longest time that a survivor takes to load a shard, and for how long that lasts, in milliseconds.
const SLOW_LOADS: [u16; 2] = [2_000, 10_000];

/// An operator's request for a repair.
#[derive(Clone)]
struct Request {
    lost: BTreeSet<u64>,
    /// The directory with each survivor's copy of the backup, if there is a backup.
    backups: Option<PathBuf>,
}

impl Request {
    fn backup_on(&self, node: u64) -> Option<PathBuf> {
        Some(self.backups.as_ref()?.join(format!("backup-{node}")))
    }

    async fn send(&self, manager: &RaftManager) -> Result<(), ClusterError> {
        let backup = self.backup_on(manager.transport().node_id().get());
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let lost = self.lost.clone();
        manager.repair(lost, backup.as_deref(), &options).await
    }
}

impl Injector {
    /// Crashes the `lost` nodes. Returns `None`, and crashes nothing, if the meta group needs them.
    pub(super) async fn lose_nodes(&mut self, lost: BTreeSet<u64>) -> Option<Promise> {
        self.heal();
        sleep_until(self.drained + REACTION).await;
        if self.habits.get_mut().random_ratio(3, 4) {
            self.back_up_ahead_of_survivors(&lost).await;
        }
        let can_spare = |node: &Node| {
            let (state, meta) = (node.cluster_state(), node.manager.operations(&meta_name()));
            let mut sets = meta.map(|it| it.sample().voter_sets).unwrap_or_default();
            sets.extend(state.groups.get(&meta_name()).map(|it| it.voters.clone()));
            sets.iter()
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
        for survivor in &self.members - &lost {
            applied.push(self.applied_on(survivor).await);
            self.expect_tenants_of(survivor, |_| true).await;
        }
        self.named.expect_before(Instant::now());
        self.cluster.commits.start_over(lost);
        let backup = self.cluster.online_backups().pop();
        let backup = backup.map(|it| Promise::AcknowledgedBefore(it.began));
        let promises = backup.into_iter().chain([Promise::Applied(applied)]);
        Some(Promise::All(promises.collect()))
    }

    /// Takes a backup while all survivors but one are cut off from the nodes that will be `lost`. The
    /// backup is then more recent than their replicas, so the repair needs it.
    async fn back_up_ahead_of_survivors(&mut self, lost: &BTreeSet<u64>) {
        let survivors = Vec::from_iter(self.members.difference(lost).copied());
        let Some((&connected, others)) = survivors.split_first() else {
            return;
        };
        let paths = others
            .iter()
            .flat_map(|&a| lost.iter().flat_map(move |&b| [(a, b), (b, a)]));
        for (from, to) in paths.clone() {
            self.play(Step::Cut(from, to)).await;
        }
        sleep(3 * REACTION).await;
        let (count, deadline) = (
            self.cluster.online_backups().len(),
            Instant::now() + CHANGE_TIMEOUT,
        );
        self.cluster.back_up_online(connected);
        while self.cluster.online_backups().len() == count && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        for (from, to) in paths {
            self.play(Step::Heal(from, to)).await;
        }
    }

    /// Gives every survivor a copy of the latest backup in `directory`, and makes their loads slow.
    fn prepare_repair(&self, lost: BTreeSet<u64>, directory: &Path) -> std::io::Result<Request> {
        let backup = self.cluster.online_backups().pop();
        let backups = backup.is_some().then(|| directory.to_owned());
        let (request, [longest, lasts]) = (Request { lost, backups }, SLOW_LOADS);
        for &node in &self.members {
            if let Some((path, backup)) = request.backup_on(node).zip(backup.as_ref()) {
                std::fs::write(path, &backup.bytes)?;
            }
            let each = self.habits.borrow_mut().random_range(0..=longest);
            for (group, _) in (0..).zip(&self.groups) {
                self.slow_down(group, node, SimulatedWork::Copy, [each, lasts]);
            }
        }
        Ok(request)
    }

    /// Repairs the cluster after [`Self::lose_nodes`], and adds two new nodes. Returns the data of all
    /// shards, and of those for which the operator was promised that nothing is lost.
    pub(in crate::simulation) async fn repair_shards(
        &mut self,
        disaster: Disaster,
        other: u64,
    ) -> Result<(Contents, Contents), Box<dyn Error + Send + Sync>> {
        let (lost, directory) = (BTreeSet::from([disaster.node, other]), new_directory());
        self.members.retain(|it| !lost.contains(it));
        let request = self.prepare_repair(lost.clone(), directory.path())?;
        let (caller, report) = self.plan_repair(&request).await?;
        let lossy: Vec<_> = report
            .groups
            .iter()
            .filter(|group| group.loss != DataLoss::Nothing)
            .collect();
        for group in &lossy {
            Oracle::get().lose_majority(&group.name);
        }
        self.request_repair(caller, &request, Duration::ZERO);
        if let Some(second) = self.member_from(caller + 1) {
            self.request_repair(second.id, &request, self.patience());
        }
        if let Some(points) = disaster.crash_after {
            sleep(POINT * points).await;
            self.restart(caller, Tail::Torn);
        }
        // A lost node that led a shard by itself would go on with that shard's old history.
        let may_return = report.groups.iter().all(|it| it.voters.len() > 1);
        self.await_repair(caller, &request, may_return.then_some(other))
            .await?;
        let contents = self.read_everywhere().await?;
        Oracle::get().finish_repair();
        let mut intact = contents.clone();
        let backed_up = self.cluster.online_backups().pop();
        let backed_up = backed_up.map(|backup| backup.began);
        let state = self.member_from(1).ok_or("no node runs")?.cluster_state();
        for group in lossy {
            if let Some(record) = state.groups.get(&group.name) {
                intact.remove(&record.id);
            }
            self.named.allow_loss(&group.name, backed_up);
            self.repairs
                .count(match group.chosen.is_some_and(|it| it.node.is_none()) {
                    true => "shards repaired from a backup",
                    false => "shards repaired",
                });
        }
        self.tolerance.start_over();
        self.read_replicas.start_over();
        self.cluster.leaderships.start_over();
        for node in lost {
            let new = self.renumber(node);
            self.change_member(new);
        }
        Ok((contents, intact))
    }

    /// Returns a survivor, and its report of what a repair may lose.
    async fn plan_repair(&self, request: &Request) -> Result<(u64, RepairReport), String> {
        let (caller, deadline) = (
            self.member_from(1).ok_or("no node runs")?,
            Instant::now() + SERVE_TIMEOUT,
        );
        let (lost, backup) = (&request.lost, request.backup_on(caller.id));
        loop {
            match caller
                .manager
                .plan_repair(lost, backup.as_deref(), deadline)
                .await
            {
                // The report must cover every shard, because the run checks the loss that it shows.
                Ok(report) if report.skipped.is_empty() => return Ok((caller.id, report)),
                Ok(report) if Instant::now() >= deadline => return Err(report.to_string()),
                Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
                _ => sleep(REACTION).await,
            }
        }
    }

    fn request_repair(&self, caller: u64, request: &Request, after: Duration) {
        if let Some(node) = self.cluster.running(caller) {
            let request = request.clone();
            node.run(|manager| async move {
                sleep(after).await;
                drop(request.send(&manager).await);
            });
        }
    }

    /// Waits until the repair is done and no call waits for it. Until the repair is recorded, the
    /// operator repeats the request. Afterwards, the operator tries to cancel it, repeats it on a third
    /// node while the sources are loading, and starts the node `returning` again.
    async fn await_repair(
        &mut self,
        caller: u64,
        request: &Request,
        mut returning: Option<u64>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + 2 * SERVE_TIMEOUT;
        let is_repair = |it: &&Operation| matches!(it.intent, Intent::Repair { .. });
        let mut third = self.members.last().copied();
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            self.cluster.check_commits();
            let node = self.cluster.running(caller).ok_or("the caller is down")?;
            let state = node.cluster_state();
            let is_busy = self.running_members().any(Node::is_busy);
            let done = state
                .operations
                .ended
                .iter()
                .filter(|it| it.1 == Outcome::Done);
            let is_done = done.map(|it| &it.0).any(|it| is_repair(&it));
            if let Some(running) = state.operations.running.iter().find(is_repair) {
                let cancelled = node.manager.cancel_operation(running.id, deadline).await;
                if cancelled.is_ok() {
                    return Err("the repair was cancelled".to_owned());
                }
            } else if is_done && !is_busy {
                return Ok(());
            }
            if let Some(third) = third.take_if(|_| !state.operations.repaired.is_empty()) {
                let after = self.habits.get_mut().random_range(0..SLOW_LOADS[0] / 2);
                self.request_repair(third, request, Duration::from_millis(after.into()));
            }
            let is_removed = |&it: &u64| state.standing(it) == Some(NodeStanding::Removed);
            if request.lost.iter().all(is_removed) {
                returning.take().into_iter().for_each(|it| self.start(it));
            } else if !is_busy {
                self.request_repair(caller, request, Duration::ZERO);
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
