//! Detects changes between consecutive samples of a group. This module does no I/O: it takes
//! samples and the current time, and returns events and a report.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::event::Event;
use super::log_ends::LogEnds;
use super::report::{FollowerReport, GroupReport, Liveness};
use crate::group::{FollowerSample, GroupSample};
use crate::plan::history::FORK_TERMS;

/// Remembers what a group's Raft metrics showed last time, in order to raise events when they
/// change.
#[derive(Debug, Default)]
pub(crate) struct GroupTrack {
    /// The report from the previous sample.
    last: Option<GroupReport>,
    /// The newest term, if this node has not seen a leader in that term yet.
    electing: Option<String>,
    /// The times at which the log reached each index. Recorded only while this node is the leader.
    ends: LogEnds,
    /// The state of each follower. Recorded only while this node is the leader.
    followers: BTreeMap<u64, Follower>,
}

#[derive(Debug)]
struct Follower {
    /// The time at which this leader first saw the follower. If a newly added learner never
    /// responds, its silence is measured from this time, not from when this node became the leader.
    since: Instant,
    /// Whether the follower was found dead and has not been seen alive since.
    dead: bool,
}

/// The changes detected in one sample.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) events: Vec<Event>,
    /// The followers that were newly found dead, each with how long it has been silent.
    pub(crate) died: Vec<(u64, Duration)>,
    /// The followers that were dead and are alive again.
    pub(crate) back: Vec<u64>,
    /// The number of terms that started since the previous sample.
    pub(crate) elections: u64,
}

impl GroupTrack {
    /// Processes a sample of the group, and returns the changes since the previous sample.
    pub(crate) fn observe(&mut self, sample: GroupSample, now: Instant) -> Seen {
        let mut seen = Seen::default();
        self.compare(&sample, &mut seen);
        let followers = match &sample.followers {
            Some(followers) => Some(self.follow_all(&sample, followers, now, &mut seen)),
            None => {
                self.ends = LogEnds::default();
                self.followers.clear();
                None
            }
        };
        self.last = Some(GroupReport {
            term: sample.term,
            dead_after: sample.dead_after,
            status: sample.status,
            followers,
        });
        seen
    }

    /// Returns the report from the latest sample.
    pub(crate) const fn report(&self) -> Option<&GroupReport> {
        self.last.as_ref()
    }

    /// Adds an event for each difference from the previous sample, and counts new terms.
    fn compare(&mut self, sample: &GroupSample, seen: &mut Seen) {
        let status = &sample.status;
        let last = self.last.as_ref();
        let events = &mut seen.events;

        if let Some(known) = last
            && known.status.term != status.term
        {
            seen.elections = match (sample.term, known.term) {
                // A restore or a repair skips a wide range of terms in one election.
                (Some(term), Some(known_term)) if term.saturating_sub(known_term) < FORK_TERMS => {
                    term.saturating_sub(known_term)
                }
                _ => 1,
            };
            if let Some(term) = self.electing.take() {
                events.push(Event::ElectionLost {
                    group: status.name.clone(),
                    term,
                });
            }
            if status.leader.is_none() {
                self.electing = Some(status.term.clone());
                events.push(Event::ElectionStarted {
                    group: status.name.clone(),
                    term: status.term.clone(),
                });
            }
        }
        if status.leader.is_some() {
            self.electing = None;
        }

        let known_leader = last.and_then(|known| known.status.leader);
        if known_leader != status.leader {
            events.push(Event::LeaderChanged {
                group: status.name.clone(),
                from: known_leader,
                to: status.leader,
                term: status.term.clone(),
            });
        }

        let has_new_membership = last.is_some_and(|known| {
            known.status.voters != status.voters || known.status.learners != status.learners
        });
        if has_new_membership {
            events.push(Event::MembershipChanged {
                group: status.name.clone(),
                voters: status.voters.clone(),
                learners: status.learners.clone(),
            });
        }

        let had_failed = last.is_some_and(|known| known.status.failure.is_some());
        if let Some(reason) = &status.failure
            && !had_failed
            && !sample.closing
        {
            events.push(Event::GroupFailed {
                group: status.name.clone(),
                reason: reason.clone(),
            });
        }
    }

    /// Updates and returns this leader's view of its `followers`.
    fn follow_all(
        &mut self,
        sample: &GroupSample,
        followers: &[FollowerSample],
        now: Instant,
        seen: &mut Seen,
    ) -> Vec<FollowerReport> {
        self.ends.note(now, sample.status.last_log_index);
        self.followers
            .retain(|&node, _| followers.iter().any(|follower| follower.node == node));
        let reports = followers
            .iter()
            .map(|follower| self.follow(sample, follower, now, seen))
            .collect();

        // This is `None` while the progress of any follower is unknown.
        let lowest = followers
            .iter()
            .map(|follower| follower.matched)
            .min()
            .flatten();
        if let Some(lowest) = lowest {
            self.ends.forget(lowest);
        }
        reports
    }

    /// Updates and returns this leader's view of one follower.
    fn follow(
        &mut self,
        sample: &GroupSample,
        follower: &FollowerSample,
        now: Instant,
        seen: &mut Seen,
    ) -> FollowerReport {
        let &FollowerSample {
            node,
            matched,
            since_acked,
            expected,
        } = follower;
        let known = self.followers.entry(node).or_insert(Follower {
            since: now,
            dead: false,
        });

        // A follower that never responded to this leader has been silent since it was first seen.
        let silent = since_acked.unwrap_or(now - known.since);
        // Without heartbeats, silence is normal for a follower that is up to date.
        let expects_ack = sample.config.enable_heartbeat || matched < expected;
        let is_overdue = silent > sample.dead_after;
        let liveness = if is_overdue && expects_ack {
            Liveness::Dead
        } else if !is_overdue && since_acked.is_some() {
            Liveness::Alive
        } else {
            Liveness::Unknown
        };
        match liveness {
            Liveness::Dead if !known.dead => {
                known.dead = true;
                seen.died.push((node, silent));
            }
            Liveness::Alive if known.dead => {
                known.dead = false;
                seen.back.push(node);
            }
            Liveness::Dead | Liveness::Alive | Liveness::Unknown => {}
        }

        let lag = self
            .ends
            .lacking_since(matched)
            .filter(|_| matched < expected)
            .map_or(Duration::ZERO, |at| now - at);
        let entries = |index: Option<u64>| index.map_or(0, |index| index.saturating_add(1));
        let has_responded = since_acked.is_some() || matched.is_some();
        FollowerReport {
            node,
            liveness,
            matched,
            lag_entries: has_responded.then(|| entries(expected).saturating_sub(entries(matched))),
            lag: match liveness {
                Liveness::Dead => lag.max(silent),
                Liveness::Alive | Liveness::Unknown => lag,
            },
            since_acked,
        }
    }
}
