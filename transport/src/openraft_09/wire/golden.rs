//! Golden tests that detect changes to the bytes of any message, and tests for invalid input.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft09::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft09::{
    CommittedLeaderId, EmptyNode, Entry, EntryPayload, Membership, SnapshotMeta, StoredMembership,
};

use super::*;
use crate::raft_common::codec::{Codec, RaftCodec};
use crate::raft_common::host_value::{EntryDecoder, LeaderLog};
use crate::raft_common::wire::{self, FrameLimits, SnapshotOfferReply, UnsendableEntry, encode};

openraft09::declare_raft_types!(
    /// A type config whose commands and responses are strings.
    TestConfig: SnapshotData = std::io::Cursor<Vec<u8>>, Node = EmptyNode
);

const LIMITS: FrameLimits = FrameLimits {
    frame_bytes: 212,
    request_bytes: 212,
    entry_bytes: 115,
};

fn log_id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 2), index)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn request(texts: &[&str]) -> AppendEntriesRequest<TestConfig> {
    let entries = texts.iter().zip(8..);
    AppendEntriesRequest {
        vote: Vote::new_committed(4, 2),
        prev_log_id: Some(log_id(3, 7)),
        entries: entries
            .map(|(text, index)| Entry {
                log_id: log_id(4, index),
                payload: EntryPayload::Normal((*text).to_owned()),
            })
            .collect(),
        leader_commit: Some(log_id(3, 6)),
    }
}

fn whole(request: &AppendEntriesRequest<TestConfig>) -> Bytes {
    match encode_append(request, LIMITS, &LeaderLog::default()) {
        Ok(AppendFrame::Whole(bytes)) => bytes,
        other => panic!("{other:?}"),
    }
}

/// Protocol rules V1, R18: an append request encodes to the expected bytes and decodes again.
#[test]
fn append_frames_match_golden_bytes() {
    let request = request(&["a", "bc"]);
    let frame = whole(&request);
    assert_eq!(
        hex(&frame),
        "0b00000004020101030207010302063d0000000082a66c6f675f696482a96c65616465725f696482a4746572\
         6d04a76e6f64655f696402a5696e64657808a77061796c6f616481a64e6f726d616ca1613e0000000082a66c\
         6f675f696482a96c65616465725f696482a47465726d04a76e6f64655f696402a5696e64657809a77061796c\
         6f616481a64e6f726d616ca26263"
    );
    let back = decode_append::<TestConfig>(&frame, EntryDecoder::default()).unwrap();
    assert_eq!(
        (back.vote, back.prev_log_id),
        (request.vote, request.prev_log_id)
    );
    assert_eq!(
        (back.entries, back.leader_commit),
        (request.entries, request.leader_commit)
    );
}

/// Protocol rules V1, R18: a heartbeat is encoded as just the header of an append frame.
#[test]
fn a_heartbeat_is_an_append_without_entries() {
    let request = request(&[]);
    let head = encode_head(&request).unwrap();
    assert_eq!(head, whole(&request));
    assert_eq!(hex(&head), "0b0000000402010103020701030206");
}

/// Protocol rule R18: a request of exactly the frame size limit fits in one frame. If the request
/// is one byte larger, the encoder reports how many of its entries fit.
#[test]
fn oversized_request_reports_how_many_entries_fit() {
    let texts = |length: usize| "x".repeat(length);
    // The header takes 15 bytes, and each entry takes 65 bytes plus its text.
    let (first, at, past) = (texts(35), texts(32), texts(33));
    assert_eq!(whole(&request(&[&first, &at])).len(), 212);
    let frame = encode_append(&request(&[&first, &past]), LIMITS, &LeaderLog::default()).unwrap();
    assert!(matches!(frame, AppendFrame::TooMany(1)), "{frame:?}");
    // An entry near the limit is sent without field names, and then takes 5 bytes plus its text.
    whole(&request(&[&texts(110)]));
    let frame = encode_append(&request(&[&texts(111)]), LIMITS, &LeaderLog::default()).unwrap();
    let AppendFrame::Unsendable(UnsendableEntry::TooLarge(entry)) = frame else {
        panic!("{frame:?}");
    };
    assert_eq!((entry.index, entry.size, entry.limit), (8, 116, 115));
    let frame =
        encode_append(&request(&["a", &texts(111)]), LIMITS, &LeaderLog::default()).unwrap();
    assert!(matches!(frame, AppendFrame::TooMany(1)), "{frame:?}");
}

