//! Proposals and reads on any node find the leader, wait for one if necessary, and never run twice.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, ReadPolicy};
use quicraft_manager::{GroupOperations as _, RaftManagerConfig, RequestError, RequestOptions};
use quicraft_tests::raft::{Command, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS, node_id};
use quicraft_tests::switch::host;
use quicraft_transport::limits::ENTRY_BYTES_MAX;
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::openraft_010::{Codec as _, RaftCodec};
use quicraft_transport::{CallError, GroupId, RefusalCode};
use tokio::time::{Instant, sleep};

use super::cluster::{Managed, ROUND_TRIP, name, start_group};

fn until(limit: Duration) -> RequestOptions {
    RequestOptions::until(Instant::now() + limit)
}

fn side(node: u64) -> std::net::IpAddr {
    host(u8::try_from(node).expect("the value fits"))
}

/// A proposal is applied once, whichever node receives it. It takes one more round trip on a
/// follower than on the leader.
#[tokio::test(start_paused = true)]
async fn any_node_proposes() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    // The first proposal waits until the leader has confirmed its leadership.
    let first = managed
        .group(leader)
        .propose(Command::new("first"), until(LIMIT))
        .await;
    let mut last = first.expect("proposed").log_id.index;
    for node in [1, 2, 3] {
        let start = Instant::now();
        let command = Command::new(format!("from {node}"));
        let proposed = managed.group(node).propose(command, until(LIMIT)).await;
        let proposed = proposed.unwrap_or_else(|error| panic!("{node}: {error}"));
        let round_trips = if node == leader { 1 } else { 2 };
        let took = start.elapsed();
        assert!(
            took < ROUND_TRIP * round_trips + 15 * MS,
            "{node}: {took:?}"
        );
        assert_eq!(proposed.leader, leader);
        assert_eq!(proposed.response.index, proposed.log_id.index);
        assert!(proposed.log_id.index > last);
        last = proposed.log_id.index;
    }
    let applied = managed.members[&leader].applied();
    let bodies = ["first", "from 1", "from 2", "from 3"];
    assert_eq!(applied, bodies.map(|body| body.as_bytes().to_vec()));
}

/// A read on any node sees every write that was acknowledged before the read began.
#[tokio::test(start_paused = true)]
async fn read_on_any_node_sees_acknowledged_writes() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    for (number, policy) in [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead]
        .into_iter()
        .enumerate()
    {
        for (place, writer) in [1, 2, 3].into_iter().enumerate() {
            let body = format!("{number} {writer}");
            let written = managed
                .group(writer)
                .propose(Command::new(body.clone()), until(LIMIT));
            let index = written.await.expect("written").log_id.index;
            let reader = [2, 3, 1][place];
            let deadline = Instant::now() + LIMIT;
            let read = managed.group(reader).read(policy.clone(), deadline).await;
            assert!(read.expect("read") >= index);
            let seen = managed.members[&reader].applied();
            assert_eq!(
                seen.last(),
                Some(&body.into_bytes()),
                "{reader} after {writer}"
            );
        }
    }
}

/// A proposal made while there is no leader waits for the next leader and is applied once.
#[tokio::test(start_paused = true)]
async fn a_proposal_waits_out_an_election() {
    let mut managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let gone = managed
        .members
        .remove(&leader)
        .expect("this node is the leader");
    let others: Vec<_> = [1, 2, 3]
        .into_iter()
        .filter(|&n| n != leader)
        .map(side)
        .collect();
    managed.cluster.switch.partition(&[side(leader)], &others);
    // Wait until the follower loses its link, so that nothing is sent to the old leader.
    let down = managed.cluster.node(follower);
    down.link_until(leader, |link| link.links == 0).await;
    let proposed = managed
        .group(follower)
        .propose(Command::new("late"), until(LIMIT))
        .await;
    let proposed = proposed.expect("the next leader accepts the command");
    assert_ne!(proposed.leader, leader);
    let applied = managed.members[&proposed.leader].applied();
    assert_eq!(applied, [b"late".to_vec()]);
    // The isolated leader waits until the deadline, then reports that the command did not run.
    let start = Instant::now();
    let alone = gone.group.propose(Command::new("lost"), until(LIMIT)).await;
    let alone = alone.expect_err("no majority");
    assert_eq!(start.elapsed(), LIMIT);
    assert!(alone.is_retryable() && !alone.is_unknown(), "{alone}");
}

