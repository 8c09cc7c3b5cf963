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
    /// The node is running, but refuses this node or has not responded.
    Silent,
    /// The node has a replica, but cannot describe it at the moment.
    Pending,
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

/// The logs that a restored replica has seen on other nodes. They are remembered until the operator
/// gives them up, because a node that crashes or is being fixed looks like one that was stopped for good.
#[derive(Clone, Debug)]
pub(crate) struct Seen<L> {
    newest: Option<Sighting<L>>,
    /// The nodes that were reported to have committed different writes.
    diverged: BTreeSet<u64>,
    /// The nodes whose latest response was [`Finding::Pending`].
    undescribed: BTreeSet<u64>,
}

impl<L> Seen<L> {
    pub(crate) const fn nothing() -> Self {
        Self {
            newest: None,
            diverged: BTreeSet::new(),
            undescribed: BTreeSet::new(),
        }
    }

    /// Returns what is known once a leader has reported that its log reaches `last`.
    pub(crate) fn on_leader(last: L) -> Self {
        Self {
            newest: Some(Sighting { last, node: None }),
            ..Self::nothing()
        }
    }

    /// Forgets the log of `node`, or that of the former leader if it is `None`.
    pub(crate) fn give_up(&mut self, node: Option<u64>) {
        self.newest.take_if(|newest| newest.node == node);
        if let Some(node) = node {
            self.diverged.remove(&node);
            self.undescribed.remove(&node);
        }
    }

    fn record_response(&mut self, node: u64, finding: &Finding<L>) {
        match finding {
            Finding::Pending => {
                self.undescribed.insert(node);
            }
            Finding::Voter(_) | Finding::NoVoter => {
                self.undescribed.remove(&node);
            }
            Finding::Absent | Finding::Silent => {}
        }
    }

    fn record_divergence(&mut self, nodes: [u64; 2]) -> RestoreOutcome {
        self.diverged.extend(nodes);
        RestoreOutcome::Diverged { nodes }
    }
}

/// The last entry of the most recent log.
#[derive(Clone, Debug)]
struct Sighting<L> {
    last: L,
    /// The node that has the log. This is `None` if the log was reported by a leader, because that
    /// report has no node ID.
    node: Option<u64>,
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

/// Returns the outcome for the replica `own` on the node `me`, and updates the logs that it has
/// `seen`. Without a permission, the replica neither votes nor starts elections.
pub(crate) fn decide<L: Ord + Clone>(
    me: u64,
    own: &Replica<L>,
    branch: Option<&Branch<L>>,
    findings: &BTreeMap<u64, Finding<L>>,
    seen: &mut Seen<L>,
) -> (RestoreOutcome, Option<Permission<L>>) {
    // Look at every node even if one already blocks the election, so that `seen` misses none.
    let mut obstacle = None;
    let mut source = me;
    let mut newest = own;
    for (&node, finding) in findings {
        seen.record_response(node, finding);
        let found = match finding {
            Finding::Silent | Finding::Pending => RestoreOutcome::AwaitsResponse { node },
            Finding::Voter(replica)
                if branch.is_some_and(|branch| branch.conflicts_with(node, replica)) =>
            {
                seen.record_divergence([me, node])
            }
            Finding::Voter(replica) => match replica.history.compare(&newest.history) {
                Recency::Newer => {
                    source = node;
                    newest = replica;
                    continue;
                }
                Recency::Diverged => seen.record_divergence([source, node]),
                Recency::Older | Recency::Same => continue,
            },
            Finding::Absent | Finding::NoVoter => continue,
        };
        obstacle.get_or_insert(found);
    }

    let last = newest.history.last.as_ref().map(|entry| entry.id.clone());
    let lacks_newest = seen.newest.as_ref().map(|seen| &seen.last) > last.as_ref();
    if !lacks_newest {
        seen.newest = last.clone().map(|last| Sighting {
            last,
            node: Some(source),
        });
    }
    if let Some(outcome) = obstacle {
        return (outcome, None);
    }

    let is_gone =
        |node: &u64| *node != me && !matches!(findings.get(node), Some(Finding::Voter(_)));
    let mut awaited = seen.diverged.union(&seen.undescribed).copied();
    if let Some(node) = awaited.find(is_gone) {
        return (RestoreOutcome::AwaitsSource { node: Some(node) }, None);
    }
    if lacks_newest && let Some(seen) = &seen.newest {
        let permission = Permission {
            newest: Some(seen.last.clone()),
            may_campaign: false,
        };
        return (
            RestoreOutcome::AwaitsSource { node: seen.node },
            Some(permission),
        );
    }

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
            &mut Seen::nothing(),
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
        let mut seen = Seen::nothing();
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
    fn replica_waits_for_either_history_that_it_has_seen() {
        let own = replica(OWN, false);
        for absent in [1, 3] {
            let mut seen = Seen::nothing();
            let mut findings = BTreeMap::from([(1, voter(NEWER)), (3, voter((3, 50)))]);
            assert_eq!(
                decide(2, &own, None, &findings, &mut seen),
                (RestoreOutcome::Diverged { nodes: [1, 3] }, None)
            );
            findings.insert(absent, Finding::Absent);
            assert_eq!(
                decide(2, &own, None, &findings, &mut seen),
                (RestoreOutcome::AwaitsSource { node: Some(absent) }, None)
            );
        }
    }

    #[test]
    fn most_recent_log_is_remembered_while_another_node_blocks_the_election() {
        let own = replica(OWN, false);
        let mut seen = Seen::nothing();
        let blocked = [(1, Finding::Pending), (3, voter(NEWER))].into();
        decide(2, &own, None, &blocked, &mut seen);
        let later = [(1, voter(OWN)), (3, Finding::Absent)].into();
        assert_eq!(
            decide(2, &own, None, &later, &mut seen).0,
            RestoreOutcome::AwaitsSource { node: Some(3) }
        );
    }

    #[test]
    fn operator_gives_up_one_node_at_a_time() {
        let own = replica(OWN, false);
        let mut seen = Seen::nothing();
        let pending = [(1, Finding::Pending), (3, Finding::Pending)].into();
        decide(2, &own, None, &pending, &mut seen);
        let absent = [(1, Finding::Absent), (3, Finding::Absent)].into();
        for node in [Some(1), Some(3)] {
            assert_eq!(
                decide(2, &own, None, &absent, &mut seen),
                (RestoreOutcome::AwaitsSource { node }, None)
            );
            seen.give_up(node);
        }
        assert!(!decide(2, &own, None, &absent, &mut seen).0.is_blocked());
    }

    #[test]
    fn node_that_has_described_an_older_log_is_no_longer_awaited() {
        let own = replica(OWN, false);
        let mut seen = Seen::nothing();
        let is_blocked = [Finding::Pending, voter((2, 5)), Finding::Absent].map(|finding| {
            let (outcome, _) = decide(2, &own, None, &[(1, finding)].into(), &mut seen);
            outcome.is_blocked()
        });
        assert_eq!(is_blocked, [true, false, false]);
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
            decide(
                2,
                &replica(OWN, false),
                Some(&branch),
                &findings,
                &mut Seen::nothing(),
            )
            .0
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
