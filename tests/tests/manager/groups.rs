//! Starting and removing local groups. Each name and group ID belongs to at most one group.

use openraft::ReadPolicy;
use quicraft_manager::{
    OperationError, RaftManagerConfig, RequestError, RequestOptions, StartGroupError,
};
use quicraft_tests::raft::{Command, InFiles, InMemory, Machine, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS};
use tokio::time::Instant;

use super::cluster::{Managed, TestGroup, name, start_group};

#[tokio::test(start_paused = true)]
async fn duplicate_name_or_group_id_is_refused() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let manager = managed.manager(1);
    let raft = &managed.cluster.spec().raft;
    let same = start_group(manager, "orders/0", 2, raft).await.err();
    assert!(
        matches!(same, Some(StartGroupError::NameTaken { .. })),
        "{same:?}"
    );
    let number = start_group(manager, "orders/1", 1, raft).await.err();
    let Some(StartGroupError::IdTaken { holder, .. }) = number else {
        panic!("{number:?}");
    };
    assert_eq!(holder, name("orders/0"));
    // Neither failed attempt reserved its name or ID.
    start_group(manager, "orders/1", 2, raft)
        .await
        .expect("the group ID is free");
    assert_eq!(manager.group_names(), [name("orders/0"), name("orders/1")]);
}

/// A group is looked up by name and type, and a query on any node sees acknowledged writes.
#[tokio::test(start_paused = true)]
async fn group_is_looked_up_and_queried_by_type() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let options = RequestOptions::until(Instant::now() + LIMIT);
    let written = managed.group(leader).propose(Command::new("x"), options);
    written.await.expect("written");

    let manager = managed.manager(follower);
    let group: TestGroup = manager.group(&name("orders/0")).expect("the types match");
    let look = |machine: &Machine<InMemory>| machine.applied().len();
    let deadline = Instant::now() + LIMIT;
    let seen = group.query(ReadPolicy::ReadIndex, deadline, look).await;
    assert_eq!(seen.expect("seen"), 1);

    let other = manager.group::<TypeConfig, Machine<InFiles>>(&name("orders/0"));
    assert!(
        matches!(other, Err(OperationError::Failed { .. })),
        "{other:?}"
    );
    let gone = manager.group::<TypeConfig, Machine<InMemory>>(&name("orders/1"));
    assert!(
        matches!(gone, Err(OperationError::UnknownGroup { .. })),
        "{gone:?}"
    );
}

/// A removed group serves no requests, and its name and ID can be reused.
#[tokio::test(start_paused = true)]
async fn removed_group_serves_no_requests() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let manager = managed.manager(leader);
    manager
        .stop_group(&name("orders/0"))
        .await
        .expect("removed");
    let again = manager.stop_group(&name("orders/0")).await;
    assert!(
        matches!(again, Err(OperationError::UnknownGroup { .. })),
        "{again:?}"
    );
    let options = || RequestOptions::until(Instant::now() + LIMIT);
    let here = managed
        .group(leader)
        .propose(Command::new("x"), options())
        .await;
    assert!(
        matches!(here, Err(RequestError::Stopped { .. })),
        "{here:?}"
    );
    // The remaining nodes elect a new leader.
    let there = managed
        .group(follower)
        .propose(Command::new("y"), options())
        .await;
    assert_ne!(there.expect("two of three are left").leader, leader);
    let raft = &managed.cluster.spec().raft;
    start_group(manager, "orders/0", 1, raft)
        .await
        .expect("the group ID is free again");
}

/// The leader is partitioned, and its disk stalls for longer than `shutdown_timeout`. Requests
/// still pending when Raft stops get an error.
#[tokio::test(start_paused = true)]
async fn shutdown_timeout_fails_pending_requests_without_panicking() {
    let mut config = RaftManagerConfig::default();
    config.shutdown_timeout = 100 * MS;
    let managed = Managed::start(&[1, 2, 3], config).await;
    let leader = managed.led().await;
    let group = managed.group(leader);
    let options = || RequestOptions::until(Instant::now() + LIMIT);
    let first = group.propose(Command::new("x"), options()).await;
    first.expect("the leader accepts commands");
    managed.members[&leader].log.set_stall(1_000 * MS);
    let writing = group.propose(Command::new("y"), options());
    let removing = async {
        // Wait until Raft has received the command.
        tokio::time::sleep(10 * MS).await;
        for other in (1..=3).filter(|&other| other != leader) {
            managed.cluster.cut(leader, other);
        }
        let manager = managed.manager(leader);
        manager.stop_group(&name("orders/0")).await
    };
    let (written, removed) = tokio::join!(writing, removing);
    assert!(
        matches!(removed, Err(OperationError::Timeout { .. })),
        "{removed:?}"
    );
    let error = written.expect_err("the command was not replicated");
    assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_stops_all_groups_and_refuses_new_ones() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let manager = managed.manager(1);
    let raft = &managed.cluster.spec().raft;
    for shard in 1..70 {
        let text = format!("orders/{shard}");
        start_group(manager, &text, 1 + shard, raft)
            .await
            .expect("started");
    }
    let results = manager.shutdown().await;
    assert_eq!(results.len(), 70);
    for result in results {
        result
            .result
            .unwrap_or_else(|error| panic!("{}: {error}", result.group));
    }
    assert_eq!(manager.group_names(), []);
    let late = start_group(manager, "late", 99, raft).await.err();
    assert!(
        matches!(late, Some(StartGroupError::ShuttingDown { .. })),
        "{late:?}"
    );
    assert_eq!(manager.shutdown().await.len(), 0);
}

/// At most `parallelism` groups are processed concurrently, and results are sorted by group name.
#[tokio::test(start_paused = true)]
async fn for_all_groups_limits_concurrency() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    let mut config = RaftManagerConfig::default();
    config.parallelism = 3;
    let managed = Managed::start(&[1, 2, 3], config).await;
    let manager = managed.manager(1);
    for shard in 1..10 {
        let raft = &managed.cluster.spec().raft;
        let text = format!("orders/{shard}");
        start_group(manager, &text, 1 + shard, raft)
            .await
            .expect("started");
    }
    let (now, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let results = manager.for_all_groups(|group| {
        let (now, most) = (Arc::clone(&now), Arc::clone(&most));
        Box::pin(async move {
            most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            tokio::time::sleep(10 * MS).await;
            now.fetch_sub(1, Ordering::SeqCst);
            if group.id().get() == 4 {
                let group = group.name().clone();
                return Err(OperationError::Failed {
                    group,
                    reason: "no".to_owned(),
                });
            }
            Ok(group.id().get())
        })
    });
    let results = results.await;
    assert_eq!(most.load(Ordering::SeqCst), 3);
    let names: Vec<_> = results.iter().map(|result| result.group.clone()).collect();
    assert_eq!(names, manager.group_names());
    let failed = results
        .iter()
        .filter(|result| result.result.is_err())
        .count();
    assert_eq!((results.len(), failed), (10, 1));
}
