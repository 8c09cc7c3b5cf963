//! Replays recorded bytes from other protocol versions, and checks that they are served or refused
//! as PROTOCOL.md specifies.

use quicraft_transport::internal::frame::Versions;
use quinn::RecvStream;

use super::forge::node_params;
use super::impostor::{Impostor, Manners, Refused, greet, hear, message};
use super::judge::{CLAIMED, Judge, all, told};
use super::recorded::{CONTROL, RELEASES, Release, STREAMS};
use crate::*;

/// The expected outcome for a peer that runs another release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Met {
    /// The peer is admitted, and both ends use this version.
    Speaks(u16),
    /// The peer is refused with this code.
    Refused(CloseCode),
}

fn bytes(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b' ').collect();
    let pairs = digits
        .chunks(2)
        .map(|pair| std::str::from_utf8(pair).expect("digits"));
    pairs
        .map(|pair| u8::from_str_radix(pair, 16).expect("digits"))
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the node under test and a peer with a valid certificate.
async fn setup() -> (Judge, Impostor) {
    let judge = Judge::new().await;
    let good = Manners::showing(judge.ours.issue(&node_params(), &[]));
    let other = Impostor::new(&judge.cluster.switch, address(2), &good);
    (judge, other)
}

/// Asserts that the peer was refused, and that both ends see `code`.
async fn is_refused(
    judge: &mut Judge,
    what: &str,
    connection: &quinn::Connection,
    code: CloseCode,
) {
    let learnt = Refused::by(&within(connection.closed()).await);
    assert_eq!(learnt, told(code), "{what}");
    judge.refused(what, code).await;
    judge.shows_refusal(what, false, code.label());
    judge.has_no_link(what);
}

async fn speaks(judge: &Judge, what: &str, version: u16) {
    judge.node().link_up(CLAIMED).await;
    assert_eq!(judge.node().link(CLAIMED).version, Some(version), "{what}");
}

/// Runs a case with the other release as the dialer.
async fn dials(release: &'static Release) {
    let what = format!("{} (dialer)", release.what);
    let (mut judge, other) = setup().await;
    judge.expects(false);
    judge.settled().await;
    let connection = other.dial(Judge::address()).await.expect("TLS");
    let (mut send, mut recv) = greet(&connection, &bytes(release.hello)).await;
    match release.met {
        Met::Refused(code) => is_refused(&mut judge, &what, &connection, code).await,
        Met::Speaks(version) => {
            let welcome = message(&mut recv).await;
            assert_eq!(welcome[8..10], version.to_be_bytes(), "{what}: chosen");
            send.write_all(&confirm(1)).await.unwrap();
            speaks(&judge, &what, version).await;
        }
    }
}

/// Runs a case with the other release as the acceptor, which responds with its recorded `Welcome`.
async fn accepts(release: &'static Release) {
    let what = format!("{} (acceptor)", release.what);
    let (mut judge, other) = setup().await;
    judge.expects(true);
    let connection = other.accept().await.expect("TLS");
    let (mut send, _recv, _) = hear(&connection).await.expect("a hello");
    drop(send.write_all(&bytes(release.welcome)).await);
    match release.met {
        Met::Refused(code) => {
            is_refused(&mut judge, &what, &connection, code).await;
            let reason = judge.dial_failed(&what).await;
            assert!(reason.contains(code.label()), "{what}: {reason}");
        }
        Met::Speaks(version) => speaks(&judge, &what, version).await,
    }
}

/// Protocol rules V1, V2, V3, V5: the versions that the peer announces decide the outcome, and unknown
/// trailing bytes are ignored.
#[tokio::test(start_paused = true)]
async fn another_release_that_dials_is_served_or_refused() {
    all(RELEASES.iter().map(dials)).await;
}

/// Protocol rules V1, V2, V3: the same applies when the peer is the acceptor.
#[tokio::test(start_paused = true)]
async fn another_release_that_is_dialled_is_served_or_refused() {
    all(RELEASES.iter().map(accepts)).await;
}

/// A new protocol version requires recorded bytes for the adjacent versions.
#[test]
fn adjacent_protocol_versions_are_recorded() {
    let spoken = Versions::SPOKEN;
    let ranges: Vec<(u16, u16)> = RELEASES
        .iter()
        .map(|release| {
            let hello = bytes(release.hello);
            let number = |at: usize| u16::from_be_bytes([hello[at], hello[at + 1]]);
            (number(8), number(10))
        })
        .collect();
    let recorded = |version: u16| ranges.iter().any(|(_, high)| *high == version);
    for version in spoken.min() - 1..=spoken.max() + 1 {
        assert!(recorded(version), "no release of version {version}");
    }
}

/// Reads up to `length` bytes, stopping early if the stream ends or the read times out.
async fn read(recv: &mut RecvStream, length: usize) -> Vec<u8> {
    let mut read = Vec::new();
    let reading = async {
        while read.len() < length {
            match recv.read_chunk(length - read.len(), true).await {
                Ok(Some(chunk)) => read.extend_from_slice(&chunk.bytes),
                Ok(None) => return,
                Err(error) => panic!("{error}, after {}", hex(&read)),
            }
        }
    };
    drop(timeout(LIMIT, reading).await);
    read
}

/// Asserts that the response to `sent` matches `expected`.
async fn answered(recv: &mut RecvStream, sent: &str, expected: &str) {
    let expected = expected.replace(' ', "");
    let answer = hex(&read(recv, expected.len() / 2).await);
    let same = |(found, expected)| expected == '.' || found == expected;
    let alike = answer.len() == expected.len() && answer.chars().zip(expected.chars()).all(same);
    assert!(alike, "to {sent}:\n{answer} is not\n{expected}");
}

/// A replayed version 9 node is served on every lane, with the exact bytes that it expects.
/// Protocol rule V1: byte for byte.
#[tokio::test(start_paused = true)]
async fn recorded_version_9_node_is_served_on_every_lane() {
    let spec = SimSpec {
        persisted: false,
        ..SimSpec::new(2, 0, LIMIT / 3_000)
    };
    let mut cluster = SimCluster::start_unlinked(spec.echoing()).await;
    cluster.crash(2).await;
    let node = Stranger::new(&cluster.switch, address(99), &cluster.credentials(2));
    let release = RELEASES
        .iter()
        .find(|release| release.what == "versions 3 to 9");
    let hello = bytes(release.expect("recorded").hello);
    let (connection, mut send, mut recv) = node.say(address(1), &hello).await;
    // H4: the fields end after the request limit, without the ages of version 10.
    let welcome = read(&mut recv, 8 + 112).await;
    assert_eq!(hex(&welcome[..10]), "5143465402000070".to_owned() + "0009");
    assert_eq!(welcome[94..105], *b"sim.example", "the name of the cluster");
    send.write_all(&confirm(1)).await.unwrap();
    for (sent, expected) in CONTROL {
        send.write_all(&bytes(sent)).await.unwrap();
        answered(&mut recv, sent, expected).await;
    }
    let peer = cluster.node(1).link(2);
    assert_eq!((peer.version, peer.release), (Some(9), Some(7)));
    for (sent, ends, expected) in STREAMS {
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&bytes(sent)).await.unwrap();
        if *ends {
            send.finish().unwrap();
        }
        answered(&mut recv, sent, expected).await;
    }
}
