//! Tests of the state machine's timers at their boundaries, and of connection draining.
//!
//! `tests/tests/connection_state/table.rs` covers every combination of state and event.

use std::time::Duration;

use super::ConnectionAction::{CheckUse, Close, Dial, Drain, SayDone};
use super::ConnectionEvent::{
    Admitted, Approached, Barred, Changed, DialEnded, Due, Eager, Leaving, Lost, PeerDone, Quiet,
    Receded, Renew, Rested, Stop, Wanted,
};
use super::*;
use crate::admission::Rank;
use crate::limits::{
    DRAIN_LIMIT, DRAINING_MAX, HANDOVER_LIMIT, PARKED_RETRY, PROBE_INTERVAL, RETRY_AFTER,
};

const MS: Duration = Duration::from_millis(1);
const NS: Duration = Duration::from_nanos(1);
const GRACE: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
const IDLE: Duration = Duration::from_secs(40);

/// A state machine under test, with a manually advanced clock. The jitter is fixed so that every
/// backoff delay has its maximum value.
struct Sample {
    machine: ConnectionStateMachine,
    now: Instant,
}

impl Sample {
    fn new(dials_first: bool, eager: bool) -> Self {
        let machine = ConnectionStateMachine::new(ConnectionSettings {
            dials_first,
            grace: GRACE,
            backoff_min: BACKOFF_MIN,
            backoff_max: BACKOFF_MAX,
            idle: Some(IDLE),
            drain: DRAIN_LIMIT,
            handover: HANDOVER_LIMIT,
            parked: PARKED_RETRY,
        });
        let now = Instant::now();
        let mut sample = Self { machine, now };
        assert_eq!(sample.feed(Eager(eager)), []);
        sample
    }

    /// Creates a state machine for a peer that the roster admits.
    fn admitted(dials_first: bool, eager: bool) -> Self {
        let mut sample = Self::new(dials_first, eager);
        drop(sample.feed(Admitted));
        sample
    }

    fn feed(&mut self, event: ConnectionEvent) -> Vec<ConnectionAction> {
        self.machine.handle(event, self.now, 1.0)
    }

    fn fail(&mut self, error: DialError) {
        let ended = DialEnded(DialEnd::Failed(error));
        assert_eq!(self.feed(ended), []);
    }

    fn adopt(&mut self, number: u64, dialled: bool) -> Adoption {
        let candidate = candidate(number, 1);
        self.machine.adopt(&candidate, dialled, self.now)
    }

    /// Starts a liveness probe by simulating a connection from a new process of the peer.
    fn probe(&mut self) {
        let verdict = self.machine.judge(&candidate(100, 2), self.now);
        assert!(matches!(verdict, Verdict::Probe { .. }), "{verdict:?}");
    }

    fn end_probe(&mut self, outcome: ProbeOutcome) -> Vec<ConnectionAction> {
        self.machine.probe_ended(outcome, self.now, 1.0)
    }

    fn state(&self) -> ConnectionState {
        *self.machine.state()
    }

    /// Creates a state machine with an established link and no dial in progress.
    fn up(number: u64, dialled: bool, eager: bool) -> Self {
        let mut sample = Self::admitted(true, eager);
        assert_eq!(sample.adopt(number, dialled), Adoption::Link(Vec::new()));
        assert_eq!(sample.feed(DialEnded(DialEnd::Linked)), []);
        sample
    }

    fn lose(&mut self, number: u64, ending: Ending) -> Vec<ConnectionAction> {
        let connection = id(number);
        self.feed(Lost { connection, ending })
    }

    /// Asserts that the next timer fires after exactly `wait`, and returns the actions that the
    /// timer triggers.
    fn waits(&mut self, wait: Duration) -> Vec<ConnectionAction> {
        assert_eq!(self.machine.next_due(), Some(self.now + wait));
        let due = self.now + wait;
        self.now = due - NS;
        let before = self.machine.clone();
        assert_eq!(self.feed(Due), []);
        assert_eq!(self.machine, before, "it fired too early");
        self.now = due;
        self.feed(Due)
    }
}

/// Returns a new connection to check for admission. The value `boot` is used as both the peer's
/// boot ID and its epoch.
fn candidate(number: u64, boot: u64) -> Candidate {
    Candidate {
        connection: id(number),
        boot: boot.into(),
        epoch: boot,
        rank: Rank {
            generation: number,
            dialer_is_smaller: true,
        },
    }
}

fn id(number: u64) -> ConnectionId {
    ConnectionId::new(number)
}

