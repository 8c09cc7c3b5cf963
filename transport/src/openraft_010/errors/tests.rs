//! Checks which openraft 0.10 error each kind of failure maps to.

use std::io;
use std::time::Duration;

use openraft::errors::ReplicationClosed;

use super::*;
use crate::openraft_010::testing::TestConfig;
use crate::raft_common::errors::tests::{ROUTE, own_errors, table, timeout};

fn rpc(purpose: Purpose, failure: impl Into<CallFailure>) -> RPCError<TestConfig> {
    rpc_error(&ROUTE.into(), purpose, &failure.into())
}

fn snapshot(failure: impl Into<CallFailure>) -> StreamingError<TestConfig> {
    let meta = SnapshotMetaOf::<TestConfig>::default();
    snapshot_error(&ROUTE.into(), &meta, &failure.into())
}

fn kind(error: &RPCError<TestConfig>) -> Verdict {
    match error {
        RPCError::Timeout(_) => Verdict::Timeout,
        RPCError::Unreachable(_) => Verdict::Unreachable,
        RPCError::Network(_) => Verdict::Network,
        RPCError::RemoteError(remote) => match remote.source {},
    }
}

/// A failure counts as an outage, which makes the next request wait for a link, only if the link to
/// the peer is down. A timeout, or a link that was replaced by a new link, is not an outage,
/// because openraft must react differently to those failures.
#[test]
fn only_a_peer_without_a_link_is_an_outage() {
    let outages = table().into_iter().map(|(error, expected, _)| {
        let outage = is_outage(&error.clone().into());
        // Every outage is reported as `Unreachable`, but not every `Unreachable` is an outage.
        assert!(!outage || expected == Verdict::Unreachable, "{error}");
        (error, outage)
    });
    for (error, outage) in outages {
        let expected = match &error {
            CallError::Unreachable { reason, .. } => {
                !matches!(reason, UnreachableReason::LaneFull { .. })
            }
            CallError::Cut { end, .. } => *end == LinkEnd::Lost,
            _ => false,
        };
        assert_eq!(outage, expected, "{error}");
    }
    for (error, _) in own_errors() {
        let expected = matches!(error, RaftCallError::StillUnreachable { .. });
        assert_eq!(is_outage(&error.into()), expected);
    }
}

#[test]
fn openraft_error_kind_matches_the_verdict() {
    for (error, expected) in own_errors() {
        assert_eq!(kind(&rpc(Purpose::Append, error)), expected);
    }
    for (error, expected, for_a_snapshot) in table() {
        assert_eq!(
            kind(&rpc(Purpose::Vote, error.clone())),
            expected,
            "{error}"
        );
        let streaming = match snapshot(error.clone()) {
            StreamingError::Closed(_) => panic!("only openraft may report `Closed`"),
            StreamingError::StorageError(_) => Verdict::LocalStorage,
            StreamingError::Timeout(_) => Verdict::Timeout,
            StreamingError::Unreachable(_) => Verdict::Unreachable,
            StreamingError::Network(_) => Verdict::Network,
        };
        assert_eq!(streaming, for_a_snapshot, "{error}");
    }
}

#[test]
fn timeout_reports_both_nodes_and_the_duration() {
    let expected = [
        (Purpose::Append, RPCTypes::AppendEntries),
        (Purpose::Vote, RPCTypes::Vote),
        (Purpose::TransferLeader, RPCTypes::TransferLeader),
    ];
    for (purpose, action) in expected {
        let RPCError::Timeout(error) = rpc(purpose, timeout()) else {
            panic!("not a timeout")
        };
        assert_eq!((error.id, error.target, error.action), (1, 2, action));
        assert_eq!(error.timeout, Duration::from_millis(150));
    }
}

#[test]
fn a_cancelled_and_a_failing_snapshot_are_not_network_errors() {
    let error = snapshot(io::Error::other("disk"));
    assert!(matches!(error, StreamingError::StorageError(_)));
    let closed = StreamingError::<TestConfig>::from(ReplicationClosed::new("over"));
    assert!(matches!(closed, StreamingError::Closed(_)));
}
