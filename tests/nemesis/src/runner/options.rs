//! Parses the command-line options.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use super::case::Settings;
use super::seeds::parse;
use crate::simulation::Kind;

/// The usage text.
const USAGE: &str =
    "usage: quicraft-nemesis --seeds 1-50 [--fresh COUNT] [--kind KIND] [--only KIND]
       [--nodes 5] [--groups 8] [--seconds 60] [--jobs 2] [--state FILE] [--faults 3,7]
       [--shrink 40] [--first] [--twice] [--trace FILE] [--timeout 600]

  --seeds    the seeds to run, such as 17, 1-50 or 1-50,99
  --fresh    also run this many random seeds
  --kind     the focus of every run: node, careless, whole, moves, restarts, upgrades, protocols,
             rollbacks, takeovers, losses, restores, presets, commands or disasters; by default
             the seed decides
  --only     skip the seeds that select another kind of run
  --jobs     the number of seeds to run concurrently
  --state    a file that records the seeds that passed; they are skipped next time
  --faults   inject only the faults with these numbers
  --shrink   the number of attempts to find fewer faults that still fail; 0 disables shrinking
  --first    stop at the first seed that fails
  --twice    run each seed twice and fail it if the traces differ
  --trace    write the trace of events and datagrams to this file
  --timeout  the wall-clock seconds after which a run is killed and fails

The exit code is 1 if a seed fails, and 2 if the seeds cannot be run.";

/// The command-line options.
#[derive(Debug, Clone)]
pub struct Options {
    /// The seeds to run.
    pub seeds: Vec<u64>,
    /// The kind of run that `seeds` was narrowed down to, if any.
    pub only: Option<Kind>,
    /// Overrides for the size and focus of the runs.
    pub settings: Settings,
    /// The number of seeds to run concurrently.
    pub jobs: usize,
    /// The file that records which seeds have passed.
    pub state: Option<PathBuf>,
    /// The numbers of the faults to inject, if not all of them.
    pub faults: Option<BTreeSet<usize>>,
    /// The maximum number of attempts to shrink a failing run.
    pub attempts: usize,
    /// Whether to stop at the first failing seed.
    pub first: bool,
    /// Whether to run each seed twice.
    pub twice: bool,
    /// The file to write the trace to.
    pub trace: Option<PathBuf>,
    /// The wall-clock time after which a run fails, if not the default.
    pub timeout: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seeds: Vec::new(),
            only: None,
            settings: Settings::default(),
            jobs: 1,
            state: None,
            faults: None,
            attempts: 40,
            first: false,
            twice: false,
            trace: None,
            timeout: None,
        }
    }
}

impl Options {
    /// Parses command-line arguments.
    ///
    /// # Errors
    ///
    /// Returns a message that names the invalid argument or shows the usage.
    pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Self, String> {
        let mut options = Self::default();
        let mut arguments = arguments.into_iter();
        while let Some(option) = arguments.next() {
            match option.as_str() {
                "--first" => options.first = true,
                "--twice" => options.twice = true,
                _ => options.take(&option, arguments.next())?,
            }
        }
        if options.seeds.is_empty() {
            return Err(USAGE.to_owned());
        }
        if let Some(kind) = options.only {
            options.seeds.retain(|&seed| Kind::of(seed) == kind);
        }
        let nodes = options.settings.nodes.unwrap_or(3);
        if !(3..=20).contains(&nodes)
            || options
                .settings
                .groups
                .is_some_and(|groups| !(1..32).contains(&groups))
        {
            return Err("a run needs 3 to 20 nodes and 1 to 31 groups".to_owned());
        }
        Ok(options)
    }

    /// Parses an option that takes a value.
    fn take(&mut self, option: &str, value: Option<String>) -> Result<(), String> {
        let value = value.ok_or_else(|| format!("{option} needs a value\n{USAGE}"))?;
        let number = || {
            let number = value.parse::<u64>();
            number.map_err(|_| format!("{option}: {value:?} is not a number\n{USAGE}"))
        };
        let count = || number().map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        match option {
            "--seeds" => self.seeds.extend(parse(&value)?),
            "--fresh" => self.seeds.extend((0..number()?).map(|_| fresh())),
            "--kind" => self.settings.kind = Some(value.parse()?),
            "--only" => self.only = Some(value.parse()?),
            "--nodes" => self.settings.nodes = Some(number()?),
            "--groups" => {
                let groups = u32::try_from(number()?).unwrap_or(u32::MAX);
                self.settings.groups = Some(groups);
            }
            "--seconds" => self.settings.seconds = Some(number()?),
            "--jobs" => self.jobs = count()?.max(1),
            "--state" => self.state = Some(value.into()),
            "--faults" => {
                let faults = parse(&value)?.into_iter();
                let faults = faults.map(|fault| usize::try_from(fault).unwrap_or(usize::MAX));
                self.faults = Some(faults.collect());
            }
            "--shrink" => self.attempts = count()?,
            "--trace" => self.trace = Some(value.into()),
            "--timeout" => self.timeout = Some(Duration::from_secs(number()?)),
            _ => return Err(format!("{option} is not a known option\n{USAGE}")),
        }
        Ok(())
    }
}

/// Returns a random seed that is short enough to type.
fn fresh() -> u64 {
    u64::from(rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<Options, String> {
        Options::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn flags_override_defaults() {
        let options = options("--seeds 1-3 --nodes 3 --faults 2,4 --jobs 2 --fresh 2").unwrap();
        assert_eq!(options.seeds[..3], [1, 2, 3]);
        assert_eq!(options.seeds.len(), 5);
        let settings = options.settings;
        assert_eq!((settings.nodes, settings.groups), (Some(3), None));
        assert_eq!(settings.spec(1).groups, 8);
        assert_eq!(options.faults, Some(BTreeSet::from([2, 4])));
        assert_eq!((options.jobs, options.attempts), (2, 40));
    }

    #[test]
    fn only_keeps_the_seeds_of_one_kind() {
        let options = options("--only losses --seeds 1-50").unwrap();
        assert_eq!(options.seeds, [5, 25, 45]);
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        assert!(options("--seeds").unwrap_err().starts_with("--seeds needs"));
        assert!(
            options("--sees 1")
                .unwrap_err()
                .starts_with("--sees is not")
        );
        assert!(options("--jobs x").unwrap_err().contains("\"x\""));
        assert!(options("--kind x").unwrap_err().contains("\"x\""));
        assert!(options("").unwrap_err().starts_with("usage"));
        assert!(
            options("--seeds 1 --nodes 2")
                .unwrap_err()
                .contains("3 to 20")
        );
        assert!(
            options("--seeds 1 --nodes 21")
                .unwrap_err()
                .contains("3 to 20")
        );
    }
}
