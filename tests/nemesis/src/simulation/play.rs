//! Plays a simulation run and validates the result.

use std::collections::VecDeque;
use std::time::Duration;

use quicraft_manager::health::CopyStage;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use super::injector::{Durability, Incident, Injector, Promise, Violated};
use super::judge::{check_history, check_proposals, check_survivors};
use super::mistake::Mistake;
use super::observe::{LEADER_TIMEOUT, LINK_TIMEOUT, Observer};
use super::report::Report;
use super::schedule::{Disaster, Remedy, Schedule, Step};
use super::spec::{Kind, SimulationSpec, round};
use super::{answers, isolation, liveness, named, replicas};
use crate::clients::{Clients, NamedClients, Pace, TimerClients, Workload};
use crate::cluster::{CREATED, Cluster, Contents, Node, Plan, Tail, only_shard};
use crate::trace::{Datagram, Trace};

/// The time allowed for bootstrapping the cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the nodes are observed, in addition to after every step.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time for which clients continue after the faults.
const LOAD_AFTER_FAULTS: Duration = Duration::from_secs(5);
/// The time after the faults within which the membership must match what was requested.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(60);
/// The additional time for leaders to become even. The controller pauses for twenty times as long as
/// its latest transfer took, and a transfer during the faults may have taken its whole timeout of 5 s.
const BALANCE_PAUSE_MAX: Duration = Duration::from_secs(20 * 5);
/// How much longer clients may run to reach the minimum number of requests.
const EXTRA_LOAD_MAX: Duration = Duration::from_secs(60);
/// The time allowed for all tasks to end. quinn keeps a closed connection for three probe timeouts,
/// and treats a six-second pause as a six-second round trip.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after the last request within which all nodes must have the same state.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// One simulation run: a cluster and the faults to inject into it.
#[derive(Debug, Clone)]
pub struct Simulation {
    /// The configuration of the cluster.
    pub plan: Plan,
    /// The size and focus of the run.
    pub spec: SimulationSpec,
    /// The faults to inject.
    pub schedule: Schedule,
    /// Whether the report lists all events and datagrams.
    pub is_traced: bool,
}

