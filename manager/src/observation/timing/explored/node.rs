//! One member of the modelled group: a minimal Raft, driven as the group's timer task drives
//! openraft.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::observation::timing::roles::{Changes, OwnRoles, PeerRoles};
use crate::observation::timing::{
    Campaign, Follower, Following, Leading, PeerView, Replication, Role, Surroundings, Tenure,
};

pub(super) const NODES: usize = 3;
const GROUP: u64 = 1;
const TIMEOUT: Duration = Duration::from_millis(450);

/// A deliberate mistake, which shows that the search can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Flaw {
    /// A change in a peer does not count as activity on the leader.
    IgnoresRestarts,
    /// A new commit index does not count as activity on the leader.
    IgnoresCommits,
    /// A follower keeps its leader for as long as the leader's node is alive.
    TrustsLiveLeaders,
}

/// The term of each entry.
type Log = Vec<u8>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Vote {
    term: u8,
    /// Whether `node` has won the election.
    committed: bool,
    node: usize,
}

#[derive(Clone, Hash)]
pub(super) enum Body {
    /// An append or a heartbeat. It carries the whole log, which stands for openraft's retries.
    Append {
        vote: Vote,
        log: Log,
        commit: usize,
        sent: Instant,
    },
    Acknowledged {
        vote: Vote,
        length: usize,
        sent: Instant,
    },
    /// The receiver's vote is outdated.
    Refused(Vote),
    /// A vote request that has passed the pre-vote, unless the receiver still has a leader.
    Campaign {
        term: u8,
        log: Log,
    },
    Granted(Vote),
    /// The response to a probe.
    Roles(Changes),
}

/// The messages that a node sends, each with its receiver.
pub(super) type Outbox = Vec<(usize, Body)>;

#[derive(Clone, Default, Hash)]
pub(super) struct Peer {
    pub(super) failed: bool,
    roles: Option<PeerRoles>,
    matched: usize,
    acknowledged: Option<Instant>,
}

#[derive(Clone, Hash)]
pub(super) struct Node {
    me: usize,
    flaw: Option<Flaw>,
    vote: Vote,
    pub(super) log: Log,
    pub(super) commit: usize,
    pub(super) peers: [Peer; NODES],
    pub(super) timer: Option<Instant>,
    pub(super) role: Role,
    roles: OwnRoles,
    /// The vote at the previous decision.
    decided: Option<Vote>,
    heard: Instant,
    /// When this leader last saw a change in a peer.
    peer_changed: Option<Instant>,
    leading: Option<Leading<(usize, usize, Option<Instant>)>>,
    following: Following,
}

impl Node {
    pub(super) fn new(me: usize, flaw: Option<Flaw>, now: Instant, edition: u64) -> Self {
        Self {
            me,
            flaw,
            vote: Vote {
                term: 0,
                committed: false,
                node: 0,
            },
            log: Log::new(),
            commit: 0,
            peers: Default::default(),
            timer: None,
            role: Role::Absent,
            roles: OwnRoles::new(edition),
            decided: None,
            heard: now,
            peer_changed: None,
            leading: None,
            following: Following::default(),
        }
    }

