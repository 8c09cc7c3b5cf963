//! Moves the leadership of this node's groups to better voters, without being asked. A voter is
//! better if it reaches nodes that this node cannot reach, or if it is in a preferred zone.
//!
//! Each node decides only about the groups that it leads, so no coordinator has to be reachable.
//! While all links are up and every leader is in its preferred zone, no message is sent.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::GroupId;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{Leaders, Observed, lag};
use crate::data::config::{DRAIN_PARALLELISM, TRANSFER_TIMEOUT};
use crate::node::directory::Directory;
use crate::node::many::each_group;
use crate::node::monitor::Monitor;
use crate::observation::peers::Table;
use crate::plan::leaders::{self as plan, LedGroup};
use crate::plan::rank::{Rank, should_move};
use crate::{GroupName, GroupStatus, Meta, MetaState};

/// How long a group is left alone after a failed transfer. A failed transfer may pause the group
/// for an election timeout, so it must not be repeated often.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// This node's current term as the leader of a group that may have a better leader.
#[derive(Debug)]
struct Tenure {
    term: String,
    since: Instant,
    /// The index of the last log entry in the previous round.
    previous_index: Option<u64>,
    /// The index of the last log entry in this round.
    index: Option<u64>,
}

/// The state that is kept from one round to the next.
struct Steering<'a> {
    leaders: Leaders<'a>,
    monitor: &'a Monitor,
    tenures: HashMap<GroupName, Tenure>,
    /// The time of each recently failed transfer.
    failed: HashMap<GroupName, Instant>,
}

impl Steering<'_> {
    /// Records the groups that this node leads in this round, and forgets all other groups.
    fn observe(&mut self, led: &[GroupStatus]) {
        let mut previous_round = std::mem::take(&mut self.tenures);
        for status in led {
            let tenure = match previous_round.remove(&status.name) {
                Some(previous) if previous.term == status.term => Tenure {
                    previous_index: previous.index,
                    index: status.last_log_index,
                    ..previous
                },
                _ => Tenure {
                    term: status.term.clone(),
                    since: Instant::now(),
                    previous_index: None,
                    index: status.last_log_index,
                },
            };
            self.tenures.insert(status.name.clone(), tenure);
        }
    }

    /// Returns the groups that this node leads and that another voter might lead better.
    fn improvable(&self, state: &MetaState) -> Vec<GroupStatus> {
        let leaders = self.leaders;
        let me = leaders.local.me();
        let is_cut = self.monitor.own_links().values().any(Option::is_none);
        if !is_cut && state.zones.is_none() {
            return Vec::new();
        }

        let table = Table::default();
        state
            .groups
            .iter()
            .filter(|(name, group)| {
                let zone = |node| Rank::of(state, &table, name, GroupId::new(group.id), node).zone;
                is_cut || group.voters.iter().any(|&voter| zone(voter) < zone(me))
            })
            .filter_map(|(name, _)| leaders.local.operations(name).ok())
            .map(|group| group.status())
            .filter(|status| status.leader == Some(me) && status.failure.is_none())
            .collect()
    }

    /// Transfers the leadership of those groups in `led` that have a better leader.
    async fn steer(&mut self, state: &MetaState, led: &[GroupStatus]) {
        let leaders = self.leaders;
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let voters: BTreeSet<u64> = led
            .iter()
            .flat_map(|status| status.voters.clone())
            .collect();
        let links = self.monitor.collect_links(&voters, deadline).await;
        let me = leaders.local.me();
        let table = Table {
            links,
            ..leaders.local.peers.table()
        };

        let rank = |group: &GroupStatus, node| {
            Rank::of(state, &table, &group.name, group.id, node).as_leader()
        };
        // Fetch the progress only of groups in which another voter ranks better. A dead peer makes
        // no voter better than another, so it must not cause work in every group.
        let groups = led
            .iter()
            .filter(|status| {
                status
                    .voters
                    .iter()
                    .any(|&voter| rank(status, voter) < rank(status, me))
            })
            .filter_map(|status| leaders.directory.find(&status.name).ok())
            .collect();
        let fetched = leaders.fetch_progress(groups, deadline).await;
        let movable: Vec<_> = fetched
            .iter()
            .filter_map(|fetched| {
                let observed = fetched.result.as_ref().ok()?;
                let tenure = self.tenures.get(observed.client.name())?;
                self.movable(observed, &table, tenure)
            })
            .collect();

        let steps = plan::balance(&movable)
            .into_iter()
            .map(|step| (step.group.clone(), step))
            .collect();
        let parallelism = DRAIN_PARALLELISM;
        let transfers = each_group(steps, parallelism, |step| async move {
            if leaders.local_leader(&step.group) != Some(step.from) {
                return Ok(());
            }
            tracing::info!(
                target: "quicraft::cluster",
                node = step.from, peer = step.to, group = %step.group,
                "moving leadership to a node that reaches more nodes or is in a preferred zone"
            );
            let deadline = Instant::now() + TRANSFER_TIMEOUT;
            leaders.transfer(&step.group, step.to, deadline).await?;
            Ok(())
        });
        for moved in transfers.await {
            if let Err(error) = moved.result {
                tracing::warn!(target: "quicraft::cluster", %error, "cannot move a leader");
                self.failed.insert(moved.group, Instant::now());
            }
        }
    }

    /// Returns the planner's view of a group that this node leads, with only the better voters as
    /// candidates. Returns `None` if there is no better voter.
    fn movable(&self, observed: &Observed, table: &Table, tenure: &Tenure) -> Option<LedGroup> {
        let leaders = self.leaders;
        let progress = &observed.progress;
        let mut group = leaders.plan_input(observed, table);
        let me = leaders.local.me();
        if group.leader != me || progress.joint {
            return None;
        }

        // A candidate may lack only the entries written since the previous round. This excludes a
        // voter with a stalled disk, which still acknowledges heartbeats but not entries.
        let written = match (progress.last_log_index, tenure.previous_index) {
            (Some(now), Some(before)) => now.saturating_sub(before),
            _ => 0,
        };
        let ranked = |node| (node, group.ranks.get(&node).copied().unwrap_or_default());
        group.candidates.retain(|&node| {
            node != me
                && lag(progress, node).is_some_and(|lag| lag <= written)
                && should_move(table, ranked(me), ranked(node), tenure.since.elapsed())
        });
        if group.candidates.is_empty() {
            return None;
        }
        Some(group)
    }
}

/// Looks for better leaders once per watch interval. Runs until the cluster stops.
pub(crate) async fn steer_leaders(directory: Directory, monitor: Arc<Monitor>, meta: Meta) {
    let mut rounds = interval(directory.local.config.watch_interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut steering = Steering {
        leaders: Leaders::new(&directory),
        monitor: &monitor,
        tenures: HashMap::new(),
        failed: HashMap::new(),
    };
    while directory.cluster().is_some() {
        rounds.tick().await;
        steering.failed.retain(|_, at| at.elapsed() < RETRY_AFTER);
        let mut led = steering.improvable(&meta.state());
        led.retain(|status| !steering.failed.contains_key(&status.name));
        steering.observe(&led);
        if !led.is_empty() {
            steering.steer(&meta.state(), &led).await;
        }
    }
}