impl Simulation {
    /// Plays the run. The current runtime must be single-threaded and have a paused clock.
    pub async fn play(&self) -> Report {
        let trace = Trace::new(self.is_traced);
        let mut cluster = Cluster::new(self.plan.clone());
        let datagrams = trace.clone();
        let record = move |from, to, bytes| datagrams.add(&Datagram { from, to, bytes });
        cluster.switch.observe(record);
        for node in 1..=self.plan.nodes {
            cluster.start(node);
        }
        let mut observer = Observer::new(&trace, self.plan.permanent_ids());
        let begun = if self.plan.managed {
            cluster.formed(FORMATION_TIMEOUT).await
        } else {
            self.led(&cluster, &mut observer).await
        };
        if !begun {
            observer.violate("the cluster did not form");
            observer.check(&cluster);
            return finish(Report::default(), &trace, observer);
        }
        trace.record("formed");
        cluster.nodes().for_each(|node| node.storage.flush_meta());
        let pace = match self.spec.kind {
            Kind::Whole => Pace::CALM,
            _ => Pace::BUSY,
        };
        let workload = Workload {
            pace,
            encodings: self.spec.kind.encodings(),
            // A node that is rolled back could not read a session's commands.
            has_sessions: self.spec.kind != Kind::Rollbacks,
            has_queries: self.plan.uses_api,
            // An application that does not wait stalls its old nodes, but must not lose writes.
            waits_for_upgrade: (round(self.plan.seed) / 2).is_multiple_of(2),
        };
        let mut clients = Clients::start(&cluster, workload, &trace);
        let features = self.plan.features;
        let mut timers = features
            .has_timers
            .then(|| TimerClients::start(&cluster, 0));
        let named = NamedClients::start(&cluster, &trace);
        let mut injector = Injector::new(cluster, named);
        let mut report = Report::default();
        let mut steps = VecDeque::from(self.schedule.steps());
        let mut played = Duration::ZERO;
        let mut durability = Durability::new(&self.plan.groups);
        let outage = loop {
            let (injector, observer) = (&mut injector, &mut observer);
            let faults = self.faults(&mut steps, &mut played, injector, observer, &trace);
            match faults.await {
                Some(Step::Disaster(disaster)) => {
                    let clients = (&mut clients, &mut timers);
                    if !survive(disaster, injector, clients, observer, &mut report).await {
                        break Err(());
                    }
                }
                Some(Step::Mistake(mistake)) => {
                    let clients = (&mut clients, &mut timers);
                    let checks = (&mut *observer, &mut durability, &mut report);
                    if Box::pin(make_mistake(mistake, injector, clients, checks, &trace))
                        .await
                        .is_err()
                    {
                        break Err(());
                    }
                }
                Some(Step::Outage(outage)) => break Ok(Some(outage)),
                _ => break Ok(None),
            }
        };
        let Ok(outage) = outage else {
            return finish(report, &trace, observer);
        };
        if features.has_releases
            && injector
                .cluster
                .nodes()
                .any(|it| it.manager.active_release() > 1)
        {
            injector.repairs.count("switched under faults");
        }
        if self.spec.kind == Kind::Commands || features.has_releases {
            injector.finish_upgrade();
        }
        injector.finish_protocol_upgrade();
        if let Some(outage) = outage {
            // A new shard might depend on the nodes that stay faulty.
            injector.named.set_racing(false);
            let checked = liveness::check(outage, &mut injector, &clients, &mut observer, &trace);
            report.served_after = checked.await;
            injector.named.set_racing(true);
        }
        let mut healed = heal(&mut injector, &mut observer, &trace).await;
        // Members cannot change while a shard that no node runs is waiting to be retired.
        if features.changes_shards {
            switch_release(&mut injector, &mut observer, false).await;
        }
        // Do this early: an interrupted change may have left a group without a voter that it needs.
        self.members(&mut injector, &mut observer).await;
        if self.plan.uses_api {
            switch_release(&mut injector, &mut observer, true).await;
        }
        // A table of few sessions makes some writes fail even in a healthy cluster.
        let serves_reliably = self.spec.kind == Kind::Node && !features.has_few_sessions;
        if serves_reliably {
            observer.healed = None;
            answers::check(&mut injector, &clients, &mut observer).await;
            healed = heal(&mut injector, &mut observer, &trace).await;
            self.members(&mut injector, &mut observer).await;
        }
        let settled = Instant::now();
        let rested = (settled + LOAD_AFTER_FAULTS).max(healed + LINK_TIMEOUT + CHECK_INTERVAL);
        watch(&mut injector, &mut observer, rested).await;
        observer.linked(&injector.cluster);
        if serves_reliably {
            isolation::check(&mut injector, &clients, &mut observer).await;
        }
        // Wait only while a group has no leader. The checker reports it if that lasts too long.
        while !observer.all_led && settled.elapsed() < LEADER_TIMEOUT + LOAD_AFTER_FAULTS {
            watch(
                &mut injector,
                &mut observer,
                Instant::now() + CHECK_INTERVAL,
            )
            .await;
        }
        // If leaders were missing for much of the run, clients spent it waiting and need more time.
        let enough = Instant::now() + EXTRA_LOAD_MAX;
        while clients.started() < self.requests_min() && Instant::now() < enough {
            watch(
                &mut injector,
                &mut observer,
                Instant::now() + CHECK_INTERVAL,
            )
            .await;
        }
        injector.named.set_racing(false);
        let (history, proposals) = clients.finish().await;
        trace.record("clients have ended");
        let requests = history.operations().len();
        if requests < self.requests_min() {
            observer.violate(format_args!(
                "only {requests} requests, too few for a meaningful run"
            ));
        }
        let mut timers_set = 0;
        if let Some(timers) = timers {
            let problems;
            (problems, timers_set) = timers.finish().await;
            problems.into_iter().for_each(|it| observer.violate(it));
        }
        if features.has_named_shards {
            Box::pin(named::check(&mut injector, &mut observer)).await;
        }
        self.equal(&mut injector, &mut observer).await;
        check_proposals(&injector.cluster, &proposals, &mut observer).await;
        if self.plan.uses_api {
            replicas::check(&injector.cluster, &mut observer).await;
            if features.has_named_shards {
                Box::pin(named::check_deletion(&mut injector, &mut observer)).await;
                injector.named.stop();
            }
            replicas::check_flaw(&injector.cluster, &mut observer).await;
            let problems = injector.cluster.problems();
            problems.into_iter().for_each(|it| observer.violate(it));
        }
        let cluster = &mut injector.cluster;
        let counts = [
            ("snapshots interrupted", cluster.interrupted_snapshots),
            ("timers", timers_set),
            ("backups", cluster.online_backups().len()),
        ];
        let counts = std::mem::take(&mut injector.repairs.counts)
            .into_iter()
            .chain(injector.named.counts())
            .chain(counts);
        let counts = counts.filter(|&(_, count)| count > 0);
        report.repairs = counts
            .map(|(what, count)| (what.to_owned(), count))
            .collect();
        cluster.close().await;
        drop((injector, clients));
        check_no_tasks_remain(&mut observer).await;
        check_history(&history, &mut report, &mut observer);
        finish(report, &trace, observer)
    }

