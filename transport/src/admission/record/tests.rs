//! Tests of admission rules 4 to 7: individual cases, and invariants under any order of events.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::limits::RETRY_AFTER;

fn candidate(connection: u64, boot: u128, epoch: u64, generation: u64) -> Candidate {
    let rank = Rank {
        generation,
        dialer_is_smaller: true,
    };
    Candidate {
        connection: ConnectionId::new(connection),
        boot,
        epoch,
        rank,
    }
}

fn admitted(record: &mut PeerRecord, candidate: Candidate) -> Option<ConnectionId> {
    assert_eq!(record.judge(&candidate, Instant::now()), Verdict::Admit);
    record.adopt(&candidate)
}

fn code(verdict: Verdict) -> CloseCode {
    match verdict {
        Verdict::Refuse(refusal) => refusal.code,
        other => panic!("{other:?} is not a refusal"),
    }
}

/// Only the stored record decides whether an incarnation is outdated (protocol rules A4, A10).
#[test]
fn lower_epoch_is_admitted_and_becomes_the_current_one() {
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 5, 1));
    assert!(record.lost(ConnectionId::new(1)));
    admitted(&mut record, candidate(2, 2, 4, 1));
    let twin = record.judge(&candidate(3, 3, 4, 1), Instant::now());
    assert_eq!(code(twin), CloseCode::DuplicateNode);
}

/// Protocol rule A5: a new connection is admitted if the peer has no other connection.
#[test]
fn rule_5_candidate_is_admitted_without_an_incumbent() {
    let mut record = PeerRecord::new();
    assert_eq!(admitted(&mut record, candidate(1, 1, 0, 1)), None);
    assert_eq!(record.link(), Some(ConnectionId::new(1)));
}

/// Protocol rules A6, A8: if the same peer process has two connections, the connection with the
/// higher rank wins.
#[test]
fn rule_6_only_a_higher_rank_wins_and_the_former_link_drains() {
    let now = Instant::now();
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 1, 5));
    assert_eq!(
        code(record.judge(&candidate(2, 1, 1, 5), now)),
        CloseCode::Superseded
    );
    let mut crossed = candidate(2, 1, 1, 5);
    crossed.rank.dialer_is_smaller = false;
    assert_eq!(code(record.judge(&crossed, now)), CloseCode::Superseded);
    let previous = admitted(&mut record, candidate(3, 1, 1, 6));
    assert_eq!(previous, Some(ConnectionId::new(1)));
    assert_eq!(
        record.draining().collect::<Vec<_>>(),
        [ConnectionId::new(1)]
    );
    // The floor outlives the link, so that a delayed packet from an old dial is refused.
    record.lost(ConnectionId::new(3));
    assert_eq!(
        code(record.judge(&candidate(4, 1, 1, 6), now)),
        CloseCode::Superseded
    );
    assert_eq!(record.next_generation(), 7);
}

/// Protocol rule A6: the next dial's generation exceeds every generation seen from the peer's
/// current process. Generations from other processes are ignored.
#[test]
fn the_next_generation_is_above_all_that_were_seen_of_the_boot() {
    let mut record = PeerRecord::new();
    record.observe(1, 3);
    assert_eq!(record.next_generation(), 4, "nobody was adopted yet");
    admitted(&mut record, candidate(1, 1, 0, 5));
    record.observe(1, 8);
    record.observe(1, 7);
    record.observe(2, 100);
    assert_eq!(record.next_generation(), 9);
    record.adopt_draining(&candidate(2, 1, 0, 12));
    assert_eq!(record.next_generation(), 13);
    assert!(record.draining().eq([ConnectionId::new(2)]));
    assert_eq!(record.next_generation(), 14);
}

/// Protocol rule A7: two processes with the same node ID and the same epoch are treated as
/// duplicates.
#[test]
fn rule_7_the_same_epoch_is_a_duplicate_without_a_probe() {
    let now = Instant::now();
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 3, 1));
    assert_eq!(
        code(record.judge(&candidate(2, 2, 3, 1), now)),
        CloseCode::DuplicateNode
    );
    // Epoch 0 means that no epoch is persisted, so a probe must decide.
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 0, 1));
    let verdict = record.judge(&candidate(2, 2, 0, 1), now);
    assert_eq!(
        verdict,
        Verdict::Probe {
            incumbents: vec![ConnectionId::new(1)]
        }
    );
}

/// Protocol rule A7: a connected process that responds to the probe keeps its connection.
#[test]
fn rule_7_responsive_incumbent_stays_and_is_not_probed_for_a_second() {
    let start = Instant::now();
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 1, 1));
    let newcomer = candidate(2, 2, 2, 1);
    assert!(matches!(
        record.judge(&newcomer, start),
        Verdict::Probe { .. }
    ));
    // A third boot connects during the probe.
    assert_eq!(
        code(record.judge(&candidate(3, 3, 3, 1), start)),
        CloseCode::Busy
    );
    assert!(record.probe_ended(ProbeOutcome::Answered, start).is_empty());
    assert_eq!(record.link(), Some(ConnectionId::new(1)));
    let Verdict::Refuse(refusal) = record.judge(&newcomer, start + PROBE_INTERVAL / 4) else {
        panic!("the incumbent has just answered");
    };
    assert_eq!(refusal.code, CloseCode::DuplicateNode);
    assert_eq!(refusal.retry_after, PROBE_INTERVAL * 3 / 4);
    assert!(refusal.retry_after <= RETRY_AFTER);
    let just_before = start + PROBE_INTERVAL - Duration::from_nanos(1);
    assert_eq!(
        code(record.judge(&newcomer, just_before)),
        CloseCode::DuplicateNode
    );
    let verdict = record.judge(&newcomer, start + PROBE_INTERVAL);
    assert!(matches!(verdict, Verdict::Probe { .. }));
}

