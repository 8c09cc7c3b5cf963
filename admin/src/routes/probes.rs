//! The liveness and readiness probes, which expose the manager's health report, and the metrics.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quicraft_manager::GroupName;
use quicraft_manager::health::{Health, Reason};
use serde::Serialize;

use super::context::Context;
use crate::Refusal;
use crate::metrics::without_removed_nodes;

/// The response to a successful probe.
#[derive(Serialize)]
pub(super) struct Passed {
    status: &'static str,
    /// The number of groups on this node, other than the meta group.
    groups: usize,
    groups_with_leader: usize,
    /// The problems that do not fail this probe.
    reasons: Vec<Reason>,
}

/// Succeeds unless restarting the node may help, or the application is stopping.
pub(super) async fn live(State(context): State<Context>) -> Result<Json<Passed>, Refusal> {
    probe(&context, Health::is_live, Reason::affects_liveness)
}

/// Succeeds if the node can serve clients.
pub(super) async fn ready(State(context): State<Context>) -> Result<Json<Passed>, Refusal> {
    probe(&context, Health::is_ready, explains_unreadiness)
}

/// Returns whether `reason` belongs in the response of a node that is not ready. A restore does not
/// affect readiness by itself, but is included because it can cause a missing quorum, and its
/// message explains how to recover.
fn explains_unreadiness(reason: &Reason) -> bool {
    reason.affects_readiness() || *reason == Reason::Restored
}

/// Checks the node's health with `passes`. If the check fails, returns a 503 response that lists
/// the reasons that `fails` selects.
fn probe(
    context: &Context,
    passes: fn(&Health) -> bool,
    fails: fn(&Reason) -> bool,
) -> Result<Json<Passed>, Refusal> {
    let refusal = |error: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error);
    if context.application.is_stopping() {
        return Err(refusal(Reason::Stopping.to_string()));
    }
    // List the groups before taking the health report. Otherwise, a group that opens in between
    // would be missing from the report, and would count as having a leader.
    let mut groups = context.manager.group_names();
    let health = context.manager.health();
    if !passes(&health) {
        let failed: Vec<_> = health
            .reasons
            .iter()
            .filter(|reason| fails(reason))
            .map(Reason::to_string)
            .collect();
        return Err(refusal(failed.join("; and ")));
    }
    let state = context.manager.cluster_state().unwrap_or_default();
    groups.retain(|name| state.meta.as_ref() != Some(name));
    Ok(Json(Passed {
        status: "ok",
        groups: groups.len(),
        groups_with_leader: groups.iter().filter(|group| is_led(&health, group)).count(),
        reasons: health.reasons,
    }))
}

/// Returns whether `group` is running on this node, and has a leader.
fn is_led(health: &Health, group: &GroupName) -> bool {
    let is_in = |groups: &[GroupName]| groups.binary_search(group).is_ok();
    let has_failed = |reason: &Reason| match reason {
        Reason::GroupFailed { groups, .. } | Reason::Contradicted { groups } => is_in(groups),
        _ => false,
    };
    if is_in(&health.groups_without_leader) {
        return false;
    }
    !health.reasons.iter().any(has_failed)
}

/// Returns the metrics of this process in the Prometheus text format.
pub(super) async fn metrics(State(context): State<Context>) -> Result<String, Refusal> {
    let text = context.application.metrics().ok_or_else(|| {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "metrics are unavailable here, because another recorder was installed first and \
             receives them, or because quicraft_admin::metrics::start was not called",
        )
    })?;
    Ok(without_removed_nodes(text, &context.manager))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unready_node_names_its_restore_but_no_other_harmless_reason() {
        assert!(explains_unreadiness(&Reason::Restored));
        assert!(!explains_unreadiness(&Reason::PeersLowOnSpace {
            nodes: vec![2]
        }));
    }

    #[test]
    fn failed_group_has_no_leader() {
        let names = ["a", "b", "c"].map(|name| GroupName::parse(name).unwrap());
        let mut health = Health::default();
        health.groups_without_leader.push(names[0].clone());
        health.reasons.push(Reason::GroupFailed {
            groups: vec![names[1].clone()],
            error: String::new(),
        });
        assert_eq!(
            names.map(|name| is_led(&health, &name)),
            [false, false, true]
        );
    }
}