    /// Waits until all groups, which are not yet managed, have leaders. Returns `false` on timeout.
    async fn led(&self, cluster: &Cluster, observer: &mut Observer) -> bool {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        while Instant::now() < deadline {
            sleep(CHECK_INTERVAL).await;
            observer.check(cluster);
            let open = |node: &Node| node.opened.all().len() == self.plan.groups.len();
            if observer.all_led && cluster.nodes().all(open) {
                return true;
            }
        }
        false
    }

    /// Returns the minimum number of requests for a meaningful run: 1,000 for 8 groups over 60
    /// seconds. Clients normally send about twice as many.
    fn requests_min(&self) -> usize {
        let seconds = usize::try_from(self.spec.seconds).unwrap_or(usize::MAX);
        self.plan.groups.len().saturating_mul(seconds) * 1_000 / (8 * 60)
    }

    /// Applies each step at its offset, until the fault phase ends or a disaster, a mistake or an
    /// outage is due, whose step is returned. `played` is the part of the phase that has passed.
    async fn faults(
        &self,
        steps: &mut VecDeque<(Duration, Step)>,
        played: &mut Duration,
        injector: &mut Injector,
        observer: &mut Observer,
        trace: &Trace,
    ) -> Option<Step> {
        let begin = Instant::now() - *played;
        let mut rng = SmallRng::seed_from_u64(self.plan.seed ^ 0x7461_696c);
        let end = begin + self.spec.lasts();
        let mut next_check = Instant::now();
        loop {
            let next = steps.front().map(|&(at, _)| begin + at);
            let next = next.filter(|&next| next < end);
            let wake = next.unwrap_or(end).min(next_check);
            let tail = [Tail::Kept, Tail::Torn, Tail::Lost][rng.random_range(0..3)];
            tokio::select! {
                biased;
                failed = injector.failure(tail) => {
                    trace.record(format_args!("node {failed} lost power: {tail:?}"));
                }
                () = sleep_until(wake) => {}
            }
            let now = Instant::now();
            while let Some(&(at, step)) = steps.front()
                && begin + at <= now
                && begin + at < end
            {
                steps.pop_front();
                trace.record(format_args!("{step:?}"));
                if let Step::Disaster(_) | Step::Mistake(_) | Step::Outage(_) = step {
                    *played = at;
                    return Some(step);
                }
                injector.play(step).await;
            }
            if now >= next_check {
                next_check = now + CHECK_INTERVAL;
            }
            tick(injector, observer);
            if self.spec.kind == Kind::Commands {
                observer.check_old_releases(&injector.cluster);
            }
            // A slow step may last beyond the end, which must not cost the run its last mistake.
            let is_due_mistake = |&(at, step): &(Duration, Step)| {
                matches!(step, Step::Mistake(_)) && begin + at < end
            };
            if Instant::now() >= end && !steps.iter().any(is_due_mistake) {
                return None;
            }
        }
    }

    /// Waits until all membership changes are complete.
    async fn members(&self, injector: &mut Injector, observer: &mut Observer) {
        const STEP: Duration = Duration::from_secs(2);
        let (deadline, mut paused) = (Instant::now() + MEMBERSHIP_TIMEOUT, Duration::ZERO);
        // Replicas are never spread evenly while shards come and go.
        injector.named.set_racing(!self.plan.features.has_factor);
        while !injector.settle() {
            if injector.awaits_only_leaders() {
                paused = BALANCE_PAUSE_MAX.min(paused + STEP);
            }
            if Instant::now() >= deadline + paused {
                observer.violate(format_args!(
                    "a membership change did not complete: {}",
                    injector.unsettled()
                ));
                break;
            }
            watch(injector, observer, Instant::now() + STEP).await;
        }
        injector.leave();
        injector.named.set_racing(true);
    }

