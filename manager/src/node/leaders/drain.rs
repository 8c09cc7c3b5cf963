//! Transfers leadership of every group that a node leads to other nodes, typically before that node
//! stops.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use quicraft_transport::internal::chance;
use quicraft_transport::internal::connection_state::Backoff;
use tokio::time::{Instant, sleep_until};

use super::{LeaderMove, Leaders, Observed};
use crate::data::config::{DRAIN_PARALLELISM, RETRY_MAX, RETRY_MIN};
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
        let me = leaders.local.me();
        let mut remaining = leaders.directory.all();
        if node == me {
            // This node cannot lead a group that it does not host.
            remaining.retain(|group| leaders.local.operations(group.name()).is_ok());
        }

        let mut drain = Drain {
            leaders,
            node,
            known: BTreeMap::new(),
            results: BTreeMap::new(),
        };
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            drain.round(&remaining, deadline).await;
            drain
                .results
                .retain(|group, _| !leaders.directory.is_unpublished(group));

            let table = leaders.local.peers.table();
            // Without a majority, a group cannot elect another leader.
            let can_commit = |group: &GroupClient| match leaders.local.operations(group.name()) {
                Ok(replica) => table
                    .verdict(replica.id().get(), replica.status().voters)
                    .can_commit(),
                Err(_) => false,
            };
            remaining.retain(|group| {
                let result = drain.results.get(group.name());
                let is_retryable = matches!(result, Some(Err(error)) if error.is_retryable());
                is_retryable && (node != me || can_commit(group))
            });

            let until = at_most(deadline, backoff.next_wait(chance::random()));
            if remaining.is_empty() || until >= deadline {
                break;
            }
            sleep_until(until).await;
        }

        drain
            .results
            .into_iter()
            .map(|(group, result)| GroupResult { group, result })
            .collect()
    })
}

impl Drain<'_> {
    /// Makes one attempt to transfer leadership of each of `groups` away from the node being
    /// drained, and records the results.
    async fn round(&mut self, groups: &[GroupClient], deadline: Instant) {
        let leaders = self.leaders;
        let me = leaders.local.me();
        let mut asked = Vec::new();
        for group in groups {
            let leader = leaders.local_leader(group.name());
            // Skip the request if local state shows that the drained node is not the leader.
            let needs_no_transfer = match leader {
                Some(leader) => leader != self.node,
                None => self.node == me,
            };
            if needs_no_transfer {
                self.keep(group.name(), leader);
            } else {
                asked.push(group.clone());
            }
        }

        let fetched = leaders.fetch_progress(asked, deadline).await;
        let table = leaders.local.peers.table();
        let mut led = Vec::new();
        for GroupResult { group, result } in fetched {
            match result {
                Ok(observed) if observed.progress.leader == self.node => {
                    self.known
                        .insert(group.clone(), leaders.plan_input(&observed, &table));
                    led.push((group, observed));
                }
                Ok(observed) => self.keep(&group, Some(observed.progress.leader)),
                Err(error) => {
                    self.results.insert(group, Err(error));
                }
            }
        }

        let known: Vec<_> = self.known.values().cloned().collect();
        let successors: BTreeMap<_, _> = plan::drain(&known, self.node)
            .into_iter()
            .map(|step| (step.group, step.to))
            .collect();
        let drained = self.node;
        let concurrency = DRAIN_PARALLELISM;
        let transfers =
            leaders
                .directory
                .each_remaining(led, concurrency, |Observed { client, progress }| {
                    let successor = successors.get(client.name()).copied();
                    async move {
                        // The node also resigns by itself, and may have chosen another successor.
                        let leader = match leaders.local_leader(client.name()) {
                            Some(leader) => leader,
                            None => {
                                client
                                    .progress(leaders.step_deadline(deadline))
                                    .await?
                                    .leader
                            }
                        };
                        if leader != drained {
                            return Ok(LeaderMove::Kept {
                                leader: Some(leader),
                            });
                        }
                        let Some(successor) = successor else {
                            return Err(leaders.no_successor(client.name(), &progress));
                        };
                        client
                            .transfer(successor, leaders.step_deadline(deadline))
                            .await
                            .map(LeaderMove::Moved)
                    }
                });
        for GroupResult { group, result } in transfers.await {
            let leader = match &result {
                Ok(LeaderMove::Moved(moved)) => Some(moved.to),
                Ok(LeaderMove::Kept { leader }) => *leader,
                Err(_) => None,
            };
            if let Some(leader) = leader
                && let Some(known) = self.known.get_mut(&group)
            {
                known.leader = leader;
            }
            self.results.insert(group, result);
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
