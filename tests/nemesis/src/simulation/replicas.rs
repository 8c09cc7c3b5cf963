//! The final checks of the shards in a `Node` run.

use std::time::Duration;

use quicraft_manager::{ChangeOptions, GroupName, GroupSelection};
use tokio::time::Instant;

use super::observe::Observer;
use crate::cluster::{Cluster, Hosted};
use crate::ledger::Ledger;

/// The time allowed for rebuilding a replica in a healthy cluster.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks that the product finds all replicas equal, that each one has switched to the current
/// release and has a snapshot since, and that only the leaders work.
pub(super) async fn check(cluster: &Cluster, observer: &mut Observer) {
    let Some(node) = cluster.nodes().find_map(|node| node.api()) else {
        return observer.violate("no node can compare the replicas");
    };
    for compared in node.compare_replicas().await {
        match compared.result {
            Ok(it) if it.is_match() && it.skipped.is_empty() => {}
            Ok(comparison) => observer.violate(format_args!("the product reports {comparison}")),
            Err(error) => observer.violate(format_args!("a comparison has failed: {error}")),
        }
    }
    for node in cluster
        .nodes()
        .filter(|_| cluster.plan().features.has_releases)
    {
        for (name, hosted) in node.opened.all() {
            let Hosted::Api(hosted) = hosted else {
                continue;
            };
            let problem = match hosted.shard.read(|it| it.switched_at).await {
                Ok(Some(index)) if hosted.group.status().snapshot_index >= Some(index) => continue,
                Ok(Some(_)) => "has no snapshot since its switch",
                Ok(None) | Err(_) => "is not migrated",
            };
            observer.violate(format_args!("{name} {problem} on node {}", node.id));
        }
    }
    for group in &cluster.plan().groups {
        let nodes = cluster.nodes();
        let leaders = nodes.filter(|it| it.opened.get(group).is_some_and(|own| own.leads(it.id)));
        let leaders = Vec::from_iter(leaders.map(|it| it.id));
        if let Some(problem) = cluster.leaderships.problem(group, &leaders) {
            observer.violate(format_args!("{group}: {problem}"));
        }
    }
}

/// Changes one replica as a bug or a bad disk would, and checks that the product finds and rebuilds it.
pub(super) async fn check_flaw(cluster: &Cluster, observer: &mut Observer) {
    let voters = cluster
        .nodes()
        .filter(|node| !node.cluster_state().is_read_replica(node.id));
    // With fewer voters, no majority could tell which replica is wrong.
    if voters.count() >= 3
        && let Err(problem) = find_flaw(cluster, &cluster.plan().groups[0]).await
    {
        observer.violate(problem);
    }
}

async fn find_flaw(cluster: &Cluster, group: &GroupName) -> Result<(), String> {
    let turn = usize::try_from(cluster.plan().seed / 2).unwrap_or(0) % cluster.nodes().count();
    let node = cluster.nodes().nth(turn).ok_or("no node is running")?;
    let (id, shard) = (
        node.id,
        node.shard(group).ok_or("the shard is not declared")?,
    );
    let flaw = [Ledger::DIFFERENT, Ledger::UNREADABLE][usize::from(cluster.plan().seed % 7 < 4)];
    let flawed = shard.read(move |state| state.flaw.set(flaw)).await;
    flawed.map_err(|error| format!("node {id} cannot read {group}: {error}"))?;
    let groups = GroupSelection::Some([group.clone()].into());
    let compared = node
        .manager
        .compare_replicas(groups, Instant::now() + REBUILD_TIMEOUT);
    let compared = compared.await.pop().ok_or("nothing was compared")?.result;
    let comparison = compared.map_err(|error| format!("a comparison has failed: {error}"))?;
    if comparison.outvoted() != [id].into() {
        return Err(format!(
            "node {id} has a flaw, but the product reports {comparison}"
        ));
    }
    let options = ChangeOptions::until(Instant::now() + REBUILD_TIMEOUT);
    let rebuilt = node.manager.rebuild_replica(group, id, &options).await;
    rebuilt.map_err(|error| format!("node {id} cannot rebuild {group}: {error}"))
}
