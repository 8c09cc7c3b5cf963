//! Remote groups: a node can reach any group without hosting it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use quicraft_manager::{
    ClientSession, GroupClient, GroupOperations as _, GroupRole, GroupStep, OperationError,
    RaftManagerConfig, RemoteGroup, RequestError, RequestOptions, SessionLimits,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::raft::{Command, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::limits::FRAME_BODY_BYTES_MAX;
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{GroupId, Refusal, RefusalCode};
use tokio::time::{Instant, sleep};

use super::cluster::{Managed, ROUND_TRIP, name, start_group};

fn until() -> RequestOptions {
    RequestOptions::until(Instant::now() + LIMIT)
}

fn remote(managed: &Managed, node: u64, members: &[u64]) -> RemoteGroup<TypeConfig> {
    let members = members.to_vec();
    let manager = managed.manager(node);
    manager.remote_group(name("orders/0"), GroupId::new(1), move || members.clone())
}

/// The first request may have to search for the leader. Later requests go straight to it.
#[tokio::test(start_paused = true)]
async fn a_node_that_hosts_nothing_proposes() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let remote = remote(&managed, 4, &[1, 2, 3]);
    for number in 0..5 {
        let start = Instant::now();
        let command = Command::new(number.to_string());
        let proposed = remote.propose(command, until()).await.expect("proposed");
        assert_eq!(proposed.leader, leader);
        assert_eq!(proposed.response.index, proposed.log_id.index);
        let took = start.elapsed();
        assert!(number == 0 || took < ROUND_TRIP * 2 + 15 * MS, "{took:?}");
    }
    let applied = managed.members[&leader].applied();
    assert_eq!(applied, ["0", "1", "2", "3", "4"].map(Vec::from));
}

/// A cached leader that becomes unreachable is replaced by its successor.
#[tokio::test(start_paused = true)]
async fn remote_group_finds_the_next_leader() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let remote = remote(&managed, 4, &[1, 2, 3]);
    let first = remote.propose(Command::new("first"), until()).await;
    assert_eq!(first.expect("proposed").leader, leader);
    for node in 1..=4 {
        if node != leader {
            managed.cluster.cut(leader, node);
        }
    }
    let four = managed.cluster.node(4);
    four.link_until(leader, |link| link.links == 0).await;
    let next = remote.propose(Command::new("next"), until()).await;
    assert_ne!(next.expect("another one leads").leader, leader);
}

/// A disk failure stops one member's Raft instance while its process keeps running. The other
/// members still serve requests, including non-idempotent commands and requests from that process.
#[tokio::test(start_paused = true)]
async fn failed_member_does_not_block_requests_to_the_others() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let failed = managed.fail_leader().await;
    // The first member in the list is tried first until some member has served a request.
    let members = [failed, failed % 3 + 1, (failed + 1) % 3 + 1];
    for node in [4, failed] {
        let proposer = remote(&managed, node, &members);
        let proposed = proposer.propose(Command::new("once"), until()).await;
        assert_ne!(proposed.expect("two voters remain").leader, failed);
        let reader = remote(&managed, node, &members);
        let deadline = Instant::now() + LIMIT;
        let session = ClientSession::open_remote(&reader, SessionLimits::default(), deadline);
        session.await.expect("the remaining members serve the read");
    }
}

/// Looking up a group by name works on every node, including its leader, even if the leader is the
/// only member.
#[tokio::test(start_paused = true)]
async fn lookup_by_name_works_on_the_leader_too() {
    for founders in [vec![1], vec![1, 2, 3]] {
        let cluster = ManagedCluster::formed(ManagedSpec::new(founders, 1)).await;
        for node in cluster.nodes() {
            let placed = node.manager.placed::<TypeConfig>(&orders(0));
            let group = placed.expect("the group exists");
            let written = group.propose(Command::new("x"), until()).await;
            written.unwrap_or_else(|error| panic!("node {}: {error}", node.id));
            let deadline = Instant::now() + LIMIT;
            let session = ClientSession::open_remote(&group, SessionLimits::default(), deadline);
            session.await.expect("the read succeeds");
        }
    }
}

