//! The addresses of a cluster's nodes, and the configuration file of each node.
//!
//! Normally each node is configured with its peers' real addresses. A drill can give a node a wrong
//! address for a peer, or move a node without updating the others.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use quicraft_certs::CredentialFiles;
use serde::Serialize;

use crate::error::{ClusterError, file, system};
use crate::ports::Ports;

/// The cluster name used in every certificate.
pub const CLUSTER: &str = "kv-cluster.internal";

/// The openraft version, which determines the kind of node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum OpenRaft {
    /// `kv09` nodes, which use only the transport
    #[cfg_attr(feature = "openraft-09", value(name = "0.9"))]
    #[cfg_attr(not(feature = "openraft-09"), value(skip))]
    V09,
    /// `kv` nodes, which use the multi-group manager
    #[default]
    #[value(name = "0.10")]
    V010,
}

impl OpenRaft {
    /// Returns the version number, such as `0.10`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V09 => "0.9",
            Self::V010 => "0.10",
        }
    }

    /// Returns the hidden subcommand that runs a node of this version.
    pub const fn node_command(self) -> &'static str {
        match self {
            Self::V09 => "node-09",
            Self::V010 => "node",
        }
    }
}

/// The contents of a node's configuration file.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct NodeFile<'a> {
    cluster: &'a str,
    node: u64,
    data: &'a Path,
    listen: String,
    /// The address that peers use, if it differs from `listen`.
    advertise: Option<String>,
    http: String,
    peers: Vec<String>,
    groups: u64,
    ca: &'a Path,
    cert: &'a Path,
    key: &'a Path,
    crl: Option<&'a Path>,
    calls_per_second: u64,
    drill_changes: bool,
    #[serde(flatten)]
    tuning: Tuning,
}

/// Overrides for a node's settings. `None` keeps the node's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Tuning {
    /// Number of log entries after which a group takes a snapshot.
    pub snapshot_every: Option<u64>,
    /// Number of log entries to keep even though a snapshot covers them.
    pub keep_entries: Option<u64>,
    /// Size of the database cache, in MiB.
    pub cache_mib: Option<u64>,
    /// The heartbeat interval, in milliseconds.
    pub heartbeat_ms: Option<u64>,
    /// The minimum election timeout, in milliseconds.
    pub election_min_ms: Option<u64>,
    /// The maximum election timeout, in milliseconds.
    pub election_max_ms: Option<u64>,
    /// The free disk space below which new values are refused, in MiB.
    pub disk_reserve_mib: Option<u64>,
}

impl Tuning {
    /// Returns timeouts long enough that a busy machine causes no election and no link times out
    /// within 4 s. Drills that treat either as a failure use these.
    pub fn patient() -> Self {
        Self {
            heartbeat_ms: Some(200),
            election_min_ms: Some(1_000),
            election_max_ms: Some(2_000),
            ..Self::default()
        }
    }
}

/// The real addresses of a node.
#[derive(Debug, Clone, Copy)]
struct Place {
    host: Ipv4Addr,
    raft: u16,
    http: u16,
    /// The port of the proxy in front of the node, if any. Peers connect to this port instead.
    front: Option<u16>,
}

impl Place {
    /// Picks free ports on the loopback address.
    fn take(ports: &mut Ports) -> Result<Self, ClusterError> {
        Ok(Self {
            host: Ipv4Addr::LOCALHOST,
            raft: take(ports)?,
            http: take(ports)?,
            front: None,
        })
    }

    fn at(self, port: u16) -> String {
        format!("{}:{port}", self.host)
    }

    /// Returns the port that peers are configured to connect to.
    fn advertised(self) -> u16 {
        self.front.unwrap_or(self.raft)
    }
}

/// The addresses and settings of all nodes. IDs start at 1, and each node has a Raft port and an
/// HTTP port.
#[derive(Debug, Clone)]
#[must_use]
pub struct Layout {
    program: PathBuf,
    /// Runs the nodes with even IDs instead of `program`.
    mixed_with: Option<PathBuf>,
    groups: u64,
    places: BTreeMap<u64, Place>,
    /// Port overrides: for each `(node, peer)`, the port at which the node expects the peer.
    overrides: BTreeMap<(u64, u64), u16>,
    ports: Ports,
    /// Rate of application calls (outside Raft) that each node makes.
    calls_per_second: u64,
    /// Whether nodes accept requests to abort during a membership change.
    drill_changes: bool,
    tuning: Tuning,
    openraft: OpenRaft,
    /// The last node ID assigned. IDs are never reused.
    last: u64,
}

