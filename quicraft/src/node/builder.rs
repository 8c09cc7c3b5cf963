//! The settings of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::{CredentialFiles, CredentialStore};
use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, NodeRecord, RaftManagerConfig, SessionLimits, raft_config};
use quicraft_transport::TransportConfig;
use quicraft_transport::openraft_010::RaftTiming;

use super::credentials::CredentialSource;
use super::directory::DataDirectory;
use crate::shard::{Constructor, Declaration, Responder, Settings};
use crate::{DurableStateMachine, Queryable, StreamingStateMachine};

/// Each process opens one session with each shard that it writes to. A shard remembers 256
/// sessions. A session's window of 65,536 commands is far above the limit on requests in flight, so
/// that one slow request does not hold up the others.
const SESSIONS: SessionLimits = SessionLimits::new(256, 1 << 16);

/// Configures a node, from [`Node::builder`](crate::Node::builder). Use the same settings at every
/// start.
///
/// A node needs [credentials](Self::credentials), [members](Self::members) and
/// [shards](Self::shards). The other settings have defaults that suit any network.
#[derive(Clone, Debug)]
#[must_use]
pub struct NodeBuilder {
    pub(super) directory: DataDirectory,
    pub(super) credentials: Option<CredentialSource>,
    pub(super) members: Vec<NodeRecord>,
    pub(super) shards: Vec<Declaration>,
    pub(super) factors: BTreeMap<String, usize>,
    pub(super) responders: Vec<Responder>,
    pub(super) bind: Option<SocketAddr>,
    pub(super) zone: Option<Zone>,
    pub(super) discarded: Vec<GroupName>,
    pub(super) settings: Settings,
    pub(super) raft: openraft::Config,
    pub(super) manager: RaftManagerConfig,
    pub(super) transport: TransportConfig,
    #[cfg(feature = "admin")]
    pub(super) tools: super::tools::Settings,
}

impl NodeBuilder {
    pub(super) fn new(directory: PathBuf) -> Self {
        let raft = openraft::Config {
            // Ten seconds outlast a route change between data centres.
            install_snapshot_timeout: 10_000,
            // openraft's latency statistics are not used, and would grow to 144 KiB per shard.
            log_stage_capacity: Some(1),
            ..raft_config::datacenter()
        };
        let mut manager = RaftManagerConfig::adaptive();
        manager.activates_releases = true;
        manager.balances_leaders = true;
        manager.log_retention_time = Some(Duration::from_secs(60 * 60));
        Self {
            directory: DataDirectory(directory),
            credentials: None,
            members: Vec::new(),
            shards: Vec::new(),
            factors: BTreeMap::new(),
            responders: Vec::new(),
            bind: None,
            zone: None,
            discarded: Vec::new(),
            settings: Settings {
                sessions: SESSIONS,
                snapshot_after_bytes: 1 << 20,
                release: 0,
                request_retention: Duration::from_secs(5 * 60),
                request_bytes_max: 32 << 20,
            },
            manager,
            transport: TransportConfig::default().with_timing(RaftTiming::derive(&raft)),
            raft,
            #[cfg(feature = "admin")]
            tools: super::tools::Settings::default(),
        }
    }

    /// Loads the node's certificate from a directory that `quicraft-certs node issue` has written.
    /// The certificate determines the node's ID and the cluster's name.
    ///
    /// The directory must contain `ca.crt`, and either `node-N.crt` and `node-N.key` or `tls.crt`
    /// and `tls.key`. Revocations are checked as soon as it also contains `crl.pem`. The files are
    /// reloaded whenever they change.
    pub fn credentials(mut self, directory: impl Into<PathBuf>) -> Self {
        self.credentials = Some(CredentialSource::Directory(directory.into()));
        self
    }

    /// Loads the node's certificate from files with any names, and reloads them when they change.
    ///
    /// If `files` names no CRL, the file `crl.pem` next to the CA bundle is used as soon as it
    /// exists.
    pub fn credential_files(mut self, files: CredentialFiles) -> Self {
        self.credentials = Some(CredentialSource::Files(files));
        self
    }

    /// Uses credentials that the application loads and renews itself.
    pub fn credential_store(mut self, store: Arc<CredentialStore>) -> Self {
        self.credentials = Some(CredentialSource::Store(store));
        self
    }

    /// Sets the ID and the `host:port` address of each member, including this node.
    ///
    /// All nodes of a new cluster need the same list, and the cluster forms once all of them have
    /// started. From then on the cluster keeps track of its members itself. A node that joins later
    /// lists itself and the existing members, and waits for [`add_node`](crate::Node::add_node).
    pub fn members<A: ToString>(mut self, members: impl IntoIterator<Item = (u64, A)>) -> Self {
        self.members = members
            .into_iter()
            .map(|(id, address)| NodeRecord::new(id, [address.to_string()]))
            .collect();
        self
    }

    /// Declares `count` shards that each hold a state of the type `S`. Call this once for each kind of
    /// state. Every node has a replica of every shard, unless you set a [replication
    /// factor](Self::replicas).
    ///
    /// `count` must be from 1 to 65,536, and **can never change**. Shards apply commands and take
    /// snapshots independently, and their leaders are spread over the nodes. `docs/scaling.md` explains
    /// how to choose the number. To add a set of shards
    /// to an existing cluster, see [`create_shards`](crate::Node::create_shards).
    pub fn shards<S: StreamingStateMachine>(mut self, name: &str, count: u32) -> Self {
        let constructor = Constructor::of::<S>();
        self.shards
            .push(Declaration::new::<S>(name, Some(count), constructor));
        self
    }

