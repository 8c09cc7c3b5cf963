//! This node's member of one group: the Raft instance, and the state that the manager keeps
//! alongside it.
//!
//! openraft may identify nodes by other IDs than the node IDs in the certificates. The rest of the
//! manager always uses the IDs from the certificates.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, RaftTypeConfig, ServerState};
use quicraft_transport::frame::PROTOCOL_VERSION;
use quicraft_transport::openraft_010::NodeIds;
use quicraft_transport::openraft_010::compat::StandardMembership;
use quicraft_transport::{NodeId, Refusal};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

use super::leases::Leases;
use super::purging::limit_log;
use super::returning::Restrictions;
use super::timers::{self, Timers};
use super::writes::Writes;
use crate::ClusterNode;
use crate::forward::{Guide, Origin};
use crate::health::LogSizes;

/// The local member of a group. The other files in this directory implement its operations.
pub(crate) struct LocalRaft<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(super) raft: Raft<C, SM>,
    /// A receiver for the Raft metrics. It is cached because creating a receiver writes to memory
    /// that all proposals share.
    pub(crate) now: WatchReceiverOf<C, RaftMetrics<C>>,
    pub(super) server_now: WatchReceiverOf<C, RaftServerMetrics<C>>,
    pub(super) ids: NodeIds<C::NodeId>,
    pub(super) standard: StandardMembership<C>,
    pub(crate) origin: Arc<Origin>,
    /// Whether membership changes keep the `Node` value that the group already stores for a member.
    pub(super) keep_nodes: bool,
    pub(crate) restrictions: Arc<Restrictions<C>>,
    pub(super) leases: Leases,
    /// `None` with fixed timing, when openraft runs its own timers.
    pub(super) timers: Option<Arc<Timers>>,
    pub(super) writes: Writes<C>,
    /// Tracks proposals forwarded by peers that have not received a response yet.
    pub(super) forwarded: TaskTracker,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Runs the Raft and its background tasks. The Raft starts elections only if `campaigns` is
    /// true, and keeps `entries_wanted` entries that a snapshot covers. With `sizes`, the log is
    /// also limited in bytes.
    pub(super) fn launch(
        self: &Arc<Self>,
        campaigns: bool,
        entries_wanted: u64,
        sizes: Option<Arc<dyn LogSizes>>,
    ) {
        if !campaigns {
            self.runtime_config().elect(false);
        }
        self.run();
        let runtime = self.origin.handle.runtime();
        drop(runtime.spawn(limit_log(Arc::downgrade(self), entries_wanted, sizes)));
        if let Some(timers) = &self.timers {
            drop(runtime.spawn(timers::run(Arc::downgrade(self), Arc::clone(timers))));
        }
    }

    /// Returns whether the group uses [adaptive timing](crate::Timing::Adaptive).
    pub(crate) const fn is_adaptive(&self) -> bool {
        self.timers.is_some()
    }

    /// Returns openraft's ID for `node`, or `None` if `node` is 0 or has no corresponding Raft ID.
    pub(super) fn id_of(&self, node: u64) -> Option<C::NodeId> {
        self.ids.try_raft(NodeId::new(node).ok()?)
    }

    /// Returns the voters other than this node.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = u64> {
        let voters = self.voter_ids().map(|node| self.ids.number(&node));
        voters.filter(|&node| node != self.origin.me())
    }

    /// Returns the leader that openraft reports.
    pub(crate) fn named_leader(&self) -> Option<u64> {
        let metrics = self.server_now.borrow_watched();
        self.leader_in(metrics.current_leader.as_ref(), metrics.state)
    }

    /// Returns the node to send requests to. Returns `None` if the local Raft has stopped and
    /// so cannot learn of a new leader.
    pub(super) fn live_leader(&self) -> Option<u64> {
        if self.now.borrow_watched().running_state.is_ok() {
            return self.named_leader();
        }
        // Without other voters, only this node can respond, and it reports why it has stopped.
        (!self.is_left_to_others()).then(|| self.origin.me())
    }

    /// Returns the leader's node ID, given the leader and the server state from openraft's metrics.
    ///
    /// If a leader removes itself from the group and then restarts, openraft still reports that
    /// node as the leader. This function returns `None` in that case.
    pub(super) fn leader_in(&self, named: Option<&C::NodeId>, state: ServerState) -> Option<u64> {
        let leads = state == ServerState::Leader;
        let named = named.filter(|&node| leads || node != self.node_id());
        named.map(|node| self.ids.number(node))
    }

    /// Waits until openraft reports a leader other than `leader`. A change to "no known leader"
    /// also ends the wait.
    pub(crate) async fn led_by_another(&self, leader: Option<u64>) {
        let mut metrics = self.server_metrics();
        // Ignore the leader that a stopped Raft last reported.
        while self.named_leader() == leader || self.is_left_to_others() {
            if metrics.changed().await.is_err() {
                // The Raft has stopped. The next attempt will detect that.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until every proposal that a peer forwarded to this node has a response, because no
    /// other node can report the outcome of those proposals.
    ///
    /// Returns immediately unless another node is the leader. While this node leads, new proposals
    /// would keep arriving.
    pub(super) async fn settle_forwarded(&self, deadline: Instant) {
        if self
            .named_leader()
            .is_some_and(|leader| leader != self.origin.me())
        {
            self.forwarded.close();
            drop(timeout_at(deadline, self.forwarded.wait()).await);
        }
    }

    /// Returns whether the local Raft has stopped while the group has other voters that may
    /// continue without it. A stopped Raft processes no more requests and never learns of a new
    /// leader.
    pub(super) fn is_left_to_others(&self) -> bool {
        let metrics = self.now.borrow_watched();
        let voters = || metrics.membership_config.voter_ids();
        metrics.running_state.is_err() && voters().any(|node| node != metrics.id)
    }

    /// Returns how long a member may go without acknowledging a message before it is presumed dead.
    /// With fixed timing this is the maximum election timeout, which is also how long followers wait
    /// for a silent leader.
    pub(crate) fn silence(&self) -> Duration {
        let fixed = || Duration::from_millis(self.config().election_timeout_max);
        self.timers.as_deref().map_or_else(fixed, Timers::silence)
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Deref for LocalRaft<C, SM> {
    type Target = Raft<C, SM>;

    fn deref(&self) -> &Raft<C, SM> {
        &self.raft
    }
}

impl<C, SM> Guide for LocalRaft<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    fn leader(&self) -> Option<u64> {
        self.live_leader()
    }

    fn others(&self) -> Vec<u64> {
        self.other_voters().collect()
    }

    fn another_than(&self, leader: Option<u64>) -> BoxFuture<'_, ()> {
        self.led_by_another(leader).boxed()
    }

    fn answer(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.serve(method, PROTOCOL_VERSION, body, deadline).boxed()
    }
}
