//! Detects leaks by comparing idle nodes' links, calls, tasks and file descriptors with a baseline.
//!
//! Leaders can move, and a leader has tasks for each follower, so tasks are summed over all nodes.
//! File descriptors do not depend on leadership and are compared per node.
//!
//! The sum excludes two kinds of task. Stream tasks linger after their last use and have their own
//! limit. Heartbeat tasks exist once per pair of leading node and follower, so their number depends
//! on how many nodes lead.

use std::collections::BTreeMap;

use quicraft_transport::internal::limits::{CALL_STREAMS_IDLE_MAX, SNAPSHOT_STREAMS_MAX};
use tokio::time::{Duration, Instant};

use crate::client::Clients;
use crate::cluster::Observed;
use crate::error::ClusterError;
use crate::limits::{REST, STEADY, STEADY_LOOKS};
use crate::nodes::Nodes;
use crate::seen::descriptors;
use crate::status::{Status, missing, not_one_link};
use crate::wait::{Look, until};

/// The resources in use on each node, ordered by node ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holding {
    /// Live tasks, excluding those for peer streams and heartbeats.
    pub tasks: Vec<u64>,
    /// Open peer streams, and how many of them carry appends.
    pub streams: Vec<(u64, u64)>,
    /// Open file descriptors.
    pub descriptors: Vec<u64>,
}

/// Tracks resources that have exceeded the baseline at every poll so far.
///
/// A leak persists, whereas an in-flight heartbeat or its handler is gone by the next poll. On a
/// busy machine something is always in flight, so a single poll cannot tell the two apart.
#[derive(Debug, Default)]
struct Leaks {
    /// The lowest number of in-flight calls seen for each `(node, peer)`.
    calls: BTreeMap<(u64, u64), u64>,
    /// The task counts from a poll at which their sum matched the baseline.
    tasks: Option<Vec<u64>>,
    /// The file descriptor counts from a poll at which they matched the baseline.
    descriptors: Option<Vec<u64>>,
}

impl Leaks {
    /// Records a poll and describes any resource that has not yet returned to its baseline.
    fn look(&mut self, all: &[Status], before: &Holding, now: &Holding) -> Option<String> {
        for status in all {
            for link in &status.links {
                let fewest = self.calls.entry((status.node, link.peer));
                let fewest = fewest.or_insert(link.in_flight);
                *fewest = link.in_flight.min(*fewest);
            }
        }
        let sum = |tasks: &[u64]| tasks.iter().sum::<u64>();
        if sum(&now.tasks) == sum(&before.tasks) {
            self.tasks = Some(now.tasks.clone());
        }
        if before.descriptors == now.descriptors {
            self.descriptors = Some(now.descriptors.clone());
        }
        let busy = self.calls.iter().find(|(_, calls)| **calls > 0);
        let busy = busy.map(|((node, peer), calls)| {
            format!("completion of {calls} calls from node {node} to {peer}")
        });
        let differs = || format!("equal resource counts (before: {before:?}, now: {now:?})");
        busy.or_else(|| (self.tasks.is_none() || self.descriptors.is_none()).then(differs))
    }

    /// Returns the counts that matched the baseline, falling back to `last` for those that never
    /// did.
    fn held(&self, last: Holding) -> Holding {
        Holding {
            tasks: self.tasks.clone().unwrap_or(last.tasks),
            descriptors: self.descriptors.clone().unwrap_or(last.descriptors),
            ..last
        }
    }
}

/// The result of waiting for the nodes to return to their baseline.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Rest {
    /// Time since the last event, or `None` on timeout.
    pub took: Option<Duration>,
    /// A description of what was missing at the last poll, if anything.
    pub missing: Option<String>,
    /// Number of calls that were in flight at every poll.
    pub in_flight: u64,
    /// The resource counts when they matched the baseline, or otherwise at the last poll.
    pub holding: Holding,
    /// The status of each node at the last poll.
    pub all: Vec<Status>,
}

/// Waits until the nodes' resource counts are stable, and returns them as the baseline.
///
/// # Errors
///
/// Fails if the counts do not stabilize in time.
pub async fn steady(
    nodes: &mut Nodes,
    watchers: &Clients,
    observed: &mut Observed,
) -> Result<Holding, ClusterError> {
    let (mut last, mut equal) = (Holding::default(), 0);
    until("resource counts to stabilize", STEADY, async || {
        nodes.check()?;
        let (all, now) = match look(nodes, watchers, observed).await? {
            Look::There(seen) => seen,
            Look::Missing(missing) => return Ok(Look::Missing(missing)),
        };
        if let Some(missing) = missing(&all).or_else(|| in_flight(&all)) {
            equal = 0;
            return Ok(Look::Missing(missing));
        }
        equal = if now == last { equal + 1 } else { 0 };
        last = now;
        Ok(if equal >= STEADY_LOOKS {
            Look::There(last.clone())
        } else {
            Look::Missing(format!("stable counts; last sample: {last:?}"))
        })
    })
    .await
}

