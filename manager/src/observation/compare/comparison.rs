//! The result of comparing a group's replicas. This module does no I/O.
//!
//! The reason why a member was left out is sent as text. Two of the texts are part of the protocol, and
//! this module is the one place that interprets them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Doubt;
use crate::GroupName;

/// The start of the reason that a member gives if its digest has failed (PROTOCOL.md, M8).
const DIGEST_FAILED: &str = "its digest failed: ";

/// The reason that a member gives if its state cannot be compared at all (PROTOCOL.md, M8).
const NO_DIGEST: &str = "its state machine provides no digest";

/// The reason why a member provides no digest. Its message is what peers and operators receive.
#[derive(Debug, thiserror::Error)]
pub(super) enum SkipReason {
    #[error("{NO_DIGEST}")]
    NoDigest,
    #[error("{DIGEST_FAILED}{0}")]
    DigestFailed(String),
    #[error("it is not connected")]
    NotConnected,
    #[error("it has stopped, because its leader has contradicted it")]
    Contradicted,
    #[error("it is still computing an earlier digest")]
    Busy,
    #[error("it has not applied the log in time")]
    NotApplied,
    #[error("it has not computed its digest in time")]
    NotComputed,
    #[error("it has just loaded a snapshot or restarted")]
    Interrupted,
    #[error("it took its digest at another entry")]
    OtherEntry,
    #[error("it is outvoted, and no other voter can confirm its state")]
    Unconfirmed,
    #[error("it does not serve, so the others must not follow it")]
    NotServing,
    /// The call to the member has failed, with this message.
    #[error("{0}")]
    CallFailed(String),
    /// The member has sent this reason.
    #[error("{0}")]
    Reported(String),
}

/// The digest of one replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaDigest {
    /// The application release that the node runs. Releases may represent the same state in
    /// different ways, so only digests from the same release are compared.
    pub release: u64,
    /// The digest.
    pub value: u64,
}

impl ReplicaDigest {
    /// Returns whether the two digests can be compared, and are different.
    fn differs_from(self, other: Self) -> bool {
        self.release == other.release && self.value != other.value
    }
}

/// The digests of a group's replicas at one log index, from
/// [`RaftManager::compare_replicas`](crate::RaftManager::compare_replicas). `Display` gives a
/// summary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The group's name.
    pub group: GroupName,
    /// The index of the last entry that the replicas had applied.
    pub index: u64,
    /// The group's voters.
    pub voters: BTreeSet<u64>,
    /// The digest of each replica that provided one, by node ID.
    pub digests: BTreeMap<u64, ReplicaDigest>,
    /// The members that provided no digest, each with the reason. This includes those whose digest
    /// has [failed](Self::failed).
    pub skipped: BTreeMap<u64, String>,
}

/// What a comparison shows about a copy and its source. The text explains the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Likeness {
    /// Their digests are equal, or the state has no digest.
    Equal,
    /// Their digests differ, or one has failed.
    Different(String),
    Unknown(String),
}

impl Comparison {
    /// Returns whether no two of the compared replicas differ.
    pub fn is_match(&self) -> bool {
        self.differing().is_empty()
    }

    /// Returns the nodes whose replicas differ from another one, and do not belong to a majority. A
    /// digest that has failed differs from any that has succeeded.
    pub fn differing(&self) -> BTreeSet<u64> {
        let majority = self.majority();
        let mut differing = self.nodes_with(|own| {
            Some(own) != majority && self.digests.values().any(|&other| own.differs_from(other))
        });
        if !self.digests.is_empty() {
            differing.extend(self.failed());
        }
        differing
    }

    /// Returns the nodes whose replicas differ from the one that a majority of the voters has, and
    /// those whose digest has failed although it has succeeded on a majority. These replicas stop
    /// serving, except in the `meta` group. Without such a majority, there is no way to tell which one
    /// is wrong. The replicas that differ from the leader's are then *suspended*: they stop serving
    /// too, but may still turn out to be right.
    pub fn outvoted(&self) -> BTreeSet<u64> {
        let majority = self.majority();
        let mut outvoted =
            self.nodes_with(|own| majority.is_some_and(|majority| own.differs_from(majority)));
        if self.votes().count() * 2 > self.voters.len() {
            outvoted.extend(self.failed());
        }
        outvoted
    }

