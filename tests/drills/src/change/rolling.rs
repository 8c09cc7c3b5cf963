//! Rolling restart: each node in turn is drained, stopped, started and allowed to catch up.

use std::path::Path;

use super::operator::Request;
use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::limits::STOP;

impl Cluster<'_> {
    /// Restarts all nodes, then rebalances the leaders.
    pub(super) async fn restart_all(&mut self) -> Result<(), ClusterError> {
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
