//! The results of the failover demo, as a table and as JSON.

use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use serde::Serialize;

use super::change::Changes;
use super::drill::Drill;
use super::load::{Finished, Totals};
use super::observed::Observed;
use super::options::Options;
use super::phase::Phase;
use super::readback::Readback;

/// The results of a job, in the forms shown to the user.
pub trait Outcome {
    /// Returns a description of each problem found. The list is empty if all checks passed.
    fn faults(&self) -> Vec<String>;

    /// Formats the results as a human-readable table.
    fn table(&self) -> String;

    /// Formats the results as one JSON object.
    ///
    /// # Errors
    ///
    /// Returns any error from the serializer.
    fn json(&self) -> serde_json::Result<String>;
}

/// The results of the failover demo. Field names give the unit of time. The failover fields are
/// `None` if no node was killed.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The openraft version that the nodes ran.
    pub openraft: &'static str,
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// Number of concurrent clients.
    pub clients: usize,
    /// Size of each value, in bytes.
    pub value_bytes: usize,
    /// The seed for keys and values.
    pub seed: u64,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome, because the response was missing or
    /// inconclusive. Each was retried with the same value until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of writes immediately read back through another node during membership changes.
    pub reads: u64,
    /// Number of those reads that did not return the written value within 5 s.
    pub reads_failed: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_per_pair: u64,
    /// Number of leaders killed.
    pub leader_kills: u64,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// Acknowledged writes per second, averaged over the whole run including the outage.
    pub writes_per_second: f64,
    /// Median write latency, including retries.
    pub p50_ms: f64,
    /// 99th percentile write latency, including retries.
    pub p99_ms: f64,
    /// The ID of the killed node.
    pub killed_node: Option<u64>,
    /// Number of groups that the killed node led.
    pub groups_led_by_killed: Option<usize>,
    /// Time from the kill to a group's next write, at the 95th percentile of the killed node's
    /// groups.
    pub failover_p95_ms: Option<u64>,
    /// Time from the kill to a group's next write, for the slowest of the killed node's groups.
    pub failover_max_ms: Option<u64>,
    /// Time that the slowest peer took to admit the restarted node, from the first packet.
    pub admitted_ms: Option<u64>,
    /// Time from the start of the restarted node's transport until it had links to all peers.
    pub linked_ms: Option<u64>,
    /// Time from the restart until the node had applied every entry committed before the restart.
    pub recovered_ms: Option<u64>,
    /// Time from starting the first new process until the leaders were spread across all nodes.
    pub grow_seconds: Option<f64>,
    /// Time until the last removed node learned of its removal.
    pub shrink_seconds: Option<f64>,
    /// Number of writes during the rolling restart.
    pub rolling_restart_writes: Option<u64>,
    /// Writes per second during the rolling restart.
    pub rolling_restart_writes_per_second: Option<f64>,
    /// Number of writes during the rolling restart that took over 5 s or had an attempt with an
    /// unknown outcome.
    pub rolling_restart_failed_writes: Option<u64>,
    /// 99th percentile write latency during the rolling restart.
    pub rolling_restart_p99_ms: Option<f64>,
    /// Descriptions of any other problems.
    #[serde(skip)]
    pub faults: Vec<String>,
}

impl Report {
    /// Builds the report from the results of the job's steps.
    pub fn new(
        options: &Options,
        finished: &Finished,
        drill: Option<&Drill>,
        changes: Option<&Changes>,
        observed: &Observed,
        digests_differ: Vec<u64>,
        readback: &Readback,
    ) -> Self {
        let totals = &finished.totals;
        let quantile = |quantile| rounded(totals.latency.value_at_quantile(quantile) as f64 / 1e3);
        let slowest = drill
            .is_some()
            .then(|| finished.failovers.iter().max())
            .flatten();
        let restarts = changes.and_then(|changes| changes.restarts.as_deref());
        let seconds = finished.took.as_secs_f64().max(f64::MIN_POSITIVE);
        Self {
            openraft: options.openraft.name(),
            nodes: options.nodes,
            groups: options.groups,
            clients: options.clients,
            value_bytes: options.value_bytes,
            seed: options.seed,
            writes_acked: totals.acknowledged,
            writes_unknown: totals.unknown,
            retries: totals.retries,
            reads: totals.reads,
            reads_failed: totals.reads_failed.len() as u64,
            writes_lost: readback.lost.len() as u64,
            digests_differ,
            links_per_pair: observed.links_max(),
            leader_kills: u64::from(drill.is_some()),
            elections: observed.elections(),
            writes_per_second: rounded(totals.acknowledged as f64 / seconds),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            killed_node: drill.map(|drill| drill.node),
            groups_led_by_killed: drill.map(|drill| drill.led.len()),
            failover_p95_ms: percentile(&finished.failovers, 95).map(millis),
            failover_max_ms: slowest.copied().map(millis),
            admitted_ms: drill.map(|drill| millis(drill.admitted)),
            linked_ms: drill.map(|drill| millis(drill.linked)),
            recovered_ms: drill.map(|drill| millis(drill.recovered)),
            grow_seconds: changes.and_then(|it| it.grew).map(seconds_of),
            shrink_seconds: changes.and_then(|it| it.shrank).map(seconds_of),
            rolling_restart_writes: restarts.map(|it| it.writes()),
            rolling_restart_writes_per_second: restarts.map(|it| rounded(it.writes_per_second())),
            rolling_restart_failed_writes: restarts.map(|it| it.failed().len() as u64),
            rolling_restart_p99_ms: restarts.map(|it| rounded(it.p99().as_secs_f64() * 1e3)),
            faults: faults(totals, changes),
        }
    }
}

