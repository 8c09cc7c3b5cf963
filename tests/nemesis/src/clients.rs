//! Clients that read, write and compare-and-swap the registers of every group through any live
//! node, and record the outcomes in a history.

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

use crate::cluster::{ClientAccess, Hosted, ServingNodes};
use crate::kv::{Change, Encoding, KvCommand, Order, Request, hashed};
use crate::trace::Trace;

/// The number of clients per group. With three, a read and two writes can overlap.
const CLIENTS: u64 = 3;
/// The maximum number of registers that clients use in one group.
const REGISTERS_MAX: u64 = 4;
/// Pairs of `(every, count)`: one change in `every` follows a burst of `count` writes to a register
/// that no client reads. The first burst exceeds `APPEND_CROWD_ENTRIES`, and the second is large
/// enough for proposals to be batched.
const BURSTS: [(u64, usize); 2] = [(256, APPEND_CROWD_ENTRIES + 8), (32, 6)];
/// The request timeout. It is longer than an election and shorter than many faults.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How much load the clients generate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The longest pause between two requests. Requests cost the simulation as much CPU time as
    /// they cost a real cluster.
    rest: Duration,
    /// The number of registers per group. It is small so that clients contend for each one.
    registers: u64,
}

impl Pace {
    /// The pace for a run with eight groups: about 2,000 requests a minute.
    pub(crate) const CALM: Self = Self {
        rest: Duration::from_millis(1_100),
        registers: REGISTERS_MAX,
    };
    /// The pace for a short run with few groups. A read follows each write within a second, while a
    /// deposed leader may not yet know that it was replaced.
    pub(crate) const BUSY: Self = Self {
        rest: Duration::from_millis(200),
        registers: 2,
    };
}

/// The rate and the kind of client requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) pace: Pace,
    /// The command encodings, which clients use in turn.
    pub(crate) encodings: &'static [Encoding],
}

/// State shared by all clients.
#[derive(Debug, Clone)]
struct Shared {
    serving: ServingNodes,
    history: Arc<Mutex<History>>,
    /// Descriptions of responses that do not match their request.
    mismatched: Arc<Mutex<Vec<String>>>,
    operations: Arc<AtomicU64>,
    trace: Trace,
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Clients {
    shared: Shared,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts the clients of all groups.
    pub(crate) fn start(
        serving: &ServingNodes,
        groups: &[GroupName],
        workload: Workload,
        seed: u64,
        trace: &Trace,
    ) -> Self {
        let shared = Shared {
            serving: serving.clone(),
            history: Arc::default(),
            mismatched: Arc::default(),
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
                    workload,
                    shared: shared.clone(),
                };
                tasks.push(tokio::spawn(client.run(stop.subscribe())));
            }
        }
        Self {
            shared,
            stop,
            tasks,
        }
    }

    /// Returns the number of requests started so far.
    pub(crate) fn started(&self) -> usize {
        lock(&self.shared.history).operations().len()
    }

    /// Stops the clients and waits for requests in flight. Returns the history and descriptions of
    /// any responses that did not match their request.
    ///
    /// # Panics
    ///
    /// If a client panicked.
    pub(crate) async fn finish(self) -> (History, Vec<String>) {
        self.stop.send_replace(true);
        for ended in join_all(self.tasks).await {
            if let Err(error) = ended {
                panic!("a client panicked: {error}");
            }
        }
        let history = lock(&self.shared.history).clone();
        let mismatched = lock(&self.shared.mismatched).clone();
        (history, mismatched)
    }
}

/// One client of one group.
struct Client {
    id: u64,
    number: u64,
    group: GroupName,
    rng: SmallRng,
    workload: Workload,
    /// The last value that this client saw in each register.
    known: [Option<u64>; REGISTERS_MAX as usize],
    shared: Shared,
}

