//! Divides the limit for one node among the groups that have proposals for it.
//!
//! A group is always admitted up to its equal share, so its proposals never wait for those of an
//! overloaded or stuck group. Groups that want more take turns at the rest.

use std::collections::{BTreeMap, VecDeque};

use quicraft_transport::GroupId;
use tokio::sync::oneshot;

use super::limit::Limit;

/// The proposals of this node that are in flight to one node, or that wait for room.
#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) limit: Limit,
    pub(super) bytes: usize,
    pub(super) proposals: usize,
    /// The groups that have any such proposals.
    shares: BTreeMap<GroupId, Share>,
    /// The groups that have waiting proposals, in the order in which they are served.
    turns: VecDeque<GroupId>,
    last_ticket: u64,
}

#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    proposals: usize,
    /// The size of each waiting proposal and the channel that wakes it, by ticket.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

impl Window {
    /// Admits a proposal, or queues it. In that case, returns its ticket and a channel that reports
    /// its admission.
    pub(super) fn add(
        &mut self,
        group: GroupId,
        bytes: usize,
    ) -> Option<(u64, oneshot::Receiver<()>)> {
        let is_next = self.shares.entry(group).or_default().waiting.is_empty();
        let has_room = self.turns.is_empty() && self.bytes < self.limit.bytes;
        if has_room || is_next && self.is_within_share(group, bytes) {
            self.count(group, bytes);
            return None;
        }
        let (admit, admitted) = oneshot::channel();
        self.last_ticket += 1;
        let share = self.shares.entry(group).or_default();
        share.waiting.insert(self.last_ticket, (bytes, admit));
        self.turns.extend(is_next.then_some(group));
        Some((self.last_ticket, admitted))
    }

    /// Removes a proposal from the queue. Returns `false` if it has already been admitted.
    pub(super) fn withdraw(&mut self, group: GroupId, ticket: u64) -> bool {
        let share = self.shares.get_mut(&group);
        let is_withdrawn = share.is_some_and(|it| it.waiting.remove(&ticket).is_some());
        if is_withdrawn {
            self.end_turn_if_served(group);
            self.admit_waiting(group);
        }
        is_withdrawn
    }

    /// Removes a proposal that was admitted, and admits those that fit now.
    pub(super) fn remove(&mut self, group: GroupId, bytes: usize) {
        (self.bytes, self.proposals) = (self.bytes - bytes, self.proposals - 1);
        if let Some(share) = self.shares.get_mut(&group) {
            (share.bytes, share.proposals) = (share.bytes - bytes, share.proposals - 1);
        }
        self.admit_waiting(group);
    }

    /// Returns whether any proposal of `group` waits.
    pub(super) fn holds_back(&self, group: GroupId) -> bool {
        self.next_size(group).is_some()
    }

    /// Returns whether the window holds nothing that is worth keeping.
    pub(super) fn is_unused(&self) -> bool {
        self.shares.is_empty() && self.limit.applied_at.is_none()
    }

    fn next_size(&self, group: GroupId) -> Option<usize> {
        let (_, &(bytes, _)) = self.shares.get(&group)?.waiting.first_key_value()?;
        Some(bytes)
    }

    fn is_within_share(&self, group: GroupId, bytes: usize) -> bool {
        let used = self.shares.get(&group).map_or(0, |it| it.bytes);
        used + bytes <= self.limit.bytes / self.shares.len().max(1)
    }

    fn count(&mut self, group: GroupId, bytes: usize) {
        let share = self.shares.entry(group).or_default();
        (share.bytes, share.proposals) = (share.bytes + bytes, share.proposals + 1);
        (self.bytes, self.proposals) = (self.bytes + bytes, self.proposals + 1);
    }

