//! Opens this node's replicas through the application's factory, and deletes the replica of a group
//! that was deleted or moved to other nodes. The application deletes the data in the background, so
//! the requester does not have to wait.
//!
//! A node that missed the notification discovers by itself that it left a group. The locally
//! applied meta state only prompts the node to check, because old states are applied again after a
//! restart. The decision comes from the group's leader and from a linearizable read of the meta
//! group.
//!
//! The node shuts down its replica before the final check. Otherwise the replica could acknowledge
//! entries after the check, and the group could rely on entries that are then deleted. A membership
//! change that works from outdated information may have added the node back in the meantime. In
//! that case the replica keeps running and is deleted later.
//!
//! The application stores data by group ID, and IDs are never reused. The data therefore cannot be
//! mistaken for the data of a later group with the same name.

pub(super) mod catch_up;
mod forced;
pub(super) mod group_bootstrap;
pub(crate) mod holdings;
pub(super) mod placement;
pub(super) mod removal;
pub(super) mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join};
use quicraft_transport::GroupId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use self::group_bootstrap::registered;
use super::Cluster;
use super::records::inventory::Inventory;
use crate::data::change::{GroupGoal, GroupStep};
use crate::group::Left;
use crate::node::directory::Declared;
use crate::observation::peers::Trouble;
use crate::requests::control::Close;
use crate::{ClusterError, FactoryError, GroupName, OperationError};

/// The value that is recorded for a group whose floor is not known. The floor is the log entry that
/// this node must reach to rejoin the group.
const UNKNOWN_FLOOR: &str = "";

/// Opens and deletes replicas for the cluster. The methods are those of the application's
/// [`GroupFactory`](crate::GroupFactory), without the manager that the application needs.
pub(crate) trait ReplicaFactory: Declared {
    fn open(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, Result<(), FactoryError>>;
    fn destroy(&self, name: GroupName, id: GroupId)
    -> BoxFuture<'static, Result<(), FactoryError>>;
    fn size(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, u64>;
}

/// The reason why the application's factory has not opened a group on this `node`.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("node {node} cannot open it: {error}")]
    Failed { node: u64, error: FactoryError },
    #[error("the factory on node {node} returned without starting it")]
    NotStarted { node: u64 },
}

/// Opens and deletes this node's replicas, and keeps the two from overlapping for one group name.
pub(crate) struct Replicas {
    cluster: Arc<Cluster>,
    inventory: Arc<Inventory>,
    factory: Arc<dyn ReplicaFactory>,
    /// The groups that the application's factory is currently opening.
    opening: watch::Sender<BTreeSet<GroupName>>,
    /// Limits how many groups the factory opens concurrently.
    open_permits: Arc<Semaphore>,
    /// The groups that are being deleted on this node, by ID. A group stays in the map until the
    /// application has deleted its data.
    deleting: watch::Sender<BTreeMap<u64, GroupName>>,
}

impl Replicas {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        inventory: Arc<Inventory>,
        factory: Arc<dyn ReplicaFactory>,
    ) -> Self {
        Self {
            opening: watch::Sender::default(),
            open_permits: Arc::new(Semaphore::new(cluster.config().parallelism)),
            deleting: watch::Sender::default(),
            cluster,
            inventory,
            factory,
        }
    }

    /// Subscribes to the groups that are being opened.
    pub(in crate::cluster) fn watch_opening(&self) -> watch::Receiver<BTreeSet<GroupName>> {
        self.opening.subscribe()
    }

    /// Subscribes to the groups that are being deleted, by ID.
    pub(super) fn watch_deleting(&self) -> watch::Receiver<BTreeMap<u64, GroupName>> {
        self.deleting.subscribe()
    }

    /// Returns the size in bytes of each running replica whose size is known, by group ID.
    pub(crate) async fn sizes(&self) -> BTreeMap<u64, u64> {
        let mut sizes = BTreeMap::new();
        for group in self.cluster.local.running() {
            let size = self.factory.size(group.name().clone(), group.id()).await;
            if size > 0 {
                sizes.insert(group.id().get(), size);
            }
        }
        sizes
    }

