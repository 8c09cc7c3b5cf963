//! A table with golden request and response bytes for every Raft method. The test fails if a method
//! has no row.
//!
//! Other forms of each message are covered in `golden.rs` and `heartbeat_golden.rs`. As there,
//! changing the bytes requires a new wire version.

use bytes::{Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf, VoteOf};

use super::beats::{AnswerFrame, begin, put_heartbeat};
use super::golden::hex;
use super::*;
use crate::GroupId;
use crate::openraft_010::testing::{TestConfig, entry, leader_vote, log_id};
use crate::raft_common::wire::{FrameLimits, SnapshotOfferReply, encode, encode_head};

/// Returns the name and number of every Raft method. They are parsed from the source of `mod.rs`,
/// so that new methods are included automatically.
fn methods() -> Vec<(&'static str, u16)> {
    let source = include_str!("mod.rs");
    let constants = source.lines().filter_map(|line| {
        let (name, rest) = line
            .trim()
            .strip_prefix("pub(crate) const ")?
            .split_once(": u16 = ")?;
        Some((name, rest.trim_end_matches(';').parse().unwrap()))
    });
    constants.collect()
}

fn append(entries: bool) -> AppendEntriesRequest<TestConfig> {
    AppendEntriesRequest {
        vote: leader_vote(3, 1),
        prev_log_id: Some(log_id(3, 1, 4)),
        entries: entries.then(|| entry(3, 1, 5, "ab")).into_iter().collect(),
        leader_commit: Some(log_id(3, 1, 4)),
    }
}

fn append_frame() -> Bytes {
    let limits = FrameLimits {
        frame_bytes: 1 << 10,
        request_bytes: 1 << 10,
        entry_bytes: 1 << 10,
    };
    let frame = AppendSplitter::new(append(true), limits).next_frame();
    frame.unwrap().unwrap().body
}

fn heartbeat() -> Bytes {
    let mut bytes = BytesMut::new();
    encode_heartbeat(append(false), Some(&1), &mut bytes).unwrap();
    bytes.freeze()
}

fn vote() -> (Bytes, Bytes) {
    let candidate = VoteOf::<TestConfig>::new(4, 2);
    let request = VoteRequest::<TestConfig>::new(candidate, Some(log_id(3, 1, 9)));
    let response = VoteResponse::<TestConfig> {
        vote: candidate,
        vote_granted: true,
        last_log_id: Some(log_id(3, 1, 9)),
    };
    (
        encode(&VoteRequestBody::from(request)).unwrap(),
        encode(&VoteReply::from(response)).unwrap(),
    )
}

fn transfer_vote() -> Bytes {
    let candidate = VoteOf::<TestConfig>::new(4, 2);
    let request = VoteRequest::<TestConfig>::new(candidate, Some(log_id(3, 1, 9)));
    let claim = TransferClaim::From(leader_vote(3, 1));
    encode_vote(request, claim).1.unwrap()
}

fn transfer() -> (Bytes, Bytes) {
    let last = Some(log_id(4, 2, 9));
    let request = TransferLeaderRequest::<TestConfig>::new(leader_vote(4, 2), 3, last);
    (
        encode(&TransferRequest::from(request)).unwrap(),
        TransferReply::encode::<TestConfig>(&Ok(())).unwrap(),
    )
}

fn snapshot() -> (Bytes, Bytes) {
    let meta = SnapshotMetaOf::<TestConfig> {
        last_log_id: Some(log_id(3, 1, 9)),
        last_membership: StoredMembershipOf::<TestConfig>::default(),
    };
    let head = SnapshotHead::<TestConfig>::new(leader_vote(3, 1), meta, 1_000, 7);
    let response = SnapshotResponse::<TestConfig>::new(leader_vote(3, 1));
    (
        encode_head(&head).unwrap(),
        encode(&SnapshotReply::from(response)).unwrap(),
    )
}

fn offer() -> (Bytes, Bytes) {
    let (vote, last) = (leader_vote(3, 1), Some(log_id(3, 1, 9)));
    let request = SnapshotOfferRequest::<TestConfig>::new(vote, last, 1_000, true);
    (
        encode(&request).unwrap(),
        SnapshotOfferReply::<VoteOf<TestConfig>>::Nothing
            .encode()
            .unwrap(),
    )
}

