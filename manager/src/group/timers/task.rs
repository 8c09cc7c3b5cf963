//! The task that replaces openraft's timers in one group. It gathers the facts, lets
//! [`Leading`] or [`Following`] decide, and carries out the decision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftVote as _;
use openraft::{LogIdOptionExt as _, RaftTypeConfig, ServerState};
use quicraft_transport::NodeId;
use quicraft_transport::internal::task::passed;
use quicraft_transport::internal::{chance, lock};
use tokio::time::{Instant, timeout};

use super::{AdaptiveTimers, hash};
use crate::data::shard_hash::shard_hash;
use crate::group::local_raft::{LocalRaft, matched, since_acked};
use crate::observation::timing::{
    Campaign, ElectionClock, FOLLOWER_TIMER_MAX, Follower, Following, HEARTBEAT_INTERVAL, Leading,
    PeerProbe, Replication, Role, Surroundings, Tenure, URGENT_FOR, is_quorum, slowest_of_quorum,
};

/// The values that change whenever a group is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Activity {
    last_log_index: Option<u64>,
    applied_index: Option<u64>,
    last_request: Option<Instant>,
    /// The number of changes in peers.
    peer_changes: u64,
}

/// This node's vote and state. The task starts afresh whenever they change.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Seen {
    /// The hash of the vote.
    vote: u64,
    state: ServerState,
}

/// Runs a group's timers until its Raft stops. This does not keep the Raft alive.
pub(in crate::group) async fn run<C, SM>(raft: Weak<LocalRaft<C, SM>>, timers: Arc<AdaptiveTimers>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let (mut role_changes, mut all_changes) = match raft.upgrade() {
        Some(raft) => (raft.role_changes.clone(), raft.metrics()),
        None => return,
    };
    let signals = &timers.signals;
    let mut task = Task::new(Arc::clone(&timers));
    while let Some(raft) = raft.upgrade() {
        let requested = signals.last_request();
        let next = task.step(&raft);
        if let Some(action) = next.action {
            // A Raft that is stuck on its disk must not keep this task from resigning.
            drop(timeout(HEARTBEAT_INTERVAL, Box::pin(trigger(&raft, action))).await);
        }
        drop(raft);

        if next.wakes_on_use {
            signals.wake_on_use();
            if signals.last_request() != requested {
                continue;
            }
        }

        let is_running = tokio::select! {
            biased;
            changed = role_changes.changed() => changed.is_ok(),
            // The metrics also reveal calls that the application makes directly on the Raft.
            changed = all_changes.changed(), if next.wakes_on_use => changed.is_ok(),
            () = signals.woken() => true,
            () = passed(next.at) => true,
        };
        if !is_running {
            return;
        }
    }
}

#[derive(Clone, Copy)]
enum Action {
    Heartbeat,
    Election,
}

/// The outcome of one step of the task.
struct Next {
    action: Option<Action>,
    /// The time of the next step, unless something changes earlier.
    at: Option<Instant>,
    /// Whether the task also takes its next step as soon as the group is used.
    wakes_on_use: bool,
}

struct Task {
    timers: Arc<AdaptiveTimers>,
    /// Keeps the group's other members probed.
    probes: BTreeMap<u64, Arc<PeerProbe>>,
    announced: Role,
    /// The vote and the state at the previous step.
    seen: Option<Seen>,
    leading: Option<Leading<Activity>>,
    /// The value of `peer_changes` when this leader fell asleep, or `None` while it is awake.
    asleep_after: Option<u64>,
    following: Following,
    elections: ElectionClock,
}

impl Task {
    fn new(timers: Arc<AdaptiveTimers>) -> Self {
        let signals = Arc::clone(&timers.signals);
        timers.probes.open(timers.group, signals);
        Self {
            timers,
            probes: BTreeMap::new(),
            announced: Role::Absent,
            seen: None,
            leading: None,
            asleep_after: None,
            following: Following::default(),
            elections: ElectionClock::default(),
        }
    }

    fn step<C, SM>(&mut self, raft: &LocalRaft<C, SM>) -> Next
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let server = raft.server_now.borrow_watched().clone();
        let now = Instant::now();
        let vote = hash::<C>(&server.vote);
        let leader = raft.leader_in(server.current_leader.as_ref(), server.state);
        let membership = raft.standard.get(server.membership_config.membership());
        let members = membership.nodes().map(|(id, _)| raft.ids.number(id));
        self.probe(
            members
                .chain(leader)
                .filter(|&node| node != raft.origin.me()),
        );
        let voters = raft.voter_sets(server.membership_config.membership());

        let current = Seen {
            vote,
            state: server.state,
        };
        let previous = self.seen.replace(current);
        let is_new = previous != Some(current);
        if is_new {
            self.leading = None;
            self.asleep_after = None;
            *lock(&self.timers.transferring_since) = None;
        }