#[test]
fn smaller_id_dials_immediately_and_larger_id_after_the_grace_period() {
    let mut smaller = Sample::new(true, true);
    let actions = smaller.feed(Admitted);
    assert_eq!(actions, [Dial]);
    let mut larger = Sample::admitted(false, true);
    assert_eq!(larger.waits(GRACE), [Dial]);
    assert_eq!(larger.state(), ConnectionState::Dialling);
}

#[test]
fn smaller_id_waits_for_the_grace_period_during_an_incoming_dial() {
    let mut sample = Sample::new(true, true);
    assert_eq!(sample.feed(Approached), []);
    assert_eq!(sample.feed(Admitted), []);
    assert_eq!(sample.feed(Receded), []);
    assert_eq!(sample.waits(GRACE), [Dial]);
}

#[test]
fn grace_period_ends_without_a_dial_if_the_peer_is_no_longer_needed() {
    let mut sample = Sample::admitted(false, true);
    assert_eq!(sample.feed(Eager(true)), []);
    assert!(matches!(sample.state(), ConnectionState::Grace { .. }));
    assert!(!sample.machine.is_dialling());
    assert_eq!(sample.feed(Eager(false)), []);
    assert_eq!(sample.state(), ConnectionState::Idle);
}

/// Protocol rules A4, A6, A10: the state machine remembers the peer's highest generation and epoch.
#[test]
fn generation_exceeds_those_seen() {
    let mut sample = Sample::up(1, true, true);
    sample.machine.observe(1, 8);
    let dials = [
        sample.machine.next_generation(),
        sample.machine.next_generation(),
    ];
    assert_eq!(dials, [9, 10]);
}

#[test]
fn idle_peer_is_dialled_when_it_becomes_eager() {
    let mut sample = Sample::admitted(true, false);
    assert_eq!(sample.feed(Eager(false)), []);
    assert_eq!(sample.feed(Eager(true)), [Dial]);
}

#[test]
fn eager_node_redials_when_the_peer_closes_an_idle_link() {
    let mut sample = Sample::admitted(false, true);
    assert_eq!(sample.adopt(1, false), Adoption::Link(Vec::new()));
    sample.now += BACKOFF_MAX;
    let ended = sample.lose(1, Ending::ByPeer(CloseCode::Idle));
    assert_eq!(ended, [Dial]);
}

#[test]
fn failed_incoming_dial_causes_no_grace_period() {
    let mut sample = Sample::new(true, true);
    assert_eq!(sample.feed(Approached), []);
    assert_eq!(sample.feed(Receded), []);
    assert_eq!(sample.feed(Admitted), [Dial]);
}

#[test]
fn unneeded_peer_is_not_redialled() {
    let mut sample = Sample::admitted(true, false);
    assert_eq!(sample.feed(Wanted), [Dial]);
    sample.fail(DialError::Retry);
    assert_eq!(sample.waits(BACKOFF_MIN), []);
    assert_eq!(sample.state(), ConnectionState::Idle);
}

#[test]
fn recently_used_link_is_checked_again_later() {
    let mut sample = Sample::up(1, true, false);
    let (connection, since) = (id(1), sample.now);
    assert_eq!(sample.waits(IDLE / 4), [CheckUse(connection)]);
    sample.now += MS;
    assert_eq!(sample.feed(Quiet { connection, since }), []);
    assert_eq!(sample.machine.next_due(), Some(sample.now + IDLE / 4));
}

#[test]
fn call_triggers_a_dial_regardless_of_id_order() {
    let mut sample = Sample::admitted(false, false);
    assert_eq!(sample.state(), ConnectionState::Idle);
    assert_eq!(sample.feed(Wanted), [Dial]);
    assert_eq!(sample.feed(Wanted), []);
}

#[test]
fn failed_dials_wait_longer_each_time() {
    let mut sample = Sample::admitted(true, true);
    for wait in [50, 100, 200, 400, 500, 500] {
        sample.fail(DialError::Retry);
        assert_eq!(sample.waits(wait * MS), [Dial]);
        assert_eq!(sample.state(), ConnectionState::Redialling);
    }
}

#[test]
fn losing_an_unneeded_link_leaves_the_peer_idle() {
    let mut sample = Sample::up(1, true, false);
    assert_eq!(sample.lose(1, Ending::Lost), []);
    assert_eq!(sample.state(), ConnectionState::Idle);
    assert_eq!(sample.feed(Wanted), [Dial]);
}

#[test]
fn superseded_dial_delays_the_next_dial() {
    let mut sample = Sample::admitted(true, true);
    sample.fail(DialError::Superseded);
    assert_eq!(sample.waits(BACKOFF_MIN), [Dial]);
}

