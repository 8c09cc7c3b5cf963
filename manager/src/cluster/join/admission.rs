//! Responds to the requests that another node sends while it [joins](crate::cluster::join) the cluster.

use tokio::time::Instant;

use crate::RequestError;
use crate::cluster::Cluster;
use crate::data::meta::{MetaCommand, MetaReply};
use crate::requests::control::{Identity, Seated};

/// Builds the response to an identity request from the node `from`.
pub(crate) async fn identify(cluster: &Cluster, from: u64, deadline: Instant) -> Identity {
    let uid = cluster.transport().cluster_uid();
    let Some(group) = cluster.group() else {
        if uid != 0 {
            return Identity::Starting { uid };
        }
        return Identity::Empty {
            configured: cluster.spec.configured(),
            forced: cluster.spec.force_found,
        };
    };

    let is_current = group.read(cluster.reply_deadline(deadline)).await.is_ok();
    let state = cluster.meta.state();
    let entry = state.nodes.get(&from);
    let seated = entry.is_some_and(|entry| entry.seated);
    // A possibly stale state is reliable on one point only: a node that registered stays
    // registered.
    let is_reliable = is_current || seated;
    if state.uid == 0 || !is_reliable {
        return Identity::Starting { uid };
    }
    Identity::Cluster {
        uid: state.uid,
        standing: entry.map(|entry| entry.standing),
        seated,
    }
}

/// Records in the meta group that `node` has stored the cluster ID, which registers the node.
pub(crate) async fn register(
    cluster: &Cluster,
    node: u64,
    deadline: Instant,
) -> Result<Seated, RequestError> {
    let deadline = cluster.reply_deadline(deadline);
    let Some(group) = cluster.group() else {
        return Err(RequestError::Stopped {
            group: cluster.meta_name.clone(),
        });
    };
    let (floor, reply) = group.record(MetaCommand::Seat { node }, deadline).await?;
    match reply {
        MetaReply::Done => Ok(Seated::Done { floor }),
        MetaReply::Refused(refusal) => Ok(Seated::Refused(refusal)),
    }
}
