//! A response reaches the caller unchanged or not at all, and never causes a retry.

use quicraft_manager::RequestError;
use quicraft_transport::frame::Versions;

use super::typed_cluster::{Command, Response, ResponseKind, TypedCluster, once};

/// M1: even an idempotent command is applied only once.
#[tokio::test(start_paused = true)]
async fn response_that_cannot_be_encoded_causes_no_retry() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    let command = Command::Respond(ResponseKind::Unencodable);
    let proposed = groups[1].propose(command, once().idempotent()).await;
    let error = proposed.expect_err("the response cannot be sent");
    assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
    assert!(error.to_string().contains("was applied, but"), "{error}");
    assert_eq!(nodes.applied(1)[1..], ["Respond(Unencodable)"]);
}

/// R19: protocol version 4 has no encoding that distinguishes this response from `None`.
#[tokio::test(start_paused = true)]
async fn optional_json_null_reaches_only_a_caller_that_can_decode_it() {
    let mut spec = TypedCluster::spec(3);
    spec.versions
        .insert(3, Versions::new(3, 4).expect("a range"));
    let (nodes, groups) = TypedCluster::with_group(spec).await;
    let propose = |node: usize| {
        groups[node - 1].propose(Command::Respond(ResponseKind::Null), once().idempotent())
    };
    let response = propose(2).await.expect("written").response;
    assert_eq!(response, Response::Value(Some(serde_json::Value::Null)));
    let error = propose(3).await.expect_err("the response cannot be sent");
    assert!(error.is_unknown(), "{error}");
    assert_eq!(nodes.applied(1)[1..], ["Respond(Null)"; 2]);
}
