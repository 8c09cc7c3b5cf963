//! The test bed for drills: starts a cluster under load, and verifies at the end that no write was
//! lost.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::options::FireOptions;
use super::report::Drill;
use crate::client::Clients;
use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::limits::{BACK, POLL};
use crate::mixed::{MixedLoad, Served, read_back};
use crate::nodes::Nodes;
use crate::observed::Observed;
use crate::readback::settle;
use crate::start::start;
use crate::status::{links_total, missing};
use crate::wait::Look;
use crate::workload::Workload;

/// The index of the node that suffers the faults.
pub(super) const VICTIM: usize = 2;

/// A cluster under load.
pub(super) struct Ground<'a> {
    pub(super) nodes: &'a mut Nodes,
    pub(super) watchers: Arc<Clients>,
    observed: Observed,
    load: MixedLoad,
    served: Served,
}

impl<'a> Ground<'a> {
    /// Starts the nodes and the load.
    pub(super) async fn begin(
        options: &FireOptions,
        nodes: &'a mut Nodes,
    ) -> Result<Self, ClusterError> {
        let mut observed = Observed::default();
        let mix = options.mix();
        let workload = Workload::new(options.seed, options.groups, mix.value_bytes);
        let watchers = start(nodes, workload, 0, &mut observed).await?;
        let clients = Clients::new(nodes.urls(), options.groups, options.clients, workload)?;
        Ok(Self {
            nodes,
            watchers,
            observed,
            load: MixedLoad::start(mix, &Arc::new(clients)),
            served: Served::new(),
        })
    }

    /// Returns a handle for polling and operating on the cluster.
    pub(super) fn cluster(&mut self) -> Cluster<'_> {
        Cluster::new(self.nodes, &self.watchers, &mut self.observed)
    }

    /// Rebalances the leaders so that the next fault hits a leader.
    pub(super) async fn balance(&mut self) -> Result<(), ClusterError> {
        self.cluster().balance().await
    }

    /// Restarts the victim and waits until it has reconnected and caught up. Returns the time
    /// taken.
    pub(super) async fn bring_back(&mut self) -> Result<Duration, ClusterError> {
        let began = Instant::now();
        self.cluster().bring_back(VICTIM).await?;
        Ok(began.elapsed())
    }

    /// Runs the load for `time` and records the requests served in `drill`. The other nodes must
    /// keep serving regardless of the victim's state.
    pub(super) async fn goes_on(
        &mut self,
        time: Duration,
        drill: &mut Drill,
    ) -> Result<(), ClusterError> {
        let before = self.load.take();
        self.served.merge(before);
        let ends = Instant::now() + time;
        while Instant::now() < ends {
            self.load.check()?;
            sleep(POLL).await;
        }
        let meanwhile = self.load.take();
        drill.meanwhile(&meanwhile);
        self.served.merge(meanwhile);
        Ok(())
    }

    /// Waits until every group has a leader known to all nodes and every pair of nodes has a link.
    /// Returns the time taken.
    pub(super) async fn heals(&mut self) -> Result<Duration, ClusterError> {
        let began = Instant::now();
        let mut cluster = self.cluster();
        let healed = cluster.until("the cluster to recover", BACK, |all| {
            Look::unless(missing(&all), ())
        });
        healed.await?;
        Ok(began.elapsed())
    }

    /// Returns the number of links that the victim has established since it started.
    pub(super) async fn links_of_victim(&self) -> u64 {
        let status = self.watchers.status(VICTIM).await.ok();
        links_total(status.as_slice())
    }

    /// Stops the load, and checks that all nodes have the same state and every acknowledged write.
    pub(super) async fn end(mut self) -> Result<(Served, Vec<String>), ClusterError> {
        let expected = self.load.finish().await?;
        self.served.merge(self.load.take());
        let mut faults = Vec::new();
        let differ = settle(self.nodes, &self.watchers, &mut self.observed).await?;
        if !differ.is_empty() {
            faults.push(format!(
                "the digests of groups {differ:?} differ between nodes"
            ));
        }
        let lost = read_back(&self.watchers, self.nodes.len(), &expected).await?;
        faults.extend(lost);
        faults.extend(self.served.examples.iter().cloned());
        if self.observed.links_max() != 1 {
            let most = self.observed.links_max();
            faults.push(format!(
                "a pair of nodes had {most} simultaneous links, expected 1"
            ));
        }
        faults.extend(self.nodes.stop().await);
        faults.extend(self.nodes.panics());
        Ok((self.served, faults))
    }
}
