//! Publishes the gauges that describe the cluster state.

use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::Gauge;
use tokio::time::Instant;

use crate::MetaState;
use crate::node::directory::Progress;
use crate::node::many::scan_interval;

/// The gauges of the cluster state.
pub(super) struct StateGauges {
    /// This gauge exists only in a cluster that has a replication factor.
    replica_moves: Option<Gauge>,
    under_replicated: Gauge,
    unused: Gauge,
    /// The state that the gauges describe.
    published: Weak<MetaState>,
    paused_until: Instant,
}

impl StateGauges {
    pub(super) fn new() -> Self {
        Self {
            replica_moves: None,
            under_replicated: metrics::gauge!("quicraft_groups_under_replicated"),
            unused: metrics::gauge!("quicraft_groups_unused"),
            published: Weak::new(),
            paused_until: Instant::now(),
        }
    }

    /// Updates the gauges. The groups are counted only if `state` has changed, and not too often.
    pub(super) fn update(&mut self, state: &Arc<MetaState>, progress: &Progress) {
        if let Some(replication) = &state.replication {
            self.replica_moves
                .get_or_insert_with(|| metrics::gauge!("quicraft_replica_moves"))
                .set(replication.moves.len() as f64);
        }

        let now = Instant::now();
        if self.published.as_ptr() == Arc::as_ptr(state) || now < self.paused_until {
            return;
        }
        self.published = Arc::downgrade(state);
        self.paused_until = now + scan_interval(Duration::ZERO, state.groups.len());

        let mut unused = 0;
        let mut under_replicated = 0;
        for (name, group) in &state.groups {
            if progress.is_unused(state, name) {
                unused += 1;
            } else if group.voters.len() < state.voters_wanted(name) {
                under_replicated += 1;
            }
        }
        self.unused.set(unused);
        self.under_replicated.set(under_replicated);
    }
}
