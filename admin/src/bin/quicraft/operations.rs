//! The commands that list and cancel operations, and the code that waits for an operation to end.
//!
//! A node does not return the ID of the operation that a request begins, and lists only a
//! description of each operation. This module therefore parses the descriptions to find the
//! operation of its request.

use quicraft_admin::internal::overview::OperationState;
use quicraft_manager::Labelled;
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
    state: Labelled<OperationState>,
    detail: String,
    can_cancel: bool,
}

impl Operation {
    fn is_running(&self) -> bool {
        self.state == OperationState::Running
    }

    /// Returns whether the description begins with the complete words in `subject`.
    fn has_subject(&self, subject: &str) -> bool {
        self.operation
            .strip_prefix(subject)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    }

    fn describe(&self) -> String {
        let name = format!("operation {} ({})", self.id, self.operation);
        match self.state.known() {
            Some(OperationState::Running) => format!("{name} is in progress: {}", self.detail),
            Some(OperationState::Failed) => format!("{name} has failed: {}", self.detail),
            _ => format!("{name} was {}", self.state),
        }
    }

    fn row(&self) -> [String; 4] {
        let state = if self.is_running() && !self.can_cancel {
            "finishing".to_owned()
        } else {
            self.state.to_string()
        };
        [
            self.id.to_string(),
            self.operation.clone(),
            state,
            self.detail.clone(),
        ]
    }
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
    let client = session.client()?;
    let deadline = Instant::now() + session.timeout();
    let before = match session.get::<Listed>(ROUTE).await {
        Ok(listed) if listed.recorded => listed.operations,
        _ => return session.change(method, path, body).await,
    };

    // Ignore the operations that have already ended, because they cannot belong to this request.
    let ended_before: Vec<_> = before
        .iter()
        .filter(|operation| !operation.is_running())
        .map(|operation| operation.id)
        .collect();
    let find_own = |listed: Listed| {
        listed.operations.into_iter().find(|operation| {
            !ended_before.contains(&operation.id) && operation.has_subject(&subject)
        })
    };
    let progress = |listed| {
        let operation = find_own(listed)?;
        if operation.is_running() {
            Some(operation.describe())
        } else {
            None
        }
    };

    loop {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let sent = client.request(method.clone(), path, &body, timeout);
        let error = match session.with_progress(sent, ROUTE, progress).await {
            Err(error) if error.is_retryable() && Instant::now() + PAUSE < deadline => error,
            result => return Ok(result?),
        };
        sleep(PAUSE).await;
        if let Some(operation) = find_own(session.get(ROUTE).await?) {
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
        let Some(operation) = listed
            .operations
            .iter()
            .find(|operation| operation.id == id)
        else {
            return Err(Failure::Problem(format!(
                "operation {id} has ended, but its outcome is no longer known"
            )));
        };
        match operation.state.known() {
            Some(OperationState::Done) => return Ok(()),
            Some(OperationState::Running) if Instant::now() < deadline => sleep(PAUSE).await,
            _ => return Err(Failure::Problem(operation.describe())),
        }
    }
}

pub(crate) async fn show(session: &Session) -> Result<(), Failure> {
    let listed: Listed = session.get(ROUTE).await?;
    let text = if !listed.recorded {
        "This cluster does not record operations yet, so an interrupted command must be \
         repeated. Upgrade all nodes, and then run `quicraft upgrade activate`."
            .to_owned()
    } else if listed.operations.is_empty() {
        "No operation has been recorded.".to_owned()
    } else {
        operations_table(&listed.operations)
    };
    session.print(&listed, &text)
}

/// Lists the most recent operations that have ended, and then all running operations.
fn operations_table(operations: &[Operation]) -> String {
    let (running, ended): (Vec<_>, Vec<_>) = operations
        .iter()
        .partition(|operation| operation.is_running());
    let hidden = ended.len().saturating_sub(ENDED_SHOWN);
    let rows = ended
        .into_iter()
        .skip(hidden)
        .chain(running)
        .map(Operation::row);
    table(["ID", "OPERATION", "STATE", "PROGRESS"], rows)
}

pub(crate) async fn cancel(session: &Session, id: u64) -> Result<(), Failure> {
    let listed: Listed = session.get(ROUTE).await?;
    let found = listed
        .operations
        .iter()
        .find(|operation| operation.id == id && operation.can_cancel);
    // Ask for confirmation only if the operation can be cancelled. Otherwise, send the request
    // anyway, so that the node explains why it refuses.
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
