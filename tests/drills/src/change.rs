//! Routine operations under load: adding nodes, removing nodes and rolling restarts.
//!
//! Each operation is requested over HTTP from any node, and retried on another node if there is no
//! response. A retried change resumes where it stopped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::Request;
use crate::client::Clients;
use crate::cluster::{Cluster, Observed};
use crate::error::ClusterError;
use crate::failover::Options;
use crate::layout::OpenRaft;
use crate::limits::{CHANGE, STOP, TOLD};
use crate::load::{Load, Phase};
use crate::nodes::Nodes;
use crate::status::{Status, missing};
use crate::wait::{Look, until};

/// The results of the requested changes.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Changes {
    /// Time from starting the first new process until every node led a group.
    pub grew: Option<Duration>,
    /// Time until the last removed node learned of its removal.
    pub shrank: Option<Duration>,
    /// Client statistics for the rolling restart.
    pub restarts: Option<Arc<Phase>>,
    /// Problems that did not abort the job.
    pub faults: Vec<String>,
}

/// Checks that the requested changes are possible.
///
/// # Errors
///
/// Returns [`ClusterError::TooManyGone`] if fewer than 3 nodes would remain, or
/// [`ClusterError::NoManager`] if changes are requested with openraft 0.9.
pub fn check(options: &Options) -> Result<(), ClusterError> {
    if options.changes() && options.openraft == OpenRaft::V09 {
        return Err(ClusterError::NoManager);
    }
    let (nodes, shrink) = (options.nodes + options.grow, options.shrink);
    if shrink > 0 && nodes < shrink + 3 {
        return Err(ClusterError::TooManyGone { shrink, nodes });
    }
    Ok(())
}

/// Makes the requested changes one at a time while the load runs.
///
/// # Errors
///
/// Fails if a request is refused or times out, or if a node exits unexpectedly.
pub async fn change(
    options: &Options,
    nodes: &mut Nodes,
    clients: &Clients,
    observed: &mut Observed,
    load: &Load,
) -> Result<Changes, ClusterError> {
    let mut changes = Changes::default();
    let mut cluster = Cluster::new(nodes, clients, observed);
    if options.grow > 0 {
        changes.grew = Some(cluster.grow(options.grow).await?);
    }
    if options.shrink > 0 {
        changes.shrank = Some(cluster.shrink(options.shrink).await?);
    }
    if options.rolling_restart {
        load.begin_phase();
        let restarted = cluster.restart_all().await;
        changes.restarts = load.end_phase();
        restarted?;
    }
    changes.faults = cluster.faults;
    Ok(changes)
}

