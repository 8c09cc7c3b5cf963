//! Looks up the cluster's groups by name, whether or not this node hosts them.

mod progress;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use quicraft_transport::GroupId;

pub(crate) use self::progress::{Declared, NAMED_COUNT, Phase, Progress, Subject};
use crate::node::local_groups::LocalGroups;
use crate::node::many::{GroupResult, each_group};
use crate::requests::forward::{GroupClient, Members, TimedOut, reaches};
use crate::{GroupName, GroupRecord, MetaState, OperationError};

/// The place where a manager keeps its cluster, between the cluster's start and its shutdown.
pub(crate) trait ClusterSlot: Send + Sync {
    /// Returns this node's state in the cluster, if there is a cluster.
    fn progress(&self) -> Option<Arc<Progress>>;
}

/// Finds groups and their members, on a node with or without a cluster.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) local: Arc<LocalGroups>,
    pub(crate) slot: Weak<dyn ClusterSlot>,
    timed_out: TimedOut,
}

impl Directory {
    pub(crate) fn new(local: Arc<LocalGroups>, slot: Weak<dyn ClusterSlot>) -> Self {
        Self {
            local,
            slot,
            timed_out: TimedOut::default(),
        }
    }

    /// Returns this node's state in the cluster, if there is a cluster.
    pub(crate) fn cluster(&self) -> Option<Arc<Progress>> {
        self.slot.upgrade()?.progress()
    }

    /// Returns the locally applied meta state, if there is a cluster.
    pub(crate) fn state(&self) -> Option<Arc<MetaState>> {
        Some(self.cluster()?.meta.state())
    }

    /// Returns the nodes whose clocks decide the cluster's time, or none if there is no cluster. Read
    /// replicas are left out, so that their outage cannot delay a timer.
    pub(crate) fn timekeepers(&self) -> BTreeSet<u64> {
        let Some(state) = self.state() else {
            return BTreeSet::new();
        };
        state
            .admitted()
            .map(|entry| entry.record.node)
            .filter(|&node| !state.is_read_replica(node))
            .collect()
    }

    /// Returns the sets of voters of `group`, whether or not this node hosts the group.
    pub(crate) fn voters_of(&self, group: &GroupName) -> Vec<BTreeSet<u64>> {
        if let Ok(hosted) = self.local.operations(group) {
            return hosted.sample().voter_sets;
        }
        if let Some(state) = self.state()
            && let Some(record) = state.groups.get(group)
        {
            return vec![record.voters.clone()];
        }
        Vec::new()
    }

