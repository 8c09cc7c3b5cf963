//! Keeps the replicas and the leaders spread evenly over the nodes. The leader of the meta group
//! does this work, and the next leader resumes it from the cluster state.
//!
//! - `view` observes the nodes.
//! - `schedule` decides which of the planned moves begin now, and which are given up.
//! - `moves` carries out the moves, and `leaders` then evens out the leaders.
//! - `factors` records the operator's settings.

pub(crate) mod factors;
mod leaders;
mod moves;
mod schedule;
mod view;

use std::sync::Arc;

use futures_util::future::join3;
use tokio::time::sleep;

use self::view::Observer;
use super::replicas::Replicas;
use super::{Cluster, MetaGroup};
use crate::monitor::Monitor;
use crate::replication::{Rebalancing, plan};

/// Moves replicas and leaders between the nodes.
pub(crate) struct Rebalancer {
    cluster: Arc<Cluster>,
    replicas: Arc<Replicas>,
    observer: Observer,
}

impl Rebalancer {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        replicas: &Arc<Replicas>,
        monitor: Arc<Monitor>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(replicas),
            observer: Observer::new(Arc::clone(cluster), monitor),
        }
    }

    /// Rebalances whenever this node leads the meta group. Runs until the cluster stops.
    pub(super) async fn run(self: Arc<Self>, meta: Arc<dyn MetaGroup>) {
        let cluster = &self.cluster;
        if !cluster.config().balances_leaders && cluster.spec.replication.is_empty() {
            let mut changes = cluster.meta.changes();
            drop(changes.wait_for(|it| it.replication.is_some()).await);
        }
        let in_progress = metrics::gauge!("quicraft_replica_moves");
        let wait_until_leading_is = async |desired: bool| {
            while (meta.leader() == Some(cluster.me())) != desired {
                // A follower observes too, so that a new leader knows how long a node has been down.
                let state = cluster.meta.state();
                drop(self.observer.view(&state));
                let moves = state.replication.as_ref().map_or(0, |it| it.moves.len());
                in_progress.set(moves as f64);
                drop(state);
                sleep(cluster.config().watch_interval).await;
            }
        };
        while !cluster.stop.is_cancelled() {
            wait_until_leading_is(true).await;
            let declaring = factors::declare_until_recorded(cluster);
            let work = join3(declaring, self.move_replicas(), self.even_out_leaders());
            tokio::select! {
                () = wait_until_leading_is(false) => {}
                _ = Box::pin(work) => {}
            }
        }
    }

    /// Returns the progress according to the locally applied state.
    pub(crate) fn progress(&self) -> Rebalancing {
        let state = self.cluster.meta.state();
        let Some(replication) = &state.replication else {
            return Rebalancing::default();
        };
        let view = self.observer.view(&state);
        Rebalancing {
            is_paused: replication.is_paused,
            moves: replication.moves.clone(),
            planned: plan::plan(&state, |node| view.condition(node), usize::MAX).len(),
            awaits_zone: plan::awaits_zone(&state),
        }
    }
}
