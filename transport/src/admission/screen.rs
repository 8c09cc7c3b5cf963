//! Implements admission rules 1 to 3, which check a peer's handshake message against the local
//! configuration and the roster.
//!
//! The same rules apply to `Hello` and `Welcome` messages.

use std::time::Duration;

use quicraft_identity::{ClusterName, NodeId};

use super::AuthenticatedNode;
use crate::close::CloseCode;
use crate::frame::{Introduction, Versions};
use crate::limits::RETRY_AFTER;

/// A node's membership state in the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// The node may connect. If the roster pins a public key for the node, the node must use that
    /// key.
    Member {
        /// The SHA-256 hash of the node's subject public key info, if the roster pins the node's
        /// key.
        pin: Option<[u8; 32]>,
    },
    /// The node was removed and may never connect with this ID again.
    Removed,
    /// The node is not in the roster.
    Unknown,
    /// An operator has suspended the node for failure testing.
    Suspended,
}

impl Standing {
    /// Returns the close code with which to refuse the node, or `None` if the node is a member. The
    /// node's key is not checked.
    #[doc(hidden)]
    pub const fn bars(self) -> Option<CloseCode> {
        match self {
            Self::Member { .. } => None,
            Self::Removed => Some(CloseCode::Removed),
            Self::Unknown => Some(CloseCode::NotMember),
            Self::Suspended => Some(CloseCode::Suspended),
        }
    }

    /// Returns the close code with which to refuse a node that presents the given key, or `None` if
    /// the node may connect.
    pub fn refuses(self, key_hash: [u8; 32]) -> Option<CloseCode> {
        match self {
            Self::Member { pin: Some(pin) } if pin != key_hash => Some(CloseCode::KeyNotPinned),
            other => other.bars(),
        }
    }
}

/// The information about this node that the admission checks compare with a peer's handshake.
#[derive(Clone, Debug)]
pub struct LocalFacts {
    /// This node's ID.
    pub node: NodeId,
    /// The name of this node's cluster.
    pub cluster: ClusterName,
    /// The cluster's unique ID, or 0 before the cluster is bootstrapped.
    pub cluster_uid: u128,
    /// The protocol versions that this node supports.
    pub versions: Versions,
    /// The ID of the codec that the peer must match. The codec depends on the protocol version. For
    /// a `Hello`, this is the local codec for the peer's lowest version. For a `Welcome`, it is the
    /// local codec for the negotiated version.
    pub codec: u8,
    /// The version of the Raft message format that the peer must match. It is selected by protocol
    /// version in the same way as `codec`.
    pub raft_wire: u16,
}

/// The information about a peer that is taken from its certificate and its handshake message.
#[derive(Clone, Debug)]
pub struct PeerFacts<'a> {
    /// The node ID in the certificate.
    pub certified: NodeId,
    /// SHA-256 of the certificate's subject public key info.
    pub key_hash: [u8; 32],
    /// The ID of the node that the peer believes it is talking to. This is the `to` field of a
    /// `Hello`, or the `you` field of a `Welcome`.
    pub addressed: NodeId,
    /// The node that this node dialled, or `None` for an incoming connection.
    pub wanted: Option<NodeId>,
    /// The lowest and highest protocol versions that the peer supports. For a `Welcome`, both
    /// values are the negotiated version.
    pub versions: (u16, u16),
    /// The fields of the peer's handshake message that `Hello` and `Welcome` have in common.
    pub introduction: &'a Introduction,
}

/// The reason why the admission checks refused a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {detail}")]
#[non_exhaustive]
pub struct AdmissionRefusal {
    /// The close code to send to the peer.
    pub code: CloseCode,
    /// How long the peer must wait before retrying. This applies only to close codes of the
    /// `RetryAfter` class.
    pub retry_after: Duration,
    /// Details for the local log. They are not sent to the peer.
    pub detail: String,
}

impl AdmissionRefusal {
    pub(crate) fn new(code: CloseCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            retry_after: RETRY_AFTER,
            detail: detail.into(),
        }
    }
}

/// A peer that has passed the protocol, node ID and membership checks (admission rules 1 to 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Screened {
    /// The peer's authenticated identity.
    pub proven: AuthenticatedNode,
    /// The negotiated protocol version.
    pub version: u16,
}

