//! Statistics accumulated from the nodes' status during a job. A killed node loses its counters, so
//! each response is recorded when it arrives.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::client::Clients;
use super::status::Status;

/// High-water marks over all status responses.
#[derive(Debug, Default)]
pub struct Observed {
    links_max: u64,
    terms: BTreeMap<u64, u64>,
}

impl Observed {
    /// Fetches the status of all nodes concurrently and records the responses.
    ///
    /// # Errors
    ///
    /// Returns a description if a node does not respond. The other responses are still recorded.
    pub async fn ask_all(
        &mut self,
        clients: &Clients,
        nodes: usize,
    ) -> Result<Vec<Status>, String> {
        let answers = join_all((0..nodes).map(|node| clients.status(node))).await;
        let mut all = Vec::new();
        let mut silent = None;
        for (node, answer) in answers.into_iter().enumerate() {
            match answer {
                Ok(status) => {
                    self.note(&status);
                    all.push(status);
                }
                Err(why) => {
                    let url = clients.url(node);
                    silent = Some(format!("the status of the node at {url} ({why})"));
                }
            }
        }
        silent.map_or(Ok(all), Err)
    }

    /// Records one status response.
    pub fn note(&mut self, status: &Status) {
        for link in &status.links {
            self.links_max = self.links_max.max(link.links_max);
        }
        for group in &status.groups {
            let term = self.terms.entry(group.group).or_default();
            *term = group.term.max(*term);
        }
    }

    /// Returns the highest number of simultaneous links seen between any two nodes.
    pub const fn links_max(&self) -> u64 {
        self.links_max
    }

    /// Returns the number of elections, excluding the first in each group. A group starts in term
    /// 1.
    pub fn elections(&self) -> u64 {
        self.terms.values().map(|term| term.saturating_sub(1)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_water_marks_survive_a_node_restart() {
        let mut observed = Observed::default();
        let mut note = |term: u64, links_max: u64| {
            let json = serde_json::json!({
                "node": 1,
                "groups": [{ "group": 3, "state": "leader", "term": term, "digest": "" }],
                "links": [{ "peer": 2, "connected": true, "links_max": links_max }],
            });
            observed.note(&serde_json::from_value(json).unwrap());
        };
        note(4, 2);
        note(1, 1);
        assert_eq!((observed.links_max(), observed.elections()), (2, 3));
    }
}