impl Layout {
    /// Creates a layout of `nodes` nodes on currently free ports, to be run by the current
    /// executable.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::System`] if no port is free or the executable's path is unknown.
    pub fn new(nodes: u64, groups: u64) -> Result<Self, ClusterError> {
        let program = std::env::current_exe().map_err(system("the path of this program"))?;
        let mut ports = Ports::default();
        let mut places = BTreeMap::new();
        for id in 1..=nodes {
            places.insert(id, Place::take(&mut ports)?);
        }
        Ok(Self {
            program,
            mixed_with: None,
            groups,
            places,
            overrides: BTreeMap::new(),
            ports,
            calls_per_second: 0,
            drill_changes: false,
            tuning: Tuning::default(),
            openraft: OpenRaft::default(),
            last: nodes,
        })
    }

    /// Sets the executable that runs the nodes. It must support the hidden node subcommand.
    pub fn run_by(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = program.into();
        self
    }

    /// Sets another executable that runs the nodes with even IDs.
    pub fn mixed_with(mut self, program: Option<PathBuf>) -> Self {
        self.mixed_with = program;
        self
    }

    /// Returns the executable that runs the node with the given ID.
    pub fn program_of(&self, node: u64) -> &Path {
        let other = self.mixed_with.as_ref().filter(|_| node.is_multiple_of(2));
        other.unwrap_or(&self.program)
    }

    /// Sets how many application calls (outside Raft) each node makes to its peers per second.
    pub const fn calling(mut self, calls_per_second: u64) -> Self {
        self.calls_per_second = calls_per_second;
        self
    }

    /// Lets nodes accept requests to abort during a membership change.
    pub const fn drilling_changes(mut self) -> Self {
        self.drill_changes = true;
        self
    }

    /// Overrides the settings of every node.
    pub const fn tuned(mut self, tuning: Tuning) -> Self {
        self.tuning = tuning;
        self
    }

    /// Sets the openraft version that the nodes run.
    pub const fn running(mut self, openraft: OpenRaft) -> Self {
        self.openraft = openraft;
        self
    }

    /// Returns the openraft version that the nodes run.
    pub const fn openraft(&self) -> OpenRaft {
        self.openraft
    }

    /// Gives each node a front port that its peers connect to. A proxy must forward packets from
    /// there.
    ///
    /// # Errors
    ///
    /// See [`Layout::new`].
    pub(super) fn behind_fronts(mut self) -> Result<Self, ClusterError> {
        for place in self.places.values_mut() {
            place.front = Some(take(&mut self.ports)?);
        }
        Ok(self)
    }

    /// Returns the ID, front port and real port of each node that has a front port.
    pub(super) fn fronts(&self) -> Vec<(u64, u16, u16)> {
        let all = self.places.iter();
        all.filter_map(|(&id, place)| Some((id, place.front?, place.raft)))
            .collect()
    }

    /// Gives each node the IP address that `host` returns for its ID.
    pub(super) fn on_hosts(mut self, host: impl Fn(u64) -> Ipv4Addr) -> Self {
        for (&id, place) in &mut self.places {
            place.host = host(id);
        }
        self
    }

    /// Configures `node` to expect `peer` at `port`.
    pub fn telling(mut self, node: u64, peer: u64, port: u16) -> Self {
        self.overrides.insert((node, peer), port);
        self
    }

    /// Returns a copy of this layout on newly chosen free ports. Port overrides are kept.
    ///
    /// # Errors
    ///
    /// See [`Layout::new`].
    pub fn redrawn(&self) -> Result<Self, ClusterError> {
        let nodes = self.places.len() as u64;
        let drawn = Self::new(nodes, self.groups)?;
        Ok(Self {
            overrides: self.overrides.clone(),
            program: self.program.clone(),
            mixed_with: self.mixed_with.clone(),
            calls_per_second: self.calls_per_second,
            drill_changes: self.drill_changes,
            tuning: self.tuning,
            openraft: self.openraft,
            ..drawn
        })
    }

