//! The nodes that clients can currently reach.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quicraft_manager::{GroupName, RaftManager};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;

use super::hosted::Hosted;
use super::node::Opened;
use crate::kv::Version;

/// A client's access to a node: its groups, and a signal that fires when the node crashes.
#[derive(Debug, Clone)]
pub struct ClientAccess {
    /// The node ID.
    pub node: u64,
    /// The node's manager.
    pub manager: RaftManager,
    /// The node's application release.
    pub version: Version,
    /// The node's open groups.
    pub opened: Opened,
    /// Becomes `true` when the node crashes.
    pub down: watch::Receiver<bool>,
}

/// The nodes that currently serve clients. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct ServingNodes {
    open: Arc<Mutex<BTreeMap<u64, ClientAccess>>>,
    /// Whether clients currently send only reads.
    read_only: Arc<AtomicBool>,
}

impl ServingNodes {
    pub(super) fn open(&self, access: ClientAccess) {
        self.serving().insert(access.node, access);
    }

    pub(super) fn close(&self, node: u64) {
        self.serving().remove(&node);
    }

    /// Sets whether clients send only reads.
    pub fn set_read_only(&self, read_only: bool) {
        self.read_only.store(read_only, Ordering::Relaxed);
    }

    /// Returns whether clients currently send only reads.
    pub fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::Relaxed)
    }

    /// Picks a random node.
    pub fn any(&self, rng: &mut SmallRng) -> Option<ClientAccess> {
        self.serving().values().choose(rng).cloned()
    }

    /// Picks a random node that hosts `group`.
    pub fn choose(&self, group: &GroupName, rng: &mut SmallRng) -> Option<(Hosted, ClientAccess)> {
        let serving = self.serving();
        let having = serving.values();
        let having = having.filter_map(|access| Some((access.opened.get(group)?, access.clone())));
        let mut having: Vec<_> = having.collect();
        if having.is_empty() {
            return None;
        }
        let chosen = rng.random_range(0..having.len());
        Some(having.swap_remove(chosen))
    }

    fn serving(&self) -> MutexGuard<'_, BTreeMap<u64, ClientAccess>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
