//! Adds sets of shards to a running cluster, and retires them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_manager::{GroupName, RaftManager};

use super::{Node, change_options};
use crate::Error;
use crate::error::Problem;
use crate::shard::Host;

/// # Creating and retiring shards
impl Node {
    /// Creates shards that were [declared](crate::NodeBuilder::shards) after the cluster had formed.
    /// Existing shards are not changed.
    ///
    /// # Errors
    ///
    /// Returns an error if a node that is up does not declare the same number of these shards, if so
    /// many nodes are down that a new shard would have no majority, or if the change does not finish.
    /// See [changing the cluster](Node#changing-the-cluster).
    pub fn create_shards<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { create(self.host(), self.manager(), name).await })
    }

    /// **Permanently deletes** the shards named `name` and their data from all nodes, and returns
    /// how many there were.
    ///
    /// A node ignores shards that it does not declare, and keeps their data, so a rollback finds
    /// them intact. Until they are retired, that node refuses to take a complete backup or to add
    /// and remove nodes, because the shards could not take part.
    ///
    /// # Errors
    ///
    /// Returns an error if any node declares the shards, if this node's release is not
    /// [active](Node::active_release) yet, or if the change does not finish. See [changing the
    /// cluster](Node#changing-the-cluster). A node that is down counts as declaring the shards,
    /// unless the cluster has switched past the last release that did.
    pub fn retire_shards<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(async move { retire(self.host(), self.manager(), name).await })
    }

    /// Checks that this node runs all of the cluster's shards. An operation that involves every
    /// shard would otherwise wait until its timeout.
    pub(super) fn check_all_declared(&self) -> Result<(), Error> {
        check_all_declared(self.host())
    }
}

pub(super) async fn create(host: &Host, manager: &RaftManager, name: &str) -> Result<(), Error> {
    let family = host.families.get(name)?;
    let keys = family.keys()?;
    let deadline = change_options().deadline;
    let cluster = manager.current_cluster_state(deadline).await?;
    family.check_count(&cluster)?;
    Ok(manager.create_family(keys, deadline).await?)
}

pub(super) async fn retire(host: &Host, manager: &RaftManager, name: &str) -> Result<usize, Error> {
    let refused = |reason| {
        Err(Error::from(Problem::NotRetired {
            name: name.to_owned(),
            reason,
        }))
    };
    if host.families.declares(name) || name == GroupName::meta().family() {
        return refused("this node uses them; first run a release that does not declare them");
    }

    let deadline = change_options().deadline;
    // Do not wait for all nodes to join, because an interrupted `add_node` cannot finish until
    // these shards are retired.
    manager.current_cluster_state(deadline).await?;
    if manager.active_release() < manager.transport().release() {
        return refused(
            "an earlier release may still need them; call activate_release first, or run `quicraft \
             upgrade activate`",
        );
    }
    Ok(manager.delete_family(name, deadline).await?)
}

pub(super) fn check_all_declared(host: &Host) -> Result<(), Error> {
    let cluster = host.meta.state();
    match host.families.undeclared(&cluster).next() {
        Some(name) => Err(Error::from(Problem::Unused {
            name: name.to_owned(),
        })),
        None => Ok(()),
    }
}

/// Logs a warning once the cluster has shards that this node does not declare. The cause may simply
/// be a misspelled name.
pub(super) async fn warn_of_undeclared(host: Arc<Host>) {
    let mut changes = host.meta.changes();
    while check_all_declared(&host).is_ok() {
        if changes.changed().await.is_err() {
            break;
        }
    }
    if let Err(error) = check_all_declared(&host) {
        tracing::warn!(target: "quicraft::node", "{error}");
    }
}
