//! The results of the `fire` job, as a table and as JSON.

use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use serde::Serialize;

use crate::mixed::Served;
use crate::report::{Outcome, millis};

/// The result of one drill.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Drill {
    /// The fault that was injected.
    pub name: &'static str,
    /// The behaviour required of the node.
    pub must: &'static str,
    /// The reason why the drill was skipped, if it was.
    pub skipped: Option<String>,
    /// The line in which the node logged the fault.
    pub said: Option<String>,
    /// Number of reads and writes served during the fault.
    pub served: u64,
    /// The highest latency of those requests, in milliseconds.
    pub slowest_ms: f64,
    /// Time from the end of the fault until recovery, in milliseconds.
    pub back_ms: Option<u64>,
    /// Descriptions of the problems found.
    pub faults: Vec<String>,
}

impl Drill {
    pub(super) fn new(name: &'static str, must: &'static str) -> Self {
        Self {
            name,
            must,
            ..Self::default()
        }
    }

    /// Marks the drill as skipped for the reason `why`.
    pub(super) fn skipped(mut self, why: String) -> Self {
        self.skipped = Some(why);
        self
    }

    pub(super) fn meanwhile(&mut self, served: &Served) {
        self.served += served.reads + served.writes;
        self.slowest_ms = self.slowest_ms.max(served.latency.max() as f64 / 1e3);
        if served.reads + served.writes == 0 {
            self.faults
                .push("no request was served during the fault".to_owned());
        }
    }

    pub(super) fn back(&mut self, took: Duration) {
        self.back_ms = Some(millis(took));
    }

    /// Records the last line of `log` that contains one of `reasons`, or a problem if there is
    /// none.
    pub(super) fn must_say(&mut self, log: &str, reasons: &[&str]) {
        let said = |line: &&str| reasons.iter().any(|reason| line.contains(reason));
        self.said = log.lines().rev().find(said).map(str::to_owned);
        if self.said.is_none() {
            self.faults
                .push(format!("the node did not log any of {reasons:?}"));
        }
    }
}

/// The results of all drills.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct FireReport {
    /// The seed for network faults, keys and values.
    pub seed: u64,
    /// The drills, in the order in which they ran.
    pub drills: Vec<Drill>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of completed reads. All reads are linearizable.
    pub reads: u64,
    /// Number of reads that did not return the last acknowledged value.
    pub reads_wrong: u64,
    /// Number of write attempts with an unknown outcome.
    pub unknown: u64,
    /// Descriptions of problems not tied to one drill, including lost writes.
    pub faults: Vec<String>,
}

impl FireReport {
    pub(super) fn add(&mut self, drills: Vec<Drill>, served: &Served, faults: Vec<String>) {
        self.drills.extend(drills);
        self.writes_acked += served.writes;
        self.reads += served.reads;
        self.reads_wrong += served.wrong;
        self.unknown += served.unknown;
        self.faults.extend(faults);
    }
}

impl Outcome for FireReport {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let of_drills = self.drills.iter().flat_map(|drill| {
            let faults = drill.faults.iter();
            faults.map(|fault| format!("{}: {fault}", drill.name))
        });
        of_drills.chain(self.faults.iter().cloned()).collect()
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header([
            "drill",
            "requests, max latency",
            "recovered in",
            "node's log",
        ]);
        for drill in &self.drills {
            if let Some(why) = &drill.skipped {
                let why = format!("skipped: {why}");
                table.add_row([drill.name.to_owned(), why, String::new(), String::new()]);
                continue;
            }
            let served = format!("{}, {:.0} ms", drill.served, drill.slowest_ms);
            let back = drill
                .back_ms
                .map_or_else(String::new, |ms| format!("{ms} ms"));
            let said = drill.said.clone().unwrap_or_default();
            table.add_row([drill.name.to_owned(), served, back, said]);
        }
        let writes = format!("{} writes, {} reads", self.writes_acked, self.reads);
        format!("{table}\n{writes}, {} with unknown outcome", self.unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_log_line_and_stalled_cluster_are_faults() {
        let mut drill = Drill::new("a disk", "end");
        let reasons = ["no inode", "no space"];
        drill.must_say("one\nno space left on disk 1\nother\n", &reasons);
        assert_eq!(drill.said.as_deref(), Some("no space left on disk 1"));
        assert!(drill.faults.is_empty());
        drill.must_say("one\nother\n", &reasons);
        drill.meanwhile(&Served::new());
        assert_eq!(drill.faults.len(), 2);
        let report = FireReport {
            drills: vec![drill],
            ..FireReport::default()
        };
        assert!(report.faults()[0].starts_with("a disk: "));
    }
}