/// Checks a peer's handshake against the admission rules that do not depend on earlier connections.
///
/// # Errors
///
/// Returns the refusal for the first check that fails. Protocol compatibility is checked first,
/// then the node IDs, and then membership in the roster.
pub fn screen(
    me: &LocalFacts,
    peer: &PeerFacts<'_>,
    standing: Standing,
) -> Result<Screened, AdmissionRefusal> {
    let version = check_protocol(me, peer)?;
    check_addressing(me, peer)?;
    check_membership(me, peer, standing)?;
    Ok(Screened {
        proven: AuthenticatedNode::new(peer.certified),
        version,
    })
}

/// Protocol rule A13: checks that the negotiated protocol `version` is at least the `required` one.
///
/// The close code is one that every release knows, because the peer may run any of them.
pub(crate) fn check_required_version(version: u16, required: u16) -> Result<(), AdmissionRefusal> {
    if version < required {
        let detail = format!(
            "the peer uses protocol version {version}, but version {required} is needed since the \
             cluster switched to it; upgrade the peer"
        );
        return Err(AdmissionRefusal::new(CloseCode::VersionMismatch, detail));
    }
    Ok(())
}

/// Explains that the peer's protocol versions `low..=high` do not overlap with `ours`.
fn describe_mismatch(ours: Versions, low: u16, high: u16) -> String {
    if high < ours.min() {
        format!(
            "the peer runs an older Quicraft with protocol version {high}, but this node supports \
             {ours}; upgrade all older nodes together (docs/upgrading.md)"
        )
    } else {
        format!("the peer supports versions {low} to {high}, but this node supports {ours}")
    }
}

/// Checks that both nodes belong to the same cluster and use compatible formats, and returns the
/// negotiated protocol version. This is the first half of admission rule 1.
fn check_protocol(me: &LocalFacts, peer: &PeerFacts<'_>) -> Result<u16, AdmissionRefusal> {
    let intro = peer.introduction;
    let (low, high) = peer.versions;
    let Some(version) = me.versions.common(low, high) else {
        let detail = describe_mismatch(me.versions, low, high);
        return Err(AdmissionRefusal::new(CloseCode::VersionMismatch, detail));
    };

    if intro.cluster != me.cluster {
        let detail = format!(
            "the peer belongs to cluster {}, but this node belongs to {}",
            intro.cluster, me.cluster
        );
        return Err(AdmissionRefusal::new(CloseCode::WrongCluster, detail));
    }

    let bootstrapped = intro.cluster_uid != 0 && me.cluster_uid != 0;
    if bootstrapped && intro.cluster_uid != me.cluster_uid {
        let detail = format!(
            "the peer's cluster uid is {:032x}, but this node's is {:032x}",
            intro.cluster_uid, me.cluster_uid
        );
        return Err(AdmissionRefusal::new(CloseCode::WrongCluster, detail));
    }

    // Protocol rule V3: the peer's codec and Raft message version are those of its lowest protocol
    // version. An acceptor that does not support that version cannot check them. The dialer then
    // checks those in the `Welcome`, which refer to the negotiated version.
    if me.versions.contains(low) {
        if intro.codec != me.codec {
            let detail = format!(
                "the peer's codec is {}, but this node's is {}",
                intro.codec, me.codec
            );
            return Err(AdmissionRefusal::new(CloseCode::CodecMismatch, detail));
        }
        if intro.raft_wire != me.raft_wire {
            let detail = format!(
                "the peer's Raft message version is {}, but this node's is {}",
                intro.raft_wire, me.raft_wire
            );
            return Err(AdmissionRefusal::new(CloseCode::RaftWireMismatch, detail));
        }
    }

    Ok(version)
}

