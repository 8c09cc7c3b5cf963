//! Decides whether a group has lost its majority, and which copy it continues from.
//!
//! Forcing a group that could still elect a leader would split it in two. A group therefore counts as
//! lost only if Raft's own rules let no surviving replica win an election.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::data_loss::GroupCopy;

/// The Raft state of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    /// The encoded ID of the last entry. Only code that knows the group's types can compare two IDs.
    pub(crate) position: Bytes,
    pub(crate) last_index: Option<u64>,
    /// The voters as of that entry. A joint membership has two sets.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// This is `false` while the replica has to catch up after a rejoin or a restore.
    pub(crate) can_vote: bool,
    /// Whether the replica's state is known to differ from that of a majority, or its digest fails.
    /// It is sent separately.
    #[serde(skip)]
    pub(crate) is_outvoted: bool,
}

/// The state of one surviving node's replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Survivor {
    /// The node has no replica.
    Empty,
    /// The node has this replica. A higher rank means a more recent log.
    Replica { state: ReplicaState, rank: usize },
    /// The node has a replica that has failed, and so cannot be inspected.
    Failed,
    /// The node may have a replica that cannot be inspected, for the given reason.
    Unknown(String),
}

/// The state of a group without its lost nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The group can elect a leader.
    Working,
    /// The group may depend on this node, which cannot be inspected for the given reason.
    Undecided(u64, String),
    /// The group can never elect a leader, unless the replicas that have failed on these nodes recover.
    Lost(BTreeSet<u64>),
}

/// A copy that a lost group could continue from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) copy: GroupCopy,
    /// A higher rank means a more recent log.
    pub(crate) rank: usize,
    pub(crate) is_outvoted: bool,
    /// Whether the copy differs from another replica, and may be the wrong one.
    pub(crate) is_disputed: bool,
    /// Whether the copy's node has a role in the group's record.
    pub(crate) is_recorded: bool,
    /// Whether the copy is on a read replica, which would have to lead the group for a while.
    pub(crate) is_on_read_replica: bool,
}

/// The order of the candidates. The fields are compared from the first to the last, and the highest
/// value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    is_not_outvoted: bool,
    rank: usize,
    is_replica: bool,
    is_undisputed: bool,
    may_vote: bool,
    is_recorded: bool,
}

/// Returns the most recent copy that is not outvoted, or else the most recent outvoted one. A
/// disputed copy may be correct, so it is still preferred to a copy with fewer writes. A replica is
/// preferred to an equally recent backup, which would have to be loaded.
pub(crate) fn choose_source(candidates: &[Candidate]) -> Option<GroupCopy> {
    let best = candidates.iter().max_by_key(|candidate| Preference {
        is_not_outvoted: !candidate.is_outvoted,
        rank: candidate.rank,
        is_replica: candidate.copy.node.is_some(),
        is_undisputed: !candidate.is_disputed,
        may_vote: !candidate.is_on_read_replica,
        is_recorded: candidate.is_recorded,
    })?;
    Some(best.copy)
}

/// Assesses a group that has the `recorded` members. `survivors` has every node that is not lost.
pub(crate) fn assess(recorded: &BTreeSet<u64>, survivors: &BTreeMap<u64, Survivor>) -> Verdict {
    if survivors
        .keys()
        .any(|&node| can_win_election(node, survivors))
    {
        return Verdict::Working;
    }

    let voters = survivors
        .values()
        .filter_map(|survivor| match survivor {
            Survivor::Replica { state, .. } => Some(state),
            Survivor::Empty | Survivor::Failed | Survivor::Unknown(_) => None,
        })
        .flat_map(|state| state.voters.iter().flatten());
    let mut failed = BTreeSet::new();
    for &node in recorded.iter().chain(voters) {
        match survivors.get(&node) {
            Some(Survivor::Unknown(reason)) => return Verdict::Undecided(node, reason.clone()),
            Some(Survivor::Failed) => {
                failed.insert(node);
            }
            _ => {}
        }
    }
    Verdict::Lost(failed)
}

