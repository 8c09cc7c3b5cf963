//! The nodes that clients can currently reach.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quicraft_manager::GroupName;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;

use super::Application;
use crate::lock;

/// A client's access to a node.
#[derive(Debug, Clone)]
pub struct ClientAccess<A: Application> {
    /// The node ID.
    pub node: u64,
    /// The node's manager.
    pub manager: A::Manager,
    /// The node's application.
    pub app: A,
    /// Becomes `true` when the node crashes.
    pub down: watch::Receiver<bool>,
}

/// The nodes that currently serve clients. Clones share the same set.
#[derive(Debug, Clone)]
pub struct ServingNodes<A: Application>(Arc<Mutex<BTreeMap<u64, ClientAccess<A>>>>);

impl<A: Application> ServingNodes<A> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn open(&self, access: ClientAccess<A>) {
        lock(&self.0).insert(access.node, access);
    }

    /// Stops clients from sending new requests to `node`, until it starts again.
    pub fn close(&self, node: u64) {
        lock(&self.0).remove(&node);
    }

    /// Picks a random node.
    pub fn any(&self, rng: &mut SmallRng) -> Option<ClientAccess<A>> {
        lock(&self.0).values().choose(rng).cloned()
    }

    /// Returns all nodes, ordered by ID.
    pub fn all(&self) -> Vec<ClientAccess<A>> {
        lock(&self.0).values().cloned().collect()
    }

    /// Returns the access to `node`, if it serves.
    pub fn of(&self, node: u64) -> Option<ClientAccess<A>> {
        lock(&self.0).get(&node).cloned()
    }

    /// Returns the nodes that host `group`, ordered by ID.
    pub fn hosting(&self, group: &GroupName) -> Vec<(A::Replica, ClientAccess<A>)> {
        lock(&self.0)
            .values()
            .filter_map(|access| Some((access.app.replica(group)?, access.clone())))
            .collect()
    }

    /// Picks a random node that hosts `group`.
    pub fn choose(
        &self,
        group: &GroupName,
        rng: &mut SmallRng,
    ) -> Option<(A::Replica, ClientAccess<A>)> {
        self.hosting(group).into_iter().choose(rng)
    }
}
