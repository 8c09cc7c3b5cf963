//! Tests requests that cannot be sent, or that must wait before they are sent.

use futures_util::poll;

use super::*;

const MIB: usize = 1 << 20;

/// Protocol rule L9: large calls share 7 MiB of their lane, and a call that does not fit waits
/// until its deadline. The error then shows that nothing was sent.
#[tokio::test]
async fn a_large_call_waits_for_room() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    let call = |method, limit| {
        let request = Request::new(GROUP, method, Bytes::from(vec![1; 5 * MIB]));
        peer.call(CallLane::Call, request, Instant::now() + limit)
    };
    // This call is never answered.
    let mut first = Box::pin(call(3, LIMIT));
    assert!(poll!(&mut first).is_pending());
    let error = call(0, Duration::from_millis(200)).await.unwrap_err();
    assert!(
        matches!(
            &error,
            CallError::Unreachable {
                reason: UnreachableReason::LaneFull { .. },
                ..
            }
        ),
        "{error}"
    );
    let mut second = Box::pin(call(0, LIMIT));
    assert!(poll!(&mut second).is_pending());
    drop(first);
    assert_eq!(second.await.unwrap().len(), 5 * MIB);
}

/// Protocol rule L9: responses have their own budget. Both ends use their entire call budget on a
/// maximum-size call, and each still gets an equally large response.
#[tokio::test]
async fn large_calls_that_cross_are_answered() {
    let pair = pair().await;
    let limit = pair.one.peer(id(2)).frame_bytes_max();
    let echo = async |from: &Transport, to| {
        let body = Bytes::from(vec![1; limit]);
        call(from, to, CallLane::Call, 0, body).await.unwrap().len()
    };
    let answered = tokio::join!(echo(&pair.one, 2), echo(&pair.two, 1));
    assert_eq!(answered, (limit, limit));
}

/// Protocol rule F5: a request over the limit is never sent. It ends the session, but the link
/// stays up.
#[tokio::test]
async fn requests_over_the_limit_fail_locally() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    let limit = peer.frame_bytes_max();
    let (mut sender, mut receiver) = peer.append_stream(GROUP, 0, LIMIT);
    sender.send(Bytes::from(vec![1; limit])).await.unwrap();
    assert_eq!(receiver.next().await.unwrap().unwrap().len(), limit);
    let past = Bytes::from(vec![1; peer.request_bytes_max() + 1]);
    let error = sender.send(past).await.unwrap_err();
    assert!(matches!(error, CallError::TooLarge { .. }), "{error}");
    // A transfer's header has an 8-byte length before the request body.
    for (head, passes) in [(limit - 8, true), (limit - 7, false)] {
        let request = Request::new(GROUP, 0, Bytes::from(vec![b'a'; head]));
        match peer.snapshot_stream(request, 3, &b"abc"[..], LIMIT).await {
            Ok(_) => assert!(passes),
            Err(CallError::TooLarge { .. }) => assert!(!passes),
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(peer.status().links_total, 1);
}

/// `Duration::MAX` is a valid timeout, which never expires.
#[tokio::test]
async fn maximum_duration_is_a_valid_timeout() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    let (mut sender, mut receiver) = peer.append_stream(GROUP, 0, Duration::MAX);
    sender.send(Bytes::from_static(b"one")).await.unwrap();
    assert_eq!(receiver.next().await.unwrap().unwrap(), "one");
    let request = Request::new(GROUP, 0, Bytes::from_static(b"head"));
    let source = tokio::io::repeat(3).take(10);
    let answer = peer
        .snapshot_stream(request, 10, source, Duration::MAX)
        .await;
    assert_eq!(answer.unwrap(), "head 10 30");
    drop((sender, receiver));
    let report = pair.one.shutdown(Duration::MAX).await;
    assert!(report.tasks_ended, "{report:?}");
}

/// An application may keep a session, and so a quinn stream, after its node has shut down.
#[tokio::test]
async fn open_session_does_not_delay_shutdown() {
    let pair = pair().await;
    let (mut sender, mut receiver) = pair.one.peer(id(2)).append_stream(GROUP, 0, LIMIT);
    sender.send(Bytes::from_static(b"one")).await.unwrap();
    assert_eq!(receiver.next().await.unwrap().unwrap(), "one");
    let own = pair.one.local_addr().unwrap();
    let shutdown = timeout(LIMIT, pair.one.shutdown(10 * LIMIT));
    let report = shutdown.await.expect("a quick end");
    assert!(report.tasks_ended, "{report:?}");
    std::net::UdpSocket::bind(own).expect("the port is free");
    drop((sender, receiver));
}

/// The peer and its connection refer to each other, so `Debug` must not recurse.
#[tokio::test]
async fn a_peer_that_has_a_link_can_be_printed() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    assert!(peer.wait_connected(Instant::now() + LIMIT).await);
    let (mut sender, _receiver) = peer.append_stream(GROUP, 0, LIMIT);
    sender.send(Bytes::from_static(b"one")).await.unwrap();
    let printed = format!("{peer:?} {sender:?}");
    assert!(printed.contains("PeerState"), "{printed}");
}
