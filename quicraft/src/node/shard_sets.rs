//! Adds sets of shards to a running cluster, and retires them.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quicraft_manager::{GroupName, NewGroup, NodeStanding};

use super::{CHANGE_TIMEOUT, Node, options};
use crate::Error;
use crate::error::Problem;
use crate::shard::Host;

impl Node {
    /// Creates shards that were [declared](crate::NodeBuilder::shards) after the cluster had formed. Call
    /// this once every member runs a release that declares them. Existing shards are not changed.
    ///
    /// # Errors
    ///
    /// Returns an error if this node does not declare the shards, or if the change does not finish.
    /// See [changing the cluster](Node#changing-the-cluster).
    pub async fn create_shards(&self, name: &str) -> Result<(), Error> {
        let (family, deadline) = (self.host().families.get(name)?, options().deadline);
        self.wait_until_ready(CHANGE_TIMEOUT).await?;
        let cluster = self.cluster();
        family.check_count(&cluster)?;
        let is_member = |id: &u64| cluster.standing(*id) == Some(NodeStanding::Member);
        let members: Vec<_> = cluster.nodes.keys().copied().filter(is_member).collect();
        let factor = cluster
            .replication
            .as_ref()
            .and_then(|it| it.factors.get(name));
        let replicas = factor.copied().unwrap_or(members.len());
        let mut groups = NewGroup::spread(family.keys.groups(), &members, replicas);
        groups.retain(|group| !cluster.groups.contains_key(&group.name));
        let manager = self.manager();
        // The last shard comes first, because its number tells other nodes how many there are.
        if let Some(last) = groups.pop() {
            manager.create_group(last, deadline).await?;
        }
        let limit = manager.config().parallelism;
        let create = |group| manager.create_group(group, deadline);
        let groups = stream::iter(groups).map(Ok);
        Ok(groups.try_for_each_concurrent(limit, create).await?)
    }

    /// **Permanently deletes** the shards named `name` and their data from all nodes, and returns
    /// how many there were. Call this once no member declares them any more.
    ///
    /// A node ignores shards that it does not declare, and keeps their data, so a rollback finds
    /// them intact. Until they are retired, that node refuses to take a complete backup or to add
    /// and remove nodes, because the shards could not take part.
    ///
    /// # Errors
    ///
    /// Returns an error if this node declares the shards, if its release is not
    /// [active](Node::active_release) yet, or if the change does not finish. See [changing the
    /// cluster](Node#changing-the-cluster).
    pub async fn retire_shards(&self, name: &str) -> Result<usize, Error> {
        let refused = |reason| {
            let name = name.to_owned();
            Err(Problem::NotRetired { name, reason }.into())
        };
        if self.host().families.declares(name) || name == GroupName::meta().family() {
            return refused("this node uses them; first run a release that does not declare them");
        }
        let (manager, deadline) = (self.manager(), options().deadline);
        // Do not wait for formation, because no node can finish joining until the shards are gone.
        let cluster = manager.current_cluster_state(deadline).await?;
        if self.active_release() < self.transport().release() {
            return refused("an earlier release may still need them; call activate_release first");
        }
        let shards = cluster.groups.keys().filter(|it| it.family() == name);
        let mut shards: Vec<_> = shards.cloned().collect();
        // The last shard goes last, because its number tells other nodes how many there are.
        let (count, last) = (shards.len(), shards.pop());
        let delete = |shard| async move { manager.delete_group(&shard, deadline).await };
        let (limit, shards) = (manager.config().parallelism, stream::iter(shards).map(Ok));
        shards.try_for_each_concurrent(limit, delete).await?;
        if let Some(last) = last {
            delete(last).await?;
        }
        Ok(count)
    }

    /// Checks that this node runs all of the cluster's shards. An operation that involves every
    /// shard would otherwise wait until its timeout.
    pub(super) fn check_all_declared(&self) -> Result<(), Error> {
        check_all_declared(self.host())
    }
}

pub(super) fn check_all_declared(host: &Host) -> Result<(), Error> {
    let cluster = host.meta.state();
    let name = host.families.undeclared(&cluster).next().map(str::to_owned);
    name.map_or(Ok(()), |name| Err(Problem::Unused { name }.into()))
}

/// Logs a warning once the cluster has shards that this node does not declare. The name may only be
/// misspelled.
pub(super) async fn warn_of_undeclared(host: Arc<Host>) {
    let mut changes = host.meta.changes();
    while check_all_declared(&host).is_ok() && changes.changed().await.is_ok() {}
    if let Err(error) = check_all_declared(&host) {
        tracing::warn!(target: "quicraft::node", "{error}");
    }
}
