//! Runs all comparisons in sequence and stores their results in one file, from which `pages`
//! generates tables and plots.
//!
//! Each benchmark runs in its own process, so that none inherits another's memory or connections.

mod collected;
mod machine;

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::pair::Failure;

pub(crate) use collected::{Collected, Measurement};
pub(crate) use machine::Machine;

/// The benchmarks and their options, which take about 11 minutes on two idle cores. The options are
/// explicit so that changing a default does not change the total time.
const PLAN: [(&str, &[&str]); 7] = [
    // 24 s per round.
    ("rpc", &["--seconds", "1", "--rounds", "5"]),
    // 8 GiB per round, 20 to 25 s.
    ("bulk", &["--mib", "1024", "--rounds", "3"]),
    // Two snapshots, 30 s.
    ("snapshot-resume", &["--mib", "1024"]),
    // 29 s per round.
    ("mixed", &["--seconds", "4", "--rounds", "3"]),
    // 29 s per round.
    ("heartbeats", &["--seconds", "2", "--rounds", "3"]),
    // 42 s per round, plus 10 s to start and stop the clusters.
    ("cluster", &["--seconds", "1", "--rounds", "3"]),
    // 8 s per round.
    ("scale", &["--rounds", "3"]),
];

/// Timeout after which a benchmark is assumed to have hung.
const LIMIT: Duration = Duration::from_secs(600);

/// Options of the `all` subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Directory for `figures.json`. Existing results of other benchmarks are kept.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Run only these benchmarks.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

/// Runs all selected benchmarks, and returns an error at the end if any failed.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let known = |name: &String| PLAN.iter().any(|(planned, _)| planned == name);
    if let Some(unknown) = options.only.iter().find(|name| !known(name)) {
        return Err(format!("unknown benchmark: {unknown}").into());
    }
    let wanted =
        |name: &str| options.only.is_empty() || options.only.iter().any(|only| only == name);
    let mut collected = Collected::read_or_new(&options.out)?;
    collected.machine = Machine::here();
    let (started, mut failed) = (Instant::now(), Vec::new());
    for (name, arguments) in PLAN.into_iter().filter(|(name, _)| wanted(name)) {
        match measure(name, arguments).await {
            Ok((measurement, status)) => {
                collected.put(measurement);
                // Save after each benchmark so that a later failure loses nothing.
                collected.write(&options.out)?;
                if !status.success() {
                    failed.push(format!("{name}: {status}"));
                }
            }
            Err(error) => failed.push(format!("{name}: {error}")),
        }
    }
    println!(
        "took {:.0} s; results are in {}",
        started.elapsed().as_secs_f64(),
        Collected::place(&options.out).display()
    );
    if failed.is_empty() {
        Ok(())
    } else {
        Err(failed.join("\n").into())
    }
}

/// Runs one benchmark and echoes its output. A benchmark that misses its own limit exits with an
/// error after printing its results, which are still recorded.
async fn measure(name: &str, arguments: &[&str]) -> Result<(Measurement, ExitStatus), Failure> {
    let command = format!("quicraft-bench {name} {} --json", arguments.join(" "));
    println!("\n$ {command}");
    let started = Instant::now();
    let mut child = Command::new(std::env::current_exe()?)
        .arg(name)
        .args(arguments)
        .arg("--json")
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    let said = timeout(LIMIT, async {
        let mut said = Vec::new();
        while let Some(line) = lines.next_line().await? {
            println!("{line}");
            said.push(line);
        }
        Ok::<_, Failure>((said, child.wait().await?))
    });
    let (said, status) = said.await??;
    let measurement = Measurement::new(name, &command, started.elapsed(), said)
        .map_err(|error| format!("{status}: {error}"))?;
    Ok((measurement, status))
}
