//! Records the changes that the voter planner proposes, and applies them to the groups. Each group
//! has a task of its own, so a slow copy holds up no other group. The steps of moves that become
//! due together share one command in the meta group.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Controller;
use crate::cluster::ChangeOptions;
use crate::cluster::operations::change::match_record;
use crate::data::config::STEP_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::health::CopyStage;
use crate::data::meta::{GroupRole, GroupSelection, MetaCommand, MetaState};
use crate::data::replication::{MoveStage, MoveStep, ReplicaMove, ReplicationCommand};
use crate::data::zones::{SpreadRole, ZoneCommand};
use crate::node::many::{Scan, pause_after_scan, scan_interval};
use crate::observation::peers::Table;
use crate::plan::schedule::{self, Hopeless, Stall};
use crate::plan::voters::{Planned, assignments, is_needed_again};
use crate::{GroupName, GroupProgress};

/// How long a plan is kept while nothing changes but the free space of the disks.
const PLAN_LIFETIME: Duration = Duration::from_secs(10);

/// The result of one attempt to make a group match its record.
struct Attempt {
    group: GroupName,
    /// The move whose current stage was attempted, if the group has a replication factor.
    moving: Option<ReplicaMove>,
    result: Result<(), ClusterError>,
    /// The leader's view of the group after a failure.
    progress: Option<GroupProgress>,
}

/// The point that a new replica has reached. A greater value is further ahead.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Reached {
    /// The index of the last entry that the replica has stored.
    last_index: Option<u64>,
    /// The stage of the replica's snapshot, and the bytes that are done in that stage.
    copied: Option<(CopyStage, u64)>,
}

/// The furthest point that a new replica has reached.
struct Furthest {
    reached: Reached,
    since: Instant,
}

/// The work in progress.
#[derive(Default)]
struct Work {
    attempts: JoinSet<Attempt>,
    /// The groups that have an attempt running.
    busy: BTreeSet<GroupName>,
    /// The groups without a replication factor whose latest attempt has failed.
    unmatched: BTreeSet<GroupName>,
    /// The groups whose latest attempt at a move has found no leader.
    leaderless: BTreeSet<GroupName>,
    /// The progress of each slow move.
    furthest: HashMap<GroupName, Furthest>,
}

impl Controller {
    /// Begins, continues and ends changes of voters. Runs until the cluster stops.
    pub(super) async fn change_voters(&self) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        let places_voters =
            changes.wait_for(|state| state.replication.is_some() || state.zones.is_some());
        drop(places_voters.await);
        // Wait for an up-to-date state, because resuming outdated moves would undo newer moves.
        while cluster.current_state(cluster.ask_deadline()).await.is_err() {
            cluster.pause().await;
        }

