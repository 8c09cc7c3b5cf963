//! Counts the allocations of a small call, across both ends, quinn, TLS and the simulated network.
//! Also counts those of a [proposal](proposals).
//!
//! This is a separate test binary because it uses a counting allocator. All tasks run on the one
//! thread that is counted.

mod proposals;

use std::sync::Arc;
use std::time::Duration;

use allocation_counter::measure;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, ready};
use quicraft_tests::cluster::LIMIT;
use quicraft_tests::sim::{ECHO, SimCluster, SimSpec};
use quicraft_transport::Refusal;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::service::{CallContext, Service};
use tokio::runtime::Builder;
use tokio::time::Instant;

/// The limit on allocations per call with 256 concurrent calls. The count is deterministic at 1.76,
/// including one for the handler's boxed future, so one more allocation per call fails the test.
const AMONG_MANY_MAX: f64 = 1.8;

/// The limit on allocations for a single call, which shares no packets. The count is deterministic
/// at 16.02, so one more allocation per call fails the test.
const ALONE_MAX: f64 = 16.1;

const ROUND_TRIP: Duration = Duration::from_millis(1);
const REQUEST: Bytes = Bytes::from_static(&[7; 256]);
const REPLY: Bytes = Bytes::from_static(&[9; 64]);

/// A service that responds immediately. Its boxed future is one of the counted allocations.
struct FixedReply;

impl Service for FixedReply {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(ready(Ok(REPLY)))
    }
}

/// Makes `count` sequential calls.
async fn calls(peer: &Peer, count: u64) {
    for _ in 0..count {
        let request = Request::new(ECHO, 0, REQUEST);
        let answer = peer.call(CallLane::Call, request, Instant::now() + LIMIT);
        assert_eq!(answer.await.expect("a response"), REPLY);
    }
}

/// Returns the allocations per call when `callers` concurrent callers make `each` calls each, after
/// an identical warm-up round.
fn allocations(callers: u64, each: u64) -> f64 {
    let mut builder = Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
    spec.persisted = false;
    let cluster = runtime.block_on(SimCluster::start(spec));
    let transport = &cluster.node(2).transport;
    let _serving = transport
        .register(ECHO, Arc::new(FixedReply))
        .expect("registered");
    let peer = cluster.node(1).peer(2);
    let all = || {
        runtime.block_on(join_all((0..callers).map(|_| calls(&peer, each))));
    };
    all();
    let counted = measure(all).count_total;
    runtime.block_on(async { drop(cluster) });
    counted as f64 / (callers * each) as f64
}

#[test]
fn concurrent_small_calls_stay_within_the_allocation_limit() {
    let each = allocations(256, 40);
    assert!(each <= AMONG_MANY_MAX, "{each} allocations per call");
}

#[test]
fn single_small_call_stays_within_the_allocation_limit() {
    let each = allocations(1, 1_000);
    assert!(each <= ALONE_MAX, "{each} allocations per call");
}

/// Every caller that wraps a call copies its future. Storing the state of every wait inline would
/// take over 1,600 bytes, and copying it would use a tenth of the CPU time.
#[tokio::test(start_paused = true)]
async fn the_future_of_a_call_is_small() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let (peer, request) = (cluster.node(1).peer(2), Request::new(ECHO, 0, REQUEST));
    let bytes = size_of_val(&peer.call(CallLane::Call, request, Instant::now() + LIMIT));
    assert!(bytes <= 768, "{bytes} bytes");
}
