//! Combines samples of the local groups with the responses of peers, and decides which groups can
//! serve requests. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::probe::Response;
use super::quorum::{Condition, Evidence, Facts, QuorumTrack, quorum_age};
use crate::data::health::limits::PROBE_INTERVAL;
use crate::group::GroupSample;
use crate::node::many::times;
use crate::observation::peers::Trouble;
use crate::observation::timing::{IDLE_ELECTION_INTERVAL, is_quorum};
use crate::{GroupName, GroupStatus};

/// The state that is kept between two assessments.
#[derive(Debug)]
pub(super) struct Assessor {
    me: u64,
    grace: Duration,
    /// The latest response of each peer, if it arrived within the grace period.
    pub(super) responses: BTreeMap<u64, Response>,
    /// The number of groups on this node, including those that are at rest.
    pub(super) group_count: usize,
    tracks: BTreeMap<u64, QuorumTrack>,
    /// The time since which cluster formation has reported each group as pending.
    pending_since: BTreeMap<GroupName, Instant>,
}

/// The result of assessing the local groups. Lists of groups are sorted by name.
#[derive(Debug, Default)]
pub(super) struct Assessment {
    /// The groups that have failed, each with its error.
    pub(super) failed: BTreeMap<GroupName, String>,
    pub(super) no_quorum: Vec<GroupName>,
    /// The voters of the groups in `no_quorum` that are not available.
    pub(super) unavailable: BTreeSet<u64>,
    pub(super) catching_up: Vec<GroupName>,
    /// The groups that are not serving yet, each with the cause.
    pub(super) starting: BTreeMap<GroupName, String>,
    pub(super) without_leader: Vec<GroupName>,
    /// The number of sleeping groups that this node leads.
    pub(super) asleep: usize,
    /// The evidence for each group that this node leads, by group ID. Groups that are at rest are
    /// left out, so that idle traffic does not grow with the number of groups.
    pub(super) led: BTreeMap<u64, Evidence>,
    /// The replicas that have failed or lag behind, by group ID.
    pub(super) troubles: BTreeMap<u64, Trouble>,
    /// The peers to probe next.
    pub(super) to_probe: BTreeSet<u64>,
}

impl Assessor {
    pub(super) const fn new(me: u64, grace: Duration) -> Self {
        Self {
            me,
            grace,
            responses: BTreeMap::new(),
            group_count: 0,
            tracks: BTreeMap::new(),
            pending_since: BTreeMap::new(),
        }
    }

    /// Returns whether `node` is this node, or a peer that responds and has a working disk.
    fn is_available(&self, node: u64) -> bool {
        node == self.me
            || self
                .responses
                .get(&node)
                .is_some_and(|response| !response.is_stalled())
    }

    /// Returns the IDs of the groups that a peer leads and that are not at rest there.
    pub(super) fn awake_elsewhere(&self) -> Vec<u64> {
        self.responses
            .values()
            .filter_map(|response| response.report.as_ref())
            .flat_map(|report| report.led.keys())
            .copied()
            .collect()
    }

