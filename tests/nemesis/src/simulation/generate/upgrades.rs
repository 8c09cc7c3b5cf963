//! Generates routine operations: rolling upgrades of the application, occasional rollbacks, and
//! nodes that restart at other addresses.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::Generator;
use crate::cluster::{Protocol, Tail};
use crate::kv::Version;
use crate::simulation::schedule::Step;
use crate::simulation::spec::Kind;

impl Generator {
    /// Restarts some or all nodes in turn with one application release. One of them may then switch
    /// to the other release.
    pub(super) fn upgrade(&mut self) {
        let (version, other) = if self.rng.random_bool(0.7) {
            (Version::Two, Version::One)
        } else {
            (Version::One, Version::Two)
        };
        let nodes = self.some_nodes();
        let (mut after, rest) = (Duration::ZERO, self.milliseconds(200, 2_000));
        for &node in &nodes {
            let down = self.milliseconds(0, 500);
            if self.take_run(node, after + down) {
                self.step(after, Step::Install(node, version));
                self.step(after + down, Step::Start(node));
                after += down + rest;
            }
        }
        if self.rng.random_bool(0.3) && self.take_run(nodes[0], after) {
            self.step(after, Step::Install(nodes[0], other));
            self.step(after, Step::Start(nodes[0]));
        }
    }

    /// In half of the runs, holds the switch to release 2 back from the start.
    pub(super) fn hold_release(&mut self) {
        if self.rng.random() {
            let node = self.node();
            self.step(Duration::ZERO, Step::HoldRelease(node));
        }
    }

    /// Upgrades all nodes but one, which is down. The cluster must not switch without that node.
    pub(super) fn upgrade_without_one_node(&mut self) {
        let (absent, lasts) = (self.node(), Duration::from_secs(8));
        self.both(lasts, Step::Crash(absent, Tail::Kept), Step::Start(absent));
        for node in (1..=self.nodes).filter(|&node| node != absent) {
            self.both(
                Duration::ZERO,
                Step::Install(node, Version::Two),
                Step::Start(node),
            );
        }
        self.now += lasts;
    }

    /// Restarts all nodes with a release that cannot load the shards, asks for the switch, and rolls
    /// back. The cluster must not switch, so that release 1 serves the data again.
    pub(super) fn ship_faulty_release(&mut self) {
        // The shards need some commands, or there would be nothing to load.
        self.now += Duration::from_secs(2);
        let lasts = Duration::from_secs(5);
        for node in 1..=self.nodes {
            self.both(Duration::ZERO, Step::InstallFaulty(node), Step::Start(node));
            self.step(lasts, Step::Install(node, Version::One));
        }
        let operator = self.node();
        self.step(lasts / 2, Step::ActivateRelease(operator));
        for node in 1..=self.nodes {
            self.step(lasts, Step::Start(node));
        }
        self.now += lasts;
    }

    /// Upgrades or rolls back some nodes. Sometimes an operator also asks for the switch, or holds
    /// it back, in the meantime.
    pub(super) fn switch_release(&mut self) {
        self.upgrade();
        let (node, after) = (self.node(), self.milliseconds(0, 6_000));
        match self.rng.random_range(0..8) {
            0 | 1 => self.step(after, Step::ActivateRelease(node)),
            2 => self.step(after, Step::HoldRelease(node)),
            _ => {}
        }
    }

    pub(super) fn change_shards(&mut self) {
        let node = self.node();
        self.step(Duration::ZERO, Step::ChangeShards(node));
    }

    pub(super) fn rebuild_replica(&mut self) {
        let (group, node) = (self.rng.random_range(0..self.groups), self.node());
        self.step(Duration::ZERO, Step::Rebuild(group, node));
        self.maybe_cancel(node);
    }

    /// Restarts some or all nodes in turn with release 2. There is no way back, because the log may
    /// then hold commands that release 1 cannot read.
    pub(super) fn upgrade_for_good(&mut self) {
        let mut after = Duration::ZERO;
        for node in self.some_nodes() {
            if self.take_run(node, after) {
                self.step(after, Step::Install(node, Version::Two));
                self.step(after, Step::Start(node));
                after += self.milliseconds(200, 1_000);
            }
        }
    }

    /// Restarts all nodes as members of the managed cluster, before any other fault.
    pub(super) fn take_over_all(&mut self) {
        for node in 1..=self.nodes {
            self.both(Duration::ZERO, Step::Manage(node), Step::Start(node));
            self.now += Duration::from_millis(500);
        }
        self.now += Duration::from_secs(3);
    }

    /// Restarts a node with the current protocol versions, or rolls it back to only the previous one.
    pub(super) fn upgrade_protocol(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(0, 1_000));
        let back = self.kind == Kind::Rollbacks && self.rng.random_bool(0.3);
        let protocol = if back || self.never_upgraded == Some(node) {
            Protocol::Previous
        } else {
            Protocol::Current
        };
        if self.take_run(node, lasts) {
            self.both(lasts, Step::SetProtocol(node, protocol), Step::Start(node));
        }
    }

    /// Restarts a node as a member of the managed cluster, if it was not one already.
    pub(super) fn take_over(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(0, 1_000));
        if self.take_run(node, lasts) {
            self.both(lasts, Step::Manage(node), Step::Start(node));
        }
    }

    /// Takes nodes down together and restarts them at other addresses, with updated configurations.
    /// Sometimes the cluster is also notified, and sometimes name resolution fails in the meantime.
    pub(super) fn move_away(&mut self) {
        let announce = self.rng.random();
        if self.rng.random_bool(0.3) {
            let lasts = self.milliseconds(100, 4_000);
            self.both(lasts, Step::FailDns, Step::RestoreDns);
        }
        for node in self.some_nodes() {
            let lasts = self.milliseconds(100, 2_000);
            if self.take_run(node, lasts) {
                self.both(lasts, Step::Move(node), Step::Start(node));
                if announce {
                    self.step(lasts, Step::AnnounceAddress(node));
                }
            }
        }
    }

    /// Returns one, some or all nodes, in random order.
    fn some_nodes(&mut self) -> Vec<u64> {
        let mut nodes: Vec<_> = (1..=self.nodes).collect();
        nodes.shuffle(&mut self.rng);
        let count = match self.rng.random_range(0..3) {
            0 => 1,
            1 => self.rng.random_range(1..=nodes.len()),
            _ => nodes.len(),
        };
        nodes.truncate(count);
        nodes
    }
}
