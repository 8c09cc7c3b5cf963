//! Decides when a leader sends heartbeats, when it sleeps, and when it asks to be replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::limits::{HEARTBEAT_INTERVAL, STALL_MAX, WAKING_TICK, WAKING_TIME};
use super::{PeerView, is_quorum};

/// A voter or learner, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) node: u64,
    pub(crate) view: PeerView,
    /// The time since the leader sent the latest message that the follower has acknowledged.
    pub(crate) since_acked: Option<Duration>,
    /// Whether the follower has the leader's whole log.
    pub(crate) caught_up: bool,
}

impl Follower {
    /// Returns the time since the follower last responded. The election, which was `led_for` ago,
    /// counts as a response from every follower.
    fn silence(&self, led_for: Duration) -> Duration {
        self.since_acked.unwrap_or(led_for)
    }

    fn responds(&self, led_for: Duration) -> bool {
        self.silence(led_for) < self.view.timeout
    }

    /// Returns whether the follower needs no heartbeat. The group's last activity was `idle_for` ago.
    fn is_settled(&self, led_for: Duration, idle_for: Duration) -> bool {
        // An absent follower needs no heartbeat once it has stopped responding. Its return is
        // reported as activity, which wakes the group.
        if !self.view.is_present() {
            return !self.responds(led_for);
        }
        // A follower with fixed timing always needs heartbeats, or it would start an election.
        if self.view.role.is_none() {
            return false;
        }
        self.caught_up && self.since_acked.is_some_and(|since| since < idle_for)
    }
}

/// The state of a group on its leader.
#[derive(Clone, Debug)]
pub(crate) struct Replication<A> {
    /// A value that changes whenever something happens that followers may have to learn of.
    pub(crate) activity: A,
    /// Whether the leader has applied its whole log.
    pub(crate) all_applied: bool,
    /// The time since the leader refused a request because it had begun to transfer leadership.
    pub(crate) transferring_for: Option<Duration>,
    /// The duration of the group's last election, which shows how slow its disks are.
    pub(crate) last_election: Duration,
    pub(crate) me: u64,
    /// The voters. There are two sets during a membership change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    pub(crate) followers: Vec<Follower>,
}

impl<A> Replication<A> {
    /// Returns whether this node and the followers that satisfy `counts` are a quorum.
    fn is_quorum(&self, counts: impl Fn(&Follower) -> bool) -> bool {
        let follows = |node| {
            self.followers
                .iter()
                .any(|follower| follower.node == node && counts(follower))
        };
        is_quorum(&self.voters, |node| node == self.me || follows(node))
    }

    /// Returns how long a quorum may take to respond. A slow minority does not lengthen this time.
    fn timeout(&self) -> Duration {
        let timeouts = self.followers.iter().map(|follower| follower.view.timeout);
        let shortest_with_quorum = timeouts
            .clone()
            .filter(|&timeout| {
                self.is_quorum(|follower| {
                    follower.view.is_present() && follower.view.timeout <= timeout
                })
            })
            .min();
        let network = shortest_with_quorum
            .or_else(|| timeouts.max())
            .unwrap_or_default();
        network + self.last_election
    }
}

/// A leader's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Whether to send a heartbeat now.
    pub(crate) heartbeat: bool,
    /// Whether the leader can commit. Otherwise it refuses writes and asks to be replaced.
    pub(crate) serves: bool,
    /// When to decide again. `None` means that the group sleeps until something changes.
    pub(crate) next: Option<Instant>,
}

/// The state of a leader's timers during one term.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Leading<A> {
    /// The heartbeat interval that followers with fixed timing expect.
    fixed_interval: Duration,
    elected: Instant,
    /// The last activity, and when it was first seen.
    activity: Option<(A, Instant)>,
    last_heartbeat: Option<Instant>,
    /// The time of the first heartbeat after a request has woken the group, until it sleeps again.
    waking: Option<Instant>,
    /// How long the leader has sent heartbeats without a response from a quorum. This is counted in
    /// heartbeat intervals, so a pause of the whole process does not add to it.
    stalled: Duration,
}

