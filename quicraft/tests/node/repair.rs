//! Shards that have lost their majority are repaired while the others keep serving.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::SystemTime;

use quicraft::manager::operations::Intent;
use quicraft::manager::recovery::{DataLoss, RecoveryReport};
use quicraft::testing::TestCluster;
use quicraft::{
    Context, ErrorKind, Node, NodeBuilder, Queryable, Shard, StateMachine, StreamingStateMachine,
};
use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::{Notify, RwLock};
use tokio::time::timeout;

use crate::{PATIENCE, assert_error, eventually};

#[derive(Default, Serialize, Deserialize)]
struct Tickets(u64);

impl StateMachine for Tickets {
    type Command = ();
    /// The number of commands so far, the fencing token, and the time of the latest repair.
    type Response = (u64, u64, Option<SystemTime>);

    fn apply_with_context(&mut self, (): (), context: &Context) -> Self::Response {
        self.0 += 1;
        (self.0, context.fencing_token(), context.restored_at())
    }
}

async fn cluster(nodes: u64, replicas: usize) -> TestCluster {
    let configure = move |node: NodeBuilder| {
        node.shards::<Tickets>("tickets", 5)
            .replicas("tickets", replicas)
    };
    TestCluster::start(nodes, configure).await.unwrap()
}

fn shards(node: &Node) -> Vec<Shard<Tickets>> {
    let shards = node.shards::<Tickets>("tickets").unwrap();
    shards
        .iter()
        .map(|shard| shard.with_timeout(PATIENCE))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_continues_from_its_survivor_and_refuses_a_lost_node() {
    let mut cluster = cluster(5, 3).await;
    let replicas = shards(cluster.node(1))[0].replicas();
    let (lost, caller) = (
        &replicas[1..],
        (1..=5).find(|it| !replicas.contains(it)).unwrap(),
    );
    let (shards, mut before) = (shards(cluster.node(caller)), Vec::new());
    let is_lost = |shard: &Shard<_>| lost.iter().all(|it| shard.replicas().contains(it));
    let were_lost: Vec<_> = shards.iter().map(is_lost).collect();
    for shard in &shards {
        before.push(shard.propose(()).await.unwrap());
    }
    // Every replica has applied the commands after this.
    cluster.compare_replicas().await.unwrap();
    let refused = cluster.node(caller).repair(lost, None).await.unwrap_err();
    assert_error(&refused, ErrorKind::Rejected, "is still connected");

    for &node in lost {
        cluster.kill(node).await.unwrap();
    }
    let refused = cluster
        .node(caller)
        .plan_repair(&lost[..1], None)
        .await
        .unwrap_err();
    assert_error(
        &refused,
        ErrorKind::Rejected,
        &format!("may depend on node {}", lost[1]),
    );
    let report = cluster.node(caller).plan_repair(lost, None).await.unwrap();
    assert_eq!(
        report.groups.len(),
        were_lost.iter().filter(|it| **it).count(),
        "{report}"
    );
    let first = &report.groups[0];
    assert_eq!(first.chosen.unwrap().node, Some(replicas[0]));
    assert!(matches!(first.loss, DataLoss::After { .. }), "{report}");
    cluster.node(caller).repair(lost, None).await.unwrap();

    for ((shard, (_, token, _)), was_lost) in shards.iter().zip(before).zip(were_lost) {
        let (count, next_token, repaired_at) = shard.propose(()).await.unwrap();
        assert_eq!((count, repaired_at.is_some()), (2, was_lost));
        assert!(next_token > token);
    }
    cluster.wait_until_balanced().await.unwrap();
    assert!(shards.iter().all(|it| it.replicas().len() == 3));
    let returned = match cluster.restart(lost[0]).await {
        Ok(()) => cluster.node(lost[0]).stopped().await,
        Err(error) => error,
    };
    cluster.kill(lost[0]).await.unwrap();
    assert!(format!("{returned:#}").contains("removed"), "{returned:#}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_without_a_survivor_continues_from_the_backup_or_starts_empty() {
    for (uses_backup, expected) in [(true, 2), (false, 1)] {
        let (mut cluster, directory) = (cluster(3, 1).await, tempfile::tempdir().unwrap());
        let (lost, path) = (
            shards(cluster.node(1))[0].replicas(),
            directory.path().join("backup"),
        );
        let caller = cluster.node(lost[0] % 3 + 1).clone();
        let (shard, backup) = (shards(&caller).remove(0), uses_backup.then_some(&*path));
        shard.propose(()).await.unwrap();
        caller.backup(&path).await.unwrap();
        let (_, token, _) = shard.propose(()).await.unwrap();
        cluster.kill(lost[0]).await.unwrap();

        let missing = caller
            .repair(&lost, Some(&path.with_extension("typo")))
            .await;
        assert_error(&missing.unwrap_err(), ErrorKind::Rejected, "backup.typo");
        let report = caller.plan_repair(&lost, backup).await.unwrap();
        assert_eq!(report.groups[0].loss != DataLoss::Everything, uses_backup);
        caller.repair(&lost, backup).await.unwrap();
        let (count, next_token, _) = shard.propose(()).await.unwrap();
        assert!(count == expected && next_token > token, "{count}");
        cluster.restart(caller.id()).await.unwrap();
        let shard = shards(cluster.node(caller.id())).remove(0);
        assert_eq!(shard.propose(()).await.unwrap().0, expected + 1);
        cluster.shutdown().await.unwrap();
    }
}

/// The source has to catch up after its return, which it cannot do without a leader.
#[tokio::test(flavor = "multi_thread")]
async fn shard_that_continues_on_a_former_replica_survives_its_restart() {
    let mut cluster = cluster(3, 3).await;
    cluster.node(1).set_replicas("tickets", 1).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    let lost = shards(cluster.node(1))[0].replicas();
    let caller = lost[0] % 3 + 1;
    cluster.kill(lost[0]).await.unwrap();
    cluster.node(caller).repair(&lost, None).await.unwrap();
    let source = shards(cluster.node(caller))[0].replicas()[0];
    cluster.kill(source).await.unwrap();
    cluster.restart(source).await.unwrap();
    assert_eq!(
        shards(cluster.node(source))[0].propose(()).await.unwrap().0,
        1
    );
    cluster.shutdown().await.unwrap();
}

/// A counter that cannot be loaded while a test holds [`LOADS`].
struct Gated(u8);

static LOADS: RwLock<()> = RwLock::const_new(());
static LOAD_BEGAN: Notify = Notify::const_new();

impl StreamingStateMachine for Gated {
    type Command = ();
    type Response = u8;
    type Checkpoint = u8;

    fn create(_: &Path) -> io::Result<Self> {
        Ok(Self(0))
    }

    fn apply(&mut self, (): ()) -> io::Result<u8> {
        self.0 += 1;
        Ok(self.0)
    }

    fn checkpoint(&self) -> io::Result<u8> {
        Ok(self.0)
    }

    fn save(count: u8, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[count])
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        LOAD_BEGAN.notify_one();
        let _open = LOADS.blocking_read();
        input.read_exact(std::slice::from_mut(&mut self.0))
    }
}

/// Protocol rule M18: later requests neither end a repair nor change its sources.
#[tokio::test(flavor = "multi_thread")]
async fn repair_is_final_while_its_source_loads_the_backup() {
    let configure = |node: NodeBuilder| node.shards::<Gated>("gated", 10).replicas("gated", 1);
    let mut cluster = TestCluster::start(5, configure).await.unwrap();
    let (first, second) = (cluster.node(1).clone(), cluster.node(2).clone());
    let increment_all = async |node: &Node, expected| {
        for shard in node.shards::<Gated>("gated").unwrap().iter() {
            let count = shard.with_timeout(PATIENCE).propose(()).await;
            assert_eq!(count.unwrap(), expected);
        }
    };
    increment_all(&first, 1).await;
    let directory = tempfile::tempdir().unwrap();
    let [path, copy] = ["backup", "copy"].map(|it| directory.path().join(it));
    first.backup(&path).await.unwrap();
    std::fs::copy(&path, &copy).unwrap();
    cluster.kill(5).await.unwrap();

    let closed = LOADS.write().await;
    let meanwhile = async {
        LOAD_BEGAN.notified().await;
        let id = first.operations().unwrap().last().unwrap().id;
        let refused = second.cancel_operation(id).await.unwrap_err();
        assert_error(&refused, ErrorKind::Rejected, "too far to be cancelled");
        let plan = second.plan_repair(&[5], Some(&copy)).await.unwrap();
        assert_eq!((plan.joins, plan.backup.unwrap().0), (Some(id), 1));
        let then = async {
            cluster.kill(4).await.unwrap();
            let refused = second.plan_repair(&[4], Some(&copy)).await.unwrap_err();
            assert_error(&refused, ErrorKind::Rejected, "is taking the group over");
            drop(closed);
            second.repair(&[4], Some(&copy)).await
        };
        tokio::try_join!(second.repair(&[5], Some(&copy)), then)
    };
    tokio::try_join!(first.repair(&[5], Some(&path)), meanwhile).unwrap();

    increment_all(&first, 2).await;
    increment_all(&second, 3).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_fails_if_its_backup_is_gone_and_can_be_repeated() {
    let (mut cluster, directory) = (cluster(3, 1).await, tempfile::tempdir().unwrap());
    let lost = shards(cluster.node(1))[0].replicas();
    let caller = cluster.node(lost[0] % 3 + 1).clone();
    let [path, moved] = ["backup", "moved"].map(|it| directory.path().join(it));
    shards(&caller)[0].propose(()).await.unwrap();
    caller.backup(&path).await.unwrap();
    cluster.kill(lost[0]).await.unwrap();

    // The repair is only polled after this branch, so it cannot read the file in between.
    let moves = async {
        let is_recorded = || {
            let mut operations = caller.operations().unwrap().into_iter();
            operations.any(|it| matches!(it.intent, Intent::Repair { .. }))
        };
        poll_fn(|_| {
            if is_recorded() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        std::fs::rename(&path, &moved).unwrap();
    };
    let ((), failed) = tokio::join!(biased; moves, caller.repair(&lost, Some(&path)));
    let error = format!("{:#}", failed.unwrap_err());
    assert!(error.contains("run the repair again"), "{error}");
    caller.repair(&lost, Some(&moved)).await.unwrap();
    assert_eq!(shards(&caller)[0].propose(()).await.unwrap().0, 2);
    // An index from before the repair may lie beyond the end of the log.
    let (count, _) = shards(&caller)[0]
        .read_local(1_000, |it| it.0)
        .await
        .unwrap();
    assert_eq!(count, 2);
    cluster.shutdown().await.unwrap();
}

/// A sum that a test can falsify on one node, through a read.
#[derive(Default, Serialize, Deserialize)]
struct Account(#[serde(serialize_with = "serialize_if_readable")] AtomicU64);

/// The balance at which the digest of an account fails.
const UNREADABLE: u64 = u64::MAX;

fn serialize_if_readable<S: Serializer>(balance: &AtomicU64, into: S) -> Result<S::Ok, S::Error> {
    match balance.load(Ordering::Relaxed) {
        UNREADABLE => Err(S::Error::custom("the balance is unreadable")),
        balance => balance.serialize(into),
    }
}

impl StateMachine for Account {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, amount: u64) {
        *self.0.get_mut() += amount;
    }
}

impl Queryable for Account {
    type Query = ();
    type Output = u64;

    fn query(&self, (): &()) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

fn account(node: &Node) -> Shard<Account> {
    let shards = node.shards("account").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

/// Starts five nodes with an account of 100, whose first replica is outvoted. Returns the nodes that
/// have a replica, and one that has none.
async fn with_outvoted_replica(replicas: usize) -> (TestCluster, Vec<u64>, u64) {
    let configure = move |node: NodeBuilder| {
        let node = node.shards::<Account>("account", 1).queries::<Account>();
        node.replicas("account", replicas)
    };
    let cluster = TestCluster::start(5, configure).await.unwrap();
    let replicas = account(cluster.node(1)).replicas();
    let wrong = account(cluster.node(replicas[0]));
    wrong.propose(100).await.unwrap();
    let falsified = wrong.read(|state| state.0.store(666, Ordering::Relaxed));
    falsified.await.unwrap();
    cluster.compare_replicas().await.unwrap_err();
    let mut bypassed = cluster.node(replicas[0]).manager().bypassed_groups();
    drop(
        bypassed
            .wait_for(|groups| !groups.is_empty())
            .await
            .unwrap(),
    );
    let other = (1..=5).find(|id| !replicas.contains(id)).unwrap();
    (cluster, replicas, other)
}

/// Starts one node more than the account has `replicas`. The replicas are compared only on request.
async fn with_one_spare_node(replicas: usize) -> TestCluster {
    let configure = move |node: NodeBuilder| {
        node.configure_manager(|config| config.compare_interval = None)
            .shards::<Account>("account", 1)
            .queries::<Account>()
            .replicas("account", replicas)
    };
    let nodes = replicas as u64 + 1;
    TestCluster::start(nodes, configure).await.unwrap()
}

/// Checks that every survivor ends up with an account of 100, and accepts a deposit.
async fn assert_right(cluster: TestCluster) {
    cluster.wait_until_balanced().await.unwrap();
    account(cluster.nodes().next().unwrap())
        .propose(7)
        .await
        .unwrap();
    cluster.compare_replicas().await.unwrap();
    for node in cluster.nodes() {
        eventually(|| node.manager().bypassed_groups().borrow().is_empty()).await;
        let sum = account(node).read(|state| state.query(&())).await;
        assert_eq!(sum.unwrap(), 107);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn older_backup_replaces_an_outvoted_survivor_on_any_node() {
    for is_on_survivor in [false, true] {
        let (mut cluster, replicas, other) = with_outvoted_replica(3).await;
        let (survivor, lost) = (replicas[0], &replicas[1..]);
        let caller = cluster
            .node(if is_on_survivor { survivor } else { other })
            .clone();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        caller.backup(&path).await.unwrap();
        account(&caller).propose(1).await.unwrap();
        // The survivor has applied that deposit after this.
        cluster.compare_replicas().await.unwrap_err();
        for &node in lost {
            cluster.kill(node).await.unwrap();
        }

        let plan = caller.plan_repair(lost, None).await.unwrap();
        assert_eq!(plan.groups[0].outvoted, [survivor].into());
        assert!(plan.to_string().contains("A WRONG STATE"), "{plan}");
        let plan = caller.plan_repair(lost, Some(&path)).await.unwrap();
        assert_eq!(plan.groups[0].chosen.unwrap().node, None, "{plan}");
        caller.repair(lost, Some(&path)).await.unwrap();
        assert_right(cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn older_replica_replaces_an_outvoted_survivor() {
    let (mut cluster, replicas, other) = with_outvoted_replica(4).await;
    let (behind, lost, caller) = (replicas[1], &replicas[2..], cluster.node(other).clone());
    cluster.stop(behind).await.unwrap();
    account(&caller).propose(1).await.unwrap();
    for &node in lost {
        cluster.kill(node).await.unwrap();
    }
    cluster.restart(behind).await.unwrap();

    let plan = caller.plan_repair(lost, None).await.unwrap();
    assert_eq!(plan.groups[0].chosen.unwrap().node, Some(behind), "{plan}");
    assert!(
        matches!(plan.groups[0].loss, DataLoss::After { .. }),
        "{plan}"
    );
    caller.repair(lost, None).await.unwrap();
    assert_right(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_avoids_a_survivor_whose_digest_fails_without_a_majority() {
    let mut cluster = with_one_spare_node(4).await;
    let [first, second, intact, damaged] = account(cluster.node(1)).replicas()[..] else {
        panic!("the shard has four replicas");
    };
    let shard = account(cluster.node(damaged));
    shard.propose(100).await.unwrap();
    cluster.kill(first).await.unwrap();
    let falsified = shard.read(|account| account.0.store(UNREADABLE, Ordering::Relaxed));
    falsified.await.unwrap();
    drop(shard);
    let compared = cluster.node(intact).compare_replicas().await.remove(0);
    let comparison = compared.result.unwrap();
    assert!(comparison.failed() == [damaged].into() && comparison.outvoted().is_empty());
    cluster.kill(second).await.unwrap();

    let plan = cluster
        .node(intact)
        .plan_repair(&[first, second], None)
        .await
        .unwrap();
    assert_eq!(plan.groups[0].chosen.unwrap().node, Some(intact), "{plan}");
    assert_eq!(plan.groups[0].outvoted, [damaged].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_prefers_any_export_to_an_outvoted_replica() {
    for is_on_outvoted in [true, false] {
        let (mut cluster, replicas, _) = with_outvoted_replica(3).await;
        let [wrong, right, _] = replicas[..] else {
            panic!("the shard has three replicas");
        };
        // The outvoted replica gets the more recent log.
        cluster.stop(right).await.unwrap();
        account(cluster.node(wrong)).propose(1).await.unwrap();
        for node in (1..=5).filter(|&node| node != right) {
            cluster.kill(node).await.unwrap();
        }
        let (recovered, exported) = if is_on_outvoted {
            (wrong, right)
        } else {
            (right, wrong)
        };
        let export = cluster.directory(exported).with_extension("export");
        cluster.builder(exported).export(&export).await.unwrap();
        let confirm = |report: &RecoveryReport| {
            let text = report.to_string();
            text.contains(&format!(
                "node {wrong} is outvoted or damaged, so the group does not"
            ))
        };
        cluster
            .builder(recovered)
            .recover(&[export], confirm)
            .await
            .unwrap();
        std::fs::remove_dir_all(cluster.directory(exported)).unwrap();
        for node in [recovered, exported] {
            cluster.restart(node).await.unwrap();
        }
        let sum = account(cluster.node(recovered))
            .read(|account| account.query(&()))
            .await;
        assert_eq!(sum.unwrap(), 100);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_ends_and_leaves_its_only_copy_outvoted() {
    let (mut cluster, replicas, other) = with_outvoted_replica(3).await;
    let (survivor, lost, caller) = (replicas[0], &replicas[1..], cluster.node(other).clone());
    for &node in lost {
        cluster.kill(node).await.unwrap();
    }
    caller.repair(lost, None).await.unwrap();
    let read = account(cluster.node(survivor))
        .read(|it| it.query(&()))
        .await;
    assert_error(
        &read.unwrap_err(),
        ErrorKind::Unavailable,
        "call rebuild_replica",
    );
    for node in (1..=5).filter(|it| !lost.contains(it)) {
        cluster.kill(node).await.unwrap();
    }
}

/// There is no evidence against the lost node's replica, but it must not outrank the survivors.
#[tokio::test(flavor = "multi_thread")]
async fn repair_removes_a_lost_node_from_a_shard_whose_survivors_differ() {
    let mut cluster = with_one_spare_node(3).await;
    let [lost, intact, wrong] = account(cluster.node(1)).replicas()[..] else {
        panic!("the shard has three replicas");
    };
    cluster.kill(lost).await.unwrap();
    let shard = account(cluster.node(wrong));
    let falsified = shard.read(|account| account.0.store(666, Ordering::Relaxed));
    falsified.await.unwrap();
    for node in [intact, wrong] {
        let compared = cluster.node(node).compare_replicas().await.remove(0);
        assert!(!compared.result.unwrap().is_match());
    }

    let repaired = timeout(PATIENCE, cluster.node(intact).repair(&[lost], None)).await;
    repaired.expect("the repair does not end").unwrap();
    let group = cluster.node(intact).manager().operations(shard.name());
    let voters = || group.as_ref().unwrap().status().voters;
    eventually(|| voters().len() == 3 && !voters().contains(&lost)).await;
}
