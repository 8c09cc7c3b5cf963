//! Admission rules 4 and 10, which detect a peer that runs on an older copy of its data directory.
//!
//! A copy is consistent in itself, and its epoch catches up after a few starts, so only the boot
//! IDs reveal it. Each node stores the boot IDs of its own recent incarnations (its *ancestors*),
//! and the last incarnation that it admitted of each peer. That incarnation must be the peer's
//! current one, or one of its ancestors.
//!
//! A copy that was taken while the node ran lists the recorded incarnation too. A running node
//! therefore keeps raising its *age* on disk and announces it, and the copy has a lower age for that
//! ancestor than its peers have recorded.
//!
//! A peer is refused only on evidence. An ancestor is unknown if it ran a release that stores no
//! boot ID, if it crashed before storing it, or if it is too old. An unknown ancestor matches any
//! boot ID, unless the peer's handshake has other evidence: the peer reports that it was restored,
//! or it has no record of this node. Otherwise enough restarts would get any directory admitted.
//!
//! A copy that has run next to copies of its peers, as in a restore drill, also remembers
//! incarnations that the real peers never had. Each side then finds the other outdated. Such a
//! *fork* does not show which side is the copy, so neither node is told that it was restored.
//!
//! A peer that was down while a node was restored still refuses that node afterwards. This refusal
//! must not make the node repeat its recovery. The node itself cannot distinguish this case from a
//! second restore, because a copy of its directory includes whatever it has recorded. The node
//! therefore reports the time of its last restore, and the peer checks whether it has seen that
//! restore.

use std::collections::BTreeMap;
use std::iter;

use quicraft_identity::NodeId;

use super::AdmissionRefusal;
use crate::close::CloseCode;
use crate::frame::{Ages, Introduction, LastMet};
use crate::limits::ANCESTORS_MAX;

/// The value that stands in for the boot ID of an earlier incarnation if that boot ID is unknown.
const UNKNOWN: u64 = 0;

/// The age of an incarnation that has stored or announced none.
const UNKNOWN_AGE: u32 = 0;

/// The history used to detect a node that was restored from a backup. It holds this node's recent
/// incarnations and, for each peer, the incarnation that this node admitted most recently.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    epoch: u64,
    /// The low 64 bits of the boot IDs of this incarnation and the earlier ones, newest first.
    boots: Vec<u64>,
    /// The age of each incarnation in `boots`.
    ages: Vec<u32>,
    /// Whether this node still has to catch up after a restore. This is set when a peer refuses the
    /// node for running on an older copy of its data directory.
    pub(crate) behind: bool,
    /// See [`Introduction::last_restore`].
    pub(crate) last_restore: u64,
    /// The most recently admitted incarnation of each peer. The map has one entry for each node
    /// that was ever admitted.
    peers: BTreeMap<NodeId, Admitted>,
    /// The last incarnation of each peer that was admitted without a cluster ID. It is recorded in
    /// `peers` once it has joined this node's cluster. This map is not stored.
    unregistered: BTreeMap<NodeId, Admitted>,
}

/// The last incarnation of a peer that had a link to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Admitted {
    epoch: u64,
    boot: u64,
    /// The highest age that the incarnation has announced.
    age: u32,
    /// Whether the peer had stored a cluster ID when it was admitted.
    registered: bool,
    /// Whether an operator has called `forget_peer`, which allows the peer to connect with an older
    /// copy of its data directory.
    forgotten: bool,
    /// The latest restore that any admitted incarnation of the peer has reported.
    last_restore: u64,
}

/// The records that two nodes have of each other, if neither is part of the other node's history.
#[derive(Clone, Copy, Debug)]
struct Fork {
    /// This node's record of the peer.
    ours: LastMet,
    /// The peer's record of this node.
    theirs: LastMet,
}

/// Returns the low 64 bits of a boot ID, which are enough to tell a node's incarnations apart.
fn short(boot: u128) -> u64 {
    u64::try_from(boot & u128::from(u64::MAX)).unwrap_or(UNKNOWN)
}

/// Returns whether the record of an earlier incarnation may be used to check a peer. `own_uid` is
/// this node's cluster ID. The flags say whether the recorded incarnation and the peer have a
/// cluster ID.
///
/// An incarnation without a cluster ID may have run on an empty directory while its volume was not
/// mounted, so its record is not used against a peer that has a cluster ID. If this node has a
/// cluster ID and the peer has none, only the peer's epoch is checked. Such a peer is either new or
/// has lost its disk, and needs a link to find out which.
const fn applies(own_uid: u128, was_registered: bool, is_registered: bool) -> bool {
    if is_registered {
        was_registered
    } else {
        own_uid == 0
    }
}