        let (next, role) = if server.state == ServerState::Leader {
            self.end_election(now);
            let (next, can_commit) = self.lead(raft, now, voters);
            let role = if can_commit {
                Role::Leader { vote }
            } else {
                Role::Resigned { vote }
            };
            (next, role)
        } else {
            let tenure = leader.map_or(Tenure::Over, |leader| self.timers.tenure(leader, vote));
            let is_confirmed = tenure == Tenure::Confirmed;
            self.timers.confirmed.store(is_confirmed, Ordering::SeqCst);
            if tenure.holds_at(now) {
                self.end_election(now);
            }

            // A slow leader is replaced only if a majority agrees, because a pre-vote comes first.
            let is_slow = leader.is_some_and(|leader| self.timers.is_slow(leader));
            let tenure = if is_slow { Tenure::Over } else { tenure };
            let facts = self.surroundings(raft, &voters, leader, tenure);

            // Give a running election time to finish. If there are no other voters, only this node
            // can have started one.
            if is_new && leader.is_none() && is_contested(&server, &voters) {
                let is_new_vote = previous.is_some_and(|previous| previous.vote != vote);
                let has_voted = is_new_vote && !server.vote.is_committed();
                self.following.defer(now, has_voted);
                if has_voted {
                    self.elections.start(now);
                }
            }
            if !facts.can_win {
                self.elections.cancel();
            }
            (self.follow(now, facts), Role::Member { vote })
        };
        self.announce(role, next.at.is_none(), now);
        next
    }

    /// Records that the group has a leader.
    fn end_election(&mut self, now: Instant) {
        if let Some(took) = self.elections.stop(now) {
            self.timers.probes.record_election(took);
        }
    }

    /// Probes exactly `nodes` on behalf of this group.
    fn probe(&mut self, nodes: impl Iterator<Item = u64>) {
        let nodes: BTreeSet<_> = nodes.collect();
        self.probes.retain(|node, _| nodes.contains(node));
        for node in nodes {
            let Ok(node) = NodeId::new(node) else {
                continue;
            };
            self.probes
                .entry(node.get())
                .or_insert_with(|| self.timers.probes.watch(node));
        }
    }

    /// Publishes this node's role to its peers, and to the rest of the group's code.
    fn announce(&mut self, role: Role, is_idle: bool, now: Instant) {
        let timers = &self.timers;
        let is_resigned = matches!(role, Role::Resigned { .. });
        let was_resigned = timers.resigned.swap(is_resigned, Ordering::Relaxed);
        let has_changed = is_resigned != was_resigned;
        if has_changed {
            timers.resignation.notify_waiters();
        }

        let mut awake_since = lock(&timers.awake_since);
        if is_idle && matches!(role, Role::Leader { .. }) {
            *awake_since = None;
        } else if awake_since.is_none() {
            *awake_since = Some(now);
        }

        if self.announced != role {
            self.announced = role;
            timers.probes.announce(timers.group, &timers.signals, role);
        }
        timers.signals.disturb();
    }

    /// Decides what the leader does next, and whether it can commit.
    fn lead<C, SM>(
        &mut self,
        raft: &LocalRaft<C, SM>,
        now: Instant,
        voters: Vec<BTreeSet<u64>>,
    ) -> (Next, bool)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let timers = &self.timers;
        let metrics = raft.now.borrow_watched();
        let last_log_index = metrics.last_log_index;
        let applied_index = metrics.last_applied.index();
        let members = raft.standard.get(metrics.membership_config.membership());
        let others = members.nodes().filter(|(id, _)| **id != metrics.id);
        let followers = others.map(|(id, _)| {
            let node = raft.ids.number(id);
            Follower {
                node,
                view: timers.probes.view(node, timers.group),
                since_acked: since_acked(&metrics, id),
                caught_up: matched(&metrics, id) == last_log_index,
            }
        });
        let peer_changes = timers.signals.peer_changes();
        let group = Replication {
            activity: Activity {
                last_log_index,
                applied_index,
                last_request: timers.signals.last_request(),
                peer_changes,
            },
            all_applied: applied_index == last_log_index,
            transferring_for: lock(&timers.transferring_since).map(|since| since.elapsed()),
            last_election: self.elections.last(),
            me: raft.origin.me(),
            voters,
            followers: followers.collect(),
        };
        drop(metrics);

        let is_confirmed = group
            .followers
            .iter()
            .all(|follower| follower.view.is_present());
        timers.confirmed.store(is_confirmed, Ordering::SeqCst);

        let fixed_interval = Duration::from_millis(timers.fixed.heartbeat_interval);
        let leading = self
            .leading
            .get_or_insert_with(|| Leading::new(now, fixed_interval));
        if self.asleep_after == Some(peer_changes) {
            leading.wake_for_request(now, timers.probes.started());
        }
        let plan = leading.step(now, &group);
        let is_asleep = plan.next.is_none();
        self.asleep_after = is_asleep.then_some(peer_changes);
        self.following = Following::default();

        let next = Next {
            action: plan.heartbeat.then_some(Action::Heartbeat),
            at: plan.next,
            wakes_on_use: is_asleep,
        };
        (next, plan.serves)
    }

    fn surroundings<C, SM>(
        &self,
        raft: &LocalRaft<C, SM>,
        voters: &[BTreeSet<u64>],
        leader: Option<u64>,
        tenure: Tenure,
    ) -> Surroundings
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let timers = &self.timers;
        let me = raft.origin.me();
        let all_voters: BTreeSet<_> = voters.iter().flatten().copied().collect();
        let present: BTreeMap<_, _> = all_voters
            .iter()
            .filter(|&&node| node != me)
            .map(|&node| (node, timers.probes.view(node, timers.group)))
            .filter(|(_, view)| view.is_present())
            .collect();

        // The order differs between groups, so that a failed node's groups go to different nodes.
        let order = |node: u64| {
            let bytes = [timers.group.get().to_le_bytes(), node.to_le_bytes()];
            shard_hash(bytes.as_flattened())
        };
        // An outvoted replica could only pass on its log and step down again, so it is the last to
        // start an election.
        let is_outvoted = raft.origin.is_outvoted();
        let rivals_ahead = present
            .keys()
            .filter(|&&node| Some(node) != leader && !timers.is_slow(node))
            .filter(|&&node| is_outvoted || order(node) < order(me))
            .count();
        let last_used = timers
            .signals
            .last_request()
            .max(timers.signals.last_message());

        // A voter that is being removed may be needed until its removal is committed.
        let server = raft.server_now.borrow_watched();
        let committed = &server.committed_membership_config;
        let is_voter =
            all_voters.contains(&me) || committed.voter_ids().any(|id| id == *raft.node_id());
        let may_campaign = is_voter && timers.fixed.enable_elect && raft.restrictions.campaigns();

        let slowest = slowest_of_quorum(voters, me, &present);
        Surroundings {
            tenure,
            can_win: may_campaign
                && is_quorum(voters, |node| node == me || present.contains_key(&node)),
            rank: u32::try_from(rivals_ahead).unwrap_or(u32::MAX),
            round_trip: slowest.map_or(Duration::ZERO, |view| view.round_trip),
            timeout: slowest.map_or_else(|| timers.probes.timeout_min(), |view| view.timeout),
            last_election: self.elections.last().max(timers.probes.last_election()),
            urgent: last_used.is_some_and(|at| at.elapsed() < URGENT_FOR),
            random: chance::random(),
        }
    }

    fn follow(&mut self, now: Instant, facts: Surroundings) -> Next {
        let reserve = || self.timers.probes.reserve_election(now);
        let latest = now + FOLLOWER_TIMER_MAX;
        match self.following.step(now, facts, reserve) {
            Campaign::Wait(at) => Next {
                action: None,
                at: at.map(|at| at.min(latest)),
                wakes_on_use: false,
            },
            Campaign::Queue(at) => Next {
                action: None,
                at: Some(at.min(latest)),
                wakes_on_use: true,
            },
            Campaign::Start(at) => Next {
                action: Some(Action::Election),
                at: Some(at.min(latest)),
                wakes_on_use: false,
            },
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let is_idle = false;
        self.announce(Role::Absent, is_idle, Instant::now());
    }
}

