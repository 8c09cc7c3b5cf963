//! Complete clusters on the switch. The transport, TLS and openraft are real, and only the network
//! and the disks are simulated.
//!
//! This module starts, crashes and restarts nodes, and waits for them to agree. It uses the
//! transport as an application would.
//!
//! - [`SimSpec`]: the number of nodes and groups, the network conditions and the timing.
//! - [`SimCluster`]: the nodes and the operations that a test performs on them.
//! - [`Names`]: the resolver for host names in rosters.
//! - [`SimNode`]: one running node, with its transport and its groups.
//! - [`Schedule`]: a random sequence of faults, generated from a seed.
//! - [`Callers`]: continuous calls between all nodes, with the outcome of each.
//! - [`Terms`]: the term of every group on every node, for detecting elections.
//! - [`Latencies`]: latency samples of calls and commits.
//! - [`Sink`]: an application service that echoes calls and consumes transfers at a limited rate.
//! - [`Saturation`]: measures heartbeat latency on a link saturated with snapshots or appends.
//! - [`Stranger`]: a plain QUIC client with a certificate, which sends valid or invalid raw bytes.
//! - [`Attacker`]: a host that starts handshakes and never completes them.

mod attacker;
mod callers;
mod cluster;
mod faults;
mod hello;
mod home;
mod latencies;
mod names;
mod node;
mod saturation;
mod schedule;
mod sink;
mod spec;
mod stranger;
mod terms;

pub use self::attacker::Attacker;
pub use self::callers::{Called, Callers, Calls};
pub use self::cluster::SimCluster;
pub use self::faults::name_of;
pub use self::hello::{RawHello, confirm};
pub use self::home::{Families, address_of, node_id};
pub use self::latencies::Latencies;
pub use self::names::Names;
pub use self::node::{SimGroup, SimNode};
pub use self::saturation::{Load, Saturated, Saturation};
pub use self::schedule::{Schedule, Step};
pub use self::sink::{ECHO, STORE, Sink};
pub use self::spec::{HOLE, LIMIT, MS, SimSpec};
pub use self::stranger::Stranger;
pub use self::terms::Terms;
#[cfg(feature = "managed")]
pub(crate) use self::{home::Disk, node::link_until};
