//! The result of comparing a group's replicas. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::GroupName;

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
    /// The members that provided no digest, each with the reason.
    pub skipped: BTreeMap<u64, String>,
}

impl Comparison {
    /// Returns whether no two of the compared replicas differ.
    pub fn is_match(&self) -> bool {
        self.differing().is_empty()
    }

    /// Returns the nodes whose replicas differ from another one, and do not belong to a majority.
    pub fn differing(&self) -> BTreeSet<u64> {
        let majority = self.majority();
        self.nodes_with(|own| {
            let mut all = self.digests.values();
            Some(own) != majority && all.any(|&it| it.release == own.release && it != own)
        })
    }

    /// Returns the nodes whose replicas differ from the one that a majority of the voters has.
    /// These replicas stop serving. Without such a majority, there is no way to tell which one is
    /// wrong.
    pub fn outvoted(&self) -> BTreeSet<u64> {
        let majority = self.majority();
        self.nodes_with(|own| majority.is_some_and(|it| it.release == own.release && it != own))
    }

    /// Returns the nodes that are outvoted after this comparison, given those that were `before`. A
    /// member stays outvoted until it agrees with a majority.
    pub(super) fn still_outvoted(&self, before: &BTreeSet<u64>) -> BTreeSet<u64> {
        let majority = self.majority();
        let unconfirmed = self.nodes_with(|own| Some(own) != majority);
        let stays = |node: &&u64| unconfirmed.contains(node) || self.skipped.contains_key(node);
        let mut outvoted = self.outvoted();
        outvoted.extend(before.iter().filter(stays));
        outvoted
    }

    fn majority(&self) -> Option<ReplicaDigest> {
        let votes = || self.voters.iter().filter_map(|it| self.digests.get(it));
        let has_majority = |own: &_| votes().filter(|it| it == own).count() * 2 > self.voters.len();
        votes().find(has_majority).copied()
    }

    fn nodes_with(&self, matches: impl Fn(ReplicaDigest) -> bool) -> BTreeSet<u64> {
        let matching = self.digests.iter().filter(|&(_, &digest)| matches(digest));
        matching.map(|(&node, _)| node).collect()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} at index {}: ", self.group, self.index)?;
        let (differing, outvoted) = (self.differing(), self.outvoted());
        let mut releases = self.digests.values().map(|it| it.release);
        let first = releases.next();
        if !outvoted.is_empty() {
            write!(f, "{}", describe(&outvoted, true))?;
        } else if !differing.is_empty() {
            write!(f, "{}", describe(&differing, false))?;
        } else if self.digests.len() < 2 {
            f.write_str("there were no two replicas to compare")?;
        } else if releases.all(|it| Some(it) == first) {
            let nodes = Vec::from_iter(self.digests.keys());
            write!(f, "the replicas on nodes {nodes:?} are equal")?;
        } else {
            f.write_str("replicas that run the same release are equal")?;
        }
        let mut skipped = self.skipped.iter();
        skipped.try_for_each(|(node, why)| write!(f, "; node {node} was left out: {why}"))
    }
}

/// Describes a mismatch between the replicas on `nodes` and either a majority or each other.
pub(super) fn describe(nodes: &BTreeSet<u64>, are_outvoted: bool) -> String {
    match (&Vec::from_iter(nodes)[..], are_outvoted) {
        ([node], true) => format!("the replica on node {node} differs from the majority"),
        (nodes, true) => format!("the replicas on nodes {nodes:?} differ from the majority"),
        (nodes, false) => {
            format!("the replicas on nodes {nodes:?} differ, and none has a majority")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a comparison of the voters 1 to 3 and the learner 4. Each digit pair is a release
    /// and a digest, and 0 stands for a node that was skipped.
    fn of(digests: [u64; 4]) -> Comparison {
        let (skipped, digests): (Vec<_>, Vec<_>) = (1..).zip(digests).partition(|it| it.1 == 0);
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
            skipped: skipped.iter().map(|it| (it.0, "down".to_owned())).collect(),
        }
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
            let outvoted = of(digests).still_outvoted(&[3, 5].into());
            assert!(outvoted.into_iter().eq(stays.then_some(3)), "{digests:?}");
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
