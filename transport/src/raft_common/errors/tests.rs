//! Checks which kind of error (`Verdict`) openraft receives for every error variant.

use super::*;
use crate::raft_common::codec::CodecError;
use crate::{NodeId, UnreachableReason};

pub(crate) const GROUP: GroupId = GroupId::new(3);
pub(crate) const ROUTE: Route = Route {
    own: 1,
    target: 2,
    group: GROUP,
};
const PURPOSES: [Purpose; 4] = [
    Purpose::Append,
    Purpose::Vote,
    Purpose::TransferLeader,
    Purpose::Snapshot,
];

pub(crate) fn peer() -> NodeId {
    NodeId::new(2).unwrap()
}

fn unreachable(reason: UnreachableReason) -> CallError {
    CallError::Unreachable {
        peer: peer(),
        group: GROUP,
        address: None,
        reason,
    }
}

fn refusal(code: RefusalCode) -> CallError {
    CallError::Refused {
        peer: peer(),
        group: GROUP,
        refusal: Refusal::new(code, "no"),
    }
}

pub(crate) fn timeout() -> CallError {
    let limit = Duration::from_millis(150);
    CallError::Timeout {
        peer: peer(),
        group: GROUP,
        address: None,
        limit,
    }
}

/// A test case. It holds a transport error and the two kinds of error that openraft should receive
/// for it. The first applies to most RPCs, and the second to a snapshot transfer.
pub(crate) type Row = (CallError, Verdict, Verdict);

/// Returns one test case for each reason why a peer can be unreachable.
fn not_sent() -> Vec<Row> {
    [
        UnreachableReason::Unknown,
        UnreachableReason::Down("refused".to_owned()),
        UnreachableReason::Dialling,
        UnreachableReason::LaneFull {
            lane: "append",
            limit: 1,
            unit: "streams",
        },
        UnreachableReason::Suspended,
        UnreachableReason::ShuttingDown,
        UnreachableReason::Myself,
    ]
    .map(|reason| {
        (
            unreachable(reason),
            Verdict::Unreachable,
            Verdict::Unreachable,
        )
    })
    .into()
}

/// Returns one test case for each refusal code.
fn refused_rows() -> Vec<Row> {
    use Verdict::{Network, Timeout, Unreachable};
    [
        (RefusalCode::UnknownGroup, Unreachable, Unreachable),
        (RefusalCode::UnknownMethod, Unreachable, Unreachable),
        (RefusalCode::Undecodable, Unreachable, Unreachable),
        (RefusalCode::TooLarge, Unreachable, Unreachable),
        (RefusalCode::Busy, Unreachable, Unreachable),
        (RefusalCode::DeadlinePassed, Timeout, Unreachable),
        (RefusalCode::OriginMismatch, Unreachable, Unreachable),
        (RefusalCode::HandlerPanicked, Unreachable, Unreachable),
        (RefusalCode::Stopped, Unreachable, Unreachable),
        (RefusalCode::ShuttingDown, Unreachable, Unreachable),
        (RefusalCode::Corrupt, Unreachable, Unreachable),
        (RefusalCode::Internal, Unreachable, Unreachable),
        (RefusalCode::NotResumable, Network, Network),
        (RefusalCode::OtherOpenraft, Unreachable, Unreachable),
        (RefusalCode::Application(1), Unreachable, Unreachable),
    ]
    .map(|(code, verdict, for_a_snapshot)| (refusal(code), verdict, for_a_snapshot))
    .into()
}

/// Returns test cases that cover every kind of `CallError`.
pub(crate) fn table() -> Vec<Row> {
    use Verdict::{LocalStorage, Network, Timeout, Unreachable};
    let (peer, group) = (peer(), GROUP);
    let cut = |end| CallError::Cut {
        peer,
        group,
        address: None,
        end,
        reason: "reset".to_owned(),
    };
    let too_large = CallError::TooLarge {
        peer,
        group,
        size: 2,
        limit: 1,
    };
    let source = CallError::Source {
        peer,
        group,
        reason: "disk".to_owned(),
    };
    let mut rows = not_sent();
    rows.extend(refused_rows());
    rows.extend([
        (cut(LinkEnd::Lost), Unreachable, Unreachable),
        (cut(LinkEnd::Replaced), Network, Network),
        (cut(LinkEnd::StreamOnly), Network, Network),
        (timeout(), Timeout, Unreachable),
        (too_large, Unreachable, Unreachable),
        (source, Unreachable, LocalStorage),
    ]);
    rows
}

#[test]
fn every_transport_error_has_the_expected_verdict() {
    for (error, expected, for_a_snapshot) in table() {
        for purpose in PURPOSES {
            let expected = if purpose == Purpose::Snapshot {
                for_a_snapshot
            } else {
                expected
            };
            assert_eq!(verdict(purpose, &error), expected, "{purpose:?}: {error}");
        }
    }
}

/// Returns example `RaftCallError` values, each with the kind of error that openraft should receive
/// for it.
pub(crate) fn own_errors() -> [(RaftCallError, Verdict); 8] {
    let entry = OversizedEntry {
        index: 9,
        size: 20,
        limit: 10,
    };
    let limit = Duration::from_secs(5);
    [
        (
            ROUTE.unsendable(UnsendableEntry::TooLarge(entry)),
            Verdict::Unreachable,
        ),
        (RaftCallError::NoPeer(ROUTE), Verdict::Unreachable),
        (
            RaftCallError::StillUnreachable {
                route: ROUTE,
                waited: limit,
            },
            Verdict::Unreachable,
        ),
        (
            ROUTE.wire(WireError::Malformed("no tag")),
            Verdict::Unreachable,
        ),
        (
            ROUTE.wire(CodecError::Trailing { rest: 1 }),
            Verdict::Unreachable,
        ),
        (
            RaftCallError::PrefixMismatch {
                route: ROUTE,
                length: 9,
            },
            Verdict::Network,
        ),
        (
            RaftCallError::OfferChanged {
                route: ROUTE,
                length: 9,
            },
            Verdict::Network,
        ),
        (RaftCallError::SessionEnded(ROUTE), Verdict::Network),
    ]
}

#[test]
fn raft_call_errors_have_the_expected_verdict_and_message() {
    for (error, expected) in own_errors() {
        assert_eq!(error.verdict(), expected, "{error}");
    }
    let texts = [
        "entry 9 of group 3 has 20 bytes, but node 2 accepts at most 10",
        "node 2 is not a valid peer of node 1 (group 3)",
        "node 2 of group 3 is still unreachable after 5s",
        "failed to encode or decode a message of group 3 for node 2",
        "failed to encode or decode a message of group 3 for node 2",
        "node 2 had a different partial snapshot of group 3: the first 9 bytes do not match",
        "node 2 no longer offers the same first 9 bytes of the snapshot of group 3",
        "node 2 ended an append session of group 3 with requests unanswered",
    ];
    assert_eq!(own_errors().map(|(error, _)| error.to_string()), texts);
}
