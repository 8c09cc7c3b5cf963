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
        let followers = sample.followers.as_ref().map(|followers| {
            self.ends.note(now, sample.status.last_log_index);
            let is_there = |node| followers.iter().any(|follower| follower.node == node);
            self.followers.retain(|&node, _| is_there(node));
            let reports = followers.iter();
            let reports = reports.map(|follower| self.follow(&sample, follower, now, &mut seen));
            let reports = reports.collect();
            if let Some(Some(lowest)) = followers.iter().map(|it| it.matched).min() {
                self.ends.forget(lowest);
            }
            reports
        });
        if followers.is_none() {
            self.ends = LogEnds::default();
            self.followers.clear();
        }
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
        let (group, term) = (|| status.name.clone(), || status.term.clone());
        let last = self.last.as_ref();
        let events = &mut seen.events;
        if let Some(known) = last.filter(|known| known.status.term != status.term) {
            let terms = sample.term.zip(known.term);
            seen.elections = terms.map_or(1, |(now, then)| now.saturating_sub(then));
            if let Some(term) = self.electing.take() {
                let group = group();
                events.push(Event::ElectionLost { group, term });
            }
            if status.leader.is_none() {
                self.electing = Some(term());
                let (group, term) = (group(), term());
                events.push(Event::ElectionStarted { group, term });
            }
        }
        if status.leader.is_some() {
            self.electing = None;
        }
        let led = last.and_then(|known| known.status.leader);
        if led != status.leader {
            events.push(Event::LeaderChanged {
                group: group(),
                from: led,
                to: status.leader,
                term: term(),
            });
        }
        let moved = last.is_some_and(|known| {
            known.status.voters != status.voters || known.status.learners != status.learners
        });
        if moved {
            events.push(Event::MembershipChanged {
                group: group(),
                voters: status.voters.clone(),
                learners: status.learners.clone(),
            });
        }
        let failed = last.is_some_and(|known| known.status.failure.is_some());
        if let (false, Some(reason), false) = (failed, &status.failure, sample.closing) {
            let (group, reason) = (group(), reason.clone());
            events.push(Event::GroupFailed { group, reason });
        }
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
        } = follower;
        let last = sample.status.last_log_index;
        let new = Follower {
            since: now,
            dead: false,
        };
        let known = self.followers.entry(node).or_insert(new);
        // A follower that never responded to this leader has been silent since it was first seen.
        let silent = since_acked.unwrap_or(now - known.since);
        // Without heartbeats, silence is normal for a follower that is up to date.
        let expects_ack = sample.config.enable_heartbeat || matched < last;
        let liveness = match silent > sample.dead_after {
            true if expects_ack => Liveness::Dead,
            false if since_acked.is_some() => Liveness::Alive,
            true | false => Liveness::Unknown,
        };
        match liveness {
            Liveness::Dead if !known.dead => seen.died.push((node, silent)),
            Liveness::Alive if known.dead => seen.back.push(node),
            Liveness::Dead | Liveness::Alive | Liveness::Unknown => {}
        }
        known.dead = liveness == Liveness::Dead || (known.dead && liveness == Liveness::Unknown);
        let lacking = self.ends.lacking_since(matched);
        let lag = lacking.map_or(Duration::ZERO, |at| now - at);
        let entries = |index: Option<u64>| index.map_or(0, |index| index.saturating_add(1));
        let answered = since_acked.is_some() || matched.is_some();
        FollowerReport {
            node,
            liveness,
            matched,
            lag_entries: answered.then(|| entries(last).saturating_sub(entries(matched))),
            lag: match liveness {
                Liveness::Dead => lag.max(silent),
                Liveness::Alive | Liveness::Unknown => lag,
            },
            since_acked,
        }
    }
}
