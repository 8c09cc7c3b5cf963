//! One running node of a simulated cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::{
    CallError, Event, GroupId, LinkState, LinkStatus, Registration, Transport,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout};

use super::home::node_id;
use super::spec::LIMIT;
use crate::raft::{InMemory, RaftNode};

/// A group on a node.
#[derive(Debug)]
pub struct SimGroup {
    /// The group's Raft, log and state machine.
    pub node: RaftNode<InMemory>,
    /// Keeps the Raft reachable by peers until dropped.
    pub serving: Registration,
}

/// A running node: its transport and its groups.
#[derive(Debug)]
pub struct SimNode {
    /// The node ID.
    pub id: u64,
    /// The node's transport.
    pub transport: Transport,
    /// The node's groups, by group ID.
    pub groups: BTreeMap<u64, SimGroup>,
    /// Keeps the node's sink registered until dropped. Present if the spec sets `echo`.
    pub serving: Option<Registration>,
}

impl SimNode {
    /// Returns a handle to another node.
    ///
    /// # Panics
    ///
    /// If `node` is 0.
    pub fn peer(&self, node: u64) -> Peer {
        self.transport.peer(node_id(node))
    }

    /// Returns the status of the link to another node.
    pub fn link(&self, node: u64) -> LinkStatus {
        self.peer(node).status()
    }

    /// Returns one of this node's groups.
    ///
    /// # Panics
    ///
    /// If the node has no such group.
    pub fn group(&self, group: u64) -> &RaftNode<InMemory> {
        match self.groups.get(&group) {
            Some(group) => &group.node,
            None => panic!("node {} has no group {group}", self.id),
        }
    }

    /// Calls another node and returns the response.
    ///
    /// # Errors
    ///
    /// Returns the transport's error if the call fails.
    pub async fn call(
        &self,
        to: u64,
        lane: CallLane,
        group: GroupId,
        method: u16,
        body: impl Into<Bytes> + Send,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request::new(group, method, body.into());
        self.peer(to)
            .call(lane, request, Instant::now() + limit)
            .await
    }

    /// Waits until the status of the link to `node` satisfies `wanted`.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`].
    pub async fn link_until(&self, node: u64, wanted: impl FnMut(&LinkStatus) -> bool) {
        link_until(&self.transport, self.id, node, wanted).await;
    }

    /// Waits until there is a link to another node.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`].
    pub async fn link_up(&self, node: u64) {
        self.link_until(node, |link| link.state == LinkState::Up)
            .await;
    }

    /// Waits for the next event that satisfies `wanted`, and returns it.
    ///
    /// # Panics
    ///
    /// If no such event occurs within [`LIMIT`].
    pub async fn event(&self, wanted: impl FnMut(&Event) -> bool) -> Event {
        let events = self.transport.events();
        event(events, wanted).await
    }

    /// Returns the leader of `group` as known to this node.
    pub fn current_leader(&self, group: u64) -> Option<u64> {
        self.group(group)
            .raft
            .metrics()
            .borrow_watched()
            .current_leader
    }

    /// Returns this node's current term in `group`.
    pub fn term(&self, group: u64) -> u64 {
        self.group(group)
            .raft
            .metrics()
            .borrow_watched()
            .current_term
    }
}

/// Waits until the status of the link from node `id` to `node` satisfies `wanted`.
pub(crate) async fn link_until(
    transport: &Transport,
    id: u64,
    node: u64,
    mut wanted: impl FnMut(&LinkStatus) -> bool,
) {
    let (mut events, link) = (transport.events(), || {
        transport.peer(node_id(node)).status()
    });
    let waiting = async {
        while !wanted(&link()) {
            match events.recv().await {
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => panic!("the transport of node {id} ended"),
            }
        }
    };
    if timeout(LIMIT, waiting).await.is_err() {
        panic!("node {id}: {:?}", link());
    }
}

/// Waits for an event that satisfies `wanted`. Subscribe before triggering the event, or it may be
/// missed.
///
/// # Panics
///
/// If no such event occurs within [`LIMIT`].
pub(super) async fn event(
    mut events: tokio::sync::broadcast::Receiver<Event>,
    mut wanted: impl FnMut(&Event) -> bool,
) -> Event {
    let waiting = async {
        loop {
            match events.recv().await {
                Ok(event) if wanted(&event) => return event,
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => panic!("the transport ended"),
            }
        }
    };
    match timeout(LIMIT, waiting).await {
        Ok(event) => event,
        Err(_) => panic!("no such event within {LIMIT:?}"),
    }
}
