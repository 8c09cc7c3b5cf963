//! The recorded instruction count of each path, and the tolerance for deviations from it.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::PathBuf;

use crate::Failure;
use crate::counting::Tools;
use crate::paths::Path;

/// The committed baseline file. It lists the tool versions, then one `name count` per line.
const FILE: &str = "baseline.txt";

/// The allowed deviation from the baseline, in either direction.
///
/// A path that needs no runtime has the same count in every run. Unrelated changes do not affect it
/// either, because the measured crates are built with one codegen unit. With several, the compiler
/// partitions the code differently after each change.
///
/// Paths that use a link vary by up to about 0.6 % because keys and hash seeds differ. One extra
/// copy of each body adds about 3.7 % to a complete call, so the tolerance lies between the two.
const TOLERANCE_PERCENT: f64 = 3.0;

/// The counts of all paths, and the tools that produced them.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    tools: Tools,
    counts: BTreeMap<String, u64>,
}

impl Baseline {
    pub(crate) const fn made_with(tools: Tools) -> Self {
        Self {
            tools,
            counts: BTreeMap::new(),
        }
    }

    pub(crate) fn read() -> Result<Self, Failure> {
        let text =
            fs::read_to_string(file()).map_err(|error| format!("{}: {error}", file().display()))?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, Failure> {
        let mut baseline = Self::default();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        for line in lines.filter(|line| !line.trim().is_empty()) {
            let broken = || format!("{FILE}: expected a name and a value, found: {line}");
            let (name, value) = line.split_once(' ').ok_or_else(broken)?;
            match name {
                "rustc:" => value.clone_into(&mut baseline.tools.rustc),
                "valgrind:" => value.clone_into(&mut baseline.tools.valgrind),
                "processor:" => value.clone_into(&mut baseline.tools.processor),
                path => {
                    let count = value.trim().replace('_', "");
                    baseline.insert(path, count.parse().map_err(|_| broken())?);
                }
            }
        }
        Ok(baseline)
    }

    pub(crate) fn write(&self) -> Result<(), Failure> {
        Ok(fs::write(file(), self.to_string())?)
    }

    pub(crate) fn insert(&mut self, path: &str, count: u64) {
        self.counts.insert(path.to_owned(), count);
    }

    pub(crate) fn count(&self, path: &str) -> Option<u64> {
        self.counts.get(path).copied()
    }

    /// Returns the reason that local counts cannot be compared with this baseline, if any.
    ///
    /// Another compiler changes a count by more than an extra copy does, so a tolerance wide enough
    /// to cover it would detect nothing.
    pub(crate) fn made_elsewhere(&self, here: &Tools) -> Option<String> {
        let made = &self.tools;
        let pairs = [
            (&made.rustc, &here.rustc),
            (&made.valgrind, &here.valgrind),
            (&made.processor, &here.processor),
        ];
        let (made, here) = pairs.into_iter().find(|(made, here)| made != here)?;
        Some(format!(
            "the baseline was recorded with {made}, but this machine has {here}"
        ))
    }

    pub(crate) fn judge(&self, path: &Path, counted: u64) -> Verdict {
        Verdict::of(path, self.count(path.name), counted)
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tools {
            rustc,
            valgrind,
            processor,
        } = &self.tools;
        writeln!(
            f,
            "# Instructions of each hot path, written by `make guard-baseline`."
        )?;
        writeln!(f, "rustc: {rustc}\nvalgrind: {valgrind}")?;
        writeln!(f, "processor: {processor}")?;
        for (path, count) in &self.counts {
            writeln!(f, "{path} {count}")?;
        }
        Ok(())
    }
}

fn file() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(FILE)
}

/// The comparison of one path with the baseline.
#[derive(Debug)]
pub(crate) struct Verdict {
    path: &'static str,
    before: Option<u64>,
    counted: u64,
}

impl Verdict {
    pub(crate) const fn of(path: &Path, before: Option<u64>, counted: u64) -> Self {
        Self {
            path: path.name,
            before,
            counted,
        }
    }

    fn percent(&self) -> Option<f64> {
        let before = self.before? as f64;
        // Subtract first, so that 103 against 100 is exactly 3 %. `103 / 100 - 1` is slightly more.
        Some((self.counted as f64 - before) / before * 100.0)
    }

    /// Returns whether the count is within the tolerance. A much lower count also fails, because a
    /// baseline that is too high would hide the next regression.
    pub(crate) fn is_fine(&self) -> bool {
        let percent = self.percent();
        percent.is_some_and(|percent| percent.abs() <= TOLERANCE_PERCENT)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<14} {:>12} instructions", self.path, self.counted)?;
        match (self.percent(), self.is_fine()) {
            (None, _) => f.write_str(", not in the baseline"),
            (Some(percent), true) => write!(f, ", {percent:+.2} %"),
            (Some(percent), false) => {
                write!(
                    f,
                    ", {percent:+.2} %: more than {TOLERANCE_PERCENT} % from the baseline"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: Path = Path {
        name: "a-path",
        run: || Ok(()),
    };

    fn tools() -> Tools {
        Tools {
            rustc: "rustc 1".to_owned(),
            valgrind: "valgrind-2".to_owned(),
            processor: "a processor".to_owned(),
        }
    }

    #[test]
    fn tolerance_applies_in_both_directions() {
        let fine = |counted| Verdict::of(&PATH, Some(1_000), counted).is_fine();
        assert!(fine(1_030) && fine(970) && fine(1_000));
        assert!(!fine(1_031) && !fine(969));
        assert!(!Verdict::of(&PATH, None, 1_000).is_fine());
    }

    #[test]
    fn baseline_round_trips() {
        let mut written = Baseline::made_with(tools());
        written.insert("a-path", 77);
        let read = Baseline::parse(&written.to_string()).unwrap();
        assert_eq!(read.count("a-path"), Some(77));
        assert_eq!(read.made_elsewhere(&tools()), None);
        assert!(Baseline::parse("a-path many").is_err());
    }

    #[test]
    fn different_compiler_valgrind_or_processor_is_reported() {
        let baseline = Baseline::made_with(tools());
        let mut here = tools();
        here.rustc = "rustc 3".to_owned();
        assert!(baseline.made_elsewhere(&here).unwrap().contains("rustc 3"));
        let mut here = tools();
        here.valgrind = "valgrind-9".to_owned();
        assert!(
            baseline
                .made_elsewhere(&here)
                .unwrap()
                .contains("valgrind-9")
        );
        let mut here = tools();
        here.processor = "another one".to_owned();
        assert!(
            baseline
                .made_elsewhere(&here)
                .unwrap()
                .contains("another one")
        );
    }
}
