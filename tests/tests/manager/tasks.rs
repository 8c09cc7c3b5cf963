//! Tests the lifetime of the tasks that a manager spawns, and that its futures are `Send`.

use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::health::Reason;
use quicraft_transport::{Incarnation, Roster, Transport};

use super::*;

fn transport() -> Transport {
    let authority = Authority::new(ClusterName::new("watched.test").unwrap()).unwrap();
    let issued = authority.issue(NodeId::new(1).unwrap()).unwrap();
    let store = CredentialStore::new(issued.credentials(&authority).unwrap());
    Transport::builder(store)
        .incarnation(Incarnation::unordered())
        .bind("127.0.0.1:0".parse().unwrap())
        .roster(Roster::closed())
        .start()
        .unwrap()
}

async fn start(manager: &RaftManager, id: u64) -> Group<TypeConfig, Machine> {
    let (log, machine) = (MemLog::new(), Machine::new());
    let name = GroupName::parse(&format!("orders/{id}")).unwrap();
    let (id, settings) = (GroupId::new(id), Arc::new(raft_config::lan()));
    let spec = GroupSpec::new(name, id, settings, log, machine, MemorySnapshots::new());
    manager.start_group(spec).await.unwrap()
}

/// The background tasks of a group do not keep the group alive after its last handle is dropped.
#[tokio::test]
async fn groups_end_with_the_last_handle() {
    let transport = transport();
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();
    let group = start(&manager, 7).await;
    let members = BTreeMap::from([(1, openraft::BasicNode::default())]);
    group.raft().initialize(members).await.unwrap();
    let mut metrics = group.raft().metrics();
    let led = |now: &openraft::RaftMetrics<_>| now.current_leader.is_some();
    metrics.wait_until(led).await.unwrap();
    drop((manager, group));
    let ended = async { while metrics.changed().await.is_ok() {} };
    timeout(Duration::from_secs(10), ended).await.unwrap();
}

#[tokio::test]
async fn request_fails_once_the_runtime_of_its_node_has_shut_down() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let started = runtime.spawn(async {
        let transport = transport();
        let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();
        (start(&manager, 7).await, manager, transport)
    });
    let (group, _manager, _transport) = started.await.unwrap();
    // The group has no leader, so the first read stays in its queue.
    let read = || group.read(ReadPolicy::ReadIndex, after(60 * SECOND));
    let mut queued = Box::pin(read());
    assert!(futures_util::poll!(&mut queued).is_pending());
    runtime.shutdown_background();
    timeout(10 * SECOND, queued).await.unwrap().unwrap_err();
    timeout(10 * SECOND, read()).await.unwrap().unwrap_err();
}

/// The watcher task keeps running for as long as the manager exists.
///
/// The task may first run on another thread while the manager is still being built. This test
/// cannot trigger that race reliably, but the integration test that counts each node's tasks
/// detects it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_is_watched_until_it_is_dropped() {
    let transport = transport();
    let config = RaftManagerConfig::default();
    let manager = RaftManager::new(transport.handle(), config).unwrap();
    let inspector = Inspector::new(&manager);
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(inspector.internals().unwrap().is_watched);
    }
    drop(manager);
    // The watcher task holds the manager only while it takes a sample.
    while inspector.internals().is_some() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn sleeping_group_is_not_polled_until_it_is_used() {
    let transport = transport();
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive()).unwrap();
    let group = start(&manager, 7).await;
    let members = BTreeMap::from([(1, openraft::BasicNode::default())]);
    group.raft().initialize(members).await.unwrap();
    let now = || Inspector::new(&manager).internals().unwrap();
    let counts = |now: Internals| (now.groups, now.resting, now.resting_led);
    for _ in 0..2 {
        sleep(Duration::from_secs(5)).await;
        assert_eq!(counts(now()), (1, 1, 1));
        assert!(now().active.is_empty() && manager.health().is_ready());
        assert_eq!(manager.report().groups.len(), 1);

        group.raft().client_write(Command::new("x")).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        assert_eq!(counts(now()), (1, 0, 0));
    }
    sleep(Duration::from_secs(5)).await;
    manager.stop_group(group.name()).await.unwrap();
    assert_eq!(counts(now()), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn health_report_is_reused_briefly_and_only_with_many_groups() {
    let transport = transport();
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();
    // These groups are never initialized, so they have no leader.
    let without_leader = || manager.health().groups_without_leader.len() as u64;
    for id in 1..=64 {
        start(&manager, id).await;
        assert_eq!(without_leader(), id);
    }
    start(&manager, 65).await;
    assert_eq!(without_leader(), 64);
    sleep(Duration::from_millis(20)).await;
    assert_eq!(without_leader(), 65);

    // A shutdown must be reported immediately.
    assert_eq!(manager.shutdown().await.len(), 65);
    assert!(manager.health().reasons.contains(&Reason::Stopping));
}

/// Checks that an application can run each of these futures in a spawned task.
#[expect(dead_code, reason = "this only needs to compile")]
fn every_future_can_be_sent(manager: &RaftManager, group: &GroupName, options: &ChangeOptions) {
    fn sent<T: Send>(_: T) {}
    let (deadline, node) = (options.deadline, || NodeRecord::new(1, ["a:1"]));
    let all = || GroupSelection::All;
    sent(manager.wait_for_cluster_formation(Duration::ZERO));
    sent(manager.add_node(node(), all(), options));
    sent(manager.place(1, all(), None, options));
    sent(manager.replace_node(2, node(), options));
    sent(manager.create_group(NewGroup::new(group.clone(), [1]), deadline));
    sent(manager.delete_group(group, deadline));
    sent(manager.set_zone(1, None, deadline));
    sent(manager.transfer(group, 1, deadline));
    sent(manager.step_down(group, deadline));
    sent(manager.balance(deadline));
    sent(manager.drain(1, deadline));
    sent(manager.status(deadline));
    sent(manager.act_everywhere(None, all(), GroupAction::Snapshot, deadline));
    sent(manager.health_of(1, deadline));
    sent(manager.backup(Vec::new(), Duration::ZERO, |_| {}));
    sent(manager.shutdown());
}
