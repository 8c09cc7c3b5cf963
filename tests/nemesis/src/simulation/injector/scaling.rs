//! Changes the replication factor as an operator would, and checks where the replicas end up.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::Injector;
use super::members::CHANGE_TIMEOUT;
use crate::cluster::{FAMILY, Node, REPLICAS, TENANTS};

/// A factor that gives every node a replica.
const EVERYWHERE: usize = 100;

impl Injector {
    pub(super) fn set_replicas(&self, by: u64, replicas: usize) {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let has_tenants = self.cluster.plan().features.has_named_shards;
        self.call(by, move |it| async move {
            if has_tenants {
                drop(it.set_replication(TENANTS, replicas, deadline).await);
            }
            drop(it.set_replication(FAMILY, replicas, deadline).await)
        });
    }

    pub(super) fn pause_rebalancing(&self, by: u64, is_paused: bool) {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.call(by, move |it| async move {
            drop(it.pause_rebalancing(is_paused, deadline).await)
        });
    }

    /// Returns whether the replicas have settled. They must first be spread evenly with the initial
    /// factor. Every node then gets a replica, so that the final checks can compare all nodes.
    pub(super) fn settle_replicas(&mut self) -> bool {
        let factor = if self.has_balanced {
            EVERYWHERE
        } else {
            REPLICAS
        };
        let Some(state) = self.member_from(1).map(|node| node.cluster_state()) else {
            return false;
        };
        if state.replication.as_ref().is_some_and(|it| it.is_paused) {
            self.pause_rebalancing(1, false);
        } else if state.replication_factor(&self.groups[0]) != Some(factor) {
            self.set_replicas(1, factor);
        } else if self.are_replicas_even(factor) {
            // Leaders are balanced together with those of named shards, but not again after a deletion.
            if self.cluster.plan().features.has_named_shards || self.is_even(led_groups) {
                return std::mem::replace(&mut self.has_balanced, true);
            }
            self.awaits_only_leaders = true;
        }
        false
    }

    /// Returns whether the latest call of [`Self::settle`] found nothing amiss except uneven leaders.
    pub(crate) const fn awaits_only_leaders(&self) -> bool {
        self.awaits_only_leaders
    }

    pub(super) fn running_members(&self) -> impl Iterator<Item = &Node> {
        self.cluster
            .nodes()
            .filter(|it| self.members.contains(&it.id))
    }

    /// Returns the running members among which rebalancing spreads the replicas and leaders.
    fn running_voters(&self) -> impl Iterator<Item = &Node> {
        self.voting_members()
            .filter_map(|id| self.cluster.running(id))
    }

    /// Returns whether each group runs on exactly `factor` members, or on all of them, and whether
    /// the replicas are spread evenly.
    fn are_replicas_even(&self, factor: usize) -> bool {
        let members: Vec<_> = self.running_voters().collect();
        let is_placed = self.groups.iter().all(|name| {
            let replicas = members
                .iter()
                .filter_map(|it| Some((it.id, it.opened.get(name)?)));
            let hosts: BTreeSet<_> = replicas.clone().map(|it| it.0).collect();
            hosts.len() == factor.min(self.voting_members().count())
                && replicas.into_iter().all(|it| it.1.voters() == hosts)
        });
        is_placed
            && members
                .iter()
                .all(|it| it.manager.rebalancing().is_ok_and(|it| it.is_done()))
            && self.is_even(|node| node.opened.all().len())
    }

    /// Returns whether `count` is the same for all members, give or take one.
    fn is_even(&self, count: fn(&Node) -> usize) -> bool {
        let counts = || self.running_voters().map(count);
        counts().max() <= counts().min().map(|least| least + 1)
    }
}

fn led_groups(node: &Node) -> usize {
    let groups = node.opened.all();
    groups.iter().filter(|it| it.1.leads(node.id)).count()
}
