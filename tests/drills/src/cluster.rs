//! A running cluster: waits for conditions on the nodes' status and verifies that no write was
//! lost.
//!
//! Admin operations are in [`change`](crate::change).

use std::time::Duration;

use super::client::Clients;
use super::error::ClusterError;
use super::limits::READERS;
use super::load::Totals;
use super::nodes::Nodes;
use super::observed::Observed;
use super::readback::{read_back, settle};
use super::status::Status;
use super::wait::{Look, until};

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
