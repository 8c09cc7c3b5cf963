//! Protects a follower from a leader that writes lists of `u8` as byte strings (protocol rule R19).
//!
//! Quicraft 0.1.5, which uses protocol version 8, writes lists that way until an entry has been
//! refused on the link. The follower cannot tell such a list from a real byte string, and the
//! application's types may decode the two differently. If they do, the follower refuses the entry.
//! The refusal makes the leader write lists as arrays on that link, so later byte strings are real.
//!
//! Each group keeps checking byte strings until it has refused an entry itself, because its
//! requests may have been encoded before the leader received another group's refusal. This module
//! can be removed once protocol version 8 is no longer supported.

use std::sync::Mutex;

use super::host_value::EntryDecoder;
use super::openraft_version::form_of;
use crate::frame::has_ambiguous_bytes;
use crate::lock::lock;
use crate::service::CallContext;
use crate::{NodeId, Refusal, RefusalCode};

/// Returns the ID of the current link to a node, if an entry has been refused on that link.
pub(crate) type RefusingLink = Box<dyn Fn(NodeId) -> Option<u128> + Send + Sync>;

/// Identifies one link to a leader.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LeaderLink {
    leader: NodeId,
    link_id: u128,
}

/// Remembers on which link one group has last refused an entry.
pub(crate) struct EntryRefusals {
    refusing_link: RefusingLink,
    latest: Mutex<Option<LeaderLink>>,
}

impl EntryRefusals {
    pub(crate) fn new(refusing_link: RefusingLink) -> Self {
        Self {
            refusing_link,
            latest: Mutex::default(),
        }
    }

    /// Returns the decoder for the entries of an append stream.
    pub(crate) fn decoder(&self, context: &CallContext) -> EntryDecoder {
        EntryDecoder {
            refuses_ambiguous_bytes: has_ambiguous_bytes(context.version)
                && !self.has_refused(context),
            ..form_of(context.method).into()
        }
    }

    /// Returns whether this group has refused an entry on the current link to the caller.
    fn has_refused(&self, context: &CallContext) -> bool {
        let latest = *lock(&self.latest);
        latest.is_some() && latest == self.link(context)
    }

    /// Records that `refusal` is sent as the response to an append. Do not call this for a refusal
    /// that is never sent because an earlier response has ended the stream.
    pub(crate) fn record(&self, context: &CallContext, refusal: &Refusal) {
        if has_ambiguous_bytes(context.version) && refusal.code == RefusalCode::Undecodable {
            let link = self.link(context);
            *lock(&self.latest) = link;
        }
    }

    fn link(&self, context: &CallContext) -> Option<LeaderLink> {
        let leader = context.from.node();
        let link_id = (self.refusing_link)(leader)?;
        Some(LeaderLink { leader, link_id })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::Instant;

    use super::*;
    use crate::{AuthenticatedNode, GroupId};

    fn from(leader: u64, version: u16) -> CallContext {
        CallContext {
            from: AuthenticatedNode::for_tests(NodeId::new(leader).unwrap()),
            group: GroupId::new(1),
            method: 8,
            deadline: Instant::now(),
            trace: None,
            version,
        }
    }

    /// Protocol rule R19: only a refusal on the same link shows that its byte strings are real.
    #[test]
    fn ambiguous_bytes_are_refused_once_on_each_link_of_protocol_8() {
        let link = Arc::new(AtomicU64::new(1));
        let current = Arc::clone(&link);
        let refusals = EntryRefusals::new(Box::new(move |_| {
            Some(current.load(Ordering::Relaxed).into())
        }));
        let refuses = |leader, version| {
            let decoder = refusals.decoder(&from(leader, version));
            decoder.refuses_ambiguous_bytes
        };
        assert!(!refuses(1, 7) && refuses(1, 8) && !refuses(1, 9));

        refusals.record(&from(1, 8), &Refusal::new(RefusalCode::Busy, ""));
        assert!(refuses(1, 8));
        refusals.record(&from(1, 8), &Refusal::new(RefusalCode::Undecodable, ""));
        assert!(!refuses(1, 8) && refuses(3, 8));

        link.store(2, Ordering::Relaxed);
        assert!(refuses(1, 8));
    }
}
