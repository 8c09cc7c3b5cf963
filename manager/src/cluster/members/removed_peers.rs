//! Bans the nodes that the cluster has removed, from the moment this node starts.
//!
//! After a crash, the meta state may lack a removal that this node had already applied, until a
//! leader confirms the end of the log. The removed nodes are therefore also stored in a file.

use std::collections::BTreeSet;
use std::sync::Arc;

use quicraft_transport::NodeId;

use crate::cluster::Cluster;
use crate::cluster::records::files::{REMOVED, keep};
use crate::data::meta::{MetaState, NodeStanding};

/// Bans the nodes that are known to be removed, and returns the task that bans and stores those that
/// are removed later. Call this before any node is added to the roster.
pub(in crate::cluster) fn ban(cluster: Arc<Cluster>) -> impl Future<Output = ()> {
    let transport = cluster.transport();
    // Ignore a missing or damaged file, because it is rebuilt from the meta group's log.
    let text = transport.kept(REMOVED).ok().flatten().unwrap_or_default();
    let mut stored = parse(&text, transport.cluster_uid());
    ban_all(&cluster, stored.iter().copied());
    ban_all(&cluster, removed_in(&cluster.meta.state()));
    async move {
        let mut changes = cluster.meta.changes();
        loop {
            let has_more =
                |state: &Arc<MetaState>| removed_in(state).any(|node| !stored.contains(&node));
            let state = match changes.wait_for(has_more).await {
                Ok(state) => Arc::clone(&state),
                Err(_) => return,
            };
            let removed = removed_in(&state).chain(stored.iter().copied()).collect();
            ban_all(&cluster, &removed - &stored);
            let text = text_of(state.uid, &removed);
            if let Err(error) = keep(cluster.transport(), REMOVED, text).await {
                tracing::warn!(
                    target: "quicraft::cluster",
                    node = cluster.me(), error = error.to_string(),
                    "cannot store which nodes were removed"
                );
            }
            stored = removed;
        }
    }
}

fn removed_in(state: &MetaState) -> impl Iterator<Item = u64> {
    state
        .nodes
        .iter()
        .filter(|(_, entry)| entry.standing == NodeStanding::Removed)
        .map(|(&node, _)| node)
}

fn ban_all(cluster: &Cluster, nodes: impl IntoIterator<Item = u64>) {
    let peers = nodes.into_iter().filter(|&node| node != cluster.me());
    for peer in peers.filter_map(|node| NodeId::new(node).ok()) {
        cluster.transport().roster().remove(peer);
    }
}

fn text_of(uid: u128, nodes: &BTreeSet<u64>) -> String {
    let mut text = format!("{uid:032x}\n");
    for node in nodes {
        text.push_str(&format!("{node}\n"));
    }
    text
}

/// Returns the nodes in `text`, unless a restore or a recovery has since replaced their cluster.
fn parse(text: &str, uid: u128) -> BTreeSet<u64> {
    let mut lines = text.lines();
    if lines.next() != Some(&format!("{uid:032x}")) {
        return BTreeSet::new();
    }
    lines.filter_map(|line| line.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_nodes_are_banned_only_in_the_cluster_that_removed_them() {
        let removed = BTreeSet::from([4, 17]);
        assert_eq!(parse(&text_of(7, &removed), 7), removed);
        assert_eq!(parse(&text_of(7, &removed), 8), BTreeSet::new());
        assert_eq!(parse("", 0), BTreeSet::new());
    }
}
