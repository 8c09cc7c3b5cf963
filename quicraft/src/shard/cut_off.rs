//! Ends the waits of callers that [require a leader](Shard::require_leader).
//!
//! The node's health report already knows which groups have no quorum, so such a caller only watches
//! that list. It sends nothing, and lets an idle shard sleep.

use std::future::pending;

use futures_util::future::BoxFuture;
use quicraft_manager::GroupName;

use super::Shard;
use super::client::Client;
use crate::Error;
use crate::error::Problem;

impl<S> Shard<S> {
    /// Makes [`wait_for`](Shard::wait_for) and [`wait_for_answer`](Shard::wait_for_answer) on this
    /// handle fail while this node is cut off, so that the caller can move to another node. By default,
    /// they keep waiting, and see no changes until the node is connected again.
    ///
    /// A node is cut off once it has had no contact with a leader that a majority follows for
    /// [`health_grace`](quicraft_manager::RaftManagerConfig::health_grace), 3.5 s by default. While it
    /// reaches a majority, it also allows time for an election, so a failover ends no wait. A node
    /// without a replica applies that rule to the `meta` group. The error has the kind
    /// [`Unavailable`](crate::ErrorKind::Unavailable), and can still occur for a second after the
    /// contact is back.
    ///
    /// The setting causes no network traffic, and does not keep an idle shard awake.
    #[must_use]
    pub const fn require_leader(mut self) -> Self {
        self.client.requires_leader = true;
        self
    }
}

impl Client {
    /// Waits until this node has no contact with a leader of `group`, and returns the caller's error.
    /// Never completes unless the caller requires a leader.
    pub(super) fn cut_off_from<'a>(&'a self, group: &'a GroupName) -> BoxFuture<'a, Error> {
        if !self.requires_leader {
            return Box::pin(pending());
        }
        Box::pin(async move {
            let mut groups = self.scope.node.manager().groups_without_quorum();
            // The sender belongs to the node, which this client keeps alive.
            drop(
                groups
                    .wait_for(|groups| groups.binary_search(group).is_ok())
                    .await,
            );
            Error::from(Problem::CutOff {
                shard: self.slot().name.clone(),
                node: self.scope.node.id(),
            })
        })
    }
}
