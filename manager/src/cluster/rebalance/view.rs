//! Observes which nodes are up, and how long ago the cluster last grew.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quicraft_transport::NodeId;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::forward::reaches;
use crate::lock::lock;
use crate::meta::{MetaState, NodeStanding};
use crate::monitor::Monitor;
use crate::replication::plan::Condition;
use crate::zones::Zone;

/// The facts about the nodes that the cluster state does not hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) conditions: BTreeMap<u64, Condition>,
    /// Whether no node has joined or changed its zone for the configured delay.
    pub(super) is_settled: bool,
    /// The number of links that were ever established. It also reveals a quick restart of a peer.
    pub(super) links: u64,
}

impl View {
    pub(super) fn condition(&self, node: u64) -> Condition {
        let condition = self.conditions.get(&node);
        condition.copied().unwrap_or(Condition::Down)
    }
}

/// The history of one node.
struct History {
    /// Whether the node had finished joining, and its zone.
    place: (bool, Option<Zone>),
    /// The time at which `place` last changed.
    placed_at: Instant,
    /// The time at which the node was last connected, or first observed.
    linked_at: Instant,
}

pub(super) struct Observer {
    cluster: Arc<Cluster>,
    monitor: Arc<Monitor>,
    nodes: Mutex<BTreeMap<u64, History>>,
}

impl Observer {
    pub(super) fn new(cluster: Arc<Cluster>, monitor: Arc<Monitor>) -> Self {
        Self {
            cluster,
            monitor,
            nodes: Mutex::default(),
        }
    }

    /// Observes the nodes of `state`, and returns the result.
    pub(super) fn view(&self, state: &MetaState) -> View {
        let (config, transport) = (self.cluster.config(), self.cluster.transport());
        let (unfit, now) = (self.monitor.nodes_with_bad_disks(), Instant::now());
        let mut view = View {
            is_settled: true,
            ..View::default()
        };
        let mut nodes = lock(&self.nodes);
        nodes.retain(|&node, _| state.standing(node) != Some(NodeStanding::Removed));
        for entry in state.admitted() {
            let node = entry.record.node;
            let has_joined = entry.standing != NodeStanding::Joining;
            let place = (has_joined, state.zone(node).cloned());
            let history = nodes.entry(node).or_insert_with(|| History {
                place: place.clone(),
                placed_at: now,
                linked_at: now,
            });
            if history.place != place {
                (history.place, history.placed_at) = (place, now);
            }
            view.is_settled &= now - history.placed_at >= config.rebalance_delay;
            let is_lost = |limit| now - history.linked_at >= limit;
            let condition = match reaches(transport, node) {
                true if unfit.contains(&node) => Condition::Unfit,
                true => Condition::Ready,
                false if config.rebuild_after.is_some_and(is_lost) => Condition::Lost,
                false => Condition::Down,
            };
            if condition.is_up() {
                history.linked_at = now;
            }
            view.conditions.insert(node, condition);
            let peer = NodeId::new(node).ok().filter(|_| node != self.cluster.me());
            view.links += peer.map_or(0, |it| transport.peer(it).status().links_total);
        }
        view
    }
}
