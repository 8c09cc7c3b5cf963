//! The status page and the endpoints that it polls.
//!
//! The page is a single self-contained file, so it works without internet access. The page inserts
//! cluster data as plain text and never as HTML. Its Content Security Policy enforces this rule.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, Uri};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;

use super::admin::{STATUS_TIMEOUT, bad, changing};
use super::deadline::deadline_of;
use super::overview::Overview;
use super::refusal::Refusal;
use super::{Front, Shared, wrong_method};
use crate::kv::events::Recent;

const PAGE: &str = include_str!("page.html");

/// A placeholder in the page's HTML. Each response replaces it with a new Content Security Policy
/// nonce, which allows the page's script and style to load.
const NONCE: &str = "{nonce}";

/// Returns the routes of the status page.
pub(super) fn routes() -> Router<Arc<Front>> {
    Router::new()
        .route("/", get(page).fallback(wrong_method))
        .route("/admin/overview", get(overview).fallback(wrong_method))
        .route("/admin/events", get(events).fallback(wrong_method))
}

async fn page() -> impl IntoResponse {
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

async fn overview(State(front): Shared, headers: HeaderMap) -> Result<Json<Overview>, Refusal> {
    let (config, manager) = (front.host.config(), front.host.manager());
    let formed = manager.formation().map_err(|error| changing(&error))?;
    let deadline = deadline_of(&headers, STATUS_TIMEOUT)?;
    let cluster = front.host.cluster().state();
    let health = cluster.admitted().map(|entry| async move {
        let node = entry.record.node;
        (
            node,
            manager.health_of(node, deadline).await.unwrap_or_default(),
        )
    });
    let (status, health) = tokio::join!(manager.status(deadline), join_all(health));
    let status = status.map_err(|error| changing(&error))?;
    let network = front.network.status();
    Ok(Json(Overview::new(
        &config.cluster,
        config.node,
        formed.is_done(),
        &status,
        network,
        health,
    )))
}

async fn events(State(front): Shared, uri: Uri) -> Result<Json<Recent>, Refusal> {
    let after = match uri.query() {
        None => Some(0),
        Some(query) => query.strip_prefix("after=").and_then(|it| it.parse().ok()),
    };
    let after = after
        .ok_or_else(|| bad("use the query after=NUMBER, or none for all events".to_owned()))?;
    Ok(Json(front.host.events().after(after)))
}
