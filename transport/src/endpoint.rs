//! Starting and stopping a [`Transport`], which serves all groups of a process over one UDP socket
//! and one link per peer.
//!
//! Decisions about individual links are made in `connection_state` and `admission`.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::CredentialStore;
use quinn::{AsyncUdpSocket, Runtime};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

use crate::address::{Resolver, SystemResolver};
use crate::config::{InvalidSetting, TransportConfig};
use crate::connection_state::ConnectionEvent;
use crate::frame::Versions;
use crate::limits::{TASKS_END_LIMIT, WAIT_MAX};
use crate::link::quic::config;
use crate::link::quic::runtime::JoiningRuntime;
use crate::link::quic::socket::{self, OpenedSocket};
use crate::link::quic::spare_ports::SparePorts;
use crate::link::quic::udp::{CappedSocket, Sockets};
use crate::link::{
    LocalNode, NodeSetup, accept_loop, certificate_loop, dial, roster_loop, shut_down, start_ageing,
};
use crate::task::TaskOwner;
use crate::{Incarnation, Roster, TransportHandle};

/// An error from starting a transport. After this error, no socket is left bound and no task is
/// left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    /// The UDP socket could not be bound.
    #[error("cannot bind the UDP socket to {address}{}", bind_remedy(source))]
    Bind {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The socket was bound but cannot be used.
    #[error("cannot use the UDP socket")]
    Socket(#[source] std::io::Error),
    /// A TLS configuration could not be built from the credentials.
    #[error("{0}")]
    Tls(String),
    /// `start` was called outside a tokio runtime, and no runtime was set on the builder.
    #[error("there is no tokio runtime: call `start` inside one, or give one to the builder")]
    NoRuntime,
    /// No [incarnation](TransportBuilder::incarnation) was set on the builder.
    #[error(
        "the transport has no incarnation, so peers could not refuse this node after it has lost its \
         disk; call `.incarnation(Incarnation::persisted(data_directory)?)` on the builder, or pass \
         `Incarnation::unordered()` in a test or if the node stores nothing"
    )]
    NoIncarnation,
}

/// Returns advice for fixing a bind error, or an empty string if there is none.
fn bind_remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => "; is another process already using it?",
        ErrorKind::AddrNotAvailable => "; give an address of this machine, or 0.0.0.0 or [::]",
        ErrorKind::PermissionDenied => "; a port below 1024 requires privileges on most systems",
        _ => "",
    }
}

/// The outcome of a graceful shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of this node's calls, append requests and snapshot transfers that were aborted
    /// because they were still in flight.
    pub calls_cut: usize,
    /// The number of links that were closed.
    pub links_closed: usize,
    /// Whether the socket was closed and all background tasks ended before the timeout. The timeout
    /// is the limit that was passed to `shutdown` or 2 s, whichever is longer.
    pub tasks_ended: bool,
}

enum SocketChoice {
    Bind(SocketAddr),
    Std(UdpSocket),
    Abstract(Arc<dyn AsyncUdpSocket>, Arc<dyn Runtime>),
}

impl SocketChoice {
    fn open(self) -> Result<OpenedSocket, StartError> {
        let socket = match self {
            Self::Abstract(socket, runtime) => {
                return Ok(OpenedSocket {
                    socket,
                    runtime,
                    buffer_warning: None,
                });
            }
            Self::Std(socket) => socket,
            Self::Bind(address) => {
                socket::bind(address).map_err(|source| StartError::Bind { address, source })?
            }
        };
        socket::open(socket).map_err(StartError::Socket)
    }
}

/// Builds a [`Transport`].
#[must_use]
pub struct TransportBuilder {
    credentials: Arc<CredentialStore>,
    incarnation: Option<Incarnation>,
    config: TransportConfig,
    roster: Roster,
    resolver: Arc<dyn Resolver>,
    socket: SocketChoice,
    runtime: Option<tokio::runtime::Handle>,
    versions: Versions,
    release: u64,
    holds_connections: bool,
}

