//! Transfers leadership of every group that a node leads to other nodes, typically before that node
//! stops.

use std::collections::BTreeMap;

use quicraft_transport::chance;
use quicraft_transport::connection_state::Backoff;
use tokio::time::{Instant, sleep_until};

use super::LeaderMove;
use super::plan::{self, LedGroup};
use super::rank::Connectivity;
use crate::cluster::at_most;
use crate::forward::GroupClient;
use crate::many::each_group;
use crate::{GroupName, GroupResult, OperationError, RaftManager};

/// The progress of moving all leaders off one node: the known leader of each group, and each
/// group's result so far.
struct Drain {
    node: u64,
    known: BTreeMap<GroupName, LedGroup>,
    results: BTreeMap<GroupName, Result<LeaderMove, OperationError>>,
}

impl RaftManager {
    /// Transfers the leadership of every group that `node` leads to other voters. Returns a result
    /// for every known group, sorted by name. Groups that other nodes lead are not changed.
    ///
    /// The groups are spread evenly over the other nodes, within their preferred zones where
    /// possible, and are transferred
    /// [`RaftManagerConfig::drain_parallelism`](crate::RaftManagerConfig::drain_parallelism) at a
    /// time. A group with no eligible successor, or whose transfer did not complete, is retried
    /// until the deadline. When this node drains itself, it does not retry groups in which it
    /// cannot reach a majority of the voters, because they cannot elect a leader.
    ///
    /// Any node can drain any other. A drained node may be elected again, and groups that prefer
    /// its [zone](crate::zones) return to it after ten seconds, so stop it soon afterwards.
    ///
    /// # Errors
    ///
    /// Each group has its own result, which is [`OperationError::Refused`] if no voter could take
    /// over.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, transfers in progress may or may not complete, and no more are
    /// started.
    pub async fn drain(&self, node: u64, deadline: Instant) -> Vec<GroupResult<LeaderMove>> {
        let (me, mut rest) = (self.transport().node_id().get(), self.seen_groups());
        if node == me {
            // This node cannot lead a group that it does not host.
            rest.retain(|group| self.operations(group.name()).is_ok());
        }
        let mut drain = Drain {
            node,
            known: BTreeMap::new(),
            results: BTreeMap::new(),
        };
        let mut backoff = Backoff::new(self.config().retry_min, self.config().retry_max);
        loop {
            self.drain_round(&mut drain, &rest, deadline).await;
            rest.retain(|group| {
                let result = drain.results.get(group.name());
                matches!(result, Some(Err(error)) if error.is_retryable())
                    && (node != me || self.reaches_majority(group.name()))
            });
            let until = at_most(deadline, backoff.next_wait(chance::random()));
            if rest.is_empty() || until >= deadline {
                break;
            }
            sleep_until(until).await;
        }
        let results = drain.results.into_iter();
        results
            .map(|(group, result)| GroupResult { group, result })
            .collect()
    }

    /// Makes one attempt to transfer leadership of each of `groups` away from the node being
    /// drained, and records the results in `drain`.
    async fn drain_round(&self, drain: &mut Drain, groups: &[GroupClient], deadline: Instant) {
        let me = self.transport().node_id().get();
        let mut asked = Vec::new();
        for group in groups {
            let leader = self.leader_here(group.name());
            // Skip the request if local state shows that the drained node is not the leader.
            if leader.map_or(drain.node == me, |leader| leader != drain.node) {
                drain.keep(group.name(), leader);
            } else {
                asked.push(group.clone());
            }
        }
        let mut led = Vec::new();
        for looked in self.look(asked, deadline).await {
            match looked.result {
                Ok(seen) if seen.1.leader == drain.node => {
                    let group = self.led(&seen, &Connectivity::default());
                    drain.known.insert(looked.group.clone(), group);
                    led.push((looked.group, seen));
                }
                Ok((_, progress)) => drain.keep(&looked.group, Some(progress.leader)),
                Err(error) => drop(drain.results.insert(looked.group, Err(error))),
            }
        }
        let known: Vec<_> = drain.known.values().cloned().collect();
        let plan = plan::drain(&known, drain.node, &self.unfit_nodes());
        let successors = plan.into_iter().map(|step| (step.group, step.to));
        let successors: BTreeMap<_, _> = successors.collect();
        let concurrency = self.config().drain_parallelism;
        let handed = each_group(led, concurrency, |(group, progress)| {
            let successor = successors.get(group.name()).copied();
            async move {
                let successor =
                    successor.ok_or_else(|| self.no_successor(group.name(), &progress))?;
                group.transfer(successor, self.turn(deadline)).await
            }
        });
        for handed in handed.await {
            if let (Ok(moved), Some(known)) = (&handed.result, drain.known.get_mut(&handed.group)) {
                known.leader = moved.to;
            }
            let result = handed.result.map(LeaderMove::Moved);
            drain.results.insert(handed.group, result);
        }
    }
}

impl Drain {
    /// Records that `group` needs no transfer, because the node being drained is not its leader.
    fn keep(&mut self, group: &GroupName, leader: Option<u64>) {
        if let Some(leader) = leader {
            let pinned = LedGroup {
                name: group.clone(),
                leader,
                candidates: [leader].into(),
                ranks: BTreeMap::new(),
            };
            self.known.insert(group.clone(), pinned);
        }
        self.results
            .insert(group.clone(), Ok(LeaderMove::Kept { leader }));
    }
}