fn beats() -> (Bytes, Bytes) {
    let mut frame = BytesMut::new();
    begin(&mut frame, 300);
    put_heartbeat(&mut frame, GroupId::new(7), &heartbeat());
    (frame.freeze(), answers(None))
}

fn answers(of: Option<u64>) -> Bytes {
    let mut frame = AnswerFrame::new(of, 1_000);
    let matched = HeartbeatReply::<TestConfig>::Matched.encode().unwrap();
    assert!(frame.put(0, &Ok(matched)));
    assert!(frame.put(2, &Ok(Bytes::from_static(b"\x02"))));
    frame.finish()
}

/// A test case. It holds the name and number of a method, the encoded request and response, and the
/// expected bytes of both in hex.
type Row = (
    (&'static str, u16),
    (Bytes, Bytes),
    (&'static str, &'static str),
);

/// Protocol rules R4, R7 to R11, R14 to R16, R19: for each method, a request and a response encode to
/// the expected bytes.
#[test]
fn every_method_has_golden_bytes() {
    let matched = AppendReply::<TestConfig>::Matched(Some(log_id(3, 1, 5)));
    let heartbeat_reply = HeartbeatReply::<TestConfig>::Matched.encode().unwrap();
    let table: [Row; 10] = [
        (
            ("HEARTBEAT", method::HEARTBEAT),
            (heartbeat(), heartbeat_reply),
            ("01 05 01 03", "01"),
        ),
        (
            ("VOTE", method::VOTE),
            vote(),
            ("040200 01030109 00", "040200 01 01030109"),
        ),
        (
            ("PRE_VOTE", method::PRE_VOTE),
            vote(),
            ("040200 01030109 00", "040200 01 01030109"),
        ),
        (
            ("TRANSFER_LEADER", method::TRANSFER_LEADER),
            transfer(),
            ("040201 03 01040209", "01"),
        ),
        (
            ("SNAPSHOT_OFFER", method::SNAPSHOT_OFFER),
            offer(),
            ("030101 01030109 fbe803 01", "01"),
        ),
        (
            ("APPEND", method::APPEND),
            (append_frame(), matched.encode().unwrap()),
            (
                "0b000000 030101 01030104 01030104 09000000 02 03 030105 00 a26162",
                "01 01 030105",
            ),
        ),
        (
            ("SNAPSHOT", method::SNAPSHOT),
            snapshot(),
            (
                "00 85 a4766f7465 82 a96c65616465725f6964 82 a47465726d 03 a76e6f64655f6964 01 \
                 a9636f6d6d6974746564 c3 ab6c6173745f6c6f675f6964 82 a96c65616465725f6964 82 \
                 a47465726d 03 a76e6f64655f6964 01 a5696e646578 09 af6c6173745f6d656d62657273686970 \
                 82 a66c6f675f6964 c0 aa6d656d62657273686970 82 a7636f6e66696773 90 a56e6f646573 80 \
                 a66c656e677468 cd03e8 a66f6666736574 07",
                "030101",
            ),
        ),
        (
            ("TRANSFER_VOTE", method::TRANSFER_VOTE),
            (transfer_vote(), vote().1),
            ("040200 01030109 030101", "040200 01 01030109"),
        ),
        (
            ("BEATS", method::BEATS),
            beats(),
            ("ac02 07 04 01050103", "00 050102"),
        ),
        (
            ("LATE_ANSWERS", method::LATE_ANSWERS),
            (answers(Some(300)), Bytes::new()),
            ("ac02 00 050102", ""),
        ),
    ];
    let found = table
        .iter()
        .map(|((name, _), (question, answer), _)| (*name, hex(question), hex(answer)));
    let golden = table.iter().map(|((name, _), _, (question, answer))| {
        (*name, question.replace(' ', ""), answer.replace(' ', ""))
    });
    assert_eq!(found.collect::<Vec<_>>(), golden.collect::<Vec<_>>());
    let shown: Vec<_> = table.iter().map(|(method, ..)| *method).collect();
    assert_eq!(methods(), shown, "a method has no golden bytes");
}