/// Returns whether the incarnation `earlier` is part of a history, or `None` if the history has no
/// boot ID for its epoch. The history has the boot IDs `boots`, newest first, and ends at `epoch`.
fn includes(epoch: u64, mut boots: impl Iterator<Item = u64>, earlier: LastMet) -> Option<bool> {
    let Some(starts) = epoch.checked_sub(earlier.epoch) else {
        return Some(false);
    };
    let boot = boots.nth(usize::try_from(starts).ok()?)?;
    if boot == UNKNOWN {
        return None;
    }
    Some(boot == earlier.boot)
}

/// Returns whether a history that ends at `epoch` has a lower age than `announced` for its ancestor
/// with the epoch `earlier`. `ancestors` has the ages of its ancestors, newest first.
///
/// The current incarnation is not compared, because an announcement can overtake a handshake.
fn falls_short(epoch: u64, ancestors: &[u32], earlier: u64, announced: u32) -> bool {
    let stored = epoch
        .checked_sub(earlier)
        .and_then(|starts| starts.checked_sub(1))
        .and_then(|index| ancestors.get(usize::try_from(index).ok()?));
    stored.is_some_and(|&stored| stored != UNKNOWN_AGE && stored < announced)
}

impl Admitted {
    const fn last_met(&self) -> LastMet {
        LastMet {
            epoch: self.epoch,
            boot: self.boot,
            forgotten: self.forgotten,
        }
    }

    /// Returns whether `peer` has been restored since it was admitted.
    const fn predates_restore_of(&self, peer: &Introduction) -> bool {
        peer.last_restore > self.last_restore
    }

    /// Returns whether `peer` could be this recorded incarnation, or a later start from the same
    /// data directory. A peer that reports a restore has to list this incarnation.
    fn may_precede(&self, peer: &Introduction) -> bool {
        let boots = iter::once(short(peer.boot)).chain(peer.ancestors.iter().copied());
        let is_restored = peer.restored || self.predates_restore_of(peer);
        let Some(is_included) = includes(peer.epoch, boots, self.last_met()) else {
            // An unknown ancestor matches any boot ID, unless the peer reports a restore.
            return !is_restored;
        };
        let is_earlier_copy = peer
            .ages
            .as_ref()
            .is_some_and(|ages| falls_short(peer.epoch, &ages.ancestors, self.epoch, self.age));
        is_included && !is_earlier_copy
    }
}

impl Lineage {
    /// Updates the history that was loaded from disk for a new start with the given epoch and boot
    /// ID.
    pub(crate) fn next(mut self, epoch: u64, boot: u128) -> Self {
        let ancestors = (1..epoch)
            .rev()
            .take(ANCESTORS_MAX)
            .map(|earlier| self.boot_of(earlier).unwrap_or(UNKNOWN));
        self.boots = iter::once(short(boot)).chain(ancestors).collect();
        self.ages = vec![UNKNOWN_AGE; self.boots.len()];

        // A gap in the epochs means that an older release has run without updating this history.
        // Discard the records of the peers, because that release may have been told to forget one.
        if self.epoch.saturating_add(1) < epoch {
            self.peers.clear();
        }

        self.epoch = epoch;
        self
    }

    /// Returns the stored boot ID of this node's incarnation with the given epoch.
    fn boot_of(&self, epoch: u64) -> Option<u64> {
        let starts_since = self.epoch.checked_sub(epoch)?;
        let index = usize::try_from(starts_since).ok()?;
        self.boots.get(index).copied()
    }

    /// Returns the low 64 bits of the boot IDs of this node's earlier incarnations, newest first.
    pub(crate) fn ancestors(&self) -> Vec<u64> {
        self.boots.iter().skip(1).copied().collect()
    }

    /// Returns the ages of this node's earlier incarnations, newest first.
    fn ancestor_ages(&self) -> &[u32] {
        self.ages.get(1..).unwrap_or_default()
    }

    /// Returns the ages for a handshake with `peer`.
    pub(crate) fn ages_for(&self, peer: NodeId) -> Ages {
        Ages {
            ancestors: self.ancestor_ages().to_vec(),
            last_met: self.peers.get(&peer).map_or(UNKNOWN_AGE, |last| last.age),
        }
    }

    /// Raises the age of this incarnation, and returns the new age.
    pub(crate) fn advance_age(&mut self) -> u32 {
        let Some(age) = self.ages.first_mut() else {
            return UNKNOWN_AGE;
        };
        *age = age.saturating_add(1);
        *age
    }

