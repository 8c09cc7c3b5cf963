//! Requests that are addressed to a node rather than to a group, such as identity and status
//! requests: their methods, their types, and the function that sends them. `manager::service` serves
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::{GroupId, NodeId, TransportHandle};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::data::meta::{NodeRecord, NodeStanding};
use crate::requests::forward::encoded;
use crate::{GroupName, MetaRefusal};

/// The reserved group ID that addresses a node's control service.
pub(crate) const CONTROL: GroupId = GroupId::new(u64::MAX);

/// The methods of a node's control service.
pub(crate) mod method {
    /// Asks a node which cluster it belongs to, and what that cluster knows about the caller. The
    /// response is an [`Identity`](crate::Identity).
    pub(crate) const IDENTITY: u16 = 1;
    /// Tells the cluster that the caller has stored the cluster ID, which registers the caller. The
    /// response is a [`Seated`](crate::Seated).
    pub(crate) const SEAT: u16 = 2;
    /// Asks a node to delete its replica of a group that the node has left. The response is empty,
    /// or is a refusal.
    pub(crate) const CLOSE: u16 = 3;
    /// Runs an action on the node's replicas of some groups. Returns a list of
    /// [`GroupActed`](crate::cluster::GroupActed).
    pub(crate) const ACT: u16 = 4;
    /// Asks for the node's status. Returns a [`NodeReport`](crate::NodeReport).
    pub(crate) const STATUS: u16 = 5;
    /// Protocol rule M6: asks for the cluster's nodes and their addresses. Returns a
    /// [`Neighbours`](crate::Neighbours).
    pub(crate) const NEIGHBOURS: u16 = 6;
    /// Opens or reads a snapshot of one of the node's groups, for a backup.
    pub(crate) const SNAPSHOT: u16 = 7;
    /// Asks for the state of the node's links. The request is the set of peers that the node must
    /// hear from before it reports their links as up. Returns [`Links`](crate::Links).
    pub(crate) const LINKS: u16 = 8;
    /// Asks for the node's time. Returns a [`Reading`](crate::observation::clock::Reading).
    pub(crate) const CLOCK: u16 = 9;
    /// Asks for the size in bytes of each of the node's replicas, by group ID.
    pub(crate) const SIZES: u16 = 10;
    /// Protocol rule M18: asks for the Raft state of each of the node's replicas, for a repair.
    pub(crate) const INSPECT: u16 = 11;
    /// Asks for the groups in the backup that a repair has named.
    pub(crate) const BACKUP_CONTENTS: u16 = 12;
    /// Asks the node to become the only voter of groups that have lost their majority.
    pub(crate) const TAKE_OVER: u16 = 13;
    /// Asks for the node's health, for the groups that it leads with a quorum, and for its
    /// [`Condition`](crate::observation::peers::Condition).
    pub(crate) const CONDITION: u16 = 17;
    /// Protocol rule M19: asks for the node's [`Vitals`](crate::health::Vitals).
    pub(crate) const VITALS: u16 = 18;
    /// Protocol rule M20: asks for the state of the node's replica of one group.
    pub(crate) const HOLDING: u16 = 19;
    /// Protocol rule M22: asks for the address at which the node has a link to another node.
    pub(crate) const WHEREABOUTS: u16 = 20;
    /// Protocol rule M23: asks for one of the node's files for a bug report.
    pub(crate) const DIAGNOSTICS: u16 = 21;
    /// Protocol rule M24: asks which families the node declares, and whether its replicas run.
    pub(crate) const EVIDENCE: u16 = 22;
    /// Protocol rule M27: waits until the node has opened a pending shard. The response is empty, or is
    /// a refusal.
    pub(crate) const OPENED: u16 = 23;
}

/// The response to an identity request: which cluster the responding node belongs to, and what it
/// knows about the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Identity {
    /// The node belongs to no cluster and its disk is empty. `configured` is the node's configured
    /// member list. If `forced` is `true`, the node may bootstrap without responses from the other
    /// members.
    Empty {
        configured: BTreeSet<u64>,
        forced: bool,
    },
    /// The node belongs to the cluster `uid`, but has no up-to-date meta state to report yet.
    Starting { uid: u128 },
    /// The node belongs to the cluster `uid`. `standing` is the caller's membership state in that
    /// cluster, and `seated` is whether the caller has registered.
    Cluster {
        uid: u128,
        standing: Option<NodeStanding>,
        seated: bool,
    },
}

/// The response to a registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Seated {
    /// The registration is recorded at the log index `floor`. The caller's meta state may be stale
    /// until the caller has applied that index.
    Done { floor: u64 },
    /// The cluster refused the registration.
    Refused(MetaRefusal),
}

/// A list of the cluster's admitted nodes. It is sent to a node that does not know the leader of
/// the meta group, and so cannot get the list from the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Neighbours {
    /// The responder's applied index in the meta group.
    pub(crate) floor: u64,
    pub(crate) nodes: Vec<NodeRecord>,
}

/// A node's links to the other nodes of the cluster. Each entry gives the time for which the link
/// has been up, or `None` if it is down. A peer that the node has no need to dial is omitted.
pub(crate) type Links = BTreeMap<u64, Option<Duration>>;

/// A request to delete a node's replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Close {
    pub(crate) group: GroupName,
    pub(crate) id: u64,
}

/// Sends one control request to `node` and returns the response. Returns an error if the request
/// cannot be encoded, the call fails, or the response cannot be decoded.
pub(crate) async fn ask<Q, A>(
    handle: &TransportHandle,
    node: u64,
    method: u16,
    question: &Q,
    deadline: Instant,
) -> Result<A, Box<dyn Error + Send + Sync>>
where
    Q: Serialize + Sync,
    A: DeserializeOwned,
{
    let reply = call(handle, node, method, encoded(question)?, deadline).await?;
    Ok(RaftCodec::decode(&reply)?)
}

/// Sends one encoded control request to `node`, and returns the encoded response.
pub(crate) async fn call(
    handle: &TransportHandle,
    node: u64,
    method: u16,
    body: Bytes,
    deadline: Instant,
) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
    let node = NodeId::new(node).map_err(|_| "0 is not a valid node ID")?;
    let peer = handle.peer(node);
    let request = Request::new(CONTROL, method, body);
    Ok(peer.call(CallLane::Call, request, deadline).await?)
}

/// Returns whether `node` is known to use an earlier protocol version than `version`.
pub(crate) fn is_before(handle: &TransportHandle, node: u64, version: u16) -> bool {
    let Ok(node) = NodeId::new(node) else {
        return false;
    };
    if node == handle.node_id() {
        return false;
    }
    let peer_version = handle.peer(node).version();
    peer_version.is_some_and(|peer_version| peer_version < version)
}

/// Returns `deadline`, shortened if necessary so that it is at most `limit` from now.
pub(crate) fn at_most(deadline: Instant, limit: Duration) -> Instant {
    deadline.min(Instant::now() + limit)
}

/// Returns the moment at which half of the time until `deadline` has passed.
pub(crate) fn halfway_to(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 2
}
