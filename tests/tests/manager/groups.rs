//! Starting and removing local groups. Each name and group ID belongs to at most one group.

use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkV2 as _};
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use openraft::{BasicNode, RaftNetworkFactory as _, Vote};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory};

use super::*;

#[tokio::test(start_paused = true)]
async fn duplicate_name_or_group_id_is_refused() {
    let cluster = three_voters().await;
    let node = cluster.node(1);
    let open = |shard, id| node.open(&node.manager, orders(shard), GroupId::new(id));
    assert_matches!(open(0, 2).await, Err(StartGroupError::NameTaken { .. }));
    let error = open(1, 1).await.unwrap_err();
    assert_matches!(error, StartGroupError::IdTaken { holder, .. } if holder == orders(0));

    // Neither failed attempt reserved its name or ID.
    open(1, 2).await.unwrap();
    assert_eq!(node.manager.group_names(), [orders(0), orders(1)]);
}

#[tokio::test(start_paused = true)]
async fn group_is_looked_up_and_queried_by_type() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.write(leader, "x").await;
    let manager = cluster.manager(follower);
    let group: TestGroup = manager.group(&orders(0)).unwrap();
    let count = |machine: &Machine| machine.applied().len();
    let seen = group.query(ReadPolicy::ReadIndex, soon(), count).await;
    assert_eq!(seen.unwrap(), 1);

    let mistyped = manager.group::<MetaTypes, MetaMachine>(&orders(0));
    assert_matches!(mistyped, Err(OperationError::Failed { .. }));
    let unknown = manager.group::<TypeConfig, Machine>(&orders(1));
    assert_matches!(unknown, Err(OperationError::UnknownGroup { .. }));
}

#[tokio::test(start_paused = true)]
async fn removed_group_serves_no_requests_and_frees_its_name() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let stop = async || cluster.manager(leader).stop_group(&orders(0)).await;
    stop().await.unwrap();
    assert_matches!(stop().await, Err(OperationError::UnknownGroup { .. }));
    let here = cluster.propose(leader, "x", once()).await;
    assert_matches!(here, Err(RequestError::Stopped { .. }));
    assert_ne!(cluster.write(follower, "y").await.leader, leader);
    cluster.open(leader, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn late_stop_does_not_remove_a_restarted_group() {
    let cluster = three_voters().await;
    let manager = cluster.manager(1);
    let name = orders(0);
    let mut late_stop = Box::pin(manager.stop_group(&name));
    assert!(futures_util::FutureExt::now_or_never(&mut late_stop).is_none());

    manager.stop_group(&name).await.unwrap();
    cluster.open(1, 0).await.unwrap();
    late_stop.await.unwrap();
    assert_eq!(manager.group_names(), [orders(0)]);
}

/// The leader is partitioned, and its disk stalls for longer than `shutdown_timeout`.
#[tokio::test(start_paused = true)]
async fn shutdown_timeout_fails_pending_requests_without_panicking() {
    let cluster = configured(3, |it| it.shutdown_timeout = 100 * MS).await;
    let leader = cluster.leader().await;
    cluster.write(leader, "x").await;
    cluster.replica(leader).log.set_stall(SECOND);
    let (written, removed) = join!(cluster.propose(leader, "y", once()), async {
        // Wait until Raft has received the command.
        sleep(10 * MS).await;
        cluster.isolate(leader);
        cluster.manager(leader).stop_group(&orders(0)).await
    });
    assert_matches!(removed, Err(OperationError::Timeout { .. }));
    assert_matches!(written, Err(RequestError::Unknown { .. }));
}

#[tokio::test(start_paused = true)]
async fn shutdown_stops_all_groups_and_refuses_new_ones() {
    let cluster = three_voters().await;
    for shard in 1..70 {
        cluster.open(1, shard).await.unwrap();
    }
    let manager = cluster.manager(1);
    let results = manager.shutdown().await;
    assert_eq!(results.iter().filter(|it| it.result.is_ok()).count(), 70);
    assert_eq!(manager.group_names(), []);
    let late = cluster.open(1, 99).await;
    assert_matches!(late, Err(StartGroupError::ShuttingDown { .. }));
    assert_eq!(manager.shutdown().await.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn for_all_groups_limits_concurrency_and_sorts_its_results() {
    let cluster = configured(3, |it| it.parallelism = 3).await;
    for shard in 1..10 {
        cluster.open(1, shard).await.unwrap();
    }
    let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let results = cluster.manager(1).for_all_groups(|group| {
        let (running, most) = (Arc::clone(&running), Arc::clone(&most));
        Box::pin(async move {
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            sleep(10 * MS).await;
            running.fetch_sub(1, Ordering::SeqCst);
            let (group, reason) = (group.name().clone(), "no".to_owned());
            match group == orders(3) {
                true => Err(OperationError::Failed { group, reason }),
                false => Ok(()),
            }
        })
    });
    let results = results.await;
    assert_eq!(most.load(Ordering::SeqCst), 3);
    let outcomes = results.into_iter().map(|it| (it.group, it.result.is_ok()));
    assert!(outcomes.eq((0..10).map(|shard| (orders(shard), shard != 3))));
}

/// Protocol rule M21. A restarted leader stores a vote before it publishes any metrics, so a slow disk
/// keeps its committed entries hidden from the check for a while.
#[tokio::test(start_paused = true)]
async fn contradicting_append_is_refused_while_the_replica_starts() {
    let cluster = configured(4, |config| config.timing = Timing::Fixed).await;
    let node = cluster.leader().await;
    cluster.write(node, "committed").await;
    cluster.replica(node).log.set_flush_delay(10 * SECOND);
    drop(timeout(SECOND, cluster.try_write(node, "unflushed")).await);
    cluster.manager(node).stop_group(&orders(0)).await.unwrap();
    cluster.open(node, 0).await.unwrap();

    // Node 4 has no replica, and acts as the leader of another history.
    let handle = cluster.node(4).transport.handle();
    let mut factory: RaftFactory<TypeConfig, MemorySnapshots> =
        RaftFactory::new(&handle, GroupId::new(1), MemorySnapshots::new());
    let mut network = factory.new_client(node, &BasicNode::default()).await;
    let mut send_forked_append = async || {
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(1_000_000, 4),
            prev_log_id: Some(log_id::<TypeConfig>(1_000_000, 4, 1)),
            entries: Vec::new(),
            leader_commit: None,
        };
        network.append_entries(request, RPCOption::new(LIMIT)).await
    };

    assert_matches!(send_forked_append().await, Err(RPCError::Unreachable(_)));
    // Without the refusal, the call would have waited for the first metrics.
    assert_eq!(cluster.status(node).last_log_index, None);

    until!(cluster.status(node).last_log_index.is_some());
    send_forked_append().await.unwrap_err();
    until!(cluster.status(node).failure.is_some());
    assert!(cluster.status(node).failure.unwrap().contains("only copy"));
}