    /// Records that the incarnation `boot` of `peer` has stored this node's cluster ID. Its link may
    /// be older than that ID, and last for years. Returns whether the history has changed.
    pub(crate) fn register(&mut self, peer: NodeId, boot: u128) -> bool {
        let Some(mut admitted) = self.unregistered.get(&peer).copied() else {
            return false;
        };
        // A record with a cluster ID stays, because the peer has not been checked against it.
        let is_recorded = self.peers.get(&peer).is_some_and(|last| last.registered);
        if is_recorded || admitted.boot != short(boot) || admitted.epoch == 0 {
            return false;
        }

        admitted.registered = true;
        self.peers.insert(peer, admitted);
        self.unregistered.remove(&peer);
        true
    }

    /// Records the age that the incarnation `boot` of `peer` has announced, if that incarnation is the
    /// recorded one.
    pub(crate) fn record_age(&mut self, peer: NodeId, boot: u128, age: u32) {
        if let Some(last) = self.peers.get_mut(&peer)
            && last.boot == short(boot)
        {
            last.age = last.age.max(age);
        }
    }

    /// Records that this node has learned of its restore at the Unix time `now`, in seconds. A peer
    /// learns this time from the same handshake in which it readmits the node.
    pub(crate) fn begin_restore(&mut self, now: u64) {
        self.behind = true;
        self.last_restore = now.max(self.last_restore.saturating_add(1));
    }

    /// Returns the record with which this node checks `peer`, for the handshake.
    pub(crate) fn last_met(&self, own_uid: u128, peer: NodeId) -> Option<LastMet> {
        let last = self.peers.get(&peer)?;
        if !applies(own_uid, last.registered, last.registered) {
            return None;
        }
        Some(last.last_met())
    }

    /// Returns the records that this node and `peer` have of each other, if neither record is part
    /// of the other node's history.
    fn fork(&self, own_uid: u128, peer: &Introduction) -> Option<Fork> {
        let ours = self.peers.get(&peer.from)?;
        let theirs = peer.last_met?;

        let is_checked = applies(own_uid, ours.registered, peer.cluster_uid != 0);
        let announced = peer.ages.as_ref().map_or(UNKNOWN_AGE, |ages| ages.last_met);
        let is_outdated = includes(self.epoch, self.boots.iter().copied(), theirs) == Some(false)
            || falls_short(self.epoch, self.ancestor_ages(), theirs.epoch, announced);
        if !is_checked || !is_outdated || ours.may_precede(peer) {
            return None;
        }

        Some(Fork {
            ours: ours.last_met(),
            theirs,
        })
    }

    /// Refuses a peer whose history has forked from this node's, until an operator has decided which
    /// of them is the copy. The close code does not make the peer doubt its own data.
    pub(crate) fn check_fork(
        &self,
        own_uid: u128,
        peer: &Introduction,
    ) -> Result<(), AdmissionRefusal> {
        match self.fork(own_uid, peer) {
            Some(Fork { ours, theirs }) if !ours.forgotten && !theirs.forgotten => {
                let detail = "the two nodes have run in different copies of the cluster; replace \
                              the node that uses a copied data directory, or call forget_peer for \
                              it on the other nodes";
                Err(AdmissionRefusal::new(CloseCode::WrongCluster, detail))
            }
            _ => Ok(()),
        }
    }

