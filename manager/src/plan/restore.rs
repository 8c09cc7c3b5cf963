//! Decides what a restored replica may do once an operator has finished the restore, and its group
//! has no leader to catch up with.
//!
//! The replica may have acknowledged entries that it no longer has, so Raft's vote alone would let
//! it elect a leader that lacks them. It therefore compares its log with that of every connected
//! voter, and supports only the most recent one.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, Recency};
use crate::data::restore::RestoreOutcome;

/// The state of another node's replica, as far as this node can tell.
#[derive(Clone, Debug)]
pub(crate) enum Finding<L> {
    /// The node is not connected.
    Absent,
    /// The node has no running replica that votes, and is not about to start one.
    NoVoter,
    /// The node is running, but refuses this node or has not described its replica.
    Silent,
    Voter(Replica<L>),
}

/// The log and the membership of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Replica<L> {
    pub(crate) history: History<L>,
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) may_campaign: bool,
}

/// The part that a restored replica may take in elections before it has caught up.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Permission<L> {
    /// The entry that a candidate's log must have reached.
    pub(crate) newest: Option<L>,
    pub(crate) may_campaign: bool,
}

/// The last entry of the most recent log that a restored replica has seen. It is remembered until
/// the operator gives that log up.
#[derive(Clone, Debug)]
pub(crate) struct Sighting<L> {
    pub(crate) last: L,
    /// The node that has the log. This is `None` if the log was reported by a leader, because that
    /// report has no node ID.
    pub(crate) node: Option<u64>,
}

/// Records that a replica committed entries on its outdated copy, before the restore was detected.
/// Their IDs may fit into the history that the copy has missed, or even be the same.
#[derive(Clone, Debug)]
pub(crate) struct Branch<L> {
    /// The last entry of the copy.
    pub(crate) start: Option<L>,
    /// The members that had no link to this node between its start and the detection.
    pub(crate) outsiders: BTreeSet<u64>,
}

impl<L: Ord> Branch<L> {
    /// Returns whether the `replica` on `node` has continued the copy with other entries.
    fn conflicts_with(&self, node: u64, replica: &Replica<L>) -> bool {
        let last = replica.history.last.as_ref().map(|entry| &entry.id);
        self.outsiders.contains(&node) && last > self.start.as_ref()
    }
}

