//! Decides when an append stream asks openraft for its next request.
//!
//! openraft creates a commit update (a request without entries) if it is asked while only the
//! commit index has changed. There are two reasons not to ask at such a moment:
//!
//! - While entries are in flight and uncommitted, another update has to follow anyway.
//! - A commit update costs almost as much as a request with entries. A follower under load can let
//!   the commit index wait for the next entries.
//!
//! If a heartbeat has carried the commit index in the meantime, the update is not sent at all.
//!
//! New entries end the wait, unless they are [deferred](super::deferral). A stream that cannot follow
//! the leader's log is slower, but just as safe.

use std::pin::Pin;
use std::time::Duration;

use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::{Instant, Sleep, sleep};

use super::deferral::Deferral;
use super::in_flight::InFlight;
use super::own_log::{Expedited, LogEnd, OwnLog};
use super::until;
use crate::openraft_010::wire::end_of;
use crate::raft_limits::APPEND_COMMIT_DELAY_MAX;

/// The leader's log as the follower will know it once it has received the last request.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    end: LogEnd,
    /// The index of the last membership entry that was sent. The commit update for that entry is
    /// never delayed.
    membership: Option<u64>,
}

/// The request that openraft would create if it were asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Entries,
    /// A commit update, which may wait this long if the follower allows it.
    Commit(Duration),
    /// No request yet.
    Nothing,
    /// Either no request, or a commit update that will be obsolete as soon as the entries in flight
    /// are committed.
    Premature,
}

impl Sent {
    /// Compares the last request with the leader's `log`. `unanswered` is the index of the last
    /// entry that was sent, until it is acknowledged.
    fn next(&self, log: LogEnd, expedited: Expedited, unanswered: Option<u64>) -> Next {
        // `None` compares as lower than every index.
        if log.last > self.end.last {
            Next::Entries
        } else if unanswered > log.committed {
            Next::Premature
        } else if log.committed <= self.end.committed {
            Next::Nothing
        } else if self.membership > self.end.committed {
            Next::Commit(Duration::ZERO)
        } else if expedited.index > self.end.committed {
            Next::Commit(expedited.within)
        } else {
            Next::Commit(APPEND_COMMIT_DELAY_MAX)
        }
    }
}

/// Paces one append stream.
pub(super) struct Pacing<C: RaftTypeConfig> {
    pub(super) log: OwnLog<C>,
    sent: Sent,
    deferral: Deferral<C>,
    /// Ends the wait. It is reused, because postponing a timer is much cheaper than creating one.
    timer: Pin<Box<Sleep>>,
}

impl<C: RaftTypeConfig> Pacing<C> {
    pub(super) fn new(log: OwnLog<C>, follower: u64) -> Self {
        Self {
            log,
            sent: Sent::default(),
            deferral: Deferral::new(follower),
            timer: Box::pin(sleep(APPEND_COMMIT_DELAY_MAX)),
        }
    }

    /// Returns whether `request` is a commit update that would tell `follower` nothing new. The
    /// first request of a stream is always needed, because openraft waits for its response.
    pub(super) fn is_needless(&self, request: &AppendEntriesRequest<C>, follower: u64) -> bool {
        let end = self.sent.end;
        let committed = request.leader_commit.index();
        let follows_last_request = end.last.is_some() && end.last == request.prev_log_id.index();
        let is_commit_update = request.entries.is_empty() && committed > end.committed;
        follows_last_request
            && is_commit_update
            && committed.is_some_and(|index| self.log.has_announced(follower, index))
    }

    /// Records a request that is about to be sent. This may lower its commit index.
    pub(super) fn prepare(
        &mut self,
        request: &mut AppendEntriesRequest<C>,
        in_flight: &InFlight<C>,
    ) {
        let membership = request
            .entries
            .iter()
            .rfind(|entry| entry.get_membership().is_some())
            .map(|entry| entry.index())
            .max(self.sent.membership);
        self.deferral
            .prepare(request, membership, &self.log, in_flight);
        self.sent = Sent {
            end: LogEnd {
                last: end_of(request).index(),
                committed: request.leader_commit.index(),
            },
            membership,
        };
    }

    /// Waits until openraft should be asked for the request after the recorded one.
    ///
    /// The wait exceeds [`APPEND_COMMIT_DELAY_MAX`] only while uncommitted entries are in flight.
    /// Otherwise openraft must be asked within that time even if there is nothing to send, because
    /// it may want to end the stream.
    pub(super) async fn wait(&mut self, in_flight: &InFlight<C>) {
        self.wait_for_request(in_flight).await;
        self.deferral.hold(&mut self.log, in_flight).await;
    }