    /// Returns the epoch of the incarnation of `peer` that this node admitted last.
    pub(crate) fn last_epoch(&self, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer).map(|last| last.epoch)
    }

    /// Returns whether `peer` has a lower epoch than the incarnation that this node admitted last.
    pub(crate) fn is_earlier(&self, peer: &Introduction) -> bool {
        self.last_epoch(peer.from)
            .is_some_and(|last| peer.epoch < last)
    }

    /// Returns whether `peer` has started too often to list the incarnation `last`, and has never had
    /// a link to this node from its present directory.
    ///
    /// If the peer has no record of this node, that proves the lack of a link only if the peer
    /// would have stored a record. It stores none for a node that has no epoch. A peer with a
    /// cluster ID also stores none if it met this node before this node had a cluster ID.
    fn is_stranger(&self, last: &Admitted, peer: &Introduction) -> bool {
        let is_out_of_reach = peer.epoch.saturating_sub(last.epoch) > ANCESTORS_MAX as u64;
        let would_have_record = self.epoch != 0 && peer.cluster_uid == 0;
        is_out_of_reach && would_have_record && peer.last_met.is_none()
    }

    /// Checks that `peer` is not running on an older copy of its data directory. The peer's history
    /// must include the incarnation that this node admitted most recently.
    ///
    /// Even after an operator has called `forget_peer`, an outdated peer is refused until its
    /// handshake reports the restore. Being refused is how the peer learns that it was restored.
    pub(crate) fn check(&self, own_uid: u128, peer: &Introduction) -> Result<(), AdmissionRefusal> {
        let Some(last) = self.peers.get(&peer.from) else {
            return Ok(());
        };
        // A lower epoch is evidence even against a peer that has no cluster ID.
        let has_gone_back = last.registered && peer.epoch < last.epoch;
        let is_evidence = applies(own_uid, last.registered, peer.cluster_uid != 0) || has_gone_back;
        if !is_evidence {
            return Ok(());
        }

        let has_missed = last.predates_restore_of(peer);
        let knows_of_restore = peer.restored || has_missed;
        let is_descendant = last.may_precede(peer) && !self.is_stranger(last, peer);
        if is_descendant || (last.forgotten && knows_of_restore) {
            return Ok(());
        }

        // The operator has declared this node to be the copy, so its record of the peer is void.
        if let Some(Fork { ours, theirs }) = self.fork(own_uid, peer)
            && theirs.forgotten
            && !ours.forgotten
        {
            return Ok(());
        }

        // Use `MissedRestore` only if the peer no longer sets `restored`. A peer that still sets it
        // has not finished its restore, or has not restarted since finishing.
        if has_missed && !peer.restored {
            let detail = "the peer was restored while it had no link to this node; call forget_peer \
                          for it, or run `quicraft forget`";
            return Err(AdmissionRefusal::new(CloseCode::MissedRestore, detail));
        }
        let detail = format!(
            "epoch {} uses a data directory that lacks the last admitted incarnation (epoch {}) or \
             its end; check that it is the right one, or see forget_peer and the setting admit_lost_disks",
            peer.epoch, last.epoch
        );
        Err(AdmissionRefusal::new(CloseCode::StaleIncarnation, detail))
    }

    /// Records the incarnation with which `peer` was admitted. Returns whether the history has
    /// changed and needs to be written to disk.
    pub(crate) fn admit(&mut self, own_uid: u128, peer: &Introduction) -> bool {
        let known = self.peers.get(&peer.from);
        let known_restore = known.map_or(0, |last| last.last_restore);
        let known_age = known
            .filter(|last| last.boot == short(peer.boot))
            .map_or(UNKNOWN_AGE, |last| last.age);
        let admitted = Admitted {
            epoch: peer.epoch,
            boot: short(peer.boot),
            age: known_age,
            registered: peer.cluster_uid != 0,
            forgotten: false,
            last_restore: peer.last_restore.max(known_restore),
        };
        if !admitted.registered {
            self.unregistered.insert(peer.from, admitted);
        }
        if !applies(own_uid, admitted.registered, admitted.registered) {
            return false;
        }

        if peer.epoch == 0 {
            return self.peers.remove(&peer.from).is_some();
        }
        let previous = self.peers.insert(peer.from, admitted);
        previous != Some(admitted)
    }

    /// Removes the records of all peers.
    pub(crate) fn clear_peers(&mut self) {
        self.peers.clear();
    }

    /// Allows `node` to connect with an older copy of its data directory. The permission ends the
    /// next time the node is admitted.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(last) = self.peers.get_mut(&node) {
            last.forgotten = true;
        }
    }

    /// Serializes the history as text. The first line holds this node's epoch, `behind` flag and
    /// boot IDs. Each further line describes one peer.
    pub(crate) fn text(&self) -> String {
        let mut own = vec![self.epoch, u64::from(self.behind)];
        own.extend_from_slice(&self.boots);
        let mut text = format_line(&own);

        for (node, last) in &self.peers {
            text.push_str(&format_line(&[
                node.get(),
                last.epoch,
                last.boot,
                u64::from(last.registered),
                u64::from(last.forgotten),
            ]));
        }
        text
    }

    /// Serializes the last restore of each node that has had one, with a node ID and a time on each line.
    /// This node has the ID 0. The times have a file of their own, because earlier releases would discard a
    /// history with further fields.
    pub(crate) fn restores_text(&self) -> String {
        let mut text = String::new();
        if self.last_restore != 0 {
            text.push_str(&format_line(&[0, self.last_restore]));
        }
        for (node, last) in &self.peers {
            if last.last_restore != 0 {
                text.push_str(&format_line(&[node.get(), last.last_restore]));
            }
        }
        text
    }

    /// Parses the output of [`Lineage::restores_text`], and stores the times in this history.
    pub(crate) fn read_restores(&mut self, text: &str) {
        for line in text.lines() {
            let Some(&[node, time]) = parse_line(line).as_deref() else {
                continue;
            };
            // The invalid node ID 0 stands for this node.
            let Ok(peer) = NodeId::new(node) else {
                self.last_restore = time;
                continue;
            };
            if let Some(last) = self.peers.get_mut(&peer) {
                last.last_restore = time;
            }
        }
    }

    /// Serializes the known ages, with a node ID, a boot ID and an age on each line. This node has the
    /// ID 0. Like the restores, the ages have a file of their own. The boot IDs keep that file valid while
    /// an earlier release runs and does not update it.
    pub(crate) fn ages_text(&self) -> String {
        let mut text = String::new();
        for (&boot, &age) in iter::zip(&self.boots, &self.ages) {
            if age != UNKNOWN_AGE {
                text.push_str(&format_line(&[0, boot, age.into()]));
            }
        }
        for (node, last) in &self.peers {
            text.push_str(&format_line(&[node.get(), last.boot, last.age.into()]));
        }
        text
    }

    /// Parses the output of [`Lineage::ages_text`], and stores the ages in this history.
    pub(crate) fn read_ages(&mut self, text: &str) {
        for (&boot, age) in iter::zip(&self.boots, &mut self.ages) {
            *age = find_age(text, 0, boot).unwrap_or(UNKNOWN_AGE);
        }
        for (node, last) in &mut self.peers {
            last.age = find_age(text, node.get(), last.boot).unwrap_or(UNKNOWN_AGE);
        }
    }

    /// Returns the age of this incarnation in the output of [`Lineage::ages_text`].
    pub(crate) fn own_age_in(&self, text: &str) -> Option<u32> {
        find_age(text, 0, *self.boots.first()?)
    }

    /// Parses the output of [`Lineage::text`]. Returns `None` if `text` is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.lines();
        let own = parse_line(lines.next()?)?;
        let (&[epoch, behind], boots) = own.split_first_chunk()?;

        let mut peers = BTreeMap::new();
        for line in lines {
            let [node, epoch, boot, registered, forgotten] = parse_line(line)?.try_into().ok()?;
            let last = Admitted {
                epoch,
                boot,
                age: UNKNOWN_AGE,
                registered: registered != 0,
                forgotten: forgotten != 0,
                last_restore: 0,
            };
            peers.insert(NodeId::new(node).ok()?, last);
        }

        Some(Self {
            epoch,
            boots: boots.to_vec(),
            ages: vec![UNKNOWN_AGE; boots.len()],
            behind: behind != 0,
            last_restore: 0,
            peers,
            unregistered: BTreeMap::new(),
        })
    }
}