    /// Admits the waiting proposals that fit, after a change in the group `changed`.
    fn admit_waiting(&mut self, changed: GroupId) {
        while let Some(bytes) = self.next_size(changed)
            && self.is_within_share(changed, bytes)
        {
            self.admit_next(changed);
            self.end_turn_if_served(changed);
        }
        // The last proposal may exceed the limit, because a large one would otherwise never fit.
        while self.bytes < self.limit.bytes
            && let Some(group) = self.turns.pop_front()
        {
            self.admit_next(group);
            self.turns.extend(self.holds_back(group).then_some(group));
        }
        if self.turns.is_empty() && self.bytes < self.limit.bytes {
            self.limit.relax();
        }
        let is_idle = |it: &Share| it.proposals == 0 && it.waiting.is_empty();
        if self.shares.get(&changed).is_some_and(is_idle) {
            self.shares.remove(&changed);
        }
    }

    fn admit_next(&mut self, group: GroupId) {
        let share = self.shares.get_mut(&group);
        if let Some((_, (bytes, admit))) = share.and_then(|it| it.waiting.pop_first()) {
            self.count(group, bytes);
            // A caller that has stopped waiting finds its ticket gone, and removes the proposal.
            admit.send(()).unwrap_or_default();
        }
    }

    fn end_turn_if_served(&mut self, group: GroupId) {
        if !self.holds_back(group) {
            self.turns.retain(|&it| it != group);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::limit::LIMIT_START;
    use super::*;

    const GROUPS: [GroupId; 3] = [GroupId::new(1), GroupId::new(2), GroupId::new(3)];

    #[test]
    fn proposals_are_admitted_until_the_limit_is_reached() {
        let mut window = Window::default();
        let admitted = [LIMIT_START - 1, 10 * LIMIT_START, 1];
        let admitted = admitted.map(|bytes| window.add(GROUPS[0], bytes).is_none());
        assert_eq!(admitted, [true, true, false]);
    }

    #[test]
    fn group_gets_its_share_while_another_holds_the_whole_limit() {
        let mut window = Window::default();
        assert!(window.add(GROUPS[0], 10 * LIMIT_START).is_none());
        assert!(window.add(GROUPS[0], 1).is_some());
        assert!(window.add(GROUPS[1], LIMIT_START / 2).is_none());
        let (_, mut admitted) = window.add(GROUPS[1], 1).unwrap();
        assert!(admitted.try_recv().is_err());
        window.remove(GROUPS[1], LIMIT_START / 2);
        assert!(admitted.try_recv().is_ok());
    }

    #[test]
    fn groups_with_large_proposals_take_turns() {
        let (mut window, [a, b, c]) = (Window::default(), GROUPS);
        assert!(window.add(a, LIMIT_START).is_none());
        let mut waiting = [a, a, a, b, c, b].map(|it| (it, window.add(it, LIMIT_START).unwrap().1));
        let mut served = a;
        for expected in [a, b, c, a, b, a] {
            window.remove(served, LIMIT_START);
            let admitted = waiting
                .iter_mut()
                .filter_map(|it| it.1.try_recv().ok().map(|()| it.0));
            assert_eq!(Vec::from_iter(admitted), [expected]);
            served = expected;
        }
    }

    proptest! {
        /// No proposal waits while there is room, and nothing is left once all have ended.
        #[test]
        fn window_stays_consistent(
            steps in proptest::collection::vec((0..3_usize, 0..LIMIT_START, any::<Option<u8>>()), 1..200),
        ) {
            let (mut window, mut proposals) = (Window::default(), Vec::new());
            let end = |window: &mut Window, (group, bytes, ticket): (_, _, Option<u64>)| {
                if !ticket.is_some_and(|it| window.withdraw(group, it)) {
                    window.remove(group, bytes);
                }
            };
            for (group, bytes, ended) in steps {
                let ticket = window.add(GROUPS[group], bytes).map(|it| it.0);
                proposals.push((GROUPS[group], bytes, ticket));
                if let Some(ended) = ended {
                    end(&mut window, proposals.remove(usize::from(ended) % proposals.len()));
                }
                prop_assert!(window.turns.is_empty() || window.bytes >= LIMIT_START);
                let held_back = GROUPS.into_iter().filter(|&it| window.holds_back(it));
                prop_assert_eq!(held_back.count(), window.turns.len());
            }
            proposals.into_iter().for_each(|it| end(&mut window, it));
            prop_assert!(window.is_unused() && window.bytes == 0 && window.proposals == 0);
        }
    }
}
