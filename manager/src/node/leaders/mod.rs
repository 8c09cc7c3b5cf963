//! Moves leaders between nodes: transfers leadership of one group, balances the leaders of all
//! groups, or moves all leaders off one node. The `resign` and `steer` modules move leaders without
//! being asked. `plan` makes all the choices.

mod drain;
mod resign;
mod rest;
mod steer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{BoxFuture, join};
use tokio::time::Instant;

use crate::data::config::{CANDIDATE_SILENCE_MAX, TRANSFER_TIMEOUT};
use crate::data::health::CopyStage;
use crate::node::directory::Directory;
use crate::node::local_groups::LocalGroups;
use crate::node::monitor::Monitor;
use crate::observation::peers::{Fitness, Table, Trouble};
use crate::plan::leaders::{self as plan, Candidate, Handover, LedGroup};
use crate::plan::rank::Rank;
use crate::requests::control::at_most;
use crate::requests::forward::GroupClient;
use crate::{
    GroupName, GroupProgress, GroupRefusal, GroupResult, InvalidNode, NodeAt, OperationError,
    Transferred,
};

pub(crate) use drain::drain;
pub(crate) use resign::resign_while_unfit;
pub(crate) use rest::Rest;
pub(crate) use steer::steer_leaders;

/// The number of leadership transfers that run concurrently while leaders are balanced. A transfer
/// leaves a group without a leader for about one round trip, so a value of one ensures that only
/// one group is paused at a time.
const BALANCE_CONCURRENCY: usize = 1;

/// The outcome for one group after balancing leaders or draining a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaderMove {
    /// No transfer was confirmed. The leader may have changed for another reason.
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
    /// Whether every voter was able to lead, and the pass ran to its end. If not, the leaders may
    /// have to move again later.
    pub(crate) is_complete: bool,
}

/// Decides immediately before each transfer whether leaders may still be moved.
pub(crate) type MayMove<'a> = dyn Fn() -> bool + Sync + 'a;

/// A group's client, and the progress that its leader reported.
struct Observed {
    client: GroupClient,
    progress: GroupProgress,
}

/// Returns the number of entries that a member lacks, if the leader knows it.
fn lag(progress: &GroupProgress, node: u64) -> Option<u64> {
    progress.lag.get(&node).copied().flatten()
}

/// Returns the voters other than the leader.
fn others(progress: &GroupProgress) -> impl Iterator<Item = u64> {
    progress
        .voters
        .iter()
        .copied()
        .filter(|&node| node != progress.leader)
}

/// Inspects and moves the leaders of all groups that this node knows.
#[derive(Clone, Copy)]
pub(crate) struct Leaders<'a> {
    directory: &'a Directory,
    local: &'a LocalGroups,
}

impl<'a> Leaders<'a> {
    pub(crate) fn new(directory: &'a Directory) -> Self {
        Self {
            directory,
            local: &directory.local,
        }
    }