impl Outcome for Report {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let lost = lasting_faults(self.writes_lost, &self.digests_differ, self.links_per_pair);
        lost.into_iter()
            .chain(self.faults.iter().cloned())
            .collect()
    }

    fn table(&self) -> String {
        let mut rows = Vec::new();
        let mut row = |name: &'static str, value: String| rows.push((name, value));
        row("nodes, groups", format!("{}, {}", self.nodes, self.groups));
        row("writes acknowledged", self.writes_acked.to_string());
        row("writes lost", self.writes_lost.to_string());
        row(
            "state digests",
            if self.digests_differ.is_empty() {
                "equal on all nodes".to_owned()
            } else {
                format!("DIFFERENT in groups {:?}", self.digests_differ)
            },
        );
        row("max links per node pair", self.links_per_pair.to_string());
        row(
            "writes per second",
            format!("{:.0}", self.writes_per_second),
        );
        row(
            "write latency p50, p99",
            format!("{} ms, {} ms", self.p50_ms, self.p99_ms),
        );
        row(
            "retries",
            format!(
                "{}, {} with unknown outcome",
                self.retries, self.writes_unknown
            ),
        );
        row("elections", self.elections.to_string());
        if let (Some(node), Some(groups)) = (self.killed_node, self.groups_led_by_killed) {
            let time = |time: Option<u64>| time.map_or_else(String::new, |ms| format!("{ms} ms"));
            row("killed", format!("node {node}, which led {groups} groups"));
            row("failover time, p95 of groups", time(self.failover_p95_ms));
            row("failover time, slowest group", time(self.failover_max_ms));
            row("restarted node admitted in", time(self.admitted_ms));
            row("restarted node fully linked in", time(self.linked_ms));
            row("restarted node caught up in", time(self.recovered_ms));
        }
        if self.reads > 0 {
            let reads = format!("{}, {} failed", self.reads, self.reads_failed);
            row("reads through another node", reads);
        }
        if let Some(seconds) = self.grow_seconds {
            row("nodes added in", format!("{seconds} s"));
        }
        if let Some(seconds) = self.shrink_seconds {
            row("nodes removed in", format!("{seconds} s"));
        }
        if let (Some(writes), Some(rate), Some(failed), Some(p99)) = (
            self.rolling_restart_writes,
            self.rolling_restart_writes_per_second,
            self.rolling_restart_failed_writes,
            self.rolling_restart_p99_ms,
        ) {
            let text = format!("{writes} writes, {rate} writes/s, {failed} failed, p99 {p99} ms");
            row("during rolling restart", text);
        }
        table(rows)
    }
}

pub(crate) fn seconds_of(time: Duration) -> f64 {
    rounded(time.as_secs_f64())
}

/// Describes the failures during membership changes and restarts, with one example of each kind
/// that clients saw.
fn faults(totals: &Totals, changes: Option<&Changes>) -> Vec<String> {
    let mut faults = changes.map_or_else(Vec::new, |changes| changes.faults.clone());
    if let Some(example) = totals.reads_failed.first() {
        let count = totals.reads_failed.len();
        faults.push(format!("{count} reads failed; first failure: {example}"));
    }
    let restarts = changes.and_then(|changes| changes.restarts.as_deref());
    let failed = restarts.map_or_else(Vec::new, Phase::failed);
    if let Some(example) = failed.first() {
        let count = failed.len();
        faults.push(format!(
            "{count} writes failed during the rolling restart; first failure: {example}"
        ));
    }
    faults
}

/// Checks the invariants common to all jobs: no lost writes, equal digests, and one link per pair
/// of nodes.
pub(super) fn lasting_faults(
    writes_lost: u64,
    digests_differ: &[u64],
    links_max: u64,
) -> Vec<String> {
    let mut faults = Vec::new();
    if writes_lost > 0 {
        faults.push(format!("{writes_lost} acknowledged writes were lost"));
    }
    if !digests_differ.is_empty() {
        faults.push(format!(
            "the digests of groups {digests_differ:?} differ between nodes"
        ));
    }
    if links_max != 1 {
        faults.push(format!(
            "a pair of nodes had {links_max} simultaneous links, expected 1"
        ));
    }
    faults
}

/// Returns the smallest value that is at least as large as `percent` percent of `values`.
fn percentile(values: &[Duration], percent: usize) -> Option<Duration> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.checked_sub(1)?).copied()
}

/// Formats pairs of name and value as a table.
pub(crate) fn table(rows: impl IntoIterator<Item = (impl Into<String>, String)>) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    for (name, value) in rows {
        table.add_row([name.into(), value]);
    }
    table.to_string()
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Rounds to two decimal places, which already exceeds the precision of the measurements.
fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_occurred() {
        let values: Vec<Duration> = (1..=20).map(Duration::from_millis).collect();
        assert_eq!(percentile(&values, 95), Some(Duration::from_millis(19)));
        assert_eq!(percentile(&values, 100), Some(Duration::from_millis(20)));
        assert_eq!(percentile(&values[..1], 95), Some(values[0]));
        assert_eq!(percentile(&[], 95), None);
    }
}
