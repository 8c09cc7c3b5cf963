//! The task that replaces openraft's timers in one group. It gathers the facts, lets
//! [`Leading`] or [`Following`] decide, and carries out the decision.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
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
use quicraft_transport::{NodeId, chance};
use tokio::time::{Instant, sleep_until, timeout};

use super::{AdaptiveTimers, hash};
use crate::group::local_raft::{LocalRaft, matched, since_acked};
use crate::lock::lock;
use crate::observation::timing::{
    Campaign, ElectionClock, FOLLOWER_TIMER_MAX, Follower, Following, HEARTBEAT_INTERVAL, Leading,
    PeerProbe, Replication, Role, Surroundings, Tenure, URGENT_FOR, is_quorum, slowest_of_quorum,
};
use crate::shard_hash;

/// The last log index, the last applied index, the time of the last request, and the number of
/// changes in peers.
type Activity = (Option<u64>, Option<u64>, Option<Instant>, u64);

/// Runs a group's timers until its Raft stops. This does not keep the Raft alive.
pub(in crate::group) async fn run<C, SM>(raft: Weak<LocalRaft<C, SM>>, timers: Arc<AdaptiveTimers>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let receivers = raft
        .upgrade()
        .map(|it| (it.role_changes.clone(), it.metrics()));
    let Some((mut role_changes, mut all_changes)) = receivers else {
        return;
    };
    let (signals, mut task) = (&timers.signals, Task::new(Arc::clone(&timers)));
    while let Some(raft) = raft.upgrade() {
        let requested = signals.last_request();
        let next = task.step(&raft);
        if let Some(action) = next.action {
            // A Raft that is stuck on its disk must not keep this task from resigning.
            drop(timeout(HEARTBEAT_INTERVAL, Box::pin(trigger(&raft, action))).await);
        }
        drop(raft);
        signals.wake_on_request(next.wakes_on_use);
        if next.wakes_on_use && signals.last_request() != requested {
            continue;
        }
        let due = async {
            match next.at {
                Some(at) => sleep_until(at).await,
                None => pending().await,
            }
        };
        let is_running = tokio::select! {
            biased;
            changed = role_changes.changed() => changed.is_ok(),
            // The metrics also reveal calls that the application makes directly on the Raft.
            changed = all_changes.changed(), if next.wakes_on_use => changed.is_ok(),
            () = signals.woken() => true,
            () = due => true,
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
    /// Whether any use of the group causes the next step.
    wakes_on_use: bool,
}

struct Task {
    timers: Arc<AdaptiveTimers>,
    /// Keeps the group's other members probed.
    probes: BTreeMap<u64, Arc<PeerProbe>>,
    announced: Role,
    /// The hash of this node's vote, and its state, at the previous step.
    seen: Option<(u64, ServerState)>,
    leading: Option<Leading<Activity>>,
    /// The number of changes in peers when this leader fell asleep, for as long as it sleeps.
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
        let (now, vote) = (Instant::now(), hash::<C>(&server.vote));
        let leader = raft.leader_in(server.current_leader.as_ref(), server.state);
        let membership = raft.standard.get(server.membership_config.membership());
        let members = membership.nodes().map(|(id, _)| raft.ids.number(id));
        self.probe(members.chain(leader).filter(|&it| it != raft.origin.me()));
        let voters = raft.voter_sets(server.membership_config.membership());
        let seen = self.seen.replace((vote, server.state));
        let is_new = seen != Some((vote, server.state));
        if is_new {
            (self.leading, self.asleep_after) = (None, None);
            *lock(&self.timers.transferring_since) = None;
        }
        let (next, role) = if server.state == ServerState::Leader {
            self.end_election(now);
            let (next, serves) = self.lead(raft, now, voters);
            match serves {
                true => (next, Role::Leader { vote }),
                false => (next, Role::Resigned { vote }),
            }
        } else {
            let tenure = leader.map_or(Tenure::Over, |it| self.timers.tenure(it, vote));
            let is_confirmed = tenure == Tenure::Confirmed;
            self.timers.confirmed.store(is_confirmed, Ordering::SeqCst);
            if tenure.holds_at(now) {
                self.end_election(now);
            }
            // A slow leader is replaced only if a majority agrees, because a pre-vote comes first.
            let is_slow = leader.is_some_and(|it| self.timers.is_slow(it));
            let tenure = if is_slow { Tenure::Over } else { tenure };
            let facts = self.surroundings(raft, &voters, leader, tenure);
            // Give a running election time to finish. Without other voters, only this node runs any.
            if is_new && leader.is_none() && is_contested(&server, &voters) {
                let is_new_vote = seen.is_some_and(|(seen, _)| seen != vote);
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
        for node in nodes.into_iter().flat_map(NodeId::new) {
            let probe = self.probes.entry(node.get());
            probe.or_insert_with(|| self.timers.probes.watch(node));
        }
    }

    /// Publishes this node's role to its peers, and to the rest of the group's code.
    fn announce(&mut self, role: Role, is_idle: bool, now: Instant) {
        let timers = &self.timers;
        let is_resigned = matches!(role, Role::Resigned { .. });
        if timers.resigned.swap(is_resigned, Ordering::Relaxed) != is_resigned {
            timers.resignation.notify_waiters();
        }
        let mut awake_since = lock(&timers.awake_since);
        *awake_since = match role {
            Role::Leader { .. } if is_idle => None,
            _ => awake_since.or(Some(now)),
        };
        if std::mem::replace(&mut self.announced, role) != role {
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
        let (timers, metrics) = (&self.timers, raft.now.borrow_watched());
        let (last, applied) = (metrics.last_log_index, metrics.last_applied.index());
        let members = raft.standard.get(metrics.membership_config.membership());
        let others = members.nodes().filter(|(id, _)| **id != metrics.id);
        let followers = others.map(|(id, _)| {
            let node = raft.ids.number(id);
            Follower {
                node,
                view: timers.probes.view(node, timers.group),
                since_acked: since_acked(&metrics, id),
                caught_up: matched(&metrics, id) == last,
            }
        });
        let (signals, peer_changes) = (&timers.signals, timers.signals.peer_changes());
        let group = Replication {
            activity: (last, applied, signals.last_request(), peer_changes),
            all_applied: applied == last,
            transferring_for: lock(&timers.transferring_since).map(|since| since.elapsed()),
            last_election: self.elections.last(),
            me: raft.origin.me(),
            voters,
            followers: followers.collect(),
        };
        drop(metrics);
        let is_confirmed = group.followers.iter().all(|it| it.view.is_present());
        timers.confirmed.store(is_confirmed, Ordering::SeqCst);
        let fixed_interval = Duration::from_millis(timers.fixed.heartbeat_interval);
        let start = || Leading::new(now, fixed_interval);
        let leading = self.leading.get_or_insert_with(start);
        if self.asleep_after == Some(peer_changes) {
            leading.wake_for_request(now, timers.probes.started());
        }
        let plan = leading.step(now, &group);
        self.asleep_after = plan.next.is_none().then_some(peer_changes);
        self.following = Following::default();
        let next = Next {
            action: plan.heartbeat.then_some(Action::Heartbeat),
            at: plan.next,
            wakes_on_use: plan.next.is_none(),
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
        let (timers, me) = (&self.timers, raft.origin.me());
        let all: BTreeSet<_> = voters.iter().flatten().copied().collect();
        let views = all.iter().filter(|&&node| node != me);
        let views = views.map(|&node| (node, timers.probes.view(node, timers.group)));
        let present: BTreeMap<_, _> = views.filter(|(_, view)| view.is_present()).collect();
        // The order differs between groups, so that a failed node's groups go to different nodes.
        let order =
            |node: u64| shard_hash(&[timers.group.get(), node].map(u64::to_le_bytes).concat());
        let rivals = present
            .keys()
            .filter(|&&node| Some(node) != leader && !timers.is_slow(node));
        // An outvoted replica could only pass on its log and step down again, so it comes last.
        let is_outvoted = raft.origin.is_outvoted();
        let rank = rivals
            .filter(|&&node| is_outvoted || order(node) < order(me))
            .count();
        let used = timers
            .signals
            .last_request()
            .max(timers.signals.last_message());
        // A voter that is being removed may be needed until its removal is committed.
        let committed = &raft.server_now.borrow_watched().committed_membership_config;
        let is_voter = all.contains(&me) || committed.voter_ids().any(|id| id == *raft.node_id());
        let may_campaign = is_voter && timers.fixed.enable_elect && raft.restrictions.campaigns();
        let slowest = slowest_of_quorum(voters, me, &present);
        Surroundings {
            tenure,
            can_win: may_campaign && is_quorum(voters, |it| it == me || present.contains_key(&it)),
            rank: u32::try_from(rank).unwrap_or(u32::MAX),
            round_trip: slowest.map_or(Duration::ZERO, |it| it.round_trip),
            timeout: slowest.map_or_else(|| timers.probes.timeout_min(), |it| it.timeout),
            last_election: self.elections.last().max(timers.probes.last_election()),
            urgent: used.is_some_and(|at| at.elapsed() < URGENT_FOR),
            random: chance::random(),
        }
    }

    fn follow(&mut self, now: Instant, facts: Surroundings) -> Next {
        let reserve = || self.timers.probes.reserve_election(now);
        let (action, at, wakes_on_use) = match self.following.step(now, facts, reserve) {
            Campaign::Wait(at) => (None, at, false),
            Campaign::Queue(at) => (None, Some(at), true),
            Campaign::Start(at) => (Some(Action::Election), Some(at), false),
        };
        Next {
            action,
            at: at.map(|at| at.min(now + FOLLOWER_TIMER_MAX)),
            wakes_on_use,
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.announce(Role::Absent, false, Instant::now());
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
    // While the Raft stores a vote, its metrics are outdated and its commands queue up. An election
    // that ran afterwards would interrupt the one that has just begun.
    let vote = raft.server_now.borrow_watched().vote.clone();
    let current = raft.with_raft_state(|it| it.vote_ref().clone()).await?;
    if current.leader_id() != vote.leader_id() {
        return Ok(());
    }
    let Some(other) = raft.voter_ids().find(|id| id != raft.node_id()) else {
        return raft.trigger().elect(false).await;
    };
    if vote.is_committed() {
        // openraft starts no pre-vote while it has a lease. The announcement of a leadership
        // transfer to any other node ends that lease, and has no further effect.
        let transfer = TransferLeaderRequest::new(vote, other, None);
        drop(raft.handle_transfer_leader(transfer).await?);
    }
    raft.trigger().elect(true).await
}
