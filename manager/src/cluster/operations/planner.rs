//! Runs the voter planner on this node's observations, and fetches the sizes that it needs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use tokio::time::{Instant, timeout_at};

use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::replicas::Replicas;
use crate::data::meta::MetaState;
use crate::data::replication::Rebalancing;
use crate::observation::peers::Table;
use crate::plan::rank::Rank;
use crate::plan::voters::{Inputs, Planned, awaits_zone, is_held, plan};
use crate::requests::control::method;

/// How long the sizes of the groups are used before they are fetched again. They are fetched only
/// if the plan would copy data, so a balanced cluster never asks for them.
const SIZES_LIFETIME: Duration = Duration::from_secs(15);

pub(crate) struct Planner {
    cluster: Arc<Cluster>,
    replicas: Arc<Replicas>,
    sizes: Mutex<Sizes>,
}

#[derive(Default)]
struct Sizes {
    /// The size in bytes of each group's largest replica, by group ID.
    bytes: Arc<BTreeMap<u64, u64>>,
    fetched: Option<Instant>,
}

impl Planner {
    pub(in crate::cluster) fn new(cluster: &Arc<Cluster>, replicas: &Arc<Replicas>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(replicas),
            sizes: Mutex::default(),
        }
    }

    /// Returns the changes that are due. `departing` is a node that the caller is removing.
    pub(in crate::cluster) async fn plan(
        &self,
        state: &MetaState,
        table: &Table,
        departing: Option<u64>,
    ) -> Vec<Planned> {
        let limit = table.rows.len() * self.cluster.config().moves_per_node_max;
        if self.are_sizes_outdated() {
            let planned = self.plan_with(&BTreeMap::new(), state, table, departing, limit);
            let copies_data = planned
                .iter()
                .any(|change| change.to.is_some() && change.group != self.cluster.meta_name);
            if !copies_data {
                return planned;
            }
            self.fetch_sizes(table).await;
        }
        self.plan_with(&self.sizes(), state, table, departing, limit)
    }

    /// Returns the progress of rebalancing according to the locally applied state.
    pub(crate) fn progress(self: &Arc<Self>) -> Rebalancing {
        let state = self.cluster.meta.state();
        let table = self.cluster.peers().table();
        let Some(replication) = &state.replication else {
            return Rebalancing::default();
        };
        let sizes = self.sizes();
        let mut planned = self.plan_with(&sizes, &state, &table, None, usize::MAX);
        planned.retain(|change| state.replication_factor(&change.group).is_some());

        let held = state
            .groups
            .iter()
            .filter(|&(name, record)| {
                let id = GroupId::new(record.id);
                let ranks = record
                    .voters
                    .iter()
                    .map(|&node| Rank::of(&state, &table, name, id, node));
                state.replication_factor(name).is_some() && is_held(ranks)
            })
            .map(|(name, _)| name.clone())
            .collect();

        // Fetch the sizes in the background, so that a later call can leave out the moves for which
        // no disk has room.
        if !planned.is_empty() && self.are_sizes_outdated() {
            lock(&self.sizes).fetched = Some(Instant::now());
            let this = Arc::clone(self);
            self.cluster
                .spawn(async move { this.fetch_sizes(&table).await });
        }
        Rebalancing {
            is_paused: replication.is_paused,
            moves: replication.moves.clone(),
            planned: planned.len(),
            awaits_zone: awaits_zone(&state),
            held,
        }
    }

    fn plan_with(
        &self,
        sizes: &BTreeMap<u64, u64>,
        state: &MetaState,
        table: &Table,
        departing: Option<u64>,
        limit: usize,
    ) -> Vec<Planned> {
        // A group that the application no longer runs has no leader that could change it.
        let size = |name: &GroupName, id| {
            if self.cluster.progress.is_unused(state, name) {
                return None;
            }
            Some(sizes.get(&id).copied().unwrap_or(0))
        };
        let inputs = Inputs {
            state,
            table,
            size: &size,
            departing,
        };
        plan(inputs, limit)
    }

    fn sizes(&self) -> Arc<BTreeMap<u64, u64>> {
        Arc::clone(&lock(&self.sizes).bytes)
    }

    fn are_sizes_outdated(&self) -> bool {
        let fetched = lock(&self.sizes).fetched;
        fetched.is_none_or(|at| at.elapsed() >= SIZES_LIFETIME)
    }

    async fn fetch_sizes(&self, table: &Table) {
        let bytes = self.ask_sizes(table, self.cluster.ask_deadline()).await;
        *lock(&self.sizes) = Sizes {
            bytes: Arc::new(bytes),
            fetched: Some(Instant::now()),
        };
    }

    /// Protocol rule M14: asks the nodes for the sizes of their replicas. Returns the size in bytes of each
    /// group's largest replica, by group ID.
    pub(crate) async fn ask_sizes(&self, table: &Table, deadline: Instant) -> BTreeMap<u64, u64> {
        let cluster = &self.cluster;
        let nodes: Vec<_> = table
            .rows
            .keys()
            .copied()
            .filter(|&node| table.is_up(node))
            .collect();
        let asked = cluster.ask_all::<BTreeMap<u64, u64>>(nodes, method::SIZES, &(), deadline);
        let (own, responses) = join(timeout_at(deadline, self.replicas.sizes()), asked).await;

        let mut bytes = own.unwrap_or_default();
        for sizes in responses.into_values().filter_map(Result::ok) {
            for (id, size) in sizes {
                let largest = bytes.entry(id).or_default();
                *largest = size.max(*largest);
            }
        }
        bytes
    }
}
