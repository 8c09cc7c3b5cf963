//! Fuzzes admission: applies an arbitrary sequence of events to one peer's record and checks the
//! invariants after each event.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_transport::close::{CloseClass, CloseCode};
use quicraft_transport::internal::admission::{
    AdmissionRefusal, Candidate, ConnectionId, PeerRecord, ProbeOutcome, Rank, Verdict,
};
use quicraft_transport::internal::limits::{DRAINING_MAX, PROBE_INTERVAL, RETRY_AFTER};
use tokio::time::Instant;

use super::input::Input;

/// The number of distinct boot IDs that a peer uses in one sequence, including those of its clones.
const BOOTS: u8 = 5;
/// The maximum number of handshakes that wait for their `Confirm` at the same time.
const WELCOMED_MAX: usize = 4;

/// Feeds a sequence of events to a peer record and checks its decisions against a model.
///
/// # Panics
///
/// If an invariant is violated.
pub fn admission(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mut model = Model::new(&mut input);
    while !input.is_empty() {
        model.step(&mut input);
        model.check();
    }
    model.next > 0
}

/// A model of the peer's actual state, covering what the invariants refer to.
struct Model {
    record: PeerRecord,
    now: Instant,
    /// The epoch of each boot ID, which never changes.
    epochs: [u64; BOOTS as usize],
    /// The epoch of the incarnation that was adopted last.
    epoch: u64,
    next: u64,
    /// Adopted connections and their boot IDs.
    alive: BTreeMap<ConnectionId, u128>,
    link: Option<ConnectionId>,
    /// Candidates that were admitted at `Hello` and have not yet sent `Confirm`.
    welcomed: Vec<Candidate>,
    /// The connections that are being probed.
    probed: Option<Vec<ConnectionId>>,
    answered_at: Option<Instant>,
}

impl Model {
    fn new(input: &mut Input<'_>) -> Self {
        let ordered = input.chance();
        let epochs = std::array::from_fn(|_| if ordered { input.count() } else { 0 });
        Self {
            record: PeerRecord::new(),
            now: Instant::now(),
            epochs,
            epoch: 0,
            next: 0,
            alive: BTreeMap::new(),
            link: None,
            welcomed: Vec::new(),
            probed: None,
            answered_at: None,
        }
    }

    fn step(&mut self, input: &mut Input<'_>) {
        match input.below(9) {
            0 | 1 => self.hello(input),
            2 => self.confirm(input),
            3 => self.end_probe(input.chance()),
            4 => self.lose(input),
            5 => self.now += Duration::from_millis(u64::from(input.byte()) * 10),
            6 => self.retire(),
            7 => self.record.observe(self.boot(input), input.generation()),
            _ => self.forget(),
        }
    }

    fn boot(&self, input: &mut Input<'_>) -> u128 {
        u128::from(input.below(BOOTS))
    }

    fn epoch(&self, boot: u128) -> u64 {
        let index = usize::try_from(boot).unwrap_or_else(|error| panic!("{error}"));
        self.epochs[index]
    }

    /// Simulates the `Hello` of an incoming handshake, or the `Welcome` of an outgoing one.
    fn hello(&mut self, input: &mut Input<'_>) {
        let boot = self.boot(input);
        let ours = input.chance();
        let generation = if ours {
            self.record.next_generation()
        } else {
            input.generation()
        };
        self.next += 1;
        let candidate = Candidate {
            connection: ConnectionId::new(self.next),
            boot,
            epoch: self.epoch(boot),
            rank: Rank {
                generation,
                dialer_is_smaller: input.chance(),
            },
        };
        if !ours {
            self.record.observe(boot, generation);
        }
        if !self.judge(&candidate) {
            return;
        }
        if ours || input.chance() {
            self.adopt(&candidate);
        } else if self.welcomed.len() < WELCOMED_MAX {
            self.welcomed.push(candidate);
        }
    }

    /// Simulates a `Confirm`, at which the acceptor validates the candidate again.
    fn confirm(&mut self, input: &mut Input<'_>) {
        if self.welcomed.is_empty() {
            return;
        }
        let index = usize::from(input.byte()) % self.welcomed.len();
        let candidate = self.welcomed.remove(index);
        match self.record.judge(&candidate, self.now) {
            Verdict::Admit => self.adopt(&candidate),
            Verdict::Refuse(refusal) if refusal.code == CloseCode::Superseded => {
                self.record.adopt_draining(&candidate);
                self.alive.insert(candidate.connection, candidate.boot);
                self.overflow();
            }
            Verdict::Refuse(_) => {}
            // No probe is actually sent, and the new connection has to retry.
            Verdict::Probe { .. } => {
                let closed = self.record.probe_ended(ProbeOutcome::Answered, self.now);
                assert!(closed.is_empty());
                self.answered_at = Some(self.now);
            }
        }
    }

