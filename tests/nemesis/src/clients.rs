//! Clients of all groups: they read, write and swap registers through whatever node is there, and note what
//! they were told.
//!
//! It must not know why nodes come and go.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{join, join_all};
use openraft::ReadPolicy;
use quicraft_checker::history::{Action, History, Key, Outcome};
use quicraft_manager::{GroupName, RequestError, RequestOptions};
use quicraft_transport::openraft_010::limits::APPEND_CROWD_ENTRIES;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::house::{Door, Doors, Hosted};
use crate::kv::{Change, KvCommand, Order, Request, Wording, hashed};
use crate::trace::Trace;

/// Clients of each group. Three, so that a read and two writes overlap.
const CLIENTS: u64 = 3;
/// The most registers of a group that clients use.
const REGISTERS_MAX: u64 = 4;
/// One change of so many comes behind so many other writes, to a register that nobody reads: more than the network
/// takes for a crowd, or more than go to a Raft one by one.
const CROWDS: [(u64, usize); 2] = [(256, APPEND_CROWD_ENTRIES + 8), (32, 6)];
/// How long a client waits for an answer at most. Longer than an election, shorter than many faults.
const PATIENCE: Duration = Duration::from_secs(4);

/// How busy clients are.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// How long a client rests between two requests at most. Each costs the simulation what it costs a cluster.
    rest: Duration,
    /// Registers of each group: few, so that clients meet at each of them.
    registers: u64,
}

impl Pace {
    /// For a day with eight groups: some 2,000 requests in a minute.
    pub(crate) const CALM: Self = Self {
        rest: Duration::from_millis(1_100),
        registers: REGISTERS_MAX,
    };
    /// For a short day with few groups: a read follows each write within the second in which a leader may
    /// not know yet that it has been replaced.
    pub(crate) const BUSY: Self = Self {
        rest: Duration::from_millis(200),
        registers: 2,
    };
}

/// What clients do, and how often.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Habits {
    pub(crate) pace: Pace,
    /// How they write commands, in turn.
    pub(crate) wordings: &'static [Wording],
}

/// What all clients share.
#[derive(Debug, Clone)]
struct Shared {
    doors: Doors,
    history: Arc<Mutex<History>>,
    /// Answers to another question than the one that was asked, in words.
    strange: Arc<Mutex<Vec<String>>>,
    operations: Arc<AtomicU64>,
    trace: Trace,
}

/// Clients that run.
#[derive(Debug)]
pub(crate) struct Clients {
    shared: Shared,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts the clients of all groups.
    pub(crate) fn start(
        doors: &Doors,
        groups: &[GroupName],
        habits: Habits,
        seed: u64,
        trace: &Trace,
    ) -> Self {
        let shared = Shared {
            doors: doors.clone(),
            history: Arc::default(),
            strange: Arc::default(),
            operations: Arc::default(),
            trace: trace.clone(),
        };
        let (stop, _) = watch::channel(false);
        let mut tasks = Vec::new();
        for (number, group) in (0..).zip(groups) {
            for each in 0..CLIENTS {
                let id = number * CLIENTS + each;
                let client = Client {
                    id,
                    number,
                    group: group.clone(),
                    rng: SmallRng::seed_from_u64(seed ^ (id << 16)),
                    known: [None; REGISTERS_MAX as usize],
                    habits,
                    shared: shared.clone(),
                };
                tasks.push(tokio::spawn(client.ask(stop.subscribe())));
            }
        }
        Self {
            shared,
            stop,
            tasks,
        }
    }

    /// How many requests have begun.
    pub(crate) fn asked(&self) -> usize {
        lock(&self.shared.history).operations().len()
    }

    /// Ends the clients after the requests that are under way. Returns what they were told, and what of
    /// it answers another question.
    ///
    /// # Panics
    ///
    /// If a client panicked.
    pub(crate) async fn finish(self) -> (History, Vec<String>) {
        self.stop.send_replace(true);
        for ended in join_all(self.tasks).await {
            if let Err(error) = ended {
                panic!("a client: {error}");
            }
        }
        let history = lock(&self.shared.history).clone();
        let strange = lock(&self.shared.strange).clone();
        (history, strange)
    }
}

/// One client of one group.
struct Client {
    id: u64,
    number: u64,
    group: GroupName,
    rng: SmallRng,
    habits: Habits,
    /// What it knows of each register.
    known: [Option<u64>; REGISTERS_MAX as usize],
    shared: Shared,
}

