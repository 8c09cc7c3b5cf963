//! Looks up the cluster's groups by name, whether or not this node hosts them.

use std::collections::BTreeSet;

use quicraft_transport::GroupId;

use crate::forward::GroupClient;
use crate::{GroupName, OperationError, RaftManager, RemoteGroup};

impl RaftManager {
    /// Returns a client for the named group. The client finds the leader through the local replica
    /// if possible, and otherwise through the members listed in the meta state.
    pub(crate) fn seen_group(&self, name: &GroupName) -> Result<GroupClient, OperationError> {
        let here = self.hosted(name);
        // A replica without a membership has no peers to contact. It gets its membership from the
        // leader, which may first need this very request.
        if let Ok((here, client)) = &here
            && !here.status().voters.is_empty()
        {
            return Ok(client.clone());
        }
        let placed = self.placed_group(name);
        placed.or_else(|_| here.map(|(_, client)| client))
    }

    /// Returns clients for all groups of the cluster, or for the local groups if there is no
    /// cluster.
    pub(crate) fn seen_groups(&self) -> Vec<GroupClient> {
        let mut names = BTreeSet::from_iter(self.group_names());
        if let Ok(cluster) = self.cluster() {
            names.extend(cluster.meta().state().groups.keys().cloned());
        }
        let seen = names.iter().map(|name| self.seen_group(name));
        seen.filter_map(Result::ok).collect()
    }

    /// Returns a client that finds the group's members in the meta state, even if this node has a
    /// replica of the group.
    pub(super) fn placed_group(&self, name: &GroupName) -> Result<GroupClient, OperationError> {
        let unknown = || OperationError::UnknownGroup {
            group: name.clone(),
        };
        let cluster = self.cluster().map_err(|_| unknown())?;
        let meta = cluster.meta().clone();
        let id = meta.state().groups.get(name).map(|group| group.id);
        let id = GroupId::new(id.ok_or_else(unknown)?);
        let group = name.clone();
        // This is called whenever no leader is known, because the group may have moved.
        let members = move || {
            let state = meta.state();
            let group = state.groups.get(&group);
            group.map_or_else(Vec::new, |group| group.voters.iter().copied().collect())
        };
        Ok(self.group_client(name.clone(), id, members))
    }

    /// Returns a handle for proposing to any group of the cluster, whether or not this node hosts
    /// it. The group's ID and members come from the `meta` group.
    ///
    /// If this node hosts the group, [`RaftManager::group`] is more direct and also supports reads.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if the cluster has no such group, or was not
    /// started on this node.
    pub fn placed<C>(&self, name: &GroupName) -> Result<RemoteGroup<C>, OperationError> {
        self.placed_group(name).map(RemoteGroup::new)
    }
}
