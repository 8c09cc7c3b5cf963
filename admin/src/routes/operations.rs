//! The routes that list and cancel operations.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use quicraft_manager::Labelled;
use quicraft_manager::operations::{OperationStatus, Outcome};
use serde::Serialize;

use super::context::{Context, SHORT_TIMEOUT};
use crate::overview::OperationState;
use crate::{Refusal, deadline_of};

/// The response to `/admin/operations`.
#[derive(Serialize)]
pub(super) struct Listed {
    /// Whether the cluster records its operations. Only a node of 0.1.6 may say that it does not.
    recorded: bool,
    operations: Vec<Seen>,
}

#[derive(Serialize)]
struct Seen {
    id: u64,
    operation: String,
    state: Labelled<OperationState>,
    /// The progress of an operation that is running, or the reason why it has failed.
    detail: String,
    can_cancel: bool,
}

impl From<OperationStatus> for Seen {
    fn from(status: OperationStatus) -> Self {
        let (state, detail) = match status.outcome {
            None => (OperationState::Running, status.progress),
            Some(Outcome::Done) => (OperationState::Done, String::new()),
            Some(Outcome::Failed(reason)) => (OperationState::Failed, reason),
            Some(_) => (OperationState::Cancelled, String::new()),
        };
        Self {
            id: status.id,
            operation: status.intent.to_string(),
            state: state.into(),
            detail,
            can_cancel: status.can_cancel,
        }
    }
}

pub(super) async fn list(
    State(Context { manager, .. }): State<Context>,
) -> Result<Json<Listed>, Refusal> {
    Ok(Json(Listed {
        recorded: true,
        operations: manager
            .list_operations()?
            .into_iter()
            .map(Seen::from)
            .collect(),
    }))
}

#[derive(Serialize)]
pub(super) struct Cancelled {
    id: u64,
}

pub(super) async fn cancel(
    State(Context { manager, .. }): State<Context>,
    id: Result<Path<u64>, PathRejection>,
    headers: HeaderMap,
) -> Result<Json<Cancelled>, Refusal> {
    let Path(id) = id?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    manager.cancel_operation(id, deadline).await?;
    Ok(Json(Cancelled { id }))
}
