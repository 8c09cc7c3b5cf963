//! Applies cuts, impairments and suspensions to the paths between nodes.

use std::collections::BTreeMap;

use quicraft_tests::cluster::node_id;
use tokio::time::Instant;

use super::Injector;
use crate::simulation::schedule::Step;

impl Injector {
    pub(super) fn cut(&mut self, step: Step) {
        let of_side = |side: u64| {
            let inside = move |node: u64| side & (1 << (node - 1)) != 0;
            let nodes = 1..=self.nodes;
            let pairs = nodes
                .clone()
                .flat_map(|a| nodes.clone().map(move |b| (a, b)));
            pairs
                .filter(|&(a, b)| inside(a) != inside(b))
                .collect::<Vec<_>>()
        };
        let (pairs, begins) = match step {
            Step::Cut(a, b) => (vec![(a, b)], true),
            Step::Heal(a, b) => (vec![(a, b)], false),
            Step::Split(side) => (of_side(side), true),
            Step::Rejoin(side) => (of_side(side), false),
            _ => return,
        };
        for pair in pairs {
            let cuts = self.cuts.entry(pair).or_default();
            *cuts = if begins {
                *cuts + 1
            } else {
                cuts.saturating_sub(1)
            };
        }
    }

    /// Applies the active cuts and impairments to the nodes' current addresses.
    pub(super) fn network(&mut self) {
        self.cluster.switch.heal();
        let host = |node| self.cluster.seen(self.cluster.current(node)).ip();
        for (&(a, b), _) in self.cuts.iter().filter(|&(_, &cuts)| cuts > 0) {
            self.cluster.switch.block_one_way(host(a), host(b));
        }
        let base = self.cluster.plan().conditions.clone();
        let mut wanted = BTreeMap::new();
        for &(a, b, impairment) in &self.impairment {
            let path = (host(a), host(b));
            impairment.change(wanted.entry(path).or_insert_with(|| base.clone()));
        }
        for path in self.shown.keys().copied().collect::<Vec<_>>() {
            wanted.entry(path).or_insert_with(|| base.clone());
        }
        for ((from, to), conditions) in wanted {
            if self.shown.get(&(from, to)) != Some(&conditions) {
                self.cluster.switch.set_path(from, to, conditions.clone());
                if let Some(before) = self.shown.insert((from, to), conditions) {
                    self.drained = self.drained.max(Instant::now() + before.delay);
                }
            }
        }
    }

    pub(super) fn suspend(&self, at: u64, peer: u64, suspend: bool) {
        if let Some(node) = self.cluster.running(at) {
            let roster = node.transport.roster();
            // A node whose cluster state is behind may not know the peer yet.
            let _known = if suspend {
                roster.suspend(node_id(peer))
            } else {
                roster.resume(node_id(peer))
            };
        }
    }
}
