//! A running node, and the operations on its cluster.
//!
//! The operations return boxed futures. The body of an `async fn` is compiled by the crate that awaits
//! it, so an application would otherwise compile much of the manager again after every edit.

// rustdoc shows the methods of `Node` and `NodeBuilder` in the order of these modules, and those of this
// file last. The blank lines keep rustfmt from sorting the modules.
mod basics;
mod builder;
mod start;

#[cfg(feature = "admin")]
mod serve;

mod monitoring;
#[cfg(feature = "admin")]
mod tools;

mod membership;
mod operations;
mod scaling;
mod shard_sets;

mod replicas;

mod backup;
mod repair;

// These modules add no methods to either type.
mod credentials;
mod directory;
mod lifecycle;
#[cfg(all(unix, feature = "admin"))]
mod service_manager;
#[cfg(feature = "admin")]
mod signals;
mod socket;
mod state_size;
mod topology;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::{ChangeOptions, RaftManager};
use quicraft_storage::StorageError;
use quicraft_transport::TransportHandle;
use tokio::time::Instant;

pub use self::builder::NodeBuilder;
use self::lifecycle::{Lifecycle, Parts, fatal_error};
pub use self::start::Simulation;
pub use self::topology::{Member, Topology};
use crate::shard::{Host, Managed, Owner, release_deleted, serve_newer_nodes};

/// The timeout of a change to the cluster. Adding a node copies all data to it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// A running member of a cluster. May be cloned to obtain another handle to the same node.
///
/// | To | Call |
/// | --- | --- |
/// | Start a node | [`Node::builder`], then [`NodeBuilder::start`] |
/// | Find the shard of a key | [`Node::shards`], then [`Shards::for_key`](crate::Shards::for_key) |
/// | Create, find and delete a shard by name | [`Node::named_shards`] |
/// | Change the state | [`Shard::propose`](crate::Shard::propose) |
/// | Query the state from any node | [`Shard::query`](crate::Shard::query) |
/// | Read the state on a node with a replica | [`Shard::read`](crate::Shard::read) |
/// | Wait for a change | [`Shard::wait_for`](crate::Shard::wait_for), [`Shard::wait_for_answer`](crate::Shard::wait_for_answer) |
/// | Stop the node | [`Node::shutdown`] |
///
/// The [crate's documentation](crate) begins with a complete example.
///
/// Call [`Node::shutdown`] before the process exits, so that other nodes take over without an
/// election. Nothing is lost if you do not. When the last handle to the node or to one of its
/// shards is dropped, the node shuts down in the background.
///
/// # Changing the cluster
///
/// The methods that change the cluster work on any member, and wait for up to ten minutes. The
/// cluster records a change before it begins, and finishes it even if the call times out, is dropped
/// or is interrupted by a crash. Repeat the call to wait again, or use [`Node::operations`] and
/// [`Node::cancel_operation`]. The [manager](Node::manager) offers other timeouts.
#[derive(Clone)]
pub struct Node(Arc<Shared>);

struct Shared {
    manager: RaftManager,
    host: Arc<Host>,
    lifecycle: Lifecycle,
    #[cfg(feature = "admin")]
    admin: Option<quicraft_admin::Admin>,
    #[cfg(feature = "admin")]
    credential_files: Option<quicraft_identity::CredentialFiles>,
    /// The listener for the signals that have arrived since the start, until [`Node::serve`] takes it.
    #[cfg(feature = "admin")]
    stop_signals: tokio::sync::Mutex<Option<signals::StopSignals>>,
}

impl Managed for Shared {
    fn manager(&self) -> &RaftManager {
        &self.manager
    }
}

impl Owner for Shared {
    fn host(&self) -> &Host {
        &self.host
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.id()).finish()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// # Access to the lower levels
impl Node {
    fn new(parts: Parts) -> Self {
        Self(Arc::new(Shared {
            manager: parts.manager.clone(),
            host: Arc::clone(&parts.host),
            #[cfg(feature = "admin")]
            admin: parts.tools.admin.clone(),
            #[cfg(feature = "admin")]
            credential_files: parts.credential_files.clone(),
            #[cfg(feature = "admin")]
            stop_signals: tokio::sync::Mutex::default(),
            lifecycle: Lifecycle::start(parts),
        }))
    }

    /// Starts the node's background tasks. One of them shuts the node down once it can no longer
    /// serve any shard, so that its peers take over.
    fn supervise(&self, meta_failure: impl Future<Output = StorageError> + Send + 'static) {
        let host = self.host();
        let lifecycle = &self.0.lifecycle;
        let fatal = fatal_error(self.manager().clone(), Arc::clone(host), meta_failure);
        lifecycle.stop_on(Arc::clone(host), fatal);
        lifecycle.spawn(serve_newer_nodes(
            Arc::clone(host),
            self.transport().clone(),
        ));
        lifecycle.spawn(release_deleted(Arc::clone(host)));
        lifecycle.spawn(shard_sets::warn_of_undeclared(Arc::clone(host)));
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.0.host
    }

    /// Returns the monitor of this node's disk. This method is for Quicraft's own tests and is not
    /// a stable API.
    #[doc(hidden)]
    pub fn disk(&self) -> &quicraft_storage::DiskWatch {
        self.host().storage.log().disk()
    }

    /// Returns the manager that runs this node's Raft groups.
    pub fn manager(&self) -> &RaftManager {
        &self.0.manager
    }

    /// Returns the transport that connects this node to its peers.
    pub fn transport(&self) -> &TransportHandle {
        self.manager().transport()
    }
}

/// Returns the options of a change to the cluster that begins now.
fn change_options() -> ChangeOptions {
    ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT)
}
