//! Remote groups: a node can reach any group without hosting it.

use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quicraft_transport::internal::limits::FRAME_BODY_BYTES_MAX;
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{Lane, Refusal, RefusalCode, Registration};

use super::*;

/// Returns a handle on `node` to `orders/0`, which tries `members` in order.
pub(crate) fn remote(
    cluster: &ManagedCluster,
    node: u64,
    members: &[u64],
) -> RemoteGroup<TypeConfig> {
    let (manager, members) = (cluster.manager(node), members.to_vec());
    manager.remote_group(orders(0), GroupId::new(1), move || members.clone())
}

async fn write(group: &RemoteGroup<TypeConfig>, body: &'static str) -> Written {
    group.propose(Command::new(body), once()).await
}

/// Makes a linearizable read, by opening a session.
async fn read(group: &RemoteGroup<TypeConfig>) {
    let session = ClientSession::open_remote(group, SessionLimits::default(), soon());
    session.await.unwrap();
}

/// The first request may have to search for the leader. Later requests go straight to it, until it
/// becomes unreachable.
#[tokio::test(start_paused = true)]
async fn node_that_hosts_nothing_finds_each_leader() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let (leader, group) = (cluster.leader().await, remote(&cluster, 4, &[1, 2, 3]));
    assert_eq!(write(&group, "first").await.unwrap().leader, leader);
    let (second, took) = timed(write(&group, "second")).await;
    assert_matches!(second, Ok(it) if it.response.index == it.log_id.index);
    assert_below(took, 2 * ROUND_TRIP + 15 * MS);
    assert_eq!(cluster.applied(leader), ["first", "second"]);

    cluster.isolate(leader);
    cluster.node(4).link_down(leader).await;
    assert_ne!(write(&group, "next").await.unwrap().leader, leader);
}

/// Node 4 is not told of the new leader, so only its own retries can notice the recovery.
#[tokio::test(start_paused = true)]
async fn many_requests_for_a_group_without_a_majority_retry_rarely_and_are_served_later() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let [leader, follower, survivor] = cluster.roles().await;
    let group = remote(&cluster, 4, &[leader, follower, survivor]);
    write(&group, "first").await.unwrap();
    cluster.isolate(leader);
    cluster.isolate(follower);
    sleep(10 * SECOND).await;
    let calls = || {
        let mut lanes = cluster.node(4).link(survivor).lanes.into_iter();
        lanes.find(|it| it.lane == Lane::Call).unwrap().calls
    };
    let (before, options) = (calls(), RequestOptions::until(after(30 * SECOND)));
    let write = async |_| {
        let written = group.propose(Command::new("x"), options.idempotent());
        written.await.unwrap();
        Instant::now()
    };
    let (mut served, ()) = join!(join_all((0..300).map(write)), async {
        sleep(10 * SECOND).await;
        let calls = calls() - before;
        assert!(calls < 5 * 300, "{calls} calls for 300 writes");
        cluster.heal();
    });
    served.sort();
    assert_below(served[299] - served[0], SECOND);
}

