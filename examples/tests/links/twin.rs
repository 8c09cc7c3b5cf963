//! A second process with the ID of a node that is already running.

use quicraft_drills::ClusterError;
use quicraft_drills::client::Clients;
use quicraft_drills::nodes::{Nodes, TwinData};
use quicraft_drills::status::Status;
use quicraft_drills::wait::{Look, until};
use quicraft_drills::workload::Workload;

use crate::cluster::{Cluster, GROUPS, LONG};

pub(crate) struct Twin {
    pub(crate) nodes: Nodes,
    clients: Clients,
}

impl Drop for Twin {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprint!("the second process: {}", self.nodes.logs());
        }
    }
}

impl Twin {
    /// Prepares a duplicate of `node` without starting it.
    pub(crate) fn of(cluster: &Cluster, node: usize, data: TwinData) -> Self {
        let nodes = cluster.nodes.twin(node, data).unwrap();
        let clients = asking(nodes.url(0).unwrap());
        Self { nodes, clients }
    }

    pub(crate) fn start(&mut self) {
        self.nodes.start(0).unwrap();
    }

    /// Waits for the process to exit with an error, and returns its log.
    pub(crate) async fn refuses(&mut self) -> String {
        let ended = until::<()>("the end of the second process", LONG, async || {
            self.nodes.check()?;
            Ok(Look::Missing("its end".to_owned()))
        });
        match ended.await {
            Err(ClusterError::NodeEnded { status, .. }) => assert_eq!(status.code(), Some(1)),
            other => panic!("{other:?}"),
        }
        self.nodes.log(0)
    }

    /// Waits until the process responds and `lacking` returns `None` for its status.
    pub(crate) async fn until(
        &mut self,
        what: &'static str,
        mut lacking: impl FnMut(&Status) -> Option<String>,
    ) -> Status {
        until(what, LONG, async || {
            self.nodes.check()?;
            Ok(match self.clients.status(0).await {
                Err(missing) => Look::Missing(missing),
                Ok(status) => Look::unless(lacking(&status), status),
            })
        })
        .await
        .unwrap()
    }
}

/// Creates a client for a single node.
fn asking(url: String) -> Clients {
    Clients::new(vec![url], GROUPS, 1, Workload::new(0, GROUPS, 0)).unwrap()
}

/// Waits until all of a node's links are backing off because of one of `codes`.
pub(crate) async fn parked(cluster: &mut Cluster, node: usize, codes: &[&str]) -> Status {
    until("a fatal refusal", LONG, async || {
        cluster.nodes.check()?;
        Ok(match cluster.clients.status(node).await {
            Err(missing) => Look::Missing(missing),
            Ok(status) => Look::unless(not_parked(&status, codes), status),
        })
    })
    .await
    .unwrap()
}

/// Describes the first link that is not backing off because of one of `codes`, if any.
fn not_parked(status: &Status, codes: &[&str]) -> Option<String> {
    assert_eq!(status.links.len(), 2, "{status:?}");
    let other = status.links.iter().find(|link| {
        let told = link.last_problem.iter().chain(&link.last_code);
        let mut told = told.filter(|told| codes.iter().any(|code| told.contains(code)));
        link.state != "parked" || told.next().is_none()
    })?;
    Some(format!("a parked link with one of {codes:?}: {other:?}"))
}