/// Returns whether an election may be running, in a group without a leader.
fn is_contested<C: RaftTypeConfig>(
    server: &RaftServerMetrics<C>,
    voters: &[BTreeSet<u64>],
) -> bool {
    server.state == ServerState::Candidate || voters.iter().any(|set| set.len() > 1)
}

async fn trigger<C, SM>(raft: &LocalRaft<C, SM>, action: Action) -> Result<(), Fatal<C>>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    if let Action::Heartbeat = action {
        return raft.trigger().heartbeat().await;
    }

    // Skip the election if the vote has changed. While the Raft stores a vote, its metrics are
    // outdated and its commands queue up, so a queued election would interrupt the election that
    // has just begun.
    let vote = raft.server_now.borrow_watched().vote.clone();
    let current = raft
        .with_raft_state(|state| state.vote_ref().clone())
        .await?;
    if current.leader_id() != vote.leader_id() {
        return Ok(());
    }

    let Some(other) = raft.voter_ids().find(|id| id != raft.node_id()) else {
        let pre_vote = false;
        return raft.trigger().elect(pre_vote).await;
    };
    if vote.is_committed() {
        // openraft starts no pre-vote while it has a lease. The announcement of a leadership
        // transfer to any other node ends that lease, and has no further effect.
        let transfer = TransferLeaderRequest::new(vote, other, None);
        drop(raft.handle_transfer_leader(transfer).await?);
    }
    let pre_vote = true;
    raft.trigger().elect(pre_vote).await
}