    /// Assesses the groups in `samples`, which are sorted by name. Groups that are at rest are left
    /// out, and count as serving. `pending` holds the groups whose
    /// formation is incomplete, each with the cause.
    ///
    /// If the node `was_ready`, new and pending groups get a grace period, so that creating a group
    /// or holding an election does not interrupt readiness.
    pub(super) fn assess(
        &mut self,
        samples: &[GroupSample],
        mut pending: BTreeMap<GroupName, String>,
        was_ready: bool,
        has_rested: impl Fn(&GroupName) -> bool,
        now: Instant,
    ) -> Assessment {
        let grace = self.grace;
        self.responses
            .retain(|_, response| now - response.received <= grace);

        let mut result = Assessment::default();
        let mut tracks = std::mem::take(&mut self.tracks);
        let initial_condition = if was_ready {
            Condition::Serving
        } else {
            Condition::Starting
        };
        for sample in samples {
            let name = &sample.status.name;
            let id = sample.status.id.get();
            if let Some(error) = &sample.status.failure {
                result.failed.insert(name.clone(), error.clone());
                result.troubles.insert(id, Trouble::Failed);
                pending.remove(name);
                continue;
            }
            let mut track = match tracks.remove(&id) {
                Some(track) => track,
                None if has_rested(name) => {
                    QuorumTrack::after_rest(now.checked_sub(sample.dead_after), now)
                }
                None => QuorumTrack::new(initial_condition, now),
            };
            self.update(sample, &mut track, &mut result, now);
            self.classify(&sample.status, track.condition, &mut result);
            if matches!(track.condition, Condition::NoQuorum | Condition::CatchingUp) {
                pending.remove(name);
            }
            self.tracks.insert(id, track);
        }
        result.to_probe.remove(&self.me);

        let longest_election = samples
            .iter()
            .map(|sample| self.election_time(sample))
            .max()
            .unwrap_or_default();
        let patience = grace + longest_election;
        self.pending_since
            .retain(|name, _| pending.contains_key(name));
        for (name, cause) in pending {
            let since = *self.pending_since.entry(name.clone()).or_insert(now);
            if !was_ready || now - since > patience {
                result.starting.insert(name, cause);
            }
        }
        result
    }

    /// Updates one group's `track`, and adds its evidence and the peers to probe to `result`.
    fn update(
        &self,
        sample: &GroupSample,
        track: &mut QuorumTrack,
        result: &mut Assessment,
        now: Instant,
    ) {
        let status = &sample.status;
        let reaches_majority = !status.voters.is_empty()
            && is_quorum(&sample.voter_sets, |voter| self.is_available(voter));
        let own = quorum_age(sample, reaches_majority)
            .and_then(|age| now.checked_sub(age))
            .map(|at| Evidence {
                at,
                committed: sample.committed,
            });
        if sample.asleep {
            result.asleep += 1;
        }
        if let Some(own) = own
            && !sample.is_leader_at_rest()
        {
            result.led.insert(status.id.get(), own);
        }

        let reported = status
            .voters
            .iter()
            .chain(&status.leader)
            .filter_map(|&peer| self.responses.get(&peer)?.evidence(peer, status));
        let renewal = match sample.has_leader {
            // Only adaptive timing sets `has_leader`.
            Some(_) => sample.dead_after,
            None => Duration::from_millis(sample.config.heartbeat_interval),
        };
        let facts = Facts {
            evidence: reported
                .chain(own)
                .chain(self.at_rest(sample))
                .max_by_key(|evidence| evidence.at),
            applied: status.applied_index,
            // Evidence is renewed only by a heartbeat, and then has to reach the followers.
            grace: self.grace.max((renewal + PROBE_INTERVAL) * 2),
            election: if reaches_majority {
                self.election_time(sample)
            } else {
                Duration::ZERO
            },
        };
        track.update(&facts, now);
        // Use the configured grace period, because packet loss can make `facts.grace` several times as
        // long, and a stuck shard would count as served for twice that time.
        if let Some(trouble) = track.trouble(self.grace, now) {
            result.troubles.insert(status.id.get(), trouble);
        }

        result.to_probe.extend(status.leader);
        if let Some(followers) = &sample.followers {
            result
                .to_probe
                .extend(followers.iter().map(|follower| follower.node));
        }
        // Without recent evidence, the leader may be dead. Probe all voters now, to learn in time
        // whether they can elect a new leader.
        if !track.has_evidence_within(facts.grace / 2, now) {
            result.to_probe.extend(&status.voters);
        }
    }

