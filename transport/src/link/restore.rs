//! Stores which incarnations this node has admitted, and whether its peers have found that it was
//! restored from an older copy. The decisions are in `admission/lineage`.
//!
//! The file is written in the background, so that a slow disk does not delay a handshake. A crash
//! can therefore lose the record of a link that is a few milliseconds old. The record on disk then
//! names an ancestor of the peer's incarnation, so the loss never causes a refusal.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quicraft_identity::NodeId;
use tokio::sync::watch;

use crate::admission::{AdmissionRefusal, Lineage};
use crate::frame::{Ages, Introduction, LastMet};
use crate::incarnation::{IncarnationError, KeptFiles, LINEAGE_FILE, RESTORES_FILE};
use crate::link::node::LocalNode;
use crate::lock::lock;

/// Whether this node has learned from its peers that it runs on an older copy of its data
/// directory, such as a restored backup.
///
/// Until the node restarts, the state can only move from `Undetected` to `Behind` to `Finished`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreState {
    /// No peer has refused this node for running on an older copy of its data directory.
    Undetected,
    /// A peer has refused this node with `STALE_INCARNATION`. The node may therefore have lost Raft
    /// votes that it cast and log entries that it acknowledged. It must not vote or lead until it
    /// has caught up. This state survives a restart.
    Behind,
    /// This node was in the `Behind` state, and
    /// [`finish_restore`](crate::TransportHandle::finish_restore) has since been called.
    Finished,
}

/// The state for detecting restores from a backup: the history of this node's and its peers'
/// incarnations, and whether this node was itself restored.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(super) lineage: Mutex<Lineage>,
    /// This node's restore state. It is changed only while `lineage` is locked.
    pub(crate) state: watch::Sender<RestoreState>,
    /// Whether handshakes report that this node was restored from a backup. Peers may admit the
    /// node once it reports that. The flag is therefore set only after the attempt to write the
    /// restore state to disk, so that a crash does not make the node forget the restore.
    stored: AtomicBool,
    /// Serializes writes. It is a separate lock so that handshakes never wait for the disk. It holds
    /// the text of the [`RESTORES_FILE`], which rarely changes.
    writes: Mutex<String>,
}

impl Restore {
    pub(crate) fn new(lineage: Lineage) -> Self {
        let state = if lineage.behind {
            RestoreState::Behind
        } else {
            RestoreState::Undetected
        };
        Self {
            state: watch::Sender::new(state),
            stored: AtomicBool::new(lineage.behind),
            writes: Mutex::new(lineage.restores_text()),
            lineage: Mutex::new(lineage),
        }
    }

    /// Returns whether this node's handshakes should report that it was restored from a backup.
    pub(crate) fn is_reported(&self) -> bool {
        self.stored.load(Ordering::Acquire)
    }

    /// Returns the [time of the last restore](Introduction::last_restore) for a handshake. A new
    /// time can also make peers admit the node, so this returns 0 until the new time is on disk.
    pub(crate) fn last_restore(&self) -> u64 {
        let lineage = lock(&self.lineage);
        if *self.state.borrow() == RestoreState::Undetected || self.is_reported() {
            lineage.last_restore
        } else {
            0
        }
    }

    pub(crate) fn ancestors(&self) -> Vec<u64> {
        lock(&self.lineage).ancestors()
    }

    /// Changes the restore state from `from` to `to`, and applies `record` to the history. Returns `false`
    /// and does nothing if the current state is not `from`.
    fn advance(
        &self,
        from: RestoreState,
        to: RestoreState,
        record: impl FnOnce(&mut Lineage),
    ) -> bool {
        let mut lineage = lock(&self.lineage);
        if *self.state.borrow() != from {
            return false;
        }

        record(&mut lineage);
        debug_assert_eq!(
            lineage.behind,
            to == RestoreState::Behind,
            "the stored flag follows the state"
        );
        self.state.send_replace(to);
        true
    }
}

impl LocalNode {
    /// Returns the incarnation of `peer` that this node admitted last, and the ages for the same
    /// handshake message. They are read together, so that the age belongs to that incarnation.
    pub(crate) fn last_met(&self, peer: NodeId) -> (Option<LastMet>, Ages) {
        let uid = self.cluster_uid();
        let lineage = lock(&self.restore.lineage);
        (lineage.last_met(uid, peer), lineage.ages_for(peer))
    }

    /// Protocol rules A12 and A4: refuses a peer whose history already shows that it runs on a
    /// copied data directory. The result does not depend on whether another process with the peer's
    /// ID is running, so this check comes first and avoids probing that process.
    pub(crate) fn check_before_probe(&self, peer: &Introduction) -> Result<(), AdmissionRefusal> {
        let uid = self.cluster_uid();
        let lineage = lock(&self.restore.lineage);
        lineage.check_fork(uid, peer)?;
        if lineage.is_earlier(peer) {
            lineage.check(uid, peer)?;
        }
        Ok(())
    }

