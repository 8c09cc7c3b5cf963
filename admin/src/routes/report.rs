//! The files of `quicraft report`. Each node can produce only its own files, so it fetches the
//! files of its peers over the links to them.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use quicraft_manager::RaftManager;
use quicraft_manager::internal::Diagnostics;

use super::context::{Context, SHORT_TIMEOUT};
use crate::events::Events;
use crate::metrics::without_removed_nodes;
use crate::{Application, Refusal, deadline_of};

/// Produces the files of this node.
pub(crate) struct ReportFiles {
    manager: RaftManager,
    events: Events,
    application: Arc<dyn Application>,
}

impl ReportFiles {
    /// Makes `manager` serve the files, for as long as the result exists.
    pub(super) fn serve(
        manager: &RaftManager,
        events: &Events,
        application: &Arc<dyn Application>,
    ) -> Arc<Self> {
        let files = Arc::new(Self {
            manager: manager.clone(),
            events: events.clone(),
            application: Arc::clone(application),
        });
        manager.serve_diagnostics(Arc::<Self>::downgrade(&files));
        files
    }

    fn settings(&self) -> String {
        let manager = self.manager.config();
        let transport = self.manager.transport().config();
        let application = self.application.settings();
        format!("{manager:#?}\n{transport:#?}\n{application}")
    }
}

impl Diagnostics for ReportFiles {
    fn file(&self, name: &str) -> Option<String> {
        match name {
            // Events are numbered from 1, so this includes all of them.
            "events.json" => serde_json::to_string(&self.events.after(0)).ok(),
            "metrics.txt" => {
                let text = self.application.metrics()?;
                Some(without_removed_nodes(text, &self.manager))
            }
            "settings.txt" => Some(self.settings()),
            _ => None,
        }
    }
}

pub(super) async fn file(
    State(context): State<Context>,
    path: Result<Path<(u64, String)>, PathRejection>,
    headers: HeaderMap,
) -> Result<Json<String>, Refusal> {
    let Path((node, name)) = path?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    match context.manager.diagnostics_of(node, &name, deadline).await {
        Ok(Some(text)) => Ok(Json(text)),
        Ok(None) => {
            let error = format!(
                "node {node} cannot provide {name}, because it has not enabled the operator's tools, \
                 or exports its metrics itself"
            );
            Err(Refusal::new(StatusCode::NOT_FOUND, error))
        }
        Err(error) => Err(Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            crate::one_line(&*error),
        )),
    }
}
