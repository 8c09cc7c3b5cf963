//! The results of the `upgrade` job, as a table and as JSON.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::options::UpgradeOptions;
use crate::cluster::Proof;
use crate::phase::Phase;
use crate::report::{Outcome, lasting_faults, millis, table};

/// The minimum percentage of the requested write rate that must be achieved. A run with too little
/// load proves nothing. The margin allows for clients waiting on a restarting node.
const LOAD_PERCENT: f64 = 90.0;

/// The raw results from which the report is built.
#[derive(Debug)]
pub(super) struct Findings {
    /// For each restart: the node ID, whether it was an upgrade, and the time taken.
    pub(super) steps: Vec<(u64, bool, Duration)>,
    pub(super) noticed: Option<Arc<Phase>>,
    pub(super) faults: Vec<String>,
    pub(super) reads_failed: Vec<String>,
    pub(super) proof: Proof,
}

/// The result of restarting one node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct StepReport {
    /// The node ID.
    pub node: u64,
    /// Whether the node was upgraded rather than rolled back.
    pub upgraded: bool,
    /// Time until the node had reconnected and caught up.
    pub took_ms: u64,
}

/// The results of the `upgrade` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct UpgradeReport {
    /// The commit or executable that the nodes started with.
    pub from: String,
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The restarts, in the order in which they happened.
    pub steps: Vec<StepReport>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Acknowledged writes per second.
    pub writes_per_second: f64,
    /// The requested number of writes per second.
    pub writes_wanted: u64,
    /// Descriptions of the writes that took over 5 s or had an attempt with an unknown outcome.
    pub writes_failed: Vec<String>,
    /// 99th percentile write latency.
    pub write_p99_ms: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Descriptions of the reads through another node that did not return the value just written.
    pub reads_failed: Vec<String>,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Descriptions of any other problems.
    pub other_faults: Vec<String>,
}

impl UpgradeReport {
    /// Builds the report from the results of the job's steps.
    pub(super) fn new(options: &UpgradeOptions, found: Findings) -> Self {
        let program = options.from_program.as_ref();
        let from = program.map(|program| program.display().to_string());
        let steps = found.steps.into_iter();
        let steps = steps.map(|(node, upgraded, took)| StepReport {
            node,
            upgraded,
            took_ms: millis(took),
        });
        let noticed = found.noticed.as_deref();
        Self {
            from: options.from.clone().or(from).unwrap_or_default(),
            nodes: options.nodes,
            groups: options.groups,
            steps: steps.collect(),
            writes_acked: found.proof.written,
            writes_per_second: noticed.map_or(0.0, Phase::writes_per_second),
            writes_wanted: options.rate,
            writes_failed: noticed.map(Phase::failed).unwrap_or_default(),
            write_p99_ms: noticed.map_or(0, |noticed| millis(noticed.p99())),
            writes_lost: found.proof.lost,
            reads_failed: found.reads_failed,
            digests_differ: found.proof.digests_differ,
            links_max: found.proof.links_max,
            other_faults: found.faults,
        }
    }
}

impl Outcome for UpgradeReport {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.other_faults.clone();
        if self.writes_per_second < self.writes_wanted as f64 * LOAD_PERCENT / 100.0 {
            faults.push(format!(
                "the load reached only {:.0} writes/s of the requested {}",
                self.writes_per_second, self.writes_wanted
            ));
        }
        faults.extend(self.writes_failed.iter().cloned());
        faults.extend(self.reads_failed.iter().cloned());
        faults.extend(lasting_faults(
            self.writes_lost,
            &self.digests_differ,
            self.links_max,
        ));
        faults
    }

    fn table(&self) -> String {
        let steps = self.steps.iter().map(|step| {
            let what = if step.upgraded {
                "upgraded"
            } else {
                "rolled back"
            };
            let name = format!("node {} {what}", step.node);
            (name, format!("{} ms", step.took_ms))
        });
        let (acked, failed, lost) = (
            self.writes_acked,
            self.writes_failed.len(),
            self.writes_lost,
        );
        let rate = format!("{:.0}, {} ms", self.writes_per_second, self.write_p99_ms);
        let rest = [
            (
                "writes acknowledged, failed, lost",
                format!("{acked}, {failed}, {lost}"),
            ),
            ("writes per second, p99 latency", rate),
            ("max links per node pair", self.links_max.to_string()),
        ];
        table(steps.chain(rest.map(|(name, value)| (name.to_owned(), value))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> UpgradeReport {
        UpgradeReport {
            from: "HEAD".to_owned(),
            nodes: 3,
            groups: 1,
            steps: Vec::new(),
            writes_acked: 1,
            writes_per_second: 450.0,
            writes_wanted: 500,
            writes_failed: Vec::new(),
            write_p99_ms: 1,
            writes_lost: 0,
            reads_failed: Vec::new(),
            digests_differ: Vec::new(),
            links_max: 1,
            other_faults: Vec::new(),
        }
    }

    #[test]
    fn each_check_fails_exactly_at_its_limit() {
        assert_eq!(report().faults(), Vec::<String>::new());
        let spoilt: [fn(&mut UpgradeReport); 7] = [
            |report| report.writes_per_second = 449.9,
            |report| report.writes_failed.push("late".to_owned()),
            |report| report.writes_lost = 1,
            |report| report.reads_failed.push("old".to_owned()),
            |report| report.digests_differ = vec![0],
            |report| report.links_max = 2,
            |report| {
                report
                    .other_faults
                    .push("did not shut down cleanly".to_owned())
            },
        ];
        for spoil in spoilt {
            let mut report = report();
            spoil(&mut report);
            assert_eq!(report.faults().len(), 1, "{report:?}");
        }
    }
}
