//! Decides whether a follower still has a leader, and when it starts an election.
//!
//! An election needs several disk syncs in a row, so it may take twice as long as the last one, if
//! that is more than the failure timeout. The last election of any group on this node counts too,
//! because the disks may have become slow since this group's last election.

use std::time::Duration;

use tokio::time::Instant;

use super::limits::{ELECTION_BACKOFF, ELECTION_PAUSE_MAX, ELECTION_STEP};
use super::{PeerView, Role};

/// The time for which a follower keeps its leader, unless something changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tenure {
    /// The leader's node confirms that it leads. The follower needs no timer.
    Confirmed,
    /// The follower waits until this time for a message or a confirmation.
    Until(Instant),
    /// The leader has asked to be replaced.
    Over,
}

impl Tenure {
    /// Returns the tenure of the leader with the hashed vote `vote`, whose last message arrived at
    /// `heard`. `fixed_timeout` is how long to wait for a leader that uses fixed timing.
    pub(crate) fn of(
        leader: &PeerView,
        vote: u64,
        heard: Instant,
        fixed_timeout: Duration,
    ) -> Self {
        match leader.role {
            Some(role) if leader.alive && role == (Role::Leader { vote }) => Self::Confirmed,
            Some(role) if leader.alive && role == (Role::Resigned { vote }) => Self::Over,
            // Wait for a timeout, because a new leader's messages arrive before its node reports
            // the new role.
            Some(_) => Self::Until(heard + leader.timeout),
            None => Self::Until(heard + leader.timeout.max(fixed_timeout)),
        }
    }

    pub(crate) fn holds_at(self, now: Instant) -> bool {
        match self {
            Self::Confirmed => true,
            Self::Until(end) => now < end,
            Self::Over => false,
        }
    }
}

/// The facts that determine when a voter starts an election.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Surroundings {
    pub(crate) tenure: Tenure,
    /// Whether this node is a voter, and a quorum of the voters is alive and runs the group.
    pub(crate) can_win: bool,
    /// The number of voters that try before this node does.
    pub(crate) rank: u32,
    /// The round-trip time within which a quorum of the voters responds.
    pub(crate) round_trip: Duration,
    /// The longest failure timeout among the voters of that quorum.
    pub(crate) timeout: Duration,
    /// The duration of the last successful election in this group or on this node, whichever is longer.
    pub(crate) last_election: Duration,
    /// Whether the group is in use, and so does not queue with the idle groups.
    pub(crate) urgent: bool,
    /// A random number, which keeps the retries of two voters apart.
    pub(crate) random: u8,
}

/// A follower's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// Nothing, until this time or until something changes.
    Wait(Option<Instant>),
    /// Wait until this time for the turn of an idle group, or until the group is used.
    Queue(Instant),
    /// Start an election with a pre-vote, and decide again at this time.
    Start(Instant),
}

/// The elections that a follower has started or seen since it last had a leader.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Following {
    attempts: u32,
    /// The number of candidates that this node has voted for, including itself.
    votes: u32,
    /// The start and the reason of the current pause. Its end is not stored, because it must move
    /// when the round-trip time falls.
    pause: Option<(Instant, Pause)>,
    /// The time that was reserved for the next attempt of an idle group.
    turn: Option<Instant>,
}

/// The reason why a voter does not start an election yet.
#[derive(Clone, Copy, Debug, Hash)]
enum Pause {
    /// The voters of a lower rank try first.
    Rank,
    /// An election is running.
    Election,
    /// This node's pre-vote is running, or has failed. The value is a random number.
    Retry(u8),
}

/// Multiplies `first` by `factor` for each but the first of `count` failures, up to
/// [`ELECTION_PAUSE_MAX`].
fn back_off(first: Duration, factor: u32, count: u32) -> Duration {
    let repeats = count.saturating_sub(1);
    let growth = factor.saturating_pow(repeats);
    let grown = first.saturating_mul(growth);
    grown.min(ELECTION_PAUSE_MAX).max(first)
}

/// Measures how long a group's elections take. An election needs several disk syncs in a row, which
/// probes do not measure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ElectionClock {
    /// When this node voted in the election that is running.
    voted: Option<Instant>,
    last: Duration,
}

impl ElectionClock {
    /// Records that this node has voted, for itself or for another candidate.
    pub(crate) const fn start(&mut self, now: Instant) {
        self.voted = Some(now);
    }

    /// Records that no election can succeed, so that the wait for a quorum is not measured.
    pub(crate) const fn cancel(&mut self) {
        self.voted = None;
    }

