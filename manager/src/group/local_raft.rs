//! This node's member of one group: its Raft, and what the manager keeps beside it. openraft may have other ids for
//! the nodes than their certificates; everything else in the manager has those of the certificates.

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
use quicraft_transport::openraft_010::NodeIds;
use quicraft_transport::{NodeId, Refusal};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

use super::returning::Returned;
use super::writes::Writes;
use crate::ClusterNode;
use crate::forward::{Guide, Origin};

/// What is asked of it, and how it answers, the other files of this folder say.
pub(crate) struct LocalRaft<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(super) raft: Raft<C, SM>,
    /// Its metrics. Kept, because each new receiver writes to memory that all proposals share.
    pub(super) now: WatchReceiverOf<C, RaftMetrics<C>>,
    pub(super) server_now: WatchReceiverOf<C, RaftServerMetrics<C>>,
    pub(super) ids: NodeIds<C::NodeId>,
    pub(crate) origin: Arc<Origin>,
    /// Whether a member keeps the `Node` by which the group knows it.
    pub(super) keep_nodes: bool,
    /// Set if this node was in the group before, until the next start.
    pub(crate) returned: Option<Arc<Returned<C>>>,
    pub(super) writes: Writes<C>,
    /// Proposals of peers that are not answered yet.
    pub(super) forwarded: TaskTracker,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// The id that openraft has for a node; none for 0, which is no node.
    pub(super) fn id_of(&self, node: u64) -> Option<C::NodeId> {
        let node = NodeId::new(node).ok()?;
        Some(self.ids.raft(node))
    }

    /// The voters beside this node.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = u64> {
        let voters = self.voter_ids().map(|node| self.ids.number(&node));
        voters.filter(|&node| node != self.origin.me())
    }

    /// Who leads, as openraft names it.
    pub(crate) fn named_leader(&self) -> Option<u64> {
        let metrics = self.server_now.borrow_watched();
        self.leader_in(metrics.current_leader.as_ref(), metrics.state)
    }

    /// The same, unless this Raft has ended and would not hear of another.
    pub(super) fn live_leader(&self) -> Option<u64> {
        (!self.is_left_to_others()).then(|| self.named_leader())?
    }

    /// Who leads, by other metrics. Openraft still names a node that took itself out of its group while it led, and has
    /// started again since; it leads nothing.
    pub(super) fn leader_in(&self, named: Option<&C::NodeId>, state: ServerState) -> Option<u64> {
        let leads = state == ServerState::Leader;
        let named = named.filter(|&node| leads || node != self.node_id());
        named.map(|node| self.ids.number(node))
    }

    /// Waits until another one than `leader` is named, or none.
    pub(crate) async fn led_by_another(&self, leader: Option<u64>) {
        let mut metrics = self.server_metrics();
        // Whom a Raft named before it ended is no news.
        while self.named_leader() == leader || self.is_left_to_others() {
            if metrics.changed().await.is_err() {
                // The Raft has stopped, which the next attempt finds.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits, if another node leads now, until the proposals that peers have left here are answered: nobody else can
    /// tell them their fate. While this node leads, new ones would keep coming.
    pub(super) async fn settle_forwarded(&self, deadline: Instant) {
        if self
            .named_leader()
            .is_some_and(|leader| leader != self.origin.me())
        {
            self.forwarded.close();
            drop(timeout_at(deadline, self.forwarded.wait()).await);
        }
    }

    /// Whether the Raft of this node has ended and its group has other voters, who may go on. Nothing that
    /// this Raft is given any more is done, and it hears of no other leader.
    pub(super) fn is_left_to_others(&self) -> bool {
        let metrics = self.now.borrow_watched();
        let voters = || metrics.membership_config.voter_ids();
        metrics.running_state.is_err() && voters().any(|node| node != metrics.id)
    }

    /// After so long without an acknowledgement a member may be dead: as long as it takes a follower at
    /// most to campaign against a leader that is.
    pub(super) fn silence(&self) -> Duration {
        Duration::from_millis(self.config().election_timeout_max)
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
        self.serve(method, body, deadline).boxed()
    }
}