    /// Returns a client that finds the leader among `members`, or through a local replica.
    pub(crate) fn client(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> GroupClient {
        let local = Arc::downgrade(&self.local);
        let group = name.clone();
        let hosted = move || {
            let client = local.upgrade()?.table.get(&group)?.client;
            // Use the other members if the local replica no longer accepts requests.
            let serves = !client.origin.is_closed() && client.origin.accepts().is_ok();
            (client.id() == id && serves).then_some(client)
        };
        let origin = self.local.origin(name, id);
        let slot = Weak::clone(&self.slot);
        let removed = move || {
            slot.upgrade()
                .and_then(|slot| slot.progress())
                .is_some_and(|cluster| cluster.is_removed())
        };
        let guide = Members::new(members, hosted, removed, self.timed_out.clone());
        let is_hosted = false;
        GroupClient::new(origin, Arc::new(guide), is_hosted)
    }

    /// Returns a client for the named group. The client finds the leader through the local replica
    /// if possible, and otherwise through the members listed in the meta state.
    pub(crate) fn find(&self, name: &GroupName) -> Result<GroupClient, OperationError> {
        let hosted = self.local.hosted(name);
        // Skip a replica without a membership, because it has no peers to contact. It gets its
        // membership from the leader, which may not send it until this request has arrived.
        if let Ok(replica) = &hosted
            && !replica.group.status().voters.is_empty()
        {
            return Ok(replica.client.clone());
        }
        if let Ok(client) = self.placed(name) {
            return Ok(client);
        }
        Ok(hosted?.client)
    }

    /// Returns clients for all groups of the cluster, or for the local groups if there is no
    /// cluster.
    pub(crate) fn all(&self) -> Vec<GroupClient> {
        let mut names: BTreeSet<_> = self.local.group_names().into_iter().collect();
        if let Some(state) = self.state() {
            names.extend(state.groups.keys().cloned());
        }
        names
            .iter()
            .filter(|name| !self.is_unpublished(name))
            .filter_map(|name| self.find(name).ok())
            .collect()
    }

    /// Returns whether `group` is a named shard that is pending or has been deleted.
    pub(crate) fn is_unpublished(&self, group: &GroupName) -> bool {
        self.cluster().is_some_and(|cluster| {
            cluster.meta.state().is_unpublished_name(group) && cluster.is_named(group)
        })
    }

    /// Runs `operation` on each of `groups`, like [`each_group`]. Leaves out the named shards that are
    /// deleted meanwhile, for which an operation would fail or look for a leader until its deadline.
    pub(crate) async fn each_remaining<G, T, Done>(
        &self,
        groups: Vec<(GroupName, G)>,
        concurrency: usize,
        operation: impl Fn(G) -> Done,
    ) -> Vec<GroupResult<T>>
    where
        Done: Future<Output = Result<T, OperationError>>,
    {
        let named = groups
            .into_iter()
            .map(|(name, group)| (name.clone(), (name, group)))
            .collect();
        let mut results = each_group(named, concurrency, |(name, group)| {
            let done = operation(group);
            async move {
                tokio::select! {
                    biased;
                    () = self.unpublished(&name) => Err(OperationError::UnknownGroup { group: name }),
                    result = done => result,
                }
            }
        })
        .await;
        results.retain(|result| !self.is_unpublished(&result.group));
        results
    }

    /// Completes once `group` [is unpublished](Self::is_unpublished).
    async fn unpublished(&self, group: &GroupName) {
        if let Some(cluster) = self.cluster().filter(|cluster| cluster.is_named(group)) {
            let mut changes = cluster.meta.changes();
            let unpublished = changes.wait_for(|state| state.is_unpublished_name(group));
            if unpublished.await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Returns a client that finds the group's members in the meta state, even if this node has a
    /// replica of the group.
    pub(crate) fn placed(&self, name: &GroupName) -> Result<GroupClient, OperationError> {
        let unknown = || OperationError::UnknownGroup {
            group: name.clone(),
        };
        let meta = self.cluster().ok_or_else(unknown)?.meta.clone();
        let id = meta.state().groups.get(name).ok_or_else(unknown)?.id;

        let group = name.clone();
        let transport = self.local.transport.clone();
        // This is called whenever no leader is known, because the group may have moved.
        let members = move || match meta.state().groups.get(&group) {
            Some(record) => possible_leaders(record, |node| reaches(&transport, node)),
            None => Vec::new(),
        };
        Ok(self.client(name.clone(), GroupId::new(id), members))
    }
}

/// Returns the nodes that may lead `group`, in the order in which to ask them.
///
/// Reachable learners are included, because the record lists the desired roles. While a group's
/// only voter is being replaced, the leader is listed as a learner, and the desired voter may not
/// be a member yet.
fn possible_leaders(group: &GroupRecord, is_reachable: impl Fn(u64) -> bool) -> Vec<u64> {
    let learners = group.learners.iter().filter(|&&node| is_reachable(node));
    let mut nodes: Vec<u64> = group.voters.iter().chain(learners).copied().collect();
    // Sort the unreachable nodes last, because a call to them would wait for a dial to fail.
    nodes.sort_by_key(|&node| !is_reachable(node));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reachable_learners_are_asked_after_the_reachable_voters() {
        let group = GroupRecord {
            id: 2,
            voters: [3, 4].into(),
            learners: [1, 2].into(),
            founder: 1,
            founded: true,
        };
        assert_eq!(possible_leaders(&group, |_| true), [3, 4, 1, 2]);
        assert_eq!(possible_leaders(&group, |node| node % 2 == 0), [4, 2, 3]);
    }
}
