//! One client, which sends random requests to one group.

use std::sync::atomic::Ordering;

use futures_util::future::{join, join_all};
use openraft::ReadPolicy;
use quicraft_checker::history::{Action, Key, Outcome};
use quicraft_manager::{GroupName, RequestOptions};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::lapse::{Lapse, with_lapse};
use super::proposals::Proposal;
use super::{CLIENTS, REGISTERS_MAX, Shared, Workload, lock};
use crate::cluster::{ClientAccess, Hosted, Proposer};
use crate::kv::{Change, Encoding, KvCommand, Order, Request, Version, hashed};
use crate::ledger::REQUEST_TIMEOUT;

/// Triples of `(every, count, encoding)`: one change in `every` follows `count` writes to a register
/// that no client reads. Both bursts are large enough to make later proposals wait for the next
/// cycle.
const BURSTS: [(u64, usize, Option<Encoding>); 4] = [
    (256, 40, None),
    (32, 6, None),
    (23, 1, Some(Encoding::Unanswerable)),
    (29, 1, Some(Encoding::Lossy)),
];

/// One client of one group.
pub(super) struct Client {
    id: u64,
    group: GroupName,
    rng: SmallRng,
    workload: Workload,
    /// The last value that this client saw in each register.
    known: [Option<u64>; REGISTERS_MAX as usize],
    session: Option<Proposer>,
    /// The lapse with which the client makes its current requests.
    lapse: Option<Lapse>,
    shared: Shared,
}

impl Client {
    pub(super) fn new(
        id: u64,
        group: GroupName,
        seed: u64,
        workload: Workload,
        shared: Shared,
    ) -> Self {
        Self {
            id,
            group,
            rng: SmallRng::seed_from_u64(seed ^ (id << 16)),
            workload,
            known: [None; REGISTERS_MAX as usize],
            session: None,
            lapse: None,
            shared,
        }
    }

    pub(super) async fn run(mut self, stopped: watch::Receiver<bool>) {
        while !*stopped.borrow() {
            let pace = self.workload.pace;
            sleep(pace.rest(self.shared.started.elapsed(), &mut self.rng)).await;
            let register = self.rng.random_range(0..pace.registers);
            self.lapse = Lapse::choose(&mut self.rng);
            match self.rng.random_range(0..5) {
                _ if self.shared.read_only.load(Ordering::Relaxed) => self.read(register).await,
                0 | 1 => self.read(register).await,
                choice => self.change(register, choice == 4).await,
            };
        }
    }

