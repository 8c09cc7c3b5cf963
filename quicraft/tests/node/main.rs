//! Tests of complete nodes, on real sockets and files.

#![expect(clippy::unwrap_used, reason = "helpers fail the test by panicking")]

mod administration;
mod bad_shards;
mod configuration;
mod copies;
mod disk_space;
mod durable;
mod erasure;
mod evidence;
mod failures;
mod file_state;
mod histories;
mod isolation;
#[path = "../../examples/job_queue.rs"]
#[expect(dead_code, reason = "the example has its own entry point")]
mod job_queue;
mod jobs;
mod limits;
#[cfg(unix)]
mod lost_files;
mod named;
mod new_commands;
#[path = "../../examples/notes.rs"]
#[expect(dead_code, reason = "the example has its own entry point")]
mod notes;
mod placement;
mod queries;
mod read_replicas;
mod reader;
mod releases;
mod repair;
mod replicas;
mod request_ids;
mod requests;
#[path = "../../examples/reshard.rs"]
mod reshard;
mod scaling;
mod slow_requests;
mod slow_shards;
mod sql;
#[path = "../../examples/sqlite.rs"]
#[expect(dead_code, reason = "the example has its own entry point")]
mod sqlite;
mod stalled_callers;
mod status;
mod subcommands;
mod tasks;
#[path = "../../examples/tenants.rs"]
#[expect(dead_code, reason = "the example has its own entry point")]
mod tenants;
mod threads;
mod time;
mod waiting;
mod waiting_queries;

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft::admin::internal::diagnosis::{Diagnosis, Severity};
use quicraft::admin::internal::overview::Overview;
use quicraft::manager::{GroupAction, GroupName};
use quicraft::testing::TestCluster;
use quicraft::{Node, NodeBuilder, Shard, StateMachine, StreamingStateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

/// The timeout of anything that is expected to succeed. It allows for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, name: String) -> u64 {
        assert!(name != "poison", "the counter is poisoned");
        let count = self.0.entry(name).or_default();
        *count += 1;
        *count
    }
}

fn counters(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Counters>("counters", 2)
}

async fn cluster(nodes: u64) -> TestCluster {
    TestCluster::start(nodes, counters).await.unwrap()
}

fn shard(node: &Node, name: &str) -> Shard<Counters> {
    let shards = node.shards::<Counters>("counters").unwrap();
    shards.for_key(name).with_timeout(PATIENCE)
}

async fn increment(node: &Node, name: &str) -> u64 {
    shard(node, name).propose(name.to_owned()).await.unwrap()
}

async fn count(node: &Node, name: &str) -> u64 {
    let shard = shard(node, name);
    let count = shard.read(|counters| counters.0.get(name).copied());
    count.await.unwrap().unwrap_or(0)
}

/// Returns the leader of the shard that holds the counter `name`.
async fn leader(node: &Node, name: &str) -> u64 {
    leader_of(node, &shard(node, name)).await
}

async fn leader_of<S: StreamingStateMachine>(node: &Node, shard: &Shard<S>) -> u64 {
    let group = node.manager().operations(shard.name()).unwrap();
    loop {
        shard.read(|_| ()).await.unwrap();
        if let Some(leader) = group.status().leader {
            return leader;
        }
    }
}

/// Makes every shard of `node` take a snapshot, by taking a backup.
async fn snapshot(node: &Node) {
    let directory = tempfile::tempdir().unwrap();
    node.backup(directory.path().join("backup")).await.unwrap();
}

/// Makes every node other than `except` drop its whole log of `shard`.
async fn purge_logs<S: StreamingStateMachine>(
    cluster: &TestCluster,
    shard: fn(&Node) -> Shard<S>,
    except: u64,
) {
    let nodes = || cluster.nodes().filter(|node| node.id() != except);
    // A follower that still lacks entries when its leader drops them would need a copy of the state.
    for node in nodes() {
        shard(node).read(|_| ()).await.unwrap();
    }
    for node in nodes() {
        let group = node.manager().operations(shard(node).name()).unwrap();
        let deadline = Instant::now() + PATIENCE;
        for action in [GroupAction::Snapshot, GroupAction::Purge { upto: u64::MAX }] {
            group.act(action, deadline).await.unwrap();
        }
    }
}

#[track_caller]
fn assert_error(error: &quicraft::Error, kind: quicraft::ErrorKind, text: &str) {
    assert!(
        error.kind() == kind && format!("{error:#}").contains(text),
        "expected {kind:?} with {text:?}, but got: {error:?}"
    );
}

/// Makes the node `to` the leader of `group`. A leader refuses that until it has heard from a node
/// that has just started.
async fn transfer(node: &Node, group: &GroupName, to: u64) {
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = node.manager().transfer(group, to, deadline).await {
        assert!(error.is_retryable() && Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until `condition` holds, for changes that raise no event.
async fn eventually(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition does not hold");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the status that `node` serves meets `condition`, and returns it.
async fn diagnosis_when(node: &Node, condition: impl Fn(&Diagnosis) -> bool) -> Diagnosis {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let overview = Overview::collect(node.manager(), Instant::now() + Duration::from_secs(5));
        let diagnosis = Diagnosis::of(&overview.await.unwrap());
        if condition(&diagnosis) {
            return diagnosis;
        }
        assert!(Instant::now() < deadline, "{diagnosis:#?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns whether `diagnosis` is not OK, and has `text` in the cause or the details of a finding.
fn warns_of(diagnosis: &Diagnosis, text: &str) -> bool {
    let findings = diagnosis.findings.iter();
    let mut texts = findings.flat_map(|finding| finding.details.iter().chain([&finding.cause]));
    diagnosis.severity != Severity::Ok && texts.any(|part| part.contains(text))
}