    /// Returns the evidence for a group that its leader has left out of its report because the
    /// group is at rest. The probes of adaptive timing confirm the leader instead.
    fn at_rest(&self, sample: &GroupSample) -> Option<Evidence> {
        let response = self.responses.get(&sample.status.leader?)?;
        let report = response.report.as_ref()?;
        if sample.has_leader != Some(true) || report.led.contains_key(&sample.status.id.get()) {
            return None;
        }
        Some(Evidence {
            at: response.received,
            committed: sample.status.last_log_index,
        })
    }

    /// Adds a group to the lists in `result` that match its `condition`.
    fn classify(&self, status: &GroupStatus, condition: Condition, result: &mut Assessment) {
        let name = || status.name.clone();
        if condition == Condition::NoQuorum || status.leader.is_none() {
            result.without_leader.push(name());
        }
        match condition {
            Condition::Serving => {}
            Condition::CatchingUp => result.catching_up.push(name()),
            Condition::NoQuorum if !status.voters.is_empty() => {
                result.no_quorum.push(name());
                let unavailable = status
                    .voters
                    .iter()
                    .filter(|&&voter| !self.is_available(voter));
                result.unavailable.extend(unavailable);
            }
            // A replica without a membership has not joined its group yet.
            Condition::Starting | Condition::NoQuorum => {
                let cause = "this node has not caught up with a leader yet";
                result.starting.insert(name(), cause.to_owned());
            }
        }
    }

    /// Returns the time to allow for an election.
    fn election_time(&self, sample: &GroupSample) -> Duration {
        let wait = match sample.has_leader {
            // With fixed timing, followers first wait for the old leader's lease to end.
            None => sample.dead_after,
            // Adaptive timing has no lease, but idle groups take turns to hold their elections.
            Some(_) => times(IDLE_ELECTION_INTERVAL, self.group_count),
        };
        wait + sample.dead_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a group counts as having no quorum after `seconds` without a leader, on a
    /// node that has `group_count` groups and gets responses from `peers`.
    fn lacks_quorum(group_count: usize, peers: &[u64], seconds: u64) -> bool {
        let mut sample = GroupSample::of_follower(1, None);
        sample.has_leader = Some(false);
        sample.dead_after = Duration::from_millis(450);
        let mut assessor = Assessor::new(1, Duration::from_millis(3_500));
        assessor.group_count = group_count;
        let (start, samples) = (Instant::now(), [sample]);
        let [_, last] = [start, start + Duration::from_secs(seconds)].map(|received| {
            let response = || Response {
                received,
                ..Response::new(None)
            };
            assessor.responses = peers.iter().map(|&peer| (peer, response())).collect();
            assessor.assess(&samples, BTreeMap::new(), true, |_| false, received)
        });
        !last.no_quorum.is_empty()
    }

    #[test]
    fn group_keeps_its_quorum_while_it_may_be_waiting_for_its_turn_to_elect() {
        assert!(lacks_quorum(16, &[2], 5));
        assert!(!lacks_quorum(4_096, &[2], 12));
        assert!(lacks_quorum(4_096, &[2], 13));
        assert!(lacks_quorum(4_096, &[], 4), "no majority is reachable");
    }

    #[test]
    fn replica_behind_a_slow_link_is_stuck_as_soon_as_its_lag_is_noticed() {
        let mut sample = GroupSample::of_follower(1, Some(1));
        (sample.has_leader, sample.followers) = (Some(true), Some(Vec::new()));
        (sample.committed, sample.status.since_quorum) = (Some(20), Some(Duration::ZERO));
        sample.dead_after = Duration::from_secs(6);
        let mut assessor = Assessor::new(1, Duration::from_millis(3_500));
        let (start, samples) = (Instant::now(), [sample]);
        let troubles = [0, 10, 15].map(|seconds| {
            let now = start + Duration::from_secs(seconds);
            let assessed = assessor.assess(&samples, BTreeMap::new(), true, |_| false, now);
            assessed.troubles.get(&1).copied()
        });
        assert_eq!(troubles, [None, None, Some(Trouble::Stuck)]);
    }
}
