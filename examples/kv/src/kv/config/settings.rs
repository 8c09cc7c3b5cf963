//! The raw, unvalidated settings from a TOML file or the command line.
//!
//! Both sources use the same names, so each setting is declared once. Flags override the file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quicraft_manager::zones::Zone;
use quicraft_small_examples::text_file::read_text;
use serde::Deserialize;

use super::ConfigError;

/// A node's settings before validation. Every field is optional at this stage.
#[derive(Debug, Clone, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
#[must_use]
pub struct Settings {
    /// Name of the cluster, which must match the cluster name in the certificates
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// This node's ID (1 or greater), which must match the ID in its certificate
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    /// Data directory; created if it does not exist
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// UDP address to listen on for other nodes
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// TCP address to serve HTTP on
    #[arg(long, value_name = "IP:PORT")]
    pub http: Option<SocketAddr>,
    /// Address at which other nodes reach this node, if different from --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address at which HTTP clients reach this node, if different from --http
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise_http: Option<String>,
    /// Another node of the cluster; repeat for each peer
    #[arg(long = "peer", value_name = "ID=RAFT_HOST:PORT@HTTP_HOST:PORT")]
    #[serde(default)]
    pub peers: Vec<String>,
    /// This node's zone, such as a rack or a data centre. Voters are spread across zones
    #[arg(long, value_name = "NAME")]
    pub zone: Option<Zone>,
    /// Number of Raft groups that the keys are divided among when a new cluster is created
    /// [default: 16]
    #[arg(long, value_name = "NUMBER")]
    pub groups: Option<u64>,
    /// The cluster's CA certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// This node's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// This node's private key (PEM)
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// File with one certificate revocation list per CA (PEM) [default: crl.pem next to --ca, as soon
    /// as it exists]
    #[arg(long, value_name = "FILE")]
    pub crl: Option<PathBuf>,
    /// Accept a key file that other users can read, as in a Kubernetes Secret with fsGroup
    /// [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub allow_insecure_key_permissions: Option<bool>,
    /// Shortest silence in milliseconds after which a node counts as failed. The timeout grows by
    /// itself on slow networks [default: 450]
    #[arg(long, value_name = "MS")]
    pub failure_timeout_ms: Option<u64>,
    /// Use fixed timing with this heartbeat interval in milliseconds, which should be at least twice
    /// the round-trip time [default: adaptive timing, or 200 if an election timeout is set]
    #[arg(long, value_name = "MS")]
    pub heartbeat_ms: Option<u64>,
    /// Use fixed timing with this minimum election timeout in milliseconds [default: adaptive timing,
    /// or 1000 if --heartbeat-ms or --election-max-ms is set]
    #[arg(long, value_name = "MS")]
    pub election_min_ms: Option<u64>,
    /// Use fixed timing with this maximum election timeout in milliseconds [default: adaptive timing,
    /// or 2000 if --heartbeat-ms or --election-min-ms is set]
    #[arg(long, value_name = "MS")]
    pub election_max_ms: Option<u64>,
    /// Run a pre-vote before starting an election. Adaptive timing always does [default: true]
    #[arg(long, value_name = "BOOL")]
    pub pre_vote: Option<bool>,
    /// Number of log entries after which a group builds a snapshot. The snapshot is postponed until
    /// the new entries add up to the size of the previous snapshot [default: 20000]
    #[arg(long, value_name = "ENTRIES")]
    pub snapshot_every: Option<u64>,
    /// Number of log entries to keep after they have been included in a snapshot [default: 1000]
    #[arg(long, value_name = "ENTRIES")]
    pub keep_entries: Option<u64>,
    /// Timeout of a client request in milliseconds [default: 5000]
    #[arg(long, value_name = "MS")]
    pub request_timeout_ms: Option<u64>,
    /// Maximum number of concurrent requests that read or write a key [default: 1024]
    #[arg(long, value_name = "NUMBER")]
    pub max_requests: Option<usize>,
    /// Maximum number of client connections. The limit is at most three quarters of the file
    /// descriptor limit [default: 10000]
    #[arg(long, value_name = "NUMBER")]
    pub max_connections: Option<u64>,
    /// Time in milliseconds after which an idle client connection is closed [default: 120000]
    #[arg(long, value_name = "MS")]
    pub idle_timeout_ms: Option<u64>,
    /// Free disk space in MiB below which new values are refused [default: 1024, or a third of a
    /// disk that is smaller than 3 GiB]
    #[arg(long, value_name = "MIB")]
    pub disk_reserve_mib: Option<u64>,
    /// Time in milliseconds that a disk operation may take before the node is not ready and gives
    /// up its leaderships [default: 4000]
    #[arg(long, value_name = "MS")]
    pub disk_deadline_ms: Option<u64>,
    /// Size of the database cache in MiB [default: 32]
    #[arg(long, value_name = "MIB")]
    pub cache_mib: Option<usize>,
    /// Refuse backups and changes to the cluster on the HTTP port, so that they need the socket in
    /// the data directory. With false, any client can download all data and remove nodes
    /// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub read_only_admin: Option<bool>,
    /// Number of echo calls per second to send to the other nodes, for fault-injection tests
    /// [default: 0]
    #[arg(long, value_name = "NUMBER", hide = true)]
    pub calls_per_second: Option<u64>,
    /// Allow a membership request to crash this node partway through the change, for
    /// fault-injection tests [default: false]
    #[arg(long, value_name = "BOOL", hide = true, num_args = 0..=1, default_missing_value = "true")]
    pub drill_changes: Option<bool>,
    /// Release number to announce instead of the real one, for fault-injection tests
    #[arg(long, value_name = "NUMBER", hide = true)]
    pub drill_release: Option<u64>,
}

