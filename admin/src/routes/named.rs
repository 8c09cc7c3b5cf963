//! The routes that list and delete named shards. Their names are the application's data, so a read-only
//! router serves neither.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use quicraft_manager::GroupName;
use serde::{Deserialize, Serialize};

use super::context::{Body, Context, SHORT_TIMEOUT};
use crate::{Refusal, deadline_of};

/// A named shard, as the route lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamedShard {
    /// The name that the application has given the shard.
    pub name: String,
    /// The shard's group.
    pub group: GroupName,
}

pub(super) async fn list(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Json<Vec<NamedShard>>, Refusal> {
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let state = context.manager.current_cluster_state(deadline).await?;
    let shards = state.groups.keys().filter_map(|group| {
        Some(NamedShard {
            name: state.shard_name(group)?.to_owned(),
            group: group.clone(),
        })
    });
    Ok(Json(shards.collect()))
}

/// A request to delete a named shard, which is also the response. It names the group, so that a retry
/// cannot delete a later shard with the same name.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    group: GroupName,
}

pub(super) async fn delete(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Deletion>,
) -> Result<Json<Deletion>, Refusal> {
    let deletion = body?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let manager = &context.manager;
    drop(manager.current_cluster_state(deadline).await?);
    manager.delete_named(&deletion.group, deadline).await?;
    Ok(deletion)
}
