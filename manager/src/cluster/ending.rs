//! Shuts down and deletes this node's replica of a group that was deleted or moved to other nodes.
//! The application deletes the data in the background, so the requester does not have to wait.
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

use std::collections::BTreeMap;
use std::sync::Arc;

use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Cluster;
use crate::control::wire::Close;
use crate::forward::{GroupGoal, GroupStep};
use crate::group::Left;
use crate::many::scan_interval;
use crate::meta::{MetaState, NodeStanding};
use crate::{GroupName, OperationError};

impl Cluster {
    /// Starts deleting local group data that is no longer needed. This covers groups that the
    /// cluster has deleted, and groups that this node left before a restart without deleting their
    /// data.
    pub(super) fn end_stored(self: &Arc<Self>, state: &MetaState) {
        // The cluster state keeps only the ID of a deleted group.
        if let Ok(name) = GroupName::single("deleted") {
            for id in self.notes.forgotten(&state.retired) {
                self.end_group(name.clone(), id);
            }
        }
        for (id, name) in self.notes.stored() {
            // No group relies on a node that has left it and does not know its floor.
            let left = self.notes.earlier(id) == Left::Noted(String::new());
            if state.retired.contains(&id) || (left && !self.has_role(&name, id)) {
                self.end_group(name, id);
            }
        }
    }

    /// Periodically deletes the local replicas of groups that removed this node while the node was
    /// unreachable. Runs until the cluster stops.
    pub(super) async fn end_left(self: Arc<Self>) {
        while !self.stop.is_cancelled() {
            let state = self.meta.state();
            for (id, group) in self.notes.stored() {
                // Check only groups in which this node has no role according to its applied state.
                let known = state.groups.get(&group).filter(|known| known.id == id);
                let left = known.is_some_and(|known| known.role(self.me()).is_none());
                if left && self.is_out(&group).await {
                    // A failure is retried on the next tick.
                    drop(self.close_group(&Close { group, id }, self.ask_by()).await);
                }
            }
            let interval = scan_interval(self.config().ask_timeout, state.groups.len());
            drop(state);
            sleep(interval).await;
        }
    }

    /// Returns whether the group's leader confirms that this node is no longer a member.
    ///
    /// The meta group records a departure before the group carries it out, and the group may rely
    /// on this node's data in between.
    async fn is_out(&self, group: &GroupName) -> bool {
        let state = self.meta.state();
        let (Some(own), Ok(group)) = (
            state.nodes.get(&self.me()),
            // The local replica may have an outdated membership.
            self.manager.placed_group(group),
        ) else {
            return false;
        };
        let out = GroupGoal::new(own.record.clone(), None).dry();
        let next = group.change(out, self.ask_by()).await;
        next.is_ok_and(|next| next.step == GroupStep::Done)
    }

    /// Deletes the local replica of a group that this node no longer belongs to. Waits for
    /// completion only until `deadline`.
    pub(crate) async fn close_group(
        self: &Arc<Self>,
        close: &Close,
        deadline: Instant,
    ) -> Result<(), String> {
        let current = self.current(self.answer_by(deadline)).await;
        current.map_err(|error| error.to_string())?;
        if self.has_role(&close.group, close.id) {
            return Ok(());
        }
        self.end_group(close.group.clone(), close.id);
        let mut ending = self.ending.subscribe();
        let ended = ending.wait_for(|ending| !ending.contains_key(&close.id));
        match timeout_at(self.answer_by(deadline), ended).await {
            Ok(_) if !self.notes.stored().contains_key(&close.id) => Ok(()),
            Ok(_) if self.has_role(&close.group, close.id) => Ok(()),
            Ok(_) => {
                Err(self
                    .factory_fails(&close.group, "the group may still rely on this node's data"))
            }
            Err(_) => {
                Err(self.factory_fails(&close.group, "deleting its data has not finished yet"))
            }
        }
    }

