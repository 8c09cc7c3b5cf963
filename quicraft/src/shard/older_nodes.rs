//! Refuses a command that the nodes with an older release of the application would not understand.
//!
//! A replica stops at a command that it cannot decode, or of which it would ignore data. If most
//! replicas are old, that stops the shard. A node cannot know the types of another release, so until
//! its own release is active, it asks an older node to decode a command and to encode it again. It
//! remembers the outlines of the commands that came back unchanged, so that few proposals need to ask.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quicraft_transport::internal::task::spawn_blocking;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{GroupId, NodeId, Refusal, RefusalCode, TransportHandle};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::application::Restated;
use super::family::Family;
use super::host::Host;
use super::payload::Payload;
use super::releases::ActiveRelease;

/// The group ID and the method of `RESTATE`.
const GROUP: GroupId = GroupId::new(u64::MAX - (1 << 16));
const RESTATE: u16 = 1;

/// The number of nodes that are asked concurrently, so that one slow node delays no proposal.
const ASKED_MAX: usize = 3;

/// How long a proposal waits for older nodes that the shard can do without.
const MINORITY_WAIT: Duration = Duration::from_millis(500);

/// The pause after no older node has responded.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The name of a set of shards, and an encoded command.
type Question = (String, Payload);

/// The command as the older release encodes it, and its fingerprint there. This is `None` if that
/// release cannot decode the command.
type Reply = Option<(Payload, u64)>;

/// The result of checking a command.
pub(super) enum Verdict {
    /// The older nodes understand the command, or the shard does not depend on them.
    Unchanged,
    /// The older nodes lack only fields that have their defaults. This is the command without those
    /// fields, and its fingerprint.
    Reduced(Payload, u64),
    /// This node would apply another command, or none.
    Misunderstood(u64),
    /// The shard depends on older nodes, but none has responded in time.
    Unknown,
}

/// Checks the commands of one shard.
pub(super) struct OlderNodes<'a> {
    pub(super) transport: &'a TransportHandle,
    pub(super) active: &'a ActiveRelease,
    pub(super) family: &'a Family,
    /// The nodes that have a replica of the shard.
    pub(super) holders: Vec<u64>,
    /// The holders on which the shard's majority depends.
    pub(super) voters: Vec<u64>,
}

