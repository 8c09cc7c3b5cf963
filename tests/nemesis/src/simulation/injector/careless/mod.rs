//! The careless operator, who makes a [`Mistake`] and then brings the cluster back to health.
//!
//! The ordinary clients and checks pause during a mistake, because the documentation allows some
//! mistakes to lose writes. Probes take their place, and check what must hold even then.
//!
//! - `circumstances`: the damaged replica and the absent node.
//! - `actions`: restores, repairs and changes of the factor.
//! - `obedience`: the steps that the status advises.
//! - `remedies`: the operator's reactions to what the cluster reports.
//! - `probes`: the rounds of writes and reads.

mod actions;
mod circumstances;
mod obedience;
mod probes;
mod remedies;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_checker::durability::DurabilityChecker;
use quicraft_manager::GroupName;
use quicraft_tests::managed::meta_name;
use tokio::time::Instant;

use super::disaster::voted_groups;
use super::{Injector, Promise};
use crate::clients::Proposals;
use crate::cluster::Contents;
use crate::ledger::Oracle;
use crate::simulation::judge::check_survivors;
use crate::simulation::mistake::{Mistake, RiskyAction};
use crate::simulation::observe::Observer;
use crate::trace::Trace;

/// For how long a connected replica may answer local reads from a history that its group has left. It
/// covers an election and the leader's first append.
const GRACE: Duration = Duration::from_secs(5);

/// The facts about the writes of a run, across all of its mistakes.
#[derive(Debug)]
pub(in crate::simulation) struct Durability {
    began: Instant,
    checkers: BTreeMap<GroupName, DurabilityChecker>,
    /// The number of mistakes that have begun.
    pub(in crate::simulation) mistakes: u64,
    /// The number of probes that have been proposed.
    probes: u64,
    /// Whether any mistake so far was allowed to lose writes. Replicas and copies may then belong to
    /// different histories.
    may_have_forked: bool,
}

impl Durability {
    pub(in crate::simulation) fn new(groups: &[GroupName]) -> Self {
        let checker = |name: &GroupName| (name.clone(), DurabilityChecker::new(GRACE));
        Self {
            began: Instant::now(),
            checkers: groups.iter().map(checker).collect(),
            mistakes: 0,
            probes: 0,
            may_have_forked: false,
        }
    }

    fn writes_given_up(&self) -> usize {
        let checkers = self.checkers.values();
        checkers.map(DurabilityChecker::writes_given_up).sum()
    }
}

/// The run has found a violation, and cannot continue.
#[derive(Debug)]
pub(in crate::simulation) struct Violated;

/// One mistake, from its preparation until the cluster is healthy again.
pub(in crate::simulation) struct Incident<'a> {
    injector: &'a mut Injector,
    observer: &'a mut Observer,
    durability: &'a mut Durability,
    trace: &'a Trace,
    mistake: Mistake,
    /// The ID and the voters of each shard before the mistake.
    shards: BTreeMap<GroupName, (u64, BTreeSet<u64>)>,
    /// The restored nodes, each with the number of its copy.
    restored: BTreeMap<u64, usize>,
    /// The nodes that a repair gives up.
    lost: BTreeSet<u64>,
    /// The node that is or was missing.
    absent: Option<u64>,
    /// The damaged replicas, until they have been rebuilt.
    damaged: BTreeSet<(GroupName, u64)>,
    /// Whether the restored copies all belong to the current history.
    has_one_history: bool,
    /// Since when each node has had links to all running nodes.
    connected: BTreeMap<u64, Instant>,
}

impl<'a> Incident<'a> {
    /// Chooses the nodes that `mistake` affects. The cluster must be healthy.
    pub(in crate::simulation) fn new(
        mistake: Mistake,
        injector: &'a mut Injector,
        observer: &'a mut Observer,
        durability: &'a mut Durability,
        trace: &'a Trace,
    ) -> Self {
        let replicas = injector.cluster.nodes().flat_map(|node| node.opened.all());
        let shards = replicas
            .map(|(name, hosted)| (name, (hosted.id(), hosted.voters())))
            .collect();
        let absent = mistake.absence.map(|absence| absence.node());
        let mut incident = Self {
            absent: absent.map(|node| injector.cluster.current(node)),
            has_one_history: !durability.may_have_forked,
            injector,
            observer,
            durability,
            trace,
            mistake,
            shards,
            restored: BTreeMap::new(),
            lost: BTreeSet::new(),
            damaged: BTreeSet::new(),
            connected: BTreeMap::new(),
        };
        match mistake.action {
            RiskyAction::Restore(restore) => incident.choose_copies(restore),
            RiskyAction::Repair(repair) => incident.choose_lost_nodes(repair),
            RiskyAction::Obey(casualties) => incident.choose_casualties(casualties),
            RiskyAction::SetFactor(_) | RiskyAction::Wait => {}
        }
        incident
    }

