//! Runs all benchmarks in sequence, and stores their results in one file.
//!
//! Each benchmark runs in its own process, so that none inherits another's memory or connections,
//! and a crash or a hang loses only one result.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::Failure;

/// The timeout for one benchmark. It is reached only if something hangs.
const LIMIT: Duration = Duration::from_secs(20 * 60);

/// Each benchmark's name, its options for the published figures, and its options for `--quick`. The
/// published figures take about 18 minutes on two idle cores.
pub(crate) const PLAN: [(&str, &str, &str); 14] = [
    (
        "etcd",
        "--groups 1,16,256 --clients 64,256 --seconds 3 --rounds 5",
        "--groups 1,16,256 --clients 64,256 --seconds 0.1 --rounds 1 --stored 256",
    ),
    (
        "large-values",
        "--value-bytes 65536 --groups 1,16 --clients 64 --stored 1000 --seconds 1 --rounds 3",
        "--value-bytes 65536 --groups 1 --clients 4 --stored 16 --seconds 0.1 --rounds 1",
    ),
    (
        "groups",
        "--groups 16,1000 --seconds 4 --rounds 3",
        "--groups 2,16 --seconds 0.5 --rounds 1",
    ),
    (
        "throughput",
        "--seconds 0.5 --rounds 8",
        "--seconds 0.05 --rounds 2",
    ),
    ("features", "--rounds 3", "--small --rounds 1"),
    ("large-state", "--mib 1024", "--mib 16"),
    (
        "cluster",
        "--clients 1,64,1024 --seconds 0.5 --rounds 9",
        "--clients 64 --seconds 0.05 --rounds 1",
    ),
    (
        "rpc",
        "--in-flight 1,64,1024 --seconds 0.5 --rounds 3",
        "--in-flight 1,64 --seconds 0.05 --rounds 2",
    ),
    ("bulk", "--mib 512 --rounds 3", "--mib 4 --rounds 1"),
    (
        "mixed",
        "--seconds 1 --rounds 3",
        "--seconds 0.05 --rounds 1",
    ),
    (
        "heartbeats",
        "--groups 100,1000,10000 --seconds 0.5 --rounds 3",
        "--groups 100 --seconds 0.2 --rounds 1",
    ),
    (
        "scale",
        "--nodes 33 --rounds 3",
        "--nodes 4 --seconds 0 --rounds 1",
    ),
    ("snapshot-memory", "--mib 256", "--mib 16"),
    (
        "handshake-flood",
        "--flood one-source --flood ten-hosts",
        "--flood validated --handshakes 200",
    ),
];

/// Options of the `all` subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Directory for `figures.json`.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Run only these benchmarks, and keep the saved results of the others.
    #[arg(long, value_delimiter = ',', value_parser = PLAN.map(|(name, ..)| name))]
    only: Vec<String>,
    /// Use tiny sizes and durations, to check that the benchmarks work.
    #[arg(long)]
    quick: bool,
}

/// The contents of `figures.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) machine: Machine,
    pub(crate) measurements: Vec<Measurement>,
}

/// The output of one benchmark.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) name: String,
    /// The command that reproduces the benchmark.
    pub(crate) command: String,
    pub(crate) seconds: f64,
    #[serde(rename = "said")]
    pub(crate) markdown: Vec<String>,
    pub(crate) figures: Value,
}

impl Results {
    pub(crate) fn read(directory: &Path) -> Result<Self, Failure> {
        let file = directory.join("figures.json");
        let text = fs::read_to_string(&file)
            .map_err(|error| format!("{}: {error}; run `quicraft-bench all`", file.display()))?;
        Ok(serde_json::from_str(&text)?)
    }

