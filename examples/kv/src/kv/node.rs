//! Starts and stops the parts of a key-value node in the right order: the sockets, the data
//! directory, the transport, the groups and the HTTP server.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::{
    ClusterName, CredentialError, CredentialFiles, CredentialSettings, CredentialStore,
    Credentials, InvalidClusterName, InvalidNodeId, NodeId,
};
use quicraft_transport::openraft_010::{FileSnapshots, RaftTiming};
use quicraft_transport::{
    AlreadyRegistered, Incarnation, IncarnationError, InvalidAddress, Roster, RosterEntry,
    RosterError, StartError, Transport, TransportConfig,
};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::timeout;

use super::calls::Calls;
use super::config::Config;
use super::folder::{DataFolder, FolderError};
use super::host::{HostError, KvHost, raft_config};
use super::http;
use super::links::Links;
use super::process::one_line;
use super::store::{Store, StoreError, StoreOptions};

/// The subdirectory of the data directory where the transport stores this node's incarnation.
pub(crate) const RUNS: &str = "runs";

/// The subdirectory of the data directory that holds incoming snapshots.
pub(crate) const RECEIVED: &str = "received";

/// How long the transport may take at shutdown to finish in-flight work and close its links. The
/// node makes no new calls at that stage, so the timeout only has to allow for network delay.
pub(crate) const GOODBYE: Duration = Duration::from_secs(2);

/// How long a node whose store has failed may take to shut down and notify its peers.
const LAST_STEPS: Duration = Duration::from_secs(5);

