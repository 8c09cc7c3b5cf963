//! A cluster of node processes, observed through their HTTP status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quicraft_drills::client::Clients;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::Nodes;
use quicraft_drills::observed::Observed;
use quicraft_drills::readback::settle;
use quicraft_drills::start::start;
use quicraft_drills::status::{Status, not_one_link};
use quicraft_drills::wait::Look;
use quicraft_drills::workload::Workload;

pub(crate) const GROUPS: u64 = 2;

/// A generous timeout for steps whose speed does not matter.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// The index of the node with the middle ID. One of its peers dials first, and the other does not.
pub(crate) const MIDDLE: usize = 1;

/// The node processes and the observations made of them.
pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) clients: Arc<Clients>,
    pub(crate) observed: Observed,
    pub(crate) written: u64,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprint!("{}", self.nodes.logs());
        }
    }
}

impl Cluster {
    pub(crate) async fn start(layout: Layout) -> Self {
        let layout = layout.run_by(env!("CARGO_BIN_EXE_kv-cluster"));
        let mut nodes = Nodes::laid_out(layout).unwrap();
        let mut observed = Observed::default();
        let workload = Workload::new(1, GROUPS, 16);
        let started = start(&mut nodes, workload, 1, &mut observed).await;
        let clients = started.unwrap_or_else(|error| panic!("{error}\n{}", nodes.logs()));
        Self {
            nodes,
            clients,
            observed,
            written: 0,
        }
    }

    /// Waits until each pair of nodes has one link, and both ends agree on it.
    pub(crate) async fn whole(&mut self) -> Vec<Status> {
        self.until("a link between every two nodes", |_| None).await
    }

    /// Waits until each pair of nodes has one link and `lacking` returns `None`.
    pub(crate) async fn until(
        &mut self,
        what: &'static str,
        mut lacking: impl FnMut(&[Status]) -> Option<String>,
    ) -> Vec<Status> {
        let mut cluster =
            quicraft_drills::Cluster::new(&mut self.nodes, &self.clients, &mut self.observed);
        let there = cluster.until(what, LONG, |all| {
            Look::unless(not_one_link(&all).or_else(|| lacking(&all)), all)
        });
        there.await.unwrap()
    }

    /// Writes to every group, and waits until every node has applied it.
    pub(crate) async fn works(&mut self) {
        self.written = self.clients.touch(self.written).await.unwrap();
        let differ = settle(&mut self.nodes, &self.clients, &mut self.observed).await;
        assert_eq!(differ.unwrap(), Vec::<u64>::new());
    }

    pub(crate) async fn stop(mut self) {
        assert_eq!(self.observed.links_max(), 1, "concurrent links per pair");
        assert_eq!(self.nodes.stop().await, Vec::<String>::new());
    }
}

/// Returns each end of each link as (node, peer, link ID).
pub(crate) fn ends(all: &[Status]) -> BTreeSet<(u64, u64, Option<String>)> {
    let of = |status: &Status| {
        let node = status.node;
        let ends = status.links.iter();
        ends.map(|link| (node, link.peer, link.link_id.clone()))
            .collect::<Vec<_>>()
    };
    all.iter().flat_map(of).collect()
}