    /// Transfers a group's leadership to the voter `to`.
    pub(crate) fn transfer(
        self,
        group: &'a GroupName,
        to: u64,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Transferred, OperationError>> {
        Box::pin(async move {
            let client = self.directory.find(group)?;
            if to == 0 {
                return Err(OperationError::InvalidNode {
                    group: group.clone(),
                    source: InvalidNode::Zero,
                });
            }
            client.transfer(to, deadline).await
        })
    }

    /// Transfers a group's leadership to the best of the other voters.
    pub(crate) fn step_down(
        self,
        group: &'a GroupName,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Transferred, OperationError>> {
        Box::pin(async move {
            let client = self.directory.find(group)?;
            let progress = client.progress(deadline).await?;
            let table = self.local.peers.table();
            let observed = Observed { client, progress };
            let led = self.plan_input(&observed, &table);

            let Observed { client, progress } = observed;
            let candidates = others(&progress)
                .filter(|node| led.candidates.contains(node))
                .filter_map(|node| {
                    let lag = lag(&progress, node)?;
                    Some(Candidate {
                        node,
                        rank: led.rank(node),
                        lag,
                    })
                });
            // A salt spreads the successors of several groups over the nodes. One group needs none.
            let no_salt = 0;
            let successor = plan::successor(candidates, no_salt)
                .ok_or_else(|| self.no_successor(group, &progress))?;
            client.transfer(successor, deadline).await
        })
    }

    /// Transfers leaderships until every node leads its share of `groups`. Each transfer extends `rest`.
    pub(crate) async fn balance(
        &self,
        monitor: &Monitor,
        groups: Vec<GroupClient>,
        rest: &Rest,
        may_move: &MayMove<'_>,
        deadline: Instant,
    ) -> Balanced {
        let peers = monitor.own_links().into_keys().collect();
        let fetching = self.fetch_progress(groups, deadline);
        let (fetched, links) = join(fetching, monitor.collect_links(&peers, deadline)).await;
        let table = Table {
            links,
            ..self.local.peers.table()
        };

        let led: Vec<_> = fetched
            .iter()
            .filter_map(|fetched| fetched.result.as_ref().ok())
            .map(|observed| self.balance_input(observed, &table))
            .collect();
        let can_use_every_voter = led.iter().all(LedGroup::can_use_every_voter);
        let plan: BTreeMap<GroupName, Handover> = plan::balance(&led)
            .into_iter()
            .map(|step| (step.group.clone(), step))
            .collect();

        let has_ended = AtomicBool::new(false);
        let groups = fetched
            .into_iter()
            .map(|fetched| (fetched.group, fetched.result))
            .collect();
        let moves = self
            .directory
            .each_remaining(groups, BALANCE_CONCURRENCY, |observed| async {
                let Observed { client, progress } = observed?;
                let reported_leader = Some(progress.leader);
                let Some(step) = plan.get(client.name()) else {
                    return Ok(LeaderMove::Kept {
                        leader: reported_leader,
                    });
                };

                let current_leader = self.local_leader(client.name());
                let moved_by_itself = current_leader.is_some_and(|leader| leader != step.from);
                if !may_move() {
                    has_ended.store(true, Ordering::Relaxed);
                }
                if moved_by_itself
                    || has_ended.load(Ordering::Relaxed)
                    || Instant::now() >= deadline
                {
                    return Ok(LeaderMove::Kept {
                        leader: current_leader.or(reported_leader),
                    });
                }

                let timed = rest.time_transfer();
                let moved = client.transfer(step.to, self.step_deadline(deadline)).await;
                drop(timed);
                if moved.is_err()
                    && !self.directory.is_unpublished(client.name())
                    && client.progress(self.step_deadline(deadline)).await.is_err()
                {
                    has_ended.store(true, Ordering::Relaxed);
                }
                moved.map(LeaderMove::Moved)
            })
            .await;

        Balanced {
            moves,
            is_complete: can_use_every_voter && !has_ended.into_inner(),
        }
    }

    /// Works like [`plan_input`](Self::plan_input), but keeps a leader in place if moving it would cost
    /// more than an even load is worth.
    fn balance_input(&self, observed: &Observed, table: &Table) -> LedGroup {
        let mut led = self.plan_input(observed, table);
        let id = observed.client.id().get();
        let leader = led.leader;
        // Keep a leader that is behind. With slow disks, one replica after another falls behind,
        // and each transfer is expensive.
        let is_behind = table.trouble(leader, id) == Some(Trouble::Behind);
        // Keep a leader that is saving or sending a snapshot, because another leader would have to
        // start that copy again.
        let is_source = |node, stage| node == leader && stage <= CopyStage::Sending;
        if is_behind || table.furthest_copy(id, is_source).is_some() {
            led.candidates.retain(|&node| node == leader);
        }
        led
    }

    /// Returns the leader of `group` as known to the local replica, without contacting another
    /// node.
    fn local_leader(&self, group: &GroupName) -> Option<u64> {
        self.local.operations(group).ok()?.status().leader
    }

    /// Fetches each group's progress from its leader.
    async fn fetch_progress(
        &self,
        groups: Vec<GroupClient>,
        deadline: Instant,
    ) -> Vec<GroupResult<Observed>> {
        let named = groups
            .into_iter()
            .map(|client| (client.name().clone(), client))
            .collect();
        self.directory
            .each_remaining(named, self.local.config.parallelism, |client| async {
                let progress = client.progress(self.step_deadline(deadline)).await?;
                Ok(Observed { client, progress })
            })
            .await
    }

    /// Converts a group's replication progress into the input for planning leadership transfers.
    fn plan_input(&self, observed: &Observed, table: &Table) -> LedGroup {
        let Observed { client, progress } = observed;
        let state = self.local.peers.cluster();
        let voters = progress.voters.iter().copied();
        let rank = |node| Rank::of(&state, table, client.name(), client.id(), node);
        // A rebuild copies the leader's state, so it chooses the leader itself.
        let is_pinned = state.operations.rebuild_in(client.name()).is_some();
        let could_lead = |&node: &u64| {
            if node == progress.leader {
                return true;
            }
            !is_pinned && self.could_lead(observed, table, node)
        };
        LedGroup {
            name: client.name().clone(),
            leader: progress.leader,
            ranks: voters.clone().map(|node| (node, rank(node))).collect(),
            candidates: voters.filter(could_lead).collect(),
        }
    }

    /// Returns whether the follower `node` is able to lead the group now, however badly. That is
    /// the case if it works, has responded recently and has little lag.
    fn could_lead(&self, observed: &Observed, table: &Table, node: u64) -> bool {
        let Observed { client, progress } = observed;
        let config = &self.local.config;
        let silence = progress.since_acked.get(&node).copied().flatten();
        // Check the link too, because a node that has just stopped still responded recently.
        let is_link_down = progress.leader == self.local.me() && !table.is_up(node);
        !is_link_down
            && table.fitness(node, client.id().get()) < Fitness::Unable
            && lag(progress, node).is_some_and(|lag| lag <= config.promote_lag_max)
            && silence.is_some_and(|silence| silence <= CANDIDATE_SILENCE_MAX)
    }

    /// Returns the deadline for a request to one group.
    fn step_deadline(&self, deadline: Instant) -> Instant {
        at_most(deadline, TRANSFER_TIMEOUT)
    }

    /// Builds the error for a group in which no other voter can take over as leader. Either there
    /// are no other voters, or they are all lagging or unresponsive.
    fn no_successor(&self, group: &GroupName, progress: &GroupProgress) -> OperationError {
        let leader = progress.leader;
        // Choose the least lag, and then the lowest node ID. An unknown lag sorts last.
        let closest = others(progress).min_by_key(|&node| {
            let lag = lag(progress, node);
            let is_unknown = lag.is_none();
            (is_unknown, lag, node)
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
