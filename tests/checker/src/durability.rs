//! Checks which acknowledged writes of one group survive an operator's actions.
//!
//! A restore or a repair may lose writes, so the requests around it need not be linearizable. Two
//! weaker invariants still hold:
//!
//! - An acknowledged write that a running, connected and undamaged voter holds is never lost
//!   ([`Violation::Lost`], [`Violation::NoIntactReplica`]).
//! - No replica answers from a history that its group has left ([`Violation::LeftHistory`]).
//!
//! Each write has a unique number, and a replica's state is the set of writes that it has applied. A
//! group has *left* a history once a linearizable read lacks one of that history's acknowledged
//! writes. Any state that contains such a write belongs to the old history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The numbers of the writes that a replica has applied.
pub type Writes = BTreeSet<u64>;

/// The responses of one running replica in one round of reads.
#[derive(Debug, Clone, Default)]
pub struct ReplicaReads {
    /// The node ID.
    pub node: u64,
    /// Whether the replica is a voter that the other nodes could reach all along.
    pub is_reachable_voter: bool,
    /// Whether the replica's state has been damaged.
    pub is_damaged: bool,
    /// Whether the node knows that it was restored from a copy, and has not caught up yet.
    pub is_restored: bool,
    /// For how long the node has had links to all running nodes, if it has them.
    pub connected_for: Option<Duration>,
    /// The result of a local read, if it succeeded.
    pub local: Option<Writes>,
    /// The result of a linearizable read that began after all local reads, if it succeeded.
    pub linearizable: Option<Writes>,
}

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A linearizable read lacks a write that a working voter held.
    #[error(
        "write {write} is lost: it was acknowledged and the working voter {holder} held it, but a \
         linearizable read on node {reader} lacks it"
    )]
    Lost {
        /// The first missing write.
        write: u64,
        /// The node that held the write.
        holder: u64,
        /// The node whose read lacks the write.
        reader: u64,
    },
    /// All undamaged replicas have been deleted.
    #[error(
        "write {write} is lost: it was acknowledged and the working voter {holder} held it, but no \
         running node has an undamaged replica any more"
    )]
    NoIntactReplica {
        /// The first write that was held.
        write: u64,
        /// The node that held the write.
        holder: u64,
    },
    /// A replica has answered with a write that its group has given up.
    #[error(
        "node {node} answers a {} read from a history that the group has left: it has write {write}",
        if *.is_local { "local" } else { "linearizable" }
    )]
    LeftHistory {
        /// The node that has answered.
        node: u64,
        /// The first write that only the old history has.
        write: u64,
        /// Whether the read was local.
        is_local: bool,
    },
}

/// Checks the invariants of one group across rounds of reads.
///
/// Memory use is linear in the number of acknowledged writes.
#[derive(Debug, Clone)]
pub struct DurabilityChecker {
    grace: Duration,
    acknowledged: Writes,
    /// The writes that must survive, each with the first node that was seen to hold it.
    held: BTreeMap<u64, u64>,
    /// The acknowledged writes that the group has given up, each with the time at which that showed.
    left: BTreeMap<u64, Duration>,
    /// When a running node last had an undamaged replica.
    intact_at: Duration,
    /// When the group was last without a leader while it had a restored replica.
    stalled_at: Duration,
}

impl DurabilityChecker {
    /// Creates a checker that knows no writes.
    ///
    /// A replica cannot know that its group has left its history until a leader reaches it, so it may
    /// answer local reads until it has been connected for `grace`. That period starts again while
    /// restored replicas keep the group from electing a leader, because they may need an operator. All
    /// undamaged replicas may be closed for `grace` too, as in a restart.
    pub const fn new(grace: Duration) -> Self {
        Self {
            grace,
            acknowledged: Writes::new(),
            held: BTreeMap::new(),
            left: BTreeMap::new(),
            intact_at: Duration::ZERO,
            stalled_at: Duration::ZERO,
        }
    }

    /// Records that a client has received the response to `write`.
    pub fn acknowledge(&mut self, write: u64) {
        self.acknowledged.insert(write);
    }

    /// Forgets which nodes hold the writes. Call this whenever a node stops, is cut off or is damaged.
    /// The next round shows what the remaining voters hold.
    pub fn forget_holders(&mut self) {
        self.held.clear();
    }

    /// Lets the group continue any earlier history. Call this when no replica of the current one is
    /// left.
    pub fn forget_history(&mut self) {
        self.left.clear();
    }

    /// Returns the number of acknowledged writes that the group has given up.
    pub fn writes_given_up(&self) -> usize {
        self.left.len()
    }

    /// Returns whether `state` belongs to a history that the group has left.
    pub fn has_left(&self, state: &Writes) -> bool {
        self.left.keys().any(|write| state.contains(write))
    }

    /// Checks a round of reads that ended at the time `now`. All writes that have been
    /// [acknowledged](Self::acknowledge) must precede the round.
    #[must_use = "violations are only reported through the return value"]
    pub fn observe(&mut self, now: Duration, replicas: &[ReplicaReads]) -> Vec<Violation> {
        let is_served = replicas
            .iter()
            .any(|replica| replica.linearizable.is_some());
        if !is_served && replicas.iter().any(|replica| replica.is_restored) {
            self.stalled_at = now;
        }

        let mut found = Vec::new();
        for replica in replicas {
            self.record_holder(replica);
        }
        for replica in replicas {
            found.extend(self.record_losses(now, replica));
        }
        for replica in replicas {
            found.extend(self.check_history(now, replica));
        }
        if replicas.iter().any(|replica| !replica.is_damaged) {
            self.intact_at = now;
        } else if let Some((&write, &holder)) = self.held.first_key_value()
            && now.saturating_sub(self.intact_at) > self.grace
        {
            found.push(Violation::NoIntactReplica { write, holder });
        }
        found
    }

    fn record_holder(&mut self, replica: &ReplicaReads) {
        let Some(state) = &replica.local else {
            return;
        };
        if replica.is_reachable_voter && !replica.is_damaged && !self.has_left(state) {
            for &write in state.intersection(&self.acknowledged) {
                self.held.entry(write).or_insert(replica.node);
            }
        }
    }

    /// Records the acknowledged writes that a linearizable read lacks, and reports a held one.
    fn record_losses(&mut self, now: Duration, replica: &ReplicaReads) -> Option<Violation> {
        let state = replica.linearizable.as_ref()?;
        for &write in self.acknowledged.difference(state) {
            self.left.entry(write).or_insert(now);
        }
        let (&write, &holder) = self.held.iter().find(|(write, _)| !state.contains(write))?;
        Some(Violation::Lost {
            write,
            holder,
            reader: replica.node,
        })
    }

    fn check_history(&self, now: Duration, replica: &ReplicaReads) -> Option<Violation> {
        let is_connected = replica.connected_for > Some(self.grace);
        let contains = |state: &Option<Writes>, write| {
            state.as_ref().is_some_and(|state| state.contains(&write))
        };
        self.left.iter().find_map(|(&write, &since)| {
            let must_know =
                is_connected && now.saturating_sub(since.max(self.stalled_at)) > self.grace;
            let is_linearizable = contains(&replica.linearizable, write);
            let is_wrong = is_linearizable || must_know && contains(&replica.local, write);
            is_wrong.then_some(Violation::LeftHistory {
                node: replica.node,
                write,
                is_local: !is_linearizable,
            })
        })
    }
}
