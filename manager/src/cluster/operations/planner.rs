//! Runs the voter planner on this node's observations, and fetches the sizes that it needs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use quicraft_transport::GroupId;
use tokio::time::{Instant, timeout_at};

use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::replicas::Replicas;
use crate::data::meta::MetaState;
use crate::data::replication::Rebalancing;
use crate::lock::lock;
use crate::observation::peers::Table;
use crate::plan::rank::Rank;
use crate::plan::voters::{Inputs, Planned, awaits_zone, is_held, plan};
use crate::requests::control::{is_outdated, method};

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
        let plan = |sizes: &_| self.plan_with(sizes, state, table, departing, limit);
        if self.are_sizes_outdated() {
            let planned = plan(&BTreeMap::new());
            let copies = |it: &Planned| it.to.is_some() && it.group != self.cluster.meta_name;
            if !planned.iter().any(copies) {
                return planned;
            }
            self.fetch_sizes(table).await;
        }
        plan(&self.sizes())
    }

    /// Returns the progress of rebalancing according to the locally applied state.
    pub(crate) fn progress(self: &Arc<Self>) -> Rebalancing {
        let (state, table) = (self.cluster.meta.state(), self.cluster.peers().table());
        let Some(replication) = &state.replication else {
            return Rebalancing::default();
        };
        let sizes = self.sizes();
        let mut planned = self.plan_with(&sizes, &state, &table, None, usize::MAX);
        planned.retain(|it| state.replication_factor(&it.group).is_some());
        let held = state.groups.iter().filter(|&(name, record)| {
            let rank =
                |&node: &u64| Rank::of(&state, &table, (name, GroupId::new(record.id)), node);
            state.replication_factor(name).is_some() && is_held(record.voters.iter().map(rank))
        });
        let held = held.map(|(name, _)| name.clone()).collect();
        // A later call then leaves out the moves for which no disk has room.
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
            let is_used = !self.cluster.progress.is_unused(state, name);
            is_used.then(|| sizes.get(&id).copied().unwrap_or(0))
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

    /// Protocol rule M14: asks the nodes for the sizes of their replicas.
    async fn fetch_sizes(&self, table: &Table) {
        let (cluster, deadline) = (&self.cluster, self.cluster.ask_deadline());
        let nodes = table.rows.keys().copied();
        let nodes = nodes.filter(|&it| table.is_up(it) && !is_outdated(cluster.transport(), it));
        let theirs = cluster.ask_all(Vec::from_iter(nodes), method::SIZES, &(), deadline);
        let (own, theirs) = join(timeout_at(deadline, self.replicas.sizes()), theirs).await;
        let mut bytes = own.unwrap_or_default();
        for (id, size) in theirs
            .into_values()
            .flat_map(Result::<BTreeMap<_, _>, _>::unwrap_or_default)
        {
            let largest = bytes.entry(id).or_default();
            *largest = u64::max(*largest, size);
        }
        let (bytes, fetched) = (Arc::new(bytes), Some(Instant::now()));
        *lock(&self.sizes) = Sizes { bytes, fetched };
    }
}
