//! A complete application: a durable key-value store, sharded over many Raft groups.
//!
//! Each process is one node, which by default holds a replica of every group. [`store`] persists the
//! logs, votes and state machines of all groups. [`groups`] and [`host`] run the groups on the
//! manager. [`http`] is the client API, through which any node serves any request. [`node`] connects
//! these parts to the transport, and [`process`] wraps the node in a command-line program.

pub mod backup;
mod calls;
pub mod config;
pub mod folder;
pub mod groups;
pub mod host;
pub mod http;
pub(crate) mod links;
mod lock;
pub mod node;
pub mod process;
pub mod received;
pub mod shard;
pub mod status;
#[cfg_attr(unix, path = "stop_unix.rs")]
#[cfg_attr(not(unix), path = "stop_other.rs")]
pub mod stop;
pub mod store;
pub mod types;

pub use quicraft_admin::{events, metrics};

pub use config::{Config, ConfigError, Settings};
pub use folder::{DataFolder, FolderError, Layout};
pub use groups::{Groups, KvGroup, OpenError};
pub use host::{HostError, KvHost};
pub use node::{Node, NodeError};
pub use status::{HandshakeStatus, LinkStatus, NetworkStatus};
pub use store::{Store, StoreError, StoreOptions};
pub use types::{Applied, Command, KvNode, TypeConfig};
