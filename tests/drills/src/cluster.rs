//! A running cluster: starts the nodes, waits for conditions on their status, and verifies that all
//! of them have the same state and every write.
//!
//! Admin operations are in [`change`](crate::change).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};

use crate::client::{Clients, Held};
use crate::error::ClusterError;
use crate::limits::{READERS, SETTLE, START, START_ATTEMPTS};
use crate::load::{Load, Totals, bar};
use crate::nodes::{Nodes, lost_its_port};
use crate::status::{Status, missing};
use crate::wait::{Look, until};
use crate::workload::Workload;

/// The running nodes, their clients and the observations made so far.
#[derive(Debug)]
#[non_exhaustive]
pub struct Cluster<'a> {
    /// The node processes.
    pub nodes: &'a mut Nodes,
    /// The clients that send requests to the nodes.
    pub clients: &'a Clients,
    /// The observations made so far.
    pub observed: &'a mut Observed,
    /// Problems with individual nodes that did not abort the job.
    pub faults: Vec<String>,
}

impl<'a> Cluster<'a> {
    /// Creates a cluster handle with no recorded problems.
    pub const fn new(
        nodes: &'a mut Nodes,
        clients: &'a Clients,
        observed: &'a mut Observed,
    ) -> Self {
        Self {
            nodes,
            clients,
            observed,
            faults: Vec::new(),
        }
    }

    /// Fetches the status of all nodes once and evaluates `look` on it.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NodeEnded`] if a node has exited unexpectedly.
    pub async fn look<T>(
        &mut self,
        look: impl FnOnce(Vec<Status>) -> Look<T>,
    ) -> Result<Look<T>, ClusterError> {
        self.nodes.check()?;
        let answers = self.observed.ask_all(self.clients, self.nodes.len()).await;
        Ok(answers.map_or_else(Look::Missing, look))
    }

    /// Polls the status of all nodes until `look` succeeds. `what` names the condition in errors.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] after `limit`, or [`ClusterError::NodeEnded`] if a node
    /// exits unexpectedly.
    pub async fn until<T>(
        &mut self,
        what: &'static str,
        limit: Duration,
        mut look: impl FnMut(Vec<Status>) -> Look<T>,
    ) -> Result<T, ClusterError> {
        until(what, limit, async || self.look(&mut look).await).await
    }

    /// Stops an endless load, and checks that every node has all of its writes.
    pub(crate) async fn finish(&mut self, load: Load) -> Result<Proof, ClusterError> {
        let written = load.enough();
        let finished = load.finish(&[]).await?;
        self.prove(written, finished.totals).await
    }

    /// Checks that every node has all writes of a finished load.
    pub(crate) async fn prove(
        &mut self,
        written: u64,
        totals: Totals,
    ) -> Result<Proof, ClusterError> {
        let digests_differ = settle(self.nodes, self.clients, self.observed).await?;
        let found = read_back(self.clients, self.nodes.len(), written, READERS).await?;
        if let Some(example) = &found.example {
            eprintln!("kv-cluster: {example}");
        }
        Ok(Proof {
            written,
            totals,
            lost: found.lost.len() as u64,
            digests_differ,
            links_max: self.observed.links_max(),
            elections: self.observed.elections(),
        })
    }
}

/// The result of verifying the writes of a load.
#[derive(Debug)]
pub(crate) struct Proof {
    /// Number of acknowledged writes.
    pub(crate) written: u64,
    /// Latency and retry statistics of the writes.
    pub(crate) totals: Totals,
    /// Number of acknowledged writes that are missing or different on some node.
    pub(crate) lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub(crate) digests_differ: Vec<u64>,
    /// The highest number of simultaneous links between any two nodes so far.
    pub(crate) links_max: u64,
    /// Number of elections so far, excluding the first in each group.
    pub(crate) elections: u64,
}

/// Starts the nodes and waits for the cluster to form, retrying on new ports if another process
/// takes one.
///
/// The returned clients know the leaders and keep at most `connections` idle connections to each
/// node.
///
/// # Errors
///
/// Fails if the cluster does not form in time or a node exits unexpectedly.
pub async fn start(
    nodes: &mut Nodes,
    workload: Workload,
    connections: usize,
    observed: &mut Observed,
) -> Result<Arc<Clients>, ClusterError> {
    on_free_ports(nodes, async |nodes| {
        let groups = nodes.layout().groups();
        let clients = Clients::new(nodes.urls(), groups, connections, workload)?;
        nodes.start_all()?;
        let mut cluster = Cluster::new(nodes, &clients, observed);
        let formed = cluster.until("a leader in every group", START, |all| {
            Look::unless(missing(&all), all)
        });
        for (node, status) in formed.await?.iter().enumerate() {
            for group in status.led() {
                clients.remember(group, node);
            }
        }
        Ok(Arc::new(clients))
    })
    .await
}

/// Runs `work` on freshly prepared nodes, and retries on new ports if another process takes one of
/// theirs.
pub(crate) async fn on_free_ports<T>(
    nodes: &mut Nodes,
    mut work: impl AsyncFnMut(&mut Nodes) -> Result<T, ClusterError>,
) -> Result<T, ClusterError> {
    for _ in 0..START_ATTEMPTS {
        match work(nodes).await {
            Err(ClusterError::NodeEnded { status, .. }) if lost_its_port(status) => {
                nodes.redraw().await?;
            }
            result => return result,
        }
    }
    Err(ClusterError::Ports {
        attempts: START_ATTEMPTS,
    })
}

