//! Checks each event in a state machine against what no node can know: the true time, and what the
//! other replicas have done.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use quicraft::Context;
use quicraft_manager::GroupName;
use quicraft_tests::lock;
use serde::{Deserialize, Serialize};

use crate::cluster::{Features, WallClocks};

/// The limit on how far simultaneous events may move a shard's time: 10 ms for timers, and a
/// microsecond for each command.
const LEAD_MAX: Duration = Duration::from_millis(11);

thread_local! {
    /// A state in memory is created without arguments, so it cannot be given the oracle. A whole
    /// simulation runs on one thread.
    static ORACLE: RefCell<Option<Rc<Oracle>>> = const { RefCell::new(None) };
}

/// A shard, the time of its first event, and the time of its latest restore.
type Era = (GroupName, Option<SystemTime>, Option<SystemTime>);

/// The number of an event, and the fencing token of the event before it.
type Position = (u64, Option<u64>);

/// The seed and the fencing token of an event.
type Event = (u64, u64);

/// The knowledge that all replicas of a run share.
#[derive(Debug)]
pub struct Oracle {
    pub(super) clocks: WallClocks,
    /// How long request IDs are remembered.
    pub(super) retention: Duration,
    /// Whether the cluster starts before format 4, so that commands may overtake a backlog of timers.
    pub(super) has_old_protocol: bool,
    problems: Arc<Mutex<Vec<String>>>,
    /// Each event, as the first replica has applied it. There are several only where a
    /// history was allowed to fork.
    seeds: RefCell<BTreeMap<Era, BTreeMap<Position, BTreeSet<Event>>>>,
    /// The events from before [`Self::start_over`] or [`Self::lose_majority`], which replicas may still
    /// replay.
    former: RefCell<BTreeSet<Event>>,
    /// The shards that have lost their majority, each with the time of its latest restore before that.
    lost: RefCell<BTreeSet<(GroupName, Option<SystemTime>)>>,
    allows_forks: Cell<bool>,
    /// The highest fencing token that each shard has ever given out.
    tokens: RefCell<BTreeMap<GroupName, u64>>,
}

impl Oracle {
    /// Makes the states on this thread report their violations to `problems`.
    pub fn install(clocks: WallClocks, features: Features, problems: Arc<Mutex<Vec<String>>>) {
        ORACLE.set(Some(Rc::new(Self {
            clocks,
            retention: features.request_limits().0,
            has_old_protocol: features.has_old_protocol,
            problems,
            seeds: RefCell::default(),
            former: RefCell::default(),
            lost: RefCell::default(),
            allows_forks: Cell::new(false),
            tokens: RefCell::default(),
        })));
    }

    pub(crate) fn get() -> Rc<Self> {
        let oracle = ORACLE.with_borrow(Clone::clone);
        oracle.unwrap_or_else(|| panic!("this thread runs no simulated cluster"))
    }

    /// Returns whether `shard` has applied an event since it was restored or recovered.
    pub(crate) fn has_resumed(&self, shard: &GroupName) -> bool {
        let seeds = self.seeds.borrow();
        seeds.keys().any(|it| it.0 == *shard && it.2.is_some())
    }

    /// Lets the named shards of `set` continue from any earlier event, and lets their numbers be used
    /// again. They may have no event until long after a restore.
    pub(crate) fn start_over(&self, set: &str) {
        let mut tokens = self.tokens.borrow_mut();
        tokens.retain(|shard, _| shard.family() != set);
        let mut former = self.former.borrow_mut();
        self.seeds.borrow_mut().retain(|era, positions| {
            let is_in_set = era.0.family() == set;
            if is_in_set {
                former.extend(positions.values().flatten().copied());
            }
            !is_in_set
        });
    }

    /// Lets a repair commit the end of a survivor's log, which the lost majority may have replaced with
    /// later entries. Those events precede the change of `restored_at`, and keep their old tokens.
    pub(crate) fn lose_majority(&self, shard: &GroupName) {
        for ((name, _, restored_at), positions) in self.seeds.borrow_mut().iter_mut() {
            if name == shard {
                let events = std::mem::take(positions).into_values().flatten();
                self.former.borrow_mut().extend(events);
                self.lost.borrow_mut().insert((name.clone(), *restored_at));
            }
        }
    }