    /// Returns whether the record admits `candidate`. Starts a probe if the record asks for one.
    fn judge(&mut self, candidate: &Candidate) -> bool {
        let before = self.record.clone();
        let verdict = self.record.judge(candidate, self.now);
        let incumbent = self.alive.values().next().copied();
        let restarted = incumbent.is_none_or(|boot| boot != candidate.boot);
        match verdict {
            Verdict::Admit => {
                assert!(
                    self.alive.is_empty() || !restarted,
                    "a restart was admitted without probing the existing connection"
                );
                assert_eq!(before, self.record, "`judge` must not modify the record");
                return true;
            }
            Verdict::Probe { incumbents } => {
                assert!(self.probed.is_none(), "two concurrent probes");
                assert!(restarted && !self.alive.is_empty());
                assert!(incumbents.iter().eq(self.alive_in_order().iter()));
                let rested = self
                    .answered_at
                    .is_none_or(|at| self.now - at >= PROBE_INTERVAL);
                assert!(rested, "more than one probe per second");
                self.probed = Some(incumbents);
            }
            Verdict::Refuse(refusal) => {
                assert_eq!(before, self.record, "`judge` must not modify the record");
                self.check_refusal(&refusal, candidate, restarted);
            }
        }
        false
    }

    /// Checks that a refusal has the right code and does not reject a genuine restart.
    fn check_refusal(&self, refusal: &AdmissionRefusal, candidate: &Candidate, restarted: bool) {
        if refusal.code.class() == CloseClass::RetryAfter {
            assert!(refusal.retry_after > Duration::ZERO && refusal.retry_after <= RETRY_AFTER);
        }
        match refusal.code {
            CloseCode::Superseded => {}
            CloseCode::DuplicateNode => {
                let same = candidate.epoch != 0 && candidate.epoch == self.epoch;
                let answered = self
                    .answered_at
                    .is_some_and(|at| self.now - at < PROBE_INTERVAL);
                assert!(restarted && !self.alive.is_empty() && (same || answered));
            }
            CloseCode::Busy => assert!(self.probed.is_some() && !self.alive.is_empty()),
            code => panic!("rules 5 to 7 never refuse with {code}"),
        }
    }

    fn adopt(&mut self, candidate: &Candidate) {
        let drained = self.record.adopt(candidate);
        assert_eq!(drained, self.link, "the previous link must drain");
        self.epoch = candidate.epoch;
        self.alive.insert(candidate.connection, candidate.boot);
        self.link = Some(candidate.connection);
        self.overflow();
        assert!(
            matches!(
                self.record.judge(candidate, self.now),
                Verdict::Refuse(refusal) if refusal.code == CloseCode::Superseded
            ),
            "the same rank was admitted twice"
        );
    }

    fn overflow(&mut self) {
        if let Some(closed) = self.record.overflow() {
            assert!(self.alive.remove(&closed).is_some() && Some(closed) != self.link);
        }
    }

    fn end_probe(&mut self, answered: bool) {
        let Some(asked) = self.probed.take() else {
            return;
        };
        if answered {
            let closed = self.record.probe_ended(ProbeOutcome::Answered, self.now);
            assert!(closed.is_empty(), "a responsive connection was closed");
            self.answered_at = Some(self.now);
            return;
        }
        let closed = self.record.probe_ended(ProbeOutcome::Silent, self.now);
        for connection in closed {
            assert!(
                asked.contains(&connection),
                "closed a connection that was not probed"
            );
            assert!(self.alive.remove(&connection).is_some());
            if self.link == Some(connection) {
                self.link = None;
            }
        }
        let is_any_kept = asked.iter().any(|asked| self.alive.contains_key(asked));
        assert!(!is_any_kept, "an unresponsive connection was kept");
    }

    fn lose(&mut self, input: &mut Input<'_>) {
        let known: Vec<_> = self.alive.keys().copied().collect();
        if known.is_empty() {
            return;
        }
        let connection = known[usize::from(input.byte()) % known.len()];
        let was_link = self.record.lost(connection);
        assert_eq!(was_link, self.link == Some(connection));
        self.alive.remove(&connection);
        if was_link {
            self.link = None;
        }
    }

    fn retire(&mut self) {
        assert_eq!(self.record.retire(), self.link.take());
        self.overflow();
    }

    fn forget(&mut self) {
        self.record.forget();
        self.answered_at = None;
    }

    /// Returns the link followed by the draining connections, in the record's order.
    fn alive_in_order(&self) -> Vec<ConnectionId> {
        let link = self.record.link().into_iter();
        link.chain(self.record.draining()).collect()
    }

    fn check(&self) {
        assert_eq!(self.record.link(), self.link);
        let mut known = self.alive_in_order();
        known.sort_unstable();
        assert!(
            known.iter().eq(self.alive.keys()),
            "the record must list exactly the open connections"
        );
        assert!(self.record.draining().count() <= DRAINING_MAX);
        let mut boots: Vec<_> = self.alive.values().collect();
        boots.dedup();
        assert!(boots.len() <= 1, "two incarnations are connected");
        assert_eq!(self.record.epoch(), self.epoch);
    }
}
