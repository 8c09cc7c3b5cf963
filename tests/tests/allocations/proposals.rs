//! Counts the allocations that the manager adds to openraft's for each proposal.

use std::sync::Arc;

use allocation_counter::measure;
use futures_util::future::join_all;
use quicraft_manager::{
    Group, GroupName, GroupOperations as _, GroupSpec, NodeRecord, RaftManager, RaftManagerConfig,
    RequestOptions,
};
use quicraft_tests::cluster::LIMIT;
use quicraft_tests::raft::{Command, Machine, MemLog, TypeConfig};
use quicraft_tests::sim::{SimCluster, SimSpec};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use super::ROUND_TRIP;

const COMMANDS: u64 = 1_024;

type TestGroup = Group<TypeConfig, Machine>;

/// Starts a group with a single voter, so that no network allocations are counted.
async fn group_of_one(cluster: &SimCluster) -> (RaftManager, TestGroup) {
    let handle = cluster.node(1).transport.handle();
    let manager = RaftManager::new(handle, RaftManagerConfig::default()).expect("a valid config");
    let spec = GroupSpec::new(
        GroupName::parse("orders/0").expect("a name"),
        GroupId::new(1),
        Arc::new(cluster.spec.raft.clone()),
        MemLog::new(),
        Machine::new(),
        MemorySnapshots::new(),
    );
    let group = manager.start_group(spec).await.expect("the group starts");
    let voter = NodeRecord::new(1, [cluster.address(1).to_string()]);
    group.bootstrap(vec![voter]).await.expect("bootstrapped");
    (manager, group)
}

/// Returns the allocations and bytes per command for `writers` concurrent writers, after an
/// identical warm-up round.
fn allocated(runtime: &Runtime, writers: u64, write: impl AsyncFn(Command)) -> [f64; 2] {
    let all = || {
        let writer = async |_| {
            for _ in 0..COMMANDS / writers {
                // A real command owns its bytes, as its decoded copy does.
                write(Command::new(b"a command".to_vec())).await;
            }
        };
        runtime.block_on(join_all((0..writers).map(writer)));
    };
    all();
    let counted = measure(all);
    [counted.count_total, counted.bytes_total].map(|all| all as f64 / COMMANDS as f64)
}

/// Returns the allocations and bytes that a proposal adds to openraft's `client_write`, with
/// `writers` concurrent writers.
fn overhead(writers: u64) -> [f64; 2] {
    let mut builder = Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let cluster = runtime.block_on(SimCluster::start(SimSpec::new(1, 0, ROUND_TRIP)));
    let (_manager, group) = runtime.block_on(group_of_one(&cluster));
    let written = allocated(&runtime, writers, async |command| {
        let written = group.raft().client_write(command).await;
        written.map(drop).expect("written");
    });
    let proposed = allocated(&runtime, writers, async |command| {
        let options = RequestOptions::until(Instant::now() + LIMIT);
        let proposed = group.propose(command, options).await;
        proposed.map(drop).expect("written");
    });
    runtime.block_on(async { drop(cluster) });
    [proposed[0] - written[0], proposed[1] - written[1]]
}

/// A single proposal pays the whole fixed cost of a batch, which includes two tasks.
#[test]
fn single_proposal_stays_within_the_allocation_limit() {
    let [allocations, bytes] = overhead(1);
    assert!(
        allocations <= 31.1 && bytes <= 10_500.0,
        "{allocations} allocations and {bytes} bytes more"
    );
}

/// The node owns a proposal, so it allocates the command's decoded copy, the request, the channel for its
/// result, and that result.
#[test]
fn concurrent_proposals_stay_within_the_allocation_limit() {
    let [allocations, bytes] = overhead(64);
    assert!(
        allocations <= 4.7 && bytes <= 1_500.0,
        "{allocations} allocations and {bytes} bytes more"
    );
}