/// Waits until the nodes return to the baseline `before`, for at most [`REST`] after `since`.
///
/// # Errors
///
/// Fails if a node exits unexpectedly. A timeout is reported in the returned value.
pub async fn rest(
    nodes: &mut Nodes,
    watchers: &Clients,
    observed: &mut Observed,
    before: &Holding,
    since: Instant,
) -> Result<Rest, ClusterError> {
    let mut rest = Rest::default();
    let mut leaks = Leaks::default();
    let left = (since + REST).saturating_duration_since(Instant::now());
    let waited = until("the nodes to return to their baseline", left, async || {
        nodes.check()?;
        let (all, holding) = match look(nodes, watchers, observed).await? {
            Look::There(seen) => seen,
            Look::Missing(missing) => return Ok(Look::Missing(missing)),
        };
        let missing = missing(&all)
            .or_else(|| not_one_link(&all))
            .or_else(|| too_many_streams(&all))
            .or_else(|| leaks.look(&all, before, &holding));
        (rest.all, rest.holding) = (all, holding);
        Ok(Look::unless(missing, ()))
    })
    .await;
    rest.in_flight = leaks.calls.values().sum();
    rest.holding = leaks.held(rest.holding);
    match waited {
        Ok(()) => rest.took = Some(since.elapsed()),
        Err(ClusterError::NotInTime { missing, .. }) => rest.missing = Some(missing),
        Err(error) => return Err(error),
    }
    Ok(rest)
}

/// Samples all nodes. File descriptors are counted first, while no status request is open.
async fn look(
    nodes: &Nodes,
    watchers: &Clients,
    observed: &mut Observed,
) -> Result<Look<(Vec<Status>, Holding)>, ClusterError> {
    let mut holding = Holding::default();
    for node in 0..nodes.len() {
        let Some(pid) = nodes.pid(node) else {
            return Ok(Look::Missing(format!("node {}", nodes.id(node))));
        };
        holding.descriptors.push(descriptors(pid)?);
    }
    Ok(match observed.ask_all(watchers, nodes.len()).await {
        Ok(all) => {
            holding.tasks = all.iter().map(|status| status.tasks).collect();
            holding.streams = all.iter().map(peer_streams).collect();
            Look::There((all, holding))
        }
        Err(missing) => Look::Missing(missing),
    })
}

fn peer_streams(status: &Status) -> (u64, u64) {
    let links = status.links.iter();
    links.fold((0, 0), |(streams, sessions), link| {
        (streams + link.peer_streams, sessions + link.peer_sessions)
    })
}

/// Describes a link with more peer streams than its groups and its call stream pool account for.
fn too_many_streams(all: &[Status]) -> Option<String> {
    all.iter().find_map(|status| {
        // The data groups plus the meta group.
        let groups = status.groups.len() as u64 + 1;
        let kept = (CALL_STREAMS_IDLE_MAX + SNAPSHOT_STREAMS_MAX) as u64;
        let leaked = status
            .links
            .iter()
            .find(|link| link.peer_sessions > groups || link.peer_streams > groups + kept)?;
        Some(format!(
            "closure of {} streams ({} for appends) from node {} to {}",
            leaked.peer_streams, leaked.peer_sessions, leaked.peer, status.node
        ))
    })
}

fn in_flight(all: &[Status]) -> Option<String> {
    all.iter().find_map(|status| {
        let busy = status.links.iter().find(|link| link.in_flight > 0)?;
        Some(format!(
            "completion of {} calls from node {} to {}",
            busy.in_flight, status.node, busy.peer
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(tasks: &[u64], descriptors: &[u64]) -> Holding {
        Holding {
            tasks: tasks.to_vec(),
            streams: Vec::new(),
            descriptors: descriptors.to_vec(),
        }
    }

    fn status(node: u64, in_flight: u64) -> Status {
        let json = serde_json::json!({
            "node": node,
            "groups": [],
            "links": [{ "peer": 3 - node, "connected": true, "links_max": 1,
                        "in_flight": in_flight }],
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn leaders_may_move_but_nothing_may_leak() {
        let before = holding(&[30, 20, 20], &[9, 9, 9]);
        let look = |now: &Holding| Leaks::default().look(&[], &before, now);
        assert_eq!(look(&holding(&[20, 30, 20], &[9, 9, 9])), None);
        assert!(look(&holding(&[20, 31, 20], &[9, 9, 9])).is_some());
        assert!(look(&holding(&[20, 29, 20], &[9, 9, 9])).is_some());
        assert!(look(&holding(&[30, 20, 20], &[8, 10, 9])).is_some());
    }

    #[test]
    fn only_resources_held_at_every_poll_count_as_leaked() {
        let before = holding(&[5], &[9]);
        let mut leaks = Leaks::default();
        let mut look =
            |one, two, now: &Holding| leaks.look(&[status(1, one), status(2, two)], &before, now);
        let busy = look(1, 4, &holding(&[7], &[9])).unwrap();
        assert!(busy.contains("1 calls from node 1 to 2"), "{busy}");
        let busy = look(0, 5, &holding(&[7], &[9])).unwrap();
        assert!(busy.contains("4 calls from node 2 to 1"), "{busy}");
        let tasks = look(3, 0, &holding(&[7], &[9])).unwrap();
        assert!(tasks.contains("before"), "{tasks}");
        assert_eq!(look(3, 3, &before), None);
    }

    #[test]
    fn streams_above_the_limit_are_reported() {
        let with = |streams: usize, sessions: usize| {
            let mut status = status(1, 0);
            status.links[0].peer_streams = streams as u64;
            status.links[0].peer_sessions = sessions as u64;
            too_many_streams(&[status])
        };
        let kept = CALL_STREAMS_IDLE_MAX + SNAPSHOT_STREAMS_MAX;
        // There are no data groups, so only the meta group has an append stream.
        assert_eq!(with(kept + 1, 1), None);
        assert!(with(kept + 2, 1).is_some());
        assert!(with(2, 2).is_some());
    }
}