    /// Declares shards like [`shards`](Self::shards), for a state that continues from its own files
    /// after a restart. Each replica is [opened](DurableStateMachine::open) with `settings`.
    ///
    /// Existing shards can become durable one node at a time, if their snapshots stay the same. To
    /// undo that change on a node, [rebuild](crate::Node::rebuild_replica) its replicas.
    pub fn durable_shards<S: DurableStateMachine>(
        mut self,
        name: &str,
        count: u32,
        settings: S::Settings,
    ) -> Self {
        let constructor = Constructor::durable::<S>(settings);
        self.shards
            .push(Declaration::new::<S>(name, Some(count), constructor));
        self
    }

    /// Declares a `set` of shards that each hold a state of the type `S`, and that the application
    /// [creates and deletes by name](crate::NamedShards) while the cluster runs. The set begins empty,
    /// so a later release can declare one without a further step.
    pub fn named_shards<S: StreamingStateMachine>(mut self, set: &str) -> Self {
        let constructor = Constructor::of::<S>();
        self.shards
            .push(Declaration::new::<S>(set, None, constructor));
        self
    }

    /// Declares shards like [`named_shards`](Self::named_shards), for a state like that of
    /// [`durable_shards`](Self::durable_shards).
    pub fn durable_named_shards<S: DurableStateMachine>(
        mut self,
        set: &str,
        settings: S::Settings,
    ) -> Self {
        let constructor = Constructor::durable::<S>(settings);
        self.shards
            .push(Declaration::new::<S>(set, None, constructor));
        self
    }

    /// Keeps each of the shards named `name` on only `replicas` nodes, so that more nodes add
    /// capacity. Three replicas tolerate one failure, and five tolerate two. By default, every node
    /// has every shard.
    ///
    /// The cluster spreads the replicas evenly over the nodes and across [zones](Self::zone), and
    /// moves them when nodes are added or removed. Any node accepts proposals and
    /// [queries](Self::queries) for any shard, but the other reads need a replica.
    ///
    /// This sets only the initial factor, and is ignored if the shards already have more replicas.
    /// Use [`set_replicas`](crate::Node::set_replicas) to change the factor.
    pub fn replicas(mut self, name: &str, replicas: usize) -> Self {
        self.factors.insert(name.to_owned(), replicas);
        self
    }

    /// Lets this node make and serve [queries](crate::Shard::query) of all shards that hold a state
    /// of the type `S`. Call this on every node.
    pub fn queries<S: Queryable>(mut self) -> Self {
        self.responders.push(Responder::of::<S>());
        self
    }

    /// Sets how long a shard remembers the [request IDs](crate::Shard::propose_once) that this node
    /// proposes, and the size in bytes at which the shard refuses further ones. The defaults are
    /// five minutes and 32 MiB per shard. Outages of the shard do not count towards `retention`, unless
    /// they are shorter than about a tenth of it.
    ///
    /// `retention` is rounded up to whole seconds. Each ID counts for 128 bytes plus its encoded
    /// response on the leader, so the defaults allow about 800 IDs per second and shard. The IDs are
    /// kept in memory and in every snapshot.
    pub const fn remember_requests(mut self, retention: Duration, bytes_max: u64) -> Self {
        self.settings.request_retention = retention;
        self.settings.request_bytes_max = bytes_max;
        self
    }

    /// Sets the local address of the UDP socket.
    ///
    /// By default, the node listens on all interfaces, on the port of its own member address. If
    /// that address is a loopback address, the node listens only there. The socket handles both
    /// IPv6 and IPv4 if a member has a host name or an IPv6 address, and the system supports that.
    pub const fn bind(mut self, address: SocketAddr) -> Self {
        self.bind = Some(address);
        self
    }

    /// Sets the node's zone, such as its data centre. Defaults to none. The cluster spreads the
    /// voters of each shard across zones.
    pub fn zone(mut self, zone: Zone) -> Self {
        self.zone = Some(zone);
        self
    }

    /// Sets the application's release number. Defaults to 0. Raise it whenever you change a state
    /// machine, its state or its commands.
    ///
    /// Once all nodes run a new release, the cluster [switches](crate::Node::active_release) to it,
    /// and each shard calls [`upgrade`](crate::StateMachine::upgrade). Older releases cannot start
    /// afterwards, unless you have [held the switch back](crate::Node::hold_release).
    pub const fn release(mut self, release: u64) -> Self {
        self.settings.release = release;
        self
    }

    /// Sets the size in bytes of the commands after which a shard takes a snapshot and shortens its
    /// log. Defaults to 1 MiB. A shard with a larger snapshot also waits until its new log entries
    /// are as large as that snapshot, counting 128 extra bytes for each entry. A
    /// [durable](DurableStateMachine) state is synced instead.
    pub const fn snapshot_after_bytes(mut self, bytes: u64) -> Self {
        self.settings.snapshot_after_bytes = bytes;
        self
    }

    /// Sets the limits of the session tables of new shards. This method is for Quicraft's own tests
    /// and is not a stable API.
    #[doc(hidden)]
    pub const fn session_limits(mut self, limits: SessionLimits) -> Self {
        self.settings.sessions = limits;
        self
    }

    /// Changes the manager's settings, such as the reserve of free disk space. Unlike a standalone
    /// manager, a node uses adaptive timing, and switches releases and balances leaders by itself.
    pub fn configure_manager(mut self, change: impl FnOnce(&mut RaftManagerConfig)) -> Self {
        change(&mut self.manager);
        self
    }

    /// Changes the transport's settings, such as the size limit of a command.
    pub fn configure_transport(mut self, change: impl FnOnce(&mut TransportConfig)) -> Self {
        change(&mut self.transport);
        self
    }
}