    /// Returns the nodes whose state machines have failed to compute their digest, for example
    /// because a file is damaged. [`Comparison::skipped`] has the errors.
    pub fn failed(&self) -> BTreeSet<u64> {
        self.skipped
            .iter()
            .filter(|(_, reason)| reason.starts_with(DIGEST_FAILED))
            .map(|(&node, _)| node)
            .collect()
    }

    /// Returns whether the replica on `copy` is equal to the one on `source`.
    pub(crate) fn likeness(&self, copy: u64, source: u64) -> Likeness {
        let failed = self.failed();
        for node in [source, copy] {
            if failed.contains(&node) {
                return Likeness::Different(self.explain_skip(node).unwrap_or_default());
            }
        }
        if self.has_no_digest(source) {
            return Likeness::Equal;
        }
        let (Some(own), Some(theirs)) = (self.digests.get(&copy), self.digests.get(&source)) else {
            let reason = self
                .explain_skip(copy)
                .or_else(|| self.explain_skip(source))
                .unwrap_or_else(|| "one of them has left".to_owned());
            return Likeness::Unknown(reason);
        };

        if own == theirs {
            return Likeness::Equal;
        }
        if own.release == theirs.release {
            return Likeness::Different("check that the state machine is deterministic".to_owned());
        }
        // During an upgrade, another replica of the copy's release stands in for the source.
        let has_twin = self
            .digests
            .iter()
            .any(|(&node, digest)| node != copy && digest == own);
        if has_twin {
            Likeness::Equal
        } else {
            Likeness::Unknown("the nodes run different releases".to_owned())
        }
    }

    /// Returns the reason why `node` was left out, if it was.
    fn explain_skip(&self, node: u64) -> Option<String> {
        let reason = self.skipped.get(&node)?;
        Some(format!("node {node} was left out: {reason}"))
    }

    /// Leaves out the replicas that are already `outvoted`, if they alone make up the majority.
    /// That happens when a group loses its other voters, which does not make the outvoted replicas
    /// right.
    pub(super) fn discount(&mut self, outvoted: &BTreeSet<u64>) {
        let majority = self.majority();
        let mut agreeing = self.nodes_with(|own| Some(own) == majority);
        agreeing.retain(|node| self.voters.contains(node));
        if agreeing.is_subset(outvoted) {
            for node in agreeing {
                self.digests.remove(&node);
                self.skipped
                    .insert(node, SkipReason::Unconfirmed.to_string());
            }
        }
    }

    /// Leaves out a `leader` that does not serve, unless there is a majority. The members would
    /// otherwise be [suspended](Self::suspends) for differing from it, and none would serve.
    pub(super) fn withdraw(&mut self, leader: u64) {
        if self.majority().is_none() && self.digests.remove(&leader).is_some() {
            self.skipped
                .insert(leader, SkipReason::NotServing.to_string());
        }
    }

    /// Returns whether a disputed `member` must stop serving, or `None` if that stays as it is.
    /// Clients have had their responses from the `leader`, so its state is the one that they keep
    /// seeing.
    pub(super) fn suspends(&self, member: u64, leader: u64) -> Option<bool> {
        let own = self.digests.get(&member)?;
        let leaders = self.digests.get(&leader)?;
        if member == leader {
            None
        } else if own == leaders {
            Some(false)
        } else if self.differing().contains(&member) {
            Some(true)
        } else {
            None
        }
    }

    /// Returns whether comparing again would show nothing new about `member`. That is not so if it
    /// was left out, or if no other member provided a digest of its release.
    pub(super) fn has_examined(&self, member: u64) -> bool {
        let Some(own) = self.digests.get(&member) else {
            return self.failed().contains(&member);
        };
        let is_alone = self.digests.len() + self.skipped.len() == 1;
        let is_peer = |(&node, digest): (&u64, &ReplicaDigest)| {
            node != member && digest.release == own.release
        };
        is_alone || self.digests.iter().any(is_peer)
    }

