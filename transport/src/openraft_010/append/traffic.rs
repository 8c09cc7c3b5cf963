//! Detects that a node leads many busy groups, and divides the time into ticks that all its append
//! streams share. Work that waits for the end of a tick is then done together, in shared packets and
//! syncs. It also finds the follower that the groups should have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use crate::GroupId;
use crate::limits::WAIT_MAX;
use crate::raft_limits::{
    APPEND_BUSY_COMMITS, APPEND_BUSY_GROUPS, APPEND_PROMPT_PERIOD, APPEND_TICK,
};

/// The number of ticks for which a node still counts as busy. A tick in which its groups wait for a
/// slow disk must not end that state.
const BUSY_TICKS: u32 = 3;

/// In one of this many ticks, no follower is preferred. The preferred follower has no competitor for
/// most commits, so it would otherwise keep its place against a somewhat faster one.
const PREFERENCE_TICKS: u64 = 25;

/// Counts the commits of all groups that a node leads.
#[derive(Debug)]
pub(super) struct Traffic {
    /// The end of the current tick.
    tick_end: Instant,
    /// The number of ticks that have begun.
    ticks: u64,
    /// The group that has most recently sent uncommitted entries.
    last_sender: Option<GroupId>,
    /// The number of commits in this tick that have overlapped with a write to another group.
    commits: usize,
    /// Up to [`APPEND_BUSY_GROUPS`] of the groups of those commits.
    groups: BTreeSet<GroupId>,
    /// The number of those commits that have waited for each follower.
    commits_by_follower: BTreeMap<u64, usize>,
    /// The follower that the most commits of the previous tick have waited for.
    preferred: Option<u64>,
    busy_until: Instant,
    prompt_period: Duration,
}

impl Default for Traffic {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            tick_end: now,
            ticks: 0,
            last_sender: None,
            commits: 0,
            groups: BTreeSet::new(),
            commits_by_follower: BTreeMap::new(),
            preferred: None,
            busy_until: now,
            prompt_period: APPEND_PROMPT_PERIOD,
        }
    }
}

impl Traffic {
    /// Records that `group` is sending entries that are not committed yet.
    pub(super) const fn record_write(&mut self, group: GroupId) {
        self.last_sender = Some(group);
    }

    /// Records an acknowledgement from `follower` that a commit of `group` may have been waiting for.
    pub(super) fn record_commit(&mut self, group: GroupId, follower: u64, now: Instant) {
        // A lone client starts no other write before this commit, however fast it is.
        if self.last_sender == Some(group) {
            return;
        }

        self.advance(now);
        self.commits += 1;
        *self.commits_by_follower.entry(follower).or_default() += 1;
        if self.groups.len() < APPEND_BUSY_GROUPS {
            self.groups.insert(group);
        }
        if self.commits >= APPEND_BUSY_COMMITS && self.groups.len() == APPEND_BUSY_GROUPS {
            let until = self.tick_end + APPEND_TICK * BUSY_TICKS;
            self.busy_until = self.busy_until.max(until);
        }
    }

    /// Returns the follower that the most commits have recently waited for.
    pub(super) fn preferred(&self) -> Option<u64> {
        self.preferred
            .filter(|_| !self.ticks.is_multiple_of(PREFERENCE_TICKS))
    }

    /// Makes the node count as busy from now on, and defer work again soon after each read.
    pub(super) fn assume_busy(&mut self, now: Instant) {
        self.busy_until = now + WAIT_MAX;
        self.prompt_period = APPEND_TICK / 8;
    }

    /// Returns how long a group defers no work after a read.
    pub(super) const fn prompt_period(&self) -> Duration {
        self.prompt_period
    }

    /// Returns the end of the current tick, or `None` if the node is not busy.
    pub(super) fn busy_tick_end(&mut self, now: Instant) -> Option<Instant> {
        self.advance(now);
        (now < self.busy_until).then_some(self.tick_end)
    }

    fn advance(&mut self, now: Instant) {
        if now < self.tick_end {
            return;
        }
        self.tick_end = now + APPEND_TICK;
        self.ticks += 1;
        self.commits = 0;
        self.groups.clear();
        self.preferred = take(&mut self.commits_by_follower)
            .into_iter()
            .max_by_key(|&(_, commits)| commits)
            .map(|(follower, _)| follower);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `rounds` writes to each of `groups` groups within one tick, `together` groups at a time.
    fn write(traffic: &mut Traffic, now: Instant, groups: usize, together: usize, rounds: usize) {
        let groups: Vec<_> = (1..).take(groups).map(GroupId::new).collect();
        for _ in 0..rounds {
            for concurrent in groups.chunks(together) {
                for &group in concurrent {
                    traffic.record_write(group);
                }
                for &group in concurrent {
                    traffic.record_commit(group, 2, now);
                }
            }
        }
    }

    #[test]
    fn node_is_busy_only_with_many_concurrent_writes_to_many_groups() {
        // The commit of the last group in a round overlaps with no later write.
        let many = APPEND_BUSY_GROUPS + 1;
        let often = APPEND_BUSY_COMMITS / APPEND_BUSY_GROUPS;
        for (case, groups, together, rounds, expected) in [
            ("at both limits", many, many, often, true),
            ("a light load", many, many, often - 1, false),
            ("few groups", many - 1, many - 1, 1_000, false),
            ("a single group", 1, 1, 1_000, false),
            ("a lone client", 64, 1, 1_000, false),
        ] {
            let mut traffic = Traffic::default();
            let now = Instant::now();
            write(&mut traffic, now, groups, together, rounds);
            assert_eq!(traffic.busy_tick_end(now).is_some(), expected, "{case}");
        }
    }

    #[test]
    fn preferred_follower_had_the_most_commits_in_the_previous_tick() {
        let mut traffic = Traffic::default();
        let mut now = Instant::now();
        for (followers, expected) in [
            (&[2, 3, 2][..], Some(2)),
            (&[3, 4, 3, 2], Some(3)),
            (&[], None),
        ] {
            for &follower in followers {
                traffic.record_commit(GroupId::new(1), follower, now);
            }
            now += APPEND_TICK;
            traffic.advance(now);
            assert_eq!(traffic.preferred(), expected, "{followers:?}");
        }
    }

    #[test]
    fn preference_is_suspended_periodically() {
        let mut traffic = Traffic::default();
        let mut now = Instant::now();
        let mut open_ticks = Vec::new();
        for tick in 1..=2 * PREFERENCE_TICKS {
            traffic.record_commit(GroupId::new(1), 2, now);
            if traffic.preferred().is_none() {
                open_ticks.push(tick);
            }
            now += APPEND_TICK;
        }
        assert_eq!(open_ticks, [1, PREFERENCE_TICKS, 2 * PREFERENCE_TICKS]);
    }

    #[test]
    fn streams_share_the_end_of_a_tick_until_the_load_has_ended() {
        let mut traffic = Traffic::default();
        let start = Instant::now();
        write(&mut traffic, start, 64, 64, 1);
        for tick in 0..=BUSY_TICKS {
            let begin = start + APPEND_TICK * tick;
            for now in [begin, begin + APPEND_TICK / 2] {
                assert_eq!(traffic.busy_tick_end(now), Some(begin + APPEND_TICK));
            }
        }
        let quiet = start + APPEND_TICK * (BUSY_TICKS + 1);
        assert_eq!(traffic.busy_tick_end(quiet), None);
    }
}