/// The group is removed gracefully from its leader while a peer awaits a response. This is not a
/// group failure, so idempotent requests are retried on the next leader. Local callers immediately
/// get a `Stopped` error.
#[tokio::test(start_paused = true)]
async fn graceful_leader_stop_does_not_fail_peer_requests() {
    let managed = Managed::start_of(5, &[1, 2, 3, 4, 5], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let asker = leader % 5 + 1;
    let first = managed
        .group(asker)
        .propose(Command::new("a"), until(LIMIT));
    let first = first.await.expect("the group has a leader").log_id.index;
    // Without a quorum, the leader accepts requests but cannot complete them.
    for other in (1..=5).filter(|other| ![leader, asker].contains(other)) {
        managed.cluster.cut(leader, other);
        managed.cluster.cut(asker, other);
    }
    let deadline = Instant::now() + LIMIT;
    let read = managed.group(asker).read(ReadPolicy::ReadIndex, deadline);
    let write = managed
        .group(asker)
        .propose(Command::new("b"), until(LIMIT).idempotent());
    let own = async {
        let read = managed.group(leader).read(ReadPolicy::ReadIndex, deadline);
        (read.await, Instant::now())
    };
    let ending = async {
        let mut metrics = managed.group(leader).raft().metrics();
        while metrics.borrow_watched().last_log_index <= Some(first) {
            metrics.changed().await.expect("still running");
        }
        let orders = name("orders/0");
        let removed = managed.manager(leader).stop_group(&orders).await;
        removed.expect("the group stops gracefully");
        let ended = Instant::now();
        managed.cluster.switch.heal();
        ended
    };
    let (read, write, (own, told), ended) = tokio::join!(read, write, own, ending);
    assert!(read.expect("the next leader responds") >= first);
    assert_ne!(
        write.expect("the next leader accepts the command").leader,
        leader
    );
    assert!(matches!(own, Err(RequestError::Stopped { .. })), "{own:?}");
    let retry = RaftManagerConfig::default().retry_max;
    assert!(told <= ended + retry, "{:?}", told - ended);
}

/// A new leader is elected long before the link to the old one times out. As soon as the new leader
/// is known, idempotent requests are retried there, and other requests fail with an unknown
/// outcome.
#[tokio::test(start_paused = true)]
async fn no_request_waits_for_a_leader_that_was_replaced() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let hasty = Config {
        heartbeat_interval: 50,
        election_timeout_min: 200,
        election_timeout_max: 400,
        ..managed.cluster.spec().raft.clone()
    };
    let mut members = BTreeMap::new();
    for node in managed.cluster.nodes() {
        let member = start_group(&node.manager, "hasty/0", 2, &hasty).await;
        members.insert(node.id, member.expect("the group starts"));
    }
    let voters = [1, 2, 3].map(|node| managed.cluster.record(node));
    let founded = members[&1].group.bootstrap(voters.into()).await;
    founded.expect("bootstrapped");
    let first = members[&1].group.propose(Command::new("a"), until(LIMIT));
    let leader = first.await.expect("the group has a leader").leader;
    let follower = leader % 3 + 1;
    let group = &members[&follower].group;
    // Make sure that the follower knows the leader.
    let known = group.propose(Command::new("b"), until(LIMIT)).await;
    assert_eq!(known.expect("the group has a leader").leader, leader);

    let others = [1, 2, 3].into_iter().filter(|&node| node != leader);
    let others: Vec<_> = others.map(side).collect();
    managed.cluster.switch.partition(&[side(leader)], &others);
    let twice = group.propose(Command::new("c"), until(LIMIT).idempotent());
    let once = group.propose(Command::new("d"), until(LIMIT));
    let (twice, once) = tokio::join!(twice, once);
    assert_ne!(twice.expect("two voters remain").leader, leader);
    assert!(
        matches!(once, Err(RequestError::Unknown { .. })),
        "{once:?}"
    );
    let link = managed.cluster.node(follower).link(leader);
    assert_eq!(
        link.links, 1,
        "the requests finished before the link was lost"
    );
}

/// Sets the flush delay of every node except `fast`.
fn slow_down_all_but(managed: &Managed, fast: u64, flush: Duration) {
    for node in [1, 2, 3].into_iter().filter(|&node| node != fast) {
        managed.members[&node].log.set_flush_delay(flush);
    }
}

/// Waits until `follower` has the entry at `index`, then transfers leadership to it. From then on,
/// flushes on the other nodes take `flush`.
async fn transfer_after_index(
    managed: &Managed,
    index: u64,
    leader: u64,
    follower: u64,
    flush: Duration,
) {
    let wait = managed.group(follower).raft().wait(Some(LIMIT));
    let appended = wait.log_index_at_least(Some(index), "the command").await;
    appended.expect("the entry is replicated");
    slow_down_all_but(managed, follower, flush);
    let moved = managed
        .group(leader)
        .transfer(follower, Instant::now() + LIMIT);
    moved.await.expect("handed over");
}