impl Cluster<'_> {
    /// Adds `number` nodes and returns the time taken.
    async fn grow(&mut self, number: u64) -> Result<Duration, ClusterError> {
        let started = Instant::now();
        for _ in 0..number {
            let place = self.nodes.add()?;
            self.nodes.start(place)?;
            let id = self.nodes.id(place);
            let request = Request::to_add(self.nodes, id);
            request.ask(self.clients).await?;
            // Repeat the request, as a caller would after losing the response. It must succeed
            // again.
            request.ask(self.clients).await?;
            self.clients.add(self.nodes.url(place).unwrap_or_default());
        }
        self.balance().await?;
        Ok(started.elapsed())
    }

    /// Rebalances the leaders until every node leads at least one group.
    pub(crate) async fn balance(&mut self) -> Result<(), ClusterError> {
        let request = Request::post("/admin/balance", json!({}));
        until("every node to lead a group", CHANGE, async || {
            let balanced = request.ask(self.clients).await?;
            let idle = |all: &[Status]| missing(all).or_else(|| without_a_leader(all, &balanced));
            self.look(|all| Look::unless(idle(&all), ())).await
        })
        .await
    }

    /// Removes the first `number` nodes and returns the time taken. The first nodes are chosen
    /// because they bootstrapped the cluster and lead the most groups.
    async fn shrink(&mut self, number: u64) -> Result<Duration, ClusterError> {
        let started = Instant::now();
        for _ in 0..number {
            self.remove_first().await?;
        }
        Ok(started.elapsed())
    }

    async fn remove_first(&mut self) -> Result<(), ClusterError> {
        let id = self.nodes.id(0);
        let request = Request::to_remove(id).except([0]);
        request.ask(self.clients).await?;
        // Repeat the request, as a caller would after losing the response. It must succeed again.
        request.ask(self.clients).await?;
        self.see_off(0).await
    }

    /// Waits until the removed node at index `place` learns of its removal, then stops it
    /// permanently.
    pub(crate) async fn see_off(&mut self, place: usize) -> Result<(), ClusterError> {
        let id = self.nodes.id(place);
        until("a node to learn of its removal", TOLD, async || {
            self.nodes.check()?;
            Ok(match self.clients.status(place).await {
                Err(why) => Look::Missing(format!("the status of node {id} ({why})")),
                Ok(status) => Look::unless(missing_removal_notice(&status), ()),
            })
        })
        .await?;
        self.clients.remove(place);
        let ended = self.nodes.retire(place).await?;
        if let Some(status) = ended.filter(|status| !status.success()) {
            let fault = format!("removed node {id} did not shut down cleanly ({status})");
            self.faults.push(fault);
        }
        Ok(())
    }

    /// Restarts all nodes, then rebalances the leaders.
    async fn restart_all(&mut self) -> Result<(), ClusterError> {
        for place in 0..self.nodes.len() {
            self.restart(place).await?;
        }
        self.balance().await
    }

    /// Gracefully restarts the node at index `place`.
    pub(crate) async fn restart(&mut self, place: usize) -> Result<(), ClusterError> {
        let id = self.nodes.id(place);
        let request = Request::to_drain(id).except([place]);
        request.ask(self.clients).await?;
        self.nodes.terminate(place).await?;
        let ended = self.nodes.ended(place, STOP).await?;
        if let Some(status) = ended.filter(|status| !status.success()) {
            self.faults
                .push(format!("node {id} did not shut down cleanly ({status})"));
        }
        self.bring_back(place).await.map(drop)
    }

    /// Gracefully restarts the node at index `place`, using `program` as its executable from now
    /// on.
    pub(crate) async fn restart_as(
        &mut self,
        place: usize,
        program: &Path,
    ) -> Result<(), ClusterError> {
        self.nodes.run_by(place, program);
        self.restart(place).await
    }
}

/// Describes a node that leads no group, provided that there are at least as many groups as nodes.
/// `balanced` is the response to the balance request.
fn without_a_leader(all: &[Status], balanced: &Value) -> Option<String> {
    // The meta group counts towards a node's share, but the status does not list it.
    let mut results = balanced.as_array().into_iter().flatten();
    let meta = results.find(|it| it["group"] == "meta");
    let leads_meta = |node: u64| meta.is_some_and(|it| it["leader"] == node);
    let groups = all.first().map_or(0, |status| status.groups.len());
    let idle = all
        .iter()
        .find(|it| it.led().is_empty() && !leads_meta(it.node));
    let idle = idle.filter(|_| groups >= all.len());
    idle.map(|status| format!("a group led by node {}, after {balanced}", status.node))
}

/// The close code that peers send to a removed node.
const REMOVED: &str = "REMOVED";

/// Describes what is missing if no peer has yet told this node that it was removed.
fn missing_removal_notice(status: &Status) -> Option<String> {
    let mut codes = status
        .links
        .iter()
        .filter_map(|link| link.last_code.as_deref());
    let told = codes.any(|code| code == REMOVED);
    let codes = status.links.iter().map(|link| (link.peer, &link.last_code));
    (!told).then(|| format!("close code {REMOVED} among {:?}", codes.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn shrink_must_leave_at_least_three_nodes() {
        let of = |line: &str| {
            let words = ["kv-cluster"].into_iter().chain(line.split(' '));
            check(&Arguments::parse_from(words).options)
        };
        of("--nodes 3 --grow 2 --shrink 2").unwrap();
        of("--nodes 2 --grow 1").unwrap();
        assert!(matches!(
            of("--nodes 3 --grow 2 --shrink 3"),
            Err(ClusterError::TooManyGone {
                shrink: 3,
                nodes: 5
            })
        ));
    }
}
