//! The results of the `bad-days` job, as a table and as JSON.

use serde::Serialize;

use super::options::BadDaysOptions;
use super::plan::{Action, Event};
use super::rest::{Holding, Rest};
use crate::cluster::Proof;
use crate::report::{Outcome, lasting_faults, millis, table};

/// The number of events of each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Happened {
    /// Number of SIGKILL signals sent.
    pub kills: usize,
    /// Number of SIGTERM signals sent.
    pub stops: usize,
    /// Number of SIGSTOP signals sent.
    pub pauses: usize,
    /// Number of SIGCONT signals sent.
    pub continues: usize,
    /// Number of restarts.
    pub restarts: usize,
}

impl Happened {
    fn count(events: &[Event]) -> Self {
        let mut happened = Self::default();
        for event in events {
            *match event.action {
                Action::Kill => &mut happened.kills,
                Action::Terminate => &mut happened.stops,
                Action::Pause => &mut happened.pauses,
                Action::Continue => &mut happened.continues,
                Action::Restart => &mut happened.restarts,
            } += 1;
        }
        happened
    }
}

/// The raw results from which the report is built.
#[derive(Debug)]
pub(super) struct Findings<'a> {
    pub(super) events: &'a [Event],
    pub(super) bad_stops: Vec<String>,
    pub(super) before: Holding,
    pub(super) rest: Rest,
    pub(super) proof: Proof,
    pub(super) flapped: bool,
}

/// The results of the `bad-days` job. Per-node lists are ordered by node ID.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct BadDaysReport {
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The seed for events, keys and values.
    pub seed: u64,
    /// Total number of events.
    pub events: usize,
    /// Number of events of each kind.
    pub happened: Happened,
    /// Milliseconds from the last event until the cluster was back at its baseline, or `None` on
    /// timeout.
    pub rested_ms: Option<u64>,
    /// A description of what was still missing at the timeout.
    pub missing: Option<String>,
    /// Number of connected links on each node.
    pub links: Vec<usize>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Whether a link was lost or replaced after the cluster had recovered.
    pub flapped: bool,
    /// Number of calls that were in flight at every poll after the last event.
    pub in_flight: u64,
    /// Live tasks on each node before the first event.
    pub tasks_before: Vec<u64>,
    /// Live tasks on each node after the last event. A leader has more tasks than a follower, so
    /// only the sums are comparable.
    pub tasks_after: Vec<u64>,
    /// Open file descriptors on each node before the first event.
    pub descriptors_before: Vec<u64>,
    /// Open file descriptors on each node after the last event.
    pub descriptors_after: Vec<u64>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome. Each was retried until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// Descriptions of the graceful shutdowns that failed.
    pub bad_stops: Vec<String>,
}

impl BadDaysReport {
    /// Builds the report from the results of the job's steps.
    pub(super) fn new(options: &BadDaysOptions, found: Findings<'_>) -> Self {
        let rest = found.rest;
        let links = rest.all.iter().map(|status| {
            let up = status.links.iter().filter(|link| link.connected);
            up.count()
        });
        Self {
            nodes: options.nodes,
            groups: options.groups,
            seed: options.seed,
            events: found.events.len(),
            happened: Happened::count(found.events),
            rested_ms: rest.took.map(millis),
            links: links.collect(),
            links_max: found.proof.links_max,
            flapped: found.flapped,
            in_flight: rest.in_flight,
            missing: rest.missing,
            tasks_before: found.before.tasks,
            tasks_after: rest.holding.tasks,
            descriptors_before: found.before.descriptors,
            descriptors_after: rest.holding.descriptors,
            writes_acked: found.proof.written,
            writes_unknown: found.proof.totals.unknown,
            retries: found.proof.totals.retries,
            writes_lost: found.proof.lost,
            digests_differ: found.proof.digests_differ,
            elections: found.proof.elections,
            bad_stops: found.bad_stops,
        }
    }
}

impl Outcome for BadDaysReport {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.bad_stops.clone();
        if let Some(missing) = &self.missing {
            faults.push(format!(
                "the cluster did not return to its baseline; missing: {missing}"
            ));
        }
        faults.extend(lasting_faults(
            self.writes_lost,
            &self.digests_differ,
            self.links_max,
        ));
        if self.flapped {
            faults.push("a link was lost or replaced after the faults had ended".to_owned());
        }
        faults
    }

    fn table(&self) -> String {
        let rested = self.rested_ms.map(|ms| format!("{ms} ms"));
        let Happened {
            kills,
            stops,
            pauses,
            continues,
            restarts,
        } = self.happened;
        let events = format!(
            "{}: {kills} kills, {stops} stops, {pauses} pauses, {continues} resumes, \
             {restarts} restarts",
            self.events
        );
        let pair = |before: &[u64], after: &[u64]| format!("{before:?} before, {after:?} after");
        table([
            ("events", events),
            (
                "back to baseline in",
                rested.unwrap_or_else(|| "TIMED OUT".to_owned()),
            ),
            ("links per node", format!("{:?}", self.links)),
            ("max links per node pair", self.links_max.to_string()),
            ("calls in flight", self.in_flight.to_string()),
            ("tasks", pair(&self.tasks_before, &self.tasks_after)),
            (
                "file descriptors",
                pair(&self.descriptors_before, &self.descriptors_after),
            ),
            ("writes acknowledged", self.writes_acked.to_string()),
            ("writes lost", self.writes_lost.to_string()),
            ("elections", self.elections.to_string()),
        ])
    }
}
