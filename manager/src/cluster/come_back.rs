//! Lets a node rejoin a group that it left earlier.
//!
//! The node asks the leader for its floor, which is the log entry that the node must reach, and
//! then waits until its log contains that entry. Until then, the node's part in elections is
//! restricted.

use std::sync::Arc;

use openraft::RaftTypeConfig;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::storage::RaftStateMachine;
use quicraft_transport::GroupId;
use tokio::time::timeout;

use super::Cluster;
use super::notes::Notes;
use crate::GroupName;
use crate::group::{Group, Left, Returned};

impl Cluster {
    /// Returns whether this node left the given group at an earlier time. Called while the group is
    /// being opened.
    pub(crate) fn earlier(&self, name: &GroupName, id: GroupId) -> Left {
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
        if let Some(returned) = group.inner.raft.returned.clone() {
            let cluster = Arc::clone(self);
            self.spawn(async move { cluster.come_back(&group, &returned).await });
        }
    }

    async fn come_back<C, SM>(&self, group: &Group<C, SM>, returned: &Returned<C>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let (name, id) = (group.name(), group.id().get());
        while returned.is_unknown() {
            if group.inner.client.origin.is_closed() {
                return;
            }
            let hindered = match self.ask_floor::<C>(name).await {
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
        let noted = self.notes.earlier(id);
        if !self.reaches_floor(group, returned).await {
            return;
        }
        let raft = group.raft();
        raft.runtime_config().elect(raft.config().enable_elect);
        if let Left::Noted(floor) = noted
            && !floor.is_empty()
        {
            // Keep the record if the node has left the group again in the meantime.
            let whole =
                |notes: &mut Notes| notes.left.retain(|&it, noted| it != id || *noted != floor);
            self.have_noted(name, whole).await;
        }
        self.problem(name, None);
    }

    /// Asks the group's leader for the log entry that this node must reach to finish rejoining the
    /// group.
    async fn ask_floor<C>(&self, group: &GroupName) -> Result<ReadLogId<C>, String>
    where
        C: RaftTypeConfig,
    {
        let placed = self.manager.placed::<C>(group);
        let placed = placed.map_err(|error| error.to_string())?;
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

    async fn have_noted(&self, group: &GroupName, change: impl Fn(&mut Notes)) {
        while let Err(why) = self.notes.change(&change).await {
            let why = format!(
                "node {} cannot record the groups that it left: {why}",
                self.me()
            );
            self.problem(group, Some(why));
            self.pause().await;
        }
    }

    /// Waits until the local log is durable up to the entry that this node must reach to rejoin the
    /// group. Returns `false` if the group stops first.
    async fn reaches_floor<C, SM>(&self, group: &Group<C, SM>, returned: &Returned<C>) -> bool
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
