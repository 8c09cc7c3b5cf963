//! The handle through which an application uses a running transport.
//!
//! Decisions about individual links are made in `connection_state` and `admission`.

use std::net::SocketAddr;
use std::sync::Arc;

use quicraft_identity::{CredentialFiles, CredentialSettings, CredentialStore, NodeId};
use tokio::sync::{broadcast, watch};

use crate::config::TransportConfig;
use crate::connection_state::ConnectionEvent;
use crate::credential_files::{self, ReloadError};
use crate::event::Event;
use crate::limits::EVENTS_KEPT_MAX;
use crate::link::{LinkStatus, LocalNode, Peer, RestoreState};
use crate::lock::lock;
use crate::service::Service;
use crate::task::TaskOwner;
use crate::{GroupId, IncarnationError, Roster, TaskFailure};

/// The error returned when registering a service for a group that already has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group} already has a service; drop its registration first")]
#[non_exhaustive]
pub struct AlreadyRegistered {
    /// The group that already has a service.
    pub group: GroupId,
}

/// A guard that keeps a service registered.
///
/// Dropping it unregisters the service, and later calls to the group are refused with
/// `UnknownGroup`. The append streams and snapshot transfers that it is receiving end
/// immediately. Calls that are already running are still answered.
#[derive(Debug)]
#[must_use = "dropping the registration unregisters the service"]
pub struct Registration {
    local: Arc<LocalNode>,
    group: GroupId,
}

impl Registration {
    /// Returns the group that the service is registered for.
    pub const fn group(&self) -> GroupId {
        self.group
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.local.remove_service(self.group);
    }
}

/// The number of QUIC handshakes that a node has started, whether or not they succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandshakeStatus {
    /// The number of outgoing handshakes.
    pub dialled: u64,
    /// The number of incoming handshakes that were allowed to start TLS.
    pub accepted: u64,
}

/// A handle to a transport. It is cheap to clone and does not keep the transport running.
#[derive(Clone, Debug)]
pub struct TransportHandle {
    pub(crate) local: Arc<LocalNode>,
    /// The state that the openraft network shares between groups. That network is built on this
    /// type, so only the network knows the state's type.
    #[cfg(feature = "openraft-010")]
    pub(crate) network: Arc<dyn std::any::Any + Send + Sync>,
}

