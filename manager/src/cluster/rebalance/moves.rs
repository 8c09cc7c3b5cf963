//! Carries out replica moves. Each stage runs in a task of its own, so a slow copy holds up no other
//! group. The steps that become due together share one command in the meta group.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::view::View;
use super::{Rebalancer, schedule};
use crate::GroupName;
use crate::cluster::ChangeOptions;
use crate::cluster::change::match_record;
use crate::error::ClusterError;
use crate::many::{Scan, pause_after_scan};
use crate::meta::{MetaCommand, MetaState};
use crate::replication::{MoveStage, MoveStep, ReplicaMove, ReplicationCommand};

/// The result of one attempt to complete the current stage of a move.
struct Attempt {
    group: GroupName,
    moving: ReplicaMove,
    result: Result<(), ClusterError>,
}

impl Rebalancer {
    /// Begins, continues and ends moves. Runs until the cluster stops.
    pub(super) async fn move_replicas(&self) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        drop(changes.wait_for(|it| it.replication.is_some()).await);
        // Resuming the moves of an outdated state would undo newer ones.
        while cluster.current_state(cluster.ask_deadline()).await.is_err() {
            cluster.pause().await;
        }
        let (mut attempts, mut busy) = (JoinSet::new(), BTreeSet::new());
        let mut ended: Vec<Attempt> = Vec::new();
        // The view of the latest plan, unless the cluster state has changed since.
        let mut planned_with = None;
        while !cluster.stop.is_cancelled() {
            if changes.borrow_and_update().has_changed() {
                planned_with = None;
            }
            let state = cluster.meta.state();
            let (view, mut steps) = (self.observer.view(&state), Vec::new());
            ended.extend(std::iter::from_fn(|| attempts.try_join_next()).flatten());
            for attempt in ended.drain(..) {
                busy.remove(&attempt.group);
                steps.extend(self.conclude(&state, &view, attempt));
            }
            if planned_with.as_ref() != Some(&view) {
                let per_node = cluster.config().moves_per_node_max;
                steps.extend(schedule::begin(&state, &view, per_node));
                planned_with = Some(view);
            }
            let groups = state.groups.len();
            drop(state);
            if !steps.is_empty() && !self.record(steps).await {
                planned_with = None;
            }
            let state = cluster.meta.state();
            for (group, &moving) in state.replication.iter().flat_map(|it| &it.moves) {
                if busy.insert(group.clone()) {
                    attempts.spawn(self.attempt(group.clone(), moving));
                }
            }
            drop(state);
            pause_after_scan(Scan::Records, groups).await;
            tokio::select! {
                _ = changes.changed() => planned_with = None,
                Some(Ok(attempt)) = attempts.join_next() => ended.push(attempt),
                () = sleep(cluster.config().watch_interval) => {}
            }
        }
    }

    fn attempt(
        &self,
        group: GroupName,
        moving: ReplicaMove,
    ) -> impl Future<Output = Attempt> + use<> {
        let (cluster, replicas) = (Arc::clone(&self.cluster), Arc::clone(&self.replicas));
        async move {
            let options = ChangeOptions::until(Instant::now() + cluster.config().step_timeout);
            let result = match_record(&cluster, &replicas, &group, &options).await;
            if result.is_err() {
                cluster.pause().await;
            }
            Attempt {
                group,
                moving,
                result,
            }
        }
    }

    /// Returns the step that follows an attempt, or `None` if the attempt should be repeated.
    fn conclude(
        &self,
        state: &MetaState,
        view: &View,
        attempt: Attempt,
    ) -> Option<(GroupName, MoveStep)> {
        let (node, group, moving) = (self.cluster.me(), attempt.group, attempt.moving);
        let (from, to) = (moving.from, moving.to);
        match attempt.result {
            Ok(()) => {
                if moving.stage == MoveStage::Adding {
                    metrics::counter!("quicraft_replicas_copied_total").increment(1);
                    tracing::info!(
                        target: "quicraft::cluster", node, %group, from, to, "copied a replica"
                    );
                }
                Some((group, MoveStep::Advance(moving)))
            }
            Err(error) if schedule::is_hopeless(state, view, &group, moving) => {
                tracing::warn!(
                    target: "quicraft::cluster",
                    node, %group, from, to, %error, "giving up the move of a replica"
                );
                Some((group, MoveStep::Cancel(moving)))
            }
            Err(error) => {
                tracing::info!(
                    target: "quicraft::cluster",
                    node, %group, from, to, %error, "a replica is still moving"
                );
                None
            }
        }
    }

    /// Records `steps`, and returns whether this node has applied them.
    async fn record(&self, steps: Vec<(GroupName, MoveStep)>) -> bool {
        let cluster = &self.cluster;
        let command = MetaCommand::Replication(ReplicationCommand::Steps(steps));
        let deadline = Instant::now() + cluster.config().step_timeout;
        let Err(error) = cluster.record_and_apply(command, deadline).await else {
            return true;
        };
        tracing::warn!(
            target: "quicraft::cluster", node = cluster.me(), %error, "cannot move replicas yet"
        );
        cluster.pause().await;
        false
    }
}
