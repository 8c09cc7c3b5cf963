//! The obedient operator, who does exactly what the status advises.
//!
//! The operator knows only which nodes are lost for good, asks any running node for the status, and follows
//! any of its findings. No command may be refused, and the status must become OK. The probes check that the
//! writes of every node that can return survive.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_admin::internal::diagnosis::{Advice, Diagnosis, Severity, Step};
use quicraft_admin::internal::overview::Overview;
use quicraft_admin::links;
use quicraft_manager::{ChangeOptions, ClusterError};
use quicraft_tests::cluster::OnNode;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use tokio::time::Instant;

use super::{Incident, Violated};
use crate::cluster::{Next, Tail};
use crate::simulation::injector::STOP;
use crate::simulation::injector::disaster::REACTION;
use crate::simulation::injector::members::CHANGE_TIMEOUT;
use crate::simulation::mistake::Casualties;

/// The time within which the advice must have made the status OK.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that the status waits for a node's report.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether `advice` has steps of its own for the case that the nodes `lost` are lost for good.
fn has_steps_for(advice: &Advice, lost: &BTreeSet<u64>) -> bool {
    !advice.if_lost.is_empty() && advice.lost.is_subset(lost)
}

/// Returns the steps that `advice` gives for the case that exactly the nodes `lost` are lost for good.
fn steps_of<'a>(advice: &'a Advice, lost: &BTreeSet<u64>) -> &'a [Step] {
    if has_steps_for(advice, lost) {
        &advice.if_lost
    } else {
        std::slice::from_ref(&advice.step)
    }
}

