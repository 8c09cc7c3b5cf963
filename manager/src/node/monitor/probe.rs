//! The health probe, with which a node learns about the quorums and disks of its peers.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{CallError, RefusalCode, TransportHandle};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::quorum::Evidence;
use crate::GroupStatus;
use crate::observation::peers::{Condition, Disk};
use crate::requests::control::{call, method};

/// The body of the response to a health probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerReport {
    /// The groups that the node leads, by group ID. The values are the age of the latest evidence
    /// of a quorum in milliseconds, and the commit index. Sleeping groups are left out if every
    /// follower has the whole log.
    pub(super) led: BTreeMap<u64, (u32, Option<u64>)>,
    /// The nodes that are low on disk space, among the node itself and the nodes that it probes.
    pub(super) low_on_space: Vec<u64>,
    /// Whether one of the node's disks is stalled.
    pub(super) is_stalled: bool,
    /// The reasons in the node's health report that need an operator's attention.
    pub(super) concerns: Vec<String>,
}

/// A peer's response to a health probe.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) received: Instant,
    /// The peer's report, or `None` if the peer does not serve health probes.
    pub(super) report: Option<PeerReport>,
    /// The peer's condition, until it is moved to the table. It is empty if the peer has no cluster.
    pub(super) condition: Condition,
}

impl Response {
    pub(super) fn new(report: Option<PeerReport>) -> Self {
        Self {
            received: Instant::now(),
            report,
            condition: Condition::default(),
        }
    }

    /// Returns the state of the disks of `peer`, which sent this response.
    pub(super) fn disk(&self, peer: u64) -> Disk {
        Disk::new(self.is_stalled(), self.low_on_space().contains(&peer))
    }

    /// Returns the evidence that `peer`, which sent this response, leads `group` with a quorum.
    pub(super) fn evidence(&self, peer: u64, group: &GroupStatus) -> Option<Evidence> {
        let (age, committed) = match &self.report {
            Some(report) => *report.led.get(&group.id.get())?,
            // A leader that cannot report its quorums is trusted for as long as it responds.
            None if group.leader == Some(peer) => (0, None),
            None => return None,
        };
        let age = Duration::from_millis(age.into());
        let at = self.received.checked_sub(age)?;
        Some(Evidence { at, committed })
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_stalled)
    }

    pub(super) fn low_on_space(&self) -> &[u64] {
        self.report
            .as_ref()
            .map_or(&[], |report| &report.low_on_space)
    }
}

/// Probes `peer`. Returns `None` if the peer does not respond by `deadline`.
pub(super) async fn send(
    transport: &TransportHandle,
    peer: u64,
    deadline: Instant,
) -> Option<Response> {
    // Protocol rule M14.
    match call(transport, peer, method::CONDITION, Bytes::new(), deadline).await {
        Ok(reply) => {
            let (report, condition) = decode_condition(&reply).ok()?;
            Some(Response {
                condition,
                ..Response::new(Some(report))
            })
        }
        Err(error) if is_unknown_method(&*error) => Some(Response::new(None)),
        Err(_) => None,
    }
}

/// Decodes the response to `CONDITION`.
fn decode_condition(reply: &[u8]) -> Result<(PeerReport, Condition), CodecError> {
    let (report, condition, doubts) = RaftCodec::decode(reply)?;
    Ok((
        report,
        Condition {
            doubts,
            ..condition
        },
    ))
}

fn is_unknown_method(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(CallError::Refused { refusal, .. }) => refusal.code == RefusalCode::UnknownMethod,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observation::compare::Doubt;
    use crate::requests::forward::encoded;

    /// Protocol rule M14: the doubts follow the condition.
    #[test]
    fn doubts_have_a_stable_encoding() {
        let mut reply = vec![0; 11];
        reply.extend([3, 7, 1, 8, 2, 9, 3]);
        let (_, condition) = decode_condition(&reply).unwrap();
        let expected = [
            (7, Doubt::Disputed),
            (8, Doubt::Damaged),
            (9, Doubt::Outvoted),
        ];
        assert_eq!(condition.doubts, expected.into());
    }

    #[test]
    fn report_has_a_stable_encoding() {
        let report = PeerReport {
            led: BTreeMap::from([(7, (40, Some(9)))]),
            low_on_space: vec![3],
            is_stalled: true,
            concerns: vec!["a".to_owned()],
        };
        let bytes = encoded(&report).unwrap();
        assert_eq!(*bytes, [1, 7, 40, 1, 9, 1, 3, 1, 1, 1, b'a']);
    }
}