#[test]
fn requested_retry_delay_is_honoured() {
    let mut sample = Sample::admitted(true, true);
    let wait = Duration::from_secs(7);
    sample.fail(DialError::RetryAfter(wait));
    assert_eq!(sample.waits(wait), [Dial]);
    // A requested delay shorter than the backoff does not shorten it.
    sample.fail(DialError::RetryAfter(MS));
    assert_eq!(sample.waits(2 * BACKOFF_MIN), [Dial]);
}

#[test]
fn a_parked_peer_is_tried_every_five_minutes_and_at_a_change() {
    let parked = || {
        let mut sample = Sample::admitted(true, true);
        sample.fail(DialError::Fatal(CloseCode::Removed));
        assert!(matches!(
            sample.state(),
            ConnectionState::Parked {
                code: CloseCode::Removed,
                ..
            }
        ));
        sample
    };
    assert_eq!(parked().waits(PARKED_RETRY), [Dial]);
    assert_eq!(parked().feed(Changed), [Dial]);
    let mut came_in = parked();
    assert_eq!(came_in.adopt(1, false), Adoption::Link(Vec::new()));
    assert!(matches!(came_in.state(), ConnectionState::Up { .. }));
}

#[test]
fn backoff_resets_only_if_the_link_lasted_the_maximum_backoff() {
    let lost_after = |age: Duration| {
        let mut sample = Sample::up(1, true, true);
        sample.now += age;
        let actions = sample.lose(1, Ending::Lost);
        (actions, sample)
    };
    let (actions, mut fleeting) = lost_after(BACKOFF_MAX - NS);
    assert_eq!(actions, []);
    assert_eq!(fleeting.waits(BACKOFF_MIN), [Dial]);
    let (actions, stood) = lost_after(BACKOFF_MAX);
    assert_eq!(actions, [Dial]);
    assert_eq!(stood.state(), ConnectionState::Dialling);
}

#[test]
fn close_code_determines_the_next_dial() {
    let ended = |code| {
        let mut sample = Sample::up(1, true, true);
        sample.now += BACKOFF_MAX;
        let actions = sample.lose(1, Ending::ByPeer(code));
        assert_eq!(actions.is_empty(), code != CloseCode::Idle, "{code}");
        sample
    };
    assert_eq!(ended(CloseCode::Shutdown).waits(BACKOFF_MIN), [Dial]);
    assert_eq!(ended(CloseCode::NotMember).waits(RETRY_AFTER), [Dial]);
    assert_eq!(ended(CloseCode::Replaced).waits(PARKED_RETRY), [Dial]);
    assert!(ended(CloseCode::Idle).machine.is_dialling());
}

#[test]
fn a_peer_that_goes_away_is_dialled_after_a_wait() {
    let mut sample = Sample::up(1, true, true);
    assert_eq!(sample.feed(Leaving(id(2))), []);
    assert!(matches!(sample.state(), ConnectionState::Up { .. }));
    assert_eq!(sample.feed(Leaving(id(1))), []);
    assert_eq!(sample.state(), ConnectionState::Leaving);
    assert_eq!(sample.lose(1, Ending::ByPeer(CloseCode::Shutdown)), []);
    assert_eq!(sample.waits(BACKOFF_MIN), [Dial]);
}

#[test]
fn a_replaced_connection_closes_when_both_ends_are_done() {
    let replaced = || {
        let mut sample = Sample::up(1, true, true);
        let drain = vec![Drain(id(1))];
        assert_eq!(sample.adopt(2, true), Adoption::Link(drain));
        sample
    };
    let close = Close(id(1), CloseCode::Retired);
    let mut sample = replaced();
    let rested = sample.feed(Rested(id(1)));
    assert_eq!(rested, [SayDone(id(1))]);
    assert_eq!(sample.feed(Rested(id(1))), [], "Done is sent only once");
    assert_eq!(sample.feed(PeerDone(id(1))), [close]);
    let mut sample = replaced();
    assert_eq!(sample.feed(PeerDone(id(1))), []);
    let rested = sample.feed(Rested(id(1)));
    assert_eq!(rested, [SayDone(id(1)), close]);
    assert_eq!(replaced().waits(DRAIN_LIMIT), [close]);
}

