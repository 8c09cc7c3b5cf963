//! Code shared by the [`openraft_010`](crate::openraft_010) and `openraft_09` networks.
//!
//! The [`client`] module sends requests and snapshots, and the [`dispatcher`] module handles
//! incoming requests. This code handles messages as bytes. Each openraft version supplies its vote
//! and log ID types by implementing [`openraft_version::RaftTypes`]. Nothing here depends on
//! openraft, so an application builds only the version that it uses.

pub(crate) mod client;
pub(crate) mod codec;
mod command_check;
pub(crate) mod dispatcher;
pub(crate) mod errors;
pub(crate) mod host_value;
pub(crate) mod lost_log;
pub(crate) mod node_ids;
pub(crate) mod offload;
pub(crate) mod openraft_version;
pub(crate) mod snapshot;
pub(crate) mod snapshot_sending;
pub(crate) mod snapshot_watch;
pub(crate) mod wire;
