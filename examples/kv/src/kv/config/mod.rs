//! The validated configuration of a node, with all defaults filled in.
//!
//! Validation opens no file other than the configuration file. Each mistake is reported as a typed
//! error that says how to fix it.

mod address;
mod error;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quicraft_manager::RaftManagerConfig;
use quicraft_manager::raft_config::datacenter;
use quicraft_manager::zones::Zone;

use super::http::ConnectionLimits;
use super::status::millis;
use super::store::limits::SHARDS;
use super::types::{KvNode, RELEASE};

pub use self::address::{AddressError, check_address};
pub use self::error::ConfigError;
pub use self::settings::Settings;

/// The maximum number of nodes in a cluster, including this node.
///
/// The limit only guards against a faulty peer list. Each additional voter slows Raft down, so a
/// practical cluster is much smaller.
const NODES: usize = 64;

/// The number of bytes in a mebibyte.
const MIB: u64 = 1024 * 1024;

/// The paths of this node's credential files. Validation does not open them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateFiles {
    /// The cluster's CA certificate.
    pub ca: PathBuf,
    /// This node's certificate.
    pub cert: PathBuf,
    /// This node's private key.
    pub key: PathBuf,
    /// The certificate revocation lists (CRLs). If `None`, `crl.pem` next to the CA bundle is used
    /// as soon as it exists.
    pub crl: Option<PathBuf>,
    /// Whether to accept a key file that other users can read. Defaults to `false`.
    pub allow_insecure_key_permissions: bool,
}

/// The Raft settings, which apply to all groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftTimes {
    /// Whether timeouts follow the measured round-trip times. This is the default, unless one of
    /// the next three settings is given. With adaptive timing, those settings apply only to
    /// communication with peers that use fixed timing.
    pub adaptive: bool,
    /// With adaptive timing, the shortest silence after which a peer counts as failed. Defaults to
    /// 450 ms.
    pub failure_timeout_min: Duration,
    /// The heartbeat interval. Defaults to 75 ms, as in `raft_config::datacenter`.
    pub heartbeat: Duration,
    /// The minimum election timeout. Defaults to 160 ms.
    pub election_min: Duration,
    /// The maximum election timeout. Defaults to 280 ms.
    pub election_max: Duration,
    /// Whether a node runs a pre-vote before it starts an election. Defaults to `true`.
    pub pre_vote: bool,
    /// The number of log entries after which a group builds a snapshot. Defaults to 20,000. The
    /// snapshot is postponed until the new entries add up to at least the size of the previous
    /// snapshot.
    pub snapshot_every: u64,
    /// The number of log entries to keep after they have been included in a snapshot. Defaults to
    /// 1,000. A follower that is behind by fewer entries can catch up without a snapshot.
    pub keep_entries: u64,
}

/// A complete, validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The cluster's name.
    pub cluster: String,
    /// This node's ID.
    pub node: u64,
    /// This node's data directory.
    pub data: PathBuf,
    /// The UDP address to listen on for other nodes.
    pub listen: SocketAddr,
    /// The TCP address to serve HTTP on.
    pub http: SocketAddr,
    /// The advertised addresses of all nodes, including this one, by node ID.
    pub nodes: BTreeMap<u64, KvNode>,
    /// This node's zone, if it has one.
    pub zone: Option<Zone>,
    /// The number of shard groups to create when the cluster is bootstrapped. Their group IDs start
    /// at 0.
    pub groups: u64,
    /// This node's credential files.
    pub certificates: CertificateFiles,
    /// The Raft settings.
    pub raft: RaftTimes,
    /// The default timeout of a client request. Defaults to 5 s.
    pub request_timeout: Duration,
    /// The maximum number of concurrent client requests that read or write a key. Defaults to
    /// 1,024. Further requests get a 503 response. Each request may hold a value in memory, so this
    /// setting also limits memory use.
    pub max_requests: usize,
    /// The limits on client connections.
    pub connections: ConnectionLimits,
    /// The free disk space in bytes below which new values are refused, or `None` for the manager's
    /// default.
    pub disk_reserve_bytes: Option<u64>,
    /// How long a disk operation may take before the node is not ready. Defaults to 4 s.
    pub disk_deadline: Duration,
    /// The size of the database cache, in bytes. Defaults to 32 MiB.
    pub cache_bytes: usize,
    /// The number of echo calls per second that this node sends to its peers, for fault-injection
    /// tests. Defaults to 0.
    pub calls_per_second: u64,
    /// Whether a request to change the membership may instruct this node to crash partway through
    /// the change. This is meant for fault-injection tests. Defaults to `false`.
    pub drill_changes: bool,
    /// Whether the HTTP port refuses backups and changes to the cluster. Defaults to `true`.
    pub read_only_admin: bool,
    /// The release number that this node announces. It differs from [`RELEASE`] only in
    /// fault-injection tests.
    pub release: u64,
}