#[test]
fn superseded_connection_drains_if_accepted_and_is_refused_if_dialled() {
    let mut sample = Sample::up(2, true, true);
    let drain = vec![Drain(id(1))];
    assert_eq!(sample.adopt(1, false), Adoption::Loser(drain));
    assert_eq!(sample.machine.record().link(), Some(id(2)));
    let Adoption::Refused(refusal) = sample.adopt(1, true) else {
        panic!("the lower-ranked connection must be refused");
    };
    assert_eq!(refusal.code, CloseCode::Superseded);
}

/// Protocol rule A8: at most four connections drain at a time.
#[test]
fn exceeding_the_draining_limit_closes_the_oldest() {
    let mut sample = Sample::up(1, true, true);
    let last = DRAINING_MAX as u64 + 2;
    for number in 2..=last {
        let mut expected = vec![Drain(id(number - 1))];
        if number == last {
            expected.push(Close(id(1), CloseCode::Retired));
        }
        assert_eq!(sample.adopt(number, true), Adoption::Link(expected));
    }
}

#[test]
fn drained_connection_does_not_count_towards_the_draining_limit() {
    let mut sample = Sample::up(1, true, true);
    let last = DRAINING_MAX as u64 + 2;
    for number in 2..last {
        drop(sample.adopt(number, true));
    }
    assert_eq!(sample.feed(Rested(id(2))), [SayDone(id(2))]);
    let closed = [Close(id(2), CloseCode::Retired)];
    assert_eq!(sample.feed(PeerDone(id(2))), closed);
    // The closed connection's `Lost` event has not arrived yet, but the oldest one keeps draining.
    let drained = vec![Drain(id(last - 1))];
    assert_eq!(sample.adopt(last, true), Adoption::Link(drained));
    let ours = Ending::Ours(CloseCode::Retired);
    assert_eq!(sample.lose(2, ours), []);
}

/// Protocol rule A8: each draining connection is closed exactly once and at its own deadline,
/// regardless of what happens to the other connections.
#[test]
fn each_draining_connection_is_closed_only_once() {
    let close = |number| Close(id(number), CloseCode::Retired);
    let mut lost = Sample::up(1, true, true);
    drop((lost.adopt(2, true), lost.adopt(3, true)));
    assert_eq!(lost.lose(1, Ending::Lost), []);
    assert_eq!(lost.waits(DRAIN_LIMIT), [close(2)]);
    assert_eq!(lost.feed(Due), [], "at the same moment");
    // The probed connection does not respond. Connections adopted since then were not probed.
    let mut silent = Sample::up(1, true, true);
    silent.probe();
    drop((silent.adopt(2, true), silent.adopt(3, true)));
    let replaced = silent.end_probe(ProbeOutcome::Silent);
    assert_eq!(replaced, [Close(id(1), CloseCode::Replaced)]);
    assert_eq!(silent.waits(DRAIN_LIMIT), [close(2)]);
    // Exceed the limit on draining connections by one.
    let mut many = Sample::up(1, true, true);
    let last = DRAINING_MAX as u64 + 2;
    for number in 2..=last {
        drop(many.adopt(number, true));
    }
    let rest: Vec<_> = (2..last).map(close).collect();
    assert_eq!(many.waits(DRAIN_LIMIT), rest);
}

#[test]
fn a_link_on_which_the_peer_is_done_waits_for_another_and_then_drains() {
    let done = || {
        let mut sample = Sample::up(1, false, true);
        assert_eq!(sample.feed(PeerDone(id(1))), []);
        sample
    };
    let mut alone = done();
    let actions = alone.waits(HANDOVER_LIMIT);
    assert_eq!(actions, [Drain(id(1)), Dial]);
    let close = Close(id(1), CloseCode::Idle);
    let rested = alone.feed(Rested(id(1)));
    assert_eq!(rested, [SayDone(id(1)), close]);
    // The replacement arrives in time, and the peer's earlier `Done` counts for the drain.
    let mut replaced = done();
    let drain = vec![Drain(id(1))];
    assert_eq!(replaced.adopt(2, false), Adoption::Link(drain));
    let close = Close(id(1), CloseCode::Retired);
    let rested = replaced.feed(Rested(id(1)));
    assert_eq!(rested, [SayDone(id(1)), close]);
}

#[test]
fn only_the_dialer_retires_an_unneeded_link_after_the_idle_timeout() {
    let quiet = |dialled: bool, eager: bool, since: Duration| {
        let mut sample = Sample::up(1, dialled, eager);
        let begun = sample.now;
        if !eager {
            assert_eq!(sample.waits(IDLE / 4), [CheckUse(id(1))]);
        }
        sample.now = begun + since;
        let (connection, since) = (id(1), begun);
        sample.feed(Quiet { connection, since })
    };
    let drain = [Drain(id(1))];
    assert_eq!(quiet(true, false, IDLE), drain);
    assert_eq!(quiet(true, false, IDLE - NS), []);
    assert_eq!(quiet(false, false, IDLE), []);
    assert_eq!(quiet(true, true, IDLE), []);
}