impl TransportHandle {
    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.local.node
    }

    /// Returns the address that the socket is bound to, or `None` if the transport has stopped.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local.local_addr()
    }

    /// Returns the roster, which lists the nodes of the cluster. It can be updated at any time.
    pub fn roster(&self) -> &Roster {
        &self.local.roster
    }

    /// Refuses every peer that does not support the protocol version `version` with
    /// `VERSION_MISMATCH`, and closes the existing links to such peers. Quicraft's group manager calls
    /// this once the cluster has switched to a version.
    ///
    /// The required version never falls, and never exceeds the highest version that this node
    /// supports. It is not stored, so call this again after each start.
    #[doc(hidden)]
    pub fn require_version(&self, version: u16) {
        self.local.require_version(version);
    }

    /// Returns the transport's configuration.
    pub fn config(&self) -> &TransportConfig {
        &self.local.config
    }

    /// Returns the credential store. The credentials can be replaced at any time, and later
    /// handshakes use the new credentials.
    pub fn credentials(&self) -> &Arc<CredentialStore> {
        &self.local.credentials
    }

    /// Loads credentials from files, validates them completely, and replaces the current
    /// credentials. The new credentials also apply to established links.
    ///
    /// # Errors
    ///
    /// Returns [`ReloadError`] on failure. The previous credentials stay in use.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the reload. The files are still read, and the
    /// credentials are used if they are valid.
    pub async fn reload_credentials(
        &self,
        files: &CredentialFiles,
        settings: &CredentialSettings,
    ) -> Result<(), ReloadError> {
        credential_files::read(&self.local.credentials, files, settings).await
    }

    /// Loads credentials from files now and whenever one of the files changes, until the transport
    /// stops.
    ///
    /// Each reload raises a [`CredentialsRead`](Event::CredentialsRead) event. Rejected files are
    /// retried until they are valid, and another event is raised when they load or when the error
    /// changes.
    pub fn follow_credentials(&self, files: CredentialFiles, settings: CredentialSettings) {
        self.local.spawn(credential_files::follow(
            Arc::clone(&self.local.credentials),
            files,
            settings,
            self.local.events.clone(),
        ));
    }

    /// Returns the runtime that this transport's tasks run on.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.local.runtime
    }

    /// Returns the first background task of this node that has panicked, if any has. The task is not started
    /// again, so restart the node. This includes the tasks of Quicraft's group manager, whose health report
    /// shows the failure.
    #[doc(hidden)]
    pub fn failed_task(&self) -> Option<&TaskFailure> {
        self.local.task_owner.failure()
    }

    /// Returns the owner of this node's background tasks. This method is for Quicraft's other crates.
    #[doc(hidden)]
    pub fn task_owner(&self) -> &TaskOwner {
        &self.local.task_owner
    }

    /// Records why this node is about to stop, so that its [shutdown](crate::Transport::shutdown) tells its
    /// peers. They find the text in [`LastClose::fault`](crate::link::LastClose::fault).
    ///
    /// Only the first call has an effect, and only the first 512 bytes are sent. They are sent once, so a
    /// peer may miss them.
    pub fn set_fault(&self, fault: &str) {
        self.local.fault.get_or_init(|| fault.to_owned());
    }

    /// Starts accepting the incoming connections that were held back by
    /// [`TransportBuilder::hold_connections`](crate::TransportBuilder::hold_connections).
    #[doc(hidden)]
    pub fn accept_connections(&self) {
        self.local.start_accepting();
    }

    /// Returns the boot ID, a random value chosen each time this node starts.
    pub fn boot(&self) -> u128 {
        self.local.boot
    }

    /// Returns the epoch, the persisted number of times this node has started.
    pub fn epoch(&self) -> u64 {
        self.local.epoch
    }

    /// Returns the application's release number, as set by
    /// [`TransportBuilder::release`](crate::TransportBuilder::release).
    pub fn release(&self) -> u64 {
        self.local.release
    }

    /// Returns the lowest application release number in the cluster, including this node's release.
    ///
    /// Every node in the roster was running the returned release or a later release when it last
    /// connected. An event is raised when the value [changes](Event::LowestReleaseChanged).
    ///
    /// Use this value during a rolling upgrade. Do not write a new kind of command until the value
    /// has reached the first release that can read that command. A node that cannot decode a log
    /// entry stalls.
    ///
    /// Returns `None` if the value is unknown, which happens in these cases:
    ///
    /// - A node in the roster has not connected to this process yet, for example because it is down
    ///   or is only dialled [on demand](crate::Dial::ByNeed). Start the node or remove it.
    /// - The roster is empty, or it admits unlisted nodes and so may not list every node. Pass the
    ///   group's members to [`lowest_release_of`](Self::lowest_release_of) instead.
    ///
    /// Suspended nodes are included, because they will reconnect. Nodes that were removed,
    /// withdrawn or not yet inserted are not included, so fill the roster first.
    ///
    /// **Do not downgrade after writing a new kind of command.** For a node that is down, the
    /// release that it last reported is used. If that node restarts with an older release, or if a
    /// node with an older release is added, the value drops when the node connects. However, the
    /// node still cannot read the commands that were written in the meantime.
    pub fn lowest_release(&self) -> Option<u64> {
        self.local.lowest_release()
    }

    /// Returns the lowest application release among `nodes` and this node, regardless of the
    /// roster. For example, pass the voters and learners of a group. Returns `None` if any of the
    /// nodes has not connected since this process started.
    pub fn lowest_release_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<u64> {
        self.local.lowest_release_of(nodes)
    }

    /// Registers `service` to handle the calls for `group` until the returned guard is dropped.
    ///
    /// # Errors
    ///
    /// Returns [`AlreadyRegistered`] if the group already has a service. Group `u64::MAX - 1` is
    /// registered from the start, for the heartbeats of all groups.
    pub fn register(
        &self,
        group: GroupId,
        service: Arc<dyn Service>,
    ) -> Result<Registration, AlreadyRegistered> {
        if !self.local.add_service(group, &service) {
            return Err(AlreadyRegistered { group });
        }
        Ok(Registration {
            local: Arc::clone(&self.local),
            group,
        })
    }

    /// Returns a handle to a peer. This always succeeds, but if the roster does not admit the peer,
    /// every call fails with `Unreachable`.
    pub fn peer(&self, node: NodeId) -> Peer {
        self.local.peer(node)
    }

    /// Subscribes to future events. A subscriber that falls more than 1,024 events behind loses the
    /// oldest events.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        const { assert!(EVENTS_KEPT_MAX > 0) };
        self.local.events.subscribe()
    }

    /// Returns the status of every peer that is in the roster or has been seen, ordered by node ID.
    pub fn status(&self) -> Vec<LinkStatus> {
        self.local
            .peers()
            .into_iter()
            .filter(|peer| peer.id() != self.local.node)
            .map(|peer| peer.status())
            .collect()
    }

    /// Returns the number of QUIC handshakes started so far, whether or not they succeeded. All
    /// counts are 0 once the transport has stopped.
    pub fn handshakes(&self) -> HandshakeStatus {
        let Some(endpoint) = self.local.endpoint() else {
            return HandshakeStatus::default();
        };
        let stats = endpoint.stats();
        HandshakeStatus {
            dialled: stats.outgoing_handshakes,
            accepted: stats.accepted_handshakes,
        }
    }

    /// Returns the cluster's unique ID, or 0 if this node has not stored one yet.
    pub fn cluster_uid(&self) -> u128 {
        self.local.cluster_uid()
    }

    /// Returns a watch channel that reports whether a different cluster considers this node a
    /// member. The value is that cluster's ID, or `None` if no such cluster has been seen.
    ///
    /// The value is set whenever a peer with a valid certificate dials this node by its node ID,
    /// but sends a different cluster ID. That peer is refused with `WRONG_CLUSTER`.
    #[doc(hidden)]
    pub fn expected_by(&self) -> watch::Receiver<Option<u128>> {
        self.local.expected_by.cluster.subscribe()
    }

    /// Returns the nodes of the cluster `cluster_uid` that have dialled this node as one of their
    /// members since it started. See [`expected_by`](Self::expected_by). At most 16 nodes are
    /// remembered.
    #[doc(hidden)]
    pub fn expected_by_nodes(&self, cluster_uid: u128) -> Vec<NodeId> {
        self.local.expected_by.nodes_of(cluster_uid)
    }

    /// Returns when `node` last dialled this node as a member of a different cluster. Unlike the
    /// status of a link, this also covers a node that is not in the roster. See
    /// [`expected_by_nodes`](Self::expected_by_nodes).
    #[doc(hidden)]
    pub fn last_expected_by(&self, node: NodeId) -> Option<tokio::time::Instant> {
        self.local.expected_by.last_dial(node)
    }

    /// Stores the cluster's unique ID. Later handshakes send it, unless the configuration [sets its
    /// own](TransportConfig::cluster_uid). Like [`Incarnation::set_cluster_uid`], this blocks on
    /// disk I/O.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Incarnation::set_cluster_uid`].
    ///
    /// [`Incarnation::set_cluster_uid`]: crate::Incarnation::set_cluster_uid
    #[doc(hidden)]
    pub fn set_cluster_uid(&self, uid: u128) -> Result<(), IncarnationError> {
        lock(&self.local.incarnation).set_cluster_uid(uid)
    }

    /// Reads a file stored by [`keep`](TransportHandle::keep). Returns `None` if the file does not
    /// exist or the incarnation is not persisted. This blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the file cannot be read, or `ShutDown` if the transport
    /// has been shut down.
    pub fn kept(&self, file: &str) -> Result<Option<String>, IncarnationError> {
        let files = lock(&self.local.incarnation).files()?;
        match files {
            Some(files) => files.read(file),
            None => Ok(None),
        }
    }

    /// Stores a file in the incarnation's directory, for state that must survive a restart and does
    /// not belong to a group.
    ///
    /// The write is atomic: after a crash, the file holds either the old or the new text. `file`
    /// must not be the name of one of the incarnation's own files. Does nothing if the incarnation
    /// is not persisted. This blocks until the data is synced to disk.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the file cannot be written, or `ShutDown` if the
    /// transport has been shut down.
    pub fn keep(&self, file: &str, text: &str) -> Result<(), IncarnationError> {
        let files = lock(&self.local.incarnation).files()?;
        match files {
            Some(files) => files.replace(file, text),
            None => Ok(()),
        }
    }

    /// Rewrites the files in the incarnation's directory that are missing, truncated or unreadable.
    /// This covers every file that this incarnation has read or written, and blocks on disk I/O.
    ///
    /// **Call this only if the node refuses to start without its Raft logs.** The node's peers
    /// treat these files as proof that it still has its data. This method is for Quicraft's other
    /// crates.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Changed`] if a file has different contents, `Io` if a file
    /// cannot be written, and `ShutDown` if the transport has been shut down.
    #[doc(hidden)]
    pub fn restore_files(&self) -> Result<(), IncarnationError> {
        let files = lock(&self.local.incarnation).files()?;
        match files {
            Some(files) => files.restore(),
            None => Ok(()),
        }
    }

    /// Disconnects a peer until [`TransportHandle::resume_peer`] is called, for failure testing.
    /// Returns whether the peer is in the roster.
    #[must_use = "an unknown peer is not suspended"]
    pub fn suspend_peer(&self, node: NodeId) -> bool {
        self.local.roster.suspend(node)
    }

    /// Allows a suspended peer to connect again. Returns whether the peer is in the roster.
    #[must_use = "an unknown peer is not resumed"]
    pub fn resume_peer(&self, node: NodeId) -> bool {
        self.local.roster.resume(node)
    }

    /// Immediately redials a peer that this node is backing off from because the peer sent a fatal
    /// close code.
    pub fn unpark(&self, node: NodeId) {
        if let Some(peer) = self.local.known_peer(node) {
            peer.feed(ConnectionEvent::Changed);
        }
    }

    /// Establishes a new link to a peer, for example to use new credentials or a better path. The
    /// old link gets up to [`DRAIN_LIMIT`] to finish its calls. If the dial fails, the old link is
    /// unaffected.
    ///
    /// [`DRAIN_LIMIT`]: crate::limits::DRAIN_LIMIT
    #[doc(hidden)]
    pub fn renew_link(&self, node: NodeId) {
        if let Some(peer) = self.local.known_peer(node) {
            peer.feed(ConnectionEvent::Renew);
        }
    }

    /// Allows a peer that was restored from a backup to connect again. The operator must ensure
    /// that no newer incarnation of the peer is running.
    ///
    /// The peer is admitted only once it [knows that it was restored](Self::restore_state). A peer
    /// learns that by being refused, so it may be refused one more time after this call.
    pub fn forget_peer(&self, node: NodeId) {
        self.local.forget_incarnation(node);
        if let Some(peer) = self.local.known_peer(node) {
            lock(&peer.state.machine).forget();
        }
    }

    /// Returns a watch channel that shows whether this node runs on an older copy of its data
    /// directory, such as a restored backup.
    ///
    /// Such a node must not vote until it has caught up, but the transport does not enforce that.
    /// Quicraft's group manager does. An application that does not use the manager must enforce the
    /// rule itself.
    pub fn restore_state(&self) -> watch::Receiver<RestoreState> {
        self.local.restore.state.subscribe()
    }

    /// Declares that this node has caught up after being restored from a backup. Does nothing
    /// unless the node is in the [`Behind`](RestoreState::Behind) state.
    ///
    /// Quicraft's group manager calls this once all groups on this node have caught up. Call it
    /// yourself only if a group cannot catch up because its other voters do not form a majority.
    /// The manager then lets this node support the most recent log of the connected voters, so
    /// **writes that no connected voter holds are lost**. `RaftManager::finish_restore` does the same,
    /// and reports the outcome.
    pub fn finish_restore(&self) {
        self.local.finish_restore();
    }

    /// Raises an event on behalf of a layer above the link.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) fn raise(&self, event: Event) {
        if let Event::EntryUndecodable {
            peer,
            group,
            index,
            sent,
            reason,
        } = &event
            && let Some(peer) = self.local.known_peer(*peer)
        {
            lock(&peer.state.history).undecodable = Some(crate::link::UndecodableEntry {
                group: *group,
                index: *index,
                sent: *sent,
                reason: reason.clone(),
            });
        }
        self.local.events.raise(event);
    }
}