/// The application may send a request before it has opened a group that only this node hosts.
#[tokio::test(start_paused = true)]
async fn request_finds_a_group_opened_locally_in_the_meantime() {
    let managed = Managed::start(&[2, 3], RaftManagerConfig::default()).await;
    let manager = managed.manager(1);
    let group = manager.remote_group::<TypeConfig>(name("orders/1"), GroupId::new(2), || vec![1]);
    let opening = async {
        sleep(200 * MS).await;
        let raft = &managed.cluster.spec().raft;
        let member = start_group(manager, "orders/1", 2, raft).await;
        let member = member.expect("the group starts");
        let founded = member
            .group
            .bootstrap(vec![managed.cluster.record(1)])
            .await;
        founded.expect("bootstrapped");
    };
    let (written, ()) = tokio::join!(group.propose(Command::new("x"), until()), opening);
    assert_eq!(written.expect("the group opens in time").leader, 1);
}

/// A node that does not host a group can inspect it, transfer its leadership and change its
/// membership. The member list may change between requests.
#[tokio::test(start_paused = true)]
async fn node_that_hosts_nothing_can_administer_a_group() {
    let mut managed = Managed::start_of(5, &[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let members = Arc::new(Mutex::new(vec![5, 1, 2, 3]));
    let named = Arc::clone(&members);
    let far: GroupClient =
        managed
            .manager(5)
            .group_client(name("orders/0"), GroupId::new(1), move || {
                named.lock().expect("the lock is not poisoned").clone()
            });
    let deadline = || Instant::now() + LIMIT;
    let progress = far
        .progress(deadline())
        .await
        .expect("the group has a leader");
    assert_eq!(
        (progress.leader, &progress.voters[..]),
        (leader, &[1, 2, 3][..])
    );
    let to = leader % 3 + 1;
    let moved = far
        .transfer(to, deadline())
        .await
        .expect("the transfer succeeds");
    assert_eq!((moved.from, moved.to), (leader, to));
    managed.open(4).await;
    let goal = managed.goal(4, Some(GroupRole::Voter));
    let mut steps = BTreeSet::new();
    loop {
        let changed = far.change(goal.clone(), deadline()).await.expect("changed");
        steps.insert(changed.step.to_string());
        if changed.step == GroupStep::Done {
            break;
        }
    }
    assert!(steps.contains("promote"), "{steps:?}");
    managed.settled(&[1, 2, 3, 4], &[]).await;
    // Replace all previously known members with a single new one.
    far.transfer(4, deadline())
        .await
        .expect("the transfer succeeds");
    *members.lock().expect("the lock is not poisoned") = vec![4];
    let progress = far
        .progress(deadline())
        .await
        .expect("the group has a leader");
    assert_eq!(progress.leader, 4);
}

/// If no node has the group, the request fails at its deadline with an error that names the group
/// and the last failure.
#[tokio::test(start_paused = true)]
async fn request_for_an_unknown_group_fails_at_the_deadline() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let manager = managed.manager(4);
    for members in [vec![], vec![1, 2, 3], vec![4]] {
        let far = manager.group_client(name("no"), GroupId::new(9), move || members.clone());
        let start = Instant::now();
        let error = far
            .progress(start + LIMIT)
            .await
            .expect_err("no node has the group");
        assert_eq!(start.elapsed(), LIMIT);
        assert!(
            matches!(&error, OperationError::NoLeader { leader: None, .. }),
            "{error:?}"
        );
        assert!(error.is_retryable() && error.to_string().contains("group no"));
    }
}

/// A request beyond `requests_max` is refused immediately.
#[tokio::test(start_paused = true)]
async fn requests_are_bounded() {
    let mut config = RaftManagerConfig::default();
    config.requests_max = 2;
    let managed = Managed::start_of(4, &[1, 2, 3], config).await;
    let remote = remote(&managed, 4, &[1, 2, 3]);
    let propose = |text: &'static str| remote.propose(Command::new(text), until());
    let (one, two, three) = tokio::join!(propose("1"), propose("2"), propose("3"));
    one.expect("the first");
    two.expect("the second");
    let error = three.expect_err("one too many");
    assert!(
        matches!(error, RequestError::Overloaded { limit: 2, .. }),
        "{error}"
    );
    propose("4").await.expect("there is room again");
}

/// A stand-in for a group that counts requests and always returns the same response.
struct Counted {
    asked: AtomicUsize,
    answer: Result<Bytes, Refusal>,
}

impl Service for Counted {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(ready(self.answer.clone()))
    }
}

