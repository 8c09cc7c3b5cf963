//! Tracks this node's progress in catching up after it was restored from an older copy of its data.
//!
//! The transport only knows whether the restore was detected, and whether somebody has declared it
//! finished. That declaration must not lift the restrictions by itself, because another voter may
//! still have the entries that this node has lost. Each group stays restricted until it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Mutex;

use quicraft_transport::RestoreState;
use quicraft_transport::internal::lock;
use tokio::sync::watch;

use crate::data::restore::RestoreOutcome;

/// The effect of a restore on one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestorePhase {
    /// The node is not known to be restored, or has caught up in all its groups.
    Normal,
    /// The replica waits for a leader to catch up with.
    Behind,
    /// An operator has finished the restore, so the replica may [help to elect](crate::plan::restore)
    /// that leader.
    Forced,
}

/// The progress of this node after a restore.
#[derive(Debug)]
pub(crate) struct Restore {
    state: watch::Receiver<RestoreState>,
    /// The groups that an earlier incarnation had caught up in, if it left a forced restore unfinished.
    resumed: Option<BTreeSet<u64>>,
    /// The transport's state after this node has caught up in all groups.
    ended_in: watch::Sender<Option<RestoreState>>,
    /// The IDs of the groups in which this node has caught up with the leader.
    caught_up: Mutex<BTreeSet<u64>>,
    /// The outcomes of the operator's latest request that wait for a source, which is an unavailable
    /// node whose log is needed.
    warned: Mutex<BTreeMap<u64, RestoreOutcome>>,
    /// The outcomes whose sources the operator has given up. A group is removed from the map when it
    /// acts on that decision.
    given_up: Mutex<BTreeMap<u64, RestoreOutcome>>,
    /// The latest decision of each group after the restore was forced, by group ID.
    pub(crate) outcomes: watch::Sender<BTreeMap<u64, RestoreOutcome>>,
}

impl Restore {
    /// Creates the state. `unfinished` has the groups that an earlier incarnation had caught up in,
    /// if that incarnation stopped before it had caught up in all of them.
    pub(crate) fn new(
        state: watch::Receiver<RestoreState>,
        unfinished: Option<BTreeSet<u64>>,
    ) -> Self {
        // Discard the earlier progress if the transport reports a restore, because the node may
        // have been restored again.
        let is_undetected = *state.borrow() == RestoreState::Undetected;
        let resumed = if is_undetected { unfinished } else { None };
        Self {
            state,
            caught_up: Mutex::default(),
            resumed,
            ended_in: watch::Sender::default(),
            warned: Mutex::default(),
            given_up: Mutex::default(),
            outcomes: watch::Sender::default(),
        }
    }

    /// Returns the phase of the node as a whole.
    pub(crate) fn phase(&self) -> RestorePhase {
        let state = *self.state.borrow();
        match state {
            RestoreState::Behind => RestorePhase::Behind,
            _ if *self.ended_in.borrow() == Some(state) => RestorePhase::Normal,
            RestoreState::Undetected if self.resumed.is_none() => RestorePhase::Normal,
            _ => RestorePhase::Forced,
        }
    }

    /// Returns the phase of the group `id`.
    pub(crate) fn phase_in(&self, id: u64) -> RestorePhase {
        let had_caught_up = self.resumed.as_ref().is_some_and(|ids| ids.contains(&id));
        if had_caught_up && *self.state.borrow() == RestoreState::Undetected {
            return RestorePhase::Normal;
        }
        self.phase()
    }

    /// Returns whether the node waits for a leader, or for an operator, in at least one group.
    pub(crate) fn is_waiting(&self) -> bool {
        match self.phase() {
            RestorePhase::Normal => false,
            RestorePhase::Behind => true,
            RestorePhase::Forced => self
                .outcomes
                .borrow()
                .values()
                .any(RestoreOutcome::is_blocked),
        }
    }

