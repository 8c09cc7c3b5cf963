//! Shards that are created and deleted by name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use quicraft::admin::internal::diagnosis::Severity;
use quicraft::manager::NewGroup;
use quicraft::testing::TestCluster;
use quicraft::{
    ErrorKind, GroupName, NamedShards, Node, NodeBuilder, Queryable, Shard, ShardEvent,
    StateMachine, StreamingStateMachine,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::file_state::FileState;
use crate::{PATIENCE, assert_error, diagnosis_when, eventually};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Tenant {
    lines: Vec<String>,
    upgrades: u64,
}

impl StateMachine for Tenant {
    type Command = String;
    type Response = usize;

    fn apply(&mut self, line: String) -> usize {
        self.lines.push(line);
        self.lines.len()
    }

    fn upgrade(&mut self, _: std::ops::RangeInclusive<u64>) {
        self.upgrades += 1;
    }
}

impl Queryable for Tenant {
    type Query = ();
    type Output = usize;

    fn query(&self, (): &()) -> usize {
        self.lines.len()
    }
}

fn declare(node: NodeBuilder) -> NodeBuilder {
    node.named_shards::<Tenant>("tenants").queries::<Tenant>()
}

async fn cluster(nodes: u64) -> TestCluster {
    TestCluster::start(nodes, declare).await.unwrap()
}

fn tenants(node: &Node) -> NamedShards<Tenant> {
    let tenants = node.named_shards("tenants").unwrap();
    tenants.with_timeout(PATIENCE)
}

async fn find(node: &Node, name: &str) -> Shard<Tenant> {
    tenants(node).get(name).await.unwrap().unwrap()
}

async fn write(shard: &Shard<Tenant>, line: &str) -> usize {
    shard.propose(line.to_owned()).await.unwrap()
}

async fn names(node: &Node) -> Vec<String> {
    let shards = tenants(node).list().await.unwrap();
    shards.into_iter().map(|(name, _)| name).collect()
}

/// Waits until each running node has only the `meta` group and `count` others.
async fn expect_groups(cluster: &TestCluster, count: usize) {
    for node in cluster.nodes() {
        eventually(|| node.manager().group_names().len() == count + 1).await;
    }
}

/// Returns whether any file under `directory` contains `text`.
fn has_text(directory: &Path, text: &str) -> bool {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).any(|path| {
        let bytes = fs::read(&path).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(text) || has_text(&path, text)
    })
}

