//! The failover drill: kills the node that leads the most groups with SIGKILL, restarts it on the
//! same ports, and waits until it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::client::Clients;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::{CATCH_UP, PORTS_AGAIN, RESTART_AFTER, START};
use super::load::Load;
use super::nodes::{Nodes, lost_its_port};
use super::observed::Observed;
use super::status::Status;
use super::wait::{Look, until};

/// The measurements from killing and restarting a node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Drill {
    /// The ID of the killed node.
    pub node: u64,
    /// The groups that the killed node led.
    pub led: Vec<u64>,
    /// Time from the first packet between the restarted node and a peer until admission, for the
    /// slowest peer.
    pub admitted: Duration,
    /// Time from the start of the restarted node's transport until it had links to all peers.
    pub linked: Duration,
    /// Time from the restart until the node had applied every entry committed before the restart.
    pub recovered: Duration,
}

/// Kills the node that leads the most groups, restarts it and waits for it to catch up, all under
/// load.
///
/// # Errors
///
/// Fails if a step times out or a node exits unexpectedly.
pub async fn drill(
    nodes: &mut Nodes,
    clients: &Clients,
    observed: &mut Observed,
    load: &Load,
    groups: u64,
    seed: u64,
) -> Result<Drill, ClusterError> {
    let mut cluster = Cluster::new(nodes, clients, observed);
    // The victim's counters are lost when it dies, so this poll also records its link statistics.
    let most = cluster.until("a leader", START, |all| most_leading(&all, seed));
    let (victim, led) = most.await?;
    let killed = cluster.nodes.kill(victim).await?;
    load.watch_outage(groups, killed, Instant::now());

    sleep(RESTART_AFTER).await;
    let restarted = Instant::now();
    let own = cluster.bring_back(victim).await?;
    Ok(Drill {
        node: own.node,
        led,
        admitted: admitted(&own),
        linked: linked(&own),
        recovered: restarted.elapsed(),
    })
}

/// Returns the index of the node that reports leading the most groups, and those groups.
fn most_leading(all: &[Status], seed: u64) -> Look<(usize, Vec<u64>)> {
    let led: Vec<_> = all.iter().map(Status::led).enumerate().collect();
    let most = led.iter().map(|(_, led)| led.len()).max().unwrap_or(0);
    if most == 0 {
        return Look::Missing("a node that leads a group".to_owned());
    }
    let mut most: Vec<_> = led
        .into_iter()
        .filter(|(_, led)| led.len() == most)
        .collect();
    // The seed breaks ties, so that both dialling and dialled nodes are killed across runs.
    let chosen = usize::try_from(seed % most.len() as u64).unwrap_or(0);
    Look::There(most.swap_remove(chosen))
}

impl Cluster<'_> {
    /// Restarts the node at index `node`, and waits until it has all its links and has applied the
    /// entries committed while it was down.
    pub(crate) async fn bring_back(&mut self, node: usize) -> Result<Status, ClusterError> {
        let started = Instant::now();
        let committed = self.committed(node).await?;
        self.nodes.start(node)?;
        until("the restarted node to catch up", CATCH_UP, async || {
            self.look_at_restarted(node, started, &committed).await
        })
        .await
    }

    /// Returns the highest commit index of each group among all nodes except the one at index
    /// `without`.
    async fn committed(&mut self, without: usize) -> Result<BTreeMap<u64, u64>, ClusterError> {
        until("the status of the remaining nodes", START, async || {
            self.nodes.check()?;
            let mut committed = BTreeMap::new();
            for node in (0..self.nodes.len()).filter(|&node| node != without) {
                let status = match self.clients.status(node).await {
                    Ok(status) => status,
                    Err(why) => {
                        let id = self.nodes.id(node);
                        return Ok(Look::Missing(format!("the status of node {id} ({why})")));
                    }
                };
                self.observed.note(&status);
                for group in &status.groups {
                    let known = committed.entry(group.group).or_insert(0);
                    *known = group.committed.unwrap_or(0).max(*known);
                }
            }
            Ok(Look::There(committed))
        })
        .await
    }

    /// Polls the restarted node once, and returns its status if it has fully recovered.
    async fn look_at_restarted(
        &mut self,
        node: usize,
        started: Instant,
        committed: &BTreeMap<u64, u64>,
    ) -> Result<Look<Status>, ClusterError> {
        match self.nodes.check() {
            Ok(()) => {}
            // Another process has taken one of the ports, which may be free again soon.
            Err(ClusterError::NodeEnded { node: id, status })
                if id == self.nodes.id(node)
                    && lost_its_port(status)
                    && started.elapsed() < PORTS_AGAIN =>
            {
                self.nodes.start(node)?;
                return Ok(Look::Missing("its ports".to_owned()));
            }
            Err(error) => return Err(error),
        }
        let status = match self.clients.status(node).await {
            Ok(status) => status,
            Err(why) => return Ok(Look::Missing(format!("its status ({why})"))),
        };
        self.observed.note(&status);
        let behind = behind(&status, self.nodes.len(), committed);
        Ok(Look::unless(behind, status))
    }
}

