//! The command that repairs groups that have lost their majority.

use std::path::PathBuf;

use axum::http::Method;
use serde_json::{Value, json};

use crate::operations::{Request, carry_out};
use crate::session::{Failure, Session, printable};

const ROUTE: &str = "/admin/repair";

pub(crate) async fn run(
    session: &Session,
    nodes: &[u64],
    backup: Option<PathBuf>,
    is_dry: bool,
) -> Result<(), Failure> {
    // Make the path absolute, because the node reads the file and has its own working directory.
    let backup = backup.map(std::path::absolute).transpose()?;
    let backup = backup.as_ref().map(|path| path.to_string_lossy());
    let mut body = json!({ "nodes": nodes, "backup": backup, "dry_run": true });
    let plan = session.change(Method::POST, ROUTE, body.clone()).await?;
    let report = plan["text"].as_str().unwrap_or_default();
    if is_dry {
        return session.print(&plan, report);
    }
    eprintln!("{}\n", printable(report));
    session.confirm(
        "This removes the lost nodes for good, and can be neither cancelled nor undone.",
    )?;
    body["dry_run"] = false.into();
    // Only the deletions that the operator has just seen are permitted.
    if let Some(groups) = plan["groups"].as_array() {
        for group in groups {
            if let Some(name) = group["group"].as_str()
                && let Some(node) = group["failed"].as_u64()
            {
                body["delete"][name] = node.into();
            }
        }
    }
    let request = Request {
        method: Method::POST,
        path: ROUTE,
        body,
        subject: "repair".to_owned(),
        late_result: Value::Null,
    };
    carry_out(session, request).await?;
    session.print(
        &plan,
        "The repair is done. Run `quicraft rebalance wait` to follow the rebuilding \
         of the missing replicas.",
    )
}
