//! The registers as a state on disk, together with timers that clients set.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use quicraft::{Bookmark, Context, Digest, DurableStateMachine, StreamingStateMachine};
use quicraft_tests::lock;
use quicraft_transport::openraft_010::LargeValue;
use serde::{Deserialize, Serialize};

use super::api::apply;
use super::command::{KvCommand, Order};
use super::registers::Content;
use super::response::KvResponse;
use crate::cluster::WallClocks;
use crate::disk::{Power, StateFile, StateFiles};

/// A command of [`DurableRegisters`].
#[derive(Debug, Serialize, Deserialize)]
pub enum DurableCommand {
    /// Changes a register.
    Change(KvCommand<Order>),
    /// Sets the timer with this number to fire after a delay.
    Set(u64, Duration),
}

/// The response to a [`DurableCommand`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum DurableResponse {
    /// The result of a change.
    Changed(KvResponse),
    /// The time at which the new timer is due.
    Set(SystemTime),
}

/// The replicated data of [`DurableRegisters`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Timed {
    /// The registers.
    pub content: Content,
    /// The timers that have not fired, with the times at which they are due.
    pub pending: BTreeSet<(SystemTime, u64)>,
    /// How often each timer has been set, and how often it has fired.
    pub counts: BTreeMap<u64, (u32, u32)>,
    /// The time and the fencing token of the latest command or timer.
    latest: Option<(SystemTime, u64)>,
    /// A mix of all seeds, so that a comparison of replicas also compares their contexts.
    seeds: u64,
}

/// The surroundings of the states on one incarnation of a node.
#[derive(Debug, Clone)]
pub struct Surroundings {
    /// The node's state files.
    pub files: StateFiles,
    /// The node's power supply.
    pub power: Power,
    /// The true time, which is used only to detect violations.
    pub clocks: WallClocks,
    /// The violations that have been detected.
    pub problems: Arc<Mutex<Vec<String>>>,
}

/// The registers and the timers of one shard.
#[derive(Debug)]
pub struct DurableRegisters {
    /// The replicated data.
    pub data: Timed,
    bookmarks: Vec<Arc<[u8]>>,
    context: Context,
    file: StateFile,
    surroundings: Surroundings,
}

impl DurableRegisters {
    fn check(&self, holds: bool, problem: &str) {
        if !holds {
            let (context, now) = (&self.context, self.surroundings.clocks.now());
            lock(&self.surroundings.problems).push(format!("{problem} at {now:?}: {context:?}"));
        }
    }
}

impl StreamingStateMachine for DurableRegisters {
    type Command = DurableCommand;
    type Response = DurableResponse;
    type Checkpoint = Timed;

    fn observe(&mut self, context: &Context) {
        self.context = context.clone();
        let (time, token) = (context.time(), context.fencing_token());
        let earlier = self.data.latest.replace((time, token));
        let has_advanced = earlier.is_none_or(|it| it.0 < time && it.1 < token);
        self.check(has_advanced, "the time has not advanced");
        let is_past = time <= self.surroundings.clocks.latest();
        self.check(is_past, "the time is ahead of every correct clock");
        self.data.seeds ^= context.seed();
    }

    fn apply(&mut self, command: DurableCommand) -> io::Result<DurableResponse> {
        let (data, time) = (&mut self.data, self.context.time());
        let is_overdue = data.pending.first().is_some_and(|&(due, _)| due <= time);
        let response = match command {
            DurableCommand::Change(it) => {
                DurableResponse::Changed(apply(&mut data.content, &it, 0))
            }
            DurableCommand::Set(number, delay) => {
                data.pending.insert((time + delay, number));
                data.counts.entry(number).or_default().0 += 1;
                DurableResponse::Set(time + delay)
            }
        };
        self.check(!is_overdue, "a command has overtaken a timer");
        Ok(response)
    }

    fn next_timer(&self) -> io::Result<Option<SystemTime>> {
        Ok(self.data.pending.first().map(|&(due, _)| due))
    }

    fn on_timer(&mut self, context: &Context) -> io::Result<()> {
        let timer = self.data.pending.pop_first();
        let is_due = timer.is_some_and(|(due, _)| due <= context.time());
        self.check(is_due, "a timer has fired early");
        if let Some((_, number)) = timer {
            self.data.counts.entry(number).or_default().1 += 1;
        }
        Ok(())
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        Digest::of(&self.data).map(Some)
    }

    fn checkpoint(&self) -> io::Result<Timed> {
        Ok(self.data.clone())
    }

    fn save(data: Timed, output: &mut dyn Write) -> io::Result<()> {
        let encoded = LargeValue::encode(&data).and_then(LargeValue::verify);
        output.write_all(&encoded.map_err(io::Error::other)?)
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.data = LargeValue::decode_all(&bytes, |_| false).map_err(io::Error::other)?;
        Ok(())
    }
}

impl DurableStateMachine for DurableRegisters {
    type Settings = Surroundings;

    fn open(directory: &Path, surroundings: &Surroundings) -> io::Result<Self> {
        let file = surroundings.files.open(directory, &surroundings.power)?;
        let (data, bookmarks) = file.read();
        Ok(Self {
            data,
            bookmarks,
            context: Context::default(),
            file,
            surroundings: surroundings.clone(),
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.bookmarks.iter().map(|it| it.to_vec()).collect())
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        if bookmark.replaces_earlier() {
            self.bookmarks.clear();
        }
        self.bookmarks.push(bookmark.bytes().into());
        self.file.write((self.data.clone(), self.bookmarks.clone()))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }
}
