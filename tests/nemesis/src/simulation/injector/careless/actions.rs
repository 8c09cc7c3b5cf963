//! Restores nodes, repairs shards and changes the factor, without first checking what that may lose.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quicraft_manager::{ChangeOptions, ClusterError};
use quicraft_tests::cluster::OnNode;
use quicraft_tests::directory::new_directory;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;
use tokio::time::{Instant, sleep};

use super::{Incident, Violated};
use crate::cluster::Tail;
use crate::simulation::injector::disaster::{POLL_INTERVAL, REACTION, SERVE_TIMEOUT};
use crate::simulation::injector::members::CHANGE_TIMEOUT;
use crate::simulation::mistake::{Repair, Restore};

/// For how long an action has its effects before the absent node returns and the remedies begin.
const AFTERMATH: Duration = Duration::from_secs(6);

/// How often the operator passes a backup that is refused, before repairing without one.
const BACKUP_ATTEMPTS: u32 = 4;

impl Incident<'_> {
    /// Returns the nodes that currently stand for those in a bit set of bootstrap nodes.
    pub(super) fn nodes_in(&self, set: u64) -> BTreeSet<u64> {
        let cluster = &self.injector.cluster;
        let chosen = (1..=cluster.plan().nodes).filter(|node| set & (1 << (node - 1)) != 0);
        chosen.map(|node| cluster.current(node)).collect()
    }

    /// Chooses a copy of any age for each restored node that has one.
    ///
    /// A copy admits only the members that it knows, so it cannot learn of the restore from the others.
    /// A copy from before a change of members is therefore used only if it knows a node that is
    /// spared, and if a majority is spared.
    pub(super) fn choose_copies(&mut self, restore: Restore) {
        let nodes = self.nodes_in(restore.nodes);
        let members = &self.injector.members;
        let mut spared = members - &nodes;
        spared.retain(|&node| self.absent != Some(node));
        let is_detectable = |known: &BTreeSet<u64>| {
            known == members || spared.len() * 2 > members.len() && !known.is_disjoint(&spared)
        };
        for node in nodes {
            let copies = self.injector.cluster.copies(node).iter().enumerate();
            let usable = copies.filter(|(_, copy)| is_detectable(&copy.members));
            if let Some((number, _)) = usable.choose(&mut *self.injector.habits.borrow_mut()) {
                self.restored.insert(node, number);
            }
        }
    }

    /// Chooses two voters of the shard, so that only one of its three replicas survives.
    pub(super) fn choose_lost_nodes(&mut self, repair: Repair) {
        let (_, voters) = &self.shards[&self.injector.groups[repair.group as usize]];
        let habits = self.injector.habits.get_mut();
        self.lost = voters
            .iter()
            .copied()
            .sample(habits, 2)
            .into_iter()
            .collect();
    }

    /// Keeps the shard's survivor down while its other voters take turns as the leader, and while a
    /// backup is taken.
    pub(super) async fn let_survivor_lag(&mut self, repair: Repair) {
        let group = self.injector.groups[repair.group as usize].clone();
        let survivor = self.shards[&group].1.difference(&self.lost).next().copied();
        let Some(survivor) = survivor.filter(|_| repair.missed_terms > 0) else {
            return;
        };
        self.injector.cluster.crash(survivor, Tail::Kept);
        sleep(REACTION).await;
        for &node in self.lost.iter().cycle().take(repair.missed_terms.into()) {
            self.transfer(&group, node).await;
        }
        let cluster = &self.injector.cluster;
        let count = cluster.online_backups().len();
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        if let Some(node) = self.injector.member_from(1) {
            cluster.back_up_online(node.id);
        }
        while cluster.online_backups().len() == count && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.crash_affected_nodes();
        self.injector.start(survivor);
    }

    pub(super) fn crash_affected_nodes(&mut self) {
        for &node in self.restored.keys().chain(&self.lost) {
            self.injector.cluster.crash(node, Tail::Torn);
        }
    }

    pub(super) fn start_on_copies(&mut self) {
        for (&node, &copy) in &self.restored {
            self.trace
                .record(format_args!("node {node} is restored from copy {copy}"));
            self.injector.cluster.restore_copy(node, copy);
            self.injector.forget_switch_of(node);
            self.injector.start(node);
            self.injector.repairs.count("nodes restored");
        }
    }

    /// Starts the nodes on their copies, and follows `docs/restore-node.md` without waiting for them to
    /// catch up.
    pub(super) async fn restore(&mut self, restore: Restore) -> Result<(), Violated> {
        self.probe().await?;
        self.start_on_copies();
        let finished = self.nodes_in(restore.finished);
        self.probe_for(2 * REACTION).await?;
        if restore.is_hasty {
            self.finish_restores(&finished).await?;
        }
        self.readmit_refused_nodes();
        sleep(self.injector.patience()).await;
        self.finish_restores(&finished).await?;
        self.probe_for(AFTERMATH).await
    }

    pub(super) async fn set_factor(&mut self, factor: usize) -> Result<(), Violated> {
        self.probe().await?;
        let spared = self.injector.members.iter().copied();
        let by = spared.filter(|&node| self.is_spared(node)).min();
        self.injector.set_replicas(by.unwrap_or(1), factor);
        self.injector.repairs.count("factors changed");
        self.probe_for(AFTERMATH).await
    }

    /// Repairs the cluster, and repeats each call on another node with a backup of any age.
    pub(super) async fn repair(&mut self, repair: Repair) -> Result<(), Violated> {
        self.injector.members = &self.injector.members - &self.lost;
        self.probe_for(REACTION).await?;
        let directory = new_directory();
        let deadline = Instant::now() + 2 * SERVE_TIMEOUT;
        for attempt in 0.. {
            let age = repair.backup_age.filter(|_| attempt < BACKUP_ATTEMPTS);
            let other_age = age.map(|_| self.injector.habits.get_mut().random());
            let first = self.call_repair(0, age, directory.path(), Duration::ZERO);
            let second = self.call_repair(1, other_age, directory.path(), self.injector.patience());
            let calls = async { (first.ended().await, second.ended().await) };
            match self.probe_during(calls).await? {
                (Some(Ok(())), _) | (_, Some(Ok(()))) => break,
                errors if Instant::now() >= deadline => {
                    return Err(self.violate(format_args!("the repair does not end: {errors:?}")));
                }
                errors => self.trace.record(format_args!("repair: {errors:?}")),
            }
            self.probe_for(REACTION).await?;
        }
        self.injector.repairs.count("careless repairs");
        for node in self.lost.clone() {
            self.injector.renumber(node);
        }
        Ok(())
    }

    /// Calls `repair` on the survivor with the position `caller`, after a delay.
    fn call_repair(
        &self,
        caller: usize,
        backup_age: Option<u8>,
        directory: &Path,
        after: Duration,
    ) -> OnNode<Result<(), ClusterError>> {
        let backup = backup_age.and_then(|age| self.write_backup(age, directory));
        let lost = self.lost.clone();
        let caller = self.injector.running_members().nth(caller);
        let caller = caller.unwrap_or_else(|| panic!("a repair needs three survivors"));
        self.trace.record(format_args!(
            "node {} repairs the loss of {lost:?} with {:?}",
            caller.id,
            backup.as_deref().and_then(Path::file_name)
        ));
        caller.run(|manager| async move {
            sleep(after).await;
            let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
            manager.repair(lost, backup.as_deref(), &options).await
        })
    }

    /// Writes the backup of this age into `directory`, and returns its path.
    fn write_backup(&self, age: u8, directory: &Path) -> Option<PathBuf> {
        let backups = self.injector.cluster.online_backups();
        let newest_first = backups.iter().enumerate().rev();
        let (number, backup) = newest_first.cycle().nth(age.into())?;
        let path = directory.join(format!("backup-{number}"));
        if !path.exists()
            && let Err(error) = std::fs::write(&path, &backup.bytes)
        {
            panic!("{} cannot be written: {error}", path.display());
        }
        Some(path)
    }
}