    /// Records that the groups are stored on this node, and starts opening them in the given order.
    ///
    /// All nodes use the same order. Otherwise, after a restart, groups would wait for members that
    /// open them much later.
    pub(in crate::cluster) async fn open(self: &Arc<Self>, mut closed: Vec<(u64, GroupName)>) {
        let stored = closed.clone();
        let recorded = self
            .inventory
            .update(|record| {
                record.stored.extend(stored);
                record.forget_deleted(&self.cluster.meta.state());
            })
            .await;
        if let Err(error) = recorded {
            // The change is in effect in memory, and the next write stores it.
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.cluster.me(), error = error.to_string(),
                "cannot record the groups opened on this node"
            );
        }

        // Mark each group as opening, and leave out those that are already opening or being deleted.
        closed.retain(|(_, name)| self.mark_opening(name));
        if closed.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        self.cluster.spawn(async move {
            for (id, name) in closed {
                // The semaphore is never closed.
                if let Ok(permit) = Arc::clone(&this.open_permits).acquire_owned().await {
                    this.spawn_open(name, id, permit);
                }
            }
        });
    }

    /// Marks a group as opening. Returns `false` if it is already opening, or is being deleted.
    ///
    /// A group with a reused name waits until the application has destroyed the previous group's
    /// data, so that it does not start with the old log.
    fn mark_opening(&self, name: &GroupName) -> bool {
        // Check and insert atomically, so that any later deletion waits for the group to open.
        self.opening.send_if_modified(|opening| {
            let is_deleting = self.deleting.borrow().values().any(|group| group == name);
            if is_deleting {
                return false;
            }
            opening.insert(name.clone())
        })
    }

    /// Spawns a task that opens a group. There is no timeout, because the group may have to replay
    /// a long log.
    fn spawn_open(self: &Arc<Self>, name: GroupName, id: u64, permit: OwnedSemaphorePermit) {
        let this = Arc::clone(self);
        self.cluster.spawn(async move {
            let opened = this.open_with_factory(&name, id, permit).await;
            this.cluster.peers().record_opening(id, opened.is_err());
            if let Err(error) = opened {
                this.cluster
                    .set_group_problem(&name, Some(error.to_string()));
                this.cluster.pause().await;
            }
            let was_opening = this
                .opening
                .send_if_modified(|opening| opening.remove(&name));
            debug_assert!(was_opening, "only this task ends the opening of {name}");
        });
    }

    /// Asks the application's factory to open a group.
    async fn open_with_factory(
        &self,
        name: &GroupName,
        id: u64,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), OpenError> {
        let cluster = &self.cluster;
        let node = cluster.me();
        let state = cluster.meta.state();
        // The group may have been deleted since it was found to be closed.
        if state.is_deleted(id) {
            return Ok(());
        }
        let seeding = cluster.attempts.seed(&state, id).map(|(seed, voters)| {
            let voters = registered(&state, voters);
            seed(GroupId::new(id), voters)
        });
        drop(state);
        let mut opening = pin!(async {
            if let Some(seeding) = seeding {
                seeding.await?;
            }
            self.factory.open(name.clone(), GroupId::new(id)).await
        });
        let limit = cluster.config().change_timeout;
        let opened = match timeout(limit, &mut opening).await {
            Ok(opened) => opened,
            Err(_) => {
                let late = format!("node {node} is still opening it after {limit:?}");
                cluster.set_group_problem(name, Some(late));
                // Release the permit, so that a group that may never open does not block the
                // others.
                drop(permit);
                opening.await
            }
        };
        opened.map_err(|error| OpenError::Failed { node, error })?;
        if cluster.local.operations(name).is_err() {
            return Err(OpenError::NotStarted { node });
        }
        cluster.set_group_problem(name, None);
        Ok(())
    }

    /// Waits until this node has opened the new group `name`, but not past `deadline`.
    pub(crate) async fn opened(
        &self,
        name: &GroupName,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        let is_open = || cluster.local.operations(name).is_ok();
        if is_open() {
            return Ok(());
        }
        // The leader of the meta group delays a commit that no reader asks for.
        cluster.current_state(deadline).await?;
        let mut opening = self.opening.subscribe();
        match timeout_at(deadline, opening.wait_for(|_| is_open())).await {
            Ok(_) => Ok(()),
            Err(_) => Err(cluster.factory_error(name, "it has not been opened yet")),
        }
    }

    /// Returns whether the group's leader confirms that this node is no longer a member.
    ///
    /// The meta group records a departure before the group carries it out, and the group may rely
    /// on this node's data in between.
    pub(super) async fn is_removed_from(&self, group: &GroupName) -> bool {
        let cluster = &self.cluster;
        let state = cluster.meta.state();
        let Some(own) = state.nodes.get(&cluster.me()) else {
            return false;
        };
        // Ask the group's leader, because the local replica may have an outdated membership.
        let Ok(client) = cluster.directory.placed(group) else {
            return false;
        };
        let removal = GroupGoal::new(own.record.clone(), None).dry();
        let next = client.change(removal, cluster.ask_deadline()).await;
        next.is_ok_and(|next| next.step == GroupStep::Done)
    }

    /// Deletes the local replica of a group that this node no longer belongs to. Waits for
    /// completion only until `deadline`.
    pub(crate) async fn close(
        self: &Arc<Self>,
        close: &Close,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        cluster
            .current_state(cluster.reply_deadline(deadline))
            .await?;
        if cluster.has_role(&close.group, close.id) {
            return Ok(());
        }

        self.delete(close.group.clone(), close.id);
        let mut deleting = self.deleting.subscribe();
        let ended = deleting.wait_for(|deleting| !deleting.contains_key(&close.id));
        let reason = match timeout_at(cluster.reply_deadline(deadline), ended).await {
            Ok(_) if !self.inventory.stores(close.id) => return Ok(()),
            Ok(_) if cluster.has_role(&close.group, close.id) => return Ok(()),
            Ok(_) => "the group may still rely on this node's data",
            Err(_) => "deleting its data has not finished yet",
        };
        Err(cluster.factory_error(&close.group, reason))
    }

    /// Spawns a task that shuts down the local replica of a group and asks the application to
    /// delete the group's data. The task retries until the deletion succeeds.
    pub(super) fn delete(self: &Arc<Self>, name: GroupName, id: u64) {
        let is_new = self
            .deleting
            .send_if_modified(|deleting| deleting.insert(id, name.clone()).is_none());
        if !is_new {
            return;
        }

        let this = Arc::clone(self);
        self.cluster.spawn(async move {
            // If the group is still opening, wait for that to finish.
            let mut opening = this.opening.subscribe();
            drop(opening.wait_for(|opening| !opening.contains(&name)).await);
            // The replica may have opened, or the node may have got its role back, during the wait.
            if this.is_given_up(&name, id) {
                this.stop(&name, id).await;
                this.inventory
                    .record_left(&this.cluster, id, &name, UNKNOWN_FLOOR)
                    .await;
                this.destroy_or_retain(&name, id).await;
            } else if !this.cluster.has_role(&name, id) {
                this.stop(&name, id).await;
                if this.may_delete(&name, id).await {
                    this.destroy_or_retain(&name, id).await;
                }
            }
            this.deleting.send_modify(|deleting| {
                let removed = deleting.remove(&id);
                debug_assert!(removed.is_some(), "only this task ends the deletion");
            });
        });
    }

    /// Returns whether the local replica has failed, and a repair is waiting for its deletion. The
    /// group has no leader that could confirm the deletion, so a recorded rebuild of the replica counts
    /// as the operator's consent.
    pub(super) fn is_given_up(&self, name: &GroupName, id: u64) -> bool {
        let cluster = &self.cluster;
        let state = cluster.meta.state();
        let operations = &state.operations;
        let is_lost = operations
            .repaired
            .get(&id)
            .is_some_and(|repaired| operations.get(repaired.operation).is_some());
        is_lost
            && operations.awaits_deletion(name) == Some(cluster.me())
            && cluster.peers().own_condition().troubles.get(&id) == Some(&Trouble::Failed)
    }

    /// Returns whether this node may delete its data for a group. If so, this first records on
    /// disk that the node has left, because the node may open the group again later.
    ///
    /// Returns `false` and records nothing if the node has been assigned to the group again, or if
    /// the group may still rely on the node's log.
    ///
    /// The replica must already be shut down. Otherwise the group could rely on entries that are
    /// then deleted.
    async fn may_delete(&self, name: &GroupName, id: u64) -> bool {
        let cluster = &self.cluster;
        loop {
            let state = cluster.meta.state();
            let known = state.groups.get(name).is_some_and(|group| group.id == id);
            if !known || !state.is_joining_or_member(cluster.me()) {
                // Record the departure although this node never rejoins. After a restart, the node
                // may replay a state in which it still has a role in the group, and open the group
                // with an empty log.
                self.inventory
                    .record_left(cluster, id, name, UNKNOWN_FLOOR)
                    .await;
                return true;
            }

            if let Err(error) = cluster.current_state(cluster.ask_deadline()).await {
                cluster.set_group_problem(name, Some(error.to_string()));
                cluster.pause().await;
                continue;
            }
            if cluster.has_role(name, id) {
                return false;
            }
            // The leader's confirmation is not needed if this node has not learned its floor since
            // it last left, because the node has acknowledged nothing since then.
            let lacks_floor = self.inventory.has_left(id) == Left::Noted(UNKNOWN_FLOOR.to_owned());
            if !lacks_floor && !self.is_removed_from(name).await {
                return false;
            }
            self.inventory
                .record_left(cluster, id, name, UNKNOWN_FLOOR)
                .await;
            return true;
        }
    }

    /// Shuts down the local replica of a group, and keeps its data.
    pub(super) async fn stop(&self, name: &GroupName, id: u64) {
        let cluster = &self.cluster;
        // If the name was reused, the running group is a different one.
        let group = match cluster.local.operations(name) {
            Ok(group) if group.id().get() == id => group,
            _ => return,
        };

        let mut ended = cluster.local.stop_group(name).await;
        while matches!(ended, Err(OperationError::Timeout { .. })) {
            // Keep waiting, because the group may still write, and must not do so after its data
            // has been deleted.
            let busy = cluster.factory_error(name, "its state machine is still applying entries");
            cluster.set_group_problem(name, Some(busy.to_string()));
            ended = group.shutdown().await;
        }
        if let Err(error) = ended
            && !matches!(error, OperationError::UnknownGroup { .. })
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), group = %name, %error, "a group failed while shutting down"
            );
        }
    }

    /// Deletes a group's data, unless the group still exists and this node could forget that it has
    /// left. The node would then vote with an empty or partial log after a restart. A contradicted
    /// replica is deleted only if an operator rebuilds it.
    async fn destroy_or_retain(&self, name: &GroupName, id: u64) {
        let cluster = &self.cluster;
        let state = cluster.meta.state();
        let is_rebuilt = state.operations.awaits_deletion(name) == Some(cluster.me());
        let reason = if state.is_deleted(id) {
            None
        } else if !self.inventory.is_durable() {
            Some(
                "its transport has no data directory; pass Incarnation::persisted(directory) to the \
                 transport's builder",
            )
        } else if cluster.local.contradictions.contains(GroupId::new(id)) && !is_rebuilt {
            Some("it may hold the only copy of some writes; see docs/restore-node.md")
        } else {
            None
        };
        drop(state);
        let Some(reason) = reason else {
            return self.destroy(name, id).await;
        };
        tracing::warn!(
            target: "quicraft::cluster",
            node = cluster.me(), group = %name,
            "keeping the data of a group that this node has left, because {reason}"
        );
        self.inventory.retain(id, name.clone());
        cluster.set_group_problem(name, None);
    }

    /// Asks the application to delete a group's data, and retries until the deletion succeeds.
    ///
    /// A slow call is never abandoned. Its blocking work would continue, and could delete the data
    /// of a replica that is opened after a retry has succeeded.
    async fn destroy(&self, name: &GroupName, id: u64) {
        let cluster = &self.cluster;
        let report = |reason: String| {
            let problem = cluster.factory_error(name, reason).to_string();
            cluster.set_group_problem(name, Some(problem));
        };
        let limit = cluster.config().change_timeout;
        loop {
            let mut destroying = self.factory.destroy(name.clone(), GroupId::new(id));
            let destroyed = match timeout(limit, &mut destroying).await {
                Ok(destroyed) => destroyed,
                Err(_) => {
                    report(format!("it is still deleting its data after {limit:?}"));
                    destroying.await
                }
            };
            let Err(error) = destroyed else { break };
            report(error.to_string());
            cluster.pause().await;
        }

        let has_failed = false;
        cluster.peers().record_opening(id, has_failed);
        let is_contradicted = false;
        cluster
            .local
            .contradictions
            .set(GroupId::new(id), is_contradicted)
            .await;
        cluster.local.findings.forget(GroupId::new(id)).await;
        // If this fails, the next incarnation deletes the group again.
        let forgotten = self.inventory.update(|record| {
            record.stored.remove(id);
            record.forget_deleted(&cluster.meta.state());
        });
        // The inventory has recorded the departure, so an empty log is no longer a sign of a loss.
        let unlisted = cluster.transport().forget_log(GroupId::new(id));
        drop(join(forgotten, unlisted).await);
        cluster.set_group_problem(name, None);
    }
}
