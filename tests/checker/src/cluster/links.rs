//! Checks the link invariants: one link per pair, one live incarnation per peer, and no decreasing
//! epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use super::limits::Limits;
use super::observation::{EndView, NodeView, Observation};
use super::violation::Violation;

/// A condition that only becomes a violation if it outlasts a grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    TwoLinks { node: u64, peer: u64 },
    Differ { first: u64, second: u64 },
}

/// The accumulated observations of all links.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The time since which each condition has been observed without interruption.
    doubts: BTreeMap<Doubt, Duration>,
    /// The highest peer epoch that a node has had a link to, keyed by node, boot ID and peer.
    epochs: BTreeMap<(u64, u128, u64), u64>,
}

impl Links {
    /// Checks the current state of all link ends.
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        limits: &Limits,
        found: &mut Vec<Violation>,
    ) {
        let nodes: BTreeMap<u64, &NodeView> = observation
            .nodes
            .iter()
            .map(|node| (node.node, node))
            .collect();
        // A restarted node does not remember epochs, so drop the records of its earlier
        // incarnations.
        self.epochs
            .retain(|(node, boot, _), _| nodes.get(node).is_none_or(|n| n.boot == *boot));
        let mut now = BTreeMap::new();
        for node in &observation.nodes {
            for end in &node.ends {
                self.incarnations(node, end, found);
                for (doubt, links) in doubts(node, end, &nodes) {
                    now.insert(doubt, links);
                }
            }
        }
        let at = observation.at;
        self.doubts.retain(|doubt, _| now.contains_key(doubt));
        for (doubt, links) in now {
            let since = *self.doubts.entry(doubt).or_insert(at);
            let lasted = at.saturating_sub(since);
            if lasted <= limits.link_grace {
                continue;
            }
            found.push(match doubt {
                Doubt::TwoLinks { node, peer } => Violation::TwoLinks {
                    node,
                    peer,
                    links,
                    lasted,
                },
                Doubt::Differ { first, second } => Violation::LinksDiffer {
                    first,
                    second,
                    lasted,
                },
            });
            self.doubts.insert(doubt, at);
        }
    }

    /// Checks that an end has links to at most one incarnation of its peer, and none to an earlier
    /// epoch.
    fn incarnations(&mut self, node: &NodeView, end: &EndView, found: &mut Vec<Violation>) {
        let boots = end.peer_boot.iter().chain(&end.boots);
        if let Some(&first) = boots.clone().next()
            && let Some(&second) = boots.clone().find(|boot| **boot != first)
        {
            let (node, peer) = (node.node, end.peer);
            found.push(Violation::TwoIncarnations {
                node,
                peer,
                first,
                second,
            });
        }
        if let Some(now) = end.peer_epoch {
            let highest = self
                .epochs
                .entry((node.node, node.boot, end.peer))
                .or_insert(now);
            if now < *highest {
                let (node, peer, was) = (node.node, end.peer, *highest);
                found.push(Violation::StaleEpoch {
                    node,
                    peer,
                    was,
                    now,
                });
            }
            *highest = now.max(*highest);
        }
    }
}

/// Returns the suspicious conditions of one end, each with the end's number of links.
fn doubts(node: &NodeView, end: &EndView, nodes: &BTreeMap<u64, &NodeView>) -> Vec<(Doubt, u32)> {
    let mut doubts = Vec::new();
    let (node_id, peer) = (node.node, end.peer);
    if end.links > 1 {
        doubts.push((
            Doubt::TwoLinks {
                node: node_id,
                peer,
            },
            end.links,
        ));
    }
    let (Some(link), Some(other)) = (end.link, nodes.get(&peer)) else {
        return doubts;
    };
    let is_current_incarnation = end.peer_boot.is_none_or(|boot| boot == other.boot);
    let back = other.ends.iter().find(|back| back.peer == node_id);
    let theirs = back.and_then(|back| back.link);
    if is_current_incarnation && theirs.is_some_and(|theirs| theirs != link) {
        let (first, second) = (node_id.min(peer), node_id.max(peer));
        doubts.push((Doubt::Differ { first, second }, end.links));
    }
    doubts
}