/// Protocol rules V1, R18: vote requests, vote responses and append responses encode to the
/// expected bytes.
#[test]
fn votes_and_append_responses_match_golden_bytes() {
    let vote = VoteRequest::new(Vote::new(5, 3), Some(log_id(4, 9)));
    let bytes = encode(&VoteRequestBody::from(vote.clone())).unwrap();
    assert_eq!(hex(&bytes), "05030001040209");
    assert_eq!(VoteRequestBody::<u64>::decode(&bytes).unwrap(), vote);

    let answer = VoteResponse::new(Vote::new(5, 3), None, true);
    let bytes = encode(&VoteReply::from(answer.clone())).unwrap();
    assert_eq!(hex(&bytes), "0503000100");
    assert_eq!(VoteReply::<u64>::decode(&bytes).unwrap(), answer);

    let replies = [
        (AppendReply::Matched(Some(log_id(4, 9))), "0101040209"),
        (AppendReply::Conflict, "02"),
        (
            AppendReply::HigherVote(Vote::new_committed(6, 1)),
            "03060101",
        ),
    ];
    for (reply, expected) in replies {
        let bytes = reply.encode().unwrap();
        assert_eq!(hex(&bytes), expected);
        assert_eq!(AppendReply::decode(&bytes).unwrap(), reply);
    }
}

fn meta() -> SnapshotMeta<u64, EmptyNode> {
    let voters = BTreeSet::from([1, 2]);
    let nodes = BTreeMap::from([(1, EmptyNode {}), (2, EmptyNode {})]);
    let membership = Membership::new(vec![voters], nodes);
    SnapshotMeta {
        last_log_id: Some(log_id(4, 9)),
        last_membership: StoredMembership::new(Some(log_id(1, 1)), membership),
        snapshot_id: "s".to_owned(),
    }
}

/// Protocol rules V1, R18: the snapshot header, its response, and the request that asks how much of
/// a snapshot the receiver has all encode to the expected bytes.
#[test]
fn snapshot_messages_match_golden_bytes() {
    let head = SnapshotHead::new(Vote::new_committed(4, 2), meta(), 1_000, 500);
    let bytes = wire::encode_head(&head).unwrap();
    assert_eq!(
        hex(&bytes),
        "0086a4766f746582a96c65616465725f696482a47465726d04a76e6f64655f696402a9636f6d6d6974746564\
         c3ab6c6173745f6c6f675f696482a96c65616465725f696482a47465726d04a76e6f64655f696402a5696e64\
         657809af6c6173745f6d656d6265727368697082a66c6f675f696482a96c65616465725f696482a47465726d\
         01a76e6f64655f696402a5696e64657801aa6d656d6265727368697082a7636f6e6669677391920102a56e6f\
         6465738201800280ab736e617073686f745f6964a173a66c656e677468cd03e8a66f6666736574cd01f4"
    );
    let back = SnapshotHead::<u64, EmptyNode>::decode(&bytes).unwrap();
    assert_eq!(back.into_parts(), (Vote::new_committed(4, 2), meta()));

    let question = SnapshotOfferRequest {
        vote: Vote::new_committed(4, 2),
        last_log_id: Some(log_id(4, 9)),
        length: 1_000,
        discard: true,
    };
    let bytes = encode(&question).unwrap();
    assert_eq!(hex(&bytes), "04020101040209fbe80301");
    assert_eq!(
        SnapshotOfferRequest::<u64>::decode(&bytes).unwrap().length,
        1_000
    );

    let reply = SnapshotReply::<u64>::from(SnapshotResponse {
        vote: Vote::new_committed(4, 2),
    });
    assert_eq!(hex(&encode(&reply).unwrap()), "040201");
}