impl std::fmt::Debug for TransportBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransportBuilder")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl TransportBuilder {
    /// Sets the incarnation, which identifies this run of the node. Peers use the incarnation to
    /// distinguish a restart from an outdated copy of the node. There is no default, so
    /// [`start`](Self::start) fails without this call. A node that stores a Raft log needs
    /// [`Incarnation::persisted`].
    pub fn incarnation(mut self, incarnation: Incarnation) -> Self {
        self.incarnation = Some(incarnation);
        self
    }

    /// Sets the configuration. Defaults to [`TransportConfig::default`].
    pub fn config(mut self, config: TransportConfig) -> Self {
        self.config = config;
        self
    }

    /// Sets the roster, which lists the nodes of the cluster. Defaults to an empty, closed roster.
    pub fn roster(mut self, roster: Roster) -> Self {
        self.roster = roster;
        self
    }

    /// Sets the resolver for peer addresses. Defaults to the system's resolver.
    #[doc(hidden)]
    pub fn resolver(mut self, resolver: Arc<dyn Resolver>) -> Self {
        self.resolver = resolver;
        self
    }

    /// Sets the address to bind the UDP socket to. Defaults to `0.0.0.0:0`.
    ///
    /// A socket bound to an IPv6 address also reaches IPv4 peers if the system supports dual-stack
    /// sockets. This address is not advertised: peers dial the addresses in their roster.
    pub fn bind(mut self, address: SocketAddr) -> Self {
        self.socket = SocketChoice::Bind(address);
        self
    }

    /// Uses a UDP socket that the application has already bound.
    pub fn udp_socket(mut self, socket: UdpSocket) -> Self {
        self.socket = SocketChoice::Std(socket);
        self
    }

    /// Uses a custom socket and the quinn runtime that drives it. Intended for simulation.
    pub fn abstract_socket(
        mut self,
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        self.socket = SocketChoice::Abstract(socket, runtime);
        self
    }

    /// Sets the tokio runtime on which all of the transport's tasks run. Defaults to the current
    /// runtime. If the application's runtime can be busy, use a dedicated runtime so that
    /// heartbeats are not delayed.
    pub fn runtime(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Sets the application's release number. Defaults to 0. The number is sent to peers in every
    /// handshake and never causes a connection to be refused.
    ///
    /// Give each release a higher number than the previous release. You can then use
    /// [`lowest_release`](TransportHandle::lowest_release) to find out when all nodes have been
    /// upgraded, and therefore when it is safe to write commands that older releases cannot read.
    pub const fn release(mut self, release: u64) -> Self {
        self.release = release;
        self
    }

    /// Makes incoming connections wait until the group manager has started its cluster and filled the
    /// roster. Members would otherwise be refused with `NOT_MEMBER` for a moment. This method is for
    /// Quicraft's other crates.
    #[doc(hidden)]
    pub const fn hold_connections(mut self) -> Self {
        self.holds_connections = true;
        self
    }

    /// Overrides the supported protocol versions, so that this repository's tests can simulate
    /// older and newer nodes. A version that does not exist yet uses the current wire format.
    #[cfg(feature = "fuzzing")]
    #[doc(hidden)]
    pub const fn speaking(mut self, versions: Versions) -> Self {
        self.versions = versions;
        self
    }

    /// Binds the socket and starts dialling the nodes in the roster.
    ///
    /// # Errors
    ///
    /// Returns [`StartError`] on failure. No socket is left bound and no task is left running.
    pub fn start(self) -> Result<Transport, StartError> {
        self.config.validate()?;
        let runtime = match self.runtime {
            Some(runtime) => runtime,
            None => tokio::runtime::Handle::try_current().map_err(|_| StartError::NoRuntime)?,
        };
        let quic = config::QuicSetup::new(&self.credentials, &self.config)
            .map_err(|error| StartError::Tls(error.to_string()))?;
        let incarnation = self.incarnation.ok_or(StartError::NoIncarnation)?;
        let endpoint_config = config::endpoint_config(&incarnation, &self.config);
        let is_custom = matches!(self.socket, SocketChoice::Abstract(..));

        let entered = runtime.enter();
        let opened = self.socket.open()?;
        let tasks = TaskTracker::new();
        let appended = Arc::default();
        let task_owner = TaskOwner::new(runtime.clone());
        let fallbacks = Arc::default();
        let capped = Arc::new(CappedSocket::new(
            opened.socket,
            &self.config,
            Arc::clone(&fallbacks),
            tasks.token(),
        ));
        let sockets = Sockets::default();
        sockets.add(&capped);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            endpoint_config,
            Some(quic.endpoint_server()),
            capped,
            Arc::new(JoiningRuntime::new(
                opened.runtime,
                Arc::clone(&appended),
                task_owner.clone(),
            )),
        )
        .map_err(StartError::Socket)?;
        drop(entered);

        let spare_ports = if is_custom {
            None
        } else {
            Some(SparePorts::default())
        };
        let setup = NodeSetup {
            credentials: self.credentials,
            config: self.config,
            roster: self.roster,
            resolver: self.resolver,
            sockets,
            fallbacks,
            spare_ports,
            quic,
            runtime,
            tasks,
            task_owner,
            appended,
            versions: self.versions,
            release: self.release,
            codec: crate::openraft_010::CODEC_ID,
            dial: |peer| Box::pin(dial(peer)),
        };
        let local = LocalNode::new(setup, incarnation, endpoint);
        if let Some(event) = opened.buffer_warning {
            local.events.raise(event);
        }
        if !self.holds_connections {
            local.start_accepting();
        }

        start_ageing(&local);
        local.spawn(accept_loop(Arc::clone(&local)));
        local.spawn(roster_loop(Arc::clone(&local)));
        local.spawn(certificate_loop(Arc::clone(&local)));

        Ok(Transport {
            handle: TransportHandle {
                #[cfg(feature = "openraft-010")]
                network: Arc::new(crate::openraft_010::NodeState::start(&local)),
                local,
            },
        })
    }
}

