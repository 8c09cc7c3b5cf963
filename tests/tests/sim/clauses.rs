//! The clauses of PROTOCOL.md on what a peer may do before and after it is authenticated.

use std::future::poll_fn;
use std::io::IoSliceMut;

use quicraft_transport::internal::limits::STREAMS_MAX;
use quinn::udp::{RecvMeta, Transmit};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

async fn start() -> (SimCluster, Stranger) {
    SimCluster::with_stranger(SimSpec::new(2, 0, ROUND_TRIP)).await
}

/// A QUIC version 2 Initial packet gets a Version Negotiation response. It lists version 1 and a
/// reserved greasing version (RFC 9000, section 6.3).
/// Protocol rule T1: only QUIC version 1 is supported.
#[tokio::test(start_paused = true)]
async fn another_version_of_quic_is_refused() {
    let (cluster, _) = start().await;
    let socket = cluster.switch.socket(address(98));
    let mut initial = vec![0xd0];
    initial.extend_from_slice(&0x6b33_43cf_u32.to_be_bytes());
    initial.extend_from_slice(&[8, 1, 2, 3, 4, 5, 6, 7, 8, 0]);
    initial.resize(1_200, 0);
    let transmit = Transmit {
        destination: address(1),
        ecn: None,
        contents: &initial,
        segment_size: None,
        src_ip: None,
    };
    socket.try_send(&transmit).unwrap();
    let mut answer = [0; 1_500];
    let mut meta = [RecvMeta::default()];
    let reading = poll_fn(|cx| {
        let mut buffers = [IoSliceMut::new(&mut answer)];
        socket.poll_recv(cx, &mut buffers, &mut meta)
    });
    let read = within(reading).await;
    read.unwrap();
    assert_eq!(answer[1..5], [0; 4], "a version negotiation");
    // Skip the two connection IDs. The second is the one sent above.
    let versions = 5 + 1 + usize::from(answer[5]) + 1 + 8;
    let versions = answer[versions..meta[0].len].chunks_exact(4);
    let spoken: Vec<_> = versions
        .map(|version| u32::from_be_bytes(version.try_into().expect("four bytes")))
        .filter(|version| version & 0x0f0f_0f0f != 0x0a0a_0a0a)
        .collect();
    assert_eq!(spoken, [1]);
}

/// Protocol rule T4: bidirectional streams only.
#[tokio::test(start_paused = true)]
async fn there_are_no_unidirectional_streams_and_no_datagrams() {
    let (cluster, stranger) = start().await;
    let hello = RawHello::new(STRANGER, 1);
    let (connection, _send, _recv) = stranger.enter(address(1), &hello).await;
    cluster.node(1).link_up(STRANGER).await;
    sleep(10 * ROUND_TRIP).await;
    let uni = timeout(Duration::from_secs(10), connection.open_uni()).await;
    assert!(uni.is_err(), "a unidirectional stream");
    assert_eq!(connection.max_datagram_size(), None);
    timeout(ROUND_TRIP, connection.open_bi())
        .await
        .expect("the link is open")
        .unwrap();
}

/// Protocol rule L10: the stream limit is the sum over all lanes, in addition to the Control
/// stream.
#[tokio::test(start_paused = true)]
async fn admitted_peer_can_open_the_streams_of_all_lanes() {
    let (cluster, stranger) = start().await;
    let hello = RawHello::new(STRANGER, 1);
    let (connection, _send, _recv) = stranger.enter(address(1), &hello).await;
    cluster.node(1).link_up(STRANGER).await;
    sleep(10 * ROUND_TRIP).await;
    let mut open = Vec::new();
    // More streams are granted within a round trip as they are used.
    while let Ok(stream) = timeout(2 * ROUND_TRIP, connection.open_bi()).await {
        let (mut send, recv) = stream.expect("the link is open");
        send.write_all(b"Q").await.unwrap();
        open.push((send, recv));
    }
    assert_eq!(open.len(), STREAMS_MAX);
}

/// Protocol rule A9: the link closes promptly, and both ends see the close code.
#[tokio::test(start_paused = true)]
async fn removed_or_suspended_peer_loses_its_link_within_a_second() {
    for (bans, banned) in [(1, 2), (2, 1)] {
        for code in [CloseCode::Removed, CloseCode::Suspended] {
            let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
            let mut events = [bans, banned].map(|node| cluster.node(node).transport.events());
            let id = node_id(banned);
            let start = Instant::now();
            if code == CloseCode::Removed {
                cluster.node(bans).transport.roster().remove(id);
            } else {
                assert!(cluster.node(bans).transport.suspend_peer(id));
            }
            for events in &mut events {
                let ended = next_event(events, |event| match event {
                    Event::LinkDown { code, .. } => Some(*code),
                    _ => None,
                });
                assert_eq!(ended.await, Some(code));
            }
            assert!(start.elapsed() < SECOND, "{code}");
            // The peer is not readmitted.
            sleep(5 * SECOND).await;
            for (node, peer) in [(bans, banned), (banned, bans)] {
                let link = cluster.node(node).link(peer);
                assert_ne!(link.state, LinkState::Up, "{code}: {link:?}");
                assert_eq!(link.links, 0, "{code}: {link:?}");
            }
        }
    }
}
