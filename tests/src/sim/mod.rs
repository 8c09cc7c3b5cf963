//! An application on the bare transport, and the tools of the transport's scenario tests.
//!
//! - [`SimSpec`]: the number of nodes and groups, the network conditions and the timing.
//! - [`SimCluster`]: a [`Cluster`](crate::cluster::Cluster) whose nodes are [`SimNode`]s.
//! - [`Schedule`]: a random sequence of faults, generated from a seed.
//! - [`Callers`]: continuous calls between all nodes, with the outcome of each.
//! - [`Latencies`]: latency samples of calls and commits.
//! - [`Sink`]: an application service that echoes calls and consumes transfers at a limited rate.
//! - [`Stranger`]: a plain QUIC client with a certificate, which sends valid or invalid raw bytes.
//! - [`Attacker`]: a host that starts handshakes and never completes them.

mod attacker;
mod callers;
mod cluster;
mod hello;
mod latencies;
mod schedule;
mod sink;
mod spec;
mod stranger;

pub use self::attacker::Attacker;
pub use self::callers::{Called, Callers, Calls};
pub use self::cluster::{BareApp, SimCluster, SimNode, start_raft};
pub use self::hello::{RawHello, confirm};
pub use self::latencies::Latencies;
pub use self::schedule::{Schedule, Step};
pub use self::sink::{ECHO, STORE, Sink, send_zeros};
pub use self::spec::{Families, HOLE, SimSpec};
pub use self::stranger::{STRANGER, Stranger};
