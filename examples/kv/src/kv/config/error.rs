//! Configuration errors. Each message says how to fix the problem.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::NODES;
use super::address::AddressError;

/// An error in the configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}; check --config", path.display())]
    ReadFile {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file is not valid TOML, or contains an unknown name or an invalid value.
    #[error("the configuration file {} is invalid: {source}", path.display())]
    ParseFile {
        /// The path of the file.
        path: PathBuf,
        /// The parser's error, which includes the position.
        #[source]
        source: Box<toml::de::Error>,
    },
    /// A required setting was not provided.
    #[error("{name} is not set; pass --{name}, or set {name} = ... in the configuration file")]
    Missing {
        /// The setting's name, which is the same on the command line and in the file.
        name: &'static str,
    },
    /// A setting that must not be empty is empty.
    #[error("{name} is empty; give --{name} a value")]
    Empty {
        /// The setting's name.
        name: &'static str,
    },
    /// A node ID is 0, which is not allowed.
    #[error("node id 0 is not allowed in {setting}; number the nodes from 1")]
    NodeIdZero {
        /// The setting that contains the ID.
        setting: String,
    },
    /// A peer has this node's own ID.
    #[error("peer {peer:?} has this node's own id {id}; list only the other nodes as peers")]
    OwnIdAmongPeers {
        /// The node ID.
        id: u64,
        /// The peer entry, as written in the configuration.
        peer: String,
    },
    /// Two peers have the same ID.
    #[error("node id {id} appears twice among the peers; pass one --peer per node")]
    DuplicateId {
        /// The duplicated ID.
        id: u64,
    },
    /// Two nodes have the same address.
    #[error("nodes {first} and {second} both have the {what} address {address}; correct one")]
    DuplicateAddress {
        /// The kind of address: `raft` or `http`.
        what: &'static str,
        /// The duplicated address.
        address: String,
        /// The ID of the first node.
        first: u64,
        /// The ID of the second node.
        second: u64,
    },
    /// A peer entry does not have the form `ID=RAFT_HOST:PORT@HTTP_HOST:PORT`.
    #[error("peer {peer:?} is malformed; write it as ID=RAFT_HOST:PORT@HTTP_HOST:PORT")]
    MalformedPeer {
        /// The peer entry, as written in the configuration.
        peer: String,
    },
    /// An address is malformed.
    #[error("the address {address:?} in {setting} is malformed: {reason}; write host:port")]
    MalformedAddress {
        /// The setting that contains the address.
        setting: String,
        /// The address as it was written.
        address: String,
        /// The reason why the address is invalid.
        reason: AddressError,
    },
    /// The node listens on a wildcard address or on port 0, and the configuration does not say at
    /// which address others can reach it.
    #[error("others cannot reach this node at --{setting} {listen}; set --{advertise}")]
    NothingToAdvertise {
        /// The name of the setting that contains the listen address: `listen` or `http`.
        setting: &'static str,
        /// The listen address.
        listen: SocketAddr,
        /// The name of the setting that must be added: `advertise` or `advertise-http`.
        advertise: &'static str,
    },
    /// The configuration lists too many nodes.
    #[error("{nodes} nodes are configured, but the limit is {NODES}; list fewer peers")]
    TooManyNodes {
        /// The number of nodes.
        nodes: usize,
    },
    /// A number is outside its allowed range.
    #[error("{name} = {value} is out of range; choose a value from {min} to {max}")]
    OutOfRange {
        /// The setting's name.
        name: &'static str,
        /// The rejected value.
        value: u64,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// Settings of both adaptive and fixed timing were given.
    #[error(
        "failure-timeout-ms is for adaptive timing, but heartbeat-ms, election-min-ms or \
         election-max-ms selects fixed timing; remove one or the other"
    )]
    MixedTiming,
    /// The timing settings are inconsistent. The heartbeat interval must be less than the minimum
    /// election timeout, which must be less than the maximum election timeout.
    #[error(
        "heartbeat-ms = {heartbeat}, election-min-ms = {min} and election-max-ms = {max} are \
         inconsistent; each must be greater than the one before it"
    )]
    Times {
        /// Milliseconds between heartbeats.
        heartbeat: u64,
        /// The minimum election timeout, in milliseconds.
        min: u64,
        /// The maximum election timeout, in milliseconds.
        max: u64,
    },
}
