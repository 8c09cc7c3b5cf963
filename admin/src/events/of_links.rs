//! Readable descriptions of transport events.

use std::collections::HashSet;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{Event, SnapshotDirection};

use super::EVENTS_KEPT_MAX;
use super::told::Weight::{Alarm, Detail, News, Warning};
use super::told::{Told, Weight};

type Words = (Weight, String);

/// Describes transport events, and leaves out the repetitions of a failure that is being retried.
#[derive(Default)]
pub(super) struct Describer {
    /// The failures that have been described since a link or the credentials last changed for the better.
    told: HashSet<String>,
}

impl Describer {
    pub(super) fn describe(&mut self, event: &Event) -> Option<Told> {
        let told = describe(event)?;
        let failure = match event {
            Event::LinkUp { .. } | Event::CredentialsRead { problem: None } => {
                self.told.clear();
                return Some(told);
            }
            Event::LinkDown { .. }
            | Event::GoingAway { .. }
            | Event::SnapshotSent { .. }
            | Event::SnapshotReceived { .. } => return Some(told),
            // The port differs from one attempt to the next.
            Event::CertificateRefused {
                address, detail, ..
            } => format!("{} {detail}", address.ip()),
            _ => told.what.clone(),
        };
        if self.told.len() == EVENTS_KEPT_MAX {
            self.told.clear();
        }
        self.told.insert(failure).then_some(told)
    }
}

fn describe(event: &Event) -> Option<Told> {
    let (weight, what) = match event {
        // These occur on every call or every second, so only the metrics count them.
        Event::LaneFull { .. } | Event::SnapshotProgress { .. } => return None,
        // Two nodes have dialled each other at the same time, which is routine.
        Event::Refused { code, .. } | Event::RefusedByPeer { code, .. }
            if *code == CloseCode::Superseded =>
        {
            return None;
        }
        Event::LinkUp { peer, took, .. } => {
            let took = took.as_millis();
            (
                News,
                format!("link to node {peer} established after {took} ms"),
            )
        }
        Event::LinkDown { peer, reason, .. } => {
            (Warning, format!("no link to node {peer}: {reason}"))
        }
        Event::GoingAway { peer } => (News, format!("node {peer} is shutting down")),
        Event::DialFailed { peer, reason, .. } => {
            (Detail, format!("node {peer} cannot be reached: {reason}"))
        }
        Event::BatchesLost { peer, pause } => {
            let what = format!(
                "the link to node {peer} loses batches, and sends single datagrams for {pause:?}"
            );
            (Detail, what)
        }
        Event::DuplicateNode { peer, newcomer } => {
            let what = format!("another process at {newcomer} claims to be node {peer}");
            (Alarm, what)
        }
        other => refusal(other)
            .or_else(|| credentials(other))
            .or_else(|| snapshot(other))
            .unwrap_or_else(|| rare(other)),
    };
    Some(Told::new(weight, what))
}

/// Describes an event in which a connection was refused or a peer was evicted. Returns `None` for
/// all other events.
fn refusal(event: &Event) -> Option<Words> {
    Some(match event {
        Event::Parked { peer, code } => {
            let what = format!(
                "node {peer} refused this node with a fatal error: {}",
                code.label()
            );
            (Alarm, what)
        }
        Event::Refused {
            peer, code, detail, ..
        } => {
            let what = format!("node {peer} was refused: {} ({detail})", code.label());
            (Warning, what)
        }
        Event::RefusedByPeer { peer, code, .. } => {
            let what = format!("node {peer} refused this node: {}", code.label());
            (Warning, what)
        }
        Event::Evicted { peer, code, .. } => {
            (Alarm, format!("node {peer} was evicted: {}", code.label()))
        }
        _ => return None,
    })
}

fn credentials(event: &Event) -> Option<Words> {
    Some(match event {
        Event::CredentialsRead { problem: None } => {
            (News, "the credentials were loaded".to_owned())
        }
        Event::CredentialsRead {
            problem: Some(problem),
        } => {
            let what = format!("the new credentials cannot be used: {problem}");
            (Alarm, what)
        }
        Event::CrlDue { issuer, .. } => {
            let what = format!("the CRL of {issuer} is due for renewal");
            (Alarm, what)
        }
        Event::CertificateRefused {
            address, detail, ..
        } => {
            let what = format!("a certificate from {address} was refused: {detail}");
            (Warning, what)
        }
        _ => return None,
    })
}

fn snapshot(event: &Event) -> Option<Words> {
    let what = match event {
        Event::SnapshotSent { peer, bytes, .. } => {
            format!("sent a snapshot of {bytes} bytes to node {peer}")
        }
        Event::SnapshotReceived { peer, bytes, .. } => {
            format!("received a snapshot of {bytes} bytes from node {peer}")
        }
        Event::SnapshotFailed {
            peer,
            direction,
            reason,
            ..
        } => {
            let way = match direction {
                SnapshotDirection::Sent => "to",
                _ => "from",
            };
            format!("a snapshot transfer {way} node {peer} failed: {reason}")
        }
        _ => return None,
    };
    Some((Detail, what))
}

/// Describes an uncommon event using only the event's name. Its details appear in the node's log.
fn rare(event: &Event) -> Words {
    let weight = match event {
        Event::OriginMismatch { .. }
        | Event::EntryTooLarge { .. }
        | Event::EntryUndecodable { .. }
        | Event::HandlerPanicked { .. } => Alarm,
        Event::SocketBufferSmall { .. } | Event::FamilyMismatch { .. } => Warning,
        _ => Detail,
    };
    (weight, event.name().replace('_', " "))
}

#[cfg(test)]
mod tests {
    use quicraft_transport::{GroupId, NodeId};

    use super::*;

    #[test]
    fn frequent_events_are_skipped_and_rare_ones_described_by_name() {
        let (peer, group) = (NodeId::new(2).unwrap(), GroupId::new(7));
        let (direction, bytes, length) = (SnapshotDirection::Sent, 1, 2);
        let progress = Event::SnapshotProgress {
            peer,
            group,
            direction,
            bytes,
            length,
        };
        assert_eq!(describe(&progress), None);
        let sent = describe(&Event::SnapshotSent { peer, group, bytes }).unwrap();
        assert_eq!(sent.what, "sent a snapshot of 1 bytes to node 2");
        let panicked = describe(&Event::HandlerPanicked { peer, group }).unwrap();
        assert_eq!(panicked, Told::new(Alarm, "handler panicked"));
    }

    #[test]
    fn retried_failure_is_described_again_only_after_something_has_improved() {
        let mut describer = Describer::default();
        let mut is_told = |event: &Event| describer.describe(event).is_some();
        let failed = |peer| Event::DialFailed {
            peer: NodeId::new(peer).unwrap(),
            address: None,
            reason: "no answer".to_owned(),
            retry_in: std::time::Duration::ZERO,
        };
        let told = [2, 3, 2, 3].map(|peer| is_told(&failed(peer)));
        assert_eq!(told, [true, true, false, false]);
        assert!(is_told(&Event::CredentialsRead { problem: None }));
        assert!(is_told(&failed(2)));
    }
}