/// A leader transfers leadership and shuts down while a command waits for slow disks. Only that
/// leader can report the outcome, once its successor has committed. Both the caller and the
/// shutdown wait for that.
#[tokio::test(start_paused = true)]
async fn gracefully_stopping_leader_responds_to_forwarded_commands() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let group = managed.group(follower);
    let before = group.propose(Command::new("a"), until(LIMIT)).await;
    let index = before.expect("the group has a leader").log_id.index + 1;
    slow_down_all_but(&managed, follower, 300 * MS);
    let stopping = async {
        transfer_after_index(&managed, index, leader, follower, 300 * MS).await;
        assert_eq!(
            managed.members[&leader].applied().len(),
            1,
            "it is not committed"
        );
        managed.manager(leader).shutdown().await;
    };
    let (proposed, ()) = tokio::join!(group.propose(Command::new("b"), until(LIMIT)), stopping);
    let proposed = proposed.expect("the outcome is known");
    assert_eq!((proposed.leader, proposed.log_id.index), (leader, index));
}

/// After a transfer, the old leader learns a command's outcome from its successor's first commit.
/// The caller waits for at most one second plus a liveness check.
#[tokio::test(start_paused = true)]
async fn replaced_leader_has_one_second_to_report_an_outcome() {
    for (first_commit, is_known) in [(1_000 * MS, true), (1_100 * MS, false)] {
        let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
        let (follower, leader) = managed.follower_and_leader().await;
        let group = managed.group(follower);
        let before = group.propose(Command::new("a"), until(LIMIT)).await;
        let index = before.expect("the group has a leader").log_id.index + 1;
        slow_down_all_but(&managed, follower, 300 * MS);
        let handing_over = transfer_after_index(&managed, index, leader, follower, first_commit);
        let (proposed, ()) =
            tokio::join!(group.propose(Command::new("b"), until(LIMIT)), handing_over);
        match proposed {
            Ok(proposed) if is_known => assert_eq!(proposed.log_id.index, index),
            Err(RequestError::Unknown { .. }) if !is_known => {}
            other => panic!("{other:?} with a first commit of {first_commit:?}"),
        }
    }
}

/// If the response is lost, the caller gets an unknown outcome, unless the command is marked
/// idempotent.
#[tokio::test(start_paused = true)]
async fn lost_response_is_retried_only_if_idempotent() {
    for idempotent in [false, true] {
        let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
        let (follower, leader) = managed.follower_and_leader().await;
        let mut options = until(LIMIT);
        if idempotent {
            options = options.idempotent();
        }
        let proposing = managed
            .group(follower)
            .propose(Command::new("once"), options);
        let cut = async {
            // The command is in flight, and its response will be dropped.
            sleep(ROUND_TRIP / 4).await;
            managed.cluster.cut_one_way(leader, follower);
            let peer = managed.cluster.node(follower);
            peer.link_until(leader, |link| link.links == 0).await;
            managed.cluster.switch.heal();
        };
        let (proposed, ()) = tokio::join!(proposing, cut);
        let count = managed.members[&leader].applied().len();
        if idempotent {
            proposed.expect("asked again");
            assert_eq!(count, 2);
        } else {
            let error = proposed.expect_err("the response was lost");
            assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
            assert!(
                error
                    .to_string()
                    .contains(&format!("node {leader} at 10.0.0.")),
                "{error}"
            );
            assert_eq!(count, 1);
        }
    }
}

/// A request beyond `requests_max` is refused immediately and has no effect.
#[tokio::test(start_paused = true)]
async fn requests_are_bounded() {
    let mut config = RaftManagerConfig::default();
    config.requests_max = 2;
    let managed = Managed::start(&[1, 2, 3], config).await;
    let leader = managed.led().await;
    let group = managed.group(leader);
    let propose = |text: &'static str| group.propose(Command::new(text), until(LIMIT));
    let (one, two, three) = tokio::join!(propose("1"), propose("2"), propose("3"));
    one.expect("the first");
    two.expect("the second");
    let error = three.expect_err("one too many");
    assert!(
        matches!(error, RequestError::Overloaded { limit: 2, .. }),
        "{error}"
    );
    propose("4").await.expect("there is room again");
    let applied = managed.members[&leader].applied();
    assert!(!applied.contains(&b"3".to_vec()));
}