impl<A: Clone + PartialEq> Leading<A> {
    pub(crate) fn new(now: Instant, fixed_interval: Duration) -> Self {
        Self {
            fixed_interval: fixed_interval.clamp(Duration::from_millis(1), HEARTBEAT_INTERVAL),
            elected: now,
            activity: None,
            last_heartbeat: None,
            waking: None,
            stalled: Duration::ZERO,
        }
    }

    /// Records that a request has woken the group at `now`. The request contacts the followers itself,
    /// so one heartbeat after its end is enough. `epoch` is the time of the node's first tick.
    pub(crate) fn wake_for_request(&mut self, now: Instant, epoch: Instant) {
        let since_tick = (now - epoch).as_nanos() % WAKING_TICK.as_nanos();
        let since_tick = Duration::from_nanos(u64::try_from(since_tick).unwrap_or(0));
        self.waking = Some(now + (2 * WAKING_TICK).saturating_sub(since_tick));
    }

    /// Decides what to do at `now`.
    pub(crate) fn step(&mut self, now: Instant, group: &Replication<A>) -> Plan {
        let led_for = now - self.elected;
        let idle_for = now - self.record_activity(&group.activity, now);
        let sleeps = group.all_applied
            && group.transferring_for.is_none()
            && group
                .followers
                .iter()
                .all(|follower| follower.is_settled(led_for, idle_for));

        let has_fixed_follower = group
            .followers
            .iter()
            .any(|follower| follower.view.role.is_none() && follower.responds(led_for));
        let interval = if has_fixed_follower {
            self.fixed_interval
        } else {
            HEARTBEAT_INTERVAL
        };
        let has_quorum =
            group.is_quorum(|follower| follower.view.is_present() || follower.responds(led_for));
        let timeout = group.timeout();
        let is_heard = group.is_quorum(|follower| follower.silence(led_for) < interval + timeout);

        // The responses to a heartbeat may let the group sleep, so check them soon.
        let pause = interval.min(WAKING_TICK);
        // A second request makes openraft skip the heartbeat, or makes the heartbeat outdated.
        let needs_another = |follower: &Follower| {
            !follower.is_settled(led_for, idle_for) && follower.silence(led_for) < 2 * WAKING_TICK
        };
        let repeats = is_heard && group.followers.iter().any(needs_another);
        let due = match (self.waking, self.last_heartbeat) {
            // A request has woken the group, and the first heartbeat is still to be sent.
            (Some(first), None) => first,
            (Some(first), Some(last)) if last < first => first,
            // The group is still waking up, so it repeats that heartbeat early.
            (Some(first), Some(last)) if repeats && last < first + WAKING_TIME => last + pause,
            (_, Some(last)) => last + interval,
            (None, None) => now,
        };
        let heartbeat = !sleeps && due <= now;

        if sleeps {
            self.waking = None;
        }
        if sleeps || is_heard || !has_quorum {
            self.stalled = Duration::ZERO;
        } else if heartbeat {
            self.stalled += interval;
        }
        if heartbeat {
            self.last_heartbeat = Some(now);
        }

        let next = if sleeps {
            None
        } else if heartbeat {
            Some(now + pause)
        } else {
            Some(due)
        };
        // openraft never cancels a leadership transfer, so a leader whose transfer has failed can
        // no longer serve.
        let transfer_failed = group.transferring_for.is_some_and(|time| time >= timeout);
        Plan {
            heartbeat,
            serves: has_quorum && !transfer_failed && !self.is_stuck(timeout),
            next,
        }
    }

    /// Returns whether the leader has waited too long for a quorum, which may take `timeout` to respond.
    fn is_stuck(&self, timeout: Duration) -> bool {
        self.stalled > STALL_MAX + timeout
    }

