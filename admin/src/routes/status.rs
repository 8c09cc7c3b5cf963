//! The status page and the routes that describe the cluster.
//!
//! The page is a single self-contained file, so it works without internet access. The page inserts
//! cluster data as plain text and never as HTML. Its Content Security Policy enforces this rule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::State;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{Html, IntoResponse};
use axum::{Extension, Json};
use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, GroupView, NodeView, Problem};
use serde::Serialize;

use super::context::{Access, Context};
use crate::diagnosis::DiagnosedOverview;
use crate::events::Recent;
use crate::load::{GroupLoad, measure_load};
use crate::overview::Overview;
use crate::{Refusal, deadline_of};

/// The default timeout for collecting the status of the other nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

const PAGE: &str = include_str!("page.html");

/// A placeholder in the page's HTML. Each response replaces it with a new Content Security Policy
/// nonce, which allows the page's script and style to load.
const NONCE: &str = "{nonce}";

pub(super) async fn page() -> impl IntoResponse {
    // Use a new nonce for each response, so that an injected script cannot know it.
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    );
    let headers = [
        (CONTENT_SECURITY_POLICY, policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (REFERRER_POLICY, "no-referrer".to_owned()),
        (CACHE_CONTROL, "no-store".to_owned()),
    ];
    (headers, Html(PAGE.replace(NONCE, &nonce)))
}

pub(super) async fn overview(
    State(context): State<Context>,
    Extension(access): Extension<Access>,
    headers: HeaderMap,
) -> Result<Json<DiagnosedOverview>, Refusal> {
    let deadline = deadline_of(&headers, STATUS_TIMEOUT)?;
    let mut overview = Overview::collect(&context.manager, deadline).await?;
    overview.can_change = access == Access::Full;
    overview.has_http_addresses = context.application.has_http_addresses();
    Ok(Json(DiagnosedOverview::new(overview)))
}

pub(super) async fn load(
    State(context): State<Context>,
    Extension(access): Extension<Access>,
    headers: HeaderMap,
) -> Result<Json<Vec<GroupLoad>>, Refusal> {
    let deadline = deadline_of(&headers, 2 * STATUS_TIMEOUT)?;
    let mut groups = measure_load(&context.manager, deadline).await?;
    // The names of shards are the application's data.
    if access == Access::Full {
        let state = context.manager.cluster_state()?;
        for group in &mut groups {
            group.shard_name = state.shard_name(&group.name).map(str::to_owned);
        }
    }
    Ok(Json(groups))
}

pub(super) async fn events(
    State(context): State<Context>,
    uri: Uri,
) -> Result<Json<Recent>, Refusal> {
    let after = match uri.query() {
        None => Some(0),
        Some(query) => query
            .strip_prefix("after=")
            .and_then(|number| number.parse().ok()),
    };
    let Some(after) = after else {
        let error = "use the query after=NUMBER, or none for all events";
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    };
    Ok(Json(context.events.after(after)))
}

/// The cluster's status, as its nodes currently report it.
#[derive(Serialize)]
pub(super) struct ClusterSeen {
    /// The cluster ID as 32 hexadecimal digits, or all zeros until the cluster is bootstrapped. It
    /// is a string because JSON parsers would round such a large number.
    uid: String,
    /// Whether every node and group is in its desired state, as seen by this node.
    formed: bool,
    nodes: Vec<NodeView>,
    groups: Vec<GroupView>,
    problems: Vec<Problem>,
    /// The groups that would not survive the loss of a zone, each with the zones that it depends on.
    at_risk: BTreeMap<GroupName, BTreeSet<Zone>>,
    /// The oldest release that any node runs, as far as this node knows.
    lowest_release: Option<u64>,
}

pub(super) async fn status(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Json<ClusterSeen>, Refusal> {
    let manager = &context.manager;
    let formation = manager.formation()?;
    let deadline = deadline_of(&headers, STATUS_TIMEOUT)?;
    let status = manager.status(deadline).await?;
    Ok(Json(ClusterSeen {
        uid: format!("{:032x}", status.uid),
        formed: formation.is_done(),
        nodes: status.nodes,
        groups: status.groups,
        problems: status.problems,
        at_risk: status.at_risk,
        lowest_release: status.lowest_release,
    }))
}
