//! Golden tests for the bytes of every message. If one fails, the change needs a new
//! [`RAFT_WIRE_VERSION`]. Do not just update the expected bytes.

use std::collections::BTreeMap;
use std::fmt::Write;

use openraft::raft::{
    AppendEntriesRequest, AppendError, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, Membership};

use super::*;
use crate::frame::RAFT_WIRE_VERSION;
use crate::openraft_010::CODEC_ID;
use crate::openraft_010::heartbeat::HEARTBEATS;
use crate::openraft_010::testing::{
    self, TestConfig, WIDE, append_request, entry, leader_vote, limits, log_id,
};
use crate::raft_common::codec::{Codec, RaftCodec};
use crate::raft_common::host_value::EntryDecoder;
use crate::raft_common::snapshot::Offer;
use crate::raft_common::wire::{
    OversizedEntry, SnapshotOfferReply, UnsendableEntry, encode, encode_head, transfer_length,
};
use crate::raft_limits::CONFLICT_HINT_IDS_MAX;

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn candidate(term: u64, node: u64) -> VoteOf<TestConfig> {
    VoteOf::<TestConfig>::new(term, node)
}

fn decoded(frame: &[u8]) -> Result<AppendEntriesRequest<TestConfig>, WireError> {
    decode_append(frame, EntryDecoder::default())
}

/// Protocol rules R4, V1: the version numbers and method numbers have the specified values.
#[test]
fn versions() {
    assert_eq!(RAFT_WIRE_VERSION, 10);
    assert_eq!((RaftCodec::ID, CODEC_ID), (1, 1));
    assert_eq!(
        [
            method::APPEND,
            method::HEARTBEAT,
            method::VOTE,
            method::PRE_VOTE,
            method::TRANSFER_LEADER,
            method::SNAPSHOT,
            method::SNAPSHOT_OFFER
        ],
        [8, 2, 3, 4, 5, 9, 7]
    );
    assert_eq!([method::BEATS, method::LATE_ANSWERS], [1, 2]);
    assert_eq!(HEARTBEATS.get(), 0xffff_ffff_ffff_fffe);
}

/// Protocol rules R6, R7: an append frame encodes to the expected bytes and decodes again.
#[test]
fn append_frame() {
    let request = AppendEntriesRequest::<TestConfig> {
        vote: leader_vote(3, 1),
        prev_log_id: Some(log_id(2, 1, 300)),
        entries: vec![entry(3, 1, 301, "ab"), entry(3, 1, 302, "")],
        leader_commit: Some(log_id(2, 1, 299)),
    };
    let mut frames = AppendSplitter::new(request, WIDE);
    let frame = frames.next_frame().unwrap().unwrap();
    assert!(frames.next_frame().unwrap().is_none());
    assert!(frame.closes);
    assert_eq!(
        hex(&frame.body),
        "0f000000\
         030101\
         010201fb2c01\
         010201fb2b01\
         0b000000\
         02050301fb2d01\
         00a26162\
         09000000\
         02050301fb2e01\
         00a0"
    );
    let back = decoded(&frame.body).unwrap();
    assert_eq!(back.vote, leader_vote(3, 1));
    assert_eq!(back.prev_log_id, Some(log_id(2, 1, 300)));
    assert_eq!(back.leader_commit, Some(log_id(2, 1, 299)));
    assert_eq!(
        back.entries,
        vec![entry(3, 1, 301, "ab"), entry(3, 1, 302, "")]
    );
}

/// Protocol rule R8: each kind of append response encodes to the expected bytes.
#[test]
fn append_replies() {
    let cases = [
        (AppendReply::<TestConfig>::Matched(None), "0100"),
        (
            AppendReply::Matched(Some(log_id(3, 1, 302))),
            "01010301fb2e01",
        ),
        (AppendReply::Conflict(log_id(2, 1, 300)), "020201fb2c01"),
        (
            AppendReply::HintedConflict(log_id(2, 1, 9), vec![log_id(1, 1, 4)]),
            "0402010901010104",
        ),
        (AppendReply::HigherVote(leader_vote(4, 2)), "03040201"),
        (
            AppendReply::MatchedWithDelay(Some(log_id(3, 1, 5)), 100),
            "050103010564",
        ),
    ];
    for (reply, golden) in cases {
        let bytes = reply.encode().unwrap();
        assert_eq!(hex(&bytes), golden);
        assert_eq!(AppendReply::decode(&bytes).unwrap(), reply);
    }
}