    /// Damages a replica and takes nodes away, while the ordinary clients are still running.
    pub(in crate::simulation) async fn strike(&mut self) -> Result<(), Violated> {
        self.damage_and_remove_node().await?;
        self.injector.named.set_racing(true);
        if let RiskyAction::Repair(repair) = self.mistake.action {
            self.let_survivor_lag(repair).await;
        }
        self.crash_affected_nodes();
        Ok(())
    }

    /// Makes the mistake and its remedies, once the clients have ended with these `proposals`. Returns
    /// the data with which the shards continue.
    pub(in crate::simulation) async fn play(
        mut self,
        proposals: &Proposals,
    ) -> Result<Contents, Violated> {
        let began = Instant::now();
        self.begin_checks(proposals);
        if self.durability.may_have_forked {
            self.interrupt_named_clients().await;
        }
        let given_up = self.durability.writes_given_up();
        match self.mistake.action {
            RiskyAction::Restore(restore) => self.restore(restore).await?,
            RiskyAction::SetFactor(factor) => self.set_factor(factor.into()).await?,
            RiskyAction::Repair(repair) => self.repair(repair).await?,
            RiskyAction::Wait => self.probe_for(Duration::ZERO).await?,
            RiskyAction::Obey(casualties) => self.obey(casualties).await?,
        }
        let contents = self.apply_remedies().await?;
        let promise = if self.may_lose_writes() {
            Promise::All(Vec::new())
        } else {
            Promise::AcknowledgedBefore(began)
        };
        check_survivors(&contents, proposals, &promise, self.observer);
        if self.durability.writes_given_up() > given_up {
            self.injector.repairs.count("permitted losses");
        }
        Oracle::get().allow_forks(false);
        self.injector.cluster.commits.start_over(BTreeSet::new());
        self.injector.cluster.leaderships.start_over();
        self.injector.tolerance.start_over();
        self.observer.start_over();
        Ok(contents)
    }

    /// Returns whether two nodes are missing or restored, which may be a majority of some group.
    fn may_lose_writes(&self) -> bool {
        self.restored.len() + self.lost.len() + usize::from(self.absent.is_some()) >= 2
    }

    /// Returns whether `node` keeps running with its own data, and stays connected.
    fn is_spared(&self, node: u64) -> bool {
        !self.restored.contains_key(&node)
            && !self.lost.contains(&node)
            && self.absent != Some(node)
    }

    fn is_damaged(&self, group: &GroupName, node: u64) -> bool {
        self.damaged.contains(&(group.clone(), node))
    }

    fn begin_checks(&mut self, proposals: &Proposals) {
        for (name, (id, voters)) in &self.shards {
            let is_continued = voters.iter().any(|&voter| self.is_spared(voter));
            let Some(checker) = self.durability.checkers.get_mut(name) else {
                continue;
            };
            for write in proposals.acknowledged(*id) {
                checker.acknowledge(write);
            }
            checker.forget_holders();
            if !is_continued {
                checker.forget_history();
            }
        }
        self.durability.mistakes += 1;
        self.durability.may_have_forked |= self.may_lose_writes();
        if self.durability.may_have_forked {
            Oracle::get().allow_forks(true);
            self.injector.cluster.commits.suspend();
        }
    }

    /// Stops the clients of the named shards. A voter of the meta group that is spared must keep its
    /// shards, and the records of those in which it votes.
    async fn interrupt_named_clients(&mut self) {
        self.injector.named.interrupt();
        if !self.may_lose_writes() {
            self.injector.named.expect_before(Instant::now());
        }
        for id in self.injector.members.clone() {
            let node = self.injector.cluster.running(id);
            let voted = node.map(voted_groups).unwrap_or_default();
            if self.is_spared(id) && voted.contains(&meta_name()) {
                let counts = |group: &GroupName| voted.contains(group);
                self.injector.expect_tenants_of(id, counts).await;
            }
        }
    }

    fn violate(&mut self, violation: impl std::fmt::Display) -> Violated {
        self.observer.violate(violation);
        self.observer.explain(&self.injector.cluster);
        Violated
    }
}
