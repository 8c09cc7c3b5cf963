//! Shrinks the cluster: removes each node through another node and checks that it is notified.

use std::time::Duration;

use tokio::time::Instant;

use super::operator::Request;
use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::limits::TOLD;
use crate::status::Status;
use crate::wait::{Look, until};

/// The close code that peers send to a removed node.
const REMOVED: &str = "REMOVED";

impl Cluster<'_> {
    /// Removes the first `number` nodes and returns the time taken. The first nodes are chosen
    /// because they bootstrapped the cluster and lead the most groups.
    pub(super) async fn shrink(&mut self, number: u64) -> Result<Duration, ClusterError> {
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
}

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
    use super::*;

    #[test]
    fn removal_notice_from_one_peer_is_enough() {
        let status = |code: Option<&str>| {
            let link = |peer: u64, code: Option<&str>| {
                serde_json::json!({ "peer": peer, "connected": false, "links_max": 1,
                                    "last_code": code })
            };
            let links = [link(2, None), link(3, code)];
            let json = serde_json::json!({ "node": 1, "groups": [], "links": links });
            missing_removal_notice(&serde_json::from_value(json).unwrap())
        };
        assert_eq!(status(Some("REMOVED")), None);
        assert!(status(Some("NOT_MEMBER")).is_some());
        assert!(status(None).is_some());
    }
}
