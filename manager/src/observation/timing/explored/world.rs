//! The three nodes of the model, the messages between them, and the steps that can happen next.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::node::{Body, Flaw, NODES, Node, Outbox};
use crate::observation::timing::Role;

/// An event. Numbers are nodes, unless stated otherwise.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// The oldest message in flight arrives.
    Deliver,
    /// The oldest message in flight is delayed.
    Delay,
    /// The delayed message at this position arrives.
    DeliverLate(usize),
    /// The second node responds to a probe of the first.
    Probe(usize, usize),
    /// Like `Probe`, but the response stays in flight, and may be outdated when it arrives.
    SlowProbe(usize, usize),
    /// The first node gives up on its probes of the second.
    Suspect(usize, usize),
    Timer(usize),
    Write(usize),
    Crash(usize),
    Restart(usize),
}

#[derive(Clone, Hash)]
pub(super) struct World {
    now: Instant,
    nodes: [Node; NODES],
    crashed: Option<usize>,
    /// The number of times that any node has started.
    starts: u64,
    in_flight: VecDeque<Message>,
    delayed: Vec<Message>,
}

/// The sender, the receiver and the body of a message.
type Message = (usize, usize, Body);

impl World {
    /// Returns a group that has elected a leader and has fallen asleep.
    pub(super) fn asleep(flaw: Option<Flaw>) -> Self {
        let now = Instant::now();
        let mut world = Self {
            now,
            nodes: std::array::from_fn(|node| Node::new(node, flaw, now, 1)),
            crashed: None,
            starts: 1,
            in_flight: VecDeque::new(),
            delayed: Vec::new(),
        };
        for node in 0..NODES {
            world.run(node, Node::decide);
        }
        while let Some(step) = world.next_step() {
            world.take(step);
        }
        world
    }

    /// Returns the next step if nothing is disturbed, or `None` if nothing is left to do. Timers fire
    /// only after all messages and probes have arrived.
    pub(super) fn next_step(&self) -> Option<Step> {
        let delivery = self.in_flight.front().map(|_| Step::Deliver);
        let is_probe = |(.., body): &Message| matches!(body, Body::Roles(_));
        let slow_probe = || {
            self.delayed
                .iter()
                .position(is_probe)
                .map(Step::DeliverLate)
        };
        let timer = || self.timers().min().map(|(_, node)| Step::Timer(node));
        delivery
            .or_else(|| self.probes().next())
            .or_else(slow_probe)
            .or_else(timer)
    }

    /// Returns the steps that earlier disturbances allow at any time.
    pub(super) fn late_steps(&self) -> impl Iterator<Item = Step> {
        let deliveries = (0..self.delayed.len()).map(Step::DeliverLate);
        deliveries.chain(self.crashed.map(Step::Restart))
    }

    pub(super) fn disturbances(&self) -> impl Iterator<Item = Step> {
        let delay = match self.next_step() {
            Some(Step::Deliver) => Some(Step::Delay),
            Some(Step::Probe(node, peer)) => Some(Step::SlowProbe(node, peer)),
            _ => None,
        };
        let alive = self
            .pairs()
            .filter(|&(node, peer)| !self.nodes[node].peers[peer].failed);
        let leaders = self.running().filter(|&node| self.nodes[node].leads());
        let crashes = self.running().filter(|_| self.crashed.is_none());
        delay
            .into_iter()
            .chain(alive.map(|(node, peer)| Step::Suspect(node, peer)))
            .chain(self.timers().map(|(_, node)| Step::Timer(node)))
            .chain(leaders.map(Step::Write))
            .chain(crashes.map(Step::Crash))
    }

