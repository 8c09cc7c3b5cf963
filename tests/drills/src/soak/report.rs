//! The results of the `soak` job: a table, JSON, and a directory with the report, plots and
//! samples.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use super::lines::{Line, Lines};
use super::plan::{Action, Event};
use super::sample::{NodeSample, Sample};
use super::verdict::Growth;
use super::{Happened, SoakOptions};
use crate::cluster::Observed;
use crate::error::{ClusterError, file};
use crate::mixed::Served;
use crate::report::{Rows, Summary, lasting_faults, millis};

/// Maximum number of lost keys listed in the report.
const NAMED: usize = 5;

/// The raw results from which the report is built.
#[derive(Debug)]
pub(super) struct Findings<'a> {
    pub(super) happened: Happened,
    pub(super) faults: Vec<String>,
    pub(super) served: Served,
    pub(super) samples: &'a [Sample],
    pub(super) snapshots: u64,
    pub(super) growth: Vec<Growth>,
    pub(super) rest: Result<Duration, String>,
    pub(super) observed: &'a Observed,
    pub(super) elections: u64,
    pub(super) digests_differ: Vec<u64>,
    pub(super) keys: usize,
    pub(super) lost: Vec<String>,
}

/// The results of the `soak` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct SoakReport {
    /// Duration of the load, in minutes.
    pub minutes: f64,
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The seed for events, keys and values.
    pub seed: u64,
    /// Number of events of each kind.
    pub happened: Happened,
    /// Number of samples taken.
    pub samples: usize,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of acknowledged writes with a large value.
    pub writes_large: u64,
    /// Number of completed reads. All reads are linearizable.
    pub reads: u64,
    /// Number of reads that did not return the last acknowledged value.
    pub reads_wrong: u64,
    /// Number of write attempts that were retried.
    pub retries: u64,
    /// Number of retried attempts whose outcome is unknown.
    pub unknown: u64,
    /// Median latency of reads and writes.
    pub p50_ms: f64,
    /// 99th percentile latency of reads and writes.
    pub p99_ms: f64,
    /// Number of snapshots observed, which is a lower bound on the number taken.
    pub snapshots: u64,
    /// Number of keys read back from every node.
    pub keys: usize,
    /// Number of keys for which some node lacked the last acknowledged value.
    pub writes_lost: usize,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_per_pair: u64,
    /// Number of elections since the load began.
    pub elections: u64,
    /// Milliseconds from the last response until tasks, file descriptors and links were back at
    /// their baseline.
    pub rested_ms: Option<u64>,
    /// Resource usage in the first and last windows: the memory of each process that was never
    /// restarted, and other resources summed over all nodes.
    pub growth: Vec<Growth>,
    /// The limit on memory growth, in percent.
    pub growth_percent: f64,
    /// Descriptions of the problems found.
    pub faults: Vec<String>,
}

