//! Brings a node back into a group that it left: fetches its floor (the entry that it must reach)
//! and waits until the log has reached it. The group's rejoin rule restricts the node until then.
//! A node that was [restored](super::restore) catches up in the same way.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::RaftTypeConfig;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::storage::RaftStateMachine;
use quicraft_transport::{GroupId, NodeId};
use tokio::time::timeout;

use super::Cluster;
use super::notes::Notes;
use crate::GroupName;
use crate::group::{Group, InCluster, Left, Returned};

impl Cluster {
    /// Returns the facts from the cluster that this node needs to open a group, such as whether the
    /// node left that group earlier.
    pub(crate) fn knows(&self, name: &GroupName, id: GroupId) -> InCluster {
        InCluster {
            left: self.earlier(name, id),
            managed: *name == self.meta_name || self.notes.stores(id.get()),
            taken_over: self.takes_over(name, id.get()),
        }
    }

    /// Returns whether this node was previously a member of a group that it is opening.
    fn earlier(&self, name: &GroupName, id: GroupId) -> Left {
        let state = self.meta.state();
        let known = state.groups.get(name);
        let known = known.filter(|group| group.id == id.get() && *name != self.meta_name);
        match (self.notes.earlier(id.get()), known) {
            // The group is older than the record, so only its log shows whether data was lost.
            (Left::Never | Left::Perhaps, _) if self.takes_over(name, id.get()) => Left::Perhaps,
            // The application opened this group outside the cluster, or no node can have left it
            // yet.
            (Left::Perhaps, None) => Left::Never,
            (Left::Perhaps, Some(group)) if !group.founded => Left::Never,
            (left, _) => left,
        }
    }

    /// Spawns a task that waits, without a timeout, until this node has caught up with a group that
    /// it rejoined. Does nothing if the node is not rejoining the group.
    pub(crate) fn bring_back<C, SM>(self: &Arc<Self>, group: Group<C, SM>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let cluster = Arc::clone(self);
        self.spawn(async move {
            let restrictions = &group.inner.raft.restrictions;
            // The futures are boxed, because the task waits for as long as the group runs.
            let rejoining = async {
                if let Some(returned) = &restrictions.rejoin {
                    Box::pin(cluster.come_back(&group, returned)).await;
                }
            };
            let repairing = async {
                if let Some(returned) = &restrictions.restore
                    && cluster.is_restored_while_running(&group).await
                {
                    Box::pin(cluster.repair(&group, returned)).await;
                }
            };
            // The node follows no leader until both have learned their floor, so neither can catch
            // up before the other has started.
            tokio::join!(rejoining, repairing);
        });
    }

    async fn come_back<C, SM>(&self, group: &Group<C, SM>, returned: &Returned<C>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let (name, id) = (group.name(), group.id().get());
        if !self.learns_floor(group, returned).await {
            return;
        }
        let noted = self.notes.earlier(id);
        if !self.reaches_floor(group, returned).await {
            return;
        }
        self.resume_elections(group);
        if let Left::Noted(floor) = noted
            && !floor.is_empty()
        {
            // Keep the record if the node has left the group again in the meantime.
            let whole =
                |notes: &mut Notes| notes.left.retain(|&it, noted| it != id || *noted != floor);
            self.have_noted(name, whole).await;
        }
    }

    /// Lets this node start elections in `group` again, unless the node still has to catch up after
    /// a rejoin or a restore.
    pub(super) fn resume_elections<C, SM>(&self, group: &Group<C, SM>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        if group.inner.raft.restrictions.campaigns() {
            group.inner.raft.resume_elections();
        }
        self.problem(group.name(), None);
    }

