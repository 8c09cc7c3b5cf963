//! Keeps a restored or recovered node from serving while it has the only copy of its new cluster.
//!
//! The node begins as the only voter of all groups. It would acknowledge writes that no other disk has,
//! and it cannot know whether its members still run the original cluster. Only the meta group serves
//! meanwhile, so that members can join, and so that an operator can remove those that never will.
//!
//! Reads resume as soon as most members have registered. They have then left the original cluster, and
//! a joining replica may need a read point to catch up. From then on, a group accepts writes as soon as
//! it has a second voter, so it does not wait for groups that no node declares. A group that has
//! only one voter waits until most members have joined.
//!
//! The end of the wait is stored, because nodes that are added later also begin as joining voters.

use std::sync::Arc;

use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::records::files::keep;
use crate::cluster::records::journal::Journal;
use crate::data::config::RETRY_MAX;
use crate::data::meta::{MetaState, NodeStanding};
use crate::requests::forward::{AWAITS_MEMBERS, Access};
use crate::{ClusterError, RequestError};

/// Makes this node's groups refuse requests, unless its members have joined since the operation that
/// `journal` records. This must be called before any group is opened.
pub(super) fn await_members(cluster: &Arc<Cluster>, journal: Journal) {
    if !journal.has_members {
        cluster.local.concerns.await_members(&cluster.meta_name);
        cluster.spawn(serve_once_joined(Arc::clone(cluster), journal));
    }
}

/// Waits until the meta group may store a change on behalf of a client, such as a new or a deleted
/// shard. The rule is the same as for a write to any other group.
pub(in crate::cluster) async fn await_second_copy(
    cluster: &Cluster,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let started = Instant::now();
    let local = &cluster.local;
    let has_second_voter = || {
        let meta = local.operations(&cluster.meta_name);
        meta.is_ok_and(|meta| meta.status().voters.len() > 1)
    };
    while !local.concerns.serves_writes(has_second_voter) {
        if Instant::now() + RETRY_MAX >= deadline {
            return Err(ClusterError::Meta(RequestError::NoLeader {
                group: cluster.meta_name.clone(),
                leader: None,
                waited: started.elapsed(),
                last: AWAITS_MEMBERS.to_owned(),
            }));
        }
        cluster.pause().await;
    }
    Ok(())
}

async fn serve_once_joined(cluster: Arc<Cluster>, mut journal: Journal) {
    let mut changes = cluster.meta.changes();
    for access in [Access::Reads, Access::Writes] {
        let joined = changes.wait_for(|state| state.uid == journal.uid && may_serve(state, access));
        if joined.await.is_err() {
            return;
        }
        cluster.local.concerns.grant(access);
    }

    journal.has_members = true;
    if let Err(error) = keep(cluster.transport(), Journal::FILE, journal.text()).await {
        // The next start checks the members again.
        tracing::warn!(
            target: "quicraft::cluster",
            node = cluster.me(), error = error.to_string(),
            "cannot record that the members of the new cluster have joined"
        );
    }
}

/// Returns whether a majority of the voters of each group has come far enough for `access`.
fn may_serve(state: &MetaState, access: Access) -> bool {
    let is_awaited = |voter: &&u64| {
        state.nodes.get(*voter).is_some_and(|entry| {
            let is_joining = entry.standing == NodeStanding::Joining;
            match access {
                Access::Reads => is_joining && !entry.seated,
                Access::Writes => is_joining,
            }
        })
    };
    state
        .groups
        .values()
        .all(|group| 2 * group.voters.iter().filter(is_awaited).count() < group.voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupName;
    use crate::data::meta::{Meta, MetaCommand, MetaReply, NewGroup, NodeRecord};

    /// With a replication factor, a majority of the nodes can lack a majority of one group.
    #[test]
    fn each_group_needs_a_majority_of_its_own_voters() {
        let node = |id: u64| NodeRecord::new(id, [format!("10.0.0.{id}:4000")]);
        let meta = Meta::new();
        let orders = GroupName::parse("orders/0").unwrap();
        let bootstrap = MetaCommand::Found {
            uid: 7,
            founder: node(1),
            joining: (2..=5).map(node).collect(),
            meta: NewGroup::new(GroupName::meta(), 1..=5),
            groups: vec![NewGroup::new(orders, [1, 4, 5])],
        };
        assert_eq!(meta.apply(&bootstrap), MetaReply::Done);
        for node in 2..=4 {
            assert!(!may_serve(&meta.state(), Access::Reads), "before {node}");
            assert_eq!(meta.apply(&MetaCommand::Seat { node }), MetaReply::Done);
        }
        assert!(may_serve(&meta.state(), Access::Reads));
        for node in 2..=4 {
            assert!(!may_serve(&meta.state(), Access::Writes), "before {node}");
            assert_eq!(meta.apply(&MetaCommand::Joined { node }), MetaReply::Done);
        }
        assert!(may_serve(&meta.state(), Access::Writes));
    }
}