/// Proposes once to a mock leader that responds with `answer`. Returns the number of requests that
/// the leader received, and the error.
async fn refused(
    managed: &Managed,
    answer: Result<Bytes, Refusal>,
    options: RequestOptions,
) -> (usize, RequestError) {
    let id = GroupId::new(9);
    let asked = AtomicUsize::new(0);
    let leader = Arc::new(Counted { asked, answer });
    let handle = managed.cluster.node(1).transport.handle();
    let _reachable = handle.register(id, Arc::clone(&leader) as Arc<dyn Service>);
    let remote: RemoteGroup<TypeConfig> =
        managed
            .manager(2)
            .remote_group(name("orders/9"), id, || vec![1]);
    let proposed = remote.propose(Command::new("once"), options).await;
    let error = proposed.expect_err("the proposal fails");
    (leader.asked.load(Ordering::Relaxed), error)
}

/// A member whose Raft instance fails during a command may have run it, so only an idempotent
/// command is retried on another member.
#[tokio::test(start_paused = true)]
async fn only_idempotent_commands_are_retried_after_a_member_fails() {
    let managed = Managed::start_of(4, &[2, 3], RaftManagerConfig::default()).await;
    // Protocol rule M2: a failure response with its reason.
    let failing = Arc::new(Counted {
        asked: AtomicUsize::new(0),
        answer: Ok(Bytes::from_static(&[4, 1, b'x'])),
    });
    let handle = managed.cluster.node(1).transport.handle();
    let _reachable = handle.register(GroupId::new(1), Arc::clone(&failing) as Arc<dyn Service>);
    let remote = remote(&managed, 4, &[1, 2, 3]);
    let once = remote.propose(Command::new("once"), until()).await;
    assert!(matches!(once, Err(RequestError::Failed { .. })), "{once:?}");
    assert_eq!(failing.asked.load(Ordering::Relaxed), 1);
    let again = remote.propose(Command::new("again"), until().idempotent());
    let leader = again.await.expect("the others have not failed").leader;
    assert_eq!(failing.asked.load(Ordering::Relaxed), 2);
    assert_eq!(managed.members[&leader].applied(), [b"again".to_vec()]);
}

/// The response exceeds the frame limit, so the caller only gets a refusal. The command did run,
/// and a retry would produce an equally large response.
#[tokio::test(start_paused = true)]
async fn command_with_an_oversized_response_is_not_retried() {
    let managed = Managed::start(&[3], RaftManagerConfig::default()).await;
    let answer = Bytes::from(vec![0; FRAME_BODY_BYTES_MAX + 1]);
    for options in [until(), until().idempotent()] {
        let (asked, error) = refused(&managed, Ok(answer.clone()), options).await;
        assert_eq!(asked, 1, "{error}");
        assert!(error.is_unknown() && !error.is_retryable(), "{error}");
        let told = error.to_string();
        assert!(
            told.contains("node 1") && told.contains("the reply has"),
            "{told}"
        );
    }
}

/// Protocol rule R3: some refusals mean that the command may have run, and it is then not sent
/// again.
#[tokio::test(start_paused = true)]
async fn command_is_not_retried_if_a_refusal_means_it_may_have_run() {
    let managed = Managed::start(&[3], RaftManagerConfig::default()).await;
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
        let answer = Err(Refusal::new(code, "no"));
        let (asked, error) = refused(&managed, answer, until()).await;
        assert_eq!(asked == 1, may_have_run, "{code:?}: asked {asked} times");
        // The deadline may interrupt the last of several attempts.
        assert!(error.is_unknown() || !may_have_run, "{code:?}: {error}");
    }
}