/// Returns the age of an incarnation in the output of [`Lineage::ages_text`]. A truncated line is
/// ignored, because its age would be too low.
fn find_age(text: &str, node: u64, boot: u64) -> Option<u32> {
    let prefix = format!("{node} {boot} ");
    let rest = text
        .split_inclusive('\n')
        .find_map(|line| line.strip_prefix(&prefix))?;
    rest.strip_suffix('\n')?.parse().ok()
}

/// Formats `numbers` as a line of a stored history, separated by spaces.
fn format_line(numbers: &[u64]) -> String {
    let words: Vec<_> = numbers.iter().map(u64::to_string).collect();
    words.join(" ") + "\n"
}

/// Parses a line of a stored history. Returns `None` if it contains anything but numbers.
fn parse_line(line: &str) -> Option<Vec<u64>> {
    line.split(' ').map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quicraft_identity::ClusterName;

    use super::*;

    const UID: u128 = 7;

    /// Simulates one restart for each boot ID in `boots`, and returns the resulting history.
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
            request_bytes_max: 0,
            last_restore: lineage.last_restore,
            release: 0,
            restored: false,
            ancestors: lineage.ancestors(),
            last_met: lineage.last_met(UID, NodeId::new(2).unwrap()),
            ages: Some(lineage.ages_for(NodeId::new(2).unwrap())),
        }
    }

    /// Simulates a restart that finds `ages` in the file of ages.
    fn restarted_with(from: &Lineage, ages: &str, boot: u128) -> Lineage {
        let mut next = started(&Lineage::parse(&from.text()).unwrap(), [boot]);
        next.read_ages(ages);
        next
    }

    /// Advances the age of `node`, and announces it to `peer`.
    fn announce(node: &mut Lineage, peer: &mut Lineage) {
        let age = node.advance_age();
        peer.record_age(NodeId::new(2).unwrap(), node.boots[0].into(), age);
    }

    /// Returns the histories of two nodes that have announced their first ages to each other.
    fn linked_nodes() -> (Lineage, Lineage) {
        let [mut node, mut peer] = [1, 9].map(|boot| started(&Lineage::default(), [boot]));
        node.admit(UID, &introduction(&peer));
        peer.admit(UID, &introduction(&node));
        announce(&mut node, &mut peer);
        announce(&mut peer, &mut node);
        (node, peer)
    }

    /// Protocol rules A10, A14: neither a new link nor restarts on either side hide the copy.
    #[test]
    fn copy_of_a_running_node_is_refused_once_a_later_age_was_announced() {
        let (mut node, mut peer) = linked_nodes();
        let copy = restarted_with(&node, &node.ages_text(), 100);
        assert_eq!(peer.check(UID, &introduction(&copy)), Ok(()));

        announce(&mut node, &mut peer);
        assert!(!peer.admit(UID, &introduction(&node)));
        let peer = restarted_with(&peer, &peer.ages_text(), 10);
        let copy = restarted_with(&copy, &copy.ages_text(), 101);
        let refusal = peer.check(UID, &introduction(&copy)).unwrap_err();
        assert_eq!(refusal.code, CloseCode::StaleIncarnation);

        let real = restarted_with(&node, &node.ages_text(), 2);
        assert_eq!(peer.check(UID, &introduction(&real)), Ok(()));
    }

    /// Protocol rule A14: a node that has lost its disk must not replace the record of its real one.
    #[test]
    fn peer_that_joins_after_its_handshake_is_recorded_unless_it_has_a_record() {
        let node = started(&Lineage::default(), [100, 101, 102]);
        let without_uid = Introduction {
            cluster_uid: 0,
            ..introduction(&node)
        };
        let (id, boot) = (without_uid.from, without_uid.boot);

        let mut peer = started(&Lineage::default(), [9]);
        peer.admit(UID, &without_uid);
        assert!(!peer.register(id, boot + 1));
        assert!(peer.register(id, boot));
        assert_eq!(peer.last_epoch(id), Some(3));

        let (_, mut peer) = backup_and_peer();
        peer.admit(UID, &without_uid);
        assert!(!peer.register(id, boot));
        assert!(peer.check(UID, &introduction(&node)).is_err());
    }

    /// Protocol rule A14: an unknown age is no evidence.
    #[test]
    fn node_whose_ages_are_truncated_or_were_not_updated_is_admitted() {
        let (mut node, mut peer) = linked_nodes();
        for _ in 0..100 {
            announce(&mut node, &mut peer);
        }
        let ages = node.ages_text();
        for end in 0..=ages.len() {
            let next = restarted_with(&node, &ages[..end], 2);
            assert_eq!(peer.check(UID, &introduction(&next)), Ok(()), "{end}");
        }

        // Version 0.1.6 neither sends nor stores ages.
        let rolled_back = started(&node, [2]);
        let without_ages = Introduction {
            ages: None,
            ..introduction(&rolled_back)
        };
        assert_eq!(peer.check(UID, &without_ages), Ok(()));
        let upgraded = introduction(&restarted_with(&rolled_back, &ages, 3));
        assert_eq!(peer.check(UID, &upgraded), Ok(()));
        peer.admit(UID, &without_ages);
        // An age that the first incarnation announced late does not count for the second.
        announce(&mut node, &mut peer);
        assert_eq!(peer.ages_for(upgraded.from).last_met, UNKNOWN_AGE);
        assert_eq!(peer.check(UID, &upgraded), Ok(()));
    }

    /// Protocol rules A12, A14: copies of running nodes have met in a drill, and the real nodes have
    /// never restarted.
    #[test]
    fn copy_of_a_running_node_from_a_drill_is_refused_as_another_cluster() {
        let (mut node, mut real) = linked_nodes();
        let mut copy = restarted_with(&node, &node.ages_text(), 100);
        copy.admit(UID, &introduction(&started(&real, [200])));
        announce(&mut node, &mut real);
        for (own, peer) in [(&real, &copy), (&copy, &real)] {
            let refusal = own.check_fork(UID, &introduction(peer)).unwrap_err();
            assert_eq!(refusal.code, CloseCode::WrongCluster);
        }
    }

    /// Returns two histories. The first is an old backup of a node. The second belongs to a peer
    /// that has admitted a later incarnation of that node.
    fn backup_and_peer() -> (Lineage, Lineage) {
        let backup = started(&Lineage::default(), [1]);
        let mut peer = started(&Lineage::default(), [9]);
        assert!(peer.admit(UID, &introduction(&started(&backup, [2, 3]))));
        (backup, peer)
    }

    /// Protocol rule A10: a node restored from a backup is still refused after repeated restarts.
    /// The restore goes undetected only if the node has never been refused, and its list of earlier
    /// boot IDs no longer reaches back to the epoch that the peer recorded.
    #[test]
    fn copy_is_refused_up_to_the_limit_of_ancestors() {
        let (backup, peer) = backup_and_peer();
        let peer = started(&Lineage::parse(&peer.text()).unwrap(), [10]);
        let refused = |starts: usize| {
            let copy = started(&backup, (100..).take(starts));
            peer.check(UID, &introduction(&copy)).is_err()
        };
        assert!((1..=ANCESTORS_MAX + 2).all(refused));
        assert!(!refused(ANCESTORS_MAX + 3));
    }

    /// Protocol rule A10: further restarts do not help a node that reports its restore.
    #[test]
    fn copy_that_reports_its_restore_is_refused_beyond_the_limit_of_ancestors() {
        let (backup, mut peer) = backup_and_peer();
        let mut copy = introduction(&started(&backup, (100..).take(ANCESTORS_MAX + 3)));
        copy.restored = true;
        assert!(peer.check(UID, &copy).is_err());
        peer.forget(copy.from);
        assert_eq!(peer.check(UID, &copy), Ok(()));
        assert!(peer.admit(UID, &copy));
        assert_eq!(peer.check(UID, &copy), Ok(()), "it lists the new record");
    }

    /// Protocol rule A10: a node restarts on an empty directory many times before it reaches a peer.
    #[test]
    fn directory_without_a_record_of_the_peer_is_refused_beyond_the_limit_of_ancestors() {
        let without_uid = |lineage: &Lineage| Introduction {
            cluster_uid: 0,
            last_met: lineage.last_met(0, NodeId::new(2).unwrap()),
            ..introduction(lineage)
        };
        let mut real = started(&Lineage::default(), [1]);
        let mut peer = started(&Lineage::default(), [9]);
        assert!(peer.admit(0, &without_uid(&real)));

        // A crash has lost the node's record of the peer, but the node still lists its first start.
        let listed = without_uid(&started(&real, (100..).take(ANCESTORS_MAX)));
        assert_eq!(peer.check(0, &listed), Ok(()));

        let empty = started(&Lineage::default(), (100..).take(ANCESTORS_MAX + 2));
        let empty = without_uid(&empty);
        assert!(peer.check(0, &empty).is_err());

        assert!(real.admit(0, &without_uid(&peer)));
        let real = without_uid(&started(&real, (100..).take(ANCESTORS_MAX + 1)));
        assert_eq!(peer.check(0, &real), Ok(()));
    }

    /// Protocol rule A10: after `forget_peer`, a restored node is admitted once its handshake
    /// reports the restore.
    #[test]
    fn forgotten_copy_is_admitted_once_it_knows_that_it_was_restored() {
        let (backup, mut peer) = backup_and_peer();
        let mut copy = introduction(&started(&backup, [100]));
        let unaware = copy.clone();
        copy.restored = true;
        assert!(peer.check(UID, &copy).is_err());
        peer.forget(copy.from);
        let mut peer = Lineage::parse(&peer.text()).unwrap();
        assert!(peer.check(UID, &unaware).is_err());
        assert_eq!(peer.check(UID, &copy), Ok(()));
        assert!(peer.admit(UID, &copy));
        copy.boot = 101;
        assert!(peer.check(UID, &copy).is_err(), "a second restore");
    }

    /// Protocol rule A10: only the peer can tell a restore that it has missed from a second one.
    #[test]
    fn finished_restore_excuses_a_copy_only_until_the_peer_has_seen_it() {
        let restarted = |lineage: &Lineage, boot| {
            let mut next = started(&Lineage::parse(&lineage.text()).unwrap(), [boot]);
            next.read_restores(&lineage.restores_text());
            next
        };
        let code = |peer: &Lineage, node: &Lineage| {
            let checked = peer.check(UID, &introduction(node));
            checked.err().map(|refusal| refusal.code)
        };
        let (backup, mut peer) = backup_and_peer();
        let mut finished = started(&backup, [100]);
        finished.begin_restore(1_000);
        finished.behind = false;
        let node = restarted(&finished, 101);
        assert_eq!(code(&peer, &node), Some(CloseCode::MissedRestore));

        peer.forget(introduction(&node).from);
        assert_eq!(code(&peer, &node), None);
        assert!(peer.admit(UID, &introduction(&node)));
        let peer = restarted(&peer, 10);
        let mut copy = restarted(&finished, 200);
        assert_eq!(code(&peer, &copy), Some(CloseCode::StaleIncarnation));
        // The clock has gone back.
        copy.begin_restore(900);
        assert_eq!(code(&peer, &copy), Some(CloseCode::MissedRestore));
        let behind = Introduction {
            restored: true,
            ..introduction(&copy)
        };
        let refusal = peer.check(UID, &behind).unwrap_err();
        assert_eq!(refusal.code, CloseCode::StaleIncarnation);
    }

    /// Protocol rule A10: a node that starts with an empty data directory, for example because a
    /// volume is not mounted, is not recorded. Otherwise it would be refused when it returns with
    /// its real directory.
    #[test]
    fn node_without_a_cluster_id_is_refused_only_for_its_epoch_and_not_recorded() {
        let (_, mut peer) = backup_and_peer();
        let mut empty = introduction(&started(&Lineage::default(), [100]));
        empty.cluster_uid = 0;
        assert!(peer.check(UID, &empty).is_err(), "a lower epoch");
        let mut empty = introduction(&started(&Lineage::default(), [100, 101, 102]));
        empty.cluster_uid = 0;
        assert_eq!(peer.check(UID, &empty), Ok(()));
        assert!(!peer.admit(UID, &empty));
        assert!(peer.check(0, &empty).is_err(), "outside a cluster");
    }

    /// Protocol rule A10: two nodes on empty directories meet, and then one gets its volume back.
    #[test]
    fn record_without_a_cluster_id_is_no_evidence_against_a_node_with_one() {
        let mut peer = started(&Lineage::default(), [9]);
        let mut empty = introduction(&started(&Lineage::default(), [100, 101, 102]));
        empty.cluster_uid = 0;
        assert!(peer.admit(0, &empty));
        let real = introduction(&started(&Lineage::default(), [1]));
        assert_eq!(peer.check(0, &real), Ok(()));
    }

    /// Returns the histories of a real node and of its peer's copy. Both have met the other node
    /// after the backup, but the copy has done so in a drill. Each knows the other as node 2.
    fn real_node_and_copy() -> (Lineage, Lineage) {
        let [one, other] = [1, 9].map(|boot| started(&Lineage::default(), [boot]));
        let (mut real, mut copy) = (started(&one, [2]), started(&other, [100]));
        real.admit(UID, &introduction(&started(&other, [10])));
        copy.admit(UID, &introduction(&started(&one, [200])));
        (real, started(&copy, [101]))
    }

    /// Protocol rule A12: neither side of a fork is told that it was restored.
    #[test]
    fn fork_is_refused_as_another_cluster() {
        let (real, copy) = real_node_and_copy();
        for (node, peer) in [(&real, &copy), (&copy, &real)] {
            let refusal = node.check_fork(UID, &introduction(peer)).unwrap_err();
            assert_eq!(refusal.code, CloseCode::WrongCluster);
        }
        let (backup, peer) = backup_and_peer();
        let restored = introduction(&started(&backup, [100]));
        assert_eq!(peer.check_fork(UID, &restored), Ok(()));
    }

    /// Protocol rule A12: `forget_peer` decides which side of a fork was restored.
    #[test]
    fn forgotten_side_of_a_fork_is_treated_as_restored() {
        let (mut real, copy) = real_node_and_copy();
        let mut of_copy = introduction(&copy);
        real.forget(of_copy.from);
        let of_real = introduction(&real);
        assert_eq!(copy.check_fork(UID, &of_real), Ok(()));
        assert_eq!(copy.check(UID, &of_real), Ok(()));
        assert_eq!(real.check_fork(UID, &of_copy), Ok(()));
        let refusal = real.check(UID, &of_copy).unwrap_err();
        assert_eq!(refusal.code, CloseCode::StaleIncarnation);
        of_copy.restored = true;
        assert_eq!(real.check(UID, &of_copy), Ok(()));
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
        /// Protocol rule A10: a node that keeps its data directory is never mistaken for a restored
        /// copy. This holds even if some starts do not connect to the peer, or do not store their
        /// boot ID (because of an older release or a crash).
        #[test]
        fn node_that_keeps_its_directory_is_never_refused(
            starts in proptest::collection::vec(any::<(bool, bool)>(), 0..100),
        ) {
            let (mut own, mut peer) = (Lineage::default(), Lineage::default());
            for (epoch, (stores, meets)) in (1_u64..).zip(starts) {
                let next = own.clone().next(epoch, u128::from(epoch) + 1_000);
                let mut said = introduction(&next);
                if stores {
                    own = Lineage::parse(&next.text()).unwrap();
                } else {
                    said.ancestors.clear();
                }
                if meets {
                    prop_assert_eq!(peer.check(UID, &said), Ok(()));
                    peer.admit(UID, &said);
                }
            }
        }
    }
}
