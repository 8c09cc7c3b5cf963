//! The log message for each transport event.

use std::fmt;
use std::net::SocketAddr;

use quicraft_identity::CrlStage;

use crate::close::CloseClass;
use crate::event::{Event, SnapshotDirection};

/// Formats an event as a sentence for the log.
pub(crate) struct EventText<'a>(pub(crate) &'a Event);

impl fmt::Display for EventText<'_> {
    #[expect(clippy::too_many_lines, reason = "one short arm for each event")]
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::LinkUp { peer, address, dialled, boot, took } => {
                let side = if *dialled { "outgoing" } else { "incoming" };
                write!(f, "connected to node {peer} at {address} in {took:?} ({side}, boot {boot})")
            }
            Event::LinkDown { peer, address, reason, code: _ } => {
                write!(f, "the link to node {peer} at {address} is down: {reason}")
            }
            Event::LinkDraining { peer } => write!(f, "draining a connection to node {peer}"),
            Event::DialFailed { peer, address, reason, retry_in } => {
                let at = at(*address);
                write!(f, "cannot reach node {peer}{at}, backing off for {retry_in:?}: {reason}")
            }
            Event::Parked { peer, code } => write!(
                f,
                "node {peer} refused this node with the fatal code {code}; it will be dialled \
                 only rarely until the cause is fixed"
            ),
            Event::Refused { peer, address, code, detail } => {
                write!(f, "refused node {peer} at {address} with {code}: {detail}")
            }
            Event::Evicted { peer, address, code, detail } => {
                write!(f, "closed the link to node {peer} at {address} with {code}: {detail}")
            }
            Event::KeyPinned { peer, key_hash } => {
                write!(f, "pinned the key of node {peer}, with SHA-256 hash ")?;
                key_hash.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
            Event::CredentialsRead { problem: None } => f.write_str("loaded the credential files"),
            Event::CredentialsRead { problem: Some(problem) } => {
                write!(f, "rejected the credential files, keeping the old credentials: {problem}")
            }
            Event::CrlDue { issuer, next_update, stage } => {
                let state = match stage {
                    CrlStage::Stale => "has expired",
                    CrlStage::Refusing => "is past its grace period, so new links are refused",
                    _ => "expires soon",
                };
                write!(
                    f,
                    "the CRL from {issuer} {state} (next update due at Unix time {next_update}); \
                     install a newer CRL"
                )
            }
            Event::CertificateRefused { address, role, reason, detail } => {
                write!(f, "rejected the certificate of {address} ({role}, {reason}): {detail}")
            }
            Event::RefusedByPeer { peer, code, class } => {
                let next = match class {
                    CloseClass::Retry => "temporary",
                    CloseClass::RetryAfter => "retry later",
                    CloseClass::Fatal => "fatal",
                };
                write!(f, "node {peer} refused this node with {code} ({next}); see its log")
            }
            Event::HandshakeFailed { address, reason } => {
                write!(f, "the handshake with {address} failed: {reason}")
            }
            Event::DuplicateNode { peer, newcomer } => write!(
                f,
                "a second process at {newcomer} claims to be node {peer}; stop one of the two"
            ),
            Event::GoingAway { peer } => write!(f, "node {peer} is shutting down"),
            Event::LaneFull { peer, lane } => {
                write!(f, "the {} lane to node {peer} is full", lane.name())
            }
            Event::OriginMismatch { peer, group, named } => write!(
                f,
                "refused a Raft message for group {group} from node {peer}, because it claims to \
                 be from node {named}"
            ),
            Event::RaftIdMismatch { group, raft, node } => write!(
                f,
                "the Raft instance of group {group} has node ID {raft}, but this node's \
                 certificate is for node {node}; the group responds to no peer until they match"
            ),
            Event::EntryTooLarge { peer, group, index, size, limit } => write!(
                f,
                "cannot replicate entry {index} of group {group} to node {peer}: it has {size} \
                 bytes, and the limit is {limit}"
            ),
            Event::EntryUndecodable { peer, group, index, sent: true, reason } => write!(
                f,
                "node {peer} cannot decode entry {index} of group {group} and needs to be \
                 upgraded: {reason}"
            ),
            Event::EntryUndecodable { peer, group, index, sent: false, reason } => write!(
                f,
                "this node cannot decode entry {index} of group {group} from node {peer} and \
                 needs to be upgraded: {reason}"
            ),
            Event::HandlerPanicked { peer, group } => {
                write!(f, "the handler of group {group} panicked on a call from node {peer}")
            }
            Event::SnapshotBegun { peer, group, direction, offset, length } => write!(
                f,
                "the snapshot of group {group} {} node {peer} starts at byte {offset} of {length}",
                preposition(*direction)
            ),
            Event::SnapshotProgress { peer, group, direction, bytes, length } => write!(
                f,
                "the snapshot of group {group} {} node {peer} is at byte {bytes} of {length}",
                preposition(*direction)
            ),
            Event::SnapshotFailed { peer, group, direction, bytes, length, reason } => write!(
                f,
                "the snapshot of group {group} {} node {peer} failed at byte {bytes} of {length}: \
                 {reason}",
                preposition(*direction)
            ),
            Event::SnapshotSent { peer, group, bytes } => {
                write!(f, "node {peer} installed a snapshot of group {group} ({bytes} bytes)")
            }
            Event::SnapshotReceived { peer, group, bytes } => {
                write!(f, "installed a snapshot of group {group} from node {peer} ({bytes} bytes)")
            }
            Event::SnapshotResumed { peer, group, offset, length } => write!(
                f,
                "the snapshot transfer of group {group} with node {peer} resumes at byte {offset} \
                 of {length}"
            ),
            Event::SocketBufferSmall { wanted, granted } => write!(
                f,
                "the kernel granted socket buffers of {granted} bytes instead of {wanted}; on \
                 Linux, raise net.core.rmem_max and net.core.wmem_max"
            ),
            Event::LowestReleaseChanged { from, to } => {
                let (from, to) = (release(*from), release(*to));
                write!(f, "the lowest release in the cluster changed from {from} to {to}")
            }
            Event::FamilyMismatch { peer } => write!(
                f,
                "node {peer} has only IPv6 addresses, but the socket is IPv4; bind it to [::]"
            ),
        }
    }
}

fn at(address: Option<SocketAddr>) -> String {
    address.map_or_else(String::new, |address| format!(" at {address}"))
}

const fn preposition(direction: SnapshotDirection) -> &'static str {
    match direction {
        SnapshotDirection::Sent => "to",
        SnapshotDirection::Received => "from",
    }
}

fn release(release: Option<u64>) -> String {
    release.map_or_else(|| "unknown".to_owned(), |release| release.to_string())
}
