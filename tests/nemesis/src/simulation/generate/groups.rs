//! Generates operator requests that change the membership and leadership of groups.

use std::time::Duration;

use quicraft_manager::GroupRole;
use rand::RngExt as _;

use super::Generator;
use crate::cluster::begins_alone;
use crate::simulation::schedule::{Place, Step};

/// The maximum number of nodes added in one run. Each makes the simulation more expensive.
const ADDED_MAX: u64 = 2;

impl Generator {
    /// Adds all other nodes as voters to the groups that started with a single voter.
    pub(super) fn growth(&mut self) {
        let alone = (0..self.groups).filter(|&group| begins_alone(group));
        let groups = alone.fold(0, |groups, group| groups | 1 << group);
        for node in 1..=self.nodes {
            let after = self.milliseconds(0, 1_000);
            self.place(after, node, groups, Some(GroupRole::Voter));
        }
    }

    /// Removes one node, or sometimes several, from some groups and later adds them back together.
    pub(super) fn leave_and_return(&mut self) {
        let groups = self.rng.random_range(1..1 << self.groups);
        let (away, lasts) = (self.node(), self.milliseconds(300, 5_000));
        let several = self.rng.random_bool(0.3);
        for node in 1..=self.nodes {
            if node == away || (several && self.rng.random()) {
                let learner = self.rng.random_bool(0.2);
                let role = if learner {
                    GroupRole::Learner
                } else {
                    GroupRole::Voter
                };
                self.place(Duration::ZERO, node, groups, None);
                self.place(lasts, node, groups, Some(role));
            }
        }
    }

    fn place(&mut self, after: Duration, node: u64, groups: u32, role: Option<GroupRole>) {
        let by = self.node();
        let place = Place {
            node,
            groups,
            role,
            by,
        };
        self.step(after, Step::Place(place));
    }

    /// Adds or removes a node. Removals exceed additions by at most one.
    pub(super) fn members(&mut self) {
        let node = self.node();
        let added_voters = self.added - u64::from(self.features.has_read_replica);
        let may_go = self.removed.len() as u64 <= added_voters && !self.removed.contains(&node);
        // A second removal could make the wrong clocks a majority, or leave a shard with one replica.
        let is_fragile = self.features.has_wrong_clocks || self.features.loses_states;
        if may_go && (self.removed.is_empty() || !is_fragile) && self.rng.random() {
            self.removed.insert(node);
            self.step(Duration::ZERO, Step::Remove(node));
            self.maybe_cancel(node);
        } else if self.added < ADDED_MAX {
            self.add_node();
            // A node whose addition is cancelled is removed again.
            let added = self.nodes + self.added;
            if self.maybe_cancel(added) {
                self.removed.insert(added);
            }
        }
    }

    /// Sometimes cancels the operation that has just been requested for `node`, and returns whether
    /// it does.
    pub(super) fn maybe_cancel(&mut self, node: u64) -> bool {
        let is_cancelled = self.rng.random_ratio(1, 4);
        if is_cancelled {
            let longest = [100, 3_000][self.rng.random_range(0..2)];
            let after = self.milliseconds(10, longest);
            self.step(after, Step::Cancel(node));
        }
        is_cancelled
    }

    pub(super) fn add_node(&mut self) {
        if self.added < ADDED_MAX {
            self.added += 1;
            self.step(Duration::ZERO, Step::Add(self.nodes + self.added));
        }
    }

    /// Adds the first new node as a read replica. The request is repeated within `lasts`, because it is
    /// refused until the cluster has switched its protocol.
    pub(super) fn add_read_replica(&mut self, lasts: Duration) {
        self.added += 1;
        let step = Step::AddReadReplica(self.nodes + 1);
        let repeated = self.rng.random_range(Duration::ZERO..=lasts);
        self.both(repeated, step, step);
    }