/// Returns whether the `survivors` could elect `candidate`, according to its own membership.
fn can_win_election(candidate: u64, survivors: &BTreeMap<u64, Survivor>) -> bool {
    let Some(Survivor::Replica {
        state,
        rank: candidate_rank,
    }) = survivors.get(&candidate)
    else {
        return false;
    };
    let is_voter = state.voters.iter().any(|set| set.contains(&candidate));
    if !state.can_vote || !is_voter {
        return false;
    }

    let grants_vote = |voter: u64| match survivors.get(&voter) {
        Some(Survivor::Replica { state, rank }) => state.can_vote && rank <= candidate_rank,
        _ => false,
    };
    state.voters.iter().all(|set| {
        let votes = set.iter().filter(|&&voter| grants_vote(voter)).count();
        votes * 2 > set.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(rank: usize, voters: &[&[u64]], can_vote: bool) -> Survivor {
        let voters = voters
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect::<Vec<_>>();
        let state = ReplicaState {
            position: Bytes::new(),
            last_index: (!voters.is_empty()).then_some(9),
            voters,
            can_vote,
            is_outvoted: false,
        };
        Survivor::Replica { state, rank }
    }

    /// Assesses a group that is recorded on the nodes 1 and 2. All other nodes are lost.
    fn verdict(first: Survivor, second: Survivor) -> Verdict {
        assess(&[1, 2].into(), &[(1, first), (2, second)].into())
    }

    #[test]
    fn group_is_lost_only_if_no_survivor_can_win_an_election() {
        let (three, five): (&[u64], &[u64]) = (&[1, 2, 8], &[1, 2, 7, 8, 9]);
        let of = |rank, voters| replica(rank, &[voters], true);
        assert_eq!(verdict(of(0, three), of(1, three)), Verdict::Working);
        assert_eq!(
            verdict(of(0, five), of(1, five)),
            Verdict::Lost(BTreeSet::new())
        );
        assert_eq!(
            verdict(of(0, three), Survivor::Empty),
            Verdict::Lost(BTreeSet::new())
        );
        // The first node's membership has a majority, but the second would not vote for its log.
        let joint = replica(1, &[three, &[2, 8, 9]], true);
        assert_eq!(verdict(of(0, three), joint), Verdict::Lost(BTreeSet::new()));
        let restored = replica(0, &[three], false);
        assert_eq!(
            verdict(of(1, three), restored),
            Verdict::Lost(BTreeSet::new())
        );
        // A learner's newer log does not keep the only voter from leading.
        assert_eq!(verdict(of(0, &[1]), of(1, &[1])), Verdict::Working);
        assert_eq!(
            verdict(replica(0, &[], true), Survivor::Empty),
            Verdict::Lost(BTreeSet::new())
        );
    }

    #[test]
    fn group_is_not_lost_while_one_of_its_survivors_is_down() {
        let down = || Survivor::Unknown("it is down".to_owned());
        let undecided = Verdict::Undecided(2, "it is down".to_owned());
        assert_eq!(verdict(replica(0, &[&[1, 8, 9]], true), down()), undecided);
        assert_eq!(verdict(replica(0, &[&[1]], true), down()), Verdict::Working);
    }

    #[test]
    fn source_is_the_most_recent_copy_that_is_not_outvoted() {
        let copy = |node, rank, is_outvoted| Candidate {
            copy: GroupCopy {
                node,
                last_index: 9,
            },
            rank,
            is_outvoted,
            is_disputed: node == Some(3),
            is_recorded: node == Some(1),
            is_on_read_replica: node == Some(4),
        };
        let (good, bad) = (
            |node, rank| copy(Some(node), rank, false),
            |node, rank| copy(Some(node), rank, true),
        );
        let backup = |rank| copy(None, rank, false);
        for (candidates, expected) in [
            (vec![good(1, 0), good(2, 1)], Some(2)),
            (vec![good(1, 0), good(2, 0)], Some(1)),
            (vec![good(2, 0), good(3, 0)], Some(2)),
            (vec![good(2, 0), good(3, 1)], Some(3)),
            (vec![good(2, 0), good(4, 0)], Some(2)),
            (vec![good(2, 0), good(4, 1)], Some(4)),
            (vec![good(2, 0), backup(0)], Some(2)),
            (vec![good(1, 0), backup(1)], None),
            (vec![bad(1, 1), backup(0)], None),
            (vec![bad(1, 1), good(2, 0)], Some(2)),
            (vec![bad(1, 0), bad(2, 1)], Some(2)),
        ] {
            let chosen = choose_source(&candidates).unwrap();
            assert_eq!(chosen.node, expected, "{candidates:?}");
        }
        assert_eq!(choose_source(&[]), None);
    }
}
