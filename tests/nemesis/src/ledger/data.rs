//! The replicated data of one shard, and the rules by which it changes.
//!
//! Release 2 applies commands differently, sets a timer when it is switched to, and adds a field to
//! its responses even before that.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quicraft::Context;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::oracle::{History, Oracle};
use super::record::Record;
use crate::kv::{Content, KvCommand, KvResponse, Order, Version, hashed};

/// The number and the delay of the timer that the switch to release 2 sets.
const SWITCH_TIMER: (u64, Duration) = (0, Duration::from_secs(1));

/// How long after a backlog of timers others may still be delayed.
const BACKLOG_ECHO: Duration = Duration::from_secs(1);

/// A command, with the true time at which its client sent it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Command {
    sent: SystemTime,
    action: Action,
}

impl Command {
    /// Creates a command that is about to be sent.
    pub fn new(action: Action) -> Self {
        let sent = Oracle::get().clocks.now();
        Self { sent, action }
    }
}

/// The change that a command makes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Action {
    /// Changes a register.
    Change(KvCommand<Order>),
    /// Sets the timer with this number to fire after a delay. It is proposed under a request ID.
    Set(u64, Duration),
    /// Changes nothing. It is proposed under the request ID of the timer with this number.
    Reuse(u64),
    /// Adds this many timers that are due immediately.
    Backlog(u32),
    /// Changes nothing, but uses up bandwidth.
    Ballast(Bytes),
    /// Appends a record.
    Append(Record),
}

/// A question that any node can ask.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Query {
    /// Asks for the value of a register.
    Register(u64),
    /// Asks how often the timer with this number has fired. There is no answer before it has.
    Fired(u64),
    /// Asks how many timers of all backlogs have fired.
    Backlogs,
    /// Asks for the number of records.
    Records,
}

/// The result of an [`Action`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The result of a change.
    Changed(KvResponse),
    /// The time at which the timer is due.
    Set(SystemTime),
    /// The number of timers in all backlogs so far.
    Backlog(u64),
    /// The command has changed nothing.
    Unchanged,
    /// The record has been appended.
    Appended {
        /// The number of the shard that has applied the command.
        shard: u32,
        /// The position of the record.
        position: usize,
    },
}

/// The response to a [`Command`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    /// The result.
    pub outcome: Outcome,
    /// The field that release 2 has added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    served_by: Option<String>,
}

/// A timer that has been set.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Timer {
    set: SystemTime,
    due: SystemTime,
    /// How often the timer has fired.
    pub fired: u32,
}

/// Bytes that make a snapshot span several datagrams.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Padding(Bytes);

impl Default for Padding {
    fn default() -> Self {
        Self(Bytes::from_static(&[b' '; 8 << 10]))
    }
}

/// The registers and the timers of one shard. Every commit of a durable state keeps a clone, so the
/// collections that grow with the run share their memory.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Ledger {
    padding: Padding,
    /// The registers.
    pub content: Content,
    /// The records, which only named shards have.
    pub records: Vec<Record>,
    /// All timers that have been set, by number.
    pub timers: RedBlackTreeMapSync<u64, Timer>,
    /// The timers that have not fired, with the times at which they are due.
    pending: RedBlackTreeSetSync<(SystemTime, u64)>,
    /// The number of timers in the backlog, and the time at which one of them last fired.
    backlog: (u32, Option<SystemTime>),
    /// The number of timers in all backlogs so far.
    backlog_total: u64,
    /// The log index of the switch to release 2.
    pub switched_at: Option<u64>,
    /// A hash of the state at that switch, and of the log index of every command since.
    audit: u64,
    history: History,
    /// The index and the time of the latest call of `observe`.
    #[serde(skip)]
    observed: Option<(u64, SystemTime)>,
    /// A value that only a simulated bug changes, from outside the state machine.
    pub flaw: Flaw,
}

impl Ledger {
    /// The [flaw](Self::flaw) that changes the digest, as a bug in `apply` does.
    pub const DIFFERENT: u64 = 1;
    /// The [flaw](Self::flaw) that makes the digest of a state on disk fail, as a damaged page does.
    pub const UNREADABLE: u64 = 2;

    /// Returns the release to which the state has been migrated.
    pub(crate) const fn release(&self) -> Version {
        match self.switched_at {
            Some(_) => Version::Two,
            None => Version::One,
        }
    }

    pub(crate) fn record_numbers(&self) -> Vec<u64> {
        self.records.iter().map(Record::number).collect()
    }

    /// Turns the ledger into the first state of a new shard, with this many bytes of padding or the
    /// default. That shard has its own time and its own events.
    pub(crate) fn into_seed(self, padding: Option<usize>) -> Self {
        let padding = padding.map(|bytes| Padding(vec![b' '; bytes].into()));
        Self {
            padding: padding.unwrap_or_default(),
            history: History::default(),
            ..self
        }
    }
}

/// A number that can be changed through a shared reference. It is 0 in an undamaged state.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Flaw(AtomicU64);

