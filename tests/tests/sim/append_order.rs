//! A follower passes the frames of an append stream to openraft in the order in which they arrived.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::stream;
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_transport::internal::RaftService;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};

use crate::*;

const GROUP: GroupId = GroupId::new(1);

/// Wraps a group's service, and withholds incoming append frames while `late` is set.
struct Late<S> {
    service: S,
    late: Arc<AtomicBool>,
}

impl<S: Service> Service for Late<S> {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.service.call(context, body)
    }

    fn append_stream(
        &self,
        context: CallContext,
        mut requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let late = Arc::clone(&self.late);
        let requests = stream::poll_fn(move |cx| match late.load(Ordering::Relaxed) {
            true => Poll::Pending,
            false => requests.poll_next_unpin(cx),
        });
        self.service.append_stream(context, requests.boxed())
    }
}

/// Stalls the follower's disk while `waiting` frames arrive one by one. Another 40 frames arrive at
/// the moment when the disk resumes. Every write must succeed.
async fn write_across_a_stall(waiting: u32) {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 2 * MS)).await;
    let late = Arc::new(AtomicBool::new(false));
    let (mut nodes, mut serving) = (Vec::new(), Vec::new());
    for node in cluster.nodes() {
        let handle = node.transport.handle();
        let network = RaftFactory::new(&handle, GROUP, MemorySnapshots::new());
        let (log, machine) = (MemLog::new(), Machine::new());
        let built = RaftNode::build(node.id, config(), network, log, machine).await;
        let built = built.unwrap();
        let service = RaftService::new(&handle, GROUP, built.raft.clone(), MemorySnapshots::new());
        let late = Arc::clone(&late);
        serving.push(handle.register(GROUP, Arc::new(Late { service, late })));
        built.raft.run();
        nodes.push(built);
    }
    let (leader, follower) = (&nodes[0], &nodes[1]);
    let members = BTreeMap::from([1, 2].map(|id| (id, BasicNode::default())));
    leader
        .raft
        .initialize(members)
        .await
        .expect("the group bootstraps");
    leader.lease(LIMIT).await;
    leader.write("first").await.unwrap();
    sleep(100 * MS).await;

    follower.log.set_flush_delay(SECOND);
    let mut writes = Vec::new();
    for number in 0..waiting + 40 {
        late.store(number >= waiting, Ordering::Relaxed);
        let leader = leader.clone();
        writes.push(tokio::spawn(
            async move { leader.write("more").await.is_ok() },
        ));
        sleep(3 * MS).await;
        // The later entries are flushed together with the first.
        follower.log.set_flush_delay(Duration::ZERO);
    }
    sleep(10 * MS).await;
    late.store(false, Ordering::Relaxed);
    let mut written = 0;
    for write in writes {
        let write = within(write).await;
        written += u32::from(write.expect("the write does not panic"));
    }
    let state = leader.raft.metrics().borrow_watched().running_state.clone();
    assert_eq!(written, waiting + 40, "the leader: {state:?}");
}

#[tokio::test(start_paused = true)]
async fn frames_keep_their_order_with_100_responses_pending() {
    write_across_a_stall(100).await;
}

/// A task's budget in tokio is 128 operations. Futures that exceed it are resumed in reverse order.
#[tokio::test(start_paused = true)]
async fn frames_keep_their_order_with_150_responses_pending() {
    write_across_a_stall(150).await;
}
