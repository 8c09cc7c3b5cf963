//! How a node responds to malformed input from a peer with a valid certificate. Invalid `Hello`
//! messages are covered in `wrong/hellos.rs`.

use quicraft_transport::internal::frame::{Frame, FrameKind, HEADER_BYTES, Lane};
use quinn::{Connection, RecvStream, SendStream};

use crate::*;

const CONTROL_LIMIT: usize = 64 << 10;
const FRAME_LIMIT: usize = 8 << 20;

/// Node 1, which runs an echo service, and a scripted peer with the certificate of node 2.
struct Victim {
    cluster: SimCluster,
    stranger: Stranger,
}

impl Victim {
    async fn new() -> Self {
        let (cluster, stranger) =
            SimCluster::with_stranger(SimSpec::new(2, 0, 10 * MS).echoing()).await;
        Self { cluster, stranger }
    }

    fn node(&self) -> &SimNode {
        self.cluster.node(1)
    }

    /// Opens a connection, sends `bytes` as its first message, and returns the close code.
    async fn refused(&self, bytes: &[u8]) -> Option<CloseCode> {
        let (connection, _send, _recv) = self.stranger.say(address(1), bytes).await;
        code(&connection).await
    }

    /// Completes a handshake and returns the admitted connection.
    async fn link(&self) -> (Connection, SendStream, RecvStream) {
        let link = self
            .stranger
            .enter(address(1), &RawHello::new(STRANGER, 1))
            .await;
        self.node().link_up(STRANGER).await;
        link
    }
}

async fn code(connection: &Connection) -> Option<CloseCode> {
    CloseCode::from_wire(Stranger::closed(connection).await)
}

fn bytes_of(frame: &Frame) -> Bytes {
    let mut bytes = BytesMut::new();
    frame.header.encode(&mut bytes);
    bytes.extend_from_slice(&frame.body);
    bytes.freeze()
}

fn echo(lane: Lane, size: usize) -> Bytes {
    let body = Bytes::from(vec![7; size]);
    bytes_of(&Frame::new(FrameKind::Call, lane, 0, 1, body).for_group(ECHO))
}

/// Returns only the header of a frame with a body of `size` bytes.
fn announced(lane: Lane, size: usize) -> Bytes {
    echo(lane, size).slice(..HEADER_BYTES)
}

/// Opens a new stream and sends `bytes` on it.
async fn stream(connection: &Connection, bytes: &[u8]) -> (SendStream, RecvStream) {
    let (mut send, recv) = connection.open_bi().await.unwrap();
    send.write_all(bytes).await.unwrap();
    (send, recv)
}

/// Asserts that the link still serves calls.
async fn assert_alive(connection: &Connection) {
    let (_send, mut recv) = stream(connection, &echo(Lane::Call, 10)).await;
    let answer = Stranger::frame(&mut recv).await;
    assert_eq!(
        (answer.header.kind, answer.body.len()),
        (FrameKind::Reply, 10)
    );
    assert!(connection.close_reason().is_none());
}

/// Protocol rule H5: each handshake message has a timeout.
#[tokio::test(start_paused = true)]
async fn stalled_handshake_times_out() {
    let victim = Victim::new().await;
    let hello = RawHello::new(STRANGER, 1).encode();
    // Three cases: no stream, half a `Hello`, and a `Hello` without a `Confirm`.
    let start = Instant::now();
    let mute = victim.stranger.connect(address(1)).await.expect("TLS");
    assert_eq!(code(&mute).await, Some(CloseCode::HelloTimeout));
    assert_eq!(
        victim.refused(&hello[..20]).await,
        Some(CloseCode::HelloTimeout)
    );
    assert_eq!(victim.refused(&hello).await, Some(CloseCode::HelloTimeout));
    let took = start.elapsed();
    // Each case takes two seconds plus a few round trips.
    assert!((6_000 * MS..6_300 * MS).contains(&took), "{took:?}");
    assert_eq!(victim.node().link(STRANGER).links_total, 0);
}

