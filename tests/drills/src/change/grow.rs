//! Grows the cluster: starts new nodes, adds them through any node and rebalances the leaders.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::operator::Request;
use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::limits::CHANGE;
use crate::status::{Status, missing};
use crate::wait::{Look, until};

impl Cluster<'_> {
    /// Adds `number` nodes and returns the time taken.
    pub(super) async fn grow(&mut self, number: u64) -> Result<Duration, ClusterError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_must_lead_if_there_are_enough_groups() {
        let status = |node: u64, leads: u64, groups: u64| {
            let groups = (0..groups).map(|group| {
                let state = if group == leads { "leader" } else { "follower" };
                json!({ "group": group, "state": state, "term": 1, "digest": "" })
            });
            let groups: Vec<_> = groups.collect();
            let json = json!({ "node": node, "groups": groups, "links": [] });
            serde_json::from_value::<Status>(json).unwrap()
        };
        let idle = |all: [Status; 2], meta: u64| {
            without_a_leader(&all, &json!([{ "group": "meta", "leader": meta }]))
        };
        assert_eq!(idle([status(1, 0, 2), status(2, 1, 2)], 1), None);
        let second = idle([status(1, 0, 2), status(2, 9, 2)], 1).unwrap();
        assert!(second.contains("node 2"), "{second}");
        assert_eq!(idle([status(1, 0, 2), status(2, 9, 2)], 2), None);
        assert_eq!(idle([status(1, 0, 1), status(2, 9, 1)], 1), None);
    }
}