    /// Waits until openraft would create a request that is worth sending.
    async fn wait_for_request(&mut self, in_flight: &InFlight<C>) {
        if self.sent.end.committed >= self.sent.end.last {
            return;
        }

        let since = self.deferral.withheld_since().unwrap_or_else(Instant::now);
        let mut deadline = since + APPEND_COMMIT_DELAY_MAX;
        loop {
            let unanswered = in_flight.last_entry();
            let allowed_delay = in_flight.commit_delay();
            let next = self
                .sent
                .next(self.log.end(), self.log.expedited(), unanswered);
            match next {
                Next::Entries => return,
                Next::Commit(limit) => {
                    let delay = limit.min(allowed_delay);
                    if delay.is_zero() {
                        return;
                    }
                    deadline = deadline.min(Instant::now() + delay);
                }
                Next::Nothing | Next::Premature => {}
            }

            if self.timer.deadline() != deadline {
                self.timer.as_mut().reset(deadline);
            }
            let has_new_response = || {
                in_flight.last_entry() != unanswered || in_flight.commit_delay() != allowed_delay
            };
            tokio::select! {
                biased;
                is_running = self.log.changed() => {
                    if !is_running {
                        return;
                    }
                }
                () = until(has_new_response) => {}
                () = &mut self.timer, if next != Next::Premature => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::async_runtime::watch::WatchSender as _;
    use openraft::metrics::RaftDataMetrics;
    use openraft::type_config::TypeConfigExt as _;
    use openraft::{Entry, EntryPayload, Membership};

    use super::super::OwnLogs;
    use super::*;
    use crate::openraft_010::testing::{GROUP, TestConfig, entry, leader_vote, log_id};

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn commit_update_never_follows_uncommitted_entries_in_flight() {
        let end = |last, committed| LogEnd {
            last: Some(last),
            committed: Some(committed),
        };
        let sent = Sent {
            end: end(5, 3),
            membership: None,
        };
        let longest = APPEND_COMMIT_DELAY_MAX;
        for (log, index, unanswered, expected) in [
            (end(5, 3), Some(5), None, Next::Nothing),
            (end(5, 4), Some(5), Some(5), Next::Premature),
            (end(6, 4), None, Some(5), Next::Entries),
            (end(5, 4), Some(3), None, Next::Commit(longest)),
            (end(5, 5), None, Some(5), Next::Commit(longest)),
            (end(5, 5), Some(4), Some(5), Next::Commit(MS)),
        ] {
            let expedited = Expedited { index, within: MS };
            assert_eq!(sent.next(log, expedited, unanswered), expected, "{log:?}");
        }
    }

    /// An event that happens while a commit update is held back.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        Nothing,
        Entry,
        Reader,
        /// A response that no longer allows a delay.
        Response,
    }

    /// Sends the entry `sent` at index 5, and commits it after 2 ms. The follower allows `delay`,
    /// and `event` happens after 10 ms. Returns the time until the stream asks for a request.
    async fn waited(sent: <TestConfig as RaftTypeConfig>::Entry, delay: u32, event: Event) -> u128 {
        let metrics = |last, committed| RaftDataMetrics::<TestConfig> {
            last_log: Some(log_id(3, 1, last)),
            local_committed: Some(log_id(3, 1, committed)),
            ..RaftDataMetrics::default()
        };
        let (log, receiver) = TestConfig::watch_channel(metrics(5, 4));
        let (logs, in_flight) = (Arc::new(OwnLogs::default()), InFlight::new());
        let listing = logs.list::<TestConfig>(GROUP, receiver, super::super::Stopped::never());
        let mut pacing = Pacing::<TestConfig>::new(logs.get(GROUP).unwrap(), 2);
        let mut request = AppendEntriesRequest {
            vote: leader_vote(3, 1),
            prev_log_id: Some(log_id(3, 1, 4)),
            entries: vec![sent],
            leader_commit: Some(log_id(3, 1, 4)),
        };
        pacing.prepare(&mut request, &in_flight);
        in_flight.set_commit_delay(delay * MS);
        let leader = async {
            sleep(2 * MS).await;
            log.send(metrics(5, 5)).unwrap();
            sleep(8 * MS).await;
            match event {
                Event::Nothing => {}
                Event::Entry => log.send(metrics(6, 5)).unwrap(),
                Event::Reader => listing.expedite::<TestConfig>(MS),
                Event::Response => in_flight.set_commit_delay(Duration::ZERO),
            }
            std::future::pending::<()>().await;
        };
        let start = Instant::now();
        tokio::select! {
            biased;
            () = leader => unreachable!(),
            () = pacing.wait(&in_flight) => start.elapsed().as_millis(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commit_waits_as_long_as_the_follower_allows_unless_it_is_needed() {
        for (delay, event, expected) in [
            (0, Event::Nothing, 2),
            (1, Event::Nothing, 3),
            (255, Event::Nothing, APPEND_COMMIT_DELAY_MAX.as_millis()),
            (100, Event::Entry, 10),
            (100, Event::Reader, 11),
            (100, Event::Response, 10),
        ] {
            let waited = waited(entry(3, 1, 5, "x"), delay, event).await;
            assert_eq!(waited, expected, "{delay} ms, {event:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commit_of_a_membership_is_never_delayed() {
        let membership = Membership::new_with_defaults(vec![[1, 2].into()], []);
        let change = Entry {
            log_id: log_id(3, 1, 5),
            payload: EntryPayload::Membership(membership),
        };
        assert_eq!(waited(change, 100, Event::Nothing).await, 2);
    }
}
