//! Sends the Raft RPCs of one group to one peer. Both openraft versions use this client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quicraft_identity::NodeId;
use tokio::time::Instant;

use super::codec::CodecError;
use super::errors::{CallFailure, RaftCallError, Route};
use super::host_value::Verified;
use super::node_ids::NodeIds;
use super::wire::{OversizedEntry, UnsendableEntry, WireError};
use crate::link::{CallLane, LinkNeed, LinkState, Peer, Request};
use crate::raft_limits::APPEND_STALL_ROUND_TRIPS;
use crate::{CallError, Event, GroupId, PeerAddress, RefusalCode, TransportHandle};

/// A function that extracts addresses from an openraft node.
type Addresses<N> = dyn Fn(&N) -> Vec<PeerAddress> + Send + Sync;

/// A factory for the clients that send one group's Raft RPCs to its peers.
pub(crate) struct Clients<I, N, S> {
    pub(crate) handle: TransportHandle,
    pub(crate) group: GroupId,
    pub(crate) ids: NodeIds<I>,
    pub(crate) snapshots: Arc<S>,
    pub(crate) addresses: Option<Arc<Addresses<N>>>,
    verified: Arc<Verified>,
}

impl<I, N, S> Clients<I, N, S> {
    pub(crate) fn new(
        handle: &TransportHandle,
        group: GroupId,
        snapshots: S,
        ids: NodeIds<I>,
    ) -> Self {
        Self {
            handle: handle.clone(),
            group,
            ids,
            snapshots: Arc::new(snapshots),
            addresses: None,
            verified: Arc::default(),
        }
    }

    /// Creates a client that sends RPCs to `target`. If the application stores addresses in `node`,
    /// they are added to the roster. This function does no I/O.
    pub(crate) fn client(&self, target: I, node: &N) -> Client<I, S>
    where
        I: Clone,
    {
        let own = self.handle.node_id();
        let route = Route {
            own: own.get(),
            target: self.ids.number(&target),
            group: self.group,
        };
        let ends = Ends {
            route,
            // If the mapping lacks this node, use the target's ID as a placeholder. In that
            // case, `own` only appears in the text of timeout errors.
            own: self.ids.try_raft(own).unwrap_or_else(|| target.clone()),
            target,
        };
        let addresses = match &self.addresses {
            Some(addresses_of) => addresses_of(node),
            None => Vec::new(),
        };

        Client::new(
            &self.handle,
            ends,
            self.ids.clone(),
            addresses,
            Arc::clone(&self.snapshots),
            Arc::clone(&self.verified),
        )
    }
}

impl<I, N, S> Clone for Clients<I, N, S> {
    fn clone(&self) -> Self {
        Self {
            handle: self.handle.clone(),
            group: self.group,
            ids: self.ids.clone(),
            snapshots: Arc::clone(&self.snapshots),
            addresses: self.addresses.clone(),
            // The clone belongs to another `Raft`, whose log may have other entries.
            verified: Arc::default(),
        }
    }
}

/// Identifies the sender and the receiver of an RPC, both by their certificate IDs (in `route`) and
/// by their openraft node IDs.
#[derive(Clone, Debug)]
pub(crate) struct Ends<I> {
    pub(crate) route: Route,
    /// The openraft node ID of this node.
    pub(crate) own: I,
    /// The openraft node ID of the peer.
    pub(crate) target: I,
}

#[cfg(test)]
impl From<Route> for Ends<u64> {
    fn from(route: Route) -> Self {
        let Route { own, target, .. } = route;
        Self { route, own, target }
    }
}

/// Sends the Raft RPCs of one group to one peer.
pub(crate) struct Client<I, S> {
    pub(crate) handle: TransportHandle,
    pub(crate) ends: Ends<I>,
    pub(crate) ids: NodeIds<I>,
    /// The addresses of the target node, as recorded in the Raft membership. This is empty if the
    /// application does not store addresses there.
    addresses: Vec<PeerAddress>,
    /// The peer that receives the RPCs. This is `None` if the target is this node itself, or if the
    /// target's Raft ID does not map to a certificate ID.
    pub(crate) peer: Option<Peer>,
    /// Keeps the link to the peer open for as long as this client exists.
    _need: Option<LinkNeed>,
    pub(crate) snapshots: Arc<S>,
    /// The entries whose encoding has been verified. All clients of this `Raft` share this record.
    pub(crate) verified: Arc<Verified>,
}

