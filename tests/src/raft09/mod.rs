//! openraft 0.9 groups on the simulated cluster, with the same nodes, links and faults as for 0.10.
//!
//! These groups run on a cluster that has none of its own
//! ([`SimSpec::new`](crate::sim::SimSpec::new) with 0 groups). The storage traits of the two
//! openraft versions differ too much to share a log and a state machine.
//!
//! - [`Log09`], [`Machine09`]: an in-memory log that can be slow, and a state machine that records
//!   commands.
//! - [`Groups09`]: a group on every node, with access to its leader and its applied commands.

#![expect(
    clippy::result_large_err,
    reason = "openraft 0.9's traits require its large error type"
)]

mod groups;
mod log;
mod machine;
/// The example's storage adapter, which only forwards to a log and a state machine.
#[path = "../../../examples/kv/src/kv09/storage.rs"]
mod storage;

pub use self::groups::{Groups09, Node09, config09};
pub use self::log::Log09;
pub use self::machine::Machine09;

use bytes::Bytes;
use openraft09::storage::{Adaptor, RaftLogStorage, RaftStateMachine};

use self::log::Log09 as GroupLog;
use self::machine::Machine09 as GroupMachine;
use self::storage::GroupStorage;
use Config09 as TypeConfig;

openraft09::declare_raft_types!(
    /// Raft types for groups that replicate opaque bytes between nodes with `u64` IDs.
    pub Config09: D = Bytes, R = u64, Node = openraft09::EmptyNode, SnapshotData = std::io::Cursor<Vec<u8>>
);

/// Wraps a log and a state machine in openraft's storage traits.
pub fn storage09(
    log: Log09,
    machine: Machine09,
) -> (
    impl RaftLogStorage<Config09>,
    impl RaftStateMachine<Config09>,
) {
    Adaptor::new(GroupStorage { log, machine })
}
