//! Tests service responses, including oversized responses and unsupported requests.

use std::net::UdpSocket;

use quicraft_transport::TraceContext;

use super::*;

const OTHER: GroupId = GroupId::new(8);

/// A service that uses only the default implementations.
struct Silent;

impl Service for Silent {}

/// A service that responds with as many bytes as the request asks for.
struct Generous;

impl Generous {
    fn answer(body: &Bytes) -> Bytes {
        let bytes = <[u8; 4]>::try_from(&body[..]).unwrap();
        vec![7; u32::from_be_bytes(bytes) as usize].into()
    }
}

impl Service for Generous {
    fn call(&self, _: CallContext, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(async move { Ok(Self::answer(&body)) })
    }

    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        Ok(requests.map(|body| Ok(Self::answer(&body))).boxed())
    }
}

fn asks_for(bytes: usize) -> Bytes {
    let bytes = u32::try_from(bytes).unwrap();
    Bytes::copy_from_slice(&bytes.to_be_bytes())
}

#[tokio::test]
async fn default_service_refuses_every_request() {
    let pair = pair().await;
    let _serving = pair.two.register(OTHER, Arc::new(Silent)).unwrap();
    let peer = pair.one.peer(id(2));
    let request = || Request::new(OTHER, 5, Bytes::new());
    let called = peer.call(CallLane::Call, request(), Instant::now() + LIMIT);
    refused(RefusalCode::UnknownMethod, called.await.unwrap_err());
    let sent = peer.snapshot_stream(request(), 3, &b"abc"[..], LIMIT);
    refused(RefusalCode::UnknownMethod, sent.await.unwrap_err());
    let (mut sender, mut receiver) = peer.append_stream(OTHER, 5, LIMIT);
    sender.send(Bytes::new()).await.unwrap();
    let answer = receiver.next().await.unwrap();
    refused(RefusalCode::UnknownMethod, answer.unwrap_err());
    assert_eq!(peer.status().links_total, 1);
}

/// Protocol rule F5: a response at the lane's limit is delivered. A larger one becomes a refusal,
/// and the link stays up.
#[tokio::test]
async fn response_at_the_limit_passes_and_a_larger_one_is_refused() {
    let pair = pair().await;
    let _serving = pair.two.register(OTHER, Arc::new(Generous)).unwrap();
    let peer = pair.one.peer(id(2));
    let frame = peer.frame_bytes_max();
    for (lane, limit) in [(CallLane::Control, 64 * 1024), (CallLane::Call, frame)] {
        let ask = |bytes| {
            let request = Request::new(OTHER, 0, asks_for(bytes));
            peer.call(lane, request, Instant::now() + LIMIT)
        };
        assert_eq!(ask(limit).await.unwrap().len(), limit, "{lane:?}");
        refused(RefusalCode::TooLarge, ask(limit + 1).await.unwrap_err());
    }
    let (mut sender, mut receiver) = peer.append_stream(OTHER, 0, LIMIT);
    for bytes in [frame, frame + 1] {
        sender.send(asks_for(bytes)).await.unwrap();
    }
    assert_eq!(receiver.next().await.unwrap().unwrap().len(), frame);
    let past = receiver.next().await.unwrap();
    refused(RefusalCode::TooLarge, past.unwrap_err());
    assert_eq!(peer.status().links_total, 1);
}

/// A service that responds with the call's trace ID.
struct Traced;

impl Service for Traced {
    fn call(&self, context: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let trace = context.trace.map(|trace| trace.trace_id.to_vec());
        Box::pin(async { Ok(trace.unwrap_or_default().into()) })
    }
}

#[tokio::test]
async fn call_carries_the_callers_trace_context() {
    let pair = pair().await;
    let _serving = pair.two.register(OTHER, Arc::new(Traced)).unwrap();
    let peer = pair.one.peer(id(2));
    let trace = TraceContext::new([5; 16], [6; 8]);
    for lane in [CallLane::Control, CallLane::Call] {
        let bare = Request::new(OTHER, 0, Bytes::new());
        let traced = bare.clone().traced(trace);
        for (request, expected) in [(bare, vec![]), (traced, vec![5; 16])] {
            let answer = peer.call(lane, request, Instant::now() + LIMIT);
            assert_eq!(answer.await.unwrap(), expected, "{lane:?}");
        }
    }
}

/// A node whose network path has failed continues on a different socket.
#[tokio::test]
async fn node_reconnects_after_rebinding_its_socket() {
    let pair = pair().await;
    let before = pair.one.local_addr().unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let after = socket.local_addr().unwrap();
    let mut events = pair.two.events();
    pair.one.rebind(socket).unwrap();
    assert_ne!(before, after);
    assert_eq!(pair.one.local_addr(), Some(after));
    // The new link is up once the peer sees the new address.
    let moved = async {
        while pair.two.peer(id(1)).status().address != Some(after) {
            events.recv().await.unwrap();
        }
    };
    timeout(LIMIT, moved).await.unwrap();
    let peer = pair.one.peer(id(2));
    assert!(peer.wait_connected(Instant::now() + LIMIT).await);
    let called = call(&pair.one, 2, CallLane::Call, 0, Bytes::from("on"));
    assert_eq!(called.await.unwrap(), "on");
}