impl Settings {
    /// Reads settings from a TOML file.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::ReadFile`] if the file cannot be read, or [`ConfigError::ParseFile`],
    /// with the line and column, if it cannot be parsed.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path).map_err(|source| ConfigError::ReadFile {
            path: path.to_owned(),
            source,
        })?;
        Self::from_toml(&text).map_err(|source| ConfigError::ParseFile {
            path: path.to_owned(),
            source: Box::new(source),
        })
    }

    /// Parses settings from TOML text.
    ///
    /// # Errors
    ///
    /// Returns the parser's error for invalid TOML, an unknown name or a value of the wrong type.
    pub fn from_toml(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }

    /// Returns these settings, with each missing value taken from `other`. Peer lists are not
    /// merged: the peers in `other` are used only if `self` has no peers.
    pub fn or(self, other: Self) -> Self {
        Self {
            cluster: self.cluster.or(other.cluster),
            node: self.node.or(other.node),
            data: self.data.or(other.data),
            listen: self.listen.or(other.listen),
            http: self.http.or(other.http),
            advertise: self.advertise.or(other.advertise),
            advertise_http: self.advertise_http.or(other.advertise_http),
            peers: if self.peers.is_empty() {
                other.peers
            } else {
                self.peers
            },
            groups: self.groups.or(other.groups),
            ca: self.ca.or(other.ca),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
            crl: self.crl.or(other.crl),
            allow_insecure_key_permissions: self
                .allow_insecure_key_permissions
                .or(other.allow_insecure_key_permissions),
            zone: self.zone.or(other.zone),
            heartbeat_ms: self.heartbeat_ms.or(other.heartbeat_ms),
            failure_timeout_ms: self.failure_timeout_ms.or(other.failure_timeout_ms),
            election_min_ms: self.election_min_ms.or(other.election_min_ms),
            election_max_ms: self.election_max_ms.or(other.election_max_ms),
            pre_vote: self.pre_vote.or(other.pre_vote),
            snapshot_every: self.snapshot_every.or(other.snapshot_every),
            keep_entries: self.keep_entries.or(other.keep_entries),
            request_timeout_ms: self.request_timeout_ms.or(other.request_timeout_ms),
            max_requests: self.max_requests.or(other.max_requests),
            max_connections: self.max_connections.or(other.max_connections),
            idle_timeout_ms: self.idle_timeout_ms.or(other.idle_timeout_ms),
            disk_reserve_mib: self.disk_reserve_mib.or(other.disk_reserve_mib),
            disk_deadline_ms: self.disk_deadline_ms.or(other.disk_deadline_ms),
            cache_mib: self.cache_mib.or(other.cache_mib),
            read_only_admin: self.read_only_admin.or(other.read_only_admin),
            calls_per_second: self.calls_per_second.or(other.calls_per_second),
            drill_release: self.drill_release.or(other.drill_release),
            drill_changes: self.drill_changes.or(other.drill_changes),
        }
    }
}
