//! No service sees data from a peer before it is authenticated, and a refused peer learns why.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use quicraft_transport::internal::frame::{Frame, FrameKind, Lane};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);
const BODY: Bytes = Bytes::from_static(b"too early");

/// Starts node 1, whose sink counts the requests that it receives, and a scripted peer.
async fn start() -> (SimCluster, Stranger) {
    SimCluster::with_stranger(SimSpec::new(2, 0, ROUND_TRIP).echoing()).await
}

/// Sends all `parts` in one write, and returns the connection's close code.
async fn close_code_after(stranger: &Stranger, parts: &[&[u8]]) -> Option<CloseCode> {
    let (connection, _send, _recv) = stranger.say(address(1), &parts.concat()).await;
    CloseCode::from_wire(Stranger::closed(&connection).await)
}

/// Returns a Control call like one that would follow the handshake.
fn call() -> Bytes {
    let frame = Frame::new(FrameKind::Call, Lane::Control, 0, 1, BODY).for_group(ECHO);
    let mut bytes = BytesMut::new();
    frame.header.encode(&mut bytes);
    bytes.extend_from_slice(&frame.body);
    bytes.freeze()
}

/// A call sent before admission stays unread on the stream. It reaches no service if the peer is
/// refused, and reaches its service once if the peer is admitted.
/// Protocol rule H6: nothing is served before `Confirm`.
#[tokio::test(start_paused = true)]
async fn no_service_sees_a_byte_before_confirm() {
    let (cluster, stranger) = start().await;
    let good = RawHello::new(STRANGER, 1).encode();
    let unknown = RawHello::new(9, 1).encode();
    let refused: [(&str, &[&[u8]], CloseCode); 4] = [
        ("no hello", &[&call()], CloseCode::BadHello),
        (
            "a wrong hello",
            &[&unknown, &confirm(1), &call()],
            CloseCode::IdMismatch,
        ),
        ("no confirm", &[&good, &call()], CloseCode::BadHello),
        (
            "a wrong confirm",
            &[&good, &confirm(2), &call()],
            CloseCode::BadHello,
        ),
    ];
    for (what, parts, expected) in refused {
        assert_eq!(
            close_code_after(&stranger, parts).await,
            Some(expected),
            "{what}"
        );
        assert_eq!(cluster.sink(1).given(&BODY), 0, "{what}");
    }
    let early = [&good[..], &confirm(1), &call()].concat();
    let (_connection, _send, mut recv) = stranger.say(address(1), &early).await;
    let mut welcome = vec![0; 8];
    within(recv.read_exact(&mut welcome)).await.unwrap();
    let mut fields = vec![0; usize::from(u16::from_be_bytes([welcome[6], welcome[7]]))];
    within(recv.read_exact(&mut fields)).await.unwrap();
    let answer = Stranger::frame(&mut recv).await;
    assert_eq!((answer.header.kind, answer.body), (FrameKind::Reply, BODY));
    assert_eq!(cluster.sink(1).given(&BODY), 1);
}

/// However a `Hello` is corrupted, the connection closes with a Quicraft close code, and the
/// acceptor emits an event with the same code.
/// Protocol rule C1: a link ends with a code.
#[tokio::test(start_paused = true)]
async fn a_refused_dialer_always_learns_a_code() {
    let (cluster, stranger) = start().await;
    let good = RawHello::new(STRANGER, 1).encode();
    let mut rng = StdRng::seed_from_u64(1);
    for round in 0..120 {
        let mut events = cluster.node(1).transport.events();
        let mut bytes = good.to_vec();
        for _ in 0..rng.random_range(1..=3) {
            let place = rng.random_range(0..bytes.len());
            bytes[place] ^= 1 << rng.random_range(0..8);
        }
        let code = close_code_after(&stranger, &[&bytes]).await;
        let code = code.unwrap_or_else(|| panic!("round {round}: no code for {bytes:02x?}"));
        assert_eq!(next_refusal(&mut events).await.1, code, "round {round}");
    }
    assert_eq!(cluster.sink(1).given(&BODY), 0);
}