    /// Returns the evidence against the members after this comparison, given the evidence `before`.
    ///
    /// A difference counts until the member agrees with a majority, so it is not forgotten while the
    /// other side is down. A failed digest counts until the member provides one. A digest that fails on
    /// every voter says nothing about any of them.
    pub(crate) fn doubts(&self, before: &BTreeMap<u64, Doubt>) -> BTreeMap<u64, Doubt> {
        let majority = self.majority();
        let differing = self.differing();
        let outvoted = self.outvoted();
        let failed = self.failed();
        let fails_everywhere = self.digests.is_empty() && self.voters.is_subset(&failed);
        let found = |node| {
            if outvoted.contains(&node) {
                Doubt::Outvoted
            } else if failed.contains(&node) && !fails_everywhere {
                Doubt::Damaged
            } else if differing.contains(&node) {
                Doubt::Disputed
            } else {
                Doubt::None
            }
        };
        let is_refuted = |node, doubt| match (doubt, self.digests.get(&node)) {
            (Doubt::Damaged, Some(_)) => true,
            (_, Some(&digest)) => Some(digest) == majority,
            (Doubt::Outvoted, None) => false,
            (Doubt::Damaged, None) if fails_everywhere => true,
            (_, None) => self.has_no_digest(node),
        };

        let mut doubts = BTreeMap::new();
        for &node in self.digests.keys().chain(self.skipped.keys()) {
            let mut doubt = found(node);
            if let Some(&earlier) = before.get(&node)
                && !is_refuted(node, earlier)
            {
                doubt = doubt.max(earlier);
            }
            if doubt != Doubt::None {
                doubts.insert(node, doubt);
            }
        }
        doubts
    }

    /// Returns whether some voter has provided a digest.
    pub(super) fn has_readable_voter(&self) -> bool {
        self.votes().next().is_some()
    }

    /// Stops listing the members whose state machines provide no digest as left out.
    pub(crate) fn omit_members_without_digests(&mut self) {
        self.skipped.retain(|_, reason| reason != NO_DIGEST);
    }

    pub(super) fn has_no_digest(&self, node: u64) -> bool {
        self.skipped
            .get(&node)
            .is_some_and(|reason| reason == NO_DIGEST)
    }

    fn votes(&self) -> impl Iterator<Item = &ReplicaDigest> {
        self.voters
            .iter()
            .filter_map(|voter| self.digests.get(voter))
    }

    fn majority(&self) -> Option<ReplicaDigest> {
        self.votes().copied().find(|digest| {
            let equal = self.votes().filter(|&other| other == digest).count();
            equal * 2 > self.voters.len()
        })
    }

    fn nodes_with(&self, matches: impl Fn(ReplicaDigest) -> bool) -> BTreeSet<u64> {
        self.digests
            .iter()
            .filter(|&(_, &digest)| matches(digest))
            .map(|(&node, _)| node)
            .collect()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} at index {}: ", self.group, self.index)?;

        let differing = self.differing();
        let outvoted = self.outvoted();
        let releases: BTreeSet<u64> = self.digests.values().map(|digest| digest.release).collect();
        if !outvoted.is_empty() {
            f.write_str(&describe_outvoted(&outvoted))?;
        } else if !differing.is_empty() {
            f.write_str(&describe_undecided(&differing))?;
        } else if self.digests.len() < 2 {
            f.write_str("there were no two replicas to compare")?;
        } else if releases.len() == 1 {
            let nodes: Vec<_> = self.digests.keys().collect();
            write!(f, "the replicas on nodes {nodes:?} are equal")?;
        } else {
            f.write_str("replicas that run the same release are equal")?;
        }

        for (node, reason) in &self.skipped {
            write!(f, "; node {node} was left out: {reason}")?;
        }
        Ok(())
    }
}

/// Describes a mismatch between the replicas on `nodes` and a majority.
pub(super) fn describe_outvoted(nodes: &BTreeSet<u64>) -> String {
    let nodes: Vec<_> = nodes.iter().collect();
    match nodes.as_slice() {
        [node] => format!("the replica on node {node} differs from the majority"),
        _ => format!("the replicas on nodes {nodes:?} differ from the majority"),
    }
}

