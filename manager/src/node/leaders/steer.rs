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
        let mut before = std::mem::take(&mut self.tenures);
        for status in led {
            let before = before
                .remove(&status.name)
                .filter(|it| it.term == status.term);
            let tenure = Tenure {
                term: status.term.clone(),
                since: before.as_ref().map_or_else(Instant::now, |it| it.since),
                previous_index: before.and_then(|it| it.index),
                index: status.last_log_index,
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
        let groups = state.groups.iter().filter(|(name, group)| {
            let zone = |node| Rank::of(state, &table, (name, GroupId::new(group.id)), node);
            let is_preferred = |&node: &u64| zone(node).zone < zone(me).zone;
            is_cut || group.voters.iter().any(is_preferred)
        });
        let hosted = groups.filter_map(|(name, _)| leaders.local.operations(name).ok());
        let statuses = hosted.map(|group| group.status());
        statuses
            .filter(|it| it.leader == Some(me) && it.failure.is_none())
            .collect()
    }

    /// Transfers the leadership of those groups in `led` that have a better leader.
    async fn steer(&mut self, state: &MetaState, led: &[GroupStatus]) {
        let leaders = self.leaders;
        let deadline = Instant::now() + leaders.local.config.transfer_timeout;
        let voters: BTreeSet<u64> = led.iter().flat_map(|it| it.voters.clone()).collect();
        let links = self.monitor.collect_links(&voters, deadline).await;
        let (me, table) = (
            leaders.local.me(),
            Table {
                links,
                ..leaders.local.peers.table()
            },
        );
        let rank = |group: &GroupStatus, node| {
            Rank::of(state, &table, (&group.name, group.id), node).as_leader()
        };
        // A dead peer makes no voter better than another, and must not cause work in every group.
        let led = led.iter();
        let led = led.filter(|it| it.voters.iter().any(|&node| rank(it, node) < rank(it, me)));
        let groups = led.filter_map(|it| leaders.directory.find(&it.name).ok());
        let fetched = leaders.fetch_progress(groups.collect(), deadline).await;
        let observed = fetched.iter().filter_map(|one| one.result.as_ref().ok());
        let movable = observed.filter_map(|observed| {
            self.movable(observed, &table, self.tenures.get(observed.0.name())?)
        });
        let plan = plan::balance(&movable.collect::<Vec<_>>());
        let plan = plan.into_iter().map(|step| (step.group.clone(), step));
        let parallelism = leaders.local.config.drain_parallelism;
        let moved = each_group(plan.collect(), parallelism, |step| async move {
            if leaders.local_leader(&step.group) != Some(step.from) {
                return Ok(());
            }
            tracing::info!(
                target: "quicraft::cluster",
                node = step.from, peer = step.to, group = %step.group,
                "moving leadership to a node that reaches more nodes or is in a preferred zone"
            );
            let deadline = Instant::now() + leaders.local.config.transfer_timeout;
            let moved = leaders.transfer(&step.group, step.to, deadline);
            moved.await.map(drop)
        });
        for moved in moved.await {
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
        let (progress, mut group) = (&observed.1, leaders.plan_input(observed, table));
        let me = leaders.local.me();
        if group.leader != me || progress.joint {
            return None;
        }
        // A voter with a stalled disk still acknowledges heartbeats, but not entries.
        let written = progress.last_log_index.zip(tenure.previous_index);
        let written = written.map_or(0, |(now, before)| now.saturating_sub(before));
        let ranked = |node| (node, group.ranks.get(&node).copied().unwrap_or_default());
        group.candidates.retain(|&node| {
            node != me
                && lag(progress, node).is_some_and(|lag| lag <= written)
                && should_move(table, ranked(me), ranked(node), tenure.since.elapsed())
        });
        (!group.candidates.is_empty()).then_some(group)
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
