//! The manager's own types work inside an application's `#[serde(tag)]` enum.

use quicraft_manager::{CommandId, group_factory};
use quicraft_tests::sim::LIMIT;

use super::typed_cluster::{Command, Tagged, TypedCluster, Types, group_spec, once};

const ID: CommandId = CommandId {
    client: u128::MAX / 3,
    opened: 1,
    sequence: 1,
};

#[tokio::test(start_paused = true)]
async fn session_id_in_a_tagged_command_is_replicated() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    let command = Command::Tagged(Tagged::Deposit { id: ID, cents: 100 });
    groups[1]
        .propose(command.clone(), once())
        .await
        .expect("written");
    assert_eq!(nodes.applied(1).pop(), Some(format!("{command:?}")));
}

#[tokio::test(start_paused = true)]
async fn cluster_forms_if_its_commands_are_tagged() {
    let nodes = TypedCluster::start(TypedCluster::spec(3)).await;
    for (node, machine) in nodes.cluster.nodes().zip(nodes.machines) {
        let cluster = nodes.cluster.cluster_spec(node.id);
        let factory = group_factory(|_, _, _| async { Ok(()) }, |_, _| async { Ok(()) });
        let meta = machine.read(|recorder| recorder.meta.clone());
        let group = group_spec("meta", machine);
        let started = node
            .manager
            .initialize_cluster::<Types, _, _, _>(cluster, meta, group, factory);
        started.await.expect("the node starts");
    }
    nodes.cluster.all_formed(4 * LIMIT).await;
}

/// Applications store these IDs as JSON in their snapshots. Inside a tag, serde_json rounds a large
/// number before the ID is decoded, which must be an error.
#[test]
fn id_in_json_is_exact_or_an_error() {
    let json = serde_json::to_string(&ID).expect("JSON");
    assert_eq!(
        json,
        format!(r#"{{"client":{},"opened":1,"sequence":1}}"#, ID.client)
    );
    assert_eq!(serde_json::from_str::<CommandId>(&json).expect("an ID"), ID);
    let json = serde_json::to_string(&Tagged::Deposit { id: ID, cents: 1 }).expect("JSON");
    let error = serde_json::from_str::<Tagged>(&json).expect_err("the ID was rounded");
    assert!(error.to_string().contains("128-bit ID"), "{error}");
}