impl OlderNodes<'_> {
    /// Returns what the older nodes would make of an encoded `command`.
    pub(super) async fn check(&self, command: &Payload, deadline: Instant) -> Verdict {
        if self.older().is_empty() {
            return Verdict::Unchanged;
        }
        let restate = self.family.constructor.restate;
        let Ok(own) = restate(command) else {
            return Verdict::Unchanged;
        };
        let name = &self.family.name;
        if self.active.understands(name, own.outline) {
            return Verdict::Unchanged;
        }

        let (node, reply) = match self.ask(command, deadline).await {
            Ok(replied) => replied,
            Err(verdict) => return verdict,
        };
        let Some((value, fingerprint)) = reply else {
            return Verdict::Misunderstood(node.get());
        };
        let Ok(returned) = restate(&value) else {
            return Verdict::Misunderstood(node.get());
        };
        // The digest cannot tell an empty field from a skipped one, but the outline can.
        if returned.digest != own.digest || returned.outline != own.outline {
            return Verdict::Misunderstood(node.get());
        }
        // The older node may have filled in a field that this release has removed, and would refuse.
        if fingerprint != own.fingerprint && returned.is_complete {
            return Verdict::Reduced(value, fingerprint);
        }
        self.active.record_understood(name, own.outline);
        Verdict::Unchanged
    }

    /// Returns the holders whose release is older than this node's, or not known yet.
    fn older(&self) -> Vec<NodeId> {
        let own = Some(self.transport.release());
        let holders = self.holders.iter();
        holders
            .filter_map(|&node| NodeId::new(node).ok())
            .filter(|&node| self.transport.lowest_release_of([node]) < own)
            .collect()
    }

    /// Returns the first reply of an older node, or the verdict if there is none.
    async fn ask(&self, command: &Payload, deadline: Instant) -> Result<(NodeId, Reply), Verdict> {
        let question: Question = (self.family.name.clone(), command.clone());
        let frame_bytes_max = self.transport.config().frame_bytes_max;
        let Some(body) = encoded(&question).filter(|body| body.len() <= frame_bytes_max) else {
            return Err(Verdict::Unchanged);
        };

        loop {
            let mut older = self.older();
            let older_voters = older
                .iter()
                .filter(|node| self.voters.contains(&node.get()))
                .count();
            let is_minority = older_voters == 0 || 2 * older_voters < self.voters.len();
            // A node that connects later is asked in the next round.
            older.retain(|&node| self.transport.peer(node).is_linked());
            let until = if is_minority {
                deadline.min(Instant::now() + MINORITY_WAIT)
            } else {
                deadline
            };

            let mut calls: FuturesUnordered<_> = older
                .into_iter()
                .take(ASKED_MAX)
                .map(|node| self.call(node, body.clone(), until))
                .collect();
            while let Some(result) = calls.next().await {
                // The node may have been upgraded since it was chosen.
                if let Some((node, reply)) = result
                    && self.older().contains(&node)
                {
                    return Ok((node, reply));
                }
            }

            // Do not let a minority hold up the shard. At worst, its replicas stop at the command.
            if is_minority {
                return Err(Verdict::Unchanged);
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(Verdict::Unknown);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn call(&self, node: NodeId, body: Bytes, deadline: Instant) -> Option<(NodeId, Reply)> {
        let peer = self.transport.peer(node);
        let request = Request::new(GROUP, RESTATE, body);
        let reply = peer.call(CallLane::Call, request, deadline).await.ok()?;
        Some((node, RaftCodec::decode(&reply).ok()?))
    }
}

fn encoded(message: &impl Serialize) -> Option<Bytes> {
    let mut bytes = BytesMut::new();
    RaftCodec::encode(message, &mut bytes).ok()?;
    Some(bytes.freeze())
}

/// Responds to the nodes with a newer release, until the future is dropped.
pub(crate) async fn serve_newer_nodes(host: Arc<Host>, transport: TransportHandle) {
    let _registration = transport.register(GROUP, Arc::new(Restater(host)));
    std::future::pending().await
}

struct Restater(Arc<Host>);

impl Service for Restater {
    /// Protocol rule M25: decodes a command, and encodes it again.
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let host = Arc::clone(&self.0);
        async move {
            if context.method != RESTATE {
                return Err(Refusal::new(RefusalCode::UnknownMethod, "expected RESTATE"));
            }
            let (name, command): Question = RaftCodec::decode(&body)
                .map_err(|error| Refusal::new(RefusalCode::Undecodable, error.to_string()))?;
            let Ok(family) = host.families.get(&name) else {
                return Err(Refusal::new(
                    RefusalCode::Busy,
                    "the shards are not declared",
                ));
            };

            let restate = family.constructor.restate;
            let restated = spawn_blocking(move || restate(&command).ok()).await;
            let reply: Reply = match restated {
                Ok(Some(Restated {
                    value, fingerprint, ..
                })) => Some((value, fingerprint)),
                // A decoder that panics would stop the replica too.
                Ok(None) | Err(_) => None,
            };
            encoded(&reply).ok_or_else(|| Refusal::new(RefusalCode::Internal, "it is too large"))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Protocol rule M25: the messages keep their bytes.
    #[test]
    fn messages_are_stable() {
        let question: Question = ("ab".to_owned(), Payload::concat(&[&[0, 7]]));
        assert_eq!(*encoded(&question).unwrap(), [2, b'a', b'b', 2, 0, 7]);
        let reply: Reply = Some((question.1, 9));
        assert_eq!(*encoded(&reply).unwrap(), [1, 2, 0, 7, 9]);
        assert_eq!(*encoded(&Reply::None).unwrap(), [0]);
    }
}
