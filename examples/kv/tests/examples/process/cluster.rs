//! A cluster of node processes, observed through their HTTP status.

use std::sync::Arc;

use quicraft_drills::client::Clients;
use quicraft_drills::cluster::Observed;
use quicraft_drills::cluster::settle;
use quicraft_drills::cluster::start;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::Nodes;
use quicraft_drills::status::not_one_link;
use quicraft_drills::wait::Look;
use quicraft_drills::workload::Workload;

use crate::support::LONG;

pub(crate) const GROUPS: u64 = 2;

/// The node processes and the observations made of them.
pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) clients: Arc<Clients>,
    observed: Observed,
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
        }
    }

    /// Waits until each pair of nodes has one link, and both ends agree on it.
    pub(crate) async fn linked(&mut self) {
        let mut cluster =
            quicraft_drills::Cluster::new(&mut self.nodes, &self.clients, &mut self.observed);
        let linked = cluster.until("a link between every two nodes", LONG, |all| {
            Look::unless(not_one_link(&all), ())
        });
        linked.await.unwrap();
    }

    /// Writes to every group, and waits until every node has applied it.
    pub(crate) async fn works(&mut self) {
        self.clients.touch(0).await.unwrap();
        let differ = settle(&mut self.nodes, &self.clients, &mut self.observed).await;
        assert_eq!(differ.unwrap(), Vec::<u64>::new());
    }

    pub(crate) async fn stop(mut self) {
        assert_eq!(self.observed.links_max(), 1, "concurrent links per pair");
        assert_eq!(self.nodes.stop().await, Vec::<String>::new());
    }
}
