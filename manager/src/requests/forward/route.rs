//! Decides which node a request is sent to next, or how long the request waits before a retry.
//!
//! This module does no I/O. It computes the next step from the known leader and the earlier
//! failures.

use std::mem;
use std::time::Duration;

use quicraft_transport::internal::connection_state::Backoff;

use super::MemberError;

/// The maximum number of consecutive redirects that a request follows without waiting.
///
/// Without a limit, two nodes that each name the other as leader would bounce a request forever.
/// Three redirects are enough to try the former leader, its successor, and the target of a recent
/// leadership transfer.
const HINTS_MAX: u32 = 3;

/// The next step for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send the request to a node, which may be this one.
    Ask(u64),
    /// Wait for the given time, or until a different leader is known.
    Wait(Duration),
}

/// The routing state of the request at the head of a queue.
#[derive(Debug)]
pub(crate) struct Route {
    /// The position of the next member to try. While no leader is known, members are tried in
    /// round-robin order.
    turn: usize,
    /// The number of members in the round-robin order.
    members: usize,
    /// The leader that the latest redirect has named.
    hint: Option<u64>,
    /// The number of attempts that have counted towards [`HINTS_MAX`].
    hints: u32,
    /// The number of consecutive attempts that went to a node that does not host the group.
    not_hosted: usize,
    /// Whether the next attempt has to wait first.
    must_wait: bool,
    /// Whether the next attempt may skip the wait if a leader is known.
    may_skip_wait: bool,
    backoff: Backoff,
}

impl Route {
    pub(crate) const fn new(backoff: Backoff) -> Self {
        Self {
            turn: 0,
            members: 0,
            hint: None,
            hints: 0,
            not_hosted: 0,
            must_wait: false,
            may_skip_wait: false,
            backoff,
        }
    }

    /// Returns the next step for the request.
    ///
    /// `leader` is the node believed to be the leader. `others` returns the members to try in turn
    /// while no leader is known. `random` is a uniformly distributed value in 0..1 that adds jitter
    /// to the wait.
    pub(crate) fn next(
        &mut self,
        leader: Option<u64>,
        others: impl FnOnce() -> Vec<u64>,
        random: f64,
    ) -> Step {
        let known_leader = self.hint.take().or(leader);
        let must_wait = mem::take(&mut self.must_wait);
        let may_skip_wait = mem::take(&mut self.may_skip_wait);
        let skips_wait = may_skip_wait && known_leader.is_some();
        if must_wait && !skips_wait {
            return Step::Wait(self.pause(random));
        }

        match known_leader.or_else(|| self.take_turn(&others())) {
            Some(node) => Step::Ask(node),
            None => Step::Wait(self.pause(random)),
        }
    }

    /// Returns the time to wait before the next attempt, and clears `must_wait`.
    pub(crate) fn pause(&mut self, random: f64) -> Duration {
        self.must_wait = false;
        self.backoff.next_wait(random)
    }

    /// Returns the backoff with which the route began.
    pub(crate) fn first_backoff(&self) -> Backoff {
        let mut backoff = self.backoff.clone();
        backoff.reset();
        backoff
    }

    /// Records that `node` did not serve the request, and why.
    pub(crate) fn record_missed(&mut self, node: u64, why: &MemberError) {
        match why {
            MemberError::NotLeader(Some(leader)) if *leader != node && self.hints < HINTS_MAX => {
                self.hints += 1;
                self.not_hosted = 0;
                self.hint = Some(*leader);
            }
            // Try the next member immediately, until all have been tried.
            MemberError::NotHosted(_) if self.not_hosted + 1 < self.members => self.not_hosted += 1,
            // Retry immediately if a leader is known. The cause is a lost link or a busy node, so
            // there is no election to wait for.
            MemberError::Unknown(_) if self.hints < HINTS_MAX => {
                self.hints += 1;
                self.must_wait = true;
                self.may_skip_wait = true;
            }
            _ => {
                self.hints = 0;
                self.not_hosted = 0;
                self.must_wait = true;
            }
        }
    }