/// A running transport.
///
/// The transport owns every task that it starts. Dropping the transport stops all tasks immediately
/// and closes the links with `SHUTDOWN`. To stop gracefully, call [`Transport::shutdown`] instead.
/// Always call `shutdown` if the runtime is about to exit, because dropping does not wait until the
/// peers have been notified. A peer that is not notified may notice only after its idle timeout.
///
/// Most methods are on [`TransportHandle`], to which this type dereferences.
#[derive(Debug)]
pub struct Transport {
    handle: TransportHandle,
}

impl Transport {
    /// Returns a builder for a transport that identifies itself with `credentials`.
    pub fn builder(credentials: Arc<CredentialStore>) -> TransportBuilder {
        TransportBuilder {
            credentials,
            incarnation: None,
            config: TransportConfig::default(),
            roster: Roster::closed(),
            resolver: Arc::new(SystemResolver),
            socket: SocketChoice::Bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))),
            runtime: None,
            versions: Versions::SPOKEN,
            release: 0,
            holds_connections: false,
        }
    }

    /// Returns a cloneable handle that does not keep the transport running.
    pub fn handle(&self) -> TransportHandle {
        self.handle.clone()
    }

    /// Shuts the transport down gracefully.
    ///
    /// The transport refuses new outgoing calls and notifies its peers. It then waits for up to
    /// `limit` (at most one day) for outgoing calls in flight to finish. As soon as no outgoing
    /// call is left, the links are closed, which aborts any incoming calls still being served.
    /// Finally, all tasks are joined and the port is released. The next [`Incarnation`] can then
    /// use the data directory, even in the same process.
    ///
    /// If peers or tasks are slow to finish, the shutdown can exceed `limit` by at most
    /// 4 s.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops everything immediately, like dropping the transport.
    pub async fn shutdown(self, limit: Duration) -> ShutdownReport {
        let deadline = Instant::now() + limit.min(WAIT_MAX);
        let local = Arc::clone(&self.handle.local);
        let (calls_cut, links_closed) = shut_down(&local, deadline).await;

        // Stop the tasks first, so that they do not react to the closed connections.
        local.stop.cancel();
        let endpoints = local.close_endpoints();
        drop(self);
        local.tasks.close();
        // Give the close frames time to be sent.
        local.sockets.close(endpoints).await;

        let join_deadline = deadline.max(Instant::now() + TASKS_END_LIMIT);
        let tasks_ended = timeout_at(join_deadline, local.tasks.wait()).await.is_ok();
        if tasks_ended {
            // Nothing writes to the data directory any more, even if handles remain.
            crate::lock::lock(&local.incarnation).release();
        }
        ShutdownReport {
            calls_cut,
            links_closed,
            tasks_ended,
        }
    }
}

impl Deref for Transport {
    type Target = TransportHandle;

    fn deref(&self) -> &TransportHandle {
        &self.handle
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.handle.local.stop();
    }
}

/// Methods for changing the socket of a running transport.
impl TransportHandle {
    /// Switches to another UDP socket and uses it to establish a new link to each peer. Call this
    /// to fail over to another network path.
    ///
    /// Each old link stays in use until its replacement is established. A peer that does not allow
    /// [`migration`](TransportConfig::migration) drops packets of the old link that come from the
    /// new address, so calls in flight may be aborted.
    ///
    /// # Errors
    ///
    /// Returns [`StartError`] on failure. The previous socket stays in use.
    pub fn rebind(&self, socket: UdpSocket) -> Result<(), StartError> {
        let entered = self.local.runtime.enter();
        let opened = SocketChoice::Std(socket).open()?;
        drop(entered);

        if let Some(event) = opened.buffer_warning {
            self.local.events.raise(event);
        }
        self.rebind_abstract(opened.socket)
    }

    /// Switches to a custom socket, like [`rebind`](Self::rebind). Intended for simulation.
    ///
    /// # Errors
    ///
    /// Returns [`StartError`] on failure. The previous socket stays in use.
    #[doc(hidden)]
    pub fn rebind_abstract(&self, socket: Arc<dyn AsyncUdpSocket>) -> Result<(), StartError> {
        let capped = Arc::new(CappedSocket::new(
            socket,
            &self.local.config,
            Arc::clone(&self.local.fallbacks),
            self.local.tasks.token(),
        ));
        if let Some(endpoint) = self.local.endpoint() {
            self.local.sockets.add(&capped);
            endpoint
                .rebind_abstract(capped)
                .map_err(StartError::Socket)?;
        }

        for peer in self.local.peers() {
            peer.feed(ConnectionEvent::Renew);
        }
        Ok(())
    }

    /// Spawns a short task for one group, which ends when the transport stops.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) fn spawn(&self, task: futures_util::future::BoxFuture<'static, ()>) {
        self.local.spawn_isolated(task);
    }

    /// Waits for a permit to send a snapshot.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) async fn snapshot_slot(&self) -> Option<tokio::sync::OwnedSemaphorePermit> {
        let slots = Arc::clone(&self.local.snapshot_slots);
        slots.acquire_owned().await.ok()
    }
}