    /// Crashes, drains or rebuilds the read replica, or tries to make it a leader.
    pub(super) fn disturb_read_replica(&mut self) {
        let node = self.nodes + 1;
        let group = self.rng.random_range(0..self.groups);
        match self.rng.random_range(0..6) {
            0 => self.step(Duration::ZERO, Step::Transfer(group, node)),
            1 => self.step(Duration::ZERO, Step::Elect(group, node)),
            2 => self.step(Duration::ZERO, Step::Rebuild(group, node)),
            3 => self.step(Duration::ZERO, Step::Drain(node)),
            _ => {
                let lasts = self.milliseconds(300, 8_000);
                let tail = self.tail();
                if self.take_run(node, lasts) {
                    self.both(lasts, Step::Crash(node, tail), Step::Start(node));
                }
            }
        }
    }

    /// Adds a node, once the first nodes have had time to be upgraded.
    pub(super) fn add_node_late(&mut self) {
        if self.now > Duration::from_secs(8) {
            self.add_node();
        }
    }

    /// Swaps node 2 for a new node while node 3 is cut off, and then restarts node 2 where it can
    /// reach only node 3. The two were a majority once, but must not elect a leader.
    pub(super) fn remove_behind_partition(&mut self) {
        let (removed, lagging) = (2, 3);
        self.now += Duration::from_secs(2);
        self.step(Duration::ZERO, Step::Drain(lagging));
        self.now += Duration::from_millis(300);
        self.add_node();
        self.step(Duration::from_secs(2), Step::Remove(removed));
        let (restart, end) = (Duration::from_secs(5), Duration::from_secs(12));
        self.cut_off(lagging, removed, Duration::ZERO, restart);
        for other in (1..=self.nodes + self.added).filter(|it| ![removed, lagging].contains(it)) {
            self.cut_off(lagging, other, Duration::ZERO, end);
            self.cut_off(removed, other, restart, end);
        }
        let tail = self.tail();
        self.step(restart, Step::Restart(removed, tail));
        self.now += end;
    }

    /// Removes the last node from some groups and later adds it back, if three other voters remain.
    pub(super) fn spare_voter_leaves(&mut self) {
        if self.nodes > 3 {
            let lasts = self.milliseconds(300, 5_000);
            self.spare_voter_leaves_for(lasts);
        }
    }

    /// Removes the last node from some groups, and adds it back after `lasts`.
    pub(super) fn spare_voter_leaves_for(&mut self, lasts: Duration) {
        let groups = self.rng.random_range(1..1 << self.groups);
        self.place(Duration::ZERO, self.nodes, groups, None);
        self.place(lasts, self.nodes, groups, Some(GroupRole::Voter));
    }

    /// Changes the preferred zone at the start, and once more within `lasts`.
    pub(super) fn zone_preferences(&mut self, lasts: Duration) {
        for after in [
            Duration::ZERO,
            self.rng.random_range(Duration::ZERO..=lasts),
        ] {
            let node = self.node();
            self.step(after, Step::PreferZone(node));
        }
    }

    pub(super) fn change_factor(&mut self) {
        let lowest = if self.features.loses_states { 3 } else { 1 };
        let (by, replicas) = (self.node(), self.rng.random_range(lowest..=5));
        self.step(Duration::ZERO, Step::SetReplicas(by, replicas));
    }

    pub(super) fn pause_rebalancing(&mut self) {
        let (by, lasts) = (self.node(), self.milliseconds(0, 4_000));
        let [pause, resume] = [true, false].map(|it| Step::PauseRebalancing(by, it));
        self.both(lasts, pause, resume);
    }

    /// Creates a group and deletes it again. Every such group has the same name.
    pub(super) fn scratch_group(&mut self) {
        let (founder, by, lasts) = (self.node(), self.node(), self.milliseconds(0, 8_000));
        self.both(lasts, Step::CreateGroup(founder), Step::DeleteGroup(by));
    }

    pub(super) fn leaders(&mut self) {
        let (group, node) = (self.rng.random_range(0..self.groups), self.node());
        let step = match self.rng.random_range(0..4) {
            0 => Step::Transfer(group, node),
            1 => Step::Drain(node),
            2 => Step::Snapshot(group, node),
            _ => Step::Elect(group, node),
        };
        self.step(Duration::ZERO, step);
        if step == Step::Drain(node) {
            self.maybe_cancel(node);
        }
    }
}
