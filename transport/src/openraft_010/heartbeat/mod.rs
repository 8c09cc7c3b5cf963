//! Batches the heartbeats of all groups into one request frame and one response frame per peer.
//!
//! Each group's client passes its heartbeat to a per-peer task, which sends the batch as one call
//! on the Control lane ([`sending`]). On the peer, a node-level service passes each heartbeat to
//! its group and batches the responses ([`answering`]).
//!
//! An idle group therefore costs a few bytes in a frame that is sent anyway. A separate call per
//! heartbeat would add 32 bytes in each direction and need one packet per group.

mod answering;
mod sending;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};

use self::sending::{Heartbeat, SentFrames};
use crate::link::LocalNode;
use crate::lock::lock;
use crate::raft_limits::HEARTBEATS_ANSWERED_MAX;
use crate::{GroupId, NodeId};

pub(crate) use self::sending::{HeartbeatClient, Waits};

/// The reserved group ID to which heartbeat frames are addressed. The next higher ID is reserved
/// for the manager.
pub(crate) const HEARTBEATS: GroupId = GroupId::new(u64::MAX - 1);

/// Heartbeat state shared by all groups on a node.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    window: Duration,
    /// The sequence number for the next heartbeat frame. One counter is used for all peers.
    next_number: AtomicU64,
    /// The heartbeat state for each peer that this node has exchanged heartbeats with or created a
    /// heartbeat client for. Entries are never removed, but the roster limits how many peers there
    /// can be.
    peers: Mutex<HashMap<NodeId, PeerHeartbeats>>,
}

/// The state for sending heartbeats to one peer and for receiving heartbeats from that peer.
#[derive(Debug)]
struct PeerHeartbeats {
    /// The input queue of the task that sends heartbeats to this peer. The task runs for as long as
    /// any group has a heartbeat client for the peer.
    queue: Option<mpsc::WeakSender<Heartbeat>>,
    /// The heartbeat frames that have been sent to this peer and are waiting for responses.
    sent: Weak<SentFrames>,
    /// Limits how many heartbeats from this peer may be waiting for a response from this node.
    unanswered: Arc<Semaphore>,
}

impl Heartbeats {
    /// Creates a node's heartbeat state and registers the service that receives heartbeats.
    pub(crate) fn start(local: &Arc<LocalNode>) -> Arc<Self> {
        // Start from 48 bits of the boot ID, so that a response meant for an earlier incarnation
        // matches no current frame, and frame numbers still fit in seven bytes.
        let first_number = u64::try_from(local.boot & 0xffff_ffff_ffff).unwrap_or(0);
        let heartbeats = Arc::new(Self {
            window: local.config.heartbeat_window,
            next_number: AtomicU64::new(first_number),
            peers: Mutex::default(),
        });
        let service = answering::service(Arc::clone(&heartbeats), local);
        // The node was just created, so no service is registered under this ID yet.
        local.add_service(HEARTBEATS, &service);
        heartbeats
    }

    /// Calls the function `act` with the heartbeat state for the peer `node`, and returns its
    /// result. The state is created on first use.
    fn with_peer<T>(&self, node: NodeId, act: impl FnOnce(&mut PeerHeartbeats) -> T) -> T {
        let mut peers = lock(&self.peers);
        let peer = peers.entry(node).or_insert_with(|| PeerHeartbeats {
            queue: None,
            sent: Weak::new(),
            unanswered: Arc::new(Semaphore::new(HEARTBEATS_ANSWERED_MAX)),
        });
        act(peer)
    }
}