/// Protocol rule A7: a failed probe does not close a connection that was not probed.
#[test]
fn rule_7_a_connection_that_came_during_the_probe_outlives_it() {
    let now = Instant::now();
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 1, 1));
    let newcomer = candidate(2, 2, 2, 1);
    let verdict = record.judge(&newcomer, now);
    let incumbents = vec![ConnectionId::new(1)];
    assert_eq!(verdict, Verdict::Probe { incumbents });
    // The incumbent lost its connection and redials while the old one is being probed.
    let cut = admitted(&mut record, candidate(3, 1, 1, 2));
    assert_eq!(cut, Some(ConnectionId::new(1)));
    let closed = record.probe_ended(ProbeOutcome::Silent, now);
    assert_eq!(closed, [ConnectionId::new(1)]);
    assert_eq!(record.link(), Some(ConnectionId::new(3)));
    // Checking the newcomer again triggers a probe of the new connection.
    let incumbents = vec![ConnectionId::new(3)];
    assert_eq!(record.judge(&newcomer, now), Verdict::Probe { incumbents });
}

/// Protocol rule A7: a connected process that does not respond to the probe is replaced by the new
/// process.
#[test]
fn rule_7_a_silent_incumbent_is_closed_and_a_second_crash_within_the_second_is_admitted() {
    let now = Instant::now();
    let mut record = PeerRecord::new();
    admitted(&mut record, candidate(1, 1, 1, 1));
    for run in 2..5_u64 {
        let newcomer = candidate(run, run.into(), run, 1);
        assert!(matches!(
            record.judge(&newcomer, now),
            Verdict::Probe { .. }
        ));
        let closed = record.probe_ended(ProbeOutcome::Silent, now);
        assert_eq!(closed, [ConnectionId::new(run - 1)]);
        assert_eq!(admitted(&mut record, newcomer), None);
    }
}

/// One event that the property tests apply to a peer record. The events may occur in any order.
#[derive(Clone, Debug)]
enum Step {
    Dial { boot: u8, generation: u8 },
    EndProbe { answered: bool },
    Lose { connection: u8 },
    Pass { ms: u16 },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0_u8..4, 0_u8..8).prop_map(|(boot, generation)| Step::Dial { boot, generation }),
        any::<bool>().prop_map(|answered| Step::EndProbe { answered }),
        (0_u8..20).prop_map(|connection| Step::Lose { connection }),
        (0_u16..1_500).prop_map(|ms| Step::Pass { ms }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn invariants_hold_in_any_order(steps in proptest::collection::vec(step(), 1..60)) {
        let mut now = Instant::now();
        let mut record = PeerRecord::new();
        // The open connections, each with the peer's boot ID.
        let mut alive: BTreeSet<(ConnectionId, u128)> = BTreeSet::new();
        let mut probing = false;
        let mut next = 0_u64;
        for step in steps {
            match step {
                Step::Dial { boot, generation } => {
                    next += 1;
                    // A boot's epoch never changes.
                    let epoch = u64::from(boot / 2);
                    let newcomer = candidate(next, boot.into(), epoch, generation.into());
                    match record.judge(&newcomer, now) {
                        Verdict::Admit => {
                            // A live incumbent of another boot is never bypassed.
                            prop_assert!(alive.iter().all(|(_, known)| *known == newcomer.boot));
                            record.adopt(&newcomer);
                            alive.insert((newcomer.connection, newcomer.boot));
                            if let Some(closed) = record.overflow() {
                                alive.retain(|(connection, _)| *connection != closed);
                            }
                            prop_assert_eq!(record.link(), Some(newcomer.connection));
                        }
                        Verdict::Probe { incumbents } => {
                            prop_assert!(!probing, "two concurrent probes");
                            prop_assert!(!incumbents.is_empty());
                            probing = true;
                        }
                        Verdict::Refuse(_) => {
                            // A genuine restart is always admitted if the peer has no connection.
                            let fresh = alive.is_empty();
                            let known = record.boot == Some(newcomer.boot);
                            prop_assert!(!fresh || known);
                        }
                    }
                }
                Step::EndProbe { answered } if probing => {
                    probing = false;
                    let outcome = if answered { ProbeOutcome::Answered } else { ProbeOutcome::Silent };
                    let closed = record.probe_ended(outcome, now);
                    // An incumbent that responds is never displaced.
                    prop_assert!(!answered || closed.is_empty());
                    for id in closed {
                        alive.retain(|(connection, _)| *connection != id);
                    }
                }
                Step::EndProbe { .. } => {}
                Step::Lose { connection } => {
                    let id = ConnectionId::new(connection.into());
                    record.lost(id);
                    alive.retain(|(connection, _)| *connection != id);
                }
                Step::Pass { ms } => now += Duration::from_millis(ms.into()),
            }
            // The record tracks exactly the open connections.
            let known: BTreeSet<_> = record.link().into_iter().chain(record.draining()).collect();
            let living: BTreeSet<_> = alive.iter().map(|(connection, _)| *connection).collect();
            prop_assert_eq!(known, living);
            prop_assert!(record.draining().count() <= DRAINING_MAX);
        }
    }
}