        let mut work = Work::default();
        let mut ended = Vec::new();
        // The table and the time of the latest plan, unless the cluster state has changed since.
        let mut latest: Option<(Table, Instant)> = None;
        while !cluster.stop.is_cancelled() {
            if changes.borrow_and_update().has_changed() {
                latest = None;
            }
            let state = cluster.meta.state();
            let mut table = cluster.peers().table();
            let groups = state.groups.len();

            while let Some(joined) = work.attempts.try_join_next() {
                if let Ok(attempt) = joined {
                    ended.push(attempt);
                }
            }
            let mut steps = Vec::new();
            for attempt in ended.drain(..) {
                if attempt.moving.is_none() {
                    latest = None;
                }
                if let Some(step) = self.conclude(&mut work, &state, &table, attempt) {
                    steps.push(step);
                }
            }

            work.unmatched
                .retain(|group| state.groups.contains_key(group));
            work.leaderless
                .retain(|group| state.replica_move(group).is_some());
            for group in &work.leaderless {
                if let Some(record) = state.groups.get(group) {
                    table.leaderless.insert(record.id);
                }
            }

            let is_current = latest.as_ref().is_some_and(|(known, at)| {
                known.is_like(&table)
                    && known.is_growing == table.is_growing
                    && at.elapsed() < scan_interval(PLAN_LIFETIME, groups)
            });
            if !is_current {
                let planned = self.plan(&state, &mut table).await;
                let per_node = cluster.config().moves_per_node_max;
                steps.extend(schedule::begin(&state, &table, &planned, per_node));
                self.assign(&mut work, assignments(&state, &planned));
                latest = Some((table, Instant::now()));
            }
            drop(state);

            if !steps.is_empty() {
                let is_recorded = self.record(steps).await;
                if !is_recorded {
                    latest = None;
                }
            }
            self.continue_moves(&mut work);
            pause_after_scan(Scan::Records, groups).await;
            tokio::select! {
                _ = changes.changed() => latest = None,
                Some(Ok(attempt)) = work.attempts.join_next() => ended.push(attempt),
                () = sleep(cluster.config().watch_interval) => {}
            }
        }
    }

    /// Returns the changes that are due. Before a group loses a replica without a substitute, `table`
    /// is brought up to date, because this node may lack the result of the latest comparison.
    async fn plan(&self, state: &MetaState, table: &mut Table) -> Vec<Planned> {
        let planned = self.planner.plan(state, table, None).await;
        let voters: BTreeSet<_> = planned
            .iter()
            .filter(|change| change.from.is_some() && change.to.is_none())
            .filter_map(|change| state.groups.get(&change.group))
            .flat_map(|record| record.voters.iter().copied())
            .filter(|&node| table.is_up(node))
            .collect();
        if voters.is_empty() {
            return planned;
        }

        let cluster = &self.cluster;
        let mut current = cluster
            .monitor
            .refresh(voters, cluster.ask_deadline())
            .await;
        current.leaderless.clone_from(&table.leaderless);
        if current.is_like(table) {
            return planned;
        }
        *table = current;
        self.planner.plan(state, table, None).await
    }

    /// Starts attempts for the groups without a replication factor: first for the groups that have
    /// new `commands`, and then for the groups whose latest attempt has failed.
    fn assign(&self, work: &mut Work, commands: BTreeMap<GroupName, Vec<MetaCommand>>) {
        let unmatched = work
            .unmatched
            .clone()
            .into_iter()
            .map(|group| (group, Vec::new()));
        for (group, commands) in commands.into_iter().chain(unmatched) {
            if work.busy.len() >= self.cluster.config().parallelism {
                continue;
            }
            let was_idle = work.busy.insert(group.clone());
            if was_idle {
                work.unmatched.remove(&group);
                work.attempts.spawn(self.attempt(group, None, commands));
            }
        }
    }

    /// Starts an attempt for each recorded move that has none.
    fn continue_moves(&self, work: &mut Work) {
        let state = self.cluster.meta.state();
        let table = self.cluster.peers().table();
        work.furthest
            .retain(|group, _| state.replica_move(group).is_some());
        let Some(replication) = &state.replication else {
            return;
        };

        for (group, &moving) in &replication.moves {
            let was_idle = work.busy.insert(group.clone());
            if !was_idle {
                continue;
            }
            let mut commands = Vec::new();
            // If the group needs the departing node after all, record that node as a voter again.
            // The move then ends without effect.
            if let Some(node) = moving.from
                && is_needed_again(&state, &table, group, node)
            {
                commands.push(MetaCommand::Place {
                    node,
                    groups: GroupSelection::Some([group.clone()].into()),
                    role: Some(GroupRole::Voter),
                });
            }
            work.attempts
                .spawn(self.attempt(group.clone(), Some(moving), commands));
        }
    }

    /// Returns a future that records `commands`, and then makes `group` match its record.
    fn attempt(
        &self,
        group: GroupName,
        moving: Option<ReplicaMove>,
        commands: Vec<MetaCommand>,
    ) -> impl Future<Output = Attempt> + use<> {
        let cluster = Arc::clone(&self.cluster);
        let replicas = Arc::clone(&self.replicas);
        async move {
            let options = ChangeOptions::until(Instant::now() + STEP_TIMEOUT);
            let follow = || {
                let every_node = |_, _| true;
                match_record(&cluster, &replicas, &group, &options, every_node)
            };
            let changed = async {
                for command in commands {
                    if let MetaCommand::Zones(ZoneCommand::Assign { node, role, .. }) = command {
                        // Make the group match its record before releasing a standby, because the
                        // standby must keep its replica until it has actually lost its vote.
                        if role == SpreadRole::Released {
                            follow().await?;
                        }
                        tracing::info!(
                            target: "quicraft::cluster", node = cluster.me(), peer = node, %group, ?role,
                            "changing a role to spread a group's voters across zones"
                        );
                    }
                    cluster.record_and_apply(command, options.deadline).await?;
                }
                follow().await
            };
            let result = changed.await;

            let mut progress = None;
            if result.is_err() {
                cluster.pause().await;
                if moving.is_some()
                    && let Ok(client) = cluster.directory.placed(&group)
                {
                    progress = client.progress(cluster.ask_deadline()).await.ok();
                }
            }
            Attempt {
                group,
                moving,
                result,
                progress,
            }
        }
    }

    /// Handles the result of an attempt. Returns the next step of the group's move, if any.
    fn conclude(
        &self,
        work: &mut Work,
        state: &MetaState,
        table: &Table,
        attempt: Attempt,
    ) -> Option<(GroupName, MoveStep)> {
        let node = self.cluster.me();
        let peers = self.cluster.peers();
        let group = attempt.group;
        let was_busy = work.busy.remove(&group);
        debug_assert!(was_busy, "group {group} had two attempts at a time");
        work.leaderless.remove(&group);
        if attempt.result.is_err() && attempt.progress.is_none() {
            work.leaderless.insert(group.clone());
        }

        let Some(moving @ ReplicaMove { from, to, stage }) = attempt.moving else {
            let error = attempt.result.err()?;
            tracing::info!(
                target: "quicraft::cluster", node, %group, %error, "cannot spread voters across zones yet"
            );
            work.unmatched.insert(group);
            return None;
        };
        let Err(error) = attempt.result else {
            if schedule::is_overtaken(state, moving) {
                return Some((group, MoveStep::Cancel(moving)));
            }
            if from.is_some_and(|leaving| is_needed_again(state, table, &group, leaving)) {
                return None;
            }
            if let (Some(to), MoveStage::Adding) = (to, stage) {
                let has_succeeded = true;
                peers.record_move(to, has_succeeded);
                metrics::counter!("quicraft_replicas_copied_total").increment(1);
                tracing::info!(target: "quicraft::cluster", node, %group, from, to, "copied a replica");
            }
            return Some((group, MoveStep::Advance(moving)));
        };

        let is_for_move =
            |reporter, copy_stage| copy_stage == CopyStage::Saving || Some(reporter) == to;
        let copied = state
            .groups
            .get(&group)
            .and_then(|record| table.furthest_copy(record.id, is_for_move));
        let stall = match to {
            Some(to) => Stall {
                strikes: peers.strikes(to),
                ..work.stall(&group, to, attempt.progress.as_ref(), copied)
            },
            None => Stall::default(),
        };
        let patience = self.cluster.config().change_timeout;
        let Some(reason) = schedule::why_hopeless(state, table, &group, moving, stall, patience)
        else {
            tracing::info!(
                target: "quicraft::cluster", node, %group, from, to, %error, "a replica is still moving"
            );
            return None;
        };
        tracing::warn!(
            target: "quicraft::cluster", node, %group, from, to, %error, "giving up the move of a replica"
        );
        if let (Some(to), Hopeless::Fruitless) = (to, reason) {
            let has_succeeded = false;
            peers.record_move(to, has_succeeded);
        }
        Some((group, MoveStep::Cancel(moving)))
    }

    /// Records `steps`, and returns whether this node has applied them.
    async fn record(&self, steps: Vec<(GroupName, MoveStep)>) -> bool {
        let cluster = &self.cluster;
        let command = MetaCommand::Replication(ReplicationCommand::Steps(steps));
        let deadline = Instant::now() + STEP_TIMEOUT;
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

impl Work {
    /// Records the `progress` of the new replica on the node `to`, and returns how long it has been
    /// stalled. No stall is reported while the group has no leader, because the node `to` is not at
    /// fault then.
    fn stall(
        &mut self,
        group: &GroupName,
        to: u64,
        progress: Option<&GroupProgress>,
        copied: Option<(CopyStage, u64)>,
    ) -> Stall {
        let Some(progress) = progress else {
            return Stall::default();
        };
        let lag = progress.lag.get(&to).copied().flatten();
        let last_index = match (progress.last_log_index, lag) {
            (Some(last), Some(lag)) => Some(last.saturating_sub(lag)),
            _ => None,
        };
        let has_responded = progress.since_acked.get(&to).is_some_and(Option::is_some);
        let reached = Reached {
            last_index,
            copied: if has_responded { copied } else { None },
        };

        let furthest = self
            .furthest
            .entry(group.clone())
            .or_insert_with(|| Furthest {
                reached,
                since: Instant::now(),
            });
        if reached > furthest.reached {
            *furthest = Furthest {
                reached,
                since: Instant::now(),
            };
        }
        Stall {
            duration: furthest.since.elapsed(),
            has_responded,
            strikes: 0,
        }
    }
}