impl Incident<'_> {
    pub(super) fn choose_casualties(&mut self, casualties: Casualties) {
        self.lost = self.nodes_in(casualties.lost);
        for node in self.nodes_in(casualties.restored) {
            let copies = self.injector.cluster.copies(node);
            // A copy from before a change of members may be unable to learn of its restore.
            if copies
                .last()
                .is_some_and(|copy| copy.members == self.injector.members)
            {
                self.restored.insert(node, copies.len() - 1);
            }
        }
    }

    /// Takes the remaining casualties away, and follows the advice until the status is OK.
    pub(super) async fn obey(&mut self, casualties: Casualties) -> Result<(), Violated> {
        // This round records the writes that the nodes which can return are holding.
        self.probe().await?;
        for node in self.nodes_in(casualties.stopped) {
            self.injector.cluster.stop(node, STOP).await;
        }
        for node in self.nodes_in(casualties.crashed) {
            self.injector.cluster.crash(node, Tail::Torn);
        }
        self.start_on_copies();

        let deadline = Instant::now() + ADVICE_TIMEOUT;
        loop {
            self.probe_for(REACTION + self.injector.patience()).await?;
            let (node, diagnosis) = self.ask_for_status().await?;
            if diagnosis
                .as_ref()
                .is_some_and(|diagnosis| diagnosis.severity == Severity::Ok)
            {
                break;
            }
            if Instant::now() >= deadline {
                return Err(self.violate(format_args!(
                    "the advice does not help; node {node} says {diagnosis:?}"
                )));
            }
            if let Some(diagnosis) = diagnosis {
                self.follow(node, diagnosis).await?;
            }
        }
        let is_down = |node: &&u64| self.injector.cluster.running(**node).is_none();
        if let Some(&node) = self.injector.members.iter().find(is_down) {
            return Err(self.violate(format_args!("the status is OK while node {node} is down")));
        }
        // The repaired cluster is smaller, and the remaining steps of the run need its former size.
        for node in self.lost.clone() {
            if self.is_current(node) {
                self.injector.renumber(node);
            }
        }
        self.injector.repairs.count("statuses obeyed");
        Ok(())
    }

    /// Returns whether no other node has taken the place of `node`.
    fn is_current(&self, node: u64) -> bool {
        self.injector.cluster.current(node) == node
    }

    /// Returns a running member, and its status unless it has none yet.
    async fn ask_for_status(&mut self) -> Result<(u64, Option<Diagnosis>), Violated> {
        let members = self.injector.running_members();
        let Some(node) = members.choose(&mut *self.injector.habits.borrow_mut()) else {
            panic!("the casualties must leave a node running");
        };
        let id = node.id;
        let call = node.run(|manager| async move {
            let overview = Overview::collect(&manager, Instant::now() + STATUS_TIMEOUT).await;
            overview.ok().map(|overview| Diagnosis::of(&overview))
        });
        let diagnosis = self.probe_during(call.ended()).await?.flatten();
        for finding in diagnosis.iter().flat_map(|diagnosis| &diagnosis.findings) {
            self.trace.record(format_args!(
                "node {id}: {} {}",
                finding.cause, finding.remedy
            ));
        }
        Ok((id, diagnosis))
    }

    /// Takes the steps of any one finding that gives the operator something to do.
    async fn follow(&mut self, by: u64, mut diagnosis: Diagnosis) -> Result<(), Violated> {
        diagnosis.findings.shuffle(self.injector.habits.get_mut());
        // A harmless step would hide a premature one for the lost nodes, so those steps come first.
        diagnosis
            .findings
            .sort_by_key(|finding| !has_steps_for(&finding.advice, &self.lost));
        for finding in &diagnosis.findings {
            let mut has_acted = false;
            for step in steps_of(&finding.advice, &self.lost) {
                if !self.take(by, step).await? {
                    break;
                }
                self.trace
                    .record(format_args!("the operator has taken the step {step:?}"));
                has_acted = true;
            }
            if has_acted {
                break;
            }
        }
        Ok(())
    }

    /// Takes a step that the node `by` has advised. Returns `false` if there is nothing to do but wait.
    async fn take(&mut self, by: u64, step: &Step) -> Result<bool, Violated> {
        match step {
            Step::Start { nodes } | Step::Reconnect { nodes } => {
                let mut startable = nodes - &self.lost;
                startable.retain(|&node| self.injector.cluster.running(node).is_none());
                // The next status may be read while only some of the nodes are back.
                let Some(&node) = startable.first() else {
                    return Ok(false);
                };
                self.injector.start(node);
            }
            Step::Forget { nodes, on } => {
                for node in on
                    .iter()
                    .filter_map(|&node| self.injector.cluster.running(node))
                {
                    for &peer in nodes.iter().filter(|&&peer| peer != node.id) {
                        links::forget(&node.transport.handle(), peer);
                    }
                }
            }
            Step::FinishRestore { on } => {
                let problems = self.finish_restores(on).await?;
                if !problems.diverged.is_empty() || !problems.refused.is_empty() {
                    return Err(
                        self.violate(format_args!("the advised {step:?} fails: {problems:?}"))
                    );
                }
            }
            Step::Replace { nodes } => {
                for &old in nodes {
                    self.replace_as_advised(by, old, step).await?;
                }
            }
            Step::Repair { nodes } => {
                self.injector.members = &self.injector.members - nodes;
                let lost = nodes.clone();
                let call = self
                    .injector
                    .cluster
                    .node(by)
                    .run(|manager| async move { manager.repair(lost, None, &options()).await });
                self.expect_success(call, step).await?;
                self.injector.repairs.count("advised repairs");
            }
            Step::Await { .. } | Step::Fix { .. } | Step::Other { .. } | Step::Add { .. } => {
                return Ok(false);
            }
            _ => {
                return Err(self.violate(format_args!(
                    "node {by} advises {step:?}, although a majority of the nodes can return"
                )));
            }
        }
        Ok(true)
    }

    async fn replace_as_advised(&mut self, by: u64, old: u64, step: &Step) -> Result<(), Violated> {
        if self.is_current(old) {
            let new = self.injector.renumber(old);
            self.injector.repairs.count("replaced");
            // An operator installs the release that the cluster runs.
            let version = self.injector.cluster.version(by);
            if self.injector.cluster.version(new) != version {
                self.injector.cluster.crash(new, Tail::Kept);
                self.injector.cluster.prepare(new, Next::Version(version));
                self.injector.start(new);
            }
        }
        let cluster = &self.injector.cluster;
        let record = cluster.record(cluster.current(old));
        let call = cluster.node(by).run(|manager| async move {
            manager
                .replace_node(old, record, &options())
                .await
                .map(drop)
        });
        self.expect_success(call, step).await
    }

    async fn expect_success(
        &mut self,
        call: OnNode<Result<(), ClusterError>>,
        step: &Step,
    ) -> Result<(), Violated> {
        match self.probe_during(call.ended()).await? {
            Some(Ok(())) => Ok(()),
            result => Err(self.violate(format_args!("the advised {step:?} fails: {result:?}"))),
        }
    }
}

fn options() -> ChangeOptions {
    ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT)
}