/// High-water marks over all status responses. A killed node loses its counters, so each response
/// is recorded when it arrives.
#[derive(Debug, Default)]
pub struct Observed {
    links_max: u64,
    terms: BTreeMap<u64, u64>,
}

impl Observed {
    /// Fetches the status of all nodes concurrently and records the responses.
    ///
    /// # Errors
    ///
    /// Returns a description if a node does not respond. The other responses are still recorded.
    pub async fn ask_all(
        &mut self,
        clients: &Clients,
        nodes: usize,
    ) -> Result<Vec<Status>, String> {
        let answers = join_all((0..nodes).map(|node| clients.status(node))).await;
        let mut all = Vec::new();
        let mut silent = None;
        for (node, answer) in answers.into_iter().enumerate() {
            match answer {
                Ok(status) => {
                    self.note(&status);
                    all.push(status);
                }
                Err(why) => {
                    let url = clients.url(node);
                    silent = Some(format!("the status of the node at {url} ({why})"));
                }
            }
        }
        silent.map_or(Ok(all), Err)
    }

    /// Records one status response.
    pub fn note(&mut self, status: &Status) {
        for link in &status.links {
            self.links_max = self.links_max.max(link.links_max);
        }
        for group in &status.groups {
            let term = self.terms.entry(group.group).or_default();
            *term = group.term.max(*term);
        }
    }

    /// Returns the highest number of simultaneous links seen between any two nodes.
    pub const fn links_max(&self) -> u64 {
        self.links_max
    }

    /// Returns the number of elections, excluding the first in each group. A group starts in term
    /// 1.
    pub fn elections(&self) -> u64 {
        self.terms.values().map(|term| term.saturating_sub(1)).sum()
    }
}

/// The result of reading every write back from every node.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Readback {
    /// The numbers of the writes that are missing or different on some node.
    pub lost: BTreeSet<u64>,
    /// A description of one lost write.
    pub example: Option<String>,
}

/// Waits until all nodes have the same applied index in every group, then returns the groups whose
/// digests differ.
///
/// # Errors
///
/// Fails if the nodes do not converge in time or a node exits unexpectedly.
pub async fn settle(
    nodes: &mut Nodes,
    clients: &Clients,
    observed: &mut Observed,
) -> Result<Vec<u64>, ClusterError> {
    let mut cluster = Cluster::new(nodes, clients, observed);
    let settled = cluster.until("the same state on all nodes", SETTLE, |all| {
        missing(&all).map_or_else(|| compare(&all), Look::Missing)
    });
    settled.await
}

fn compare(all: &[Status]) -> Look<Vec<u64>> {
    let mut differ = BTreeSet::new();
    let mut seen: BTreeMap<u64, (u64, Option<u64>, &str)> = BTreeMap::new();
    for status in all {
        for group in &status.groups {
            let own = (status.node, group.applied, group.digest.as_str());
            let (first, applied, digest) = *seen.entry(group.group).or_insert(own);
            if applied != group.applied {
                return Look::Missing(format!(
                    "the same entries in group {}: node {first} has applied {applied:?}, node {} \
                     {:?}",
                    group.group, status.node, group.applied
                ));
            }
            if digest != group.digest {
                differ.insert(group.group);
            }
        }
    }
    Look::There(differ.into_iter().collect())
}

/// Reads every write back from each node's local state, with `number` concurrent reads.
///
/// # Errors
///
/// Fails if a node does not respond.
pub async fn read_back(
    clients: &Clients,
    nodes: usize,
    writes: u64,
    number: usize,
) -> Result<Readback, ClusterError> {
    let bar = bar(writes * nodes as u64, "read back");
    let all = (0..writes).flat_map(|write| (0..nodes).map(move |node| (write, node)));
    let mut reads = stream::iter(all)
        .map(|(write, node)| async move { (write, node, clients.read(node, write).await) })
        .buffer_unordered(number);
    let mut found = Readback::default();
    while let Some((write, node, held)) = reads.next().await {
        bar.inc(1);
        if let Held::Other(what) = held? {
            found.lost.insert(write);
            let (url, key) = (clients.url(node), clients.workload().key(write));
            found
                .example
                .get_or_insert_with(|| format!("the node at {url} has {what} for {key}"));
        }
    }
    bar.finish_and_clear();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node: u64, applied: u64, digest: &str) -> Status {
        let json = serde_json::json!({
            "node": node,
            "groups": [{ "group": 5, "state": "follower", "term": 1, "applied": applied,
                         "digest": digest }],
            "links": [],
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn digests_are_compared_only_at_the_same_index() {
        let one = status(1, 8, "a");
        match compare(&[one.clone(), status(2, 8, "a")]) {
            Look::There(differ) => assert!(differ.is_empty()),
            Look::Missing(missing) => panic!("{missing}"),
        }
        match compare(&[one.clone(), status(2, 8, "b")]) {
            Look::There(differ) => assert_eq!(differ, [5]),
            Look::Missing(missing) => panic!("{missing}"),
        }
        match compare(&[one, status(2, 7, "b")]) {
            Look::There(differ) => panic!("{differ:?}"),
            Look::Missing(missing) => assert!(missing.contains("group 5"), "{missing}"),
        }
    }
}
