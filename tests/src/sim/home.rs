//! The state that survives the restart of a simulated node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use quicraft_certs::{Authority, CredentialStore, Credentials, NodeId};
use tempfile::TempDir;

use super::sink::Sink;
use super::spec::SimSpec;
use crate::directory::new_directory;
use crate::raft::{InMemory, Machine, MemLog};
use crate::switch::{address, address_v6};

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

/// The state of one group on one node that survives a crash. Clones share the same disk.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    pub(crate) log: MemLog,
    pub(crate) machine: Machine<InMemory>,
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self {
            log: MemLog::new(),
            machine: Machine::new(InMemory),
        }
    }

    /// Returns an independent copy, which later writes to the original do not affect.
    #[cfg(feature = "managed")]
    pub(crate) fn copy(&self) -> Self {
        Self {
            log: self.log.copy(),
            machine: self.machine.copy(),
        }
    }
}

/// The state that survives a node's crash.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) directory: TempDir,
    pub(super) credentials: Arc<CredentialStore>,
    pub(super) disks: BTreeMap<u64, Disk>,
    pub(super) sink: Sink,
    /// The addresses that the socket binds to: either one, or one IPv6 and one IPv4 address.
    pub(super) bound: Vec<SocketAddr>,
    /// The addresses at which the network currently sees the socket.
    pub(super) seen: Vec<SocketAddr>,
}

impl Home {
    pub(super) fn new(authority: &Authority, id: u64, spec: &SimSpec) -> Self {
        let bound = bound(id, spec.families.get(&id).copied().unwrap_or_default());
        Self {
            directory: new_directory(),
            credentials: CredentialStore::new(issue(authority, id)),
            disks: (1..=spec.groups)
                .map(|group| (group, Disk::new()))
                .collect(),
            sink: Sink::new(1 << 20),
            seen: bound.clone(),
            bound,
        }
    }
}

fn bound(node: u64, families: Families) -> Vec<SocketAddr> {
    let (v6, v4) = (address_v6(number(node)), address_of(node));
    match families {
        Families::V4 => vec![v4],
        Families::V6 => vec![v6],
        Families::Both => vec![v6, v4],
    }
}

/// Returns the initial address of an IPv4-only node.
pub fn address_of(node: u64) -> SocketAddr {
    address(number(node))
}

fn number(node: u64) -> u8 {
    match u8::try_from(node) {
        Ok(number) if number < 255 => number,
        _ => panic!("node {node} has no address on the switch"),
    }
}

/// Converts a number into a node ID.
pub fn node_id(node: u64) -> NodeId {
    NodeId::new(node).unwrap_or_else(|error| panic!("{error}"))
}

/// Issues new credentials for `node`, with a new key.
pub(super) fn issue(authority: &Authority, node: u64) -> Credentials {
    let issued = authority.issue(node_id(node));
    let issued = issued.unwrap_or_else(|error| panic!("node {node}: {error}"));
    match issued.credentials(authority) {
        Ok(credentials) => credentials,
        Err(error) => panic!("node {node}: {error}"),
    }
}