/// A peer cannot open a second stream until it is admitted.
/// Protocol rules T5, H6: a peer gets few resources before it is authenticated.
#[tokio::test(start_paused = true)]
async fn second_stream_is_blocked_until_confirm() {
    let victim = Victim::new().await;
    let hello = RawHello::new(STRANGER, 1);
    let (connection, mut send, _recv) = victim.stranger.say(address(1), &hello.encode()).await;
    let early = timeout(SECOND, connection.open_bi()).await;
    assert!(early.is_err(), "a stream before confirm");
    send.write_all(&confirm(1)).await.unwrap();
    let later = timeout(SECOND, connection.open_bi()).await;
    later.expect("a stream after confirm").unwrap();
    assert_alive(&connection).await;
}

/// All groups share the Control lane, so a malformed frame on it closes the link.
/// Protocol rules L2, F4, F5: an error that ends the Control stream ends the link.
#[tokio::test(start_paused = true)]
async fn bad_bytes_on_control_end_the_link() {
    let victim = Victim::new().await;
    let mut unknown_kind = echo(Lane::Control, 1).to_vec();
    unknown_kind[0] = 200;
    let mut unknown_lane = echo(Lane::Control, 1).to_vec();
    unknown_lane[1] = 200;
    let table: [(&str, Vec<u8>, CloseCode); 5] = [
        ("an unknown kind", unknown_kind, CloseCode::ProtocolError),
        ("an unknown lane", unknown_lane, CloseCode::ProtocolError),
        (
            "a frame of another lane",
            echo(Lane::Call, 1).to_vec(),
            CloseCode::ProtocolError,
        ),
        (
            "a report of a transfer",
            bytes_of(&Frame::bare(FrameKind::Progress, Lane::Control, 1)).to_vec(),
            CloseCode::ProtocolError,
        ),
        (
            "one byte past the limit",
            announced(Lane::Control, CONTROL_LIMIT + 1).to_vec(),
            CloseCode::FrameTooLarge,
        ),
    ];
    for (generation, (what, bytes, expected)) in (1..).zip(table) {
        let hello = RawHello {
            generation,
            ..RawHello::new(STRANGER, 1)
        };
        let (connection, mut send, mut recv) = victim.stranger.enter(address(1), &hello).await;
        // A frame exactly at the limit gets a response.
        send.write_all(&echo(Lane::Control, CONTROL_LIMIT))
            .await
            .unwrap();
        assert_eq!(
            Stranger::frame(&mut recv).await.body.len(),
            CONTROL_LIMIT,
            "{what}"
        );
        send.write_all(&bytes).await.unwrap();
        assert_eq!(code(&connection).await, Some(expected), "{what}");
        victim.node().link_down(STRANGER).await;
    }
}

/// On other lanes, malformed input ends only the stream, with a refusal if the header was readable.
/// Protocol rules L5, L11, S1, S2: the stream ends and the link stays up.
#[tokio::test(start_paused = true)]
async fn bad_bytes_on_other_lanes_end_their_stream() {
    let victim = Victim::new().await;
    let (connection, _send, _recv) = victim.link().await;
    for lane in [Lane::Append, Lane::Call] {
        let (_send, mut recv) = stream(&connection, &echo(lane, FRAME_LIMIT)).await;
        let answer = Stranger::frame(&mut recv).await;
        assert_eq!(
            (answer.header.kind, answer.body.len()),
            (FrameKind::Reply, FRAME_LIMIT),
            "{lane:?}"
        );
    }
    for lane in [Lane::Append, Lane::Call, Lane::Snapshot] {
        let (_send, mut recv) = stream(&connection, &announced(lane, FRAME_LIMIT + 1)).await;
        let answer = Stranger::frame(&mut recv).await;
        assert_eq!(answer.header.kind, FrameKind::Refusal, "{lane:?}");
        let refusal = RefusalCode::from_wire(answer.header.method);
        assert_eq!(refusal, RefusalCode::TooLarge, "{lane:?}");
        assert_alive(&connection).await;

        let mut unknown_kind = echo(lane, 1).to_vec();
        unknown_kind[0] = 200;
        let mut unknown_flags = echo(lane, 1).to_vec();
        unknown_flags[28] = 0x80;
        for bytes in [unknown_kind, unknown_flags] {
            let (send, _recv) = stream(&connection, &bytes).await;
            assert_eq!(stop_code(&send).await, 0x201, "{lane:?}: malformed");
            assert_alive(&connection).await;
        }
    }
    // Open a second stream that claims to be the Control lane.
    let (send, _recv) = stream(&connection, &echo(Lane::Control, 1)).await;
    let stopped = within(send.stopped()).await;
    assert!(stopped.expect("the link is up").is_some());
    assert_alive(&connection).await;
    let link = victim.node().link(STRANGER);
    assert_eq!((link.links_total, link.state), (1, LinkState::Up));
}