impl<I, S> Client<I, S> {
    fn new(
        handle: &TransportHandle,
        ends: Ends<I>,
        ids: NodeIds<I>,
        addresses: Vec<PeerAddress>,
        snapshots: Arc<S>,
        verified: Arc<Verified>,
    ) -> Self {
        // openraft never intends to call its own node, and would panic if such a call succeeded.
        let peer_id = NodeId::new(ends.route.target)
            .ok()
            .filter(|id| *id != handle.node_id());
        if let Some(peer) = peer_id
            && !addresses.is_empty()
        {
            let remembered = handle.roster().remember(peer, addresses.clone());
            if let Err(error) = remembered {
                tracing::warn!(target: "quicraft::raft", peer = peer.get(), %error, "failed to add the peer's addresses to the roster");
            }
        }

        let peer = peer_id.map(|id| handle.peer(id));
        Self {
            handle: handle.clone(),
            ends,
            ids,
            addresses,
            _need: peer.as_ref().map(Peer::keep_link),
            peer,
            snapshots,
            verified,
        }
    }

    /// Returns a new client if the target's Raft ID now maps to a different certificate ID than
    /// when this client was created. Returns `None` if the mapping is unchanged.
    pub(crate) fn remapped(&self) -> Option<Self>
    where
        I: Clone,
    {
        let target = self.ids.number(&self.ends.target);
        if target == self.ends.route.target {
            return None;
        }

        let mut ends = self.ends.clone();
        ends.route.target = target;
        Some(Self::new(
            &self.handle,
            ends,
            self.ids.clone(),
            self.addresses.clone(),
            Arc::clone(&self.snapshots),
            Arc::clone(&self.verified),
        ))
    }

    /// Returns whether there is a link to the peer.
    pub(crate) fn is_linked(&self) -> bool {
        self.peer
            .as_ref()
            .is_some_and(|peer| peer.state.phase.borrow().state == LinkState::Up)
    }

    /// Returns the peer that receives the RPCs. Fails if the target is this node itself or has no
    /// certificate ID.
    pub(crate) fn peer(&self) -> Result<&Peer, RaftCallError> {
        self.peer
            .as_ref()
            .ok_or(RaftCallError::NoPeer(self.ends.route))
    }

    /// Sends one request to the peer on the Control lane, and decodes the response with the
    /// function `decode`.
    pub(crate) async fn call<T>(
        &self,
        method: u16,
        body: Result<Bytes, CodecError>,
        limit: Duration,
        decode: impl FnOnce(&[u8]) -> Result<T, WireError>,
    ) -> Result<T, CallFailure> {
        let route = self.ends.route;
        let body = body.map_err(|error| route.wire(error))?;
        let request = Request::new(route.group, method, body);
        let deadline = Instant::now() + limit;

        let peer = self.peer()?;
        let reply = peer.call(CallLane::Control, request, deadline).await?;
        decode(&reply).map_err(|error| route.wire(error).into())
    }

    /// Returns how long a request may go without progress before it times out. This is the longer
    /// of `configured` and [`APPEND_STALL_ROUND_TRIPS`] round-trip times.
    pub(crate) fn stall_limit(&self, configured: Duration) -> Duration {
        let rtt = self.peer.as_ref().and_then(Peer::rtt).unwrap_or_default();
        configured.max(rtt.saturating_mul(APPEND_STALL_ROUND_TRIPS))
    }
}

/// If `error` says that the peer could not decode a request, returns an `UnsendableEntry` for the
/// log entry at `index`. Returns `None` for any other error.
pub(crate) fn refused_entry(error: &CallError, index: u64) -> Option<UnsendableEntry> {
    match error {
        CallError::Refused { refusal, .. } if refusal.code == RefusalCode::Undecodable => {
            Some(UnsendableEntry::Undecodable {
                index,
                reason: refusal.text.clone(),
            })
        }
        _ => None,
    }
}

/// Raises an event that tells the application that `peer` cannot accept a log entry. Such an entry
/// blocks replication to that peer.
pub(crate) fn raise_unsendable(
    handle: &TransportHandle,
    peer: &Peer,
    group: GroupId,
    entry: &UnsendableEntry,
) {
    let peer = peer.id();
    let event = match entry {
        &UnsendableEntry::TooLarge(OversizedEntry { index, size, limit }) => Event::EntryTooLarge {
            peer,
            group,
            index,
            size,
            limit,
        },
        UnsendableEntry::Undecodable { index, reason } => Event::EntryUndecodable {
            peer,
            group,
            index: *index,
            sent: true,
            reason: reason.clone(),
        },
    };
    handle.raise(event);
}