    /// Records an operator's request, after which every group that has not caught up decides again.
    ///
    /// An operator may repeat the request only to see the outcomes. A request therefore gives up on
    /// an unavailable source only if the previous request has reported that source as unavailable.
    pub(crate) fn record_request(&self) {
        let mut given_up = mem::take(&mut *lock(&self.warned));
        let caught_up = lock(&self.caught_up).clone();
        self.outcomes.send_modify(|outcomes| {
            given_up.retain(|id, warning| outcomes.get(id) == Some(warning));
            outcomes.retain(|id, _| caught_up.contains(id));
        });
        *lock(&self.given_up) = given_up;
    }

    /// Records that the operator is being told the `outcome` of the group `id`.
    pub(crate) fn record_reported(&self, id: u64, outcome: &RestoreOutcome) {
        if outcome.awaits_source() {
            lock(&self.warned).insert(id, outcome.clone());
        }
    }

    /// Returns the outcome of the group `id` whose source the operator has given up since the last call.
    pub(crate) fn take_given_up(&self, id: u64) -> Option<RestoreOutcome> {
        lock(&self.given_up).remove(&id)
    }

    /// Waits until `has_changed` returns `true`. It is called whenever a phase may have changed.
    pub(crate) async fn until(&self, has_changed: impl Fn() -> bool) {
        let mut states = self.state.clone();
        let mut ends = self.ended_in.subscribe();
        states.mark_unchanged();
        while !has_changed() {
            tokio::select! {
                biased;
                Ok(()) = states.changed() => {}
                // The sender belongs to `self`, so the channel cannot close.
                _ = ends.changed() => {}
            }
        }
    }

    /// Records that no group has to catch up. The caller must then tell the transport.
    pub(crate) fn end(&self) {
        let state = match *self.state.borrow() {
            RestoreState::Behind => RestoreState::Finished,
            state => state,
        };
        self.ended_in.send_replace(Some(state));
    }

    /// Records that the replica of the group `id` has caught up with its leader.
    pub(crate) fn record_caught_up(&self, id: u64) {
        lock(&self.caught_up).insert(id);
        // This also wakes the callers that wait for an outcome.
        self.outcomes.send_modify(|outcomes| {
            if outcomes.get(&id).is_some_and(RestoreOutcome::is_blocked) {
                outcomes.remove(&id);
            }
        });
    }

    /// Returns whether the replica of the group `id` has caught up, or never had to.
    pub(crate) fn has_caught_up(&self, id: u64) -> bool {
        self.phase_in(id) == RestorePhase::Normal || lock(&self.caught_up).contains(&id)
    }

    /// Returns the groups that need not catch up again after a restart.
    pub(crate) fn finished_groups(&self) -> BTreeSet<u64> {
        let resumed = self.resumed.iter().flatten().copied();
        let mut groups = lock(&self.caught_up).clone();
        groups.extend(resumed.filter(|&id| self.phase_in(id) == RestorePhase::Normal));
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finishing_lifts_no_restriction_until_the_node_has_caught_up() {
        let (state, states) = watch::channel(RestoreState::Undetected);
        let restore = Restore::new(states, None);
        assert_eq!(restore.phase_in(1), RestorePhase::Normal);
        state.send_replace(RestoreState::Behind);
        assert_eq!(restore.phase_in(1), RestorePhase::Behind);
        state.send_replace(RestoreState::Finished);
        assert_eq!(restore.phase_in(1), RestorePhase::Forced);
        restore.end();
        assert_eq!(restore.phase_in(1), RestorePhase::Normal);
    }

    #[test]
    fn restart_resumes_only_the_groups_that_had_not_caught_up() {
        let (state, states) = watch::channel(RestoreState::Undetected);
        let restore = Restore::new(states, Some([1].into()));
        assert_eq!(restore.phase_in(1), RestorePhase::Normal);
        assert_eq!(restore.phase_in(2), RestorePhase::Forced);
        // A new refusal shows that the record may be part of an older copy.
        state.send_replace(RestoreState::Behind);
        assert_eq!(restore.phase_in(1), RestorePhase::Behind);
        state.send_replace(RestoreState::Finished);
        assert_eq!(restore.phase_in(1), RestorePhase::Forced);
    }
}
