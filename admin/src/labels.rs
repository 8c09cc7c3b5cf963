//! The typed values behind the labels in an [overview](crate::overview).
//!
//! An overview may have been sent as JSON by a node of an earlier or a later version, so its public
//! fields are strings. This module is the only one in the library that parses them. A label that
//! this version does not know is never an error.

use quicraft_identity::CredentialPart;
use quicraft_manager::THIS_NODE_IS_STALE;
use quicraft_transport::close::CloseCode;

/// Defines an enum whose variants are written as, and parsed from, the given labels.
macro_rules! labelled_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $label:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            pub(crate) const fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }

            pub(crate) fn from_label(label: &str) -> Option<Self> {
                [$(Self::$variant),*].into_iter().find(|value| value.label() == label)
            }
        }
    };
}

labelled_enum! {
    /// The kind of a problem that a node reports about itself. The labels are those of
    /// [`Reason::label`](quicraft_manager::health::Reason::label).
    SymptomKind {
        Starting = "starting",
        Stopping = "stopping",
        Excluded = "excluded",
        GroupFailed = "group_failed",
        NoQuorum = "no_quorum",
        CatchingUp = "catching_up",
        DiskStalled = "disk_stalled",
        LowDiskSpace = "low_disk_space",
        PeersLowOnSpace = "peers_low_on_space",
        SnapshotFailed = "snapshot_failed",
        ReplicasDiffer = "replicas_differ",
        OtherCluster = "other_cluster",
        Restored = "restored",
        WrongClock = "wrong_clock",
        NoRoomForCopy = "no_room_for_copy",
        Contradicted = "contradicted",
        TaskFailed = "task_failed",
        CannotOpen = "cannot_open",
        CannotRestart = "cannot_restart",
        LowInodes = "low_inodes",
        LowMemory = "low_memory",
        LowDescriptors = "low_descriptors",
        WrongAddress = "wrong_address",
    }
}

/// A refused handshake between the reporting node and a peer. Values are ordered by their labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RefusedHandshake<'a> {
    /// The label, for use in messages.
    pub(crate) label: &'a str,
    pub(crate) kind: RefusalKind,
}

/// The reason why a handshake was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RefusalKind {
    /// The reporting node refuses the peer as an outdated copy.
    PeerIsStale,
    /// The peer refuses the reporting node as an outdated copy.
    ThisNodeIsStale,
    /// The reporting node has missed the restore of the peer.
    MissedRestore,
    WrongCluster,
    /// Any other close code, or a problem with a certificate.
    Other,
}

impl<'a> RefusedHandshake<'a> {
    pub(crate) fn from_label(label: &'a str) -> Self {
        let code = CloseCode::ALL.iter().find(|code| code.label() == label);
        let kind = match code {
            Some(CloseCode::StaleIncarnation) => RefusalKind::PeerIsStale,
            Some(CloseCode::MissedRestore) => RefusalKind::MissedRestore,
            Some(CloseCode::WrongCluster) => RefusalKind::WrongCluster,
            _ if label == THIS_NODE_IS_STALE => RefusalKind::ThisNodeIsStale,
            _ => RefusalKind::Other,
        };
        Self { label, kind }
    }
}

/// Parses the name of a part of a node's credentials.
pub(crate) fn credential_part(label: &str) -> Option<CredentialPart> {
    let parts = [
        CredentialPart::Certificate,
        CredentialPart::Authority,
        CredentialPart::Crl,
        CredentialPart::Intermediate,
    ];
    parts.into_iter().find(|part| part.label() == label)
}

#[cfg(test)]
mod tests {
    use quicraft_manager::health::Reason;

    use super::*;

    #[test]
    fn labels_of_the_manager_are_parsed() {
        assert_eq!(
            SymptomKind::from_label(Reason::Restored.label()),
            Some(SymptomKind::Restored)
        );
        assert_eq!(SymptomKind::from_label("of_a_later_version"), None);
    }
}
