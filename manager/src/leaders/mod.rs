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

use crate::cluster::at_most;
use crate::forward::{GroupClient, reaches};
use crate::many::each_group;
use crate::{
    GroupName, GroupProgress, GroupRefusal, GroupResult, InvalidNode, NodeAt, NodeStanding,
    OperationError, RaftManager, Transferred,
};
use plan::{Handover, LedGroup};
use rank::{Connectivity, Rank};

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

/// A group's client, and the progress that its leader reported.
type Seen = (GroupClient, GroupProgress);

/// Returns the number of entries that a member lacks, if the leader knows it.
fn lag(progress: &GroupProgress, node: u64) -> Option<u64> {
    progress.lag.get(&node).copied().flatten()
}

/// Returns the voters other than the leader.
fn others(progress: &GroupProgress) -> impl Iterator<Item = u64> {
    let voters = progress.voters.iter().copied();
    voters.filter(|&node| node != progress.leader)
}

impl RaftManager {
    /// Transfers a group's leadership to the voter `to`, and waits until it is the leader. The
    /// current leader may be on any node. Transferring to the current leader succeeds without
    /// effect.
    ///
    /// # Errors
    ///
    /// - [`OperationError::UnknownGroup`] if there is no such group.
    /// - [`OperationError::InvalidNode`] if `to` is 0.
    /// - [`OperationError::Refused`] if `to` cannot become the leader now, or another node became
    ///   the leader instead.
    /// - [`OperationError::NoLeader`] if no leader responded in time. Leadership may still have
    ///   moved.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    pub async fn transfer(
        &self,
        group: &GroupName,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        let seen = self.seen_group(group)?;
        if to == 0 {
            return Err(OperationError::InvalidNode {
                group: group.clone(),
                source: InvalidNode::Zero,
            });
        }
        seen.transfer(to, deadline).await
    }

    /// Transfers a group's leadership to the voter with the least replication lag. The current
    /// leader may be on any node.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::transfer`]. Also returns [`OperationError::Refused`] if no other voter is
    /// able to lead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    pub async fn step_down(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        let seen = self.seen_group(group)?;
        let progress = seen.progress(deadline).await?;
        let fit = others(&progress).filter(|&node| self.could_lead(&progress, node));
        let successor = fit.min_by_key(|&node| (lag(&progress, node), node));
        let successor = successor.ok_or_else(|| self.no_successor(group, &progress))?;
        seen.transfer(successor, deadline).await
    }

    /// Transfers leaderships until every node leads its share of all known groups. Returns a result
    /// for each group, sorted by name.
    ///
    /// A group goes to a voter that reaches as many nodes as possible and, among those, to a voter
    /// in its most [preferred zone](crate::zones::ZonePolicy::leader_zones). The result is as even
    /// as these rules and the groups' voter sets allow, with as few transfers as possible.
    ///
    /// Groups are transferred one at a time, each after the previous one has a leader again. A
    /// group whose leader changes in the meantime is skipped. Unresponsive or lagging nodes receive
    /// no groups, so call this again after they recover.
    ///
    /// # Errors
    ///
    /// Each group has its own result, and a failure does not normally affect the others. However,
    /// if a group is left without a leader for
    /// [`RaftManagerConfig::transfer_timeout`](crate::RaftManagerConfig::transfer_timeout), the
    /// balance stops and reports the remaining groups as [`LeaderMove::Kept`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transfer in progress may or may not complete, and no more are
    /// started.
    pub async fn balance(&self, deadline: Instant) -> Vec<GroupResult<LeaderMove>> {
        let peers = self.links().into_keys();
        let looking = self.look(self.seen_groups(), deadline);
        let (looked, links) = join(looking, self.connectivity(peers, deadline)).await;
        let seen = looked.iter().filter_map(|one| one.result.as_ref().ok());
        let led: Vec<_> = seen.map(|seen| self.led(seen, &links)).collect();
        let plan = plan::balance(&led, &self.unfit_nodes());
        let plan = plan.into_iter().map(|step| (step.group.clone(), step));
        let plan: BTreeMap<GroupName, Handover> = plan.collect();
        let ended = AtomicBool::new(false);
        let groups = looked.into_iter().map(|one| (one.group, one.result));
        each_group(groups.collect(), BALANCE_CONCURRENCY, |seen| async {
            let (group, progress) = seen?;
            let leader = Some(progress.leader);
            let Some(step) = plan.get(group.name()) else {
                return Ok(LeaderMove::Kept { leader });
            };
            let now = self.leader_here(group.name());
            let moved_by_itself = now.is_some_and(|now| now != step.from);
            if moved_by_itself || ended.load(Ordering::Relaxed) || Instant::now() >= deadline {
                return Ok(LeaderMove::Kept {
                    leader: now.or(leader),
                });
            }
            let moved = group.transfer(step.to, self.turn(deadline)).await;
            if moved.is_err() && group.progress(self.turn(deadline)).await.is_err() {
                ended.store(true, Ordering::Relaxed);
            }
            moved.map(LeaderMove::Moved)
        })
        .await
    }

    /// Returns the leader of `group` as known to the local replica, without contacting another
    /// node.
    fn leader_here(&self, group: &GroupName) -> Option<u64> {
        self.operations(group).ok()?.status().leader
    }

    /// Returns the nodes that are leaving the cluster or have been removed. Leadership is never
    /// transferred to these nodes, even in groups where they are still voters.
    fn unfit_nodes(&self) -> BTreeSet<u64> {
        let Ok(cluster) = self.cluster() else {
            return BTreeSet::new();
        };
        let state = cluster.meta().state();
        let leaves = |standing| matches!(standing, NodeStanding::Leaving | NodeStanding::Removed);
        let nodes = state.nodes.iter();
        let leaving = nodes.filter(|(node, it)| leaves(it.standing) || state.is_vacating(**node));
        leaving.map(|(&node, _)| node).collect()
    }

    /// Fetches each group's progress from its leader.
    async fn look(&self, groups: Vec<GroupClient>, deadline: Instant) -> Vec<GroupResult<Seen>> {
        let named = groups.into_iter();
        let named = named.map(|group| (group.name().clone(), group));
        each_group(named.collect(), self.config().parallelism, |group| async {
            let progress = group.progress(self.turn(deadline)).await?;
            Ok((group, progress))
        })
        .await
    }

    /// Converts a group's replication progress into the input for planning leadership transfers.
    fn led(&self, (group, progress): &Seen, links: &Connectivity) -> LedGroup {
        let state = self.cluster().map(|cluster| cluster.meta().state());
        let state = state.unwrap_or_default();
        let voters = progress.voters.iter().copied();
        let rank = |node| (node, Rank::of(&state, links, group.name(), node));
        LedGroup {
            name: group.name().clone(),
            leader: progress.leader,
            ranks: voters.clone().map(rank).collect(),
            candidates: voters
                .filter(|&node| self.could_lead(progress, node))
                .collect(),
        }
    }

    /// Returns whether `node` is able to lead the group now. That is the case if the node is
    /// already the leader, or if it responded recently and has little lag.
    fn could_lead(&self, progress: &GroupProgress, node: u64) -> bool {
        let silent = progress.since_acked.get(&node).copied().flatten();
        // Check the link too, because a node that has just stopped still responded recently.
        let is_gone =
            progress.leader == self.transport().node_id().get() && !reaches(self.transport(), node);
        node == progress.leader
            || (!is_gone
                && lag(progress, node).is_some_and(|lag| lag <= self.config().promote_lag_max)
                && silent.is_some_and(|silent| silent <= self.config().candidate_silence_max))
    }

    /// Returns whether this node can reach a majority of the voters of a local group. Without a
    /// majority, the group cannot elect a leader.
    fn reaches_majority(&self, group: &GroupName) -> bool {
        let Ok(group) = self.operations(group) else {
            return false;
        };
        let voters = group.status().voters;
        let reached = voters
            .iter()
            .filter(|&&node| reaches(self.transport(), node));
        reached.count() * 2 > voters.len()
    }

    /// Returns the deadline for a request to one group.
    fn turn(&self, deadline: Instant) -> Instant {
        at_most(deadline, self.config().transfer_timeout)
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
                entries: lag(progress, node),
            },
        };
        OperationError::Refused {
            group: group.clone(),
            leader: NodeAt::of(self.transport(), leader),
            refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that an application can run each of these futures in a spawned task.
    #[expect(dead_code, reason = "this only needs to compile")]
    fn every_future_can_be_sent(manager: &RaftManager, group: &GroupName, deadline: Instant) {
        fn sent<T: Send>(_: T) {}
        sent(manager.transfer(group, 1, deadline));
        sent(manager.step_down(group, deadline));
        sent(manager.balance(deadline));
        sent(manager.drain(1, deadline));
        sent(manager.shutdown());
    }
}
