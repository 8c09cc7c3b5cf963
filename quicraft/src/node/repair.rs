//! Copies a durable state from another node when this node has lost its files.
//!
//! The node leaves the shard and joins it again. It first stores the shard's name, because after a
//! crash between those two steps nothing else would show that the node has to return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use quicraft_manager::{ClusterError, GroupName, GroupRole, GroupSelection, RaftManager};
use quicraft_transport::task::spawn_blocking;
use tokio::time::sleep;

use super::options;
use crate::shard::Host;
use crate::{Error, ErrorKind};

/// The file in the incarnation's directory that lists the unfinished rebuilds, one shard per line.
const FILE: &str = "rebuilding";

/// The pause after a rebuild has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// How long a rebuild may take to replace the unusable files with an empty state. It then starts
/// over, because a concurrent change may have put the node back into the shard too early.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// Rebuilds the shards in [`Host::lost`], for as long as the node runs.
pub(super) async fn rebuild_lost_states(manager: RaftManager, host: Arc<Host>) {
    let mut stored = BTreeSet::new();
    if host.families.has_files() {
        stored = load(&manager).await.unwrap_or_else(|error| {
            tracing::warn!(target: "quicraft::node", "cannot resume rebuilds: {error:#}");
            BTreeSet::new()
        });
        host.lost.send_modify(|lost| lost.extend(stored.clone()));
    }
    let mut lost = host.lost.subscribe();
    loop {
        let names = lost.borrow_and_update().clone();
        if names != stored && store(&manager, &names).await.is_ok() {
            stored.clone_from(&names);
        }
        if names != stored {
            sleep(RETRY_PAUSE).await;
        } else if names.is_empty() && lost.changed().await.is_err() {
            return;
        }
        let (manager, host) = (&manager, &host);
        let attempt = |name: GroupName| async move {
            if rebuild(manager, host, &name).boxed().await {
                host.lost.send_modify(|lost| drop(lost.take(&name)));
            }
        };
        let names = stream::iter(&names & &stored);
        names
            .for_each_concurrent(manager.config().parallelism, attempt)
            .await;
    }
}

/// Tries to rebuild this node's replica of `shard`. Returns `false` if it should be tried again.
async fn rebuild(manager: &RaftManager, host: &Host, shard: &GroupName) -> bool {
    let (node, options) = (manager.transport().node_id().get(), options());
    let is_open = || manager.operations(shard).is_ok();
    let rebuilt = if is_open() {
        // An earlier attempt has begun to copy the state, which must not be deleted again.
        let role = host
            .meta
            .state()
            .groups
            .get(shard)
            .and_then(|it| it.role(node));
        let (groups, role) = (
            GroupSelection::Some([shard.clone()].into()),
            role.or(Some(GroupRole::Voter)),
        );
        manager.place(node, groups, role, &options).await.map(drop)
    } else {
        tracing::warn!(
            target: "quicraft::node",
            node, %shard, "the state's files cannot be used, so it is copied from another node"
        );
        let is_stuck = sleep(OPEN_TIMEOUT).map(|()| !is_open());
        tokio::select! {
            biased;
            rebuilt = manager.rebuild_replica(shard, node, &options) => rebuilt,
            true = is_stuck => return false,
        }
    };
    let Err(error) = rebuilt else {
        return true;
    };
    tracing::error!(target: "quicraft::node", node, %shard, %error, "cannot copy the state");
    sleep(RETRY_PAUSE).await;
    // If the files are still unusable, the next attempt to open them asks for another rebuild.
    matches!(
        error,
        ClusterError::Refused(_) | ClusterError::NotRebuilt { .. }
    )
}

async fn load(manager: &RaftManager) -> Result<BTreeSet<GroupName>, Error> {
    let transport = manager.transport().clone();
    let text = spawn_blocking(move || transport.kept(FILE)).await;
    let text = text.map_err(|error| Error::new(ErrorKind::Stopped, error))??;
    let lines = text.iter().flat_map(|text| text.lines());
    Ok(lines.filter_map(|line| line.trim().parse().ok()).collect())
}

async fn store(manager: &RaftManager, names: &BTreeSet<GroupName>) -> Result<(), ()> {
    let lines: Vec<_> = names.iter().map(GroupName::to_string).collect();
    let (transport, text) = (manager.transport().clone(), lines.join("\n"));
    let stored = spawn_blocking(move || transport.keep(FILE, &text)).await;
    stored.map_err(drop)?.map_err(|error| {
        tracing::error!(target: "quicraft::node", %error, "cannot record a rebuild");
    })
}