impl Client {
    async fn ask(mut self, stopped: watch::Receiver<bool>) {
        while !*stopped.borrow() {
            sleep(self.rng.random_range(Duration::ZERO..self.habits.pace.rest)).await;
            let Some((hosted, door)) = self.shared.doors.draw(&self.group, &mut self.rng) else {
                continue;
            };
            let register = self.rng.random_range(0..self.habits.pace.registers);
            let drawn = self.rng.random_range(0..5);
            let action = match drawn {
                _ if self.shared.doors.is_quiet() => Action::Read,
                0 | 1 => Action::Read,
                2 | 3 => Action::Write(self.operation()),
                _ => Action::Swap {
                    expected: self.known[register as usize],
                    new: self.operation(),
                },
            };
            let key = Key {
                group: self.number,
                number: register,
            };
            let ticket = lock(&self.shared.history).begin(self.id, door.node, key, action);
            let begun = Instant::now();
            let outcome = match action {
                Action::Read => {
                    // Clocks run equally fast here, so both promise the same.
                    let lease = self.rng.random();
                    let policy = if lease {
                        ReadPolicy::LeaseRead
                    } else {
                        ReadPolicy::ReadIndex
                    };
                    self.read(&hosted, &door, register, policy).await
                }
                Action::Write(operation) => {
                    let change = Change::Write(operation);
                    self.change(
                        &hosted,
                        &door,
                        Request {
                            operation,
                            register,
                            change,
                        },
                    )
                    .await
                }
                Action::Swap { expected, new } => {
                    let change = Change::Swap {
                        from: expected,
                        to: new,
                    };
                    let request = Request {
                        operation: new,
                        register,
                        change,
                    };
                    self.change(&hosted, &door, request).await
                }
            };
            lock(&self.shared.history).end(ticket, outcome);
            match (action, outcome) {
                (_, Outcome::Read(value)) => self.known[register as usize] = value,
                (Action::Write(new), Outcome::Written)
                | (Action::Swap { new, .. }, Outcome::Swapped) => {
                    self.known[register as usize] = Some(new);
                }
                _ => {}
            }
            self.shared.trace.note(format_args!(
                "client {} at node {}: {}/{register} {action:?} {outcome:?} in {:?}",
                self.id,
                door.node,
                self.group,
                begun.elapsed()
            ));
        }
    }

    /// A number that no other operation of the day has.
    fn operation(&self) -> u64 {
        self.shared.operations.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn read(
        &self,
        hosted: &Hosted,
        door: &Door,
        register: u64,
        policy: ReadPolicy,
    ) -> Outcome {
        let mut down = door.down.clone();
        let deadline = Instant::now() + PATIENCE;
        let read = tokio::select! {
            biased;
            _ = down.wait_for(|&down| down) => return Outcome::NotDone,
            read = hosted.read(policy, deadline) => read,
        };
        match read {
            Ok(_) => Outcome::Read(hosted.registers().value(register)),
            Err(_) => Outcome::NotDone,
        }
    }

    /// Asks for a change, now and then behind others with which it makes a batch.
    async fn change(&self, hosted: &Hosted, door: &Door, request: Request) -> Outcome {
        let mut crowds = CROWDS.into_iter();
        let crowd = crowds.find(|&(every, _)| request.operation.is_multiple_of(every));
        let others = (0..crowd.map_or(0, |(_, others)| others)).map(|_| {
            let operation = self.operation();
            let other = Request {
                operation,
                register: REGISTERS_MAX,
                change: Change::Write(operation),
            };
            self.propose(hosted, door, other)
        });
        let (_, outcome) = join(join_all(others), self.propose(hosted, door, request)).await;
        outcome
    }

    async fn propose(&self, hosted: &Hosted, door: &Door, request: Request) -> Outcome {
        let mut down = door.down.clone();
        let wordings = self.habits.wordings;
        let wording = wordings[(request.operation % wordings.len() as u64) as usize];
        let options = RequestOptions::until(Instant::now() + PATIENCE);
        let proposed = tokio::select! {
            biased;
            _ = down.wait_for(|&down| down) => return Outcome::Unknown,
            proposed = hosted.propose(request, wording, options) => proposed,
        };
        let answer = match proposed {
            Ok(answer) => answer.applied(),
            Err(error) => return fate(&error),
        };
        // In which release it was written does not matter: this is what they have in common.
        let meaning = KvCommand::<Order>::new(request, wording).meaning();
        if (answer.operation, answer.meaning) != (request.operation, hashed(&meaning)) {
            let group = &self.group;
            let strange = format!("{group}: {request:?}, {wording:?}, was answered {answer:?}");
            lock(&self.shared.strange).push(strange);
        }
        match (request.change, answer.took) {
            (Change::Write(_), _) => Outcome::Written,
            (Change::Swap { .. }, true) => Outcome::Swapped,
            (Change::Swap { .. }, false) => Outcome::KeptUnseen,
        }
    }
}

/// What a client knows of a command that has no result.
const fn fate(error: &RequestError) -> Outcome {
    if error.is_unknown() {
        Outcome::Unknown
    } else {
        Outcome::NotDone
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
