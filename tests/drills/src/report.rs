//! Renders the results of any job as a table and as JSON, and holds the checks that all jobs share.

use std::fmt::Display;
use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use serde::Serialize;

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

/// The parts in which the reports of the jobs differ. The serialized report is its JSON form.
pub(crate) trait Summary: Serialize {
    /// Returns a description of each problem found.
    fn problems(&self) -> Vec<String>;

    /// Adds the rows of the report's table.
    fn describe(&self, rows: &mut Rows);
}

impl<S: Summary> Outcome for S {
    fn faults(&self) -> Vec<String> {
        self.problems()
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.add_rows(Rows::of(self).0);
        table.to_string()
    }

    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}

/// The rows of a table, each with a name and a value.
pub(crate) struct Rows(pub(crate) Vec<[String; 2]>);

impl Rows {
    pub(crate) fn of(report: &impl Summary) -> Self {
        let mut rows = Self(Vec::new());
        report.describe(&mut rows);
        rows
    }

    pub(crate) fn add(&mut self, name: impl Display, value: impl Display) {
        self.0.push([name.to_string(), value.to_string()]);
    }

    /// Adds a duration in milliseconds. `None` means that a wait timed out.
    pub(crate) fn add_ms(&mut self, name: impl Display, millis: impl Into<Option<u64>>) {
        match millis.into() {
            Some(millis) => self.add(name, format!("{millis} ms")),
            None => self.add(name, "TIMED OUT"),
        }
    }
}

/// Checks the invariants common to all jobs: no lost writes, equal digests, and one link per pair
/// of nodes.
pub(crate) fn lasting_faults(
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

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn seconds_of(time: Duration) -> f64 {
    rounded(time.as_secs_f64())
}

/// Rounds to two decimal places, which already exceeds the precision of the measurements.
pub(crate) fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violated_invariant_is_a_fault() {
        assert!(lasting_faults(0, &[], 1).is_empty());
        assert_eq!(lasting_faults(1, &[], 1).len(), 1);
        assert_eq!(lasting_faults(0, &[5], 1).len(), 1);
        assert_eq!(lasting_faults(0, &[], 2).len(), 1);
    }
}