    /// Protocol rule A10: checks that a peer does not run on an older copy of its data directory.
    pub(crate) fn check_lineage(&self, peer: &Introduction) -> Result<(), AdmissionRefusal> {
        let uid = self.cluster_uid();
        lock(&self.restore.lineage).check(uid, peer)
    }

    /// Records the incarnation of a newly connected peer, so that this node can later detect if the
    /// peer is restored from a backup.
    pub(crate) fn remember_incarnation(self: &Arc<Self>, peer: &Introduction) {
        let uid = self.cluster_uid();
        if self.config.admit_lost_disks {
            return;
        }

        let is_new = lock(&self.restore.lineage).admit(uid, peer);
        if is_new {
            self.store_lineage();
        }
    }

    /// Records the age and the cluster ID that the incarnation `boot` of `peer` has announced.
    pub(crate) fn remember_age(self: &Arc<Self>, peer: NodeId, boot: u128, age: u32, uid: u128) {
        let has_joined = uid != 0 && uid == self.cluster_uid();
        let mut lineage = lock(&self.restore.lineage);
        let is_new = has_joined && lineage.register(peer, boot);
        lineage.record_age(peer, boot, age);
        drop(lineage);
        if is_new {
            self.store_lineage();
        }
    }

    /// Deletes the records of all peers, and blocks until they are gone from the disk too.
    /// Otherwise peers would be checked against outdated records once `admit_lost_disks` is
    /// switched off again.
    pub(crate) fn clear_incarnations(&self) {
        lock(&self.restore.lineage).clear_peers();
        self.write_lineage();
    }

    /// Allows a peer to connect from an older copy of its data directory.
    pub(crate) fn forget_incarnation(self: &Arc<Self>, peer: NodeId) {
        lock(&self.restore.lineage).forget(peer);
        self.store_lineage();
    }

    /// Records that `peer` has refused this node for running on an older copy of its data
    /// directory.
    pub(crate) fn detect_restore(self: &Arc<Self>, peer: NodeId) {
        let restore = &self.restore;
        let now = self.credentials.now().as_secs();
        let is_new = restore.advance(RestoreState::Undetected, RestoreState::Behind, |lineage| {
            lineage.begin_restore(now);
        });
        if is_new {
            tracing::warn!(
                target: "quicraft::link",
                node = self.node.get(), peer = peer.get(),
                "this node's data directory is empty or an older copy; if it is the right one and no \
                 other process has this ID, call forget_peer or run `quicraft forget` on the other \
                 nodes, or set admit_lost_disks there if the application handles lost disks itself"
            );
        }

        // Each refusal retries the write until it has succeeded.
        if !restore.is_reported() {
            self.store_lineage();
        }
    }

    /// Records that this node has finished catching up after a restore.
    pub(crate) fn finish_restore(self: &Arc<Self>) {
        let was_behind =
            self.restore
                .advance(RestoreState::Behind, RestoreState::Finished, |lineage| {
                    lineage.behind = false;
                });
        if was_behind {
            self.store_lineage();
        }
    }

    /// Writes the incarnation history to disk in a background task. The data directory stays locked
    /// until the task is done.
    fn store_lineage(self: &Arc<Self>) {
        let local = Arc::clone(self);
        let tracked = self.tasks.token();
        drop(crate::task::spawn_blocking_on(&self.runtime, move || {
            local.write_lineage();
            // Drop the node before the token, so that a shutdown that waits for the token finishes
            // only after this task has released the node.
            drop(local);
            drop(tracked);
        }));
    }

    fn write_lineage(&self) {
        // Format under the write lock, so that stale contents never overwrite newer ones.
        let mut stored_restores = lock(&self.restore.writes);
        let (lineage, state) = {
            let lineage = lock(&self.restore.lineage);
            (lineage.clone(), *self.restore.state.borrow())
        };

        let files = lock(&self.incarnation).files();
        if let Ok(Some(files)) = files
            && let Err(error) = write_files(&files, &lineage, &mut stored_restores)
        {
            // A full disk does not affect existing or ordinary links. But the node must not report a
            // restore that it would forget in a restart.
            tracing::warn!(target: "quicraft::link", %error, "cannot store the lineage file");
            return;
        }

        let detected = state != RestoreState::Undetected;
        self.restore.stored.store(detected, Ordering::Release);
    }
}

/// Writes the files of `lineage`. `stored_restores` is the present text of the [`RESTORES_FILE`], which
/// is written only if it has changed.
fn write_files(
    files: &KeptFiles,
    lineage: &Lineage,
    stored_restores: &mut String,
) -> Result<(), IncarnationError> {
    let restores = lineage.restores_text();
    if restores != *stored_restores {
        files.replace(RESTORES_FILE, &restores)?;
        *stored_restores = restores;
    }
    files.replace(LINEAGE_FILE, &lineage.text())
}
