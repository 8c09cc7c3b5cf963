//! The configuration of a simulated cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::Config;
use quicraft_certs::WallClock;
use quicraft_transport::internal::frame::Versions;
use quicraft_transport::openraft_010::RaftTiming;
use quicraft_transport::{Dial, PeerAddress, TransportConfig};

use crate::switch::Conditions;

/// The address families that a node uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Families {
    /// IPv4 only.
    #[default]
    V4,
    /// IPv6 only.
    V6,
    /// One dual-stack socket.
    Both,
}

/// How long a firewall accepts responses after an outgoing datagram. This is typical for UDP.
pub const HOLE: Duration = Duration::from_secs(30);

/// The configuration of a cluster. Set the fields before calling
/// [`SimCluster::start`](super::SimCluster::start).
#[derive(Debug, Clone)]
#[must_use]
pub struct SimSpec {
    /// The number of nodes. IDs start at 1.
    pub nodes: u64,
    /// The number of Raft groups. IDs start at 1, and every node votes in every group. With 0,
    /// nodes run only a transport.
    pub groups: u64,
    /// The seed for the network.
    pub seed: u64,
    /// The network conditions on every path.
    pub conditions: Conditions,
    /// Settings of every group.
    pub raft: Config,
    /// Settings of every transport.
    pub transport: TransportConfig,
    /// Whether nodes store their incarnation on disk, so that the epoch and keys survive a crash.
    pub persisted: bool,
    /// The clock used to issue and validate certificates.
    pub clock: WallClock,
    /// If set, every node serves a [`Sink`](super::Sink) that stores this many bytes per second and
    /// survives its crashes.
    pub echo: Option<u64>,
    /// When nodes dial each other.
    pub dial: Dial,
    /// Whether rosters hold names instead of addresses.
    pub named: bool,
    /// The address families of each node that is not IPv4-only.
    pub families: BTreeMap<u64, Families>,
    /// Pairs in which only the first node can open a connection. It is behind a firewall that
    /// accepts responses for [`HOLE`] after each outgoing datagram.
    pub guarded: Vec<(u64, u64)>,
    /// The protocol versions of each node that does not use this build's default.
    pub versions: BTreeMap<u64, Versions>,
    /// The application release of each node that reports one.
    pub releases: BTreeMap<u64, u64>,
    /// The roster addresses of each node whose advertised and bound addresses differ.
    pub advertised: BTreeMap<u64, Vec<PeerAddress>>,
}

impl SimSpec {
    /// Describes a cluster on a lossless network with this round-trip time. Incarnations are stored
    /// on disk, and the timing is that of the example applications: heartbeat 200 ms, election
    /// timeout 1,000 to 2,000 ms.
    pub fn new(nodes: u64, groups: u64, round_trip: Duration) -> Self {
        Self {
            nodes,
            groups,
            seed: 1,
            conditions: Conditions::delayed(round_trip / 2),
            raft: crate::raft::config(),
            transport: TransportConfig::default(),
            persisted: true,
            clock: WallClock::system(),
            echo: None,
            dial: Dial::Eager,
            named: false,
            families: BTreeMap::new(),
            guarded: Vec::new(),
            versions: BTreeMap::new(),
            releases: BTreeMap::new(),
            advertised: BTreeMap::new(),
        }
        .timed_as(crate::raft::config())
    }

    /// Uses Raft timing for data centres 100 ms apart: heartbeat 400 ms, election timeout 1,600 to
    /// 3,200 ms.
    pub fn wide(self) -> Self {
        let raft = Config {
            heartbeat_interval: 400,
            election_timeout_min: 1_600,
            election_timeout_max: 3_200,
            ..crate::raft::config()
        };
        self.timed_as(raft)
    }

    /// Sets the network conditions on every path.
    pub fn on(mut self, conditions: Conditions) -> Self {
        self.conditions = conditions;
        self
    }

    /// Makes every node serve a sink.
    pub const fn echoing(self) -> Self {
        self.echoing_at(1 << 20)
    }

    /// Makes every node serve a sink that stores transfers at this rate.
    pub const fn echoing_at(mut self, bytes_per_second: u64) -> Self {
        self.echo = Some(bytes_per_second);
        self
    }

    /// Sets the seed for the network.
    pub const fn seeded(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets the clock used for certificates.
    pub fn by_clock(mut self, clock: WallClock) -> Self {
        self.clock = clock;
        self
    }

    /// Sets the Raft configuration and derives the link timing from it.
    pub fn timed_as(mut self, raft: Config) -> Self {
        self.transport = self.transport.with_timing(RaftTiming::derive(&raft));
        self.raft = raft;
        self
    }
}
