//! Decides whether one group can serve requests on this node. This module does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::group::GroupSample;
use crate::observation::peers::Trouble;

/// Returns the age of this node's latest evidence that a quorum accepts it as the group's leader,
/// or `None` if there is no such evidence. Followers get this value from their leader.
///
/// `reaches_majority` is whether a majority of the voters has responded to recent health probes.
pub(super) fn quorum_age(sample: &GroupSample, reaches_majority: bool) -> Option<Duration> {
    // Only a leader has followers.
    let is_leader = sample.followers.is_some();
    if !is_leader {
        return None;
    }

    let acknowledged = sample.status.since_quorum?;
    // Without heartbeats, an idle group gets no new acknowledgements, so responses to health probes
    // from a majority count as fresh evidence instead.
    let is_quiet = !sample.config.enable_heartbeat && reaches_majority;
    Some(if is_quiet {
        Duration::ZERO
    } else {
        acknowledged
    })
}

/// Evidence that a group had a leader with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The time of the quorum's acknowledgement.
    pub(super) at: Instant,
    /// The leader's commit index, if the leader reports it.
    pub(super) committed: Option<u64>,
}

/// The current facts about one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub(super) evidence: Option<Evidence>,
    pub(super) applied: Option<u64>,
    /// How long evidence stays valid, and how long this node may lag behind it.
    pub(super) grace: Duration,
    /// The extra time to allow for an election, which is zero if no majority is reachable.
    pub(super) election: Duration,
}

/// Whether a group can serve requests on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Starting,
    Serving,
    CatchingUp,
    NoQuorum,
}

/// Follows the [`Condition`] of one group over time.
///
/// A group that is serving keeps that condition until a grace period has passed. Every other
/// condition ends only with fresh evidence, so the condition does not flap.
#[derive(Debug)]
pub(super) struct QuorumTrack {
    pub(super) condition: Condition,
    first_seen: Instant,
    quorum_at: Option<Instant>,
    /// A commit index that this node has not applied yet, and the time at which it learned of it.
    target: Option<(u64, Instant)>,
}

impl QuorumTrack {
    pub(super) const fn new(condition: Condition, now: Instant) -> Self {
        Self {
            condition,
            first_seen: now,
            quorum_at: None,
            target: None,
        }
    }

    /// Creates the track of a group that was at rest, and so had a quorum, until `quorum_at`.
    pub(super) const fn after_rest(quorum_at: Option<Instant>, now: Instant) -> Self {
        Self {
            quorum_at,
            ..Self::new(Condition::Serving, now)
        }
    }

    /// Returns whether the latest evidence is at most `age` old.
    pub(super) fn has_evidence_within(&self, age: Duration, now: Instant) -> bool {
        self.quorum_at.is_some_and(|at| now - at <= age)
    }

    /// Returns how badly the replica lags in applying entries, if it does.
    pub(super) fn trouble(&self, grace: Duration, now: Instant) -> Option<Trouble> {
        if self.condition != Condition::CatchingUp {
            return None;
        }
        let (_, since) = self.target?;
        if now - since > grace * 2 {
            Some(Trouble::Stuck)
        } else {
            Some(Trouble::Behind)
        }
    }

    pub(super) fn update(&mut self, facts: &Facts, now: Instant) {
        self.quorum_at = self
            .quorum_at
            .max(facts.evidence.map(|evidence| evidence.at));
        let without_quorum_for = now - self.quorum_at.unwrap_or(self.first_seen);
        if without_quorum_for > facts.grace + facts.election {
            self.condition = Condition::NoQuorum;
            self.target = None;
        } else if let Some(evidence) = facts.evidence
            && now - evidence.at <= facts.grace
        {
            self.follow(evidence.committed, facts, now);
        }
    }

    /// Updates the condition of a group that has a quorum, according to this node's lag.
    fn follow(&mut self, committed: Option<u64>, facts: &Facts, now: Instant) {
        // Under load, a healthy node is always a little behind. What counts is how long it takes to
        // reach a given index.
        if let Some((index, since)) = self.target
            && facts.applied >= Some(index)
        {
            self.target = None;
            if now - since <= facts.grace / 2 {
                self.condition = Condition::Serving;
            }
        }
        if self.target.is_none()
            && let Some(index) = committed
            && facts.applied < Some(index)
        {
            self.target = Some((index, now));
        }

        match self.target {
            None => self.condition = Condition::Serving,
            Some((_, since))
                if self.condition == Condition::NoQuorum || now - since > facts.grace =>
            {
                self.condition = Condition::CatchingUp;
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{CatchingUp, NoQuorum, Serving, Starting};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A group with a grace period of 4 s. Times are in seconds.
    struct Group(QuorumTrack, Instant);

    impl Group {
        fn new() -> Self {
            let start = Instant::now();
            Self(QuorumTrack::new(Starting, start), start)
        }

        /// Updates the group with fresh evidence.
        fn led(&mut self, time: u32, committed: u64, applied: u64) -> Condition {
            let (at, committed) = (self.1 + SECOND * time, Some(committed));
            self.update(time, Some(Evidence { at, committed }), applied, 0)
        }

        fn silent(&mut self, time: u32, election: u32) -> Condition {
            self.update(time, None, 0, election)
        }

        fn update(
            &mut self,
            time: u32,
            evidence: Option<Evidence>,
            applied: u64,
            election: u32,
        ) -> Condition {
            let facts = Facts {
                evidence,
                applied: Some(applied),
                grace: SECOND * 4,
                election: SECOND * election,
            };
            self.0.update(&facts, self.1 + SECOND * time);
            self.0.condition
        }
    }

    #[test]
    fn quorum_is_lost_after_the_grace_period_and_returns_only_with_evidence() {
        let mut group = Group::new();
        assert_eq!(group.silent(0, 0), Starting);
        assert_eq!(group.led(1, 5, 5), Serving);
        assert_eq!(group.silent(5, 0), Serving);
        assert_eq!(group.silent(6, 0), NoQuorum);
        assert_eq!(group.silent(7, 10), NoQuorum, "a majority is not enough");
        assert_eq!(group.led(8, 9, 5), CatchingUp);
        assert_eq!(group.led(9, 9, 9), Serving);
    }

    #[test]
    fn reachable_majority_gets_time_for_an_election() {
        let mut group = Group::new();
        group.led(0, 5, 5);
        assert_eq!(group.silent(7, 3), Serving);
        assert_eq!(group.silent(8, 3), NoQuorum);
    }

    #[test]
    fn node_under_load_is_serving_although_it_is_always_behind() {
        let mut group = Group::new();
        assert_eq!(group.led(0, 100, 90), Starting);
        for time in 1..20 {
            let committed = 100 * u64::from(time + 1);
            assert_eq!(group.led(time, committed, committed - 10), Serving);
        }
    }

    #[test]
    fn reaching_an_old_commit_index_does_not_end_catching_up() {
        let mut group = Group::new();
        group.led(0, 5, 5);
        assert_eq!(group.led(1, 100, 5), Serving);
        assert_eq!(group.led(5, 500, 50), Serving);
        assert_eq!(group.led(6, 600, 60), CatchingUp);
        assert_eq!(group.led(7, 700, 100), CatchingUp);
        assert_eq!(group.led(9, 900, 700), Serving);
    }
}
