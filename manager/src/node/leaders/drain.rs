//! Transfers leadership of every group that a node leads to other nodes, typically before that node
//! stops.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use quicraft_transport::chance;
use quicraft_transport::connection_state::Backoff;
use tokio::time::{Instant, sleep_until};

use super::{LeaderMove, Leaders};
use crate::node::many::each_group;
use crate::plan::leaders::{self as plan, LedGroup};
use crate::requests::control::at_most;
use crate::requests::forward::GroupClient;
use crate::{GroupName, GroupResult, OperationError};

/// The progress of moving all leaders off one node: the known leader of each group, and each
/// group's result so far.
struct Drain<'a> {
    leaders: Leaders<'a>,
    node: u64,
    known: BTreeMap<GroupName, LedGroup>,
    results: BTreeMap<GroupName, Result<LeaderMove, OperationError>>,
}

/// Transfers the leadership of every group that `node` leads, and retries until `deadline`.
pub(crate) fn drain(
    leaders: Leaders<'_>,
    node: u64,
    deadline: Instant,
) -> BoxFuture<'_, Vec<GroupResult<LeaderMove>>> {
    Box::pin(async move {
        let (me, mut rest) = (leaders.local.me(), leaders.directory.all());
        if node == me {
            // This node cannot lead a group that it does not host.
            rest.retain(|group| leaders.local.operations(group.name()).is_ok());
        }
        let mut drain = Drain {
            leaders,
            node,
            known: BTreeMap::new(),
            results: BTreeMap::new(),
        };
        let config = &leaders.local.config;
        let mut backoff = Backoff::new(config.retry_min, config.retry_max);
        loop {
            drain.round(&rest, deadline).await;
            let table = leaders.local.peers.table();
            // Without a majority, a group cannot elect another leader.
            let can_commit = |group: &GroupClient| {
                let local = leaders.local.operations(group.name());
                local.is_ok_and(|it| table.judge(it.id().get(), it.status().voters).can_commit())
            };
            rest.retain(|group| {
                let result = drain.results.get(group.name());
                matches!(result, Some(Err(error)) if error.is_retryable())
                    && (node != me || can_commit(group))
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
    })
}

impl Drain<'_> {
    /// Makes one attempt to transfer leadership of each of `groups` away from the node being
    /// drained, and records the results.
    async fn round(&mut self, groups: &[GroupClient], deadline: Instant) {
        let (leaders, me) = (self.leaders, self.leaders.local.me());
        let mut asked = Vec::new();
        for group in groups {
            let leader = leaders.local_leader(group.name());
            // Skip the request if local state shows that the drained node is not the leader.
            if leader.map_or(self.node == me, |leader| leader != self.node) {
                self.keep(group.name(), leader);
            } else {
                asked.push(group.clone());
            }
        }
        let fetched = leaders.fetch_progress(asked, deadline).await;
        let (mut led, table) = (Vec::new(), leaders.local.peers.table());
        for fetched in fetched {
            match fetched.result {
                Ok(observed) if observed.1.leader == self.node => {
                    let group = leaders.plan_input(&observed, &table);
                    self.known.insert(fetched.group.clone(), group);
                    led.push((fetched.group, observed));
                }
                Ok((_, progress)) => self.keep(&fetched.group, Some(progress.leader)),
                Err(error) => drop(self.results.insert(fetched.group, Err(error))),
            }
        }
        let known: Vec<_> = self.known.values().cloned().collect();
        let plan = plan::drain(&known, self.node);
        let successors = plan.into_iter().map(|step| (step.group, step.to));
        let successors: BTreeMap<_, _> = successors.collect();
        let concurrency = leaders.local.config.drain_parallelism;
        let transferred = each_group(led, concurrency, |(group, progress)| {
            let successor = successors.get(group.name()).copied();
            async move {
                let successor =
                    successor.ok_or_else(|| leaders.no_successor(group.name(), &progress))?;
                let deadline = leaders.step_deadline(deadline);
                group.transfer(successor, deadline).await
            }
        });
        for one in transferred.await {
            if let (Ok(moved), Some(known)) = (&one.result, self.known.get_mut(&one.group)) {
                known.leader = moved.to;
            }
            let result = one.result.map(LeaderMove::Moved);
            self.results.insert(one.group, result);
        }
    }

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