/// Malformed input after the first request of an append session ends that session.
/// Protocol rules L7, L11, S2: the stream ends and the link stays up.
#[tokio::test(start_paused = true)]
async fn bad_bytes_inside_a_session_end_it() {
    let victim = Victim::new().await;
    let (connection, _send, _recv) = victim.link().await;
    let next = |size: usize| {
        let body = Bytes::from(vec![7; size]);
        bytes_of(&Frame::new(FrameKind::Call, Lane::Append, 0, 2, body).for_group(ECHO))
    };

    let (mut send, mut recv) = stream(&connection, &echo(Lane::Append, 10)).await;
    let answer = Stranger::frame(&mut recv).await;
    assert_eq!(
        (answer.header.kind, answer.header.id),
        (FrameKind::Reply, 1)
    );
    let past = next(FRAME_LIMIT + 1);
    send.write_all(&past[..HEADER_BYTES]).await.unwrap();
    let answer = Stranger::frame(&mut recv).await;
    assert_eq!(
        (answer.header.kind, answer.header.id),
        (FrameKind::Refusal, 2)
    );
    let refusal = RefusalCode::from_wire(answer.header.method);
    assert_eq!(refusal, RefusalCode::TooLarge);
    assert_eq!(stop_code(&send).await, 0x202, "too large");
    assert_alive(&connection).await;

    let mut unknown_kind = next(1).to_vec();
    unknown_kind[0] = 200;
    let (mut send, mut recv) = stream(&connection, &echo(Lane::Append, 10)).await;
    let answer = Stranger::frame(&mut recv).await;
    assert_eq!(answer.header.kind, FrameKind::Reply);
    send.write_all(&unknown_kind).await.unwrap();
    assert_eq!(stop_code(&send).await, 0x201, "malformed");
    let read = within(recv.read_to_end(0)).await;
    let reset = quinn::ReadToEndError::Read(quinn::ReadError::Reset(0x201_u32.into()));
    assert_eq!(read, Err(reset));
    assert_alive(&connection).await;
}

/// Protocol rule S1: a transfer shorter than its announced length is refused, and excess bytes are
/// ignored.
#[tokio::test(start_paused = true)]
async fn a_transfer_that_lies_about_its_length_is_refused() {
    let victim = Victim::new().await;
    let (connection, _send, _recv) = victim.link().await;
    let transfer = |announced: &[u8], sent: usize| {
        let head = Frame::new(
            FrameKind::Call,
            Lane::Snapshot,
            0,
            1,
            Bytes::copy_from_slice(announced),
        );
        let mut bytes = bytes_of(&head.for_group(ECHO)).to_vec();
        bytes.resize(bytes.len() + sent, 7);
        bytes
    };
    let refused = |answer: &Frame, expected: RefusalCode, text: &str| {
        assert_eq!(answer.header.kind, FrameKind::Refusal);
        assert_eq!(RefusalCode::from_wire(answer.header.method), expected);
        let said = String::from_utf8_lossy(&answer.body);
        assert!(said.contains(text), "{said}");
    };
    let (_send, mut recv) = stream(&connection, &transfer(&[1, 2, 3], 0)).await;
    let answer = Stranger::frame(&mut recv).await;
    refused(&answer, RefusalCode::Undecodable, "no length");

    let length = 100_u64.to_be_bytes();
    let (mut send, mut recv) = stream(&connection, &transfer(&length, 99)).await;
    send.finish().unwrap();
    let answer = Stranger::frame(&mut recv).await;
    refused(&answer, RefusalCode::Corrupt, "1 bytes missing");

    let (_send, mut recv) = stream(&connection, &transfer(&length, 101)).await;
    let answer = loop {
        let frame = Stranger::frame(&mut recv).await;
        if frame.header.kind != FrameKind::Progress {
            break frame;
        }
    };
    assert_eq!(answer.header.kind, FrameKind::Reply);
    assert_eq!(
        answer.body,
        &length[..],
        "the service received exactly the announced length"
    );
    assert_alive(&connection).await;
}