/// Protocol rule R12: decoding rejects messages that no correct node would send.
#[test]
fn implausible_messages_are_refused() {
    let mut gap = request(&["a", "b"]);
    gap.entries[1].log_id.index = 10;
    assert!(
        decode_append::<TestConfig>(&whole(&gap), EntryDecoder::default()).is_err(),
        "a gap"
    );
    let mut candidate = request(&[]);
    candidate.vote = Vote::new(4, 2);
    assert!(decode_append::<TestConfig>(&whole(&candidate), EntryDecoder::default()).is_err());
    let mut empty = request(&["a"]);
    empty.entries[0].payload = EntryPayload::Membership(Membership::new(vec![BTreeSet::new()], ()));
    assert!(decode_append::<TestConfig>(&whole(&empty), EntryDecoder::default()).is_err());

    let leader = VoteRequest::new(Vote::new_committed(5, 3), None);
    assert!(
        VoteRequestBody::<u64>::decode(&encode(&VoteRequestBody::from(leader)).unwrap()).is_err()
    );
    // A snapshot from a later term than its leader, and one whose offset is past the end.
    for (term, offset) in [(3, 0), (4, 1_001)] {
        let head = SnapshotHead::new(Vote::new_committed(term, 2), meta(), 1_000, offset);
        assert!(
            SnapshotHead::<u64, EmptyNode>::decode(&wire::encode_head(&head).unwrap()).is_err()
        );
    }
}

/// Protocol rule R8: an append response is passed to openraft only if it is consistent with the
/// entries that were sent. An inconsistent response could make openraft panic.
#[test]
fn response_is_validated_against_the_sent_range() {
    let sent = AppendRange {
        vote: Vote::new_committed(4, 2),
        prev: Some(log_id(3, 7)),
        last: Some(log_id(4, 9)),
    };
    let judge = |reply: AppendReply<u64>| reply.judge(&sent, sent.last.as_ref()).ok();
    let partial = |index| {
        Some(AppendEntriesResponse::PartialSuccess(Some(log_id(
            4, index,
        ))))
    };
    assert_eq!(
        judge(AppendReply::Matched(sent.last)),
        Some(AppendEntriesResponse::Success)
    );
    assert_eq!(judge(AppendReply::Matched(Some(log_id(4, 8)))), partial(8));
    assert_eq!(judge(AppendReply::Matched(Some(log_id(4, 10)))), None);
    assert_eq!(judge(AppendReply::Matched(Some(log_id(3, 6)))), None);
    assert_eq!(
        judge(AppendReply::Conflict),
        Some(AppendEntriesResponse::Conflict)
    );
    let higher = Vote::new(5, 1);
    let expected = Some(AppendEntriesResponse::HigherVote(higher));
    assert_eq!(judge(AppendReply::HigherVote(higher)), expected);
    assert_eq!(judge(AppendReply::HigherVote(Vote::new(3, 3))), None);
    // Only a prefix of the current request was sent.
    let more = AppendReply::Matched(sent.last).judge(&sent, Some(&log_id(4, 12)));
    assert_eq!(more.ok(), partial(9));
    let first = AppendRange { prev: None, ..sent };
    let conflict = AppendReply::Conflict.judge(&first, first.last.as_ref());
    assert!(conflict.is_err());
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        drop(decode_append::<TestConfig>(&bytes, EntryDecoder::default()));
        drop(AppendReply::<u64>::decode(&bytes));
        drop(VoteRequestBody::<u64>::decode(&bytes));
        drop(VoteReply::<u64>::decode(&bytes));
        drop(SnapshotHead::<u64, EmptyNode>::decode(&bytes));
        drop(SnapshotOfferRequest::<u64>::decode(&bytes));
        drop(SnapshotOfferReply::<Vote<u64>>::decode(&bytes));
        drop(RaftCodec::decode::<SnapshotReply<u64>>(&bytes));
    }
}