    /// Records that the group has a leader. Returns the duration of the election that this ends, if
    /// there was one.
    pub(crate) fn stop(&mut self, now: Instant) -> Option<Duration> {
        let voted = self.voted.take()?;
        self.last = (now - voted).min(ELECTION_PAUSE_MAX);
        Some(self.last)
    }

    /// Returns the time from this node's vote until it knew the winner, in the last election that
    /// had a winner.
    pub(crate) const fn last(&self) -> Duration {
        self.last
    }
}

impl Following {
    /// Postpones the next attempt, because an election is running. `has_voted` is set if this node
    /// has just voted in that election.
    pub(crate) fn defer(&mut self, now: Instant, has_voted: bool) {
        if has_voted {
            self.votes = self.votes.saturating_add(1);
        }
        self.pause = Some((now, Pause::Election));
    }

    fn duration_of(&self, pause: Pause, facts: Surroundings) -> Duration {
        // The time that one attempt needs to reach the other voters.
        let step = ELECTION_STEP + 2 * facts.round_trip;
        match pause {
            Pause::Rank => step * facts.rank,
            Pause::Election => {
                let expected = (facts.last_election * 2).min(ELECTION_PAUSE_MAX);
                let allowed = back_off(facts.timeout.max(expected), ELECTION_BACKOFF, self.votes);
                let stagger = step.max((allowed - facts.timeout) / 4);
                allowed + stagger * facts.rank
            }
            Pause::Retry(random) => {
                let pause = back_off(step, 2, self.attempts);
                // `random` is below 256, so it adds up to half of the pause.
                pause + pause * u32::from(random) / 512
            }
        }
    }

