//! Proposals and reads on any node find the leader, wait for one if necessary, and never run twice.

use futures_util::future::try_join_all;
use quicraft_manager::internal::{RETRY_MAX, RETRY_MIN};
use quicraft_transport::internal::limits::ENTRY_BYTES_MAX;
use quicraft_transport::link::CallLane;
use quicraft_transport::{CallError, RefusalCode};

use super::*;

#[tokio::test(start_paused = true)]
async fn proposal_takes_one_round_trip_on_the_leader_and_two_on_a_follower() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    // The first proposal waits until the leader has confirmed its leadership.
    cluster.write(leader, "first").await;
    for (node, round_trips, body) in [(leader, 1, "local"), (follower, 2, "forwarded")] {
        let (proposed, took) = timed(cluster.write(node, body)).await;
        assert_below(took, round_trips * ROUND_TRIP + 15 * MS);
        assert_eq!(proposed.leader, leader);
        assert_eq!(proposed.response.index, proposed.log_id.index);
    }
    assert_eq!(cluster.applied(leader), ["first", "local", "forwarded"]);
}

#[tokio::test(start_paused = true)]
async fn read_on_any_node_sees_acknowledged_writes() {
    let cluster = three_voters().await;
    for policy in [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead] {
        for (writer, reader) in [(1, 2), (2, 3), (3, 1)] {
            let (body, reader) = (format!("{policy:?} {writer}"), cluster.replica(reader));
            let index = cluster.write(writer, body.clone()).await.log_id.index;
            assert!(reader.read(policy.clone(), soon()).await.unwrap() >= index);
            assert_eq!(reader.bodies().last(), Some(&body));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn proposal_waits_for_the_next_leader_and_is_applied_once() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.isolate(leader);
    // Wait until the follower loses its link, so that nothing is sent to the old leader.
    cluster.node(follower).link_down(leader).await;
    let next = cluster.write(follower, "late").await.leader;
    assert_ne!(next, leader);
    assert_eq!(cluster.applied(next), ["late"]);

    // The isolated leader waits until the deadline, then reports that the command did not run.
    let (alone, took) = timed(cluster.propose(leader, "lost", once())).await;
    assert_matches!(alone, Err(it) if it.is_retryable() && !it.is_unknown());
    // It makes no attempt for which less than the shortest retry delay would remain.
    assert!((LIMIT - RETRY_MIN..=LIMIT).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn no_write_fails_in_a_failover() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let writer = cluster.writer(follower);
    sleep(200 * MS).await;
    cluster.isolate(leader);
    sleep(8 * SECOND).await;
    let longest = cluster.finish(writer, &[follower]).await;
    assert!((cluster.lease() / 2..5 * SECOND).contains(&longest));
}

#[tokio::test(start_paused = true)]
async fn former_leader_forwards_proposals() {
    let cluster = three_voters().await;
    let ([first, second, third], group) = (cluster.roles().await, orders(0));
    let ((), proposed) = join!(cluster.transfer(first, &group, second), async {
        sleep(ROUND_TRIP / 4).await;
        cluster.write(first, "during a transfer").await
    });
    assert_eq!(proposed.leader, second);

    cluster.isolate(second);
    assert_ne!(cluster.try_write(third, "b").await.unwrap().leader, second);
    assert_eq!(cluster.status(second).leader, Some(second));
    cluster.heal();
    assert_ne!(cluster.write(second, "c").await.leader, second);
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_serves_no_read() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.write(leader, "old").await;
    cluster.isolate(leader);
    let written = cluster.try_write(follower, "new").await;
    assert_ne!(written.unwrap().leader, leader);
    assert_eq!(cluster.status(leader).leader, Some(leader));
    for policy in [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead] {
        let read = cluster.replica(leader).read(policy, soon()).await;
        assert!(read.unwrap_err().is_retryable());
    }
}

/// The group is removed gracefully from its leader while a peer awaits a response. This is not a
/// group failure, so idempotent requests are retried on the next leader. Local callers immediately
/// get a `Stopped` error.
#[tokio::test(start_paused = true)]
async fn graceful_leader_stop_does_not_fail_peer_requests() {
    let cluster = ManagedCluster::with_group(5, &[1, 2, 3, 4, 5]).await;
    let [leader, peer, _] = cluster.roles().await;
    let first = cluster.write(peer, "a").await.log_id.index;
    // Without a quorum, the leader accepts requests but cannot complete them.
    let others = Vec::from_iter((1..=5).filter(|it| ![leader, peer].contains(it)));
    cluster.partition(&[leader, peer], &others);
    let local = async { (cluster.read(leader).await, Instant::now()) };
    let stopping = async {
        until!(cluster.status(leader).last_log_index > Some(first));
        let stopped = cluster.manager(leader).stop_group(&orders(0)).await;
        stopped.unwrap();
        cluster.heal();
        Instant::now()
    };
    let (read, write) = (cluster.read(peer), cluster.try_write(peer, "b"));
    let (read, write, (local, failed_at), stopped_at) = join!(read, write, local, stopping);
    assert!(read.unwrap() >= first);
    assert_ne!(write.unwrap().leader, leader);
    assert_matches!(local, Err(RequestError::Stopped { .. }));
    assert!(failed_at <= stopped_at + RETRY_MAX);
}

/// A new leader is elected long before the link to the old one times out. As soon as the new leader
/// is known, idempotent requests are retried there, and other requests fail with an unknown
/// outcome.
#[tokio::test(start_paused = true)]
async fn no_request_waits_for_a_leader_that_was_replaced() {
    let mut spec = ManagedSpec::without_groups(3, ROUND_TRIP);
    spec.raft.heartbeat_interval = 50;
    spec.raft.election_timeout_min = 200;
    spec.raft.election_timeout_max = 400;
    let cluster = ManagedCluster::with_group_in(spec, &[1, 2, 3]).await;
    let [leader, follower, _] = cluster.roles().await;
    assert_eq!(cluster.write(follower, "a").await.leader, leader);

    cluster.isolate(leader);
    let idempotent = cluster.try_write(follower, "b");
    let (idempotent, other) = join!(idempotent, cluster.propose(follower, "c", once()));
    assert_ne!(idempotent.unwrap().leader, leader);
    assert_matches!(other, Err(RequestError::Unknown { .. }));
    assert_eq!(cluster.node(follower).link(leader).links, 1);
}

/// Proposes on a follower while the other disks are slow, and transfers leadership to that follower
/// once it has the entry. From then on, flushes on the other nodes take `flush`. If `stops` is set,
/// the old leader then shuts down.
async fn propose_across_a_transfer(flush: Duration, stops: bool) -> Result<(), RequestError> {
    let cluster = three_voters().await;
    let [leader, follower, other] = cluster.roles().await;
    let index = cluster.write(follower, "a").await.log_id.index + 1;
    let slow_down =
        |flush| [leader, other].map(|it| cluster.replica(it).log.set_flush_delay(flush));
    slow_down(300 * MS);
    let (proposed, ()) = join!(cluster.propose(follower, "b", once()), async {
        let wait = cluster.replica(follower).raft().wait(Some(LIMIT));
        wait.log_index_at_least(Some(index), "").await.unwrap();
        slow_down(flush);
        cluster.transfer(leader, &orders(0), follower).await;
        if stops {
            assert_eq!(cluster.applied(leader), ["a"]);
            cluster.manager(leader).shutdown().await;
        }
    });
    proposed.map(|it| assert_eq!((it.leader, it.log_id.index), (leader, index)))
}

/// Only the old leader can report the outcome, once its successor has committed. Both the caller
/// and the shutdown wait for that.
#[tokio::test(start_paused = true)]
async fn gracefully_stopping_leader_responds_to_forwarded_commands() {
    propose_across_a_transfer(300 * MS, true).await.unwrap();
}

/// The old leader learns a command's outcome from its successor's first commit. The caller waits
/// for at most one second plus a liveness check.
#[tokio::test(start_paused = true)]
async fn replaced_leader_has_one_second_to_report_an_outcome() {
    propose_across_a_transfer(SECOND, false).await.unwrap();
    let late = propose_across_a_transfer(1_100 * MS, false).await;
    assert_matches!(late, Err(RequestError::Unknown { .. }));
}

/// The old leader is silent for longer than its liveness check takes, but not for long enough to count
/// as failed.
#[tokio::test(start_paused = true)]
async fn briefly_silent_former_leader_still_reports_an_outcome() {
    let cluster = configured(3, |it| it.timing = Timing::Adaptive).await;
    let [leader, follower, other] = cluster.roles().await;
    let index = cluster.write(follower, "a").await.log_id.index + 1;
    for node in [leader, other] {
        cluster.replica(node).log.set_flush_delay(300 * MS);
    }
    let wait = || cluster.replica(follower).raft().wait(Some(LIMIT));
    let transfer = async {
        wait().log_index_at_least(Some(index), "").await.unwrap();
        cluster.transfer(follower, &orders(0), follower).await;
    };
    let silence = async {
        wait().current_leader(follower, "").await.unwrap();
        cluster.cut_one_way(leader, follower);
        sleep(200 * MS).await;
        cluster.heal();
    };
    let (proposed, ..) = join!(cluster.propose(follower, "b", once()), transfer, silence);
    assert_eq!(proposed.unwrap().leader, leader);
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_retried_only_if_idempotent() {
    for is_idempotent in [false, true] {
        let cluster = three_voters().await;
        let [leader, follower, _] = cluster.roles().await;
        let options = if is_idempotent {
            once().idempotent()
        } else {
            once()
        };
        let (proposed, ()) = join!(cluster.propose(follower, "once", options), async {
            // The command is in flight, and its response will be dropped.
            sleep(ROUND_TRIP / 4).await;
            cluster.cut_one_way(leader, follower);
            cluster.node(follower).link_down(leader).await;
            cluster.heal();
        });
        if is_idempotent {
            proposed.unwrap();
            assert_eq!(cluster.applied(leader), ["once", "once"]);
        } else {
            let error = proposed.unwrap_err();
            assert_matches!(&error, RequestError::Unknown { asked, .. } if asked.node == leader);
            assert!(error.is_unknown() && !error.is_retryable());
            assert_says(error, &format!("node {leader} at 10.0.0."));
            assert_eq!(cluster.applied(leader), ["once"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_beyond_the_limit_is_refused_and_has_no_effect() {
    let cluster = configured(3, |it| it.requests_max = 2).await;
    let leader = cluster.leader().await;
    let propose = |body| cluster.propose(leader, body, once());
    let results = join!(propose("1"), propose("2"), propose("3"));
    let error = assert_matches!(results, (Ok(_), Ok(_), Err(error)) => error);
    assert_matches!(error, RequestError::Overloaded { limit: 2, .. });
    propose("4").await.unwrap();
    assert!(!cluster.applied(leader).contains(&"3".to_owned()));
}

/// The leader's disk fails while its process keeps running.
#[tokio::test(start_paused = true)]
async fn node_with_a_failed_replica_forwards_to_other_voters_if_there_are_any() {
    let cluster = three_voters().await;
    let failed = cluster.fail_leader().await;
    assert_ne!(cluster.write(failed, "once").await.leader, failed);

    let alone = ManagedCluster::with_group(2, &[2]).await;
    alone.replica(alone.leader().await).log.fail();
    // The Raft stops during the first burst. The second waits for a batch after it has stopped.
    for _ in 0..2 {
        let pending = (0..8).map(|_| {
            let (replica, options) = (alone.replica(2), once().idempotent());
            tokio::spawn(async move { replica.submit("no", options).await.unwrap_err() })
        });
        within(try_join_all(pending)).await.unwrap();
    }
    let (proposed, took) = timed(alone.propose(2, "no", once())).await;
    assert_matches!(proposed, Err(RequestError::Failed { .. }));
    assert_below(took, ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn idempotent_command_survives_a_leader_failure() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.replica(leader).log.fail();
    let written = cluster.try_write(follower, "a").await;
    assert_ne!(written.unwrap().leader, leader);
}

/// A command too large for followers to accept is refused on every node, because its entry would
/// block all later commits. A command exactly at the limit is applied.
#[tokio::test(start_paused = true)]
async fn oversized_command_is_refused() {
    let cluster = ManagedCluster::with_group(4, &[1, 2, 3]).await;
    let [leader, follower, _] = cluster.roles().await;
    let (remote, large) = (remote::remote(&cluster, 4, &[1, 2, 3]), || {
        vec![7; ENTRY_BYTES_MAX]
    });
    let results = [
        cluster.propose(leader, large(), once()).await,
        cluster.try_write(follower, large()).await,
        remote.propose(Command::new(large()), once()).await,
    ];
    let limits = results.map(|result| match result {
        Err(RequestError::TooLarge { size, limit, .. }) if size > ENTRY_BYTES_MAX => limit,
        other => panic!("{other:?}"),
    });

    // The encoding puts a 5-byte length before the command.
    cluster.write(follower, vec![7; limits[0] - 5]).await;
    let past = cluster.try_write(leader, vec![7; limits[0] - 4]).await;
    assert_matches!(past, Err(RequestError::TooLarge { .. }));
}

/// Protocol rule M1: the leader checks the size of a command itself, because the sender may have
/// different limits.
#[tokio::test(start_paused = true)]
async fn oversized_forwarded_command_is_refused() {
    const PROPOSE: u16 = 0x105;
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let (sender, mut body) = (cluster.node(follower), bytes::BytesMut::new());
    body.resize(ENTRY_BYTES_MAX, 0);
    let sent = sender.call(
        leader,
        CallLane::Call,
        GroupId::new(1),
        PROPOSE,
        body,
        LIMIT,
    );
    let refusal = assert_matches!(sent.await, Err(CallError::Refused { refusal, .. }) => refusal);
    assert_eq!(refusal.code, RefusalCode::TooLarge);
    cluster.write(leader, "next").await;
    assert_eq!(cluster.applied(leader), ["next"]);
}

/// A leader with an expired lease is still the leader, so its requests wait instead of searching
/// for another one.
#[tokio::test(start_paused = true)]
async fn request_waits_for_an_expired_lease_to_be_renewed() {
    let cluster = three_voters().await;
    let leader = cluster.leader().await;
    cluster.isolate(leader);
    sleep(cluster.lease() + 100 * MS).await;
    join!(cluster.write(leader, "kept"), async {
        sleep(200 * MS).await;
        cluster.heal();
    });
}
