//! The results of the `rotate` job, as a table and as JSON.

use std::time::Duration;

use serde::Serialize;

use super::options::RotateOptions;
use super::step::Step;
use crate::cluster::Proof;
use crate::report::{Outcome, lasting_faults, millis, table};
use crate::status::Calls;

/// The minimum percentage of the requested call rate that must be achieved. A run with too little
/// load proves nothing.
const LOAD_PERCENT: f64 = 95.0;

/// The raw results from which the report is built.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) steps: Vec<(Step, Duration)>,
    pub(super) took: Duration,
    pub(super) before: Calls,
    pub(super) after: Calls,
    pub(super) elections: u64,
    pub(super) proof: Proof,
}

/// The result of one rotation step.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct StepReport {
    /// The credentials that the nodes received.
    pub step: &'static str,
    /// Time until every link used the new credentials.
    pub took_ms: u64,
}

/// The results of the `rotate` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct RotateReport {
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The steps, in the order in which they ran.
    pub steps: Vec<StepReport>,
    /// Time from the start of the first step to the end of the last.
    pub took_ms: u64,
    /// Number of successful calls between nodes during the rotation.
    pub calls: u64,
    /// Successful calls per second.
    pub calls_per_second: f64,
    /// The requested number of calls per second.
    pub calls_wanted: u64,
    /// Number of failed calls.
    pub calls_failed: u64,
    /// The highest call latency, in milliseconds.
    pub calls_slowest_ms: u64,
    /// The reason for the last failed call.
    pub last_failure: Option<String>,
    /// Number of elections in all groups during the rotation.
    pub elections: u64,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of write attempts that were retried.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links between any two nodes, excluding draining
    /// connections.
    pub links_max: u64,
}

impl RotateReport {
    /// Builds the report from the results of the job's steps.
    pub(super) fn new(options: &RotateOptions, found: Findings) -> Self {
        let (before, after) = (found.before, found.after);
        let calls = after.answered - before.answered;
        let steps = found.steps.into_iter().map(|(step, took)| StepReport {
            step: step.name(),
            took_ms: millis(took),
        });
        Self {
            nodes: options.nodes,
            groups: options.groups,
            steps: steps.collect(),
            took_ms: millis(found.took),
            calls,
            calls_per_second: calls as f64 / found.took.as_secs_f64(),
            calls_wanted: options.calls,
            calls_failed: after.failed - before.failed,
            calls_slowest_ms: after.slowest_ms,
            last_failure: after.last_failure,
            elections: found.elections,
            writes_acked: found.proof.written,
            retries: found.proof.totals.retries,
            writes_lost: found.proof.lost,
            digests_differ: found.proof.digests_differ,
            links_max: found.proof.links_max,
        }
    }
}

impl Outcome for RotateReport {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if self.calls_failed > 0 {
            let why = self.last_failure.as_deref().unwrap_or("no reason reported");
            faults.push(format!("{} calls failed ({why})", self.calls_failed));
        }
        if self.calls_per_second < self.calls_wanted as f64 * LOAD_PERCENT / 100.0 {
            faults.push(format!(
                "the load reached only {:.0} calls/s of the requested {}",
                self.calls_per_second, self.calls_wanted
            ));
        }
        if self.elections > 0 {
            faults.push(format!(
                "{} elections occurred, expected none",
                self.elections
            ));
        }
        if self.retries > 0 {
            faults.push(format!("{} writes had to be retried", self.retries));
        }
        faults.extend(lasting_faults(
            self.writes_lost,
            &self.digests_differ,
            self.links_max,
        ));
        faults
    }

    fn table(&self) -> String {
        let steps = self.steps.iter();
        let steps = steps.map(|step| (step.step, format!("{} ms", step.took_ms)));
        let calls = format!(
            "{}, {:.0} calls/s, max latency {} ms",
            self.calls, self.calls_per_second, self.calls_slowest_ms
        );
        let writes = (self.writes_acked, self.retries, self.writes_lost);
        table(steps.chain([
            ("calls between nodes", calls),
            ("calls failed", self.calls_failed.to_string()),
            ("elections", self.elections.to_string()),
            (
                "writes acknowledged, retried, lost",
                format!("{}, {}, {}", writes.0, writes.1, writes.2),
            ),
            ("max links per node pair", self.links_max.to_string()),
        ]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> RotateReport {
        RotateReport {
            nodes: 3,
            groups: 1,
            steps: Vec::new(),
            took_ms: 1,
            calls: 1,
            calls_per_second: 950.0,
            calls_wanted: 1_000,
            calls_failed: 0,
            calls_slowest_ms: 1,
            last_failure: None,
            elections: 0,
            writes_acked: 1,
            retries: 0,
            writes_lost: 0,
            digests_differ: Vec::new(),
            links_max: 1,
        }
    }

    #[test]
    fn each_check_fails_exactly_at_its_limit() {
        assert_eq!(report().faults(), Vec::<String>::new());
        let spoilt: [fn(&mut RotateReport); 7] = [
            |report| report.calls_per_second = 949.9,
            |report| report.calls_failed = 1,
            |report| report.elections = 1,
            |report| report.retries = 1,
            |report| report.writes_lost = 1,
            |report| report.digests_differ = vec![0],
            |report| report.links_max = 2,
        ];
        for spoil in spoilt {
            let mut report = report();
            spoil(&mut report);
            assert_eq!(report.faults().len(), 1, "{report:?}");
        }
    }
}