    /// Spawns a task that shuts down the local replica of a group and asks the application to
    /// delete the group's data. The task retries until the deletion succeeds.
    fn end_group(self: &Arc<Self>, name: GroupName, id: u64) {
        let begun = |ending: &mut BTreeMap<_, _>| ending.insert(id, name.clone()).is_none();
        if !self.ending.send_if_modified(begun) {
            return;
        }
        let cluster = Arc::clone(self);
        self.spawn(async move {
            // If the group is still opening, wait for that to finish.
            let mut opening = cluster.opening.subscribe();
            drop(opening.wait_for(|opening| !opening.contains(&name)).await);
            // The node may have been assigned to the group again during the wait.
            if !cluster.has_role(&name, id) {
                cluster.shut_down_group(&name, id).await;
                if cluster.leaves(&name, id).await {
                    cluster.delete_group_data(&name, id).await;
                }
            }
            cluster
                .ending
                .send_modify(|ending| drop(ending.remove(&id)));
        });
    }

    /// Returns whether this node may delete its data for a group. If so, and the group still
    /// exists, this first records on disk that the node has left, because the node may open the
    /// group again later.
    ///
    /// Returns `false` and records nothing if the node has been assigned to the group again, or if
    /// the group may still rely on the node's log.
    ///
    /// The replica must already be shut down. Otherwise the group could rely on entries that are
    /// then deleted.
    async fn leaves(&self, name: &GroupName, id: u64) -> bool {
        loop {
            let state = self.meta.state();
            let known = state.groups.get(name).is_some_and(|group| group.id == id);
            let stays = [NodeStanding::Joining, NodeStanding::Member].map(Some);
            if !known {
                return true;
            }
            if !stays.contains(&state.standing(self.me())) {
                // This node never rejoins, but after a restart it may replay a state in which it
                // still has a role, and open the group with an empty log.
                self.note_left(id, name, "").await;
                return true;
            }
            match self.current(self.ask_by()).await {
                Ok(_) if self.has_role(name, id) => return false,
                // A node that has not learned its floor since it last left has acknowledged
                // nothing.
                Ok(_)
                    if self.notes.earlier(id) != Left::Noted(String::new())
                        && !self.is_out(name).await =>
                {
                    return false;
                }
                Ok(_) => {
                    self.note_left(id, name, "").await;
                    return true;
                }
                Err(error) => {
                    self.problem(name, Some(error.to_string()));
                    self.pause().await;
                }
            }
        }
    }

    /// Returns whether the locally applied state assigns this node to the group with this name and
    /// ID.
    pub(super) fn has_role(&self, name: &GroupName, id: u64) -> bool {
        let state = self.meta.state();
        let group = state.groups.get(name).filter(|group| group.id == id);
        group.is_some_and(|group| group.role(self.me()).is_some())
    }

    pub(super) async fn shut_down_group(&self, name: &GroupName, id: u64) {
        // If the name was reused, the running group is a different one.
        let open = self.manager.operations(name).ok();
        let Some(group) = open.filter(|group| group.id().get() == id) else {
            return;
        };
        let mut ended = self.manager.stop_group(name).await;
        while matches!(ended, Err(OperationError::Timeout { .. })) {
            // The group may still write, which must not happen after the deletion.
            let busy = self.factory_fails(name, "its state machine is still applying entries");
            self.problem(name, Some(busy));
            ended = group.shutdown().await;
        }
        if let Err(error) = ended
            && !matches!(error, OperationError::UnknownGroup { .. })
        {
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), group = %name, %error, "a group failed while shutting down"
            );
        }
    }

    /// Asks the application to delete a group's data, and retries until the deletion succeeds.
    async fn delete_group_data(&self, name: &GroupName, id: u64) {
        loop {
            let destroyed = self.factory.destroy(name.clone(), GroupId::new(id));
            let why = match timeout(self.config().change_timeout, destroyed).await {
                Ok(Ok(())) => break,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "deleting its data timed out".to_owned(),
            };
            self.problem(name, Some(self.factory_fails(name, why)));
            self.pause().await;
        }
        // If this fails, the next incarnation deletes the group again.
        drop(self.notes.change(|it| drop(it.stored.remove(&id))).await);
        self.problem(name, None);
    }
}
