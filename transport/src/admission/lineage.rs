//! Admission rule 10, which detects a peer that runs on an older copy of its data directory.
//!
//! A copy is consistent in itself, and its epoch catches up after a few starts, so only the boot
//! IDs reveal it. Each node stores the boot IDs of its own recent incarnations (its *ancestors*),
//! and the last incarnation that it admitted of each peer. That incarnation must be the peer's
//! current one, or one of its ancestors.
//!
//! A peer is refused only on evidence. An ancestor is unknown if it ran a release that stores no
//! boot ID, if it crashed before storing it, or if it is too old. An unknown ancestor matches any
//! boot ID.

use std::collections::BTreeMap;
use std::iter;

use quicraft_identity::NodeId;

use super::AdmissionRefusal;
use crate::close::CloseCode;
use crate::frame::Introduction;
use crate::limits::ANCESTORS_MAX;

/// The first protocol version in which a node reports that it was restored.
const REPORTS_RESTORE: u16 = 5;

/// The placeholder for the boot ID of an unknown ancestor.
const UNKNOWN: u64 = 0;

/// A node's own recent incarnations, and the last one that it admitted of each peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    epoch: u64,
    /// The short boot IDs of this incarnation and its ancestors, newest first.
    boots: Vec<u64>,
    /// Whether a peer has refused this node as outdated, and the node has not caught up since.
    pub(crate) behind: bool,
    /// Has one entry for each node that was ever admitted.
    peers: BTreeMap<NodeId, Admitted>,
}

/// The last incarnation of a peer that had a link to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Admitted {
    epoch: u64,
    boot: u64,
    /// Whether the peer had a cluster ID.
    registered: bool,
    /// Whether an operator has allowed the peer to connect from an older copy.
    forgotten: bool,
}

/// Returns the low 64 bits of a boot ID, which are enough to tell a node's incarnations apart.
fn short(boot: u128) -> u64 {
    u64::try_from(boot & u128::from(u64::MAX)).unwrap_or(UNKNOWN)
}

/// Returns whether the rule applies to a peer. Within a cluster, a node without a cluster ID is new
/// or has lost its disk, and it needs a link to find out which.
const fn applies(own_uid: u128, registered: bool) -> bool {
    own_uid == 0 || registered
}

impl Admitted {
    /// Returns whether `peer` may be this incarnation or one of its descendants.
    fn may_precede(&self, peer: &Introduction) -> bool {
        let Some(starts) = peer.epoch.checked_sub(self.epoch) else {
            return false;
        };
        let mut boots = iter::once(short(peer.boot)).chain(peer.ancestors.iter().copied());
        let boot = usize::try_from(starts).ok().and_then(|at| boots.nth(at));
        boot.is_none_or(|boot| boot == UNKNOWN || boot == self.boot)
    }
}

impl Lineage {
    /// Returns the lineage of a new incarnation, given the one that was stored last.
    pub(crate) fn next(mut self, epoch: u64, boot: u128) -> Self {
        let stored = |epoch: u64| {
            let at = usize::try_from(self.epoch.checked_sub(epoch)?).ok()?;
            self.boots.get(at).copied()
        };
        let earlier = (1..epoch).rev().take(ANCESTORS_MAX);
        let ancestors = earlier.map(|epoch| stored(epoch).unwrap_or(UNKNOWN));
        self.boots = iter::once(short(boot)).chain(ancestors).collect();
        // An older release has run since, and may have been told to forget a peer.
        if self.epoch.saturating_add(1) < epoch {
            self.peers.clear();
        }
        self.epoch = epoch;
        self
    }

    /// Returns the short boot IDs of the earlier incarnations, newest first.
    pub(crate) fn ancestors(&self) -> Vec<u64> {
        self.boots.iter().skip(1).copied().collect()
    }