impl Config {
    /// Validates `settings` and fills in the defaults.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] for the first problem found.
    pub fn new(settings: Settings) -> Result<Self, ConfigError> {
        let cluster = required("cluster", settings.cluster.clone())?;
        if cluster.is_empty() {
            return Err(ConfigError::Empty { name: "cluster" });
        }
        let node = required("node", settings.node)?;
        if node == 0 {
            return Err(ConfigError::NodeIdZero {
                setting: "--node".to_owned(),
            });
        }
        let listen = required("listen", settings.listen)?;
        let http = required("http", settings.http)?;
        let raft_at = advertised(settings.advertise.clone(), listen, "listen", "advertise")?;
        let http_at = advertised(
            settings.advertise_http.clone(),
            http,
            "http",
            "advertise-http",
        )?;
        let own = KvNode::new(raft_at, http_at);
        let request_timeout = ranged(
            "request-timeout-ms",
            settings.request_timeout_ms,
            5000,
            1..=600_000,
        )?;
        let cache = ranged(
            "cache-mib",
            settings.cache_mib.map(|mib| mib as u64),
            32,
            1..=65_536,
        )?;
        let max_requests = ranged(
            "max-requests",
            settings.max_requests.map(|number| number as u64),
            1024,
            1..=65_536,
        )?;
        let calls_per_second =
            ranged("calls-per-second", settings.calls_per_second, 0, 0..=10_000)?;
        Ok(Self {
            calls_per_second,
            release: settings.drill_release.unwrap_or(RELEASE),
            read_only_admin: settings.read_only_admin.unwrap_or(true),
            drill_changes: settings.drill_changes.unwrap_or(false),
            max_requests: usize::try_from(max_requests).unwrap_or(usize::MAX),
            nodes: nodes(node, own, &settings.peers)?,
            groups: ranged("groups", settings.groups, 16, 1..=SHARDS as u64)?,
            raft: raft_times(&settings)?,
            zone: settings.zone.clone(),
            connections: connection_limits(&settings)?,
            disk_reserve_bytes: disk_reserve(&settings)?,
            disk_deadline: disk_deadline(&settings)?,
            data: data_folder(settings.data)?,
            certificates: CertificateFiles {
                ca: required("ca", settings.ca)?,
                cert: required("cert", settings.cert)?,
                key: required("key", settings.key)?,
                crl: settings.crl,
                allow_insecure_key_permissions: settings
                    .allow_insecure_key_permissions
                    .unwrap_or(false),
            },
            request_timeout: Duration::from_millis(request_timeout),
            cache_bytes: usize::try_from(cache.saturating_mul(MIB)).unwrap_or(usize::MAX),
            cluster,
            node,
            listen,
            http,
        })
    }

    /// Returns this node's advertised addresses.
    pub fn own(&self) -> KvNode {
        self.nodes.get(&self.node).cloned().unwrap_or_default()
    }
}

fn required<T>(name: &'static str, value: Option<T>) -> Result<T, ConfigError> {
    value.ok_or(ConfigError::Missing { name })
}

/// Rejects an empty path, which would put the node's files in the working directory.
fn data_folder(path: Option<PathBuf>) -> Result<PathBuf, ConfigError> {
    let path = required("data", path)?;
    if path.as_os_str().is_empty() {
        return Err(ConfigError::Empty { name: "data" });
    }
    Ok(path)
}

fn ranged(
    name: &'static str,
    value: Option<u64>,
    default: u64,
    range: std::ops::RangeInclusive<u64>,
) -> Result<u64, ConfigError> {
    let value = value.unwrap_or(default);
    if range.contains(&value) {
        Ok(value)
    } else {
        Err(ConfigError::OutOfRange {
            name,
            value,
            min: *range.start(),
            max: *range.end(),
        })
    }
}

fn connection_limits(settings: &Settings) -> Result<ConnectionLimits, ConfigError> {
    let default = ConnectionLimits::default();
    let count = ranged(
        "max-connections",
        settings.max_connections,
        default.connections_max as u64,
        1..=1_000_000,
    )?;
    let idle = ranged(
        "idle-timeout-ms",
        settings.idle_timeout_ms,
        millis(default.idle_timeout),
        1..=86_400_000,
    )?;
    Ok(ConnectionLimits {
        connections_max: usize::try_from(count).unwrap_or(usize::MAX),
        idle_timeout: Duration::from_millis(idle),
    })
}

fn disk_reserve(settings: &Settings) -> Result<Option<u64>, ConfigError> {
    if settings.disk_reserve_mib.is_none() {
        return Ok(None);
    }
    let mib_max = 1 << 30;
    let mib = ranged(
        "disk-reserve-mib",
        settings.disk_reserve_mib,
        0,
        0..=mib_max,
    )?;
    Ok(Some(mib * MIB))
}

fn disk_deadline(settings: &Settings) -> Result<Duration, ConfigError> {
    let default = millis(RaftManagerConfig::default().disk_deadline);
    ranged(
        "disk-deadline-ms",
        settings.disk_deadline_ms,
        default,
        1..=60_000,
    )
    .map(Duration::from_millis)
}