/// Describes the links or entries that a restarted node still lacks, if any.
fn behind(own: &Status, nodes: usize, committed: &BTreeMap<u64, u64>) -> Option<String> {
    let linked = own.links.iter().filter(|link| link.connected).count();
    if linked + 1 < nodes {
        let down = own.links.iter().find(|link| !link.connected);
        let problem = down.and_then(|link| link.last_problem.as_deref());
        let (all, problem) = (nodes - 1, problem.unwrap_or("no error reported"));
        return Some(format!("links: it has {linked} of {all} ({problem})"));
    }
    committed.iter().find_map(|(&group, &index)| {
        let own = own.groups.iter().find(|own| own.group == group);
        let applied = own.and_then(|own| own.applied).unwrap_or(0);
        (applied < index)
            .then(|| format!("entries of group {group}: it has applied {applied} of {index}"))
    })
}

/// Returns how long the slowest peer took to admit the node.
///
/// For a link that the node dialled, the time runs from the start of its transport and includes
/// failed dials. For a link that the peer dialled, it runs from the first packet of that dial.
fn admitted(own: &Status) -> Duration {
    slowest(own.links.iter().map(|link| {
        if link.dialled_by == Some(own.node) {
            link.established_in_ms
        } else {
            link.handshake_ms
        }
    }))
}

/// Returns the time from the start of the node's transport until its last link, whichever end
/// dialled.
fn linked(own: &Status) -> Duration {
    slowest(own.links.iter().map(|link| link.established_in_ms))
}

fn slowest(millis: impl Iterator<Item = Option<u64>>) -> Duration {
    Duration::from_millis(millis.flatten().max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restarted(applied: u64, connected: bool) -> Status {
        let json = serde_json::json!({
            "node": 2,
            "groups": [{ "group": 0, "state": "follower", "term": 1, "applied": applied,
                         "digest": "" }],
            "links": [
                { "peer": 1, "connected": true, "dialled_by": 1, "links_max": 1,
                  "established_in_ms": 700, "handshake_ms": 6 },
                { "peer": 3, "connected": connected, "dialled_by": 2, "links_max": 1,
                  "established_in_ms": 9, "handshake_ms": 4 },
            ],
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn recovery_requires_all_links_and_entries() {
        let committed = BTreeMap::from([(0, 10)]);
        assert_eq!(behind(&restarted(10, true), 3, &committed), None);
        let named = behind(&restarted(9, true), 3, &committed).unwrap();
        assert!(named.contains("applied 9 of 10"), "{named}");
        let named = behind(&restarted(10, false), 3, &committed).unwrap();
        assert!(named.contains("1 of 2"), "{named}");
        // A link that the node does not list at all also counts as missing.
        assert!(behind(&restarted(10, true), 4, &committed).is_some());
    }

    #[test]
    fn admission_time_excludes_the_peers_dial_backoff() {
        let own = restarted(10, true);
        assert_eq!(admitted(&own), Duration::from_millis(9));
        assert_eq!(linked(&own), Duration::from_millis(700));
    }
}