impl SoakReport {
    /// Builds the report from the results of the job's steps.
    pub(super) fn new(options: &SoakOptions, found: Findings<'_>) -> Self {
        let mut faults = found.faults;
        faults.extend(found.served.examples.iter().cloned());
        faults.extend(found.lost.iter().take(NAMED).cloned());
        faults.extend(lasting_faults(
            found.lost.len() as u64,
            &found.digests_differ,
            found.observed.links_max(),
        ));
        if let Err(missing) = &found.rest {
            faults.push(format!(
                "the cluster did not return to its baseline; missing: {missing}"
            ));
        }
        let percent = options.growth_percent;
        faults.extend(found.growth.iter().filter_map(|it| it.fault(percent)));
        if !found.growth.iter().any(|it| it.node.is_some()) {
            faults.push("no process ran long enough to measure its memory growth".to_owned());
        }
        let quantile = |quantile| found.served.latency.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            minutes: options.minutes,
            nodes: options.nodes,
            groups: options.groups,
            seed: options.seed,
            happened: found.happened,
            samples: found.samples.len(),
            writes_acked: found.served.writes,
            writes_large: found.served.large,
            reads: found.served.reads,
            reads_wrong: found.served.wrong,
            retries: found.served.retries,
            unknown: found.served.unknown,
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            snapshots: found.snapshots,
            keys: found.keys,
            writes_lost: found.lost.len(),
            digests_differ: found.digests_differ,
            links_per_pair: found.observed.links_max(),
            elections: found.elections,
            rested_ms: found.rest.ok().map(millis),
            growth: found.growth,
            growth_percent: percent,
            faults,
        }
    }

    /// Writes the report, its plots and all samples to the directory `folder`.
    pub(super) fn write(
        &self,
        folder: &Path,
        events: &[Event],
        samples: &[Sample],
    ) -> Result<(), ClusterError> {
        fs::create_dir_all(folder).map_err(file("create", folder))?;
        let put = |name: &str, text: &str| {
            let path = folder.join(name);
            fs::write(&path, text).map_err(file("write", &path))
        };
        let mut shown = String::new();
        for (name, plot) in plots(events, samples) {
            if let Some(svg) = plot.svg() {
                put(name, &svg)?;
                shown += &format!("![{}]({name})\n\n", plot.title);
            }
        }
        let json = serde_json::to_string(samples).unwrap_or_default();
        put("samples.json", &json)?;
        put("report.md", &self.page(&shown, events))
    }

    fn page(&self, plots: &str, events: &[Event]) -> String {
        let mut page = format!(
            "# Soak test of {} minutes\n\n`kv-cluster soak --minutes {} --nodes {} --groups {} --seed {}`\n\n",
            self.minutes, self.minutes, self.nodes, self.groups, self.seed
        );
        page += if self.faults.is_empty() {
            "**Passed: no writes were lost and no resource usage grew.**\n\n"
        } else {
            "**Failed:**\n\n"
        };
        for fault in &self.faults {
            page += &format!("- {fault}\n");
        }
        page += "\n| | |\n| --- | --- |\n";
        for [name, value] in Rows::of(self).0 {
            page += &format!("| {name} | {value} |\n");
        }
        page += "\n## Resource growth\n\n\
                 The table gives the minimum, median and maximum in the first window after the \
                 warm-up and in the last window. Memory is shown for each process that was never \
                 restarted. Other resources are summed over all nodes.\n\n\
                 | node | resource | first | last | change in median |\n| --- | --- | ---: | ---: | ---: |\n";
        for it in &self.growth {
            let ([a, b, c], [d, e, f]) = (it.first, it.last);
            let percent = it.percent();
            page += &format!(
                "| {} | {} | {a:.1}, {b:.1}, {c:.1} | {d:.1}, {e:.1}, {f:.1} | {percent:+.1} % |\n",
                it.node
                    .map_or_else(|| "all".to_owned(), |node| node.to_string()),
                it.of
            );
        }
        page += &format!("\n## Over time\n\nRed lines mark kills, pauses and restarts.\n\n{plots}");
        page += "## Events\n\n| second | event |\n| ---: | --- |\n";
        for event in events {
            page += &format!("| {:.1} | {:?} |\n", event.at.as_secs_f64(), event.action);
        }
        page
    }
}

impl Summary for SoakReport {
    fn problems(&self) -> Vec<String> {
        self.faults.clone()
    }