    /// Checks that `peer` descends from the incarnation that was admitted last. `version` is the
    /// negotiated protocol version.
    ///
    /// A forgotten peer is still refused until it reports that it was restored, because the refusal
    /// is what informs it.
    pub(crate) fn check(
        &self,
        own_uid: u128,
        peer: &Introduction,
        version: u16,
    ) -> Result<(), AdmissionRefusal> {
        let last = self.peers.get(&peer.from);
        let last = last.filter(|last| applies(own_uid, last.registered && peer.cluster_uid != 0));
        let Some(last) = last else {
            return Ok(());
        };
        let informed = peer.restored || version < REPORTS_RESTORE;
        if last.may_precede(peer) || (last.forgotten && informed) {
            return Ok(());
        }
        let detail = format!(
            "epoch {} uses a data directory that lacks the incarnation with epoch {}",
            peer.epoch, last.epoch
        );
        Err(AdmissionRefusal::new(CloseCode::StaleIncarnation, detail))
    }

    /// Records that `peer` was admitted. Returns whether the lineage has changed.
    pub(crate) fn admit(&mut self, own_uid: u128, peer: &Introduction) -> bool {
        let admitted = Admitted {
            epoch: peer.epoch,
            boot: short(peer.boot),
            registered: peer.cluster_uid != 0,
            forgotten: false,
        };
        if !applies(own_uid, admitted.registered) {
            return false;
        }
        match peer.epoch {
            0 => self.peers.remove(&peer.from).is_some(),
            _ => self.peers.insert(peer.from, admitted) != Some(admitted),
        }
    }