fn checked(setting: String, address: &str) -> Result<String, ConfigError> {
    match check_address(address) {
        Ok(()) => Ok(address.to_owned()),
        Err(reason) => Err(ConfigError::MalformedAddress {
            setting,
            address: address.to_owned(),
            reason,
        }),
    }
}

/// Returns the address at which others should reach this node. This is the configured address
/// `set`, or the listen address if `set` is `None`.
fn advertised(
    set: Option<String>,
    listen: SocketAddr,
    setting: &'static str,
    advertise: &'static str,
) -> Result<String, ConfigError> {
    match set {
        Some(address) => checked(format!("--{advertise}"), &address),
        None if listen.ip().is_unspecified() || listen.port() == 0 => {
            Err(ConfigError::NothingToAdvertise {
                setting,
                listen,
                advertise,
            })
        }
        None => Ok(listen.to_string()),
    }
}

fn nodes(node: u64, own: KvNode, peers: &[String]) -> Result<BTreeMap<u64, KvNode>, ConfigError> {
    let mut nodes = BTreeMap::from([(node, own)]);
    for peer in peers {
        let (id, addresses) = parse_peer(peer)?;
        if id == node {
            return Err(ConfigError::OwnIdAmongPeers {
                id,
                peer: peer.clone(),
            });
        }
        check_unused(&nodes, id, &addresses, "raft", |node| &node.raft)?;
        check_unused(&nodes, id, &addresses, "http", |node| &node.http)?;
        if nodes.insert(id, addresses).is_some() {
            return Err(ConfigError::DuplicateId { id });
        }
    }
    if nodes.len() > NODES {
        return Err(ConfigError::TooManyNodes { nodes: nodes.len() });
    }
    Ok(nodes)
}

/// Checks that none of the other `nodes` has the same address as the `new` node `id`. `address_of`
/// selects the kind of address, and `what` names it.
fn check_unused(
    nodes: &BTreeMap<u64, KvNode>,
    id: u64,
    new: &KvNode,
    what: &'static str,
    address_of: fn(&KvNode) -> &String,
) -> Result<(), ConfigError> {
    let address = address_of(new);
    for (&other_id, other) in nodes {
        if other_id != id && address_of(other).eq_ignore_ascii_case(address) {
            return Err(ConfigError::DuplicateAddress {
                what,
                address: address.clone(),
                first: other_id,
                second: id,
            });
        }
    }
    Ok(())
}

fn parse_peer(peer: &str) -> Result<(u64, KvNode), ConfigError> {
    let malformed = || ConfigError::MalformedPeer {
        peer: peer.to_owned(),
    };
    let (id, addresses) = peer.split_once('=').ok_or_else(malformed)?;
    let (raft, http) = addresses.split_once('@').ok_or_else(malformed)?;
    let id: u64 = id.parse().map_err(|_| malformed())?;
    let setting = || format!("--peer {peer}");
    if id == 0 {
        return Err(ConfigError::NodeIdZero { setting: setting() });
    }
    Ok((
        id,
        KvNode::new(checked(setting(), raft)?, checked(setting(), http)?),
    ))
}

fn raft_times(settings: &Settings) -> Result<RaftTimes, ConfigError> {
    let day_ms = 24 * 60 * 60 * 1000;
    let adaptive = settings.heartbeat_ms.is_none()
        && settings.election_min_ms.is_none()
        && settings.election_max_ms.is_none();
    if !adaptive && settings.failure_timeout_ms.is_some() {
        return Err(ConfigError::MixedTiming);
    }
    let failure = ranged(
        "failure-timeout-ms",
        settings.failure_timeout_ms,
        450,
        30..=600_000,
    )?;

    // With fixed timing, unset values get the slower defaults that existing configuration files
    // were written for. With adaptive timing, they get the defaults of version 0.1.1, so that peers
    // on that version receive heartbeats as often as they expect.
    let mut defaults = datacenter();
    if !adaptive {
        defaults.heartbeat_interval = 200;
        defaults.election_timeout_min = 1_000;
        defaults.election_timeout_max = 2_000;
    }
    let heartbeat = ranged(
        "heartbeat-ms",
        settings.heartbeat_ms,
        defaults.heartbeat_interval,
        1..=day_ms,
    )?;
    let min = ranged(
        "election-min-ms",
        settings.election_min_ms,
        defaults.election_timeout_min,
        1..=day_ms,
    )?;
    let max = ranged(
        "election-max-ms",
        settings.election_max_ms,
        defaults.election_timeout_max,
        1..=day_ms,
    )?;
    if heartbeat >= min || min >= max {
        return Err(ConfigError::Times {
            heartbeat,
            min,
            max,
        });
    }
    let entries_max = 1_000_000_000;
    Ok(RaftTimes {
        adaptive,
        failure_timeout_min: Duration::from_millis(failure),
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(min),
        election_max: Duration::from_millis(max),
        pre_vote: settings.pre_vote.unwrap_or(true),
        snapshot_every: ranged(
            "snapshot-every",
            settings.snapshot_every,
            20_000,
            1..=entries_max,
        )?,
        keep_entries: ranged("keep-entries", settings.keep_entries, 1000, 0..=entries_max)?,
    })
}
