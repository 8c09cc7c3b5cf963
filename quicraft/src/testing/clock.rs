//! The wall clock of a test cluster, which a test can move forward.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use quicraft_identity::WallClock;
use tokio::time::Instant;

use super::{LINK_TIMEOUT, TestCluster};
use crate::Node;

/// The furthest that a clock can be advanced: about 1,000 years.
const AHEAD_MAX: Duration = Duration::from_secs(1_000 * 365 * 24 * 60 * 60);

/// The system's clock, plus the time that has been skipped. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub(super) struct Clock(Arc<Mutex<Duration>>);

impl Clock {
    pub(super) fn now(&self) -> SystemTime {
        WallClock::system_time() + *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, by: Duration) {
        let mut ahead = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *ahead = ahead.saturating_add(by).min(AHEAD_MAX);
    }
}

impl TestCluster {
    /// Moves the [time](crate::Context::time) of all nodes forward, including those that start
    /// later. Timeouts and certificates are not affected.
    ///
    /// Timers that have become due fire before the next command or linearizable read. A node that
    /// cannot reach a majority follows within 10 s after it can again.
    pub async fn advance_time(&self, by: Duration) {
        self.clock.advance(by);

        let deadline = Instant::now() + LINK_TIMEOUT;
        let synchronizations = self
            .live_nodes()
            .filter(|node| self.reaches_majority(node))
            .map(|node| node.manager().clock().synchronize(deadline));
        join_all(synchronizations).await;
    }

    /// Returns whether a majority of the members is running on the same side of the partition as `node`.
    /// Read replicas do not count.
    fn reaches_majority(&self, node: &Node) -> bool {
        let cluster = node.host().meta.state();
        let members = cluster.admitted().count() - cluster.read_replicas.len();
        let reachable = self
            .live_nodes()
            .filter(|other| !cluster.is_read_replica(other.id()))
            .filter(|other| !self.are_partitioned(node.id(), other.id()))
            .count();
        2 * reachable > members
    }
}
