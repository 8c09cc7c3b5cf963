//! Readable descriptions of transport events.

use std::collections::HashSet;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{Event, SnapshotDirection};

use super::EVENTS_KEPT_MAX;
use super::description::Told;
use super::description::Weight::{Alarm, Detail, News, Warning};

/// Describes transport events, and leaves out the repetitions of a failure that is being retried.
#[derive(Default)]
pub(super) struct Describer {
    /// The failures that have already been described. The set is cleared when a link comes up or
    /// the credentials load successfully.
    described: HashSet<String>,
}

impl Describer {
    pub(super) fn describe(&mut self, event: &Event) -> Option<Told> {
        let told = describe(event)?;
        let failure = match event {
            Event::LinkUp { .. } | Event::CredentialsRead { problem: None } => {
                self.described.clear();
                return Some(told);
            }
            Event::LinkDown { .. }
            | Event::GoingAway { .. }
            | Event::SnapshotSent { .. }
            | Event::SnapshotReceived { .. } => return Some(told),
            // Leave the port out of the key, because it differs from one attempt to the next.
            Event::CertificateRefused {
                address, detail, ..
            } => format!("{} {detail}", address.ip()),
            _ => told.what.clone(),
        };
        if self.described.len() == EVENTS_KEPT_MAX {
            self.described.clear();
        }
        let is_new = self.described.insert(failure);
        if is_new { Some(told) } else { None }
    }
}

fn describe(event: &Event) -> Option<Told> {
    let told = match event {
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
            Told::new(
                News,
                format!("link to node {peer} established after {took} ms"),
            )
        }
        Event::LinkDown { peer, reason, .. } => {
            Told::new(Warning, format!("no link to node {peer}: {reason}"))
        }
        Event::GoingAway { peer } => Told::new(News, format!("node {peer} is shutting down")),
        Event::DialFailed { peer, reason, .. } => {
            Told::new(Detail, format!("node {peer} cannot be reached: {reason}"))
        }
        Event::BatchesLost { peer, pause } => {
            let what = format!(
                "the link to node {peer} loses batches, and sends single datagrams for {pause:?}"
            );
            Told::new(Detail, what)
        }
        Event::DuplicateNode { peer, newcomer } => {
            let what = format!("another process at {newcomer} claims to be node {peer}");
            Told::new(Alarm, what)
        }
        other => refusal(other)
            .or_else(|| credentials(other))
            .or_else(|| snapshot(other))
            .unwrap_or_else(|| rare(other)),
    };
    Some(told)
}

/// Describes an event in which a connection was refused or a peer was evicted. Returns `None` for
/// all other events.
fn refusal(event: &Event) -> Option<Told> {
    Some(match event {
        Event::Parked { peer, code } => {
            let what = format!(
                "node {peer} refused this node with a fatal error: {}",
                code.label()
            );
            Told::new(Alarm, what)
        }
        Event::Refused {
            peer, code, detail, ..
        } => {
            let what = format!("node {peer} was refused: {} ({detail})", code.label());
            Told::new(Warning, what)
        }
        Event::RefusedByPeer { peer, code, .. } => {
            let what = format!("node {peer} refused this node: {}", code.label());
            Told::new(Warning, what)
        }
        Event::Evicted { peer, code, .. } => {
            Told::new(Alarm, format!("node {peer} was evicted: {}", code.label()))
        }
        _ => return None,
    })
}

fn credentials(event: &Event) -> Option<Told> {
    Some(match event {
        Event::CredentialsRead { problem: None } => Told::new(News, "the credentials were loaded"),
        Event::CredentialsRead {
            problem: Some(problem),
        } => {
            let what = format!("the new credentials cannot be used: {problem}");
            Told::new(Alarm, what)
        }
        Event::CrlDue { issuer, .. } => {
            let what = format!("the CRL of {issuer} is due for renewal");
            Told::new(Alarm, what)
        }
        Event::CertificateRefused {
            address, detail, ..
        } => {
            let what = format!("a certificate from {address} was refused: {detail}");
            Told::new(Warning, what)
        }
        _ => return None,
    })
}

fn snapshot(event: &Event) -> Option<Told> {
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
    Some(Told::new(Detail, what))
}

/// Describes an uncommon event using only the event's name. Its details appear in the node's log.
fn rare(event: &Event) -> Told {
    let weight = match event {
        Event::OriginMismatch { .. }
        | Event::EntryTooLarge { .. }
        | Event::EntryUndecodable { .. }
        | Event::HandlerPanicked { .. } => Alarm,
        Event::SocketBufferSmall { .. } | Event::FamilyMismatch { .. } => Warning,
        _ => Detail,
    };
    Told::new(weight, event.name().replace('_', " "))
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