    /// Returns the probes that would tell a node something new. A node has at most one probe in
    /// flight to each peer.
    fn probes(&self) -> impl Iterator<Item = Step> {
        self.pairs().filter_map(|(node, peer)| {
            let prober = &self.nodes[node];
            if self.crashed == Some(peer) {
                return (!prober.peers[peer].failed).then_some(Step::Suspect(node, peer));
            }
            let is_waiting = self.delayed.iter().any(|(from, to, body)| {
                (*from, *to) == (peer, node) && matches!(body, Body::Roles(_))
            });
            let is_due = !is_waiting && prober.probe(&self.nodes[peer]).is_some();
            is_due.then_some(Step::Probe(node, peer))
        })
    }

    fn timers(&self) -> impl Iterator<Item = (Instant, usize)> {
        self.running()
            .filter_map(|node| Some((self.nodes[node].timer?, node)))
    }

    pub(super) fn take(&mut self, step: Step) {
        match step {
            Step::Deliver => {
                let message = self.in_flight.pop_front();
                self.deliver(message.expect("a message is in flight"));
            }
            Step::Delay => self.delayed.extend(self.in_flight.pop_front()),
            Step::DeliverLate(position) => {
                let message = self.delayed.remove(position);
                self.deliver(message);
            }
            Step::Probe(node, peer) => {
                if let Some(body) = self.nodes[node].probe(&self.nodes[peer]) {
                    self.deliver((peer, node, body));
                }
            }
            Step::SlowProbe(node, peer) => {
                let response = self.nodes[node].probe(&self.nodes[peer]);
                self.delayed.extend(response.map(|body| (peer, node, body)));
            }
            Step::Suspect(node, peer) => self.run(node, |node, now| node.suspect(peer, now)),
            Step::Timer(node) => {
                self.now = self
                    .now
                    .max(self.nodes[node].timer.expect("the timer is set"));
                self.run(node, Node::decide);
            }
            Step::Write(node) => self.run(node, Node::write),
            Step::Crash(node) => {
                self.crashed = Some(node);
                self.discard(|(_, to, _)| *to == node);
            }
            Step::Restart(node) => {
                // The new connection ends the old one, and everything that was in flight on it.
                self.discard(|(from, ..)| *from == node);
                self.crashed = None;
                self.starts += 1;
                self.nodes[node] = self.nodes[node].restarted(self.now, self.starts);
                self.run(node, Node::decide);
            }
        }
    }

    /// Checks a group in which nothing is left to do.
    pub(super) fn check_asleep(&self) -> Result<(), &'static str> {
        let running = || self.running().map(|node| &self.nodes[node]);
        let leaders: Vec<_> = running().filter(|node| node.leads()).collect();
        let [leader] = leaders[..] else {
            return Err("the group does not have one leader");
        };
        if !matches!(leader.role, Role::Leader { .. }) {
            return Err("the leader refuses writes");
        }
        let is_current = |node: &Node| {
            node.leader() == leader.leader()
                && node.log == leader.log
                && node.commit == node.log.len()
        };
        if running().all(is_current) {
            Ok(())
        } else {
            Err("a follower is out of date")
        }
    }

    /// Lets `node` handle an event, and sends its messages.
    fn run(&mut self, node: usize, event: impl FnOnce(&mut Node, Instant) -> Outbox) {
        let sent = event(&mut self.nodes[node], self.now).into_iter();
        let sent = sent.filter(|(to, _)| self.crashed != Some(*to));
        self.in_flight
            .extend(sent.map(|(to, body)| (node, to, body)));
    }

    fn deliver(&mut self, (from, to, body): Message) {
        self.run(to, |node, now| node.receive(from, body, now));
    }

    fn discard(&mut self, is_lost: impl Fn(&Message) -> bool) {
        self.in_flight.retain(|message| !is_lost(message));
        self.delayed.retain(|message| !is_lost(message));
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(|&node| self.crashed != Some(node))
    }

    /// Returns every running node with each of its peers.
    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let pairs = self
            .running()
            .flat_map(|node| (0..NODES).map(move |peer| (node, peer)));
        pairs.filter(|(node, peer)| node != peer)
    }
}
