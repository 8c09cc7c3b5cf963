//! Tracks the lowest application release in the cluster, and
//! rejects peers whose protocol version is lower than the cluster requires.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quicraft_identity::NodeId;

use crate::admission::{AdmissionRefusal, check_required_version, lowest_release};
use crate::event::Event;
use crate::link::node::LocalNode;
use crate::lock::lock;

impl LocalNode {
    /// Returns the lowest release among the nodes in the roster, or `None` if it is unknown.
    pub(crate) fn lowest_release(self: &Arc<Self>) -> Option<u64> {
        self.lowest_release_of(self.roster.nodes()?)
    }

    /// Returns the lowest application release number among `nodes` and this node, or `None` if the
    /// release of any of them is unknown.
    pub(crate) fn lowest_release_of(
        self: &Arc<Self>,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Option<u64> {
        let releases = nodes
            .into_iter()
            .filter(|node| *node != self.node)
            .map(|node| {
                let peer = self.known_peer(node)?;
                lock(&peer.state.history).release
            });
        lowest_release(self.release, releases)
    }

    /// Raises an event if the lowest release has changed since the last call.
    pub(crate) fn report_lowest_release(self: &Arc<Self>) {
        // Compute the value under the lock, so that a stale value is never reported after a newer
        // one.
        let mut reported = lock(&self.reported_release);
        let to = self.lowest_release();
        let from = mem::replace(&mut *reported, to);
        if from != to {
            self.events.raise(Event::LowestReleaseChanged { from, to });
        }
    }

    /// Raises the minimum protocol version for peers, and closes the connections that use a lower
    /// version.
    pub(crate) fn require_version(self: &Arc<Self>, version: u16) {
        let version = version.min(self.versions.max());
        self.required_version.fetch_max(version, Ordering::AcqRel);
        // This loop misses connections that are adopted after `adopted()` returns, but adoption
        // itself checks those against the new minimum.
        for link in self.peers().iter().flat_map(|peer| peer.state.adopted()) {
            if let Err(refusal) = self.check_version(link.handshake.version) {
                link.report_eviction(refusal.code, refusal.detail);
                link.close(refusal.code);
            }
        }
    }

    /// Checks that a connection may use the protocol version `version`.
    pub(crate) fn check_version(&self, version: u16) -> Result<(), AdmissionRefusal> {
        check_required_version(version, self.required_version.load(Ordering::Acquire))
    }
}
