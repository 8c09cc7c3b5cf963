//! Complete openraft nodes for tests.
//!
//! Storage is in memory and has adjustable faults, so a failure in a network test points to the
//! network. A node uses whichever `RaftNetworkFactory` the test passes to [`RaftNode::build`].
//!
//! - [`TypeConfig`]: the Raft types of the test groups, which replicate opaque bytes.
//! - [`MemLog`]: the log and the vote, with delayed flushes and simulated power loss.
//! - [`Machine`]: a state machine with snapshots in memory. By default, its state is the
//!   [`History`] of all commands.
//! - [`RaftNode`]: all of the above, combined into one node of one group.

mod history;
mod log;
mod machine;
mod node;
mod types;

pub use self::history::{Applied, History};
pub use self::log::MemLog;
pub use self::machine::Machine;
pub use self::node::{Disk, RaftNode, config};
pub use self::types::{Command, Recorded, TypeConfig};