/// Returns the code with which the peer stops the stream.
async fn stop_code(send: &SendStream) -> u64 {
    let stopped = within(send.stopped()).await;
    let code = stopped.expect("the link is up").unwrap();
    code.into_inner()
}

/// A node that is refused with `NOT_MEMBER` emits an event and retries.
/// Protocol rules A2, C2, C4: retry-after.
#[tokio::test(start_paused = true)]
async fn non_member_is_admitted_once_added_to_the_roster() {
    let cluster = SimCluster::start(SimSpec::new(1, 0, 10 * MS).echoing()).await;
    let (member, roster) = (cluster.node(1), Roster::closed());
    roster
        .insert(RosterEntry::new(node_id(1), vec![address(1).into()]))
        .unwrap();
    let joining = Transport::builder(cluster.credentials(3))
        .incarnation(quicraft_transport::Incarnation::unordered())
        .roster(roster)
        .abstract_socket(cluster.switch.socket(address(3)), cluster.switch.runtime())
        .start()
        .unwrap();
    let (mut here, mut there) = (member.transport.events(), joining.events());
    let refused = next_event(&mut there, |event| match event {
        Event::RefusedByPeer { peer, code, .. } => Some((peer.get(), *code)),
        _ => None,
    });
    assert_eq!(refused.await, (1, CloseCode::NotMember));
    assert_eq!(next_refusal(&mut here).await, (3, CloseCode::NotMember));
    let peer = joining.peer(node_id(1));
    assert_matches!(peer.status().state, LinkState::Down(_));

    let entry = RosterEntry::new(node_id(3), Vec::new());
    member.transport.roster().insert(entry).unwrap();
    // The close code asks for a one-second delay.
    until!(2 * SECOND, peer.status().state == LinkState::Up);
    let request = Request::new(ECHO, 0, Bytes::new());
    peer.call(CallLane::Call, request, soon()).await.unwrap();
}

/// A peer that never reads would force the node to buffer every response, so its link is closed.
/// Protocol rule L2: the Control lane.
#[tokio::test(start_paused = true)]
async fn peer_that_does_not_read_responses_loses_the_link() {
    let victim = Victim::new().await;
    let (connection, mut send, _unread) = victim.link().await;
    let asked = async {
        let call = echo(Lane::Control, CONTROL_LIMIT);
        while send.write_all(&call).await.is_ok() {}
    };
    within(asked).await;
    assert_eq!(code(&connection).await, Some(CloseCode::Overloaded));
}

/// Bytes that have been read no longer count against the flow-control window, so incomplete frames
/// could use memory on every stream. The link survives at the limit and closes one byte past it.
/// Protocol rule L9: the limit on a peer's bytes in flight.
#[tokio::test(start_paused = true)]
async fn peer_with_too_many_incomplete_frames_loses_the_link() {
    let victim = Victim::new().await;
    let (connection, _send, _recv) = victim.link().await;
    let unfinished = |lane| echo(lane, FRAME_LIMIT).slice(..HEADER_BYTES + FRAME_LIMIT - 1);
    let (mut send, mut recv) = stream(&connection, &unfinished(Lane::Call)).await;
    let mut held = Vec::new();
    for lane in [Lane::Call, Lane::Append, Lane::Snapshot] {
        held.push(stream(&connection, &unfinished(lane)).await);
        held.push(stream(&connection, &unfinished(lane)).await);
    }
    held.push(stream(&connection, &unfinished(Lane::Append)).await);
    // Completing one of the eight frames makes room for another.
    send.write_all(&[7]).await.unwrap();
    assert_eq!(Stranger::frame(&mut recv).await.body.len(), FRAME_LIMIT);
    held.push(stream(&connection, &unfinished(Lane::Append)).await);
    // Each frame is one byte short, so eight more bytes fit.
    let (mut last, _recv) = stream(&connection, &unfinished(Lane::Call)[..HEADER_BYTES + 8]).await;
    sleep(SECOND).await;
    assert_alive(&connection).await;
    last.write_all(&[7]).await.unwrap();
    assert_eq!(code(&connection).await, Some(CloseCode::Overloaded));
}