#[test]
fn unresponsive_incumbent_is_closed_and_the_peer_is_redialled() {
    let mut sample = Sample::up(1, true, true);
    drop(sample.adopt(2, true));
    sample.now += BACKOFF_MAX;
    sample.probe();
    let answered = sample.end_probe(ProbeOutcome::Answered);
    assert_eq!(answered, []);
    assert_eq!(sample.machine.record().link(), Some(id(2)));
    sample.now += PROBE_INTERVAL;
    sample.probe();
    let actions = sample.end_probe(ProbeOutcome::Silent);
    let close = |number| Close(id(number), CloseCode::Replaced);
    assert_eq!(actions, [close(2), close(1), Dial]);
    assert_eq!(sample.machine.record().draining().count(), 0);
}

#[test]
fn nothing_is_dialled_after_a_stop_or_while_the_roster_bars_the_peer() {
    for (event, state) in [
        (Stop, ConnectionState::Stopped),
        (Barred(CloseCode::Removed), ConnectionState::Barred),
    ] {
        let mut sample = Sample::up(1, true, true);
        drop(sample.feed(event));
        for event in [Wanted, Changed, Renew] {
            assert_eq!(sample.feed(event), [], "{event:?} in {state:?}");
        }
        assert_eq!(sample.lose(1, Ending::Lost), []);
        assert_eq!(sample.state(), state);
        assert_eq!(sample.machine.next_due(), None);
    }
}

#[test]
fn peer_that_shuts_down_after_done_is_redialled() {
    let mut sample = Sample::up(1, true, true);
    assert_eq!(sample.feed(PeerDone(id(1))), []);
    assert_eq!(sample.feed(Leaving(id(1))), []);
    assert_eq!(sample.waits(HANDOVER_LIMIT), [Drain(id(1))]);
    assert_eq!(sample.waits(BACKOFF_MIN), [Dial]);
    let mut unneeded = Sample::up(1, true, false);
    assert_eq!(unneeded.feed(PeerDone(id(1))), []);
    assert_eq!(unneeded.feed(Leaving(id(1))), []);
    assert_eq!(unneeded.waits(HANDOVER_LIMIT), [Drain(id(1))]);
    assert_eq!(unneeded.state(), ConnectionState::Idle);
}

#[test]
fn barred_peer_loses_all_connections_and_is_redialled_when_admitted() {
    let mut sample = Sample::up(1, true, true);
    drop(sample.adopt(2, true));
    let close = |number| Close(id(number), CloseCode::Suspended);
    let barred = Barred(CloseCode::Suspended);
    assert_eq!(sample.feed(barred), [close(2), close(1)]);
    assert_eq!(sample.feed(barred), []);
    assert_eq!(sample.state(), ConnectionState::Barred);
    assert_eq!(sample.machine.record().link(), None);
    // The peer is readmitted before the closed link's `Lost` event, which then changes nothing.
    assert_eq!(sample.feed(Admitted), [Dial]);
    let ours = Ending::Ours(CloseCode::Suspended);
    assert_eq!(sample.lose(2, ours), []);
    assert_eq!(sample.state(), ConnectionState::Dialling);
}

#[test]
fn a_change_during_a_dial_is_followed_by_another_only_if_it_fails() {
    let mut failed = Sample::admitted(true, true);
    assert_eq!(failed.feed(Changed), []);
    let ended = DialEnded(DialEnd::Failed(DialError::Retry));
    assert_eq!(failed.feed(ended), [Dial]);
    let mut linked = Sample::admitted(true, true);
    assert_eq!(linked.feed(Changed), []);
    assert_eq!(linked.adopt(1, true), Adoption::Link(Vec::new()));
    assert_eq!(linked.feed(DialEnded(DialEnd::Linked)), []);
}

#[test]
fn renewals_during_a_dial_coalesce_into_one_more_dial() {
    let mut sample = Sample::up(1, true, true);
    assert_eq!(sample.feed(Renew), [Dial]);
    assert_eq!(sample.feed(Renew), []);
    assert_eq!(sample.feed(Renew), []);
    let ended = DialEnded(DialEnd::Linked);
    assert_eq!(sample.feed(ended), [Dial]);
    assert_eq!(sample.feed(ended), []);
}