/// Protocol rule R8.
#[test]
fn commit_delay_is_sent_in_one_byte_unless_it_is_zero() {
    let allowed = |millis| {
        let delay = std::time::Duration::from_millis(millis);
        AppendReply::<TestConfig>::Matched(None).allowing(delay)
    };
    assert_eq!(allowed(0), AppendReply::Matched(None));
    assert_eq!(allowed(100), AppendReply::MatchedWithDelay(None, 100));
    assert_eq!(allowed(256), AppendReply::MatchedWithDelay(None, 255));
}

fn conflict(
    log_id: LogIdOf<TestConfig>,
    hint: Vec<LogIdOf<TestConfig>>,
) -> AppendError<TestConfig> {
    let hint = Some(ConflictHint::new(hint));
    AppendError::Conflict { log_id, hint }
}

/// Protocol rule R8.
#[test]
fn conflict_hint_is_sent_only_if_the_leader_would_accept_it() {
    let rejected = log_id(2, 1, 9);
    let reply = |hint| AppendReply::<TestConfig>::new(Err(conflict(rejected, hint)));
    let hint = vec![log_id(1, 1, 4)];
    assert_eq!(
        reply(hint.clone()),
        AppendReply::HintedConflict(rejected, hint)
    );
    let unordered = vec![log_id(1, 1, 4), log_id(1, 1, 3)];
    assert_eq!(reply(unordered), AppendReply::Conflict(rejected));
}

/// Protocol rule R8: a conflict hint is passed to openraft only if it is not too long and its log
/// IDs are in ascending order.
#[test]
fn conflict_hint_is_validated() {
    let prev = log_id(2, 1, 900);
    let judge = |indexes: &[u64]| {
        let hint: Vec<_> = indexes.iter().map(|&index| log_id(1, 1, index)).collect();
        let reply = AppendReply::<TestConfig>::HintedConflict(prev, hint.clone());
        let outcome = reply.judge(Some(&prev), Some(&prev)).ok()?;
        assert_eq!(outcome, Err(conflict(prev, hint)));
        Some(())
    };
    let too_many: Vec<u64> = (0..=CONFLICT_HINT_IDS_MAX as u64).collect();
    for valid in [&[][..], &too_many[1..]] {
        assert_eq!(judge(valid), Some(()), "{valid:?}");
    }
    for invalid in [&too_many[..], &[2, 1], &[u64::MAX]] {
        assert_eq!(judge(invalid), None, "{invalid:?}");
    }
}

/// Protocol rule R9: vote requests and responses encode to the expected bytes. Pre-votes use the
/// same format.
#[test]
fn votes() {
    let request = VoteRequest::<TestConfig>::new(candidate(4, 2), Some(log_id(3, 1, 9)));
    let (none, anonymous) = (|| TransferClaim::None, || TransferClaim::Anonymous);
    let named = || TransferClaim::From(leader_vote(3, 1));
    for (claim, method, golden, decoded) in [
        (none(), 3, "0402000103010900", none()),
        (anonymous(), 3, "0402000103010901", anonymous()),
        (named(), 10, "04020001030109030101", named()),
    ] {
        let (sent_as, bytes) = encode_vote(request.clone(), claim);
        let bytes = bytes.unwrap();
        assert_eq!((sent_as, hex(&bytes).as_str()), (method, golden));
        assert_eq!(
            decode_vote(method, &bytes).unwrap(),
            (request.clone(), decoded)
        );
    }

    let response = VoteResponse::<TestConfig> {
        vote: candidate(4, 2),
        vote_granted: true,
        last_log_id: None,
    };
    let bytes = encode(&VoteReply::from(response.clone())).unwrap();
    assert_eq!(hex(&bytes), "0402000100");
    assert_eq!(VoteReply::decode(&bytes).unwrap(), response);
}

/// Protocol rule R10: a leadership transfer request and its responses encode to the expected bytes.
#[test]
fn transfer_of_leadership() {
    let request =
        TransferLeaderRequest::<TestConfig>::new(leader_vote(4, 2), 3, Some(log_id(4, 2, 9)));
    let bytes = encode(&TransferRequest::from(request.clone())).unwrap();
    assert_eq!(hex(&bytes), "0402010301040209");
    assert_eq!(TransferRequest::decode(&bytes).unwrap(), request);

    let (expected, actual) = (leader_vote(4, 2), leader_vote(5, 1));
    let cases = [
        (Ok(()), "01"),
        (
            Err(TransferLeaderError::VoteChanged { expected, actual }),
            "02040201050101",
        ),
        (
            Err(TransferLeaderError::LogNotFlushed {
                expected: Some(log_id(4, 2, 9)),
                actual: None,
            }),
            "030104020900",
        ),
    ];
    for (response, golden) in cases {
        let bytes = TransferReply::encode::<TestConfig>(&response).unwrap();
        assert_eq!(hex(&bytes), golden);
        assert_eq!(
            TransferReply::decode::<TestConfig>(&bytes).unwrap(),
            response
        );
    }
}

