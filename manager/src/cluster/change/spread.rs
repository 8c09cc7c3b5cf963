//! Carries out the steps that spread voters across zones, which `zones::spread` plans.
//!
//! The leader of the meta group does this in the background. A call that removes a node also adds
//! that node's substitutes itself, so that no group is short of a voter in between. Each step is
//! recorded in the meta group before the group carries it out, so another node can resume it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout};

use super::ChangeOptions;
use super::drive::Change;
use super::record::match_record;
use crate::GroupName;
use crate::change::ChangeStep;
use crate::cluster::replicas::Replicas;
use crate::cluster::{Cluster, MetaGroup};
use crate::error::ClusterError;
use crate::forward::reaches;
use crate::many::{Scan, pause_after_scan};
use crate::meta::MetaCommand;
use crate::zones::SpreadRole;
use crate::zones::spread::{Step, plan, settings};

/// The work for each group: the group completes its recorded steps, and then takes the given step.
type Work = BTreeMap<GroupName, Option<Step>>;

/// Changes the roles of nodes until the voters of each group are spread across zones.
#[derive(Clone)]
pub(in crate::cluster) struct Spreader {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) replicas: Arc<Replicas>,
}

impl Spreader {
    /// Spreads the voters of all groups while this node leads the meta group. Runs until the
    /// cluster stops.
    pub(in crate::cluster) async fn run(self, meta: Arc<dyn MetaGroup>) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        drop(changes.wait_for(|state| state.zones.is_some()).await);
        // An earlier leader, or a failed attempt, may have recorded steps without completing them.
        let mut is_interrupted = true;
        while !cluster.stop.is_cancelled() {
            let state = Arc::clone(&changes.borrow_and_update());
            let mut work = Work::new();
            if meta.leader() == Some(cluster.me()) {
                if std::mem::take(&mut is_interrupted) {
                    let spread = state.groups.keys();
                    let spread = spread.filter(|name| settings(&state, name).is_some());
                    work.extend(spread.map(|name| (name.clone(), None)));
                }
                work.extend(self.planned().map(|step| (step.group.clone(), Some(step))));
            } else {
                is_interrupted = true;
            }
            let options = ChangeOptions::until(Instant::now() + cluster.config().change_timeout);
            if let Err(error) = self.spread(work, &options).await {
                is_interrupted = true;
                tracing::warn!(
                    target: "quicraft::cluster",
                    node = cluster.me(), %error, "cannot spread voters across zones yet"
                );
                cluster.pause().await;
            }
            pause_after_scan(Scan::Records, state.groups.len()).await;
            // Poll as well, because the plan also depends on which nodes are reachable.
            drop(timeout(cluster.config().ask_timeout, changes.changed()).await);
        }
    }

    /// Returns the next step for each group, according to the locally applied state.
    fn planned(&self) -> impl Iterator<Item = Step> {
        let transport = self.cluster.transport();
        plan(&self.cluster.meta.state(), |node| reaches(transport, node)).into_iter()
    }

    /// Does the work for several groups concurrently, and returns the first error.
    async fn spread(&self, work: Work, options: &ChangeOptions) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        if work.is_empty() {
            return Ok(());
        }
        // Completing the steps of an outdated state would undo newer steps.
        cluster.current_state(options.deadline).await?;
        let all = stream::iter(work).map(|(group, step)| async move {
            match_record(cluster, &self.replicas, &group, options).await?;
            let Some(step) = step else {
                return Ok(());
            };
            tracing::info!(
                target: "quicraft::cluster",
                node = cluster.me(), peer = step.node, %group, role = ?step.role,
                "changing a role to spread a group's voters across zones"
            );
            let change = Change::new(cluster, &self.replicas, step.node, options);
            let assign = MetaCommand::Zones(step.into());
            change.record(ChangeStep::NotePlace, assign).await?;
            match_record(cluster, &self.replicas, &group, options).await
        });
        let parallelism = options.concurrency(cluster.config());
        let results: Vec<_> = all.buffer_unordered(parallelism).collect().await;
        results.into_iter().collect()
    }

    /// Gives the node's votes to other nodes, as far as spreading calls for it, before the node is
    /// removed from the cluster.
    pub(in crate::cluster) async fn add_substitutes(
        &self,
        change: &Change<'_>,
    ) -> Result<(), ClusterError> {
        let (node, options) = (change.node, change.options);
        let state = change.allowed(&MetaCommand::Leave { node }).await?;
        let Some(zones) = &state.zones else {
            return Ok(());
        };
        if !zones.vacating.contains(&node) {
            change.record_vacating(node, None).await?;
        }
        let is_own = |name: &GroupName| {
            settings(&state, name).is_some()
                && state
                    .groups
                    .get(name)
                    .is_some_and(|it| it.voters.contains(&node))
        };
        // Each round adds a voter to every group that needs one, so the nodes limit the rounds.
        for _ in 0..state.nodes.len() {
            let steps = self.planned();
            let steps = steps.filter(|step| step.role == SpreadRole::Voter && is_own(&step.group));
            let work = steps.map(|step| (step.group.clone(), Some(step))).collect();
            self.spread(work, options).await?;
        }
        // Another node may have recorded a substitute that is still catching up.
        let own = state.groups.keys().filter(|name| is_own(name));
        let work = own.map(|name| (name.clone(), None)).collect();
        self.spread(work, options).await
    }
}
