//! The liveness and readiness probes, which expose the manager's health report.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quicraft_manager::health::Reason;
use serde::Serialize;

use super::{Refusal, Shared};
use crate::kv::host::KvHost;
use crate::kv::status::HealthReason;

/// The response to a successful probe.
#[derive(Serialize)]
pub(super) struct Passed {
    status: &'static str,
    groups: usize,
    groups_with_leader: usize,
    /// The problems that do not fail this probe.
    reasons: Vec<HealthReason>,
}

/// Succeeds unless restarting the node may help, or the node is stopping.
pub(super) async fn live(State(front): Shared) -> Result<Json<Passed>, Refusal> {
    probe(&front.host, Reason::affects_liveness)
}

/// Succeeds if the node can serve clients.
pub(super) async fn ready(State(front): Shared) -> Result<Json<Passed>, Refusal> {
    probe(&front.host, Reason::affects_readiness)
}

/// Returns a 503 response that lists the reasons for which `fails` is `true`, if there are any.
fn probe(host: &KvHost, fails: fn(&Reason) -> bool) -> Result<Json<Passed>, Refusal> {
    let refusal = |error: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error);
    if host.is_stopping() {
        return Err(refusal(Reason::Stopping.to_string()));
    }
    let health = host.manager().health();
    let failed = health.reasons.iter().filter(|reason| fails(reason));
    let failed: Vec<_> = failed.map(Reason::to_string).collect();
    if !failed.is_empty() {
        return Err(refusal(failed.join("; and ")));
    }
    let (groups, without_leader) = (host.groups(), &health.groups_without_leader);
    let led = groups.values();
    let led = led.filter(|group| without_leader.binary_search(group.name()).is_err());
    Ok(Json(Passed {
        status: "ok",
        groups: groups.len(),
        groups_with_leader: led.count(),
        reasons: health.reasons.iter().map(HealthReason::new).collect(),
    }))
}