    fn take_turn(&mut self, others: &[u64]) -> Option<u64> {
        self.members = others.len();
        let node = if others.is_empty() {
            None
        } else {
            Some(others[self.turn % others.len()])
        };
        self.turn = self.turn.wrapping_add(1);
        node
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A route and the members that it tries in turn.
    struct TestRoute(Route, Vec<u64>);

    impl TestRoute {
        fn next(&mut self, leader: Option<u64>, random: f64) -> Step {
            self.0.next(leader, || self.1.clone(), random)
        }

        fn missed(&mut self, node: u64, why: MemberError) {
            self.0.record_missed(node, &why);
        }
    }

    fn route(others: &[u64]) -> TestRoute {
        let backoff = Backoff::new(20 * MS, 500 * MS);
        TestRoute(Route::new(backoff), others.to_vec())
    }

    fn lost() -> MemberError {
        MemberError::Unknown("its answer was lost".to_owned())
    }

    #[test]
    fn hint_overrides_the_believed_leader() {
        let mut route = route(&[]);
        route.missed(2, MemberError::NotLeader(Some(3)));
        assert_eq!(route.next(Some(2), 0.5), Step::Ask(3));
        assert_eq!(route.next(Some(2), 0.5), Step::Ask(2));
    }

    #[test]
    fn hints_are_followed_up_to_the_limit() {
        let mut route = route(&[]);
        for hint in 0..HINTS_MAX {
            let (asked, leader) = if hint % 2 == 0 { (2, 3) } else { (3, 2) };
            route.missed(asked, MemberError::NotLeader(Some(leader)));
            assert_eq!(route.next(Some(2), 0.5), Step::Ask(leader));
        }
        route.missed(3, MemberError::NotLeader(Some(2)));
        assert!(matches!(route.next(Some(2), 0.5), Step::Wait(_)));
        assert_eq!(route.next(Some(2), 0.5), Step::Ask(2));
    }

    #[test]
    fn non_leader_that_names_itself_causes_a_wait() {
        let mut route = route(&[]);
        route.missed(2, MemberError::NotLeader(Some(2)));
        assert!(matches!(route.next(Some(2), 0.5), Step::Wait(_)));
    }

    #[test]
    fn all_members_are_tried_before_waiting_if_none_hosts_the_group() {
        let mut route = route(&[2, 3, 4]);
        for other in [2, 3, 4] {
            assert_eq!(route.next(None, 0.5), Step::Ask(other));
            route.missed(other, MemberError::NotHosted("no".to_owned()));
        }
        assert!(matches!(route.next(None, 0.5), Step::Wait(_)));
        assert_eq!(route.next(None, 0.5), Step::Ask(2));
    }

    #[test]
    fn waits_without_a_leader_or_other_members() {
        assert!(matches!(route(&[]).next(None, 0.5), Step::Wait(_)));
    }

    #[test]
    fn members_are_not_listed_while_a_leader_is_known() {
        let mut route = Route::new(Backoff::new(20 * MS, 500 * MS));
        assert_eq!(
            route.next(Some(2), || panic!("a leader is known"), 0.5),
            Step::Ask(2)
        );
    }

    #[test]
    fn lost_request_is_retried_immediately_if_a_leader_is_known() {
        let mut known = route(&[2, 3]);
        for _ in 0..HINTS_MAX {
            known.missed(2, lost());
            assert_eq!(known.next(Some(2), 0.5), Step::Ask(2));
        }
        known.missed(2, lost());
        assert!(matches!(known.next(Some(2), 0.5), Step::Wait(_)));
        assert_eq!(known.next(Some(2), 0.5), Step::Ask(2));
        let mut unknown = route(&[2, 3]);
        unknown.missed(2, lost());
        assert!(matches!(unknown.next(None, 0.5), Step::Wait(_)));
    }

    fn why() -> impl Strategy<Value = MemberError> {
        prop_oneof![
            proptest::option::of(1..5_u64).prop_map(MemberError::NotLeader),
            Just(MemberError::NotHosted("no".to_owned())),
            Just(MemberError::NotNow("busy".to_owned())),
            Just(MemberError::Unreachable("down".to_owned())),
            Just(lost()),
        ]
    }

    proptest! {
        /// No sequence of responses makes a request loop without pausing. Between two waits, a
        /// request tries the initial node, each redirect and each other member at most once.
        #[test]
        fn no_request_loops_without_waiting(
            leader in proptest::option::of(1..5_u64),
            others in proptest::collection::vec(2..6_u64, 0..5),
            answers in proptest::collection::vec((why(), 0.0..1.0_f64), 1..200),
        ) {
            let bound = (HINTS_MAX as usize + 1) * (others.len() + 1) + 1;
            let mut route = route(&others);
            let mut asked = 0;
            for (why, random) in answers {
                match route.next(leader, random) {
                    Step::Ask(node) => route.missed(node, why),
                    Step::Wait(pause) => {
                        prop_assert!(pause >= 10 * MS && pause <= 500 * MS, "{pause:?}");
                        asked = 0;
                        continue;
                    }
                }
                asked += 1;
                prop_assert!(asked <= bound, "{asked} without a wait");
            }
        }
    }
}
