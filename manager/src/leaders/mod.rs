//! Moves leaders between nodes: transfers leadership of one group, balances the leaders of all
//! groups, or moves all leaders off one node. The `steer` module moves leaders without being asked.

mod drain;
mod links;
mod plan;
mod rank;
mod steer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join;
use tokio::time::Instant;

use self::links::{connectivity, own_links};
use self::plan::{Handover, LedGroup};
use self::rank::{Connectivity, Rank};
use crate::control::at_most;
use crate::directory::Directory;
use crate::forward::{GroupClient, reaches};
use crate::local_groups::LocalGroups;
use crate::many::each_group;
use crate::{
    GroupName, GroupProgress, GroupRefusal, GroupResult, InvalidNode, NodeAt, NodeStanding,
    OperationError, Transferred,
};

pub(crate) use drain::drain;
pub(crate) use links::checked_links;
pub(crate) use steer::steer_leaders;

/// The number of leadership transfers that run concurrently while leaders are balanced. A transfer
/// leaves a group without a leader for about one round trip, so a value of one ensures that only
/// one group is paused at a time.
const BALANCE_CONCURRENCY: usize = 1;

/// The outcome for one group after balancing leaders or draining a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaderMove {
    /// The leader was not changed.
    Kept {
        /// The current leader, if it was determined.
        leader: Option<u64>,
    },
    /// Leadership was transferred to another node.
    Moved(Transferred),
}

/// The outcome of balancing the leaders.
pub(crate) struct Balanced {
    pub(crate) moves: Vec<GroupResult<LeaderMove>>,
    /// Whether every voter was able to lead. If not, the leaders may have to move again once the
    /// other voters have recovered.
    pub(crate) is_complete: bool,
}

/// A group's client, and the progress that its leader reported.
type Observed = (GroupClient, GroupProgress);

/// Returns the number of entries that a member lacks, if the leader knows it.
fn lag(progress: &GroupProgress, node: u64) -> Option<u64> {
    progress.lag.get(&node).copied().flatten()
}

/// Returns the voters other than the leader.
fn others(progress: &GroupProgress) -> impl Iterator<Item = u64> {
    let voters = progress.voters.iter().copied();
    voters.filter(|&node| node != progress.leader)
}

/// Inspects and moves the leaders of all groups that this node knows.
#[derive(Clone, Copy)]
pub(crate) struct Leaders<'a> {
    directory: &'a Directory,
    local: &'a LocalGroups,
}

impl<'a> Leaders<'a> {
    pub(crate) fn new(directory: &'a Directory) -> Self {
        let local = &directory.local;
        Self { directory, local }
    }

    /// Transfers a group's leadership to the voter `to`.
    pub(crate) async fn transfer(
        &self,
        group: &GroupName,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        let client = self.directory.find(group)?;
        if to == 0 {
            return Err(OperationError::InvalidNode {
                group: group.clone(),
                source: InvalidNode::Zero,
            });
        }
        client.transfer(to, deadline).await
    }

    /// Transfers a group's leadership to the voter with the least replication lag.
    pub(crate) async fn step_down(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        let client = self.directory.find(group)?;
        let progress = client.progress(deadline).await?;
        let fit = others(&progress).filter(|&node| self.could_lead(&client, &progress, node));
        let successor = fit.min_by_key(|&node| (lag(&progress, node), node));
        let successor = successor.ok_or_else(|| self.no_successor(group, &progress))?;
        client.transfer(successor, deadline).await
    }

    /// Transfers leaderships until every node leads its share of `groups`.
    pub(crate) async fn balance(&self, groups: Vec<GroupClient>, deadline: Instant) -> Balanced {
        let peers = own_links(self.directory).into_keys();
        let fetching = self.fetch_progress(groups, deadline);
        let (fetched, links) = join(fetching, connectivity(self.directory, peers, deadline)).await;
        let observed = fetched.iter().filter_map(|one| one.result.as_ref().ok());
        let led: Vec<_> = observed.map(|it| self.plan_input(it, &links)).collect();
        let unfit = self.unfit_nodes();
        let is_complete = led.iter().all(|it| it.can_use_every_voter(&unfit));
        let plan = plan::balance(&led, &unfit);
        let plan = plan.into_iter().map(|step| (step.group.clone(), step));
        let plan: BTreeMap<GroupName, Handover> = plan.collect();
        let ended = AtomicBool::new(false);
        let groups = fetched.into_iter().map(|one| (one.group, one.result));
        let moves = each_group(groups.collect(), BALANCE_CONCURRENCY, |observed| async {
            let (group, progress) = observed?;
            let leader = Some(progress.leader);
            let Some(step) = plan.get(group.name()) else {
                return Ok(LeaderMove::Kept { leader });
            };
            let now = self.local_leader(group.name());
            let moved_by_itself = now.is_some_and(|now| now != step.from);
            if moved_by_itself || ended.load(Ordering::Relaxed) || Instant::now() >= deadline {
                return Ok(LeaderMove::Kept {
                    leader: now.or(leader),
                });
            }
            let moved = group.transfer(step.to, self.step_deadline(deadline)).await;
            if moved.is_err() && group.progress(self.step_deadline(deadline)).await.is_err() {
                ended.store(true, Ordering::Relaxed);
            }
            moved.map(LeaderMove::Moved)
        })
        .await;
        Balanced { moves, is_complete }
    }

