//! Stores which incarnations this node has admitted, and whether its peers have found that it was
//! restored from an older copy. The decisions are in `admission/lineage`.
//!
//! The file is written in the background, so that a slow disk does not delay a handshake. A crash
//! can therefore lose the record of a link that is a few milliseconds old. The previous record is
//! then an ancestor of the peer, so this never causes a refusal.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quicraft_identity::NodeId;
use tokio::sync::watch;

use crate::admission::{AdmissionRefusal, Lineage};
use crate::frame::Introduction;
use crate::incarnation::{self, LINEAGE_FILE};
use crate::link::lock::lock;
use crate::link::node::LocalNode;

/// Whether a node runs on an older copy of its data directory, as far as its peers have reported.
///
/// Within one incarnation, the state only advances in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreState {
    /// No peer has refused the node as outdated.
    Undetected,
    /// A peer has refused the node with `STALE_INCARNATION`, so it may lack votes and entries that
    /// it acknowledged. It must not vote or lead until it has caught up. This state survives a
    /// restart.
    Behind,
    /// The node was behind, and [`finish_restore`](crate::TransportHandle::finish_restore) has been
    /// called.
    Finished,
}

/// The node's current lineage and restore state.
#[derive(Debug)]
pub(crate) struct Restore {
    lineage: Mutex<Lineage>,
    /// Changes only under the lock of `lineage`.
    pub(crate) state: watch::Sender<RestoreState>,
    /// Whether peers may be told that this node knows of its restore. They then admit it, so it
    /// must not lose that knowledge in a crash.
    stored: AtomicBool,
    /// Serializes writes. It is a separate lock so that handshakes never wait for the disk.
    writes: Mutex<()>,
}

impl Restore {
    pub(crate) fn new(lineage: Lineage) -> Self {
        let state = match lineage.behind {
            true => RestoreState::Behind,
            false => RestoreState::Undetected,
        };
        Self {
            state: watch::Sender::new(state),
            stored: AtomicBool::new(lineage.behind),
            lineage: Mutex::new(lineage),
            writes: Mutex::default(),
        }
    }

    /// Returns whether a handshake reports that this node was restored.
    pub(crate) fn is_reported(&self) -> bool {
        self.stored.load(Ordering::Acquire)
    }

    pub(crate) fn ancestors(&self) -> Vec<u64> {
        lock(&self.lineage).ancestors()
    }

    /// Changes the state to `to` if it is `from`, and returns whether it was.
    fn advance(&self, from: RestoreState, to: RestoreState) -> bool {
        let mut lineage = lock(&self.lineage);
        let advances = *self.state.borrow() == from;
        if advances {
            lineage.behind = to == RestoreState::Behind;
            self.state.send_replace(to);
        }
        advances
    }
}

impl LocalNode {
    /// A10: checks that a peer does not run on an older copy of its data directory.
    pub(crate) fn check_lineage(
        &self,
        peer: &Introduction,
        version: u16,
    ) -> Result<(), AdmissionRefusal> {
        let uid = self.cluster_uid();
        lock(&self.restore.lineage).check(uid, peer, version)
    }

    /// Records the incarnation of a peer whose connection was adopted.
    pub(crate) fn remember_incarnation(self: &Arc<Self>, peer: &Introduction) {
        let uid = self.cluster_uid();
        if lock(&self.restore.lineage).admit(uid, peer) {
            self.store_lineage();
        }
    }

    /// Allows a peer to connect from an older copy of its data directory.
    pub(crate) fn forget_incarnation(self: &Arc<Self>, peer: NodeId) {
        lock(&self.restore.lineage).forget(peer);
        self.store_lineage();
    }

    /// Records that `peer` has refused this node as outdated.
    pub(crate) fn detect_restore(self: &Arc<Self>, peer: NodeId) {
        let restore = &self.restore;
        if restore.advance(RestoreState::Undetected, RestoreState::Behind) {
            tracing::warn!(
                target: "quicraft::link",
                node = self.node.get(), peer = peer.get(),
                "this node runs on an older copy of its data directory; if no other process has \
                 its ID, call forget_peer on the other nodes"
            );
            self.store_lineage();
        }
    }

    /// Records that this node is no longer behind.
    pub(crate) fn finish_restore(self: &Arc<Self>) {
        let restore = &self.restore;
        if restore.advance(RestoreState::Behind, RestoreState::Finished) {
            self.store_lineage();
        }
    }

    /// Writes the lineage in the background. The task keeps the directory locked until it is done.
    fn store_lineage(self: &Arc<Self>) {
        let local = Arc::clone(self);
        let write = move || local.write_lineage();
        drop(self.tasks.spawn_blocking_on(write, &self.runtime));
    }

    fn write_lineage(&self) {
        // Format under the write lock, so that stale contents never overwrite newer ones.
        let _turn = lock(&self.restore.writes);
        let (text, state) = {
            let lineage = lock(&self.restore.lineage);
            (lineage.text(), *self.restore.state.borrow())
        };
        let directory = lock(&self.incarnation).folder();
        if let Ok(Some(directory)) = directory
            && let Err(error) = incarnation::replace(&directory.join(LINEAGE_FILE), &text)
        {
            // A full disk must not prevent links. The state stays in effect until a restart.
            tracing::warn!(target: "quicraft::link", %error, "cannot store the lineage file");
        }
        let detected = state != RestoreState::Undetected;
        self.restore.stored.store(detected, Ordering::Release);
    }
}
