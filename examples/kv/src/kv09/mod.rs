//! A minimal but durable version of the key-value store, on openraft 0.9.
//!
//! It reuses the configuration, certificates, data directory and HTTP server of [`kv`](crate::kv),
//! but has its own storage, because the storage traits of 0.9 and 0.10 differ.
//!
//! It uses only the transport, since the manager requires openraft 0.10. Membership is therefore
//! fixed, a follower refuses writes instead of forwarding them, and [`node`] bootstraps the groups
//! itself.

#![expect(
    clippy::result_large_err,
    reason = "openraft 0.9's traits require its large error type"
)]

mod http;
mod log;
mod machine;
pub mod node;
mod status;
mod storage;
mod store;

pub use self::node::Node;

use std::process::ExitCode;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::log::GroupLog;
use self::machine::GroupMachine;
use crate::kv::process::{NodeArgs, run_as};

openraft09::declare_raft_types!(
    /// The openraft type configuration that all groups use. Applying an entry returns the entry's
    /// log index as the response.
    pub TypeConfig:
        D = Put,
        R = u64,
        Node = openraft09::EmptyNode,
        SnapshotData = std::io::Cursor<Vec<u8>>,
);

/// The store's only command, which sets `key` to `value`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value, which may be empty.
    pub value: Bytes,
}

/// Runs a node, like [`kv::process::run`](crate::kv::process::run).
pub fn run(args: NodeArgs) -> ExitCode {
    run_as::<Node>(args)
}
