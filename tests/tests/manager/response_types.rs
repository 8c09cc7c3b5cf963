//! A response that cannot reach the caller never causes its command to be applied again.

use quicraft_manager::RequestError;

use super::typed_cluster::{Command, ResponseKind, TypedCluster, once};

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