fn meta() -> SnapshotMetaOf<TestConfig> {
    let nodes = BTreeMap::from([(1, BasicNode::new("a:1")), (2, BasicNode::new("b:2"))]);
    let membership = Membership::new(vec![[1, 2].into()], nodes).unwrap();
    SnapshotMetaOf::<TestConfig> {
        last_log_id: Some(log_id(3, 1, 9)),
        last_membership: StoredMembershipOf::<TestConfig>::new(Some(log_id(1, 1, 0)), membership),
    }
}

/// Protocol rule R11: a snapshot header round-trips, and the response to a snapshot encodes to the
/// expected bytes. `golden_table` has the bytes of a header.
#[test]
fn snapshot() {
    for offset in [0, 999, 1_000] {
        let head = SnapshotHead::<TestConfig>::new(leader_vote(3, 1), meta(), 1_000, offset);
        let back = SnapshotHead::<TestConfig>::decode(&encode_head(&head).unwrap()).unwrap();
        assert_eq!((back.length, back.offset), (1_000, offset));
        assert_eq!(
            transfer_length(back.length, back.offset),
            Some(1_000 - offset + 32)
        );
        assert_eq!(back.into_parts(), (leader_vote(3, 1), meta()));
    }

    let response = SnapshotResponse::<TestConfig>::new(leader_vote(3, 1));
    let bytes = encode(&SnapshotReply::from(response.clone())).unwrap();
    assert_eq!(hex(&bytes), "030101");
    assert_eq!(SnapshotReply::decode(&bytes).unwrap(), response);
}

/// Protocol rule R14: the request that asks how much of a snapshot the receiver has, and each
/// possible response, encode to the expected bytes.
#[test]
fn snapshot_offer() {
    for (discard, golden) in [(false, "00"), (true, "01")] {
        let (vote, last) = (leader_vote(3, 1), Some(log_id(3, 1, 9)));
        let request = SnapshotOfferRequest::<TestConfig>::new(vote, last, 1_000, discard);
        let bytes = encode(&request).unwrap();
        assert_eq!(hex(&bytes), format!("03010101030109fbe803{golden}"));
        let back = SnapshotOfferRequest::<TestConfig>::decode(&bytes).unwrap();
        assert_eq!(back.discard, discard);
        let head = SnapshotHead::<TestConfig>::new(vote, meta(), 1_000, 7);
        assert_eq!(back.claim(), head.claim());
    }
    let hash = blake3::hash(b"abc");
    let cases = [
        (
            SnapshotOfferReply::<VoteOf<TestConfig>>::Nothing,
            "01".to_owned(),
        ),
        (
            SnapshotOfferReply::Kept(Offer { offset: 3, hash }),
            format!("0203{}", hash.to_hex()),
        ),
        (
            SnapshotOfferReply::Applied(leader_vote(4, 2)),
            "03040201".to_owned(),
        ),
    ];
    for (reply, golden) in cases {
        let bytes = reply.encode().unwrap();
        assert_eq!(hex(&bytes), golden);
        assert_eq!(SnapshotOfferReply::decode(&bytes).unwrap(), reply);
    }
}

