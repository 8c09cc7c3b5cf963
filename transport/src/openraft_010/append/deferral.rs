//! Decides which work of an append stream waits for the end of a [tick](super::traffic), while the
//! node leads many busy groups.
//!
//! - A *spare* follower gets its entries once per tick. A follower is spare if the entries that it
//!   has last acknowledged were already committed. The other followers are therefore the fastest
//!   ones that form a quorum, in any kind of membership. If one of them fails or turns slow, a spare
//!   follower's next acknowledgement precedes the commit, and that follower is no longer spare.
//! - The *preferred* follower, which most often acknowledges before a commit in any group, is not
//!   spare. Among equally fast followers, the groups therefore come to rely on the same one, and share
//!   its packets and syncs. If a learner is the fastest, only this gain is lost.
//! - Every follower's commit index rises once per tick, so that it applies larger batches.
//!
//! Work waits only if the follower allows it, and not while any follower reads. A change of membership
//! that needs a spare follower waits for the end of the tick, like a write after a failure.

use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::LogIdOf;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::{Instant, sleep_until};

use super::in_flight::InFlight;
use super::own_log::OwnLog;
use super::until;
use crate::openraft_010::wire::end_of;
use crate::raft_limits::APPEND_TICK;

/// Defers the work of one append stream.
pub(super) struct Deferral<C: RaftTypeConfig> {
    follower: u64,
    /// The end of the tick in which the last request was sent, or `None` if nothing may wait.
    tick_end: Option<Instant>,
    /// The commit index of the last request.
    committed: Option<LogIdOf<C>>,
    /// The index of the last entry that has been sent.
    sent: Option<u64>,
    /// The index of the last entry that has already waited. One request may not have room for all
    /// entries up to it.
    overdue: Option<u64>,
}

impl<C: RaftTypeConfig> Deferral<C> {
    pub(super) const fn new(follower: u64) -> Self {
        Self {
            follower,
            tick_end: None,
            committed: None,
            sent: None,
            overdue: None,
        }
    }

    /// Returns the earliest time since which the follower may have lacked a commit, if the last
    /// request may have left one out.
    pub(super) fn withheld_since(&self) -> Option<Instant> {
        Some(self.tick_end? - APPEND_TICK)
    }

    /// Records a request that is about to be sent, and makes it repeat the previous commit index if
    /// that has already risen in this tick. `membership` is the index of the last membership entry
    /// that has been sent, whose commit never waits.
    pub(super) fn prepare(
        &mut self,
        request: &mut AppendEntriesRequest<C>,
        membership: Option<u64>,
        log: &OwnLog<C>,
        in_flight: &InFlight<C>,
    ) {
        self.sent = end_of(request).index();
        let has_uncommitted =
            !request.entries.is_empty() && request.leader_commit.index() < self.sent;
        if has_uncommitted {
            log.record_write();
        }

        let previous_tick_end = self.tick_end;
        self.tick_end = log
            .busy_tick_end()
            .filter(|_| may_wait(log, in_flight) && membership <= self.committed.index());
        // openraft creates another request once the new entries are committed. Without such entries,
        // it would never repeat the commit index.
        if has_uncommitted && self.tick_end.is_some() && self.tick_end == previous_tick_end {
            request.leader_commit.clone_from(&self.committed);
        } else {
            self.committed.clone_from(&request.leader_commit);
        }
    }

    /// Waits for the end of the last request's tick, for as long as the follower is spare.
    pub(super) async fn hold(&mut self, log: &mut OwnLog<C>, in_flight: &InFlight<C>) {
        let Some(tick_end) = self.tick_end else {
            return;
        };
        if !in_flight.is_spare() || self.sent < self.overdue || tick_end <= Instant::now() {
            return;
        }

        tracing::trace!(target: "quicraft::raft", peer = self.follower, "holding entries back");
        let _held_back = log.hold_back(self.follower, self.sent);
        while in_flight.is_spare() && may_wait(log, in_flight) {
            let has_new_response = || !in_flight.is_spare() || !allows_tick(in_flight);
            tokio::select! {
                biased;
                () = until(has_new_response) => {}
                is_served = log.expedited_changed() => {
                    if !is_served {
                        break;
                    }
                }
                () = sleep_until(tick_end) => break,
            }
        }
        self.overdue = log.end().last;
    }
}

fn allows_tick<C: RaftTypeConfig>(in_flight: &InFlight<C>) -> bool {
    in_flight.commit_delay() >= APPEND_TICK
}

fn may_wait<C: RaftTypeConfig>(log: &OwnLog<C>, in_flight: &InFlight<C>) -> bool {
    allows_tick(in_flight) && !log.was_expedited_recently()
}
