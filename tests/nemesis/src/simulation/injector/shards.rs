//! Makes single shards slow, stuck or overloaded.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quicraft_manager::storage::internal::SimulatedWork;
use quicraft_transport::GroupId;
use tokio::time::Instant;

use super::Injector;
use crate::ledger::Action;

/// The number of commands in a flood, and the size of each. Together they are twice as large as a
/// node's first window, and exceed a shard's part of the backlog limit.
const FLOOD: (usize, usize) = (32, 8 << 10);

impl Injector {
    pub(in crate::simulation) fn slow_down(
        &self,
        group: u32,
        node: u64,
        work: fn(GroupId) -> SimulatedWork,
        times: [u16; 2],
    ) {
        let [each, lasts] = times.map(|it| Duration::from_millis(it.into()));
        if let Some(node) = self.cluster.running(self.cluster.current(node))
            && let Some(record) = node
                .cluster_state()
                .groups
                .get(&self.groups[group as usize])
        {
            let (id, until) = (GroupId::new(record.id), Instant::now() + lasts);
            node.storage.power.slow_down(work(id), each, until);
        }
    }

    pub(in crate::simulation) fn flood(&self, group: u32, node: u64) {
        if let Some(node) = self.cluster.running(self.cluster.current(node))
            && let Some(shard) = node.shard(&self.groups[group as usize])
        {
            let ballast = || Action::Ballast(Bytes::from_static(&[0; FLOOD.1]));
            node.run(move |_| async move {
                join_all((0..FLOOD.0).map(|_| shard.propose(ballast()))).await;
            });
        }
    }
}