/// Checks that the handshake and the certificate name the expected IDs for this node and for the
/// peer. This is the second half of admission rule 1 and the start of rule 2.
fn check_addressing(me: &LocalFacts, peer: &PeerFacts<'_>) -> Result<(), AdmissionRefusal> {
    let certified = peer.certified;
    if certified == me.node {
        let detail = format!("the peer presented this node's own ID {}", me.node);
        return Err(AdmissionRefusal::new(CloseCode::SelfId, detail));
    }

    let claimed = peer.introduction.from;
    if claimed != certified {
        let detail =
            format!("the peer claims to be node {claimed}, but its certificate says {certified}");
        return Err(AdmissionRefusal::new(CloseCode::IdMismatch, detail));
    }

    if let Some(wanted) = peer.wanted
        && wanted != certified
    {
        let detail = format!("dialled node {wanted}, but node {certified} answered");
        return Err(AdmissionRefusal::new(CloseCode::WrongTarget, detail));
    }

    if peer.addressed != me.node {
        // If a `Welcome` echoes the wrong ID, the acceptor did not read it from this node's
        // certificate.
        let code = match peer.wanted {
            Some(_) => CloseCode::IdMismatch,
            None => CloseCode::WrongTarget,
        };
        let detail = format!(
            "the peer addressed node {}, but this is node {}",
            peer.addressed, me.node
        );
        return Err(AdmissionRefusal::new(code, detail));
    }

    Ok(())
}