/// Applies `steps` to a new record. Returns the record, the current time and the last connection
/// number.
fn after(steps: Vec<Step>) -> (PeerRecord, Instant, u64) {
    let (mut record, mut now, mut next) = (PeerRecord::new(), Instant::now(), 0);
    for step in steps {
        match step {
            Step::Dial { boot, generation } => {
                next += 1;
                let epoch = u64::from(boot / 2);
                let newcomer = candidate(next, boot.into(), epoch, generation.into());
                if record.judge(&newcomer, now) == Verdict::Admit {
                    record.adopt(&newcomer);
                    record.overflow();
                }
            }
            Step::EndProbe { answered } if record.probing.is_some() => {
                let outcomes = [ProbeOutcome::Silent, ProbeOutcome::Answered];
                record.probe_ended(outcomes[usize::from(answered)], now);
            }
            Step::EndProbe { .. } => {}
            Step::Lose { connection } => drop(record.lost(ConnectionId::new(connection.into()))),
            Step::Pass { ms } => now += Duration::from_millis(ms.into()),
        }
    }
    (record, now, next)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Protocol rule A7: a node that has really restarted is always admitted. It is admitted
    /// immediately if its previous process has no connection. Otherwise it is admitted after one
    /// probe, which starts within a second.
    #[test]
    fn a_true_restart_is_always_admitted(
        steps in proptest::collection::vec(step(), 0..60),
        ordered in any::<bool>(),
    ) {
        let (mut record, mut now, next) = after(steps);
        let epoch = if ordered { record.epoch() + 1 } else { 0 };
        let newcomer = candidate(next + 1, 1 << 100, epoch, 1);
        // Any probe in progress times out, because the old process is gone.
        if record.probing.is_some() {
            record.probe_ended(ProbeOutcome::Silent, now);
        }
        let (begun, mut probes) = (now, 0);
        loop {
            match record.judge(&newcomer, now) {
                Verdict::Admit => break,
                Verdict::Probe { .. } => {
                    probes += 1;
                    record.probe_ended(ProbeOutcome::Silent, now);
                }
                Verdict::Refuse(refusal) => {
                    prop_assert_eq!(refusal.code, CloseCode::DuplicateNode);
                    prop_assert!(!refusal.retry_after.is_zero(), "it would retry forever");
                    now += refusal.retry_after;
                }
            }
            prop_assert!(probes <= 1 && now - begun <= PROBE_INTERVAL);
        }
        record.adopt(&newcomer);
        prop_assert_eq!(record.link(), Some(newcomer.connection));
    }

    /// Protocol rule A7: if several live processes use the same node ID, the first process stays
    /// connected no matter how the others redial. The first process is probed at most once per
    /// second, and the others are told why they are refused.
    #[test]
    fn live_duplicates_never_take_over_the_link(
        attempts in proptest::collection::vec((0_u8..4, 0_u8..3, 0_u16..1_500), 1..80),
        epochs in proptest::collection::vec(0_u64..4, 4),
    ) {
        let (mut record, mut now, mut next) = (PeerRecord::new(), Instant::now(), 0);
        let (mut first, mut asked) = (None, None::<Instant>);
        for (boot, ahead, ms) in attempts {
            now += Duration::from_millis(ms.into());
            next += 1;
            // A redial continues from the highest generation seen. A duplicate may send any
            // generation.
            let generation = record.generation_max + u64::from(ahead);
            let epoch = epochs[usize::from(boot)];
            let newcomer = candidate(next, boot.into(), epoch, generation);
            match record.judge(&newcomer, now) {
                Verdict::Admit => {
                    record.adopt(&newcomer);
                    record.overflow();
                    prop_assert_eq!(*first.get_or_insert(boot), boot, "the duplicates alternate");
                }
                Verdict::Probe { .. } => {
                    prop_assert!(asked.is_none_or(|at| now - at >= PROBE_INTERVAL));
                    asked = Some(now);
                    let closed = record.probe_ended(ProbeOutcome::Answered, now);
                    prop_assert!(closed.is_empty());
                }
                Verdict::Refuse(refusal) if Some(boot) == first => {
                    prop_assert_eq!(refusal.code, CloseCode::Superseded);
                }
                Verdict::Refuse(refusal) => {
                    let known = [CloseCode::DuplicateNode, CloseCode::StaleIncarnation];
                    prop_assert!(known.contains(&refusal.code), "{}", refusal.code);
                }
            }
        }
    }
}