impl Flaw {
    /// Returns the number.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Changes the number in this state, but not in earlier copies of it.
    pub fn set(&self, flaw: u64) {
        self.0.store(flaw, Ordering::Relaxed);
    }
}

impl Clone for Flaw {
    fn clone(&self) -> Self {
        Self(self.get().into())
    }
}

impl Ledger {
    pub(super) fn query(&self, query: Query) -> Option<u64> {
        match query {
            Query::Register(register) => self.content.value(register),
            Query::Fired(timer) => Some(self.timers.get(&timer)?.fired.into()).filter(|&it| it > 0),
            Query::Backlogs => Some(self.backlog_total - u64::from(self.backlog.0)),
            Query::Records => Some(self.records.len() as u64),
        }
    }

    pub(super) fn observe(&mut self, context: &Context) {
        self.observed = Some((context.index(), context.time()));
    }

    pub(super) fn upgrade(&mut self, releases: RangeInclusive<u64>, context: &Context) {
        let (oracle, time) = (Oracle::get(), context.time());
        self.history.record(context, None);
        let is_observed = self.observed == Some((context.index(), time));
        oracle.check(
            is_observed,
            "an upgrade has not observed its context",
            context,
        );
        if releases.contains(&Version::Two.number()) {
            self.audit = hashed(&format!("{:?}", self.content.summary()));
            self.switched_at = Some(context.index());
            self.set_timer(SWITCH_TIMER.0, SWITCH_TIMER.1, context);
        }
    }

    /// Applies a command on a node that runs `version`.
    pub(super) fn apply(
        &mut self,
        command: Command,
        context: &Context,
        version: Version,
    ) -> Response {
        let (oracle, time) = (Oracle::get(), context.time());
        self.history.record(context, Some(command.sent));
        let is_overdue = self.next_timer().is_some_and(|due| due <= time);
        let has_backlog = self.backlog.0 > 0 || self.backlog.1 > Some(time - BACKLOG_ECHO);
        oracle.check(
            !is_overdue || (has_backlog && oracle.has_old_protocol),
            "a command has overtaken a timer",
            context,
        );
        if version == Version::Two && context.release() >= version.number() {
            self.audit = hashed(&format!("{} {}", self.audit, context.index()));
        }
        let outcome = match command.action {
            Action::Change(it) => Outcome::Changed(self.content.change(&it, self.audit)),
            Action::Set(number, delay) => Outcome::Set(self.set_timer(number, delay, context)),
            Action::Reuse(number) => {
                self.check_id_expired(number, context);
                Outcome::Unchanged
            }
            Action::Backlog(timers) => {
                self.backlog.0 += timers;
                self.backlog_total += u64::from(timers);
                Outcome::Backlog(self.backlog_total)
            }
            Action::Ballast(_) => Outcome::Unchanged,
            Action::Append(record) => {
                self.records.push(record);
                Outcome::Appended {
                    shard: context.shard().shard().unwrap_or_default(),
                    position: self.records.len() - 1,
                }
            }
        };
        let is_larger = version == Version::Two;
        let served_by = is_larger.then(|| "a node that runs release 2".to_owned());
        Response { outcome, served_by }
    }

    /// Checks that the request ID of the timer `number` is unused, or may have been forgotten.
    fn check_id_expired(&self, number: u64, context: &Context) {
        let oracle = Oracle::get();
        if let Some(timer) = self.timers.get(&number) {
            let has_expired = context.time() >= timer.set + oracle.retention;
            oracle.check(has_expired, "a request ID was applied twice", context);
        }
    }

    /// Sets a timer unless it exists, and returns when it is due.
    fn set_timer(&mut self, number: u64, delay: Duration, context: &Context) -> SystemTime {
        self.check_id_expired(number, context);
        if let Some(timer) = self.timers.get(&number) {
            return timer.due;
        }
        let set = context.time();
        let (due, fired) = (set + delay, 0);
        self.timers.insert_mut(number, Timer { set, due, fired });
        self.pending.insert_mut((due, number));
        due
    }

    pub(super) fn next_timer(&self) -> Option<SystemTime> {
        match self.backlog.0 {
            0 => self.pending.first().map(|&(due, _)| due),
            _ => Some(SystemTime::UNIX_EPOCH),
        }
    }

    pub(super) fn on_timer(&mut self, context: &Context) {
        if let Some(left) = self.backlog.0.checked_sub(1) {
            self.backlog = (left, Some(context.time()));
            return;
        }
        self.history.record(context, None);
        let timer = self.pending.first().copied();
        let is_due = timer.is_some_and(|(due, _)| due <= context.time());
        Oracle::get().check(is_due, "a timer has fired early", context);
        let Some((due, number)) = timer else {
            return;
        };
        self.pending.remove_mut(&(due, number));
        if let Some(timer) = self.timers.get_mut(&number) {
            timer.fired += 1;
        }
    }
}