    /// Waits until all nodes have the same state, then compares them.
    async fn equal(&self, injector: &mut Injector, observer: &mut Observer) {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            sleep(CHECK_INTERVAL).await;
            observer.check(&injector.cluster);
            let unequal = self.unequal(&injector.cluster).await;
            match unequal {
                None => break,
                Some(unequal) if Instant::now() >= deadline => {
                    observer.violate(unequal);
                    break;
                }
                Some(_) => {}
            }
        }
        observer.converged(&injector.cluster);
    }

    /// Describes the first group that differs between nodes or should be gone, if any.
    async fn unequal(&self, cluster: &Cluster) -> Option<String> {
        for node in cluster.nodes() {
            // The data of an interrupted transfer may still wait to be resumed.
            let mut copies = node.storage.watch().copies().into_iter();
            if let Some(copy) =
                copies.find(|it| matches!(it.stage, CopyStage::Saving | CopyStage::Loading))
            {
                return Some(format!(
                    "a copy on node {} has not ended: {copy:?}",
                    node.id
                ));
            }
            let mut permanent = self.plan.permanent_ids();
            let created = node
                .cluster_state()
                .groups
                .get(&only_shard(CREATED))
                .cloned();
            permanent.extend(created.map(|it| it.id));
            let mut stored = node.storage.groups().into_iter();
            // The named shards have a check of their own.
            let is_deleted = |id| !permanent.contains(&id) && named::number_of(id).is_none();
            if let Some(group) = stored.find(|id| is_deleted(id.get())) {
                return Some(format!(
                    "node {} keeps the log of deleted group {group}",
                    node.id
                ));
            }
        }
        for group in &self.plan.groups {
            let mut first = None;
            for node in cluster.nodes() {
                let Some(hosted) = node.opened.get(group) else {
                    return Some(format!("{group} is not open on node {}", node.id));
                };
                let applied = hosted.internals().map(|(it, _)| it.applied().0);
                let Some(content) = hosted.content().await else {
                    return Some(format!("{group} cannot be read on node {}", node.id));
                };
                let now = (applied, content.summary());
                match &first {
                    None => first = Some(now),
                    Some(first) if *first == now => {}
                    Some(first) => {
                        return Some(format!(
                            "{group}: node {} holds {now:?}, another {first:?}",
                            node.id
                        ));
                    }
                }
            }
        }
        None
    }
}

/// Lets a disaster strike, checks the history so far, and moves the clients to the new cluster.
/// Returns `false` if no new cluster could be built.
async fn survive(
    disaster: Disaster,
    injector: &mut Injector,
    (clients, timers): (&mut Clients, &mut Option<TimerClients>),
    observer: &mut Observer,
    report: &mut Report,
) -> bool {
    let Some(promise) = injector.destroy(disaster).await else {
        return true;
    };
    injector.named.interrupt();
    let (history, proposals) = clients.finish().await;
    check_history(&history, report, observer);
    let problems = timers.take().map(TimerClients::abort);
    problems
        .iter()
        .flatten()
        .for_each(|it| observer.violate(it));
    let rebuilt = match disaster.remedy {
        Remedy::Repair(other) => injector.repair_shards(disaster, other).await,
        _ => injector
            .rebuild(disaster)
            .await
            .map(|it| (it, Contents::new())),
    };
    for problem in injector.cluster.problems() {
        observer.violate(problem);
    }
    match rebuilt {
        Ok((contents, intact)) => {
            let everything = Promise::AcknowledgedBefore(Instant::now());
            check_survivors(&intact, &proposals, &everything, observer);
            check_survivors(&contents, &proposals, &promise, observer);
            observer.start_over();
            clients.resume(&injector.cluster, &contents);
            injector.named.resume();
            *timers = problems.map(|_| TimerClients::start(&injector.cluster, 1));
            true
        }
        Err(error) => {
            observer.violate(format_args!("{disaster:?} failed: {error:?}"));
            false
        }
    }
}