#[tokio::test]
async fn every_node_finds_a_shard_until_it_is_deleted() {
    let cluster = cluster(3).await;
    let name = "Zoë <zoë@example.com> / ../";
    let created = tenants(cluster.node(1)).create(name).await.unwrap();
    let mut handles = Vec::new();
    for (position, node) in cluster.nodes().enumerate() {
        let shard = find(node, name).await;
        assert_eq!(write(&shard, "line").await, position + 1);
        assert_eq!(names(node).await, [name]);
        handles.push(shard);
    }
    let repeated = tenants(cluster.node(2)).create(name).await.unwrap();
    assert_eq!(repeated.name(), created.name());

    assert!(tenants(cluster.node(3)).delete(name).await.unwrap());
    assert!(!tenants(cluster.node(1)).delete(name).await.unwrap());
    let second = tenants(cluster.node(2)).create(name).await.unwrap();
    for old in &handles {
        let error = old.propose("late".to_owned()).await.unwrap_err();
        assert_error(&error, ErrorKind::ShardDeleted, "has been deleted");
        let error = old.query(()).await.unwrap_err();
        assert_error(&error, ErrorKind::ShardDeleted, "has been deleted");
    }
    assert_eq!(second.query(()).await.unwrap(), 0);
    expect_groups(&cluster, 1).await;
    assert!(cluster.nodes().all(|node| node.failed_shards().is_empty()));
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn concurrent_creations_agree_and_leave_one_group() {
    let cluster = cluster(3).await;
    let sets: Vec<_> = cluster.nodes().map(tenants).collect();
    let calls = sets.iter().cycle().take(60).map(|set| set.create("acme"));
    let shards = try_join_all(calls).await.unwrap();
    let groups: BTreeSet<_> = shards.iter().map(Shard::name).collect();
    assert_eq!(groups.len(), 1);
    expect_groups(&cluster, 1).await;

    // Every attempt uses up a number, and a busy node may need several.
    let next = sets[0].create("next").await.unwrap();
    let attempts = next.name().shard().unwrap();
    assert!(attempts < 30, "{attempts} groups were begun");
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn interrupted_creation_leaves_nothing_and_blocks_no_name() {
    let mut cluster = cluster(3).await;
    let state = Tenant {
        lines: vec!["x".repeat(1 << 20); 32],
        upgrades: 0,
    };
    let set = tenants(cluster.node(1));
    let is_opened = || cluster.node(2).manager().group_names().len() == 2;
    let mut creating = set.create_from("acme", state, 0).boxed();
    tokio::select! {
        created = &mut creating => panic!("the copy has finished too soon: {created:?}"),
        () = eventually(is_opened) => {}
    }
    cluster.kill(1).await.unwrap();
    assert_eq!(creating.await.unwrap_err().kind(), ErrorKind::Stopped);
    drop(set);

    expect_groups(&cluster, 0).await;
    let shard = tenants(cluster.node(2)).create("acme").await.unwrap();
    assert_eq!(write(&shard, "first").await, 1);
    cluster.restart(1).await.unwrap();
    assert_eq!(write(&find(cluster.node(1), "acme").await, "next").await, 2);
    expect_groups(&cluster, 1).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn deletion_that_is_cut_off_halfway_has_an_unknown_outcome() {
    let mut cluster = cluster(3).await;
    let set = tenants(cluster.node(2));
    let group = set.create("acme").await.unwrap().name().clone();

    let set = set.with_timeout(Duration::from_secs(2));
    let mut deleting = set.delete("acme").boxed();
    let manager = cluster.node(2).manager();
    while manager.cluster_state().unwrap().groups.contains_key(&group) {
        assert!((&mut deleting).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    cluster.partition([2]);
    // The call succeeds if this node leads `meta`, and can still confirm the deletion.
    if let Err(error) = deleting.await {
        assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}");
    }
    cluster.heal();
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn node_that_was_down_learns_of_creations_and_deletions() {
    let mut cluster = cluster(3).await;
    let set = tenants(cluster.node(1));
    write(&set.create("old").await.unwrap(), "SECRET").await;
    find(cluster.node(3), "old").await.query(()).await.unwrap();
    cluster.kill(3).await.unwrap();
    for name in ["a", "b", "c"] {
        write(&set.create(name).await.unwrap(), name).await;
    }
    set.delete("old").await.unwrap();

    cluster.restart(3).await.unwrap();
    assert_eq!(names(cluster.node(3)).await, ["a", "b", "c"]);
    let shard = find(cluster.node(3), "b").await;
    assert_eq!(
        shard.read(|state| state.lines.clone()).await.unwrap(),
        ["b"]
    );
    expect_groups(&cluster, 3).await;
    diagnosis_when(cluster.node(3), |status| status.severity == Severity::Ok).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn node_that_was_cut_off_opens_the_shards_that_it_has_missed() {
    let mut cluster = cluster(3).await;
    let set = tenants(cluster.node(1));
    set.create("first").await.unwrap();
    expect_groups(&cluster, 1).await;
    cluster.partition([3]);
    for name in ["a", "b"] {
        set.create(name).await.unwrap();
    }
    cluster.heal();
    expect_groups(&cluster, 3).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn stopped_shard_is_opened_again_when_another_is_created() {
    let cluster = cluster(1).await;
    let set = tenants(cluster.node(1));
    let stopped = set.create("stopped").await.unwrap();
    set.create("second").await.unwrap();
    let manager = cluster.node(1).manager();
    manager.stop_group(stopped.name()).await.unwrap();
    set.create("third").await.unwrap();
    expect_groups(&cluster, 3).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn leaders_of_new_shards_are_spread() {
    let cluster = cluster(3).await;
    let set = tenants(cluster.node(1));
    let mut leaders = BTreeSet::new();
    for name in 0..9 {
        let shard = set.create(&name.to_string()).await.unwrap();
        leaders.insert(crate::leader_of(cluster.node(1), &shard).await);
    }
    assert_eq!(leaders.len(), 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn factor_spreads_shards_and_waiters_without_a_replica_see_the_deletion() {
    let configure = |node| declare(node).replicas("tenants", 3);
    let cluster = TestCluster::start(4, configure).await.unwrap();
    // A node gets no replica while its latest health report says that it is starting.
    for node in cluster.nodes() {
        eventually(|| node.manager().health().reasons.is_empty()).await;
    }
    let set = tenants(cluster.node(1));
    let mut held = BTreeMap::<u64, usize>::new();
    let mut remote = None;
    for name in ["a", "b", "c", "d"] {
        let shard = set.create(name).await.unwrap();
        assert_eq!(write(&shard, name).await, 1);
        for node in shard.replicas() {
            *held.entry(node).or_default() += 1;
        }
        if !shard.replicas().contains(&1) {
            remote = Some((name, shard));
        }
    }
    assert_eq!(held, [(1, 3), (2, 3), (3, 3), (4, 3)].into());

    let (name, shard) = remote.unwrap();
    let leading = shard.while_leading(|_| async {});
    let other = tenants(cluster.node(2));
    let (led, deleted) = tokio::join!(timeout(PATIENCE, leading), other.delete(name));
    assert!(deleted.unwrap());
    assert_eq!(led.unwrap().unwrap_err().kind(), ErrorKind::ShardDeleted);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn events_report_existing_new_and_deleted_shards() {
    let mut cluster = cluster(1).await;
    let set = tenants(cluster.node(1));
    set.create("acme").await.unwrap();
    let mut events = set.events();
    let mut next = async || match events.next().await? {
        ShardEvent::Created { name, shard } => Ok(format!("+{name} {}", shard.name())),
        ShardEvent::Deleted { name } => Ok(format!("-{name}")),
        other => panic!("{other:?}"),
    };
    assert_eq!(next().await.unwrap(), "+acme tenants/1");

    set.delete("acme").await.unwrap();
    set.create("acme").await.unwrap();
    assert_eq!(next().await.unwrap(), "-acme");
    assert_eq!(next().await.unwrap(), "+acme tenants/2");
    cluster.stop(1).await.unwrap();
    let stopped: Result<_, quicraft::Error> = next().await;
    assert_eq!(stopped.unwrap_err().kind(), ErrorKind::Stopped);
}

#[tokio::test]
async fn shard_is_created_from_a_state_that_is_larger_than_a_command() {
    let mut cluster = TestCluster::start(3, |node| declare(node).release(2))
        .await
        .unwrap();
    let limit = cluster.node(1).transport().config().entry_bytes_max;
    let state = || Tenant {
        lines: vec!["x".repeat(limit); 2],
        upgrades: 7,
    };
    let set = tenants(cluster.node(2));
    let shard = set.create_from("acme", state(), 2).await.unwrap();
    assert_eq!(write(&shard, "third").await, 3);
    let error = set.create_from("acme", state(), 2).await.unwrap_err();
    assert_error(&error, ErrorKind::ShardExists, "delete it first");
    drop((set, shard));

    cluster.kill(2).await.unwrap();
    cluster.restart(2).await.unwrap();
    for node in cluster.nodes() {
        let shard = find(node, "acme").await;
        let read = shard.read(|state| (state.lines.len(), state.upgrades));
        assert_eq!(read.await.unwrap(), (3, 7));
    }

    cluster.reconfigure(|node| declare(node).release(3));
    cluster.restart(1).await.unwrap();
    let early = tenants(cluster.node(1))
        .create_from("other", state(), 2)
        .await;
    assert_error(&early.unwrap_err(), ErrorKind::Unavailable, "to release 3");
    cluster
        .upgrade(|node| declare(node).release(3))
        .await
        .unwrap();
    let shard = find(cluster.node(3), "acme").await;
    assert_eq!(shard.read(|state| state.upgrades).await.unwrap(), 8);
    let set = tenants(cluster.node(1));
    let older = set.create_from("older", state(), 2).await.unwrap();
    assert_eq!(older.read(|state| state.upgrades).await.unwrap(), 8);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn all_nodes_create_shards_from_states_concurrently() {
    let cluster = cluster(3).await;
    let cluster_ref = &cluster;
    let restore = |number: u64| async move {
        let set = tenants(cluster_ref.node(1 + number % 3));
        let name = format!("tenant-{number}");
        set.create_from(&name, Tenant::default(), 0).await
    };
    try_join_all((0..36).map(restore)).await.unwrap();
    assert_eq!(names(cluster.node(1)).await.len(), 36);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn local_read_waits_for_the_state_from_which_its_shard_was_created() {
    let mut cluster = cluster(3).await;
    cluster.stop(3).await.unwrap();
    // Node 3 opens its replica long before it has received this much.
    let state = Tenant {
        lines: vec!["x".repeat(4 << 20)],
        upgrades: 0,
    };
    let set = tenants(cluster.node(1));
    set.create_from("acme", state, 0).await.unwrap();

    cluster.restart(3).await.unwrap();
    let shard = find(cluster.node(3), "acme").await;
    let read = shard.read_local(0, |state| state.lines.len());
    assert_eq!(read.await.unwrap().0, 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn shard_from_a_state_survives_the_immediate_loss_of_its_creator() {
    let mut cluster = cluster(3).await;
    let state = Tenant {
        lines: vec!["x".repeat(4 << 20)],
        upgrades: 0,
    };
    let set = tenants(cluster.node(1));
    set.create_from("acme", state, 0).await.unwrap();
    cluster.partition([1]);

    assert_eq!(write(&find(cluster.node(2), "acme").await, "next").await, 2);
    cluster.heal();
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn streaming_shard_is_created_from_a_state_and_deleted_with_its_files() {
    let configure = |node: NodeBuilder| node.named_shards::<FileState>("files");
    let cluster = TestCluster::start(3, configure).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut state = FileState::create(directory.path()).unwrap();
    state.apply((b'x', 3 << 20)).unwrap();

    let set = cluster.node(1).named_shards::<FileState>("files").unwrap();
    let shard = set.create_from("acme", state, 0).await.unwrap();
    assert_eq!(shard.propose((b'y', 1)).await.unwrap(), (3 << 20) + 1);
    let path = shard.read(|state| state.path.clone()).await.unwrap();
    cluster.compare_replicas().await.unwrap();
    set.delete("acme").await.unwrap();
    eventually(|| !path.exists()).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn deleted_data_and_its_name_leave_every_file() {
    let cluster = cluster(3).await;
    let set = tenants(cluster.node(1));
    write(&set.create("other").await.unwrap(), "KEPT-DATA").await;
    write(&set.create("SECRET-NAME").await.unwrap(), "SECRET-DATA").await;
    assert!(has_text(&cluster.directory(1), "SECRET-DATA"));
    set.delete("SECRET-NAME").await.unwrap();
    let deadline = Instant::now() + 3 * PATIENCE;
    while (1..=3).any(|id| has_text(&cluster.directory(id), "SECRET")) {
        assert!(Instant::now() < deadline, "the data is still on a disk");
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert!(has_text(&cluster.directory(1), "KEPT-DATA"));
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn operations_are_not_disturbed_by_creations_and_deletions() {
    let mut cluster = cluster(3).await;
    let set = tenants(cluster.node(2));
    write(&set.create("kept").await.unwrap(), "line").await;
    diagnosis_when(cluster.node(1), |status| status.severity == Severity::Ok).await;
    let churn = join_all((0..3).map(|name| {
        let set = &set;
        async move {
            while set.delete(&name.to_string()).await.is_ok() {
                write(&set.create(&name.to_string()).await.unwrap(), "line").await;
            }
        }
    }));

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let operate = async {
        for _ in 0..10 {
            let status = diagnosis_when(cluster.node(1), |_| true).await;
            assert_eq!(status.severity, Severity::Ok, "{status:#?}");
        }
        cluster.node(1).backup(&backup).await.unwrap();
        for _ in 0..3 {
            let compared = cluster.node(1).compare_replicas().await;
            let mut results = compared.into_iter().map(|group| group.result);
            assert!(results.all(|result| result.unwrap().is_match()));
        }
        cluster.node(1).drain(3).await.unwrap();
        cluster.restart(3).await.unwrap();
        let id = cluster.add_node().await.unwrap();
        let shard = find(cluster.node(id), "kept").await;
        assert_eq!(shard.read(|state| state.lines.len()).await.unwrap(), 1);
    };
    tokio::select! {
        _ = churn => panic!("a deletion has failed"),
        () = operate => {}
    }
    drop(set);
    cluster.shutdown().await.unwrap();

    let mut restored = self::cluster(1).await;
    restored.stop(1).await.unwrap();
    fs::remove_dir_all(restored.directory(1)).unwrap();
    restored.builder(1).restore(&backup).await.unwrap();
    restored.restart(1).await.unwrap();
    assert_eq!(
        find(restored.node(1), "kept")
            .await
            .query(())
            .await
            .unwrap(),
        1
    );
    let shard = tenants(restored.node(1)).create("new").await.unwrap();
    assert_eq!(write(&shard, "line").await, 1);
    restored.shutdown().await.unwrap();
}

#[tokio::test]
async fn set_needs_the_same_declaration_on_all_nodes_and_can_be_retired() {
    let mut cluster = TestCluster::start(3, crate::counters).await.unwrap();
    cluster.reconfigure(|node| declare(crate::counters(node)));
    cluster.restart(1).await.unwrap();
    cluster.node(1).wait_until_ready(PATIENCE).await.unwrap();
    let error = tenants(cluster.node(1)).create("acme").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "does not declare them");

    cluster
        .upgrade(|node| declare(crate::counters(node)))
        .await
        .unwrap();
    for name in ["a", "b"] {
        tenants(cluster.node(1)).create(name).await.unwrap();
    }
    let error = cluster.node(1).shards::<Tenant>("tenants").unwrap_err();
    assert_error(&error, ErrorKind::Config, "call named_shards()");
    let error = tenants(cluster.node(1)).create("").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "name is empty");

    cluster.reconfigure(|node| crate::counters(node).shards::<Tenant>("tenants", 3));
    cluster.restart(3).await.unwrap();
    let error = cluster.node(3).failed().await;
    assert_error(&error, ErrorKind::Config, "named or numbered");

    cluster
        .upgrade(|node| crate::counters(node).release(1))
        .await
        .unwrap();
    assert_eq!(cluster.node(1).retire_shards("tenants").await.unwrap(), 2);
    expect_groups(&cluster, 2).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn manager_of_a_node_refuses_to_create_and_delete_single_groups() {
    let cluster = crate::cluster(1).await;
    let manager = cluster.node(1).manager();
    let deadline = Instant::now() + PATIENCE;
    let group = NewGroup::new(GroupName::parse("counters/2").unwrap(), [1]);
    let created = manager.create_group(group, deadline).await;
    let existing = GroupName::parse("counters/1").unwrap();
    let deleted = manager.delete_group(&existing, deadline).await;
    for error in [created.unwrap_err(), deleted.unwrap_err()] {
        assert!(error.to_string().contains("use named shards"), "{error}");
    }
    cluster.shutdown().await.unwrap();
}

#[test]
fn recipe_moves_counters_to_more_shards_under_load() {
    crate::reshard::main().unwrap();
}