/// The leader's disk fails while its process keeps running. A proposal on that node is forwarded to
/// the other voters, or fails immediately if there are none.
#[tokio::test(start_paused = true)]
async fn node_with_a_failed_replica_forwards_to_other_voters() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let failed = managed.fail_leader().await;
    let group = managed.group(failed);
    let proposed = group.propose(Command::new("once"), until(LIMIT)).await;
    assert_ne!(proposed.expect("two voters remain").leader, failed);

    let alone = Managed::start(&[2], RaftManagerConfig::default()).await;
    alone.fail_leader().await;
    let start = Instant::now();
    let proposed = alone.group(2).propose(Command::new("no"), until(LIMIT));
    let error = proposed.await.expect_err("no other voter exists");
    assert!(matches!(error, RequestError::Failed { .. }), "{error}");
    assert!(start.elapsed() < ROUND_TRIP, "{:?}", start.elapsed());
}

/// A command may have run if the leader failed while handling it. An idempotent command is retried
/// on the next leader.
#[tokio::test(start_paused = true)]
async fn idempotent_command_survives_a_leader_failure() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    managed.members[&leader].log.fail();
    let group = managed.group(follower);
    let proposed = group.propose(Command::new("a"), until(LIMIT).idempotent());
    assert_ne!(proposed.await.expect("two voters remain").leader, leader);
}

/// A command too large for followers to accept is refused on every node, because its entry would
/// block all later commits. A command exactly at the limit is applied.
#[tokio::test(start_paused = true)]
async fn oversized_command_is_refused() {
    let managed = Managed::start_of(4, &[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let (led, following) = (managed.group(leader), managed.group(follower));
    let elsewhere = managed.manager(4);
    let remote =
        elsewhere.remote_group::<TypeConfig>(name("orders/0"), GroupId::new(1), || vec![1, 2, 3]);
    let large = || Command::new(vec![7_u8; ENTRY_BYTES_MAX]);
    let answers = [
        led.propose(large(), until(LIMIT)).await,
        following.propose(large(), until(LIMIT).idempotent()).await,
        remote.propose(large(), until(LIMIT)).await,
    ];
    let limits = answers.map(|answer| match answer {
        Err(RequestError::TooLarge { size, limit, .. }) if size > ENTRY_BYTES_MAX => limit,
        other => panic!("{other:?}"),
    });
    // The encoding puts a 5-byte length before the command.
    let at = limits[0] - 5;
    let largest = following.propose(Command::new(vec![7_u8; at]), until(LIMIT));
    largest.await.expect("followers accept the entry");
    let past = led.propose(Command::new(vec![7_u8; at + 1]), until(LIMIT));
    let past = past.await.expect_err("one byte too many");
    assert!(matches!(past, RequestError::TooLarge { .. }), "{past}");
}

/// Protocol rule M1: the leader checks the size of a command itself, because the sender may have
/// different limits.
#[tokio::test(start_paused = true)]
async fn oversized_forwarded_command_is_refused() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let (follower, leader) = managed.follower_and_leader().await;
    let mut body = bytes::BytesMut::new();
    let large = Command::new(vec![7_u8; ENTRY_BYTES_MAX]);
    RaftCodec::encode(&large, &mut body).expect("the command encodes");
    let (group, propose) = (GroupId::new(1), 0x100);
    let peer = managed
        .cluster
        .node(follower)
        .transport
        .peer(node_id(leader));
    let request = Request::new(group, propose, body.freeze());
    let answer = peer
        .call(CallLane::Call, request, Instant::now() + LIMIT)
        .await;
    match answer {
        Err(CallError::Refused { refusal, .. }) => assert_eq!(refusal.code, RefusalCode::TooLarge),
        other => panic!("{other:?}"),
    }
    let led = managed.group(leader);
    let next = led.propose(Command::new("next"), until(LIMIT)).await;
    next.expect("the log is not blocked");
    assert_eq!(managed.members[&leader].applied(), [b"next".to_vec()]);
}

/// A leader with an expired lease is still the leader, so its requests wait instead of searching
/// for another one.
#[tokio::test(start_paused = true)]
async fn request_waits_for_an_expired_lease_to_be_renewed() {
    let managed = Managed::start(&[1, 2, 3], RaftManagerConfig::default()).await;
    let leader = managed.led().await;
    let others: Vec<_> = [1, 2, 3]
        .into_iter()
        .filter(|&n| n != leader)
        .map(side)
        .collect();
    managed.cluster.switch.partition(&[side(leader)], &others);
    // The lease lasts as long as the maximum election timeout.
    let lease = managed.lease();
    sleep(Duration::from_millis(lease + 100)).await;
    let proposing = managed
        .group(leader)
        .propose(Command::new("kept"), until(LIMIT));
    let heal = async {
        sleep(200 * MS).await;
        managed.cluster.switch.heal();
    };
    let (proposed, ()) = tokio::join!(proposing, heal);
    proposed.expect("the proposal succeeds after the partition");
}