impl Client {
    async fn run(mut self, stopped: watch::Receiver<bool>) {
        while !*stopped.borrow() {
            sleep(
                self.rng
                    .random_range(Duration::ZERO..self.workload.pace.rest),
            )
            .await;
            let Some((hosted, access)) = self.shared.serving.choose(&self.group, &mut self.rng)
            else {
                continue;
            };
            let register = self.rng.random_range(0..self.workload.pace.registers);
            let choice = self.rng.random_range(0..5);
            let action = match choice {
                _ if self.shared.serving.is_read_only() => Action::Read,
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
            let ticket = lock(&self.shared.history).begin(self.id, access.node, key, action);
            let begun = Instant::now();
            let outcome = match action {
                Action::Read => {
                    // All monotonic clocks run at the same rate here, so both policies are
                    // linearizable.
                    let lease = self.rng.random();
                    let policy = if lease {
                        ReadPolicy::LeaseRead
                    } else {
                        ReadPolicy::ReadIndex
                    };
                    self.read(&hosted, &access, register, policy).await
                }
                Action::Write(operation) => {
                    let change = Change::Write(operation);
                    self.change(
                        &hosted,
                        &access,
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
                    self.change(&hosted, &access, request).await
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
            self.shared.trace.record(format_args!(
                "client {} at node {}: {}/{register} {action:?} {outcome:?} in {:?}",
                self.id,
                access.node,
                self.group,
                begun.elapsed()
            ));
        }
    }

    /// Returns an operation number that is unique within the run.
    fn operation(&self) -> u64 {
        self.shared.operations.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn read(
        &self,
        hosted: &Hosted,
        access: &ClientAccess,
        register: u64,
        policy: ReadPolicy,
    ) -> Outcome {
        let mut down = access.down.clone();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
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

    /// Proposes a change, occasionally after a burst of other writes so that they form a batch.
    async fn change(&self, hosted: &Hosted, access: &ClientAccess, request: Request) -> Outcome {
        let mut bursts = BURSTS.into_iter();
        let burst = bursts.find(|&(every, _)| request.operation.is_multiple_of(every));
        let others = (0..burst.map_or(0, |(_, others)| others)).map(|_| {
            let operation = self.operation();
            let other = Request {
                operation,
                register: REGISTERS_MAX,
                change: Change::Write(operation),
            };
            self.propose(hosted, access, other)
        });
        let (_, outcome) = join(join_all(others), self.propose(hosted, access, request)).await;
        outcome
    }

    async fn propose(&self, hosted: &Hosted, access: &ClientAccess, request: Request) -> Outcome {
        let mut down = access.down.clone();
        let encodings = self.workload.encodings;
        let encoding = encodings[(request.operation % encodings.len() as u64) as usize];
        let options = RequestOptions::until(Instant::now() + REQUEST_TIMEOUT);
        let proposed = tokio::select! {
            biased;
            _ = down.wait_for(|&down| down) => return Outcome::Unknown,
            proposed = hosted.propose(request, encoding, options) => proposed,
        };
        let response = match proposed {
            Ok(response) => response.applied(),
            Err(error) => return outcome_of(&error),
        };
        // The meaning is the same in both application releases, so either command type will do.
        let meaning = KvCommand::<Order>::new(request, encoding).meaning();
        if (response.operation, response.meaning) != (request.operation, hashed(&meaning)) {
            let group = &self.group;
            let mismatched =
                format!("{group}: {request:?} ({encoding:?}) got the response {response:?}");
            lock(&self.shared.mismatched).push(mismatched);
        }
        match (request.change, response.took) {
            (Change::Write(_), _) => Outcome::Written,
            (Change::Swap { .. }, true) => Outcome::Swapped,
            (Change::Swap { .. }, false) => Outcome::KeptUnseen,
        }
    }
}

/// Returns the outcome of a command that failed with `error`.
const fn outcome_of(error: &RequestError) -> Outcome {
    if error.is_unknown() {
        Outcome::Unknown
    } else {
        Outcome::NotDone
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
