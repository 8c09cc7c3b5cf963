//! Stores the results of all benchmarks in one JSON file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Machine;
use crate::pair::Failure;

const FILE: &str = "figures.json";

/// The output of one benchmark.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) name: String,
    /// The command that reproduces the benchmark.
    pub(crate) command: String,
    pub(crate) seconds: f64,
    /// The lines of human-readable output.
    pub(crate) said: Vec<String>,
    /// The JSON object from the last line of output.
    pub(crate) figures: Value,
}

impl Measurement {
    /// Splits a benchmark's output into its human-readable lines and the final JSON line.
    ///
    /// # Errors
    ///
    /// Fails if the last line is not a JSON object.
    pub(crate) fn new(
        name: &str,
        command: &str,
        took: Duration,
        mut said: Vec<String>,
    ) -> Result<Self, Failure> {
        let last = said.pop().ok_or("the benchmark printed nothing")?;
        let figures: Value = serde_json::from_str(&last)?;
        if !figures.is_object() {
            return Err(format!("the last line is not a JSON object: {last}").into());
        }
        Ok(Self {
            name: name.to_owned(),
            command: command.to_owned(),
            seconds: took.as_secs_f64(),
            said,
            figures,
        })
    }

    /// Returns the number at the JSON pointer `path`, if there is one.
    pub(crate) fn figure(&self, path: &str) -> Option<f64> {
        self.figures.pointer(path).and_then(Value::as_f64)
    }
}

/// The results of all benchmarks on one machine.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Collected {
    pub(crate) machine: Machine,
    pub(crate) measurements: Vec<Measurement>,
}

impl Collected {
    /// Reads the results from the directory `folder`.
    pub(crate) fn read(folder: &Path) -> Result<Self, Failure> {
        let file = folder.join(FILE);
        let text = fs::read_to_string(&file)
            .map_err(|error| format!("{}: {error}; run `quicraft-bench all`", file.display()))?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Reads the results from the directory `folder`, or returns empty results if the file is
    /// missing.
    pub(crate) fn read_or_new(folder: &Path) -> Result<Self, Failure> {
        if folder.join(FILE).exists() {
            Self::read(folder)
        } else {
            Ok(Self::default())
        }
    }

    pub(crate) fn write(&self, folder: &Path) -> Result<(), Failure> {
        fs::create_dir_all(folder)?;
        fs::write(
            folder.join(FILE),
            serde_json::to_string_pretty(self)? + "\n",
        )?;
        Ok(())
    }

    /// Adds a result, replacing any earlier one with the same name.
    pub(crate) fn put(&mut self, measurement: Measurement) {
        self.measurements
            .retain(|earlier| earlier.name != measurement.name);
        self.measurements.push(measurement);
    }

    pub(crate) fn of(&self, name: &str) -> Option<&Measurement> {
        self.measurements
            .iter()
            .find(|measurement| measurement.name == name)
    }

    /// Returns the path of the results file.
    pub(crate) fn place(folder: &Path) -> PathBuf {
        folder.join(FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurement(said: &[&str]) -> Result<Measurement, Failure> {
        let said = said.iter().map(|line| (*line).to_owned()).collect();
        Measurement::new("rpc", "quicraft-bench rpc", Duration::from_secs(2), said)
    }

    #[test]
    fn last_line_is_parsed_as_the_figures() {
        let one = measurement(&["| a table |", "{\"a\": {\"b\": 7.5}}"]).unwrap();
        assert_eq!(one.said, ["| a table |"]);
        assert_eq!(one.figure("/a/b"), Some(7.5));
        assert_eq!(one.figure("/a/c"), None);
        assert!(measurement(&[]).is_err());
        assert!(measurement(&["{}", "a table"]).is_err());
        assert!(measurement(&["7"]).is_err());
    }

    #[test]
    fn new_run_replaces_only_the_result_with_the_same_name() {
        let folder = tempfile::tempdir().unwrap();
        let mut collected = Collected::read_or_new(folder.path()).unwrap();
        collected.put(measurement(&["{\"a\": 1}"]).unwrap());
        let mut other = measurement(&["{\"a\": 3}"]).unwrap();
        other.name = "bulk".to_owned();
        collected.put(other);
        collected.put(measurement(&["{\"a\": 2}"]).unwrap());
        collected.write(folder.path()).unwrap();
        let read = Collected::read(folder.path()).unwrap();
        assert_eq!(read.measurements.len(), 2);
        assert_eq!(read.of("rpc").unwrap().figure("/a"), Some(2.0));
        assert_eq!(read.of("bulk").unwrap().figure("/a"), Some(3.0));
    }
}