/// Returns the outcome for the replica `own` on the node `me`, and updates the most recent log that it
/// has `seen`. Without a permission, the replica neither votes nor starts elections.
pub(crate) fn decide<L: Ord + Clone>(
    me: u64,
    own: &Replica<L>,
    branch: Option<&Branch<L>>,
    findings: &BTreeMap<u64, Finding<L>>,
    seen: &mut Option<Sighting<L>>,
) -> (RestoreOutcome, Option<Permission<L>>) {
    let mut source = me;
    let mut newest = own;
    for (&node, finding) in findings {
        match finding {
            Finding::Silent => return (RestoreOutcome::AwaitsResponse { node }, None),
            Finding::Voter(replica)
                if branch.is_some_and(|branch| branch.conflicts_with(node, replica)) =>
            {
                return (RestoreOutcome::Diverged { nodes: [me, node] }, None);
            }
            Finding::Voter(replica) => match replica.history.compare(&newest.history) {
                Recency::Newer => {
                    source = node;
                    newest = replica;
                }
                Recency::Diverged => {
                    return (
                        RestoreOutcome::Diverged {
                            nodes: [source, node],
                        },
                        None,
                    );
                }
                Recency::Older | Recency::Same => {}
            },
            Finding::Absent | Finding::NoVoter => {}
        }
    }

    let last = newest.history.last.as_ref().map(|entry| entry.id.clone());
    // Keep waiting for a more recent log that was seen earlier. The operator has been told that
    // this log survives, so a short outage of its node must not lose it.
    if let Some(seen) = seen.as_ref()
        && last.as_ref().is_none_or(|last| seen.last > *last)
    {
        let permission = Permission {
            newest: Some(seen.last.clone()),
            may_campaign: false,
        };
        return (
            RestoreOutcome::AwaitsSource { node: seen.node },
            Some(permission),
        );
    }
    *seen = last.clone().map(|last| Sighting {
        last,
        node: Some(source),
    });

    let others = || newest.voters.iter().copied().filter(|&node| node != me);
    let permission = Permission {
        newest: last,
        may_campaign: source == me,
    };
    let outcome = if source != me && !newest.may_campaign {
        RestoreOutcome::AwaitsRestored { node: source }
    } else {
        let missing = others()
            .filter(|node| !matches!(findings.get(node), Some(Finding::Voter(_))))
            .collect();
        RestoreOutcome::Continues { source, missing }
    };
    (outcome, Some(permission))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::history::tests::{Id, committed};

    const OWN: Id = (2, 10);
    const NEWER: Id = (2, 110);

    fn replica(last: Id, may_campaign: bool) -> Replica<Id> {
        Replica {
            history: committed(last),
            voters: [1, 2, 3].into(),
            may_campaign,
        }
    }

    fn voter(last: Id) -> Finding<Id> {
        Finding::Voter(replica(last, true))
    }

    /// Decides for node 2, given the findings about nodes 1 and 3.
    fn decided(first: Finding<Id>, third: Finding<Id>) -> (RestoreOutcome, Option<Permission<Id>>) {
        decide(
            2,
            &replica(OWN, false),
            None,
            &[(1, first), (3, third)].into(),
            &mut None,
        )
    }

    fn permitted(newest: Id, may_campaign: bool) -> Option<Permission<Id>> {
        Some(Permission {
            newest: Some(newest),
            may_campaign,
        })
    }

    #[test]
    fn replica_supports_only_the_most_recent_connected_voter() {
        let from_first = RestoreOutcome::Continues {
            source: 1,
            missing: BTreeSet::new(),
        };
        assert_eq!(
            decided(voter(NEWER), voter((2, 50))),
            (from_first, permitted(NEWER, false))
        );
        let restored = Finding::Voter(replica(NEWER, false));
        assert_eq!(
            decided(voter(OWN), restored),
            (
                RestoreOutcome::AwaitsRestored { node: 3 },
                permitted(NEWER, false)
            )
        );
    }

    #[test]
    fn replica_waits_for_the_most_recent_voter_that_it_has_seen() {
        let own = replica(OWN, false);
        let mut seen = None;
        decide(2, &own, None, &[(1, voter(NEWER))].into(), &mut seen);
        assert_eq!(
            decide(2, &own, None, &[(1, Finding::Absent)].into(), &mut seen),
            (
                RestoreOutcome::AwaitsSource { node: Some(1) },
                permitted(NEWER, false)
            )
        );
    }

    #[test]
    fn branch_conflicts_with_an_outsider_that_has_continued_the_copy() {
        const COPY: Id = (1, 5);
        let branch = Branch {
            start: Some(COPY),
            outsiders: [1].into(),
        };
        let outcome = |node, finding| {
            let findings = [(node, finding)].into();
            decide(2, &replica(OWN, false), Some(&branch), &findings, &mut None).0
        };
        // None of these IDs contradicts this replica's.
        for last in [(1, 6), OWN, NEWER, (3, 110)] {
            let diverged = RestoreOutcome::Diverged { nodes: [2, 1] };
            assert_eq!(outcome(1, voter(last)), diverged, "{last:?}");
            assert!(!outcome(3, voter(last)).is_blocked(), "{last:?}");
        }
        assert!(!outcome(1, voter(COPY)).is_blocked());
        assert!(!outcome(1, Finding::Absent).is_blocked());
    }

    #[test]
    fn replica_campaigns_without_the_voters_that_are_missing() {
        for first in [Finding::Absent, Finding::NoVoter] {
            let from_own = RestoreOutcome::Continues {
                source: 2,
                missing: [1].into(),
            };
            assert_eq!(decided(first, voter(OWN)), (from_own, permitted(OWN, true)));
        }
    }

    #[test]
    fn replica_does_not_campaign_while_a_running_voter_may_have_more() {
        assert_eq!(
            decided(Finding::Silent, voter(OWN)),
            (RestoreOutcome::AwaitsResponse { node: 1 }, None)
        );
        assert_eq!(
            decided(voter((1, 110)), voter(OWN)),
            (RestoreOutcome::Diverged { nodes: [2, 1] }, None)
        );
    }
}