/// Describes a mismatch among the replicas on `nodes` that no majority decides.
pub(super) fn describe_undecided(nodes: &BTreeSet<u64>) -> String {
    let nodes: Vec<_> = nodes.iter().collect();
    match nodes.as_slice() {
        [node] => format!("the digest fails on node {node}, and there is no majority"),
        _ => format!("the replicas on nodes {nodes:?} differ, and none has a majority"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a comparison of the voters 1 to 3 and the learner 4. Each digit pair is a release
    /// and a digest. 0 stands for a node that is down, and 1 for one whose digest has failed.
    fn of(digests: [u64; 4]) -> Comparison {
        let (skipped, digests): (Vec<_>, Vec<_>) = (1..).zip(digests).partition(|it| it.1 < 2);
        let why = |it| {
            if it == 0 {
                "down"
            } else {
                "its digest failed: bad page"
            }
        };
        let digest = |(node, it)| {
            (
                node,
                ReplicaDigest {
                    release: it / 10,
                    value: it % 10,
                },
            )
        };
        Comparison {
            group: "a/0".parse().unwrap(),
            index: 7,
            voters: (1..=3).collect(),
            digests: digests.into_iter().map(digest).collect(),
            skipped: skipped
                .iter()
                .map(|it| (it.0, why(it.1).to_owned()))
                .collect(),
        }
    }

    /// Returns the nodes that are outvoted after `comparison`, given those that were `before`.
    fn still_outvoted(comparison: &Comparison, before: &BTreeSet<u64>) -> Vec<u64> {
        let before = before.iter().map(|&node| (node, Doubt::Outvoted));
        let mut doubts = comparison.doubts(&before.collect());
        doubts.retain(|_, doubt| *doubt == Doubt::Outvoted);
        doubts.into_keys().collect()
    }

    #[test]
    fn evidence_counts_without_a_majority() {
        use Doubt::{Damaged, Disputed, Outvoted};
        let cases: [(_, &[(u64, Doubt)]); 6] = [
            ([11, 11, 0, 0], &[]),
            ([11, 11, 12, 0], &[(3, Outvoted)]),
            ([11, 12, 0, 0], &[(1, Disputed), (2, Disputed)]),
            ([1, 11, 0, 0], &[(1, Damaged)]),
            ([1, 0, 0, 0], &[(1, Damaged)]),
            ([1, 1, 1, 0], &[]),
        ];
        for (digests, expected) in cases {
            let doubts: Vec<_> = of(digests).doubts(&BTreeMap::new()).into_iter().collect();
            assert_eq!(doubts, expected, "{digests:?}");
        }
    }

    #[test]
    fn evidence_lasts_until_a_comparison_refutes_it() {
        use Doubt::{Damaged, Disputed};
        for (before, digests, lasts) in [
            (Disputed, [11, 0, 0, 0], true),
            (Disputed, [0, 11, 11, 0], true),
            (Disputed, [21, 11, 11, 0], true),
            (Disputed, [11, 11, 0, 0], false),
            (Damaged, [0, 11, 11, 0], true),
            (Damaged, [11, 0, 0, 0], false),
            (Damaged, [1, 1, 1, 0], false),
        ] {
            let doubts = of(digests).doubts(&[(1, before)].into());
            let expected = lasts.then_some(&before);
            assert_eq!(doubts.get(&1), expected, "{before:?}, {digests:?}");
        }
        let mut without = of([0; 4]);
        without.skipped.insert(1, NO_DIGEST.to_owned());
        assert!(without.doubts(&[(1, Disputed)].into()).is_empty());
    }

    #[test]
    fn only_a_majority_of_the_voters_in_one_release_outvotes_a_replica() {
        let cases: [(_, &[u64], &[u64]); 7] = [
            ([11, 11, 11, 11], &[], &[]),
            ([11, 12, 11, 13], &[2, 4], &[2, 4]),
            ([11, 12, 0, 11], &[1, 2, 4], &[]),
            ([11, 12, 13, 0], &[1, 2, 3], &[]),
            ([11, 11, 22, 0], &[], &[]),
            ([11, 11, 22, 23], &[3, 4], &[]),
            ([11, 0, 0, 0], &[], &[]),
        ];
        for (digests, differing, outvoted) in cases {
            let comparison = of(digests);
            assert!(comparison.differing().iter().eq(differing), "{digests:?}");
            assert!(comparison.outvoted().iter().eq(outvoted), "{digests:?}");
            assert_eq!(comparison.is_match(), differing.is_empty());
        }
    }

    /// Protocol rule M8: the start of the error shows that a digest has failed.
    #[test]
    fn failed_digest_is_outvoted_only_if_it_succeeds_on_a_majority() {
        let cases: [(_, &[u64], &[u64]); 6] = [
            ([1, 11, 11, 1], &[1, 4], &[1, 4]),
            ([1, 11, 21, 0], &[1], &[1]),
            ([1, 11, 12, 0], &[1, 2, 3], &[1]),
            ([1, 11, 0, 11], &[1], &[]),
            ([1, 1, 11, 0], &[1, 2], &[]),
            ([1, 1, 1, 1], &[], &[]),
        ];
        for (digests, differing, outvoted) in cases {
            assert!(of(digests).differing().iter().eq(differing), "{digests:?}");
            assert!(of(digests).outvoted().iter().eq(outvoted), "{digests:?}");
        }
    }

    #[test]
    fn copy_is_like_its_source_only_with_two_equal_digests_or_none() {
        for (digests, expected) in [
            ([11, 12, 12, 11], "Equal"),
            ([11, 21, 0, 21], "Equal"),
            ([11, 12, 12, 12], "Different"),
            ([1, 11, 11, 11], "Different"),
            ([11, 11, 11, 1], "Different"),
            ([1, 11, 11, 1], "Different"),
            ([0, 11, 11, 11], "Unknown"),
            ([11, 11, 11, 0], "Unknown"),
            ([11, 11, 11, 21], "Unknown"),
        ] {
            let likeness = format!("{:?}", of(digests).likeness(4, 1));
            assert!(likeness.starts_with(expected), "{digests:?}: {likeness}");
        }
        let mut without = of([0; 4]);
        let none = "its state machine provides no digest";
        without.skipped.insert(1, none.to_owned());
        assert_eq!(without.likeness(4, 1), Likeness::Equal);
    }

    #[test]
    fn outvoted_replicas_neither_clear_themselves_nor_outvote_others() {
        let cases: [(&[u64], &[u64], &[u64]); 3] = [
            (&[1], &[1], &[1]),
            (&[1, 2, 3], &[1, 2], &[1, 2]),
            (&[1, 2, 3], &[1], &[3, 4]),
        ];
        for (voters, before, after) in cases {
            let (mut comparison, before) = (of([11, 11, 12, 12]), before.iter().copied().collect());
            comparison.voters = voters.iter().copied().collect();
            comparison.discount(&before);
            assert_eq!(still_outvoted(&comparison, &before), after, "{comparison}");
        }
    }

    #[test]
    fn member_stays_outvoted_until_it_agrees_with_a_majority() {
        for (digests, stays) in [
            ([11, 11, 11, 0], false),
            ([11, 0, 11, 0], false),
            ([11, 11, 0, 0], true),
            ([11, 11, 21, 0], true),
            ([0, 0, 11, 11], true),
        ] {
            // Node 5 has left the group.
            let outvoted = still_outvoted(&of(digests), &[3, 5].into());
            assert!(outvoted.into_iter().eq(stays.then_some(3)), "{digests:?}");
        }
    }

    /// Protocol rule M8: node 1 leads.
    #[test]
    fn without_a_majority_only_replicas_equal_to_the_leader_serve() {
        for (digests, expected) in [
            (
                [11, 12, 13, 11],
                [None, Some(true), Some(true), Some(false)],
            ),
            ([11, 12, 0, 1], [None, Some(true), None, None]),
            ([11, 22, 23, 0], [None, Some(true), Some(true), None]),
            ([11, 22, 0, 0], [None; 4]),
            ([0, 12, 13, 0], [None; 4]),
        ] {
            let suspended = [1, 2, 3, 4].map(|member| of(digests).suspends(member, 1));
            assert_eq!(suspended, expected, "{digests:?}");
        }
    }

    #[test]
    fn leader_that_does_not_serve_suspends_nobody_but_can_join_a_majority() {
        let mut undecided = of([11, 12, 13, 0]);
        undecided.withdraw(1);
        assert_eq!(undecided.suspends(2, 1), None);
        let mut decided = of([11, 11, 13, 0]);
        decided.withdraw(1);
        assert_eq!(decided, of([11, 11, 13, 0]));
    }

    #[test]
    fn member_is_examined_only_with_another_of_its_release() {
        for (digests, is_examined) in [
            ([11, 11, 0, 0], true),
            ([1, 1, 1, 1], true),
            ([21, 11, 11, 0], false),
            ([0, 11, 11, 0], false),
        ] {
            assert_eq!(of(digests).has_examined(1), is_examined, "{digests:?}");
        }
    }

    #[test]
    fn summary_names_the_group_and_the_nodes() {
        assert_eq!(
            of([11, 12, 11, 0]).to_string(),
            "group a/0 at index 7: the replica on node 2 differs from the majority; node 4 was \
             left out: down"
        );
    }
}
