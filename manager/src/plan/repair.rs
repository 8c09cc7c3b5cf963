//! Decides whether a group has lost its majority, and which replica it continues from.
//!
//! Forcing a group that could still elect a leader would split it in two. A group therefore counts as
//! lost only if Raft's own rules let no surviving replica win an election.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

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
}

/// The state of one surviving node's replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Survivor {
    /// The node has no replica.
    Empty,
    /// The node has this replica. A higher rank means a more recent log.
    Replica { state: ReplicaState, rank: usize },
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
    /// The group can never elect a leader. Holds the node with the most recent log, if any has one.
    Lost(Option<u64>),
}

/// Judges a group that has the `recorded` members. `survivors` has every node that is not lost.
pub(crate) fn judge(recorded: &BTreeSet<u64>, survivors: &BTreeMap<u64, Survivor>) -> Verdict {
    let replica = |node: &u64| match survivors.get(node)? {
        Survivor::Replica { state, rank } => Some((state, *rank)),
        Survivor::Empty | Survivor::Unknown(_) => None,
    };
    let replicas = || {
        survivors
            .keys()
            .filter_map(|node| Some((*node, replica(node)?)))
    };
    let can_win = |(node, (state, rank)): (u64, (&ReplicaState, usize))| {
        let grants = |voter: &&u64| replica(voter).is_some_and(|it| it.0.can_vote && it.1 <= rank);
        let has_majority = |set: &BTreeSet<u64>| set.iter().filter(grants).count() * 2 > set.len();
        state.can_vote
            && state.voters.iter().any(|set| set.contains(&node))
            && state.voters.iter().all(has_majority)
    };
    if replicas().any(can_win) {
        return Verdict::Working;
    }
    let voters = replicas().flat_map(|(_, (state, _))| state.voters.iter().flatten());
    for node in recorded.iter().chain(voters) {
        if let Some(Survivor::Unknown(reason)) = survivors.get(node) {
            return Verdict::Undecided(*node, reason.clone());
        }
    }
    let with_log = replicas().filter(|(_, (state, _))| state.last_index.is_some());
    let newest = with_log.max_by_key(|&(node, (_, rank))| (rank, recorded.contains(&node)));
    Verdict::Lost(newest.map(|it| it.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(rank: usize, voters: &[&[u64]], can_vote: bool) -> Survivor {
        let voters = Vec::from_iter(voters.iter().map(|set| set.iter().copied().collect()));
        let state = ReplicaState {
            position: Bytes::new(),
            last_index: (!voters.is_empty()).then_some(9),
            voters,
            can_vote,
        };
        Survivor::Replica { state, rank }
    }

    /// Judges a group that is recorded on the nodes 1 and 2. All other nodes are lost.
    fn verdict(first: Survivor, second: Survivor) -> Verdict {
        judge(&[1, 2].into(), &[(1, first), (2, second)].into())
    }

    #[test]
    fn group_is_lost_only_if_no_survivor_can_win_an_election() {
        let (three, five): (&[u64], &[u64]) = (&[1, 2, 8], &[1, 2, 7, 8, 9]);
        let of = |rank, voters| replica(rank, &[voters], true);
        assert_eq!(verdict(of(0, three), of(1, three)), Verdict::Working);
        assert_eq!(verdict(of(0, five), of(1, five)), Verdict::Lost(Some(2)));
        assert_eq!(
            verdict(of(0, three), Survivor::Empty),
            Verdict::Lost(Some(1))
        );
        // The first node's membership has a majority, but the second would not vote for its log.
        let joint = replica(1, &[three, &[2, 8, 9]], true);
        assert_eq!(verdict(of(0, three), joint), Verdict::Lost(Some(2)));
        let restored = replica(0, &[three], false);
        assert_eq!(verdict(of(1, three), restored), Verdict::Lost(Some(1)));
        // A learner's newer log does not keep the only voter from leading.
        assert_eq!(verdict(of(0, &[1]), of(1, &[1])), Verdict::Working);
        assert_eq!(
            verdict(replica(0, &[], true), Survivor::Empty),
            Verdict::Lost(None)
        );
    }

    #[test]
    fn group_is_not_lost_while_one_of_its_survivors_is_down() {
        let down = || Survivor::Unknown("it is down".to_owned());
        let undecided = Verdict::Undecided(2, "it is down".to_owned());
        assert_eq!(verdict(replica(0, &[&[1, 8, 9]], true), down()), undecided);
        assert_eq!(verdict(replica(0, &[&[1]], true), down()), Verdict::Working);
    }
}
