//! What this node itself knows of a group, and how it asks itself.

use std::future::pending;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use quicraft_transport::{Refusal, RefusalCode};
use tokio::time::Instant;

use super::GroupClient;
use crate::lock::lock;

/// The Raft of this node in a group, or its [`Members`].
pub(crate) trait Guide: Send + Sync {
    /// Whom it takes for the leader.
    fn leader(&self) -> Option<u64>;
    /// The members that are asked in turn while no leader is known.
    fn others(&self) -> Vec<u64>;
    /// Ends when it takes another node than this one for the leader; never, if it cannot learn that
    /// by itself.
    fn another_than(&self, leader: Option<u64>) -> BoxFuture<'_, ()>;
    /// Notes that a node has served as the leader, or that it has not.
    fn note(&self, _node: u64, _served: bool) {}
    /// Whether this node knows that it was removed from its cluster, so that no peer answers it.
    fn is_removed(&self) -> bool {
        false
    }
    /// Asks this node, in the bytes in which a peer would be asked.
    fn answer(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>>;
}

/// The members of a group that this node need not host: whoever served last is taken for the leader.
pub(crate) struct Members {
    /// Names those that there are now.
    named: Box<dyn Fn() -> Vec<u64> + Send + Sync>,
    /// Finds the group where this node hosts it after all.
    hosted: Box<dyn Fn() -> Option<GroupClient> + Send + Sync>,
    /// Tells whether this node was removed from its cluster.
    removed: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whoever served last, until it does not.
    served: Mutex<Option<u64>>,
}

impl Members {
    pub(crate) fn new(
        named: impl Fn() -> Vec<u64> + Send + Sync + 'static,
        hosted: impl Fn() -> Option<GroupClient> + Send + Sync + 'static,
        removed: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            named: Box::new(named),
            hosted: Box::new(hosted),
            removed: Box::new(removed),
            served: Mutex::default(),
        }
    }
}

impl Guide for Members {
    fn leader(&self) -> Option<u64> {
        *lock(&self.served)
    }

    fn others(&self) -> Vec<u64> {
        (self.named)()
    }

    fn another_than(&self, _leader: Option<u64>) -> BoxFuture<'_, ()> {
        // Nobody tells this node; the wait ends by itself.
        pending().boxed()
    }

    fn note(&self, node: u64, served: bool) {
        let mut last = lock(&self.served);
        if served {
            *last = Some(node);
        } else if *last == Some(node) {
            *last = None;
        }
    }

    fn is_removed(&self) -> bool {
        (self.removed)()
    }

    fn answer(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        match (self.hosted)() {
            Some(group) => group.guide.answer(method, body, deadline),
            // It may be opened here before the next attempt.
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
    fn whoever_served_last_is_asked_until_it_does_not_serve() {
        let guide = Members::new(|| vec![1, 4, 2], || None, || false);
        assert_eq!((guide.leader(), guide.others()), (None, vec![1, 4, 2]));
        guide.note(2, true);
        assert_eq!(guide.leader(), Some(2));
        guide.note(1, false);
        assert_eq!(guide.leader(), Some(2));
        guide.note(2, false);
        assert_eq!(guide.leader(), None);
    }
}
