//! Limits the calls and the bytes that this node has in flight to one leader, and divides them among
//! the groups.
//!
//! Without a limit, proposals queue up in the network until every one of them misses its deadline,
//! and the groups commit only commands whose callers have given up. The excess therefore waits on
//! the node where it originates, and can be refused there with the certainty that it had no effect.
//!
//! Only proposals count in bytes, and only until they no longer need the network. A group may
//! always use an equal share of the bytes, and gets an equal share of the calls, so its requests do
//! not wait for those of an overloaded or stuck group. Each request of a batch counts as a call,
//! because a parked proposal needs its own call to collect its result. This module performs no I/O.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;
use quicraft_transport::internal::limits::CALLS_IN_FLIGHT_MAX;
use tokio::time::Instant;

use super::limit::{Limit, Sample};

/// The maximum number of calls in flight to a peer. The rest of the Call lane is left to the node's
/// own calls.
pub(super) const PEER_CALLS_MAX: usize = CALLS_IN_FLIGHT_MAX - 16;

/// Any group may start a call while more than `calls_max / PLENTY_DIVISOR` calls are free. A single
/// group therefore gets three quarters, which is also the limit of the Call lane.
const PLENTY_DIVISOR: usize = 4;

/// The number of calls that are reserved for groups that have none in flight.
const FIRST_CALLS: usize = 48;

/// The limit that keeps a request from being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Full {
    Calls,
    Bytes,
}

/// The requests of this node that are in flight to one leader.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) limit: Limit,
    calls_max: usize,
    calls: Counts,
    bytes: Counts,
    /// The bytes in flight after the window was last filled. Responses arrive in bursts, and each of
    /// them is judged by the load under which it was sent.
    filled: usize,
}

/// A total, and the part of it that each group uses.
#[derive(Debug, Default)]
struct Counts {
    total: usize,
    groups: BTreeMap<GroupId, usize>,
}

impl Counts {
    fn of(&self, group: GroupId) -> usize {
        self.groups.get(&group).copied().unwrap_or(0)
    }

    fn add(&mut self, group: GroupId, count: usize) {
        self.total += count;
        *self.groups.entry(group).or_default() += count;
    }

    fn remove(&mut self, group: GroupId, count: usize) {
        debug_assert!(count <= self.of(group), "released more than was admitted");
        self.total -= count;
        let rest = self.of(group) - count;
        if rest == 0 {
            self.groups.remove(&group);
        } else {
            self.groups.insert(group, rest);
        }
    }
}

impl Window {
    pub(super) fn new(calls_max: usize) -> Self {
        Self {
            limit: Limit::default(),
            calls_max,
            calls: Counts::default(),
            bytes: Counts::default(),
            filled: 0,
        }
    }

    pub(super) const fn calls(&self) -> usize {
        self.calls.total
    }

    /// Counts a request as in flight, if there is room for it. Only a proposal has `bytes`.
    pub(super) fn admit(&mut self, group: GroupId, bytes: Option<usize>) -> Result<(), Full> {
        if !self.has_call_for(group) {
            return Err(Full::Calls);
        }

        if let Some(bytes) = bytes {
            let used = self.bytes.of(group);
            let mut groups = self.bytes.groups.len();
            if used == 0 {
                // This group is not among those with bytes in flight yet.
                groups += 1;
            }
            let share = self.limit.bytes / groups;
            // The last proposal may exceed the limit, because a large one would otherwise never fit.
            if self.bytes.total >= self.limit.bytes && used + bytes > share {
                return Err(Full::Bytes);
            }
            self.bytes.add(group, bytes);
        }
        self.calls.add(group, 1);
        debug_assert!(
            self.calls.total <= self.calls_max,
            "too many calls in flight"
        );
        Ok(())
    }

    /// Returns whether `group` may have another call in flight.
    ///
    /// When calls are scarce, a group may hold only as many as are still free. Busy groups therefore end
    /// up with equal shares, and leave one more share free for a group that has not asked yet.
    fn has_call_for(&self, group: GroupId) -> bool {
        let free = self.calls_max - self.calls.total;
        match self.calls.of(group) {
            0 => free > 0,
            own => free > self.calls_max / PLENTY_DIVISOR || own + FIRST_CALLS < free,
        }
    }

    /// Records that all requests that fit have been admitted, and whether any others are waiting.
    pub(super) const fn end_turns(&mut self, holds_back: bool) {
        self.filled = self.bytes.total;
        if !holds_back && self.filled < self.limit.bytes {
            self.limit.relax();
        }
    }

    /// Releases the bytes of a proposal, and adjusts the limit.
    pub(super) fn release_bytes(&mut self, group: GroupId, sample: Sample, now: Instant) {
        self.limit.update(sample, self.filled, now);
        self.bytes.remove(group, sample.bytes);
    }

    pub(super) fn release_call(&mut self, group: GroupId) {
        self.calls.remove(group, 1);
    }
}

#[cfg(test)]
mod tests {
    use quicraft_transport::internal::limits::GROUP_CALLS_MAX;

    use super::super::limit::LIMIT_START;
    use super::*;

    const GROUPS: [GroupId; 3] = [GroupId::new(1), GroupId::new(2), GroupId::new(3)];

    #[test]
    fn proposals_are_admitted_until_the_limit_is_reached_but_reads_are_not_limited() {
        let mut window = Window::new(PEER_CALLS_MAX);
        let sizes = [Some(LIMIT_START - 1), Some(10 * LIMIT_START), Some(1), None];
        let admitted = sizes.map(|bytes| window.admit(GROUPS[0], bytes));
        assert_eq!(admitted, [Ok(()), Ok(()), Err(Full::Bytes), Ok(())]);
    }

    #[test]
    fn group_gets_its_share_while_another_holds_the_whole_limit() {
        let (mut window, [a, b, _]) = (Window::new(PEER_CALLS_MAX), GROUPS);
        let proposals = [(a, 10 * LIMIT_START), (a, 1), (b, LIMIT_START / 2), (b, 1)];
        let admitted = proposals.map(|(group, bytes)| window.admit(group, Some(bytes)).is_ok());
        assert_eq!(admitted, [true, false, true, false]);
    }

    #[test]
    fn stuck_groups_leave_calls_for_the_others() {
        let mut window = Window::new(PEER_CALLS_MAX);
        let fill = |group| {
            (0..)
                .take_while(|_| window.admit(group, None).is_ok())
                .count()
        };
        let calls = GROUPS.map(fill);
        assert_eq!(calls, [756, 102, 51]);
        assert!(calls[0] <= GROUP_CALLS_MAX);
        assert_eq!(window.admit(GROUPS[0], None), Err(Full::Calls));
        for (group, calls) in GROUPS.into_iter().zip(calls) {
            (0..calls).for_each(|_| window.release_call(group));
        }
        assert!(window.calls() == 0 && window.calls.groups.is_empty());
    }

    #[test]
    fn group_gets_at_least_half_a_share_however_many_calls_the_others_hold() {
        for busy_groups in [4, 16, 100] {
            let mut window = Window::new(PEER_CALLS_MAX);
            for _ in 0..PEER_CALLS_MAX {
                for group in 0..busy_groups {
                    window.admit(GroupId::new(10 + group), None).unwrap_or(());
                }
            }
            let calls = (0..).take_while(|_| window.admit(GROUPS[0], None).is_ok());
            let share =
                (PEER_CALLS_MAX - FIRST_CALLS) / (usize::try_from(busy_groups).unwrap() + 1);
            assert!(calls.count() >= share / 2, "{busy_groups}");
        }
    }
}