    fn describe(&self, rows: &mut Rows) {
        rows.add("nodes, groups", format!("{}, {}", self.nodes, self.groups));
        let happened = self.happened;
        rows.add("kills", happened.kills);
        rows.add("pauses", happened.pauses);
        rows.add("leadership transfers", happened.transfers);
        rows.add("leadership transfers refused", happened.transfers_refused);
        rows.add("certificate rotations", happened.rotations);
        rows.add("restarts", happened.rolling_restarts);
        rows.add("rejoins", happened.returns);
        let writes = format!("{}, {} of them large", self.writes_acked, self.writes_large);
        rows.add("writes acknowledged", writes);
        let reads = format!("{}, {} of them wrong", self.reads, self.reads_wrong);
        rows.add("reads", reads);
        let retries = format!("{}, {} with unknown outcome", self.retries, self.unknown);
        rows.add("retries", retries);
        let latency = format!("{:.1} ms, {:.1} ms", self.p50_ms, self.p99_ms);
        rows.add("latency p50, p99", latency);
        rows.add("snapshots seen", self.snapshots);
        rows.add("elections", self.elections);
        rows.add("keys read back from every node", self.keys);
        rows.add("writes lost", self.writes_lost);
        rows.add("max links per node pair", self.links_per_pair);
        for growth in &self.growth {
            if let Some(node) = growth.node {
                let name = format!("memory growth of node {node}");
                rows.add(name, format!("{:+.1} %", growth.percent()));
            }
        }
        rows.add_ms("resources back to baseline in", self.rested_ms);
    }
}

/// Returns every plot with its file name.
fn plots(events: &[Event], samples: &[Sample]) -> Vec<(&'static str, Lines)> {
    let hurts = events.iter().filter(|event| {
        matches!(
            event.action,
            Action::Kill(_) | Action::Pause(_) | Action::Roll(_)
        )
    });
    let marks: Vec<f64> = hurts.map(|event| event.at.as_secs_f64()).collect();
    let plot = |title, unit, series| Lines {
        title,
        unit,
        series,
        marks: marks.clone(),
        seconds: samples.last().map_or(0.0, |sample| sample.at),
    };
    let served = vec![
        of_all(samples, "writes", |it| it.writes_per_second),
        of_all(samples, "reads", |it| it.reads_per_second),
    ];
    let latency = vec![
        of_all(samples, "p50", |it| it.p50_ms),
        of_all(samples, "p99", |it| it.p99_ms),
    ];
    let mut plots = vec![
        ("throughput.svg", plot("Throughput", "requests/s", served)),
        (
            "latency.svg",
            plot("Latency of reads and writes", "ms", latency),
        ),
    ];
    plots.extend(
        OF_NODES
            .map(|(file, title, unit, value)| (file, plot(title, unit, of_nodes(samples, value)))),
    );
    plots
}

type OfNode = fn(&NodeSample) -> f64;

/// The plots that have one line per node.
const OF_NODES: [(&str, &str, &str, OfNode); 6] = [
    ("memory.svg", "Memory", "MiB", |it| it.memory_mib),
    ("leaders.svg", "Groups led per node", "groups", |it| {
        it.leads as f64
    }),
    ("tasks.svg", "Tasks", "tasks", |it| it.tasks as f64),
    ("descriptors.svg", "File descriptors", "descriptors", |it| {
        it.descriptors as f64
    }),
    ("streams.svg", "Peer streams", "streams", |it| {
        it.streams as f64
    }),
    ("links.svg", "Connections", "connections", |it| {
        it.links as f64
    }),
];

fn of_all(samples: &[Sample], name: &str, value: fn(&Sample) -> f64) -> Line {
    Line {
        name: name.to_owned(),
        values: samples.iter().map(|it| (it.at, Some(value(it)))).collect(),
    }
}

fn of_nodes(samples: &[Sample], value: OfNode) -> Vec<Line> {
    let all = samples.iter().flat_map(|sample| &sample.nodes);
    let ids: BTreeSet<u64> = all.map(|it| it.node).collect();
    let line = |id: u64| {
        let at = |sample: &Sample| {
            let own = sample.nodes.iter().find(|it| it.node == id);
            (sample.at, own.map(value))
        };
        Line {
            name: format!("node {id}"),
            values: samples.iter().map(at).collect(),
        }
    };
    ids.into_iter().map(line).collect()
}