    /// Returns an operation number that is unique within the run.
    fn operation(&self) -> u64 {
        self.shared.operations.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Runs `request` on a node. Returns `None` if the node crashes first, or the client drops it.
    async fn request<T>(
        &self,
        access: &ClientAccess,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        while_up(access, with_lapse(self.lapse, request)).await?
    }

    /// Runs `request`, and records its outcome in the history and the trace.
    async fn record(
        &self,
        node: u64,
        key: Key,
        action: Action,
        request: impl Future<Output = Outcome>,
    ) -> Outcome {
        let ticket = lock(&self.shared.history).begin(self.id, node, key, action);
        let begun = Instant::now();
        let outcome = request.await;
        lock(&self.shared.history).end(ticket, outcome);
        self.shared.trace.record(format_args!(
            "client {} at node {node}: {}/{} {action:?} {outcome:?} in {:?}",
            self.id,
            key.group,
            key.number,
            begun.elapsed()
        ));
        outcome
    }

    /// Reads a register. Returns `None` if no node hosts the group.
    async fn read(&mut self, register: u64) -> Option<()> {
        if self.workload.has_queries && self.rng.random() {
            let access = self.shared.serving.any(&mut self.rng)?;
            self.query_at(&Proposer::remote(&self.group, access)?, register)
                .await;
            return Some(());
        }
        let (hosted, access) = self.shared.serving.choose(&self.group, &mut self.rng)?;
        // All monotonic clocks run at the same rate here, so both policies are linearizable.
        let policy = if self.rng.random() {
            ReadPolicy::LeaseRead
        } else {
            ReadPolicy::ReadIndex
        };
        if let Outcome::Read(value) = self.read_at(&hosted, &access, register, policy).await {
            self.known[register as usize] = value;
        }
        Some(())
    }

    /// Reads a register at one node.
    pub(super) async fn read_at(
        &self,
        hosted: &Hosted,
        access: &ClientAccess,
        register: u64,
        policy: ReadPolicy,
    ) -> Outcome {
        let read = async {
            let read = hosted.read(policy, deadline(), |content| content.value(register));
            let value = self.request(access, read).await.flatten();
            value.map_or(Outcome::NotDone, Outcome::Read)
        };
        let key = Key {
            group: hosted.id(),
            number: register,
        };
        self.record(access.node, key, Action::Read, read).await
    }

    /// Reads a register with a query, at the node of `route`.
    pub(super) async fn query_at(&self, route: &Proposer, register: u64) -> Outcome {
        let query = async {
            let value = self
                .request(&route.access, route.query(register))
                .await
                .flatten();
            value.map_or(Outcome::NotDone, Outcome::Read)
        };
        let (group, number) = (route.group, register);
        self.record(
            route.access.node,
            Key { group, number },
            Action::Read,
            query,
        )
        .await
    }

    /// Returns the replicas that consider themselves the group's leader.
    pub(super) fn leaders(&self) -> Vec<(Hosted, ClientAccess)> {
        let mut hosting = self.shared.serving.hosting(&self.group);
        hosting.retain(|(hosted, access)| hosted.leads(access.node));
        hosting
    }

    /// Chooses the node and the route for the next change.
    async fn proposer(&mut self) -> Option<Proposer> {
        let is_usable = |session: &Proposer| !*session.access.down.borrow();
        if let Some(session) = self.session.take().filter(is_usable) {
            return Some(session);
        }
        let serving = &self.shared.serving;
        let proposer = if self.rng.random_ratio(1, 4) {
            Proposer::remote(&self.group, serving.any(&mut self.rng)?)?
        } else {
            // Real clients often remember the leader.
            let leader = self.leaders().choose(&mut self.rng).cloned();
            let leader = leader.filter(|_| self.rng.random());
            let (hosted, access) = leader.or_else(|| serving.choose(&self.group, &mut self.rng))?;
            Proposer::local(&hosted, access)
        };
        if !self.workload.has_sessions || !self.id.is_multiple_of(CLIENTS) {
            return Some(proposer);
        }
        let access = proposer.access.clone();
        self.request(&access, proposer.into_session(deadline()))
            .await?
            .ok()
    }

    /// Writes or swaps a register. Returns `None` if no node can propose to the group.
    async fn change(&mut self, register: u64, is_swap: bool) -> Option<()> {
        let proposer = self.proposer().await?;
        self.change_through(proposer, register, is_swap).await;
        Some(())
    }

    /// Writes or swaps a register through one node.
    pub(super) async fn change_through(
        &mut self,
        proposer: Proposer,
        register: u64,
        is_swap: bool,
    ) -> Outcome {
        let (new, expected) = (self.operation(), self.known[register as usize]);
        let (action, change) = if is_swap {
            let (from, to) = (expected, new);
            (Action::Swap { expected, new }, Change::Swap { from, to })
        } else {
            (Action::Write(new), Change::Write(new))
        };
        let request = Request {
            operation: new,
            register,
            change,
        };
        let key = Key {
            group: proposer.group,
            number: register,
        };
        let proposing = self.propose_after_burst(&proposer, request);
        let outcome = self
            .record(proposer.access.node, key, action, proposing)
            .await;
        if matches!(outcome, Outcome::Written | Outcome::Swapped) {
            self.known[register as usize] = Some(new);
        }
        // Open a new session now and then, so that the table evicts the old ones.
        let has_response = !matches!(outcome, Outcome::NotDone | Outcome::Unknown);
        if proposer.has_session() && has_response && self.rng.random_ratio(15, 16) {
            self.session = Some(proposer);
        }
        outcome
    }

    /// Proposes a change, occasionally after a burst of other writes so that they form a batch.
    async fn propose_after_burst(&self, proposer: &Proposer, request: Request) -> Outcome {
        let mut bursts = BURSTS.into_iter();
        let burst = bursts.find(|&(every, ..)| request.operation.is_multiple_of(every));
        let (_, count, encoding) = burst.unwrap_or_default();
        let others = (0..count).map(|_| {
            let operation = self.operation();
            let other = Request {
                operation,
                register: REGISTERS_MAX,
                change: Change::Write(operation),
            };
            self.propose(proposer, other, encoding)
        });
        let (_, outcome) = join(join_all(others), self.propose(proposer, request, None)).await;
        outcome
    }

    /// Returns the encoding for an operation, which is `wanted` if that is set and possible.
    fn encoding(&self, proposer: &Proposer, operation: u64, wanted: Option<Encoding>) -> Encoding {
        let encodings = self.workload.encodings;
        let in_turn = encodings[(operation % encodings.len() as u64) as usize];
        let is_upgraded =
            || proposer.access.manager.lowest_release() >= Some(Version::Two.number());
        match wanted.unwrap_or(in_turn) {
            _ if proposer.has_session() => Encoding::Plain,
            Encoding::Newer if self.workload.waits_for_upgrade && !is_upgraded() => Encoding::Plain,
            encoding => encoding,
        }
    }

    async fn propose(
        &self,
        proposer: &Proposer,
        request: Request,
        encoding: Option<Encoding>,
    ) -> Outcome {
        let Request {
            operation,
            register,
            change,
        } = request;
        let encoding = self.encoding(proposer, operation, encoding);
        // No client reads this register, so writing it twice does no harm.
        let may_repeat = register == REGISTERS_MAX && !proposer.is_exactly_once();
        let mut options = RequestOptions::until(deadline());
        options.idempotent = may_repeat;
        let proposing = proposer.propose(request, encoding, options);
        let applied = match self.request(&proposer.access, proposing).await {
            Some(Ok(response)) => response.applied().ok_or(Outcome::Unknown),
            Some(Err(error)) if !error.is_outcome_unknown() => Err(Outcome::NotDone),
            Some(Err(_)) | None => Err(Outcome::Unknown),
        };
        let outcome = match (applied, change) {
            (Err(outcome), _) => outcome,
            (Ok(_), Change::Write(_)) => Outcome::Written,
            (Ok(applied), Change::Swap { .. }) if applied.took => Outcome::Swapped,
            (Ok(_), Change::Swap { .. }) => Outcome::KeptUnseen,
        };
        let (group, mut proposals) = (proposer.group, lock(&self.shared.proposals));
        proposals.all.push(Proposal {
            group,
            operation,
            may_repeat,
            outcome,
            ended: Instant::now(),
        });
        // The meaning is the same in both application releases, so either command type will do.
        let meaning = hashed(&KvCommand::<Order>::new(request, encoding).meaning());
        if let Ok(applied) = applied
            && (applied.operation, applied.meaning) != (operation, meaning)
        {
            proposals.mismatched.push(format!(
                "group {group}: {request:?} ({encoding:?}) got the response {applied:?}"
            ));
        }
        outcome
    }
}

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

/// Runs `request` on a node. Returns `None` if the node crashes first.
pub(super) async fn while_up<T>(
    access: &ClientAccess,
    request: impl Future<Output = T>,
) -> Option<T> {
    let mut down = access.down.clone();
    tokio::select! {
        biased;
        _ = down.wait_for(|&down| down) => None,
        result = request => Some(result),
    }
}