/// Heals the cluster, and lets the operator make a mistake. The clients pause from the moment at which
/// writes may be lost until the cluster is healthy again.
async fn make_mistake(
    mistake: Mistake,
    injector: &mut Injector,
    (clients, timers): (&mut Clients, &mut Option<TimerClients>),
    (observer, durability, report): (&mut Observer, &mut Durability, &mut Report),
    trace: &Trace,
) -> Result<(), Violated> {
    // Only replicas that run the same release are compared, and only they switch their protocol.
    let features = injector.cluster.plan().features;
    if features.has_releases && (mistake.damage.is_some() || features.has_old_protocol) {
        injector.finish_upgrade();
    }
    injector.finish_protocol_upgrade();
    // New shards cause moves, which could copy the damaged replica before any comparison has found it.
    injector.named.set_racing(mistake.damage.is_none());
    let deadline = heal(injector, observer, trace).await + MEMBERSHIP_TIMEOUT;
    while let Some(trouble) = injector.trouble() {
        if Instant::now() >= deadline {
            observer.violate(format_args!("the cluster does not heal: {trouble}"));
            observer.check(&injector.cluster);
            return Err(Violated);
        }
        injector.finish_protocol_switch();
        watch(injector, observer, Instant::now() + 5 * CHECK_INTERVAL).await;
    }
    let mut incident = Incident::new(mistake, injector, observer, durability, trace);
    incident.strike().await?;
    let (history, proposals) = clients.finish().await;
    let timer_problems = timers.take().map(TimerClients::abort);
    let outcome = incident.play(&proposals).await;
    check_history(&history, report, observer);
    for problem in timer_problems.iter().flatten() {
        observer.violate(problem);
    }
    observer.healed = None;
    clients.resume(&injector.cluster, &outcome?);
    injector.named.resume();
    *timers = timer_problems.map(|_| TimerClients::start(&injector.cluster, durability.mistakes));
    Ok(())
}

/// Waits until all nodes have switched to the release and the protocol that they all run by now.
async fn switch_release(injector: &mut Injector, observer: &mut Observer, is_settled: bool) {
    let deadline = Instant::now() + MEMBERSHIP_TIMEOUT;
    while !injector.finish_switch(is_settled) {
        if Instant::now() >= deadline {
            return observer.violate("the cluster has not finished its switch");
        }
        watch(injector, observer, Instant::now() + CHECK_INTERVAL).await;
    }
}

/// Observes the cluster until `until`.
async fn watch(injector: &mut Injector, observer: &mut Observer, until: Instant) {
    while Instant::now() < until {
        tokio::select! {
            biased;
            // The node lost power just as the faults were healed.
            failed = injector.failure(Tail::Kept) => injector.cluster.start(failed),
            () = sleep(CHECK_INTERVAL) => {}
        }
        tick(injector, observer);
    }
}

/// Ends all faults, waits for their effects to pass, and returns the time at which they have.
async fn heal(injector: &mut Injector, observer: &mut Observer, trace: &Trace) -> Instant {
    injector.heal();
    watch(injector, observer, injector.drained).await;
    trace.record("healed");
    *observer.healed.insert(Instant::now())
}

/// Advances the clocks, lets the operator repair damage, and observes the cluster.
fn tick(injector: &mut Injector, observer: &mut Observer) {
    injector.cluster.tick();
    injector.follow_cancellations();
    // The shards of a faulty release are meant to fail, and only the rollback repairs them.
    let mut problems = if injector.cluster.nodes().any(|node| node.cannot_load) {
        Vec::new()
    } else {
        injector.repair()
    };
    problems.extend(injector.watch_tolerance());
    problems.extend(injector.watch_read_replicas());
    problems.extend(injector.watch_protocol());
    problems.extend(injector.watch_cancellations());
    if injector.cluster.plan().features.has_releases {
        problems.extend(injector.watch_releases());
    }
    for problem in problems {
        observer.violate(problem);
    }
    observer.check(&injector.cluster);
}

/// Checks that no task outlives the nodes.
async fn check_no_tasks_remain(observer: &mut Observer) {
    let alive = || Handle::current().metrics().num_alive_tasks();
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while alive() > 0 && Instant::now() < deadline {
        sleep(CHECK_INTERVAL).await;
    }
    if alive() > 0 {
        observer.violate(format_args!("{} tasks outlived their nodes", alive()));
    }
}

fn finish(mut report: Report, trace: &Trace, observer: Observer) -> Report {
    report.elections = observer.elections;
    report.violations = observer.violations;
    (report.hash, report.events) = trace.finish();
    report
}