/// A disk failure stops one member's Raft instance while its process keeps running. The other
/// members still serve requests, including non-idempotent commands and requests from that process.
#[tokio::test(start_paused = true)]
async fn failed_member_does_not_block_requests_to_the_others() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let failed = cluster.fail_leader().await;
    let members = [failed, failed % 3 + 1, (failed + 1) % 3 + 1];
    for node in [4, failed] {
        let written = write(&remote(&cluster, node, &members), "once").await;
        assert_ne!(written.unwrap().leader, failed);
        read(&remote(&cluster, node, &members)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_by_name_works_on_every_node_including_a_sole_voter() {
    for nodes in [1, 3] {
        for node in ManagedCluster::of(nodes, 1).await.nodes() {
            let group = node.manager.placed::<TypeConfig>(&orders(0)).unwrap();
            write(&group, "x").await.unwrap();
            read(&group).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_finds_a_group_opened_locally_in_the_meantime() {
    let cluster = ManagedCluster::started(ManagedSpec::without_groups(1, ROUND_TRIP));
    let group = remote(&cluster, 1, &[1]);
    let (written, ()) = join!(write(&group, "x"), async {
        sleep(200 * MS).await;
        cluster.bootstrap(0, &[1]).await;
    });
    assert_eq!(written.unwrap().leader, 1);
}

/// The member list may change between requests.
#[tokio::test(start_paused = true)]
async fn node_that_hosts_nothing_can_administer_a_group() {
    let cluster = ManagedCluster::with_group(5, &[1, 2, 3]).await;
    let [leader, follower, _] = cluster.roles().await;
    let members = Arc::new(Mutex::new(vec![5, 1, 2, 3]));
    let (manager, shared) = (cluster.manager(5), Arc::clone(&members));
    let current = move || shared.lock().unwrap().clone();
    let group = manager.group_client(orders(0), GroupId::new(1), current);
    let progress = group.progress(soon()).await.unwrap();
    assert_eq!((progress.leader, progress.voters), (leader, vec![1, 2, 3]));
    let moved = group.transfer(follower, soon()).await.unwrap();
    assert_eq!((moved.from, moved.to), (leader, follower));

    cluster.open(4, 0).await.unwrap();
    let step = async || group.change(cluster.goal(4, VOTER), soon()).await;
    until!(step().await.unwrap().step == GroupStep::Done);
    cluster.settled(&[1, 2, 3, 4], &[]).await;

    group.transfer(4, soon()).await.unwrap();
    *members.lock().unwrap() = vec![4];
    assert_eq!(group.progress(soon()).await.unwrap().leader, 4);
}

#[tokio::test(start_paused = true)]
async fn request_for_an_unknown_group_fails_at_the_deadline() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    for members in [vec![], vec![1, 2, 3], vec![4]] {
        let manager = cluster.manager(4);
        let group = manager.group_client(orders(8), GroupId::new(9), move || members.clone());
        let (progress, took) = timed(group.progress(soon())).await;
        let error = progress.unwrap_err();
        assert_matches!(error, OperationError::NoLeader { leader: None, .. });
        assert!(error.is_retryable() && took == LIMIT);
        assert_says(error, "group orders/8");
    }
}

#[tokio::test(start_paused = true)]
async fn request_beyond_the_limit_is_refused() {
    let cluster = configured(4, |it| it.requests_max = 2).await;
    let group = remote(&cluster, 4, &[1, 2, 3]);
    let results = join!(write(&group, "1"), write(&group, "2"), write(&group, "3"));
    let error = assert_matches!(results, (Ok(_), Ok(_), Err(error)) => error);
    assert_matches!(error, RequestError::Overloaded { limit: 2, .. });
    write(&group, "4").await.unwrap();
}

/// A stand-in for `orders/0` that counts requests and always returns the same response.
struct Mock {
    requests: AtomicUsize,
    response: Result<Bytes, Refusal>,
}

impl Service for Mock {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Box::pin(ready(self.response.clone()))
    }
}

/// Serves a mock on node 1.
fn mock(cluster: &ManagedCluster, response: Result<Bytes, Refusal>) -> (Arc<Mock>, Registration) {
    let (requests, transport) = (AtomicUsize::new(0), &cluster.node(1).transport);
    let mock = Arc::new(Mock { requests, response });
    let serving = transport.register(GroupId::new(1), mock.clone());
    (mock, serving.unwrap())
}

/// Proposes once to a mock leader. Returns the number of requests that it received, and the error.
async fn refused(
    response: Result<Bytes, Refusal>,
    options: RequestOptions,
) -> (usize, RequestError) {
    let cluster = ManagedCluster::started(ManagedSpec::without_groups(2, ROUND_TRIP));
    cluster.linked().await;
    let ((mock, _serving), group) = (mock(&cluster, response), remote(&cluster, 2, &[1]));
    let proposed = group.propose(Command::new("once"), options).await;
    (mock.requests.load(Ordering::Relaxed), proposed.unwrap_err())
}

/// Protocol rule M2: a member whose Raft instance fails during a command may have run it.
#[tokio::test(start_paused = true)]
async fn only_idempotent_commands_are_retried_after_a_member_fails() {
    let cluster = ManagedCluster::with_group(4, &[2, 3]).await;
    let failure = Bytes::from_static(&[4, 1, b'x']);
    let (failing, _serving) = mock(&cluster, Ok(failure));
    let group = remote(&cluster, 4, &[1, 2, 3]);
    let written = write(&group, "once").await;
    assert_matches!(written, Err(RequestError::Failed { .. }));
    assert_eq!(failing.requests.load(Ordering::Relaxed), 1);

    let again = group.propose(Command::new("again"), once().idempotent());
    assert_eq!(cluster.applied(again.await.unwrap().leader), ["again"]);
    assert_eq!(failing.requests.load(Ordering::Relaxed), 2);
}

/// The response exceeds the frame limit, so the caller only gets a refusal. The command did run,
/// and a retry would produce an equally large response.
#[tokio::test(start_paused = true)]
async fn command_with_an_oversized_response_is_not_retried() {
    let response = Bytes::from(vec![0; FRAME_BODY_BYTES_MAX + 1]);
    for options in [once(), once().idempotent()] {
        let (requests, error) = refused(Ok(response.clone()), options).await;
        assert!(requests == 1 && error.is_unknown() && !error.is_retryable());
        assert_says(&error, "node 1");
        assert_says(&error, "the reply has");
    }
}

/// Protocol rule R3: some refusals mean that the command may have run, and it is then not sent
/// again.
#[tokio::test(start_paused = true)]
async fn command_is_not_retried_if_a_refusal_means_it_may_have_run() {
    for (code, may_have_run) in [
        (RefusalCode::HandlerPanicked, true),
        (RefusalCode::DeadlinePassed, true),
        (RefusalCode::Stopped, true),
        (RefusalCode::Internal, true),
        (RefusalCode::TooLarge, true),
        (RefusalCode::Application(7), true),
        (RefusalCode::Busy, false),
        (RefusalCode::ShuttingDown, false),
        (RefusalCode::UnknownMethod, false),
    ] {
        let (requests, error) = refused(Err(Refusal::new(code, "no")), once()).await;
        assert_eq!(requests == 1, may_have_run, "{code:?}: {requests} requests");
        // The deadline may interrupt the last of several attempts.
        assert!(error.is_unknown() || !may_have_run, "{code:?}: {error}");
    }
}
