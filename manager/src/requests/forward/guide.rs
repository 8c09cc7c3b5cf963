//! Tracks what this node knows about a group's leader and members, and delivers requests that the
//! node sends to itself.

use std::future::pending;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use quicraft_transport::internal::lock;
use quicraft_transport::{Refusal, RefusalCode};
use tokio::time::Instant;

use super::GroupClient;

/// A source of routing information for a group: either the local Raft or a [`Members`] list.
pub(crate) trait Guide: Send + Sync {
    /// Returns the node believed to be the leader.
    fn leader(&self) -> Option<u64>;
    /// Returns the members to try in turn while no leader is known.
    fn others(&self) -> Vec<u64>;
    /// Waits until this node believes that the leader is no longer `leader`. Never completes if the
    /// implementation cannot observe leader changes.
    fn until_leader_changes(&self, leader: Option<u64>) -> BoxFuture<'_, ()>;
    /// Returns whether a failure detector watches a member, and has not declared it failed.
    fn is_alive(&self, _node: u64) -> bool {
        false
    }
    /// Records that a node has served a request as the leader.
    fn record_served(&self, _node: u64) {}
    /// Records that a node has not served a request.
    fn record_missed(&self, _node: u64) {}
    /// Records that a request's deadline has passed while it waited for a node.
    fn record_timeout(&self, _node: u64) {}
    /// Returns whether this node knows that it was removed from its cluster. Peers do not respond
    /// to a removed node.
    fn is_removed(&self) -> bool {
        false
    }
    /// Serves an encoded request on this node, in the same way as a request from a peer.
    fn serve(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>>;
}

/// The nodes on which a request has timed out, the most recent last. All of a node's [`Members`]
/// share this list, and try those nodes last, because a former leader whose disk hangs holds every
/// request until its deadline.
#[derive(Clone, Default)]
pub(crate) struct TimedOut(Arc<Mutex<Vec<u64>>>);

/// Routing information for a group that this node does not necessarily host, based on a list of the
/// group's members. The node that last served a request is assumed to be the leader.
pub(crate) struct Members {
    /// Returns the current members.
    named: Box<dyn Fn() -> Vec<u64> + Send + Sync>,
    /// Returns a client for the local replica, if this node hosts the group.
    hosted: Box<dyn Fn() -> Option<GroupClient> + Send + Sync>,
    /// Returns whether this node was removed from its cluster.
    removed: Box<dyn Fn() -> bool + Send + Sync>,
    /// The node that last served a request. Cleared when that node fails to serve a later request.
    served: Mutex<Option<u64>>,
    timed_out: TimedOut,
}

impl Members {
    pub(crate) fn new(
        named: impl Fn() -> Vec<u64> + Send + Sync + 'static,
        hosted: impl Fn() -> Option<GroupClient> + Send + Sync + 'static,
        removed: impl Fn() -> bool + Send + Sync + 'static,
        timed_out: TimedOut,
    ) -> Self {
        Self {
            named: Box::new(named),
            hosted: Box::new(hosted),
            removed: Box::new(removed),
            served: Mutex::default(),
            timed_out,
        }
    }
}

impl Guide for Members {
    fn leader(&self) -> Option<u64> {
        *lock(&self.served)
    }

    fn others(&self) -> Vec<u64> {
        let mut members = (self.named)();
        let timed_out = lock(&self.timed_out.0);
        // A member without a timeout has no position, and so comes first.
        members.sort_by_key(|member| timed_out.iter().position(|node| node == member));
        members
    }

    fn until_leader_changes(&self, _leader: Option<u64>) -> BoxFuture<'_, ()> {
        // This node is not notified of leader changes, so the caller's timeout ends the wait.
        pending().boxed()
    }

    fn record_served(&self, node: u64) {
        *lock(&self.served) = Some(node);
    }

    fn record_missed(&self, node: u64) {
        let mut served = lock(&self.served);
        if *served == Some(node) {
            *served = None;
        }
    }

    fn record_timeout(&self, node: u64) {
        let mut timed_out = lock(&self.timed_out.0);
        timed_out.retain(|&other| other != node);
        timed_out.push(node);
    }

    fn is_removed(&self) -> bool {
        (self.removed)()
    }

    fn serve(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        match (self.hosted)() {
            Some(group) => group.guide.serve(method, body, deadline),
            // The group may be opened on this node before the next attempt.
            None => {
                let text = "it does not host the group";
                ready(Err(Refusal::new(RefusalCode::UnknownGroup, text))).boxed()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_serving_node_is_the_leader_until_it_fails_to_serve() {
        let guide = Members::new(|| vec![1, 4, 2], || None, || false, TimedOut::default());
        assert_eq!((guide.leader(), guide.others()), (None, vec![1, 4, 2]));
        guide.record_served(2);
        assert_eq!(guide.leader(), Some(2));
        guide.record_missed(1);
        assert_eq!(guide.leader(), Some(2));
        guide.record_missed(2);
        assert_eq!(guide.leader(), None);
    }

    #[test]
    fn member_on_which_a_request_has_timed_out_is_tried_last() {
        let shared = TimedOut::default();
        let guide = || Members::new(|| vec![1, 4, 2], || None, || false, shared.clone());
        for (node, order) in [(1, [4, 2, 1]), (4, [2, 1, 4]), (1, [2, 4, 1])] {
            guide().record_timeout(node);
            assert_eq!(guide().others(), order);
        }
    }
}
