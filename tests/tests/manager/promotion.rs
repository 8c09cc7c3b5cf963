//! A learner becomes a voter only while its log keeps up with the leader's.

use quicraft_manager::{GroupGoal, GroupOperations as _, GroupRole, GroupStep};
use quicraft_tests::sim::LIMIT;
use tokio::time::Instant;

use super::typed_cluster::{Command, ResponseKind, TypedCluster, once, put};

/// M1: node 3 is down, and node 4 runs a release that cannot decode one entry. It responds to
/// heartbeats and lacks only a few entries, but the group could not commit with it as a voter. It
/// may have stopped before or after the entry that made it a learner.
#[tokio::test(start_paused = true)]
async fn learner_that_cannot_decode_an_entry_is_not_promoted() {
    for is_added_first in [false, true] {
        let nodes = TypedCluster::start(TypedCluster::spec(4)).await;
        let (first, _second) = (nodes.open(1).await, nodes.open(2).await);
        nodes.bootstrap(&first).await;
        let old = nodes.open_old(4).await;
        let step = async || {
            let goal = GroupGoal::new(nodes.cluster.record(4), Some(GroupRole::Voter));
            let changed = first.change(goal, Instant::now() + LIMIT).await;
            changed.expect("the leader responds").step
        };
        if is_added_first {
            assert_eq!(step().await, GroupStep::AddLearner);
        }
        let written = first
            .propose(Command::Respond(ResponseKind::Done), once())
            .await;
        let index = written.expect("written").log_id.index;
        if !is_added_first {
            assert_eq!(step().await, GroupStep::AddLearner);
        }
        let wait = old.raft().wait(Some(LIMIT));
        let stopped = wait
            .log_index(Some(index - 1), "the entries before it")
            .await;
        stopped.expect("the learner accepts the entries that it can decode");
        // This write lets the leader hear of the learner's progress.
        first
            .propose(put("more", None), once())
            .await
            .expect("written");

        let mut steps = Vec::new();
        for _ in 0..10 {
            steps.push(step().await);
        }
        let waits = |step: &GroupStep| matches!(step, GroupStep::AwaitLag { .. });
        assert!(steps.iter().all(waits), "{steps:?}");
        let is_heard =
            |step: &GroupStep| matches!(step, GroupStep::AwaitLag { entries: Some(1..) });
        assert!(steps.iter().any(is_heard), "{steps:?}");
        assert_eq!(first.status().voters, [1, 2, 3]);
        let written = first.propose(put("next", None), once()).await;
        written.expect("two of three voters can commit");
    }
}