    /// Requires rising tokens again, because the repaired shards have applied their old entries.
    pub(crate) fn finish_repair(&self) {
        self.lost.borrow_mut().clear();
    }

    /// Sets whether a shard may continue from an earlier event, as after a restore of its majority.
    pub(crate) fn allow_forks(&self, is_allowed: bool) {
        self.allows_forks.set(is_allowed);
    }

    pub(super) fn check(&self, holds: bool, problem: &str, context: &Context) {
        if !holds {
            let now = self.clocks.now();
            lock(&self.problems).push(format!("{problem} at {now:?}: {context:?}"));
        }
    }
}

/// A summary of a replica's events. It is part of the replicated state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct History {
    events: u64,
    first: Option<SystemTime>,
    restored_at: Option<SystemTime>,
    /// The time and the fencing token of the latest event.
    latest: Option<(SystemTime, u64)>,
    /// The true time at which a command was sent, and the time that it got. It is the command whose
    /// lease would be the first to end early.
    strictest: Option<(SystemTime, SystemTime)>,
}

impl History {
    /// Records and checks an event. A command has the true time at which it was `sent`.
    pub(super) fn record(&mut self, context: &Context, sent: Option<SystemTime>) {
        let (oracle, time, token) = (Oracle::get(), context.time(), context.fencing_token());
        let earlier = self.latest.replace((time, token));
        let has_advanced = earlier.is_none_or(|it| it.0 < time && it.1 < token);
        oracle.check(has_advanced, "the time has not advanced", context);
        let is_past = time <= oracle.clocks.latest() + LEAD_MAX;
        oracle.check(is_past, "the time is ahead of every correct clock", context);
        if std::mem::replace(&mut self.restored_at, context.restored_at()) != self.restored_at {
            self.strictest = None;
        }
        self.check_pace(&oracle, context, sent);
        self.compare(&oracle, context, earlier.map(|(_, token)| token));
    }

    /// Checks that the time has passed at most 1 % faster than real time, since any earlier command.
    fn check_pace(&mut self, oracle: &Oracle, context: &Context, sent: Option<SystemTime>) {
        let time = context.time();
        let allowed_at = |now: SystemTime| {
            let (sent, got) = self.strictest?;
            Some(got + now.duration_since(sent).unwrap_or_default().mul_f64(1.01))
        };
        let slack = LEAD_MAX + oracle.clocks.wander();
        let early = allowed_at(oracle.clocks.now()).and_then(|it| time.duration_since(it).ok());
        if let Some(early) = early.filter(|&it| it > slack) {
            let problem = format!("a lease would end {} ms early", early.as_millis());
            oracle.check(false, &problem, context);
        }
        if let Some(sent) = sent.filter(|&sent| allowed_at(sent).is_none_or(|it| time < it)) {
            self.strictest = Some((sent, time));
        }
    }

    /// Checks that every replica has the same events, and that a new event has the highest token.
    fn compare(&mut self, oracle: &Oracle, context: &Context, previous_token: Option<u64>) {
        self.events += 1;
        self.first.get_or_insert(context.time());
        let (shard, seed) = (context.shard(), context.seed());
        let event = (seed, context.fencing_token());
        if oracle.former.borrow().contains(&event) {
            return;
        }
        let mut seeds = oracle.seeds.borrow_mut();
        let era = (shard.clone(), self.first, self.restored_at);
        let position = (self.events, previous_token);
        let known = seeds.entry(era).or_default().entry(position).or_default();
        if !known.insert(event) {
            return;
        }
        let mut tokens = oracle.tokens.borrow_mut();
        let highest = tokens.entry(shard.clone()).or_default();
        if !oracle.allows_forks.get() {
            oracle.check(known.len() == 1, "replicas have different events", context);
            let has_risen = *highest < context.fencing_token();
            let is_old = oracle
                .lost
                .borrow()
                .contains(&(shard.clone(), self.restored_at));
            oracle.check(has_risen || is_old, "a fencing token has fallen", context);
        }
        *highest = context.fencing_token().max(*highest);
    }
}
