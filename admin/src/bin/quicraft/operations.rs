//! The commands that list and cancel operations.

use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::session::{Failure, Session, table};

#[derive(Serialize, Deserialize)]
struct Listed {
    recorded: bool,
    operations: Vec<Operation>,
}

#[derive(Serialize, Deserialize)]
struct Operation {
    id: u64,
    operation: String,
    state: String,
    detail: String,
    can_cancel: bool,
}

/// The number of ended operations that the table shows.
const ENDED_SHOWN: usize = 5;

pub(crate) async fn show(session: &Session) -> Result<(), Failure> {
    let listed: Listed = session.get("/admin/operations").await?;
    let (running, ended): (Vec<_>, Vec<_>) = listed
        .operations
        .iter()
        .partition(|it| it.state == "running");
    let shown = ended[ended.len().saturating_sub(ENDED_SHOWN)..]
        .iter()
        .chain(&running);
    let rows = shown.map(|it| {
        let state = match it.state == "running" && !it.can_cancel {
            true => "finishing",
            false => &it.state,
        };
        [
            it.id.to_string(),
            it.operation.clone(),
            state.to_owned(),
            it.detail.clone(),
        ]
    });
    let text = match (listed.recorded, listed.operations.is_empty()) {
        (false, _) => {
            "This cluster does not record operations yet, so an interrupted command must be \
                       repeated. Upgrade all nodes, and then run `quicraft upgrade activate`."
                .to_owned()
        }
        (true, true) => "No operation has been recorded.".to_owned(),
        (true, false) => table(["ID", "OPERATION", "STATE", "PROGRESS"], rows),
    };
    session.print(&listed, &text)
}

pub(crate) async fn cancel(session: &Session, id: u64) -> Result<(), Failure> {
    let listed: Listed = session.get("/admin/operations").await?;
    let found = listed
        .operations
        .iter()
        .find(|it| it.id == id && it.can_cancel);
    // The node explains why any other operation cannot be cancelled.
    if let Some(Operation { operation, .. }) = found {
        session.confirm(&format!(
            "This cancels operation {id} ({operation}). A new node that has not finished joining is \
             removed, and its ID can never be used again."
        ))?;
    }
    let path = format!("/admin/operations/{id}");
    let cancelled = session.change(Method::DELETE, &path, Value::Null).await?;
    session.print(&cancelled, &format!("Operation {id} is cancelled."))
}