    /// Allows `node` to connect from an older copy, until it is next admitted.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(last) = self.peers.get_mut(&node) {
            last.forgotten = true;
        }
    }

    /// Serializes the lineage: a line with the epoch, `behind` and the boot IDs, then one line for
    /// each peer.
    pub(crate) fn text(&self) -> String {
        let line = |numbers: &[u64]| {
            let words: Vec<_> = numbers.iter().map(u64::to_string).collect();
            words.join(" ") + "\n"
        };
        let own = line(&[&[self.epoch, self.behind.into()], self.boots.as_slice()].concat());
        let peers = self.peers.iter().map(|(node, last)| {
            let (registered, forgotten) = (last.registered.into(), last.forgotten.into());
            line(&[node.get(), last.epoch, last.boot, registered, forgotten])
        });
        iter::once(own).chain(peers).collect()
    }

    /// Parses the output of [`Lineage::text`]. Returns `None` if `text` is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbers = |line: &str| -> Option<Vec<u64>> {
            line.split(' ').map(|word| word.parse().ok()).collect()
        };
        let mut lines = text.strip_suffix('\n')?.lines().map(numbers);
        let own = lines.next()??;
        let (&[epoch, behind], boots) = own.split_first_chunk()?;
        let peers = lines.map(|line| {
            let [node, epoch, boot, registered, forgotten] = line?.try_into().ok()?;
            let last = Admitted {
                epoch,
                boot,
                registered: registered != 0,
                forgotten: forgotten != 0,
            };
            Some((NodeId::new(node).ok()?, last))
        });
        Some(Self {
            epoch,
            boots: boots.to_vec(),
            behind: behind != 0,
            peers: peers.collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quicraft_identity::ClusterName;

    use super::*;

    const UID: u128 = 7;

    /// Returns the lineage after one start for each of `boots`.
    fn started(from: &Lineage, boots: impl IntoIterator<Item = u128>) -> Lineage {
        boots.into_iter().fold(from.clone(), |before, boot| {
            let epoch = before.epoch + 1;
            before.next(epoch, boot)
        })
    }

    fn introduction(lineage: &Lineage) -> Introduction {
        Introduction {
            cluster: ClusterName::new("prod.example").unwrap(),
            cluster_uid: UID,
            from: NodeId::new(2).unwrap(),
            boot: lineage.boots[0].into(),
            epoch: lineage.epoch,
            generation: 1,
            features: 0,
            codec: 1,
            raft_wire: 5,
            frame_bytes_max: 1 << 20,
            entry_bytes_max: 1,
            release: 0,
            restored: false,
            ancestors: lineage.ancestors(),
        }
    }

    /// Returns the lineage of a backup, and that of a peer which has met a later incarnation.
    fn backup_and_peer() -> (Lineage, Lineage) {
        let backup = started(&Lineage::default(), [1]);
        let mut peer = started(&Lineage::default(), [9]);
        assert!(peer.admit(UID, &introduction(&started(&backup, [2, 3]))));
        (backup, peer)
    }

    /// A10: restarting the copy does not help, for as long as its ancestors reach back far enough.
    #[test]
    fn copy_is_refused_up_to_the_limit_of_ancestors() {
        let (backup, peer) = backup_and_peer();
        let peer = started(&Lineage::parse(&peer.text()).unwrap(), [10]);
        let refused = |starts: usize| {
            let copy = started(&backup, (100..).take(starts));
            peer.check(UID, &introduction(&copy), 5).is_err()
        };
        assert!((1..=ANCESTORS_MAX + 2).all(refused));
        assert!(!refused(ANCESTORS_MAX + 3));
    }

    /// A10: a node that cannot report a restore is admitted as soon as it is forgotten.
    #[test]
    fn forgotten_copy_is_admitted_once_it_knows_that_it_was_restored() {
        let (backup, mut peer) = backup_and_peer();
        let mut copy = introduction(&started(&backup, [100]));
        let unaware = copy.clone();
        copy.restored = true;
        assert!(peer.check(UID, &copy, 5).is_err());
        peer.forget(copy.from);
        let mut peer = Lineage::parse(&peer.text()).unwrap();
        assert!(peer.check(UID, &unaware, 5).is_err());
        assert_eq!(peer.check(UID, &unaware, 4), Ok(()));
        assert_eq!(peer.check(UID, &copy, 5), Ok(()));
        assert!(peer.admit(UID, &copy));
        copy.boot = 101;
        assert!(peer.check(UID, &copy, 5).is_err(), "a second restore");
    }

    /// A10: a start with an unmounted volume must not lock out the real directory.
    #[test]
    fn node_without_a_cluster_id_is_admitted_and_not_recorded() {
        let (_, mut peer) = backup_and_peer();
        let mut empty = introduction(&started(&Lineage::default(), [100]));
        empty.cluster_uid = 0;
        assert_eq!(peer.check(UID, &empty, 5), Ok(()));
        assert!(!peer.admit(UID, &empty));
        assert!(peer.check(0, &empty, 5).is_err(), "outside a cluster");
    }

    #[test]
    fn peers_are_dropped_after_an_older_release_has_run() {
        let (_, mut peer) = backup_and_peer();
        peer.behind = true;
        let upgraded = peer.next(3, 11);
        assert!(upgraded.peers.is_empty() && upgraded.behind);
        assert_eq!(upgraded.ancestors(), [UNKNOWN, 9]);
    }

    #[test]
    fn truncated_or_malformed_text_is_rejected() {
        for text in [
            "",
            "1\n",
            "1 0 12",
            "1 0 x\n",
            "1 0 5\n2 1 1 1\n",
            "1 0 5\n0 1 1 1 0\n",
        ] {
            assert_eq!(Lineage::parse(text), None, "{text:?}");
        }
    }

    proptest! {
        /// A10: each start may store its boot ID or not (an older release, or a crash), and may
        /// meet the peer or not.
        #[test]
        fn node_that_keeps_its_directory_is_never_refused(
            starts in proptest::collection::vec(any::<(bool, bool)>(), 0..100),
        ) {
            let (mut own, mut peer) = (Lineage::default(), Lineage::default());
            for (epoch, (stores, meets)) in (1_u64..).zip(starts) {
                let next = own.clone().next(epoch, u128::from(epoch) + 1_000);
                let mut said = introduction(&next);
                match stores {
                    true => own = Lineage::parse(&next.text()).unwrap(),
                    false => said.ancestors.clear(),
                }
                if meets {
                    prop_assert_eq!(peer.check(UID, &said, 5), Ok(()));
                    peer.admit(UID, &said);
                }
            }
        }
    }
}