    /// Returns the leader of `group` as known to the local replica, without contacting another
    /// node.
    fn local_leader(&self, group: &GroupName) -> Option<u64> {
        self.local.operations(group).ok()?.status().leader
    }

    /// Returns the nodes that are leaving the cluster, have been removed, or are slow. Leadership is
    /// never transferred to these nodes, even in groups where they are still voters.
    fn unfit_nodes(&self) -> BTreeSet<u64> {
        let Some(state) = self.directory.state() else {
            return BTreeSet::new();
        };
        let leaves = |standing| matches!(standing, NodeStanding::Leaving | NodeStanding::Removed);
        let probes = self.local.probes();
        let is_slow = |node| probes.as_ref().is_some_and(|it| it.is_slow(node));
        let unfit = state
            .nodes
            .iter()
            .filter(|&(&node, it)| leaves(it.standing) || state.is_vacating(node) || is_slow(node));
        unfit.map(|(&node, _)| node).collect()
    }

    /// Fetches each group's progress from its leader.
    async fn fetch_progress(
        &self,
        groups: Vec<GroupClient>,
        deadline: Instant,
    ) -> Vec<GroupResult<Observed>> {
        let (named, parallelism) = (groups.into_iter(), self.local.config.parallelism);
        let named = named.map(|group| (group.name().clone(), group));
        each_group(named.collect(), parallelism, |group| async {
            let progress = group.progress(self.step_deadline(deadline)).await?;
            Ok((group, progress))
        })
        .await
    }

    /// Converts a group's replication progress into the input for planning leadership transfers.
    fn plan_input(&self, (group, progress): &Observed, links: &Connectivity) -> LedGroup {
        let state = self.directory.state().unwrap_or_default();
        let voters = progress.voters.iter().copied();
        let rank = |node| (node, Rank::of(&state, links, group.name(), node));
        LedGroup {
            name: group.name().clone(),
            leader: progress.leader,
            ranks: voters.clone().map(rank).collect(),
            candidates: voters
                .filter(|&node| self.could_lead(group, progress, node))
                .collect(),
        }
    }

    /// Returns whether `node` is able to lead the group now. That is the case if the node is
    /// already the leader, or if it responded recently, has little lag and is not outvoted.
    fn could_lead(&self, group: &GroupClient, progress: &GroupProgress, node: u64) -> bool {
        let silent = progress.since_acked.get(&node).copied().flatten();
        // Check the link too, because a node that has just stopped still responded recently.
        let is_gone = progress.leader == self.local.me() && !reaches(&self.local.transport, node);
        node == progress.leader
            || (!is_gone
                && !self.local.findings.outvoted_in(group.id()).contains(&node)
                && lag(progress, node).is_some_and(|lag| lag <= self.local.config.promote_lag_max)
                && silent.is_some_and(|silent| silent <= self.local.config.candidate_silence_max))
    }

    /// Returns the deadline for a request to one group.
    fn step_deadline(&self, deadline: Instant) -> Instant {
        at_most(deadline, self.local.config.transfer_timeout)
    }

    /// Builds the error for a group in which no other voter can take over as leader. Either there
    /// are no other voters, or they are all lagging or unresponsive.
    fn no_successor(&self, group: &GroupName, progress: &GroupProgress) -> OperationError {
        let leader = progress.leader;
        let closest = others(progress).min_by_key(|&node| {
            let lag = lag(progress, node);
            (lag.is_none(), lag, node)
        });
        let refusal = match closest {
            None => GroupRefusal::LastVoter { node: leader },
            Some(node) => GroupRefusal::Lagging {
                node,
                // A voter that lacks no entries was passed over because it does not respond.
                entries: lag(progress, node).filter(|&entries| entries > 0),
            },
        };
        OperationError::Refused {
            group: group.clone(),
            leader: NodeAt::of(&self.local.transport, leader),
            refusal,
        }
    }
}