/// Checks that the roster allows the peer to connect with the key that it presented (admission
/// rules 2 and 3).
fn check_membership(
    me: &LocalFacts,
    peer: &PeerFacts<'_>,
    standing: Standing,
) -> Result<(), AdmissionRefusal> {
    let node = peer.certified;
    let Some(code) = standing.refuses(peer.key_hash) else {
        return Ok(());
    };

    let detail = match standing {
        Standing::Member { .. } => format!("the roster pins another key for node {node}"),
        Standing::Removed => format!("node {node} was removed from cluster {}", me.cluster),
        Standing::Unknown => format!("the roster of node {} does not list node {node}", me.node),
        Standing::Suspended => format!("node {node} is suspended here"),
    };
    Err(AdmissionRefusal::new(code, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::PROTOCOL_VERSION;

    fn id(node: u64) -> NodeId {
        NodeId::new(node).unwrap()
    }

    fn me() -> LocalFacts {
        let cluster = ClusterName::new("prod.example").unwrap();
        LocalFacts {
            node: id(1),
            cluster,
            cluster_uid: 7,
            versions: Versions::SPOKEN,
            codec: 1,
            raft_wire: 1,
        }
    }

    fn introduction() -> Introduction {
        Introduction {
            cluster: ClusterName::new("prod.example").unwrap(),
            cluster_uid: 7,
            from: id(2),
            boot: 1,
            epoch: 1,
            generation: 1,
            features: 0,
            codec: 1,
            raft_wire: 1,
            frame_bytes_max: 1,
            entry_bytes_max: 1,
            request_bytes_max: 0,
            last_restore: 0,
            release: 0,
            restored: false,
            ancestors: Vec::new(),
            last_met: None,
            ages: None,
        }
    }

    const MEMBER: Standing = Standing::Member { pin: None };

    fn facts(versions: (u16, u16), introduction: &Introduction) -> PeerFacts<'_> {
        PeerFacts {
            certified: id(2),
            key_hash: [9; 32],
            addressed: id(1),
            wanted: None,
            versions,
            introduction,
        }
    }

    type Change = fn(&mut PeerFacts<'_>, &mut Introduction);

    fn verdict(standing: Standing, change: Change) -> Result<AuthenticatedNode, CloseCode> {
        let template = introduction();
        let mut intro = introduction();
        let mut facts = facts((PROTOCOL_VERSION, PROTOCOL_VERSION), &template);
        change(&mut facts, &mut intro);
        let facts = PeerFacts {
            introduction: &intro,
            ..facts
        };
        let screened = screen(&me(), &facts, standing);
        screened
            .map(|screened| screened.proven)
            .map_err(|refusal| refusal.code)
    }

    /// Protocol rules A1 to A3, H3: each admission rule refuses a connection with its own close
    /// code.
    #[test]
    fn each_rule_has_its_code() {
        use CloseCode::*;
        let pinned = |pin| Standing::Member { pin: Some(pin) };
        for standing in [MEMBER, pinned([9; 32])] {
            let admitted = verdict(standing, |_, _| ()).map(AuthenticatedNode::node);
            assert_eq!(admitted, Ok(id(2)));
        }
        let table: [(CloseCode, Change); 12] = [
            (VersionMismatch, |f, _| {
                f.versions = (PROTOCOL_VERSION + 1, u16::MAX)
            }),
            (VersionMismatch, |f, _| {
                f.versions = (1, Versions::SPOKEN.min() - 1)
            }),
            (VersionMismatch, |f, _| f.versions = (PROTOCOL_VERSION, 0)),
            (WrongCluster, |_, i| {
                i.cluster = ClusterName::new("other.example").unwrap()
            }),
            (WrongCluster, |_, i| i.cluster_uid = 8),
            (CodecMismatch, |_, i| i.codec = 2),
            (RaftWireMismatch, |_, i| i.raft_wire = 2),
            (SelfId, |f, _| f.certified = id(1)),
            (IdMismatch, |_, i| i.from = id(3)),
            (WrongTarget, |f, _| f.addressed = id(3)),
            (WrongTarget, |f, _| f.wanted = Some(id(3))),
            (IdMismatch, |f, _| {
                (f.wanted, f.addressed) = (Some(id(2)), id(3))
            }),
        ];
        for (row, (code, change)) in table.into_iter().enumerate() {
            assert_eq!(verdict(MEMBER, change).err(), Some(code), "row {row}");
        }
        for (code, standing) in [
            (NotMember, Standing::Unknown),
            (Removed, Standing::Removed),
            (Suspended, Standing::Suspended),
            (KeyNotPinned, pinned([8; 32])),
        ] {
            assert_eq!(verdict(standing, |_, _| ()).err(), Some(code));
        }
    }

    /// Protocol rule A1: a node that has no cluster ID yet sends 0, and can connect to a
    /// bootstrapped cluster.
    #[test]
    fn node_without_a_cluster_uid_is_admitted() {
        assert!(verdict(MEMBER, |_, intro| intro.cluster_uid = 0).is_ok());
    }

    /// Protocol rule V3: the highest common version is chosen. The codec and Raft message version
    /// in a `Hello` are checked only if this node supports the peer's lowest version.
    #[test]
    fn overlapping_ranges_negotiate_the_highest_version() {
        let mut me = me();
        me.versions = Versions::new(4, 5).unwrap();
        let verdict = |versions: (u16, u16), codec: u8, raft_wire: u16| {
            let intro = Introduction {
                codec,
                raft_wire,
                ..introduction()
            };
            let facts = facts(versions, &intro);
            screen(&me, &facts, MEMBER)
                .map(|screened| screened.version)
                .map_err(|refusal| refusal.code)
        };
        let table = [
            ((4, 5), 1, 1, Ok(5)),
            ((5, 6), 1, 1, Ok(5)),
            ((4, 4), 1, 1, Ok(4)),
            // An older peer: this node does not know the formats of its lowest version.
            ((3, 4), 1, 1, Ok(4)),
            ((3, 4), 2, 9, Ok(4)),
            ((4, 5), 2, 1, Err(CloseCode::CodecMismatch)),
            ((4, 5), 1, 9, Err(CloseCode::RaftWireMismatch)),
            // A `Welcome` names a single version.
            ((4, 4), 1, 9, Err(CloseCode::RaftWireMismatch)),
            ((5, 5), 2, 1, Err(CloseCode::CodecMismatch)),
            // Two releases apart, in each direction.
            ((2, 3), 1, 1, Err(CloseCode::VersionMismatch)),
            ((6, 7), 1, 1, Err(CloseCode::VersionMismatch)),
        ];
        for (versions, codec, raft_wire, expected) in table {
            let found = verdict(versions, codec, raft_wire);
            assert_eq!(found, expected, "{versions:?}, {codec}, {raft_wire}");
        }
    }

    /// Protocol rule A1: the locally logged detail names the versions of both nodes.
    #[test]
    fn version_mismatch_says_if_the_peer_is_older() {
        let intro = introduction();
        let refusal = |versions| {
            let refused = screen(&me(), &facts(versions, &intro), MEMBER).unwrap_err();
            refused.to_string()
        };
        assert_eq!(
            refusal((3, 8)),
            "VERSION_MISMATCH: the peer runs an older Quicraft with protocol version 8, but this \
             node supports versions 9 to 10; upgrade all older nodes together (docs/upgrading.md)"
        );
        assert_eq!(
            refusal((11, 12)),
            "VERSION_MISMATCH: the peer supports versions 11 to 12, but this node supports versions \
             9 to 10"
        );
    }
}
