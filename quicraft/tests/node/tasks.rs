//! Makes each background task of a node panic in turn.
//!
//! The tasks are those that a running cluster has, so a new one is covered without a change here.

use std::collections::BTreeSet;

use quicraft::manager::health::Reason;
use quicraft::testing::TestCluster;
use quicraft::transport::internal::task::TaskOwner;
use quicraft::{Node, NodeBuilder};

use crate::sqlite::Database;
use crate::{PATIENCE, counters, diagnosis_when, eventually, increment, warns_of};

/// The number of tasks below which the list must be incomplete.
const TASKS_MIN: usize = 30;

fn tasks(node: &Node) -> &TaskOwner {
    node.transport().task_owner()
}

/// Starts the tasks that only exist once there are requests.
async fn use_every_node(cluster: &TestCluster) {
    for node in cluster.nodes() {
        node.wait_until_ready(PATIENCE).await.unwrap();
        increment(node, "a").await;
    }
}

fn failed_task(node: &Node) -> Option<String> {
    let mut reasons = node.health().reasons.into_iter();
    reasons.find_map(|reason| match reason {
        Reason::TaskFailed { failure } => Some(failure.task),
        _ => None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_any_task_fails_the_liveness_check_and_is_named() {
    TaskOwner::enable_drills();
    let declare = |node: NodeBuilder| counters(node).durable_shards::<Database>("sql", 1, 1_024);
    let mut cluster = TestCluster::start(3, declare).await.unwrap();
    let mut tested = BTreeSet::new();
    loop {
        use_every_node(&cluster).await;
        let next = cluster.nodes().find_map(|node| {
            let running = tasks(node).running();
            let name = running
                .difference(&tested)
                .find(|name| tasks(node).panic_in(name))?;
            Some((node.clone(), name.clone()))
        });
        let Some((node, name)) = next else {
            break;
        };
        println!("{name} panics on node {}", node.id());
        eventually(|| failed_task(&node).is_some()).await;
        assert_eq!(failed_task(&node).as_ref(), Some(&name));
        assert!(!node.health().is_live());
        diagnosis_when(&node, |diagnosis| warns_of(diagnosis, &name)).await;
        cluster.restart(node.id()).await.unwrap();
        tested.insert(name);
    }
    assert!(tested.len() >= TASKS_MIN, "{tested:#?}");
    cluster.shutdown().await.unwrap();
}