/// Protocol rule R12: decoding rejects messages that would violate openraft's assumptions.
#[test]
fn implausible_messages_are_refused() {
    // A candidate's vote in a leader's message, and vice versa.
    let implausible = |result: Result<(), WireError>| {
        assert!(
            matches!(result, Err(WireError::Implausible(_))),
            "{result:?}"
        );
    };
    let (leader, at) = (leader_vote(3, 1), |index| Some(log_id(1, 1, index)));
    for (vote, prev, indexes) in [
        (candidate(3, 1), None, &[][..]),
        // The entries do not follow the previous log ID, or each other.
        (leader, None, &[1]),
        (leader, at(4), &[5, 7]),
        (leader, at(u64::MAX), &[0]),
    ] {
        let entries = indexes.iter().map(|&index| entry(3, 1, index, ""));
        let request = append_request(vote, prev, entries.collect());
        implausible(decoded(&testing::append_frame(request)).map(drop));
    }

    let vote = VoteRequest::<TestConfig>::new(leader_vote(3, 1), None);
    let vote = encode(&VoteRequestBody::from(vote)).unwrap();
    implausible(decode_vote::<TestConfig>(method::VOTE, &vote).map(drop));

    let transfer = TransferLeaderRequest::<TestConfig>::new(candidate(3, 1), 2, None);
    let transfer = encode(&TransferRequest::from(transfer)).unwrap();
    implausible(TransferRequest::<TestConfig>::decode(&transfer).map(drop));

    // openraft would panic on a snapshot from a later term than its leader, or on one without a
    // leader. An offset past the end is also invalid.
    for (vote, offset) in [
        (leader_vote(2, 1), 0),
        (candidate(3, 1), 0),
        (leader_vote(3, 1), 2),
    ] {
        let head = encode_head(&SnapshotHead::<TestConfig>::new(vote, meta(), 1, offset)).unwrap();
        implausible(SnapshotHead::<TestConfig>::decode(&head).map(drop));
    }
    for vote in [leader_vote(2, 1), candidate(3, 1)] {
        let last = meta().last_log_id;
        let question = SnapshotOfferRequest::<TestConfig>::new(vote, last, 1, false);
        let question = encode(&question).unwrap();
        implausible(SnapshotOfferRequest::<TestConfig>::decode(&question).map(drop));
    }
}

/// Protocol rule R12: a membership is rejected if it has an empty voter set, or a voter without a
/// `Node` entry. Looking up a missing `Node` would stop openraft's core task for the group.
#[test]
fn invalid_membership_is_refused() {
    let bytes = |text: &str| -> Vec<u8> {
        let digits = text.as_bytes().chunks(2);
        let texts = digits.map(|pair| std::str::from_utf8(pair).unwrap());
        texts
            .map(|pair| u8::from_str_radix(pair, 16).unwrap())
            .collect()
    };
    // The tag 1 selects the encoding without field names, which keeps these values short.
    let append = |membership: &str| {
        let entry = format!("0103010002{membership}");
        let head = "050000000301010000";
        let frame = format!("{head}{:02x}000000{entry}", entry.len() / 2);
        decoded(&bytes(&frame)).map(drop)
    };
    let snapshot = |membership: &str| {
        let head = format!("010301010103010901010100{membership}fbe80300");
        SnapshotHead::<TestConfig>::decode(&bytes(&head)).map(drop)
    };
    // Each membership is the voter sets followed by the nodes. The cases are: empty, one voter, a
    // joint config, and a voter with a learner.
    let node = |id: &str| format!("{id}03613a31");
    let (one, two) = (node("01"), node("02"));
    let good = [
        "0000".to_owned(),
        format!("01010101{one}"),
        format!("020101010202{one}{two}"),
        format!("01010102{one}{two}"),
    ];
    for membership in good {
        append(&membership).unwrap();
        snapshot(&membership).unwrap();
    }
    let bad = [
        ("an empty group", "010000".to_owned()),
        ("one of two groups is empty", format!("0201010001{one}")),
        ("no node", "01010100".to_owned()),
        ("a node for a different ID", format!("01010101{two}")),
        ("no node for the second", format!("0102010201{one}")),
        ("no node in the second group", format!("020101010201{one}")),
    ];
    for (what, membership) in bad {
        for result in [append(&membership), snapshot(&membership)] {
            // openraft already rejects some of these when it deserializes them.
            assert!(result.is_err(), "{what}");
        }
    }
}