    /// Waits until this node knows its floor: the log entry that it must reach to act as an
    /// ordinary member of `group` again. Returns `false` if the group stops first.
    pub(super) async fn learns_floor<C, SM>(
        &self,
        group: &Group<C, SM>,
        returned: &Returned<C>,
    ) -> bool
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let (name, id) = (group.name(), group.id().get());
        while returned.is_unknown() {
            if group.inner.client.origin.is_closed() {
                return false;
            }
            let hindered = match self.ask_floor::<C>(name, group.id()).await {
                Ok(point) if !returned.stores_floor() => {
                    returned.told(&point);
                    continue;
                }
                Ok(point) => match Returned::note(&point) {
                    Ok(floor) => {
                        // Store the floor before the group relies on this node, because after a
                        // restart there may be no leader to ask.
                        self.note_left(id, name, &floor).await;
                        returned.told(&point);
                        continue;
                    }
                    Err(why) => format!("its rejoin point cannot be stored: {why}"),
                },
                // A group's initial voters have no leader to ask until they have voted.
                Err(_)
                    if !returned.certain
                        && self.has_role(name, id)
                        && !self.takes_over(name, id) =>
                {
                    returned.is_new();
                    continue;
                }
                Err(why) => {
                    format!("no leader has sent it the log position that it must reach: {why}")
                }
            };
            self.waits(name, &hindered);
            self.pause().await;
        }
        true
    }

    /// Asks the group's leader for this node's floor, which is the log entry that the node must
    /// reach to act as an ordinary member again.
    async fn ask_floor<C>(&self, name: &GroupName, id: GroupId) -> Result<ReadLogId<C>, String>
    where
        C: RaftTypeConfig,
    {
        // The applied state cannot list the current voters of `meta` until `meta` has caught up.
        let placed = self.manager.placed::<C>(name).ok();
        let placed = placed.filter(|_| *name != self.meta_name);
        let placed = placed.unwrap_or_else(|| {
            let handle = self.handle().clone();
            let everyone = move || {
                let mut nodes = BTreeSet::from_iter(handle.roster().members());
                nodes.insert(handle.node_id());
                nodes.into_iter().map(NodeId::get).collect()
            };
            self.manager.remote_group(name.clone(), id, everyone)
        });
        let point = placed.read_point(self.ask_by()).await;
        point.map_err(|error| error.to_string())
    }

    /// Records that this node left a group, and retries until the record is on disk.
    ///
    /// `floor` is the encoded log entry that the node must reach to rejoin, or an empty string if
    /// that entry is not known.
    pub(super) async fn note_left(&self, id: u64, group: &GroupName, floor: &str) {
        let left = |notes: &mut Notes| drop(notes.left.insert(id, floor.to_owned()));
        self.have_noted(group, left).await;
    }

    pub(super) async fn have_noted(&self, group: &GroupName, change: impl Fn(&mut Notes)) {
        while let Err(why) = self.notes.change(&change).await {
            let why = format!(
                "node {} cannot record the groups that it left: {why}",
                self.me()
            );
            self.problem(group, Some(why));
            self.pause().await;
        }
    }

    /// Waits until this node's log is durable up to the floor, the entry that the node must reach
    /// to act as an ordinary member again. Returns `false` if the group stops first.
    pub(super) async fn reaches_floor<C, SM>(
        &self,
        group: &Group<C, SM>,
        returned: &Returned<C>,
    ) -> bool
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let mut log = group.raft().watch_log_progress();
        while !returned.campaigns() {
            let reached = log.wait_until(|flushed| {
                let last = flushed.as_ref().and_then(|it| it.last_log_id.as_ref());
                returned.has(last)
            });
            match timeout(self.config().change_timeout, reached).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return false,
                Err(_) => self.waits(group.name(), "its log has not caught up yet"),
            }
        }
        true
    }

    /// Records why this node cannot vote in `group` yet. Logs a warning unless the group already
    /// had a recorded problem.
    fn waits(&self, group: &GroupName, why: &str) {
        let why = format!(
            "node {} has come back to the group and does not vote yet: {why}; start a majority of \
             the group's other voters, and let them reach this node",
            self.me()
        );
        if !self.problem(group, Some(why.clone())) {
            tracing::warn!(target: "quicraft::cluster", node = self.me(), %group, "{why}");
        }
    }
}