    /// Returns the node after a restart. Only the log and the vote survive, and a leader steps down.
    pub(super) fn restarted(&self, now: Instant, edition: u64) -> Self {
        let committed = self.leader().is_some_and(|leader| leader != self.me);
        Self {
            vote: Vote {
                committed,
                ..self.vote
            },
            log: self.log.clone(),
            ..Self::new(self.me, self.flaw, now, edition)
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.vote.committed.then_some(self.vote.node)
    }

    pub(super) fn leads(&self) -> bool {
        self.leader() == Some(self.me)
    }

    /// Returns the response of `peer` to this node's probe, if it would tell this node anything new.
    pub(super) fn probe(&self, peer: &Self) -> Option<Body> {
        let known = &self.peers[peer.me];
        let cursor = known
            .roles
            .as_ref()
            .map(PeerRoles::cursor)
            .unwrap_or_default();
        let is_news = known.failed || cursor != peer.roles.cursor();
        is_news.then(|| Body::Roles(peer.roles.since(cursor)))
    }

    pub(super) fn write(&mut self, now: Instant) -> Outbox {
        self.log.push(self.vote.term);
        [self.appends(now), self.decide_if_needed(now)].concat()
    }

    /// Records that `peer` has not responded to probes in time.
    pub(super) fn suspect(&mut self, peer: usize, now: Instant) -> Outbox {
        self.peers[peer].failed = true;
        self.peer_changed(now)
    }

    pub(super) fn receive(&mut self, from: usize, body: Body, now: Instant) -> Outbox {
        let mut outbox = Outbox::new();
        match body {
            Body::Roles(changes) => {
                let peer = &mut self.peers[from];
                peer.failed = false;
                peer.roles.get_or_insert_default().apply(changes);
                return self.peer_changed(now);
            }
            Body::Append { vote, .. } if vote < self.vote => {
                outbox.push((from, Body::Refused(self.vote)));
            }
            Body::Append {
                vote,
                log,
                commit,
                sent,
            } => {
                let length = log.len();
                if !self.log.starts_with(&log) {
                    self.log = log;
                }
                self.vote = vote;
                self.commit = self.commit.max(commit);
                self.heard = now;
                outbox.push((from, Body::Acknowledged { vote, length, sent }));
            }
            Body::Acknowledged { vote, length, sent } if vote == self.vote => {
                let peer = &mut self.peers[from];
                peer.matched = peer.matched.max(length);
                peer.acknowledged = peer.acknowledged.max(Some(sent));
                self.commit = self.commit.max(length);
            }
            Body::Refused(vote) if vote.term > self.vote.term => {
                self.vote = Vote {
                    committed: false,
                    ..vote
                };
            }
            Body::Campaign { term, log } => outbox.extend(self.consider(from, term, &log, now)),
            Body::Granted(vote) if vote.term > self.vote.term => {
                self.vote = Vote {
                    committed: true,
                    ..vote
                };
                self.log.push(vote.term);
                for peer in &mut self.peers {
                    peer.matched = 0;
                    peer.acknowledged = None;
                }
                outbox = self.appends(now);
            }
            Body::Acknowledged { .. } | Body::Refused(_) | Body::Granted(_) => {}
        }
        [outbox, self.decide_if_needed(now)].concat()
    }

    /// Responds to a candidate for `term`.
    fn consider(
        &mut self,
        from: usize,
        term: u8,
        log: &Log,
        now: Instant,
    ) -> Option<(usize, Body)> {
        let has_leader = if self.leads() {
            matches!(self.role, Role::Leader { .. })
        } else {
            self.tenure().holds_at(now)
        };
        if term <= self.vote.term {
            return Some((from, Body::Refused(self.vote)));
        }
        if has_leader || (log.last(), log.len()) < (self.log.last(), self.log.len()) {
            return None;
        }
        self.vote = Vote {
            term,
            committed: false,
            node: from,
        };
        Some((from, Body::Granted(self.vote)))
    }

    fn peer_changed(&mut self, now: Instant) -> Outbox {
        let is_activity = self.leads() && self.flaw != Some(Flaw::IgnoresRestarts);
        self.peer_changed = is_activity.then_some(now);
        self.decide(now)
    }

    /// Decides again if the vote has changed, or if anything happened on a sleeping leader.
    fn decide_if_needed(&mut self, now: Instant) -> Outbox {
        let is_sleeping_leader = self.leads() && self.timer.is_none();
        if self.decided != Some(self.vote) || is_sleeping_leader {
            self.decide(now)
        } else {
            Outbox::new()
        }
    }

    /// Runs one step of the timer task.
    pub(super) fn decide(&mut self, now: Instant) -> Outbox {
        let is_new = self.decided.replace(self.vote) != Some(self.vote);
        if is_new {
            self.leading = None;
        }
        let (role, outbox) = if self.leads() {
            self.lead(now)
        } else {
            self.follow(now, is_new)
        };
        if std::mem::replace(&mut self.role, role) != role {
            self.roles.set(GROUP, role);
        }
        outbox
    }

    fn lead(&mut self, now: Instant) -> (Role, Outbox) {
        let followers = self.others().map(|node| Follower {
            node: node as u64,
            view: self.view(node),
            since_acked: self.peers[node].acknowledged.map(|at| now - at),
            caught_up: self.peers[node].matched == self.log.len(),
        });
        let commit = if self.flaw == Some(Flaw::IgnoresCommits) {
            0
        } else {
            self.commit
        };
        let group = Replication {
            activity: (self.log.len(), commit, self.peer_changed),
            all_applied: self.commit == self.log.len(),
            transferring_for: None,
            last_election: Duration::ZERO,
            me: self.me as u64,
            voters: vec![(0..NODES as u64).collect::<BTreeSet<_>>()],
            followers: followers.collect(),
        };
        let was_asleep = self.leading.is_some() && self.timer.is_none();
        let leading = self
            .leading
            .get_or_insert_with(|| Leading::new(now, TIMEOUT));
        if was_asleep && self.peer_changed != Some(now) {
            leading.wake_for_request(now, now);
        }
        let plan = leading.step(now, &group);
        let vote = self.hashed_vote();
        self.timer = plan.next;
        self.following = Following::default();
        let role = if plan.serves {
            Role::Leader { vote }
        } else {
            Role::Resigned { vote }
        };
        let heartbeats = plan.heartbeat.then(|| self.appends(now));
        (role, heartbeats.unwrap_or_default())
    }

    fn follow(&mut self, now: Instant, is_new: bool) -> (Role, Outbox) {
        let present = || self.others().filter(|&node| self.view(node).is_present());
        let rivals = present().filter(|&node| node < self.me && Some(node) != self.leader());
        let facts = Surroundings {
            tenure: self.tenure(),
            can_win: present().next().is_some(),
            rank: rivals.map(|_| 1).sum(),
            round_trip: Duration::ZERO,
            timeout: TIMEOUT,
            last_election: Duration::ZERO,
            urgent: true,
            random: 0,
        };
        if is_new && self.leader().is_none() {
            self.following.defer(now, !self.vote.committed);
        }
        let (timer, campaigns) = match self.following.step(now, facts, || now) {
            Campaign::Wait(at) => (at, false),
            Campaign::Queue(at) => (Some(at), false),
            Campaign::Start(at) => (Some(at), true),
        };
        self.timer = timer;
        let term = self.vote.term + 1;
        let log = self.log.clone();
        let requests = campaigns.then(|| self.broadcast(&Body::Campaign { term, log }));
        let vote = self.hashed_vote();
        (Role::Member { vote }, requests.unwrap_or_default())
    }

    fn tenure(&self) -> Tenure {
        let Some(leader) = self.leader().map(|leader| self.view(leader)) else {
            return Tenure::Over;
        };
        match self.flaw {
            Some(Flaw::TrustsLiveLeaders) if leader.alive => Tenure::Confirmed,
            _ => Tenure::of(&leader, self.hashed_vote(), self.heard, TIMEOUT),
        }
    }

    fn view(&self, node: usize) -> PeerView {
        let peer = &self.peers[node];
        PeerView {
            alive: !peer.failed,
            timeout: TIMEOUT,
            round_trip: Duration::ZERO,
            role: peer.roles.as_ref().map(|roles| roles.get(GROUP)),
        }
    }

    fn hashed_vote(&self) -> u64 {
        let Vote {
            term,
            committed,
            node,
        } = self.vote;
        u64::from(term) << 8 | (node as u64) << 1 | u64::from(committed)
    }

    fn appends(&self, sent: Instant) -> Outbox {
        self.broadcast(&Body::Append {
            vote: self.vote,
            log: self.log.clone(),
            commit: self.commit,
            sent,
        })
    }

    fn broadcast(&self, body: &Body) -> Outbox {
        self.others().map(|node| (node, body.clone())).collect()
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(|&node| node != self.me)
    }
}