#[test]
fn truncated_and_malformed_frames_are_refused() {
    let request = append_request(
        leader_vote(3, 1),
        None,
        vec![entry(3, 1, 0, "abc"), entry(3, 1, 1, "def")],
    );
    let body = testing::append_frame(request);
    let whole = decoded(&body).unwrap().entries.len();
    assert_eq!(whole, 2);
    // A frame may end only at an entry boundary.
    let ends: Vec<_> = (0..body.len())
        .filter(|end| decoded(&body[..*end]).is_ok())
        .collect();
    assert_eq!(ends.len(), 2, "{ends:?}");

    // A frame of a few bytes claims a length of 4 GiB.
    let mut long = body.to_vec();
    long[..4].fill(0xff);
    assert!(matches!(decoded(&long), Err(WireError::Malformed(_))));
    for reply in [&[][..], &[0], &[9, 0]] {
        assert!(AppendReply::<TestConfig>::decode(reply).is_err());
        assert!(TransferReply::decode::<TestConfig>(reply).is_err());
        assert!(SnapshotOfferReply::<VoteOf<TestConfig>>::decode(reply).is_err());
    }
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        drop(decoded(&bytes));
        drop(AppendReply::<TestConfig>::decode(&bytes));
        drop(decode_vote::<TestConfig>(method::VOTE, &bytes));
        drop(decode_vote::<TestConfig>(method::TRANSFER_VOTE, &bytes));
        drop(VoteReply::<TestConfig>::decode(&bytes));
        drop(TransferRequest::<TestConfig>::decode(&bytes));
        drop(TransferReply::decode::<TestConfig>(&bytes));
        drop(SnapshotHead::<TestConfig>::decode(&bytes));
        drop(SnapshotReply::<TestConfig>::decode(&bytes));
        drop(SnapshotOfferRequest::<TestConfig>::decode(&bytes));
        drop(SnapshotOfferReply::<VoteOf<TestConfig>>::decode(&bytes));
    }

    #[test]
    fn split_frames_reassemble_into_the_request(
        sizes in proptest::collection::vec(0..60_usize, 0..40), frame in 90..400_usize,
    ) {
        let entries: Vec<_> = (10..)
            .zip(&sizes)
            .map(|(index, size)| entry(3, 1, index, &"x".repeat(*size)))
            .collect();
        let request = AppendEntriesRequest::<TestConfig> {
            vote: leader_vote(3, 1),
            prev_log_id: Some(log_id(2, 1, 9)),
            entries: entries.clone(),
            leader_commit: Some(log_id(2, 1, 8)),
        };
                let mut frames = AppendSplitter::new(request, limits(frame, 1_000));
        let mut prev = Some(log_id(2, 1, 9));
        let mut got = Vec::new();
        let mut closed = false;
        while let Some(part) = frames.next_frame().unwrap() {
            assert!(!closed && part.body.len() <= frame);
            let back = decoded(&part.body).unwrap();
            assert_eq!((&back.prev_log_id, &part.prev), (&prev, &prev));
            assert_eq!(back.leader_commit, Some(log_id(2, 1, 8)));
            got.extend(back.entries);
            prev = part.last;
            closed = part.closes;
        }
        assert!(closed && frames.unsendable().is_none());
        assert_eq!(got, entries);
    }
}

fn too_large(index: u64, size: usize, limit: usize) -> UnsendableEntry {
    UnsendableEntry::TooLarge(OversizedEntry { index, size, limit })
}

#[test]
fn entry_at_the_limit_is_sent_and_a_larger_one_stops_the_frames() {
    // An entry with n bytes of text, from 32 to 255, encodes to n + 8 bytes here.
    let request = |last: usize| {
        append_request(
            leader_vote(3, 1),
            None,
            vec![
                entry(3, 1, 0, "ok"),
                entry(3, 1, 1, &"x".repeat(last)),
                entry(3, 1, 2, ""),
            ],
        )
    };
    let limits = limits(1_000, 108);
    let mut frames = AppendSplitter::new(request(100), limits);
    let frame = frames.next_frame().unwrap().unwrap();
    assert!(frame.closes && frames.next_frame().unwrap().is_none());
    assert_eq!(
        (frame.last, frames.unsendable().cloned()),
        (Some(log_id(3, 1, 2)), None)
    );

    let mut frames = AppendSplitter::new(request(101), limits);
    let frame = frames.next_frame().unwrap().unwrap();
    assert_eq!(
        frame.last,
        Some(log_id(3, 1, 0)),
        "earlier entries are still sent"
    );
    assert_eq!(frames.unsendable(), Some(&too_large(1, 109, 108)));
    assert!(frames.next_frame().unwrap().is_none());
}

#[test]
fn an_entry_that_no_frame_can_hold_stops_the_frames() {
    let request = append_request(
        leader_vote(3, 1),
        Some(log_id(3, 1, 3)),
        vec![entry(3, 1, 4, &"x".repeat(100))],
    );
    // The header takes 4 + 8 bytes, and the entry 4 + 108.
    let mut frames = AppendSplitter::new(request.clone(), limits(124, 1_000));
    assert_eq!(frames.next_frame().unwrap().unwrap().body.len(), 124);

    let mut frames = AppendSplitter::new(request, limits(123, 1_000));
    assert!(frames.next_frame().unwrap().is_none());
    assert_eq!(frames.unsendable(), Some(&too_large(4, 108, 107)));
}
