//! Collects the figures of a benchmark's rounds, and formats them as Markdown and JSON.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use serde::Serialize;
use serde_json::{Value, json};

use crate::Failure;

/// Returns `items` rotated by `round`, so that no item always runs first.
pub(crate) fn rotated<T>(items: &[T], round: u32) -> impl Iterator<Item = &T> {
    items.iter().cycle().skip(round as usize).take(items.len())
}

/// Returns the median, which for an even count is the mean of the middle two values.
pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(f64::midpoint(sorted[(sorted.len() - 1) / 2], upper))
}

/// Formats a non-negative number with commas between the thousands.
pub(crate) fn number(value: f64, decimals: usize) -> String {
    let mut text = format!("{value:.decimals$}");
    let digits = text.find('.').unwrap_or(text.len());
    for position in (1..digits).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// The value of each figure in each round. A figure's key is its path in the JSON report, such as
/// `tonic/64/p50_us`.
#[derive(Debug, Default)]
pub(crate) struct Samples(BTreeMap<String, Vec<f64>>);

impl Samples {
    /// Records one round of `case`. A value that is not positive and finite is an error, because it
    /// means that the round did not run properly.
    pub(crate) fn add(&mut self, case: &str, figures: &[(&str, f64)]) -> Result<(), Failure> {
        for &(name, value) in figures {
            let key = format!("{case}/{name}");
            if !value.is_finite() || value <= 0.0 {
                return Err(format!("{key} is {value}, expected a positive number").into());
            }
            self.0.entry(key).or_default().push(value);
        }
        Ok(())
    }

    fn rounds(&self, case: &str, name: &str) -> &[f64] {
        let rounds = self.0.get(&format!("{case}/{name}"));
        rounds.map_or(&[], Vec::as_slice)
    }

    pub(crate) fn median(&self, case: &str, name: &str) -> Option<f64> {
        median(self.rounds(case, name))
    }

    /// Formats a figure's median for a table. The cell is empty if the figure was not measured.
    pub(crate) fn cell(&self, case: &str, name: &str, decimals: usize) -> String {
        let median = self.median(case, name);
        median.map_or_else(String::new, |median| number(median, decimals))
    }

    /// Divides a figure of the case `ours` by the figure of `theirs` in the same round, which
    /// cancels out slow changes in the speed of the machine.
    pub(crate) fn ratio(&self, ours: &str, theirs: &str, name: &str) -> Ratio {
        let pairs = self
            .rounds(ours, name)
            .iter()
            .zip(self.rounds(theirs, name));
        Ratio(pairs.map(|(ours, theirs)| ours / theirs).collect())
    }
}

/// A ratio in each round, which is displayed as its median and range. The default has no rounds,
/// and is displayed as an empty cell.
#[derive(Debug, Default)]
pub(crate) struct Ratio(Vec<f64>);

impl Ratio {
    pub(crate) fn median(&self) -> Option<f64> {
        median(&self.0)
    }
}

impl Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(median) = self.median() else {
            return Ok(());
        };
        let low = self.0.iter().copied().fold(median, f64::min);
        let high = self.0.iter().copied().fold(median, f64::max);
        write!(f, "{median:.2} ({low:.2}–{high:.2})")
    }
}

/// A Markdown table, padded so that it can also be read in a terminal. The first row is the header.
/// The first column holds names, and the other columns hold numbers.
#[derive(Debug)]
pub(crate) struct Table(Vec<Vec<String>>);

impl Table {
    /// Creates a table whose headings are separated by ` | ` in `header`.
    pub(crate) fn new(header: &str) -> Self {
        Self(vec![header.split(" | ").map(str::to_owned).collect()])
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.0.push(cells.into_iter().collect());
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize| {
            let widths = self.0.iter().map(|row| row[column].chars().count());
            widths.fold(4, usize::max)
        };
        let columns = 0..self.0[0].len();
        let rule = columns.map(|column| match column {
            0 => "-".repeat(width(0)),
            _ => "-".repeat(width(column) - 1) + ":",
        });
        let mut rows = self.0.clone();
        rows.insert(1, rule.collect());
        for row in rows {
            for (column, cell) in row.iter().enumerate() {
                match column {
                    0 => write!(f, "| {cell:<0$} |", width(0))?,
                    _ => write!(f, " {cell:>0$} |", width(column))?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// The output of a benchmark.
#[derive(Debug, Default)]
pub(crate) struct Report {
    paragraphs: Vec<String>,
    json: serde_json::Map<String, Value>,
    exceeded: Vec<String>,
}

impl Report {
    /// Creates a report whose JSON has the medians of `samples`, nested by the parts of their keys.
    pub(crate) fn new(samples: &Samples) -> Self {
        let mut medians = json!({});
        for (key, rounds) in &samples.0 {
            let parts = key.split('/');
            *parts.fold(&mut medians, |parent, part| &mut parent[part]) = json!(median(rounds));
        }
        let mut report = Self::default();
        report.set("medians", medians);
        report
    }

    /// Appends a paragraph or a table.
    pub(crate) fn push(&mut self, paragraph: impl Display) {
        let text = paragraph.to_string();
        self.paragraphs.push(text.trim_end().to_owned());
    }

    /// Adds a key to the JSON object, unless the value is `None`.
    pub(crate) fn set(&mut self, key: impl Into<String>, value: impl Serialize) {
        let value = json!(value);
        if !value.is_null() {
            self.json.insert(key.into(), value);
        }
    }

    /// Makes the benchmark fail after printing its results, if `value` is not below `limit`.
    pub(crate) fn require_below(&mut self, what: &str, value: f64, limit: f64) {
        if value >= limit || value.is_nan() {
            let message = format!("{what} is {value:.2}, but the limit is {limit}");
            self.exceeded.push(message);
        }
    }

    /// Prints the report, and returns an error if the benchmark exceeded a limit.
    pub(crate) fn print(self, json: bool) -> Result<(), Failure> {
        println!("{}", self.paragraphs.join("\n\n"));
        if json {
            println!("{}", Value::Object(self.json));
        }
        if !self.exceeded.is_empty() {
            return Err(self.exceeded.join("; ").into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_the_values_of_each_round() {
        let mut samples = Samples::default();
        for (ours, theirs) in [(1e3, 2e3), (6e6, 3e6), (9e3, 1e3), (4e3, 4e3)] {
            samples.add("ours/1", &[("rate", ours)]).unwrap();
            samples.add("theirs", &[("rate", theirs)]).unwrap();
        }
        let ratio = samples.ratio("ours/1", "theirs", "rate");
        assert_eq!(ratio.to_string(), "1.50 (0.50–9.00)");
        assert_eq!(samples.cell("ours/1", "rate", 1), "6,500.0");
        assert_eq!(
            Report::new(&samples).json["medians"]["ours"]["1"]["rate"],
            6.5e3
        );
        assert!(samples.add("ours/1", &[("rate", 0.0)]).is_err());
    }
}