    /// Decides what to do at `now`. `reserve` returns the next free turn for an idle group.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        facts: Surroundings,
        reserve: impl FnOnce() -> Instant,
    ) -> Campaign {
        if facts.tenure.holds_at(now) || !facts.can_win {
            *self = Self::default();
            return Campaign::Wait(match facts.tenure {
                Tenure::Until(end) if facts.can_win => Some(end),
                Tenure::Until(_) | Tenure::Confirmed | Tenure::Over => None,
            });
        }

        let (began, pause) = *self.pause.get_or_insert((now, Pause::Rank));
        let due = began + self.duration_of(pause, facts);
        if now < due {
            return Campaign::Wait(Some(due));
        }
        if !facts.urgent {
            let turn = *self.turn.get_or_insert_with(reserve);
            if now < turn {
                return Campaign::Queue(turn);
            }
        }

        let retry = Pause::Retry(facts.random);
        self.attempts = self.attempts.saturating_add(1);
        self.pause = Some((now, retry));
        self.turn = None;
        Campaign::Start(now + self.duration_of(retry, facts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    const LEADERLESS: Surroundings = Surroundings {
        tenure: Tenure::Over,
        can_win: true,
        rank: 0,
        round_trip: Duration::ZERO,
        timeout: Duration::from_millis(450),
        last_election: Duration::ZERO,
        urgent: true,
        random: 0,
    };

    fn step(following: &mut Following, now: Instant, facts: Surroundings) -> Campaign {
        following.step(now, facts, || now + 1_000 * MS)
    }

    #[test]
    fn only_a_live_leader_with_the_same_vote_is_confirmed() {
        let heard = Instant::now();
        let tenure = |alive, role| {
            let (timeout, round_trip) = (450 * MS, MS);
            let leader = PeerView {
                alive,
                timeout,
                round_trip,
                role,
            };
            Tenure::of(&leader, 7, heard, 2_000 * MS)
        };
        let brief = Tenure::Until(heard + 450 * MS);
        assert_eq!(
            tenure(true, Some(Role::Leader { vote: 7 })),
            Tenure::Confirmed
        );
        assert_eq!(tenure(true, Some(Role::Resigned { vote: 7 })), Tenure::Over);
        assert_eq!(tenure(false, Some(Role::Leader { vote: 7 })), brief);
        assert_eq!(tenure(true, Some(Role::Leader { vote: 8 })), brief);
        assert_eq!(tenure(true, Some(Role::Resigned { vote: 6 })), brief);
        assert_eq!(tenure(true, Some(Role::Member { vote: 7 })), brief);
        assert_eq!(tenure(true, Some(Role::Absent)), brief);
        assert_eq!(tenure(true, None), Tenure::Until(heard + 2_000 * MS));
    }

    #[test]
    fn no_timer_runs_with_a_confirmed_leader_or_without_a_quorum() {
        let (tenure, can_win) = (Tenure::Confirmed, false);
        for facts in [
            Surroundings {
                tenure,
                ..LEADERLESS
            },
            Surroundings {
                can_win,
                ..LEADERLESS
            },
        ] {
            let next = step(&mut Following::default(), Instant::now(), facts);
            assert_eq!(next, Campaign::Wait(None));
        }
    }

    #[test]
    fn voters_try_in_order_of_rank() {
        let (now, mut following) = (Instant::now(), Following::default());
        let facts = Surroundings {
            rank: 2,
            round_trip: 70 * MS,
            ..LEADERLESS
        };
        let due = now + 330 * MS;
        assert_eq!(step(&mut following, now, facts), Campaign::Wait(Some(due)));
        assert_eq!(
            step(&mut following, due, facts),
            Campaign::Start(due + 165 * MS)
        );
    }

    #[test]
    fn running_election_postpones_the_next_attempt() {
        let (now, mut following) = (Instant::now(), Following::default());
        step(&mut following, now, LEADERLESS);
        let end = now + 450 * MS;
        following.defer(now, true);
        let waiting = step(&mut following, now + 100 * MS, LEADERLESS);
        assert_eq!(waiting, Campaign::Wait(Some(end)));
        assert_eq!(
            step(&mut following, end, LEADERLESS),
            Campaign::Start(end + 50 * MS)
        );
    }

    /// With slow disks, an election takes much longer than the failure timeout.
    #[test]
    fn each_failed_election_triples_the_time_for_the_next() {
        let (now, mut following) = (Instant::now(), Following::default());
        for millis in [450, 1_350, 4_050, 5_000, 5_000] {
            following.defer(now, true);
            let waiting = step(&mut following, now, LEADERLESS);
            assert_eq!(waiting, Campaign::Wait(Some(now + millis * MS)));
        }
        let tenure = Tenure::Confirmed;
        step(
            &mut following,
            now,
            Surroundings {
                tenure,
                ..LEADERLESS
            },
        );
        following.defer(now, true);
        let waiting = step(&mut following, now, LEADERLESS);
        assert_eq!(waiting, Campaign::Wait(Some(now + 450 * MS)));
    }

    /// Otherwise every transfer of leadership between slow disks would begin with failed elections.
    #[test]
    fn election_may_take_twice_as_long_as_the_last_one() {
        let (now, mut clock) = (Instant::now(), ElectionClock::default());
        clock.start(now);
        assert_eq!(clock.stop(now + 2_000 * MS), Some(2_000 * MS));
        clock.start(now);
        clock.cancel();
        assert_eq!(clock.stop(now + 60_000 * MS), None);
        let facts = Surroundings {
            last_election: clock.last(),
            ..LEADERLESS
        };
        let mut following = Following::default();
        following.defer(now, true);
        let waiting = step(&mut following, now, facts);
        assert_eq!(waiting, Campaign::Wait(Some(now + 4_000 * MS)));
    }

    #[test]
    fn pause_shortens_when_the_network_recovers() {
        let (now, mut following) = (Instant::now(), Following::default());
        let slow = Surroundings {
            timeout: 30_000 * MS,
            ..LEADERLESS
        };
        following.defer(now, true);
        let waiting = step(&mut following, now, slow);
        assert_eq!(waiting, Campaign::Wait(Some(now + 30_000 * MS)));
        let recovered = step(&mut following, now + 1_000 * MS, LEADERLESS);
        assert_eq!(recovered, Campaign::Start(now + 1_025 * MS));
    }

    #[test]
    fn pauses_double_up_to_the_limit() {
        let (mut now, mut following) = (Instant::now(), Following::default());
        let mut pauses = Vec::new();
        while let Campaign::Start(next) = step(&mut following, now, LEADERLESS)
            && pauses.len() < 40
        {
            pauses.push(next - now);
            now = next;
        }
        assert_eq!(pauses[..3], [25 * MS, 50 * MS, 100 * MS]);
        assert_eq!(pauses[39], ELECTION_PAUSE_MAX);
    }

    #[test]
    fn idle_group_waits_for_its_turn_until_it_is_used() {
        let (now, mut following) = (Instant::now(), Following::default());
        let idle = Surroundings {
            urgent: false,
            ..LEADERLESS
        };
        let turn = Campaign::Queue(now + 1_000 * MS);
        assert_eq!(step(&mut following, now, idle), turn);
        assert_eq!(step(&mut following, now + MS, idle), turn);
        let used = step(&mut following, now + MS, LEADERLESS);
        assert_eq!(used, Campaign::Start(now + 26 * MS));
    }
}
