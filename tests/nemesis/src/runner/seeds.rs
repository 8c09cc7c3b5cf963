//! Parses lists of seeds, and records which seeds have already passed.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Parses a list of seeds such as `17`, `1-50` or `1-50,99`.
///
/// # Errors
///
/// Returns a message that names the invalid part.
pub fn parse(text: &str) -> Result<Vec<u64>, String> {
    let mut seeds = Vec::new();
    for part in text.split(',') {
        let number = |text: &str| {
            let number = text.trim().parse::<u64>();
            number.map_err(|_| format!("{text:?} is not a seed or a range of seeds"))
        };
        match part.split_once('-') {
            Some((first, last)) => seeds.extend(number(first)?..=number(last)?),
            None => seeds.push(number(part)?),
        }
    }
    Ok(seeds)
}

/// The text before and after the seed in a complete line of the state file.
const PREFIX: &str = "seed ";
const SUFFIX: &str = " passed";

/// The seeds that passed, stored one per line in a file so that a long run can resume.
#[derive(Debug)]
pub struct Passed {
    path: PathBuf,
    seeds: BTreeSet<u64>,
}

impl Passed {
    /// Reads the file at `path`. A missing file counts as empty.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        // An interrupted write can leave the start of a number, which would name another seed.
        let seeds = text
            .lines()
            .filter_map(|line| line.strip_prefix(PREFIX)?.strip_suffix(SUFFIX));
        let seeds = seeds.filter_map(|seed| seed.parse().ok());
        Ok(Self {
            path: path.to_owned(),
            seeds: seeds.collect(),
        })
    }

    /// Returns whether `seed` has passed.
    pub fn has(&self, seed: u64) -> bool {
        self.seeds.contains(&seed)
    }

    /// Records that `seed` has passed.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn record(&mut self, seed: u64) -> io::Result<()> {
        self.seeds.insert(seed);
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)?;
        // The line break comes first, so that it also ends a truncated line.
        file.write_all(format!("\n{PREFIX}{seed}{SUFFIX}").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_numbers_and_ranges() {
        assert_eq!(parse("17").unwrap(), [17]);
        assert_eq!(parse("1-3,9").unwrap(), [1, 2, 3, 9]);
        assert!(parse("1-x").unwrap_err().contains("\"x\""));
        assert!(parse("").is_err());
    }

    #[test]
    fn truncated_line_marks_no_other_seed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        Passed::read(&path).unwrap().record(123).unwrap();
        let line = fs::read(&path).unwrap();
        for length in 0..line.len() {
            fs::write(&path, &line[..length]).unwrap();
            Passed::read(&path).unwrap().record(4).unwrap();
            assert_eq!(Passed::read(&path).unwrap().seeds, BTreeSet::from([4]));
        }
    }

    #[test]
    fn passed_seeds_persist_across_runs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        let mut passed = Passed::read(&path).unwrap();
        assert!(!passed.has(3));
        passed.record(3).unwrap();
        passed.record(5).unwrap();
        let again = Passed::read(&path).unwrap();
        assert!(again.has(3) && again.has(5) && !again.has(4));
    }
}
