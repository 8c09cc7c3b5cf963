//! Corrects the groups whose membership differs from their record. An interrupted call, a cancelled
//! operation or a late request from an earlier controller can cause such a difference.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Controller;
use crate::cluster::ChangeOptions;
use crate::cluster::operations::change::match_record;
use crate::data::config::{RETRY_MAX, STEP_TIMEOUT};
use crate::data::operations::Outcome;
use crate::node::many::{each_group, scan_interval};
use crate::{GroupName, GroupRecord, MetaState};

/// The longest pause between two audits.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

/// Returns the ID of the operation that was last cancelled or has last failed.
fn last_undone(state: &MetaState) -> Option<u64> {
    let (operation, _) = state
        .operations
        .ended
        .iter()
        .rfind(|(_, outcome)| *outcome != Outcome::Done)?;
    Some(operation.id)
}

impl Controller {
    /// Audits the groups after each change, and then at growing intervals. Runs until the cluster
    /// stops.
    pub(super) async fn audit_periodically(&self) {
        let cluster = &self.cluster;
        let config = cluster.config();
        let base_delay = config.rebalance_delay.max(config.watch_interval);
        let mut changes = cluster.meta.changes();
        let mut pause = base_delay;
        let mut undone = None;
        while !cluster.stop.is_cancelled() {
            // Delay the audit, because a call that has just changed a record is probably still
            // updating the group. End the delay early if an operation is cancelled or fails.
            let delay = scan_interval(base_delay, cluster.meta.state().groups.len());
            let newly_undone = changes.wait_for(|state| last_undone(state) != undone);
            drop(timeout(delay, newly_undone).await);
            sleep(RETRY_MAX).await;
            undone = last_undone(&changes.borrow_and_update());

            let is_clean = self.audit().await;
            let is_quiet = timeout(pause.saturating_sub(delay), changes.changed())
                .await
                .is_err();
            pause = if is_clean && is_quiet {
                PAUSE_MAX.min(pause * 2)
            } else {
                delay
            };
        }
    }

    /// Makes every group match its record, and returns whether that has succeeded.
    async fn audit(&self) -> bool {
        let cluster = &self.cluster;
        if self.due_groups(&cluster.meta.state()).is_empty() {
            return true;
        }
        let due = match cluster.current_state(cluster.ask_deadline()).await {
            Ok(state) => self.due_groups(&state),
            Err(_) => return false,
        };

        let groups = due.into_iter().map(|name| (name.clone(), name)).collect();
        let audited = each_group(groups, cluster.config().parallelism, async |name| {
            let options = ChangeOptions::until(Instant::now() + STEP_TIMEOUT);
            let is_chosen = |node, _| !cluster.meta.state().operations.adds(node);
            let matched = match_record(cluster, &self.replicas, &name, &options, is_chosen).await;
            if let Err(error) = &matched {
                // Debug level is enough, because the cluster's status shows why the group is
                // unavailable.
                tracing::debug!(target: "quicraft::cluster", %error, "cannot check a group");
            }
            Ok(matched.is_ok())
        });
        audited
            .await
            .iter()
            .all(|group| matches!(group.result, Ok(true)))
    }

    /// Returns the groups that may differ from their record, and that nothing else is changing.
    fn due_groups(&self, state: &MetaState) -> Vec<GroupName> {
        let mut due = Vec::new();
        for (name, record) in &state.groups {
            let is_changing =
                state.replica_move(name).is_some() || state.operations.rebuild_in(name).is_some();
            if is_changing || self.cluster.progress.is_unused(state, name) {
                continue;
            }
            if !self.matches_here(name, record) {
                due.push(name.clone());
            }
        }
        due
    }

    /// Returns whether the local replica shows that a group has its recorded members, which saves a
    /// request. The local view is reliable only if the replica has a leader, because it then learns
    /// of every change.
    fn matches_here(&self, name: &GroupName, record: &GroupRecord) -> bool {
        let Ok(group) = self.cluster.local.operations(name) else {
            return false;
        };
        let sample = group.sample();
        let status = &sample.status;
        let has_leader = sample.has_leader.unwrap_or_else(|| status.leader.is_some());
        // A joint membership has two sets of voters, and never matches.
        let [voters] = sample.voter_sets.as_slice() else {
            return false;
        };
        has_leader && *voters == record.voters && status.learners.iter().eq(&record.learners)
    }
}