/// The reason why a node failed to start or stopped by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configured cluster name is not a name that a certificate can contain.
    #[error("cluster = {name:?} is not a valid cluster name; use lowercase DNS labels")]
    ClusterName {
        /// The rejected name.
        name: String,
        /// The reason why the name is invalid.
        #[source]
        source: InvalidClusterName,
    },
    /// A node ID is invalid.
    #[error("a node id is invalid; number the nodes from 1")]
    NodeId(#[from] InvalidNodeId),
    /// A peer's configured address cannot be dialled.
    #[error("the peer {peer} has no usable address; correct its --peer")]
    PeerAddress {
        /// The peer's node ID.
        peer: u64,
        /// The reason why the address is invalid.
        #[source]
        source: InvalidAddress,
    },
    /// A peer could not be added to the roster.
    #[error("the roster cannot hold all peers; list fewer with --peer")]
    Roster(#[from] RosterError),
    /// The certificate, the key or the CA certificate cannot be used.
    #[error("the certificate files cannot be used (--ca, --cert, --key)")]
    Credentials(#[from] CredentialError),
    /// A socket cannot be bound.
    #[error(
        "cannot bind {address} ({protocol}); {}choose another --{setting}",
        first_remedy(source)
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The socket's protocol: `TCP` or `UDP`.
        protocol: &'static str,
        /// The setting that contains the address.
        setting: &'static str,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The node's incarnation cannot be read or stored.
    #[error("cannot read or store this node's incarnation")]
    Incarnation(#[from] IncarnationError),
    /// The directory for incoming snapshots cannot be prepared.
    #[error("cannot prepare the directory {}; check its permissions", path.display())]
    Received {
        /// The directory's path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The store could not be opened.
    #[error("cannot open the store")]
    Store(#[from] StoreError),
    /// The transport did not start.
    #[error("cannot start the transport")]
    Transport(#[from] StartError),
    /// The groups did not start or stop.
    #[error("the groups failed")]
    Host(#[from] HostError),
    /// The version of the node that runs on openraft 0.9 failed to start.
    #[error("a node on openraft 0.9 cannot {what}")]
    OpenRaft09 {
        /// The operation that failed.
        what: &'static str,
        /// The underlying error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Two services were registered under the same group ID.
    #[error("two services have the same group ID")]
    Registered(#[from] AlreadyRegistered),
    /// The store failed while the node was running.
    #[error(
        "the store failed and the node has stopped; unless its data is damaged, make sure that {} \
         is writable and has free space, then restart the node",
        data.display()
    )]
    StoreFailed {
        /// The data directory.
        data: PathBuf,
        /// The store's error.
        #[source]
        source: StoreError,
    },
    /// The HTTP server failed.
    #[error("the HTTP server failed")]
    Http(#[source] io::Error),
    /// A startup task panicked.
    #[error("a startup task panicked")]
    Panicked(#[from] JoinError),
}

fn first_remedy(refused: &io::Error) -> &'static str {
    match refused.kind() {
        io::ErrorKind::AddrInUse => "stop the program that uses it, or ",
        _ => "",
    }
}

impl NodeError {
    /// Returns whether the node failed to start because one of its addresses is already in use. If
    /// so, starting it on different ports may succeed.
    pub fn is_address_in_use(&self) -> bool {
        matches!(self, Self::Bind { source, .. } if source.kind() == io::ErrorKind::AddrInUse)
    }
}

/// A node's UDP socket and HTTP listener. Both are bound before the node changes anything on disk.
struct Sockets {
    udp: UdpSocket,
    http: TcpListener,
}

/// The credentials, roster and sockets that a node prepares before it opens its data directory.
pub(crate) struct Entrance {
    files: CredentialFiles,
    settings: CredentialSettings,
    credentials: Arc<CredentialStore>,
    roster: Roster,
    config: TransportConfig,
    release: u64,
    sockets: Sockets,
}

impl Entrance {
    /// Loads the certificates, builds the roster and binds both sockets, without touching the data
    /// directory.
    pub(crate) async fn prepare(config: &Config) -> Result<Self, NodeError> {
        let (files, settings) = credentials(config)?;
        let credentials = CredentialStore::new(Credentials::load(&files, &settings)?);
        Ok(Self {
            files,
            settings,
            credentials,
            roster: roster(config)?,
            config: transport_config(config)?,
            release: config.release,
            sockets: bind(config).await?,
        })
    }

    /// Starts the transport and returns it with the HTTP listener.
    pub(crate) fn open(
        self,
        incarnation: Incarnation,
    ) -> Result<(Transport, TcpListener), NodeError> {
        let transport = Transport::builder(self.credentials)
            .incarnation(incarnation)
            .config(self.config)
            .roster(self.roster)
            .udp_socket(self.sockets.udp)
            .release(self.release)
            .start()?;
        // To rotate or revoke a certificate, an operator only has to replace the files.
        transport.follow_credentials(self.files, self.settings);
        Ok((transport, self.sockets.http))
    }
}

/// The running parts of a node, other than its HTTP server.
struct Running {
    host: Arc<KvHost>,
    transport: Transport,
    calls: Option<Calls>,
}

/// A started node. Call [`Node::run`] to serve clients.
///
/// Dropping it stops the transport and closes the sockets. Each Raft instance stops when its last
/// handle is dropped.
pub struct Node {
    running: Running,
    http: TcpListener,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("node", &self.running.host.config().node)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node.
    ///
    /// The certificates, the peers and both sockets are checked before the data directory is
    /// opened. A directory that belongs to another node or cluster is rejected and left unchanged.
    ///
    /// # Errors
    ///
    /// Returns a [`NodeError`] that says how to fix the problem. Nothing is left running. The disk
    /// is unchanged unless the error comes from the store, the transport or the groups.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops everything that it has started.
    pub async fn start(config: Config) -> Result<Self, NodeError> {
        let entrance = Entrance::prepare(&config).await?;
        let disk = config.clone();
        let (store, incarnation, snapshots) =
            tokio::task::spawn_blocking(move || open_disk(&disk)).await??;
        let (transport, http) = entrance.open(incarnation)?;
        let running = Running::start(config, store, transport, snapshots).await?;
        Ok(Self { running, http })
    }

    /// Serves clients until `stop` completes, then shuts down gracefully.
    ///
    /// Shutdown refuses new requests, waits for in-flight requests (up to 5 s), stops the groups
    /// (10 s), closes the store and closes the links (2 s). If the store fails, the node shuts down
    /// by itself within 5 s.
    ///
    /// # Errors
    ///
    /// Returns a [`NodeError`] if the store or the HTTP server fails, or if shutdown times out.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the transport and the HTTP server immediately. No acknowledged
    /// write is lost.
    pub async fn run(
        self,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), NodeError> {
        self.running.log_started();
        let calls = self.running.calls.as_ref().map(Calls::counters);
        let links = Links::new(self.running.transport.handle(), calls);
        let host = Arc::clone(&self.running.host);
        let router = http::router(Arc::clone(&host), Box::new(links));
        let socket = http::tools(&host).serve_socket(&host.config().data).await;
        if let Err(error) = &socket {
            let error = one_line(error);
            tracing::warn!(target: "quicraft::kv", error, "`quicraft --data` cannot reach this node");
        }
        let (refused, refusal) = oneshot::channel();
        let refuse = async move {
            tokio::select! {
                () = stop => {}
                // Ignore the result of `send`. The receiver is read below, before `run` returns.
                error = host.refused() => drop(refused.send(error)),
            }
            host.refuse_requests();
        };
        let store = self.running.host.store().clone();
        let limits = self.running.host.config().connections;
        let served = tokio::select! {
            served = http::serve_with_limits(self.http, router, limits, refuse) => served,
            source = store.failed() => return Err(self.running.fail(source).await),
        };
        drop(socket);
        let stopped = self.running.stop().await;
        if let Ok(error) = refusal.await {
            return Err(HostError::from(error).into());
        }
        served.map_err(NodeError::Http)?;
        stopped
    }
}

impl Running {
    /// Starts the node's Raft groups on `transport`. Each group is registered with the transport
    /// before it can start an election, so that peers can reach it.
    async fn start(
        config: Config,
        store: Store,
        transport: Transport,
        snapshots: FileSnapshots,
    ) -> Result<Self, NodeError> {
        let handle = transport.handle();
        let peers = config.nodes.keys().filter(|&&id| id != config.node);
        let calls = Calls::start(&handle, config.calls_per_second, peers.copied())?;
        let host = KvHost::start(config, store, handle, snapshots).await?;
        Ok(Self {
            host: Arc::new(host),
            transport,
            calls,
        })
    }

    /// Logs that the node has started, with its addresses.
    fn log_started(&self) {
        let config = self.host.config();
        tracing::info!(
            target: "quicraft::kv",
            node = config.node,
            peers = config.nodes.len() - 1,
            listen = %config.listen,
            http = %config.http,
            "the node has started"
        );
    }

    /// Shuts down the node after its store has failed, and returns the error to report.
    ///
    /// The node stops promptly, because waiting would not repair the disk. Its peers elect new
    /// leaders as soon as they see its links close.
    async fn fail(self, source: StoreError) -> NodeError {
        let data = self.host.config().data.clone();
        tracing::error!(
            target: "quicraft::kv", error = %one_line(&source), data = %data.display(),
            "the store failed; stopping the node"
        );
        self.host.refuse_requests();
        // Any shutdown error is only a consequence of the store's failure.
        drop(timeout(LAST_STEPS, self.stop()).await);
        NodeError::StoreFailed { data, source }
    }

    async fn stop(self) -> Result<(), NodeError> {
        drop(self.calls);
        let stopped = self.host.shutdown().await;
        let report = self.transport.shutdown(GOODBYE).await;
        tracing::info!(
            target: "quicraft::kv",
            calls_aborted = report.calls_cut,
            links_closed = report.links_closed,
            tasks_ended = report.tasks_ended,
            "the node has stopped"
        );
        Ok(stopped?)
    }
}

/// Returns the credential paths and the identity that the certificate must have.
fn credentials(config: &Config) -> Result<(CredentialFiles, CredentialSettings), NodeError> {
    let cluster = ClusterName::new(&config.cluster).map_err(|source| NodeError::ClusterName {
        name: config.cluster.clone(),
        source,
    })?;
    let certificates = &config.certificates;
    let mut files = CredentialFiles::new(&certificates.ca, &certificates.cert, &certificates.key)
        .allow_insecure_key_permissions(certificates.allow_insecure_key_permissions);
    if let Some(crl) = &certificates.crl {
        files = files.with_crl(crl);
    }
    let mut settings = CredentialSettings::default();
    settings.expected_cluster = Some(cluster);
    settings.expected_node = Some(NodeId::new(config.node)?);
    Ok((files, settings))
}

/// Builds a roster that allows only the configured peers to connect.
fn roster(config: &Config) -> Result<Roster, NodeError> {
    let roster = Roster::closed();
    for (&peer, node) in config.nodes.iter().filter(|&(&id, _)| id != config.node) {
        let address = node
            .raft
            .parse()
            .map_err(|source| NodeError::PeerAddress { peer, source })?;
        roster.insert(RosterEntry::new(NodeId::new(peer)?, vec![address]))?;
    }
    Ok(roster)
}

/// Builds the transport's configuration, with link timeouts derived from the Raft timeouts.
///
/// The link to an unresponsive peer stays open until the groups have had time to elect other
/// leaders. A closed link is re-established before the next election.
fn transport_config(config: &Config) -> Result<TransportConfig, NodeError> {
    let timing = RaftTiming::derive(&raft_config(config)?);
    Ok(TransportConfig::default().with_timing(timing))
}

async fn bind(config: &Config) -> Result<Sockets, NodeError> {
    let refused = |address, protocol, setting| {
        move |source| NodeError::Bind {
            address,
            protocol,
            setting,
            source,
        }
    };
    Ok(Sockets {
        udp: UdpSocket::bind(config.listen).map_err(refused(config.listen, "UDP", "listen"))?,
        http: TcpListener::bind(config.http)
            .await
            .map_err(refused(config.http, "TCP", "http"))?,
    })
}

/// Opens the store, loads the node's incarnation, and prepares the directory for incoming
/// snapshots. This function blocks on disk I/O.
fn open_disk(config: &Config) -> Result<(Store, Incarnation, FileSnapshots), NodeError> {
    let store = open_store(config)?;
    let folder = store.folder().path();
    let received = folder.join(RECEIVED);
    let snapshots = FileSnapshots::new(&received);
    std::fs::create_dir_all(&received)
        .and_then(|()| snapshots.remove_stale())
        .map_err(|source| NodeError::Received {
            path: received,
            source,
        })?;
    let incarnation = Incarnation::persisted(&folder.join(RUNS))?;
    Ok((store, incarnation, snapshots))
}

pub(crate) fn open_store(config: &Config) -> Result<Store, NodeError> {
    let folder = DataFolder::open(&config.data, &config.cluster, config.node)?;
    let options = StoreOptions {
        cache_bytes: config.cache_bytes,
        ..StoreOptions::default()
    };
    Ok(Store::open(folder, options)?)
}
