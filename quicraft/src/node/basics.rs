//! The methods that every application calls, from the start of a node to its shutdown.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Node, NodeBuilder, Shared};
use crate::{Error, NamedShards, Shards, StreamingStateMachine};

/// # Starting, using and stopping a node
impl Node {
    /// Returns a builder for a node that stores its data in `directory`, which is created if
    /// necessary.
    pub fn builder(directory: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder::new(directory.into())
    }

    /// Returns the shards that were [declared](NodeBuilder::shards) under `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if there are no such shards, or if they hold another type or are named.
    pub fn shards<S: StreamingStateMachine>(&self, name: &str) -> Result<Shards<S>, Error> {
        let family = self.host().families.get(name)?;
        family.check_type::<S>()?;
        let node: Arc<Shared> = Arc::clone(&self.0);
        let keys = Arc::clone(family.keys()?);
        Ok(Shards::new(node, Arc::clone(family), keys))
    }

    /// Returns the set of named shards that was [declared](NodeBuilder::named_shards) as `set`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such set, or if its shards hold another type or are numbered.
    pub fn named_shards<S: StreamingStateMachine>(
        &self,
        set: &str,
    ) -> Result<NamedShards<S>, Error> {
        let family = self.host().families.get(set)?;
        family.check_type::<S>()?;
        if !family.is_named() {
            return Err(family.other_kind());
        }
        let node: Arc<Shared> = Arc::clone(&self.0);
        Ok(NamedShards::new(node, Arc::clone(family)))
    }

    /// Waits until this node is a member of its cluster and every shard has a leader. A new cluster
    /// also waits for its initial members. The [health report](Self::health) can become ready a
    /// little later, because it also waits for the responses of the other nodes.
    ///
    /// # Errors
    ///
    /// Returns an error that lists what is missing if `timeout` expires, and the error of
    /// [`Node::failed`] if the node or one of its shards fails first. The other shards can still
    /// be used after a shard has failed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn wait_until_ready(&self, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                error = self.failed() => Err(error),
                formed = self.manager().wait_for_cluster_formation(timeout) => {
                    formed?;
                    Ok(())
                }
            }
        })
    }

    /// Shuts the node down gracefully. It refuses new requests, transfers its leaderships to other
    /// nodes, spends up to 10 s on snapshots of the states in memory that have changed and on
    /// syncing the durable states, and then releases its data directory and its port.
    ///
    /// The state machines are not interrupted, so the shutdown waits for a command or a query that
    /// is running. The shutdown ends the proposals that are in flight.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk has failed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shutdown continues in the background.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.0.lifecycle.stop().await
    }

    /// Waits until the whole node has begun to shut down, and returns the reason. A node shuts down
    /// by itself if its disk fails or if it is removed from its cluster, but not if a shard fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn stopped(&self) -> Error {
        self.host().stopped.wait().await.clone()
    }

    /// Returns the node's ID, which comes from its certificate.
    pub fn id(&self) -> u64 {
        self.transport().node_id().get()
    }
}
