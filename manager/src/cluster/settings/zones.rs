//! Records zones and zone policies in the meta group, once every node can read them.
//!
//! The first zone command is proposed only when every node speaks a protocol version that has
//! zones. From then on, a node with an earlier version cannot register with the cluster.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_transport::NodeId;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::records::files::{ZONE, keep};
use crate::data::error::ClusterError;
use crate::data::meta::zones::ZONES_SINCE;
use crate::data::meta::{MetaCommand, MetaState};
use crate::data::zones::ZoneCommand;

/// Records a zone command in the meta group, and waits until this node has applied it.
pub(crate) fn record_zones(
    cluster: &Cluster,
    command: ZoneCommand,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        let command = MetaCommand::Zones(command);
        let state = cluster.current_state(deadline).await?;
        // Check the command before proposing it, because a refused command would stay in the log
        // without marking the cluster as using zones.
        state.check(&command)?;
        if state.zones.is_none() {
            check_upgraded(cluster, &state)?;
        }
        cluster.record(command, deadline).await?;
        cluster.current_state(deadline).await.map(drop)
    })
}

/// Checks that every node can read zones. A node that has neither registered nor connected is
/// checked when it registers.
fn check_upgraded(cluster: &Cluster, state: &MetaState) -> Result<(), ClusterError> {
    for entry in state.admitted() {
        let node = entry.record.node;
        if node == cluster.me() {
            continue;
        }
        let id = NodeId::new(node).ok();
        let version = id.and_then(|id| cluster.transport().peer(id).version());
        let may_be_too_old = match version {
            Some(version) => version < ZONES_SINCE,
            None => entry.seated,
        };
        if may_be_too_old {
            return Err(ClusterError::UpgradeNeeded { node, version });
        }
    }
    Ok(())
}

/// Records this node's configured zone in the cluster, unless an earlier incarnation has
/// recorded the same zone. A zone set with `RaftManager::set_zone` therefore stays in effect
/// until the configuration changes.
pub(in crate::cluster) async fn announce_zone(cluster: Arc<Cluster>) {
    let Some(zone) = &cluster.spec.zone else {
        return;
    };
    let before = cluster.transport().kept(ZONE).ok().flatten();
    if before.as_deref() == Some(zone.as_str()) {
        return;
    }

    let node = cluster.me();
    let mut changes = cluster.meta.changes();
    let listed = changes.wait_for(|state| state.standing(node).is_some());
    drop(listed.await);

    let mut last_logged = String::new();
    loop {
        let label = ZoneCommand::Label {
            node,
            zone: Some(zone.clone()),
        };
        let Err(error) = record_zones(&cluster, label, cluster.ask_deadline()).await else {
            break;
        };
        if error.to_string() != last_logged {
            last_logged = error.to_string();
            tracing::warn!(
                target: "quicraft::cluster",
                node, %zone, %error, "this node's zone is not recorded yet"
            );
        }
        // A rolling upgrade may take hours, so do not retry quickly.
        sleep(cluster.config().ask_timeout).await;
    }

    if let Err(error) = keep(cluster.transport(), ZONE, zone.to_string()).await {
        // The next start reports the same zone again.
        tracing::warn!(
            target: "quicraft::cluster",
            node, error = error.to_string(), "cannot store this node's zone"
        );
    }
}
