//! Applies the planned events of a soak test to the node processes.

use std::sync::Arc;

use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::plan::{Action, SPARED};
use crate::change::operator::{Attempt, Request};
use crate::client::Clients;
use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::kv::shard;
use crate::limits::OPERATION;
use crate::rotate::step::Step;

/// The number of events of each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Happened {
    /// Number of nodes killed with SIGKILL and restarted.
    pub kills: u64,
    /// Number of nodes paused with SIGSTOP and resumed.
    pub pauses: u64,
    /// Number of successful leadership transfers.
    pub transfers: u64,
    /// Number of leadership transfers that failed because the target was down or lagging.
    pub transfers_refused: u64,
    /// Number of times that all nodes received new certificates.
    pub rotations: u64,
    /// Number of nodes drained, stopped and restarted.
    pub rolling_restarts: u64,
    /// Number of times that a node rejoined the groups it had left.
    pub returns: u64,
}

/// The fault injector.
#[derive(Debug)]
pub(super) struct Nemesis {
    pub(super) happened: Happened,
    clients: Arc<Clients>,
    transfers: JoinSet<bool>,
}

impl Nemesis {
    pub(super) fn new(clients: &Arc<Clients>) -> Self {
        Self {
            happened: Happened::default(),
            clients: Arc::clone(clients),
            transfers: JoinSet::new(),
        }
    }

    pub(super) async fn happen(
        &mut self,
        action: Action,
        cluster: &mut Cluster<'_>,
    ) -> Result<(), ClusterError> {
        let nodes = &mut *cluster.nodes;
        match action {
            Action::Kill(node) => {
                self.happened.kills += 1;
                nodes.kill(node).await.map(drop)?;
            }
            Action::Start(node) => nodes.start(node)?,
            Action::Pause(node) => {
                self.happened.pauses += 1;
                nodes.pause(node).await?;
            }
            Action::Continue(node) => nodes.go_on(node).await.map(drop)?,
            Action::Transfer(group, node) => self.transfer(group, nodes.id(node)),
            Action::Rotate => {
                self.happened.rotations += 1;
                Step::Leaf.write(nodes, nodes.authority())?;
            }
            Action::Roll(node) => {
                self.happened.rolling_restarts += 1;
                cluster.restart(node).await?;
            }
            Action::Leave(node) => place(cluster, node, "none").await?,
            Action::Return(node) => {
                self.happened.returns += 1;
                place(cluster, node, "voter").await?;
            }
        }
        Ok(())
    }

    /// Requests a leadership transfer through a node that is never killed, without waiting for the
    /// response.
    fn transfer(&mut self, group: u64, to: u64) {
        let body = json!({ "group": shard(group), "to": to });
        let request = Request::post("/admin/transfer", body);
        let clients = Arc::clone(&self.clients);
        let node = usize::try_from(group).unwrap_or(0) % SPARED;
        self.transfers.spawn(async move {
            matches!(request.attempt(&clients, node).await, Attempt::Done(_))
        });
    }

    /// Waits for the responses to all pending leadership transfers.
    pub(super) async fn finish(&mut self) {
        // Each attempt has its own deadline, so this timeout matters only if the clock jumps.
        drop(
            timeout(OPERATION * 2, async {
                while let Some(moved) = self.transfers.join_next().await {
                    match moved {
                        Ok(true) => self.happened.transfers += 1,
                        _ => self.happened.transfers_refused += 1,
                    }
                }
            })
            .await,
        );
    }
}

/// Gives the node at index `node` the role `role` in every data group.
async fn place(cluster: &Cluster<'_>, node: usize, role: &str) -> Result<(), ClusterError> {
    let body = json!({ "node": cluster.nodes.id(node), "role": role });
    let request = Request::post("/admin/place", body);
    request.ask(cluster.clients).await.map(drop)
}
