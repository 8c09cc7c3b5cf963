//! Adds, removes and replaces the members of a cluster, and sets their zones.

use futures_util::future::BoxFuture;
use quicraft_manager::zones::{Zone, ZonePolicy};
use quicraft_manager::{GroupSelection, NodeRecord};

use super::{Node, change_options};
use crate::Error;

/// # Members and zones
impl Node {
    /// Adds a node to the cluster, and waits until it votes in every shard. The new node must be
    /// started with an empty data directory, either before or after this call begins.
    ///
    /// Shards with a [replication factor](crate::NodeBuilder::replicas) are copied during the call only if
    /// they lack a replica. The node gets its share of the others [in the
    /// background](Node::rebalancing).
    ///
    /// # Errors
    ///
    /// Returns an error if the ID or the address is in use, if the node is a
    /// [read replica](Node::add_read_replica), if this node's
    /// [member list](crate::NodeBuilder::members) has only the node itself, or if the change does not
    /// finish. See [changing the cluster](Node#changing-the-cluster).
    pub async fn add_node(&self, id: u64, address: impl ToString) -> Result<(), Error> {
        self.add(NodeRecord::new(id, [address.to_string()])).await
    }

    fn add(&self, record: NodeRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            let options = change_options();
            self.manager()
                .add_node(record, GroupSelection::All, &options)
                .await?;
            Ok(())
        })
    }

    /// Adds a node that has a replica of every shard, but never votes or leads, and waits until it has
    /// joined. Start the new node as for [`Node::add_node`].
    ///
    /// A read replica serves reads, queries and waits from its own copy, and forwards proposals. No
    /// write waits for it, and it adds no fault tolerance. It also gets the shards that are created
    /// later, and those with a [replication factor](crate::NodeBuilder::replicas), in addition to
    /// their voters. It may still be copying shards when the call returns, so wait until it is
    /// [ready](Node::wait_until_ready). Its [replacement](Node::replace_node) is a read replica too.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Rejected`](crate::ErrorKind::Rejected) if the node is already in
    /// the cluster as a voter, or if the cluster has not [switched](Node::activate_release) after
    /// an upgrade of Quicraft. Otherwise see [`Node::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [changing the cluster](Node#changing-the-cluster).
    pub async fn add_read_replica(&self, id: u64, address: impl ToString) -> Result<(), Error> {
        let record = NodeRecord::new(id, [address.to_string()]);
        self.add_without_vote(record).await
    }

    fn add_without_vote(&self, record: NodeRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            self.manager()
                .add_read_replica(record, &change_options())
                .await?;
            Ok(())
        })
    }

    /// Permanently removes a node, which does not have to be running. Its ID can never be used
    /// again. A node that is running, including this one, shuts itself down.
    ///
    /// The node's replicas of shards with a [replication factor](crate::NodeBuilder::replicas) first move
    /// to other nodes. Remove several nodes concurrently, so that no replica moves twice.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster would lose its majority, or if the change does not finish.
    /// See [changing the cluster](Node#changing-the-cluster).
    pub fn remove_node(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            self.manager().remove_node(id, &change_options()).await?;
            Ok(())
        })
    }

    /// Adds the node `new` and then removes the node `old`. Use this when a node has lost its disk.
    /// The new node needs its own ID and address.
    ///
    /// # Errors
    ///
    /// Returns an error if `old` has already been removed. Otherwise see [`Node::add_node`] and
    /// [`Node::remove_node`].
    pub async fn replace_node(
        &self,
        old: u64,
        new: u64,
        address: impl ToString,
    ) -> Result<(), Error> {
        let record = NodeRecord::new(new, [address.to_string()]);
        self.replace(old, record).await
    }

    fn replace(&self, old: u64, new: NodeRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            self.manager()
                .replace_node(old, new, &change_options())
                .await?;
            Ok(())
        })
    }

    /// Changes the [zone](crate::NodeBuilder::zone) of a node.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such node, or if the change does not finish. See
    /// [changing the cluster](Node#changing-the-cluster).
    pub fn set_zone(&self, id: u64, zone: Zone) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = change_options().deadline;
            Ok(self.manager().set_zone(id, Some(zone), deadline).await?)
        })
    }

    /// Keeps the leaders of all shards in the first of `zones` that is available. An empty list
    /// removes the preference.
    ///
    /// # Errors
    ///
    /// Returns an error if there are more than eight zones, or if the change does not finish. See
    /// [changing the cluster](Node#changing-the-cluster).
    pub async fn prefer_leaders_in(
        &self,
        zones: impl IntoIterator<Item = Zone>,
    ) -> Result<(), Error> {
        let policy = ZonePolicy::leaders_in(zones);
        let deadline = change_options().deadline;
        self.manager()
            .set_zone_policy(GroupSelection::All, policy, deadline)
            .await?;
        Ok(())
    }
}
