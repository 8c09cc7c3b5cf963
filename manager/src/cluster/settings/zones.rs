//! Records zones and zone policies in the meta group.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::records::files::{ZONE, keep};
use crate::data::config::ASK_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::meta::MetaCommand;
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
        cluster.record(command, deadline).await?;
        cluster.current_state(deadline).await.map(drop)
    })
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
        // The cluster may lack a majority for hours, so do not retry quickly.
        sleep(ASK_TIMEOUT).await;
    }

    if let Err(error) = keep(cluster.transport(), ZONE, zone.to_string()).await {
        // The next start reports the same zone again.
        tracing::warn!(
            target: "quicraft::cluster",
            node, error = error.to_string(), "cannot store this node's zone"
        );
    }
}
