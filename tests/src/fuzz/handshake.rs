//! Fuzzes `Hello`, `Welcome` and `Confirm`: arbitrary bytes on the first stream, through to
//! admission.

use quicraft_certs::{ClusterName, NodeId};
use quicraft_transport::internal::admission::{
    Candidate, ConnectionId, LocalFacts, PeerFacts, PeerRecord, Rank, Standing, Verdict, screen,
};
use quicraft_transport::internal::frame::{
    Confirm, Hello, Introduction, Versions, Welcome, raft_wire_of,
};
use quicraft_transport::internal::fuzzing::{HandshakeMessage, handshake_fields};
use quicraft_transport::internal::{Codec, RaftCodec};
use tokio::time::Instant;

/// The cluster name, the local node, and the node that the peer's certificate would name.
const CLUSTER: &str = "sim.example";
const ME: u64 = 1;
const PEER: u64 = 2;

/// Parses a `Hello`, validates it, and adopts the connection if it is admitted.
///
/// # Panics
///
/// If an invariant is violated.
pub fn hello(data: &[u8]) -> bool {
    let Some(fields) = fields(HandshakeMessage::Hello, data) else {
        return false;
    };
    let Ok(hello) = Hello::decode(fields) else {
        return false;
    };
    let again = hello.encode();
    let encoded = fields_of(HandshakeMessage::Hello, &again);
    assert!(same(fields, encoded), "`Hello` must round-trip");
    assert_eq!(Hello::decode(encoded).as_ref(), Ok(&hello));
    let versions = (hello.version_min, hello.version_max);
    let admitted = admit(&hello.introduction, hello.to, None, versions);
    if admitted {
        assert_eq!(hello.to.get(), ME);
        let common = Versions::SPOKEN.common(hello.version_min, hello.version_max);
        assert!(common.is_some(), "admitted without a common version");
    }
    admitted
}

/// Parses a `Welcome` in response to our `Hello`, validates it, and adopts the connection if it is
/// admitted.
///
/// # Panics
///
/// If an invariant is violated.
pub fn welcome(data: &[u8]) -> bool {
    let Some(fields) = fields(HandshakeMessage::Welcome, data) else {
        return false;
    };
    let Ok(welcome) = Welcome::decode(fields) else {
        return false;
    };
    let again = welcome.encode();
    let encoded = fields_of(HandshakeMessage::Welcome, &again);
    assert!(same(fields, encoded), "`Welcome` must round-trip");
    assert_eq!(Welcome::decode(encoded).as_ref(), Ok(&welcome));
    let versions = (welcome.version, welcome.version);
    let wanted = Some(id(PEER));
    let admitted = admit(&welcome.introduction, welcome.you, wanted, versions);
    if admitted {
        assert_eq!(welcome.you.get(), ME);
        assert!(Versions::SPOKEN.contains(welcome.version));
    }
    admitted
}

/// Parses a `Confirm`.
///
/// # Panics
///
/// If an invariant is violated.
pub fn confirm(data: &[u8]) -> bool {
    let Some(fields) = fields(HandshakeMessage::Confirm, data) else {
        return false;
    };
    let Ok(confirm) = Confirm::decode(fields) else {
        return false;
    };
    let again = confirm.encode();
    assert!(fields.starts_with(fields_of(HandshakeMessage::Confirm, &again)));
    true
}

/// Returns the fields of `data` if it is the expected message.
fn fields(message: HandshakeMessage, data: &[u8]) -> Option<&[u8]> {
    let fields = handshake_fields(message, data).ok().flatten()?;
    assert!(
        fields.len() <= 4_088,
        "the handshake message exceeds its size limit"
    );
    Some(fields)
}

/// Returns whether a re-encoded message matches the original. An omitted release counts as 0.
fn same(fields: &[u8], encoded: &[u8]) -> bool {
    let (present, left_out) = encoded.split_at(encoded.len().min(fields.len()));
    fields.starts_with(present) && left_out.iter().all(|byte| *byte == 0)
}

/// Returns the fields of a message that we encoded.
fn fields_of(message: HandshakeMessage, bytes: &[u8]) -> &[u8] {
    match handshake_fields(message, bytes) {
        Ok(Some(fields)) => fields,
        other => panic!("our own message was parsed as {other:?}"),
    }
}

/// Returns whether rules 1 to 7 admit a sender with node 2's certificate. If so, adopts the
/// connection and checks that a second one would be admitted too.
fn admit(
    introduction: &Introduction,
    addressed: NodeId,
    wanted: Option<NodeId>,
    versions: (u16, u16),
) -> bool {
    let (low, high) = versions;
    let cluster = ClusterName::new(CLUSTER).unwrap_or_else(|error| panic!("{error}"));
    let me = LocalFacts {
        node: id(ME),
        cluster,
        cluster_uid: 7,
        versions: Versions::SPOKEN,
        codec: RaftCodec::ID,
        raft_wire: raft_wire_of(low),
    };
    let facts = PeerFacts {
        certified: id(PEER),
        key_hash: [9; 32],
        addressed,
        wanted,
        versions,
        introduction,
    };
    let Ok(screened) = screen(&me, &facts, Standing::Member { pin: None }) else {
        return false;
    };

    assert!((low..=high).contains(&screened.version));
    assert!(Versions::SPOKEN.contains(screened.version));
    assert_eq!(
        (screened.proven.node(), introduction.from),
        (id(PEER), id(PEER))
    );
    assert_eq!(introduction.cluster.as_str(), CLUSTER);
    assert!(matches!(introduction.cluster_uid, 0 | 7));

    let mut record = PeerRecord::new();
    record.observe(introduction.boot, introduction.generation);
    let first = candidate(introduction, 1, introduction.generation);
    let now = Instant::now();
    assert_eq!(
        record.judge(&first, now),
        Verdict::Admit,
        "the record is empty"
    );
    record.adopt(&first);
    // Our redial must outrank any generation that the peer sent, or the link could not be renewed.
    let redial = candidate(introduction, 2, record.next_generation());
    assert_eq!(record.judge(&redial, now), Verdict::Admit);
    true
}

fn candidate(introduction: &Introduction, connection: u64, generation: u64) -> Candidate {
    Candidate {
        connection: ConnectionId::new(connection),
        boot: introduction.boot,
        epoch: introduction.epoch,
        rank: Rank {
            generation,
            dialer_is_smaller: true,
        },
    }
}

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap_or_else(|error| panic!("{error}"))
}
