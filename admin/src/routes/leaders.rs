//! The routes that transfer leadership.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use quicraft_manager::{GroupName, GroupResult, LeaderMove};
use serde::{Deserialize, Serialize};

use super::context::{Body, Context, LONG_TIMEOUT, SHORT_TIMEOUT};
use crate::{Refusal, deadline_of, millis, one_line};

/// A request to transfer a group's leadership.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Handover {
    group: GroupName,
    to: u64,
}

/// The response to a leadership transfer.
#[derive(Serialize)]
pub(super) struct Moved {
    group: GroupName,
    from: u64,
    to: u64,
    took_ms: u64,
}

pub(super) async fn transfer(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Handover>,
) -> Result<Json<Moved>, Refusal> {
    let Json(Handover { group, to }) = body?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let moved = context.manager.transfer(&group, to, deadline).await?;
    Ok(Json(Moved {
        group,
        from: moved.from,
        to: moved.to,
        took_ms: millis(moved.took),
    }))
}

/// The result for one group in the response to `/admin/balance` or `/admin/drain`.
#[derive(Serialize)]
pub(super) struct LeaderSeen {
    group: GroupName,
    /// The current leader, if known.
    leader: Option<u64>,
    moved: bool,
    /// The error message, if the group's leadership should have been transferred but the transfer
    /// failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl LeaderSeen {
    fn new(GroupResult { group, result, .. }: GroupResult<LeaderMove>) -> Self {
        let mut seen = Self {
            group,
            leader: None,
            moved: false,
            problem: None,
        };
        match result {
            Ok(LeaderMove::Moved(transfer)) => {
                seen.leader = Some(transfer.to);
                seen.moved = true;
            }
            Ok(LeaderMove::Kept { leader }) => seen.leader = leader,
            Ok(_) => {}
            Err(error) => seen.problem = Some(one_line(&error)),
        }
        seen
    }

    fn all(results: Vec<GroupResult<LeaderMove>>) -> Json<Vec<Self>> {
        Json(results.into_iter().map(Self::new).collect())
    }
}

pub(super) async fn balance(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Json<Vec<LeaderSeen>>, Refusal> {
    let deadline = deadline_of(&headers, LONG_TIMEOUT)?;
    let moved = context.manager.balance(deadline).await;
    Ok(LeaderSeen::all(moved))
}

/// A request to drain a node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Drain {
    node: u64,
    /// Whether to drain the node even if a group would lose its majority without it.
    #[serde(default)]
    force: bool,
}

/// Moves the leadership of every group that a node leads to other nodes.
pub(super) async fn drain(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Drain>,
) -> Result<Json<Vec<LeaderSeen>>, Refusal> {
    let Json(Drain { node, force }) = body?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let moved = Box::pin(context.manager.drain_node(node, force, deadline)).await?;
    Ok(LeaderSeen::all(moved))
}