    /// Adds a node and returns its ID. IDs are not reused because a removed node may never rejoin.
    pub(super) fn add(&mut self) -> Result<u64, ClusterError> {
        let id = self.last + 1;
        self.places.insert(id, Place::take(&mut self.ports)?);
        self.last = id;
        Ok(id)
    }

    /// Removes a node, so that configurations written later omit it.
    pub(super) fn remove(&mut self, node: u64) {
        self.places.remove(&node);
    }

    /// Returns a node's advertised Raft address and its HTTP address, each as `host:port`.
    pub(super) fn addresses(&self, node: u64) -> Option<(String, String)> {
        let place = self.places.get(&node)?;
        Some((place.at(place.advertised()), place.at(place.http)))
    }

    /// Moves a node to a new Raft port. The other nodes keep the old port in their configuration.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::System`] if no port is free.
    pub(super) fn relocate(&mut self, node: u64) -> Result<(), ClusterError> {
        let port = take(&mut self.ports)?;
        let Some(place) = self.places.get_mut(&node) else {
            return Ok(());
        };
        let old = std::mem::replace(&mut place.raft, port);
        for &other in self.places.keys().filter(|&&other| other != node) {
            self.overrides.entry((other, node)).or_insert(old);
        }
        Ok(())
    }

    /// Returns the layout for a second process with the ID `node`, on ports that no other node
    /// knows.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::System`] if no port is free.
    pub(super) fn with_twin(&self, node: u64) -> Result<Self, ClusterError> {
        let mut twin = self.clone();
        let place = Place::take(&mut twin.ports)?;
        twin.places.insert(node, place);
        Ok(twin)
    }

    /// Returns the base URL of `node`, as `http://host:port`.
    pub fn url(&self, node: u64) -> Option<String> {
        let place = self.places.get(&node)?;
        Some(format!("http://{}", place.at(place.http)))
    }

    /// Returns the executable that runs the nodes.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Returns the number of Raft groups on each node.
    pub const fn groups(&self) -> u64 {
        self.groups
    }

    /// Returns the IDs of all nodes.
    pub fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.places.keys().copied()
    }

    /// Returns the base URL of each node, as `http://host:port`.
    pub fn urls(&self) -> Vec<String> {
        let urls = self.places.values();
        urls.map(|place| format!("http://{}", place.at(place.http)))
            .collect()
    }

    /// Returns the UDP ports that the nodes actually bind.
    pub fn raft_ports(&self) -> Vec<u16> {
        self.places.values().map(|place| place.raft).collect()
    }

    /// Writes the configuration file of `node` into `folder`, with `data` as its data directory.
    pub(super) fn write(
        &self,
        node: u64,
        folder: &Path,
        data: &Path,
        certificates: &CredentialFiles,
    ) -> Result<(), ClusterError> {
        let Some(own) = self.places.get(&node) else {
            return Ok(());
        };
        let peers = self.places.iter().filter(|&(&peer, _)| peer != node);
        let peers = peers.map(|(&peer, place)| {
            let raft = self.overrides.get(&(node, peer)).copied();
            let raft = place.at(raft.unwrap_or(place.advertised()));
            format!("{peer}={raft}@{}", place.at(place.http))
        });
        let text = toml::to_string(&NodeFile {
            cluster: CLUSTER,
            node,
            data,
            listen: own.at(own.raft),
            advertise: own.front.map(|front| own.at(front)),
            http: own.at(own.http),
            peers: peers.collect(),
            groups: self.groups,
            ca: &certificates.ca,
            cert: &certificates.cert,
            key: &certificates.key,
            crl: certificates.crl.as_deref(),
            calls_per_second: self.calls_per_second,
            drill_changes: self.drill_changes,
            tuning: self.tuning,
        })?;
        let path = folder.join("node.toml");
        fs::write(&path, text).map_err(file("write", &path))
    }
}

fn take(ports: &mut Ports) -> Result<u16, ClusterError> {
    ports.take().map_err(system("a free port"))
}
