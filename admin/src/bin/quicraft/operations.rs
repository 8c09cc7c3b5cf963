//! The commands that list and cancel operations, and the waiting for an operation.

use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::session::{Failure, PAUSE, Session, printable, table};

const ROUTE: &str = "/admin/operations";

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

/// A request that begins an operation.
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) path: &'a str,
    pub(crate) body: Value,
    /// The first words of the operation's description.
    pub(crate) subject: String,
    /// The result to use if the operation outlasts the request.
    pub(crate) late_result: Value,
}

/// Sends `request`, and waits until its operation has ended. Once the operation is recorded, the
/// request is never sent again, because that would undo a cancellation.
pub(crate) async fn carry_out(session: &Session, request: Request<'_>) -> Result<Value, Failure> {
    let Request {
        method,
        path,
        body,
        subject,
        late_result,
    } = request;
    let (client, deadline) = (session.client()?, Instant::now() + session.timeout());
    let before = session.get::<Listed>(ROUTE).await.ok();
    let Some(before) = before.filter(|it| it.recorded) else {
        return session.change(method, path, body).await;
    };
    let ended = before.operations.iter().filter(|it| it.state != "running");
    let ended = Vec::from_iter(ended.map(|it| it.id));
    let find = |listed: Listed| {
        let mut operations = listed
            .operations
            .into_iter()
            .filter(|it| !ended.contains(&it.id));
        operations.find(|it| format!("{} ", it.operation).starts_with(&format!("{subject} ")))
    };
    let progress = |listed| {
        find(listed)
            .filter(|it| it.state == "running")
            .map(|it| describe(&it))
    };
    loop {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let sent = client.request(method.clone(), path, &body, timeout);
        let error = match session.with_progress(sent, ROUTE, progress).await {
            Err(error) if error.is_retryable() && Instant::now() + PAUSE < deadline => error,
            result => return Ok(result?),
        };
        sleep(PAUSE).await;
        if let Some(operation) = find(session.get(ROUTE).await?) {
            let ended = follow(session, operation.id, deadline);
            session.with_progress(ended, ROUTE, progress).await?;
            return Ok(late_result);
        }
        eprintln!("still trying: {}", printable(&error.to_string()));
    }
}

/// Waits until the operation `id` is done.
async fn follow(session: &Session, id: u64, deadline: Instant) -> Result<(), Failure> {
    loop {
        let listed: Listed = session.get(ROUTE).await?;
        let problem = match listed.operations.iter().find(|it| it.id == id) {
            Some(it) if it.state == "done" => return Ok(()),
            Some(it) if it.state == "running" && Instant::now() < deadline => {
                sleep(PAUSE).await;
                continue;
            }
            Some(it) => describe(it),
            None => format!("operation {id} has ended, but its outcome is no longer known"),
        };
        return Err(Failure::Problem(problem));
    }
}

fn describe(
    Operation {
        id,
        operation,
        state,
        detail,
        ..
    }: &Operation,
) -> String {
    match &**state {
        "running" => format!("operation {id} ({operation}) is in progress: {detail}"),
        "failed" => format!("operation {id} ({operation}) has failed: {detail}"),
        _ => format!("operation {id} ({operation}) was {state}"),
    }
}

pub(crate) async fn show(session: &Session) -> Result<(), Failure> {
    let listed: Listed = session.get(ROUTE).await?;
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
    let listed: Listed = session.get(ROUTE).await?;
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
    let path = format!("{ROUTE}/{id}");
    let cancelled = session.change(Method::DELETE, &path, Value::Null).await?;
    session.print(&cancelled, &format!("Operation {id} is cancelled."))
}