    /// Records the group's current `activity`, and returns the time at which it was first seen.
    fn record_activity(&mut self, activity: &A, now: Instant) -> Instant {
        if let Some((known, since)) = &self.activity
            && known == activity
        {
            return *since;
        }
        self.activity = Some((activity.clone(), now));
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observation::timing::Role;

    const MS: Duration = Duration::from_millis(1);
    const TIMEOUT: Duration = Duration::from_millis(450);

    /// A leader of three voters, and the group that it sees.
    struct Rig {
        now: Instant,
        leading: Leading<u32>,
        group: Replication<u32>,
    }

    impl Rig {
        fn new() -> Self {
            let follower = |node| Follower {
                node,
                view: PeerView {
                    alive: true,
                    timeout: TIMEOUT,
                    round_trip: MS,
                    role: Some(Role::Member { vote: 1 }),
                },
                since_acked: None,
                caught_up: true,
            };
            let now = Instant::now();
            let group = Replication {
                activity: 0,
                all_applied: true,
                transferring_for: None,
                last_election: Duration::ZERO,
                me: 1,
                voters: vec![BTreeSet::from([1, 2, 3])],
                followers: vec![follower(2), follower(3)],
            };
            let leading = Leading::new(now, 75 * MS);
            Self {
                now,
                leading,
                group,
            }
        }

        /// Follows the plans for up to `time`, while the nodes in `responding` acknowledge every
        /// heartbeat. Returns the number of heartbeats and the last plan.
        fn run(&mut self, time: Duration, responding: &[u64]) -> (u32, Plan) {
            let (end, mut heartbeats) = (self.now + time, 0);
            loop {
                let plan = self.leading.step(self.now, &self.group);
                heartbeats += u32::from(plan.heartbeat);
                let next = plan.next.unwrap_or(end).min(end);
                for follower in &mut self.group.followers {
                    if plan.heartbeat && responding.contains(&follower.node) {
                        follower.since_acked = Some(Duration::ZERO);
                    }
                    follower.since_acked = follower.since_acked.map(|it| it + (next - self.now));
                }
                self.now = next;
                if next == end {
                    return (heartbeats, plan);
                }
            }
        }
    }

    #[test]
    fn rare_write_needs_one_heartbeat_at_a_tick_that_all_groups_share() {
        for offset in [0, 1, 39] {
            let mut rig = Rig::new();
            assert_eq!(rig.run(MINUTE, &[2, 3]).1, ASLEEP);
            let epoch = rig.now;
            rig.run(offset * MS, &[2, 3]);
            rig.group.activity += 1;
            rig.leading.wake_for_request(rig.now, epoch);
            let (heartbeats, plan) = rig.run(5 * MS, &[2, 3]);
            assert_eq!((heartbeats, plan.next), (0, Some(epoch + 2 * WAKING_TICK)));
            // The write is applied.
            rig.group.activity += 1;
            assert_eq!(rig.run(4 * WAKING_TICK, &[2, 3]), (1, ASLEEP));
        }
    }

    /// Returns a group that a write has woken, 1 ms before its first heartbeat.
    fn woken() -> Rig {
        let mut rig = Rig::new();
        rig.run(MINUTE, &[2, 3]);
        rig.group.activity += 1;
        rig.leading.wake_for_request(rig.now, rig.now);
        assert_eq!(rig.run(2 * WAKING_TICK - MS, &[2, 3]).0, 0);
        rig
    }

    /// Makes a write that both followers acknowledge, and lets one tick pass in which they
    /// acknowledge no heartbeat. Returns the number of heartbeats.
    fn write(rig: &mut Rig) -> u32 {
        rig.group.activity += 1;
        for follower in &mut rig.group.followers {
            follower.since_acked = Some(MS);
        }
        rig.run(WAKING_TICK, &[]).0
    }

    #[test]
    fn heartbeat_that_closely_follows_a_second_write_is_repeated_at_the_next_tick() {
        let mut rig = woken();
        assert_eq!(write(&mut rig), 1);
        assert_eq!(rig.run(2 * WAKING_TICK, &[2, 3]), (1, ASLEEP));
    }

    #[test]
    fn heartbeat_is_not_repeated_for_distant_followers_or_for_long() {
        assert_eq!(woken().run(10 * WAKING_TICK, &[]).0, 1);
        let mut rig = woken();
        assert_eq!((0..10).map(|_| write(&mut rig)).sum::<u32>(), 4);
    }

    const MINUTE: Duration = Duration::from_secs(60);
    const ASLEEP: Plan = Plan {
        heartbeat: false,
        serves: true,
        next: None,
    };

    #[test]
    fn sleeps_once_every_follower_has_acknowledged_the_last_activity() {
        let mut rig = Rig::new();
        assert_eq!(rig.run(MINUTE, &[2, 3]), (2, ASLEEP));
        assert_eq!(rig.run(MINUTE, &[]), (0, ASLEEP));
        rig.group.activity += 1;
        assert_eq!(rig.run(MINUTE, &[2]).0, 120);
        assert_eq!(rig.run(MINUTE, &[2, 3]), (1, ASLEEP));
    }

    #[test]
    fn stays_awake_while_entries_are_not_replicated_or_applied() {
        let mut rig = Rig::new();
        rig.group.followers[0].caught_up = false;
        assert!(rig.run(MINUTE, &[2, 3]).1.next.is_some());
        (rig.group.followers[0].caught_up, rig.group.all_applied) = (true, false);
        assert!(rig.run(MINUTE, &[2, 3]).1.next.is_some());
    }

    #[test]
    fn sleeps_without_a_failed_follower_and_resigns_without_a_quorum() {
        let mut rig = Rig::new();
        rig.group.followers[0].view.alive = false;
        assert_eq!(rig.run(MINUTE, &[3]).1, ASLEEP);
        rig.group.followers[1].view.role = Some(Role::Absent);
        assert_eq!(
            rig.run(MINUTE, &[]).1,
            Plan {
                serves: false,
                ..ASLEEP
            }
        );
    }

    #[test]
    fn joint_membership_needs_both_majorities() {
        let mut rig = Rig::new();
        rig.group.followers[0].view.alive = false;
        rig.group.voters.push(BTreeSet::from([2, 3]));
        assert!(!rig.run(MINUTE, &[3]).1.serves);
    }

    #[test]
    fn follower_with_fixed_timing_gets_heartbeats_at_its_own_interval() {
        let mut rig = Rig::new();
        rig.group.followers[0].view.role = None;
        assert_eq!(rig.run(MINUTE, &[2, 3]).0, 800);
    }

    #[test]
    fn resigns_while_live_followers_acknowledge_nothing() {
        let mut rig = Rig::new();
        assert!(rig.run(2_500 * MS, &[]).1.serves);
        assert!(!rig.run(1_000 * MS, &[]).1.serves);
        assert!(rig.run(1_000 * MS, &[2]).1.serves);
    }

    #[test]
    fn slow_disks_lengthen_the_stall_limit_but_a_slow_follower_does_not() {
        for (last_election, serves) in [(Duration::ZERO, false), (2_000 * MS, true)] {
            let mut rig = Rig::new();
            rig.group.followers[0].view.timeout = MINUTE;
            rig.group.last_election = last_election;
            assert_eq!(rig.run(3_500 * MS, &[]).1.serves, serves);
        }
    }

    #[test]
    fn pause_of_the_process_is_not_a_stall() {
        let mut rig = Rig::new();
        rig.run(100 * MS, &[]);
        rig.now += MINUTE;
        assert!(rig.leading.step(rig.now, &rig.group).serves);
    }

    #[test]
    fn resigns_when_a_transfer_outlasts_the_timeout() {
        let mut rig = Rig::new();
        rig.group.transferring_for = Some(TIMEOUT - MS);
        assert!(rig.run(MINUTE, &[2, 3]).1.serves);
        rig.group.transferring_for = Some(TIMEOUT);
        assert!(!rig.run(MINUTE, &[2, 3]).1.serves);
    }
}