    fn write(&self, directory: &Path) -> Result<(), Failure> {
        fs::create_dir_all(directory)?;
        let text = serde_json::to_string_pretty(self)? + "\n";
        Ok(fs::write(directory.join("figures.json"), text)?)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Measurement> {
        self.measurements.iter().find(|it| it.name == name)
    }
}

/// Runs all selected benchmarks, and returns an error at the end if any failed.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let selected = |name: &str| options.only.is_empty() || options.only.iter().any(|it| it == name);
    let saved = Results::read(&options.out).map(|saved| saved.measurements);
    let mut results = Results {
        machine: Machine::detect(),
        measurements: saved.unwrap_or_default(),
    };
    results.measurements.retain(|it| !selected(&it.name));
    let (started, mut failures) = (Instant::now(), Vec::new());
    for (name, full, quick) in PLAN.into_iter().filter(|(name, ..)| selected(name)) {
        let arguments = if options.quick { quick } else { full };
        if let Err(error) = measure(name, arguments, &mut results).await {
            failures.push(format!("{name}: {error}"));
        }
        results.write(&options.out)?;
    }
    let (took, directory) = (started.elapsed(), options.out.display());
    println!("took {took:.0?}; the results are in {directory}/figures.json");
    if !failures.is_empty() {
        return Err(failures.join("\n").into());
    }
    Ok(())
}

/// Runs one benchmark and adds its output to `results`. A benchmark that exceeds its own limit fails
/// after printing its figures, which are still added.
async fn measure(name: &str, arguments: &str, results: &mut Results) -> Result<(), Failure> {
    let command = format!("quicraft-bench {name} {arguments}");
    println!("$ {command}\n");
    let started = Instant::now();
    let child = Command::new(std::env::current_exe()?)
        .args([name, "--json"])
        .args(arguments.split(' '))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = timeout(LIMIT, child.wait_with_output()).await??;
    let text = String::from_utf8(output.stdout)?;
    if let Some((markdown, json)) = text.trim_end().rsplit_once('\n') {
        println!("{markdown}\n\n({:.0?})\n", started.elapsed());
        results.measurements.push(Measurement {
            name: name.to_owned(),
            command,
            seconds: started.elapsed().as_secs_f64(),
            markdown: markdown.lines().map(str::to_owned).collect(),
            figures: serde_json::from_str(json)?,
        });
    }
    if !output.status.success() {
        return Err(output.status.to_string().into());
    }
    Ok(())
}

/// The hardware and software that affect the results.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) cores: usize,
    pub(crate) processor: String,
    pub(crate) memory_gib: f64,
    pub(crate) kernel: String,
    pub(crate) rustc: String,
    pub(crate) commit: String,
    /// The one-minute load average before the start, which reveals other activity on the machine.
    pub(crate) load: String,
}

impl Machine {
    fn detect() -> Self {
        let after = |file: &str, prefix: &str| {
            let text = fs::read_to_string(file).ok()?;
            let value = text.lines().find_map(|line| line.strip_prefix(prefix))?;
            Some(value.trim_start_matches([' ', '\t', ':']).to_owned())
        };
        let first_word = |text: String| text.split(' ').next().map(str::to_owned);
        let output = |program: &str, arguments: &[&str]| {
            let output = std::process::Command::new(program).args(arguments).output();
            let output = output.ok().filter(|output| output.status.success())?;
            Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let or_unknown = |value: Option<String>| value.unwrap_or_else(|| "unknown".to_owned());
        let kib = after("/proc/meminfo", "MemTotal").and_then(first_word);
        Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: or_unknown(after("/proc/cpuinfo", "model name")),
            memory_gib: kib.and_then(|kib| kib.parse().ok()).unwrap_or(0.0) / 1024.0 / 1024.0,
            kernel: or_unknown(after("/proc/sys/kernel/osrelease", "")),
            rustc: or_unknown(output("rustc", &["--version"])),
            commit: or_unknown(output("git", &["rev-parse", "--short", "HEAD"])),
            load: or_unknown(after("/proc/loadavg", "").and_then(first_word)),
        }
    }
}
