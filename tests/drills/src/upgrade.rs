//! The `upgrade` job: restarts the nodes of an older build one at a time with this build under
//! load, then rolls one node back.
//!
//! Every write must be acknowledged in time, no write may be lost, and all nodes must reach the
//! same state.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::Instant;

use crate::cluster::{Cluster, Observed, start};
use crate::error::{ClusterError, file, system};
use crate::kv::{SHARDS, VALUE_BYTES};
use crate::limits::HOLD;
use crate::load::{Load, Phase};
use crate::nodes::Nodes;
use crate::report::{Rows, Summary, lasting_faults, millis};
use crate::workload::Workload;

/// The flags of `kv-cluster upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct UpgradeOptions {
    /// Commit to upgrade from. It is built in target/upgrade, so run this command inside the
    /// repository
    #[arg(long, value_name = "COMMIT", required_unless_present = "from_program")]
    pub from: Option<String>,
    /// Prebuilt `kv-cluster` executable to upgrade from, instead of --from
    #[arg(long, value_name = "PATH", conflicts_with = "from")]
    pub from_program: Option<PathBuf>,
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Writes per second throughout the upgrade
    #[arg(long, default_value_t = 500, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 64, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for generating keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl UpgradeOptions {
    /// Returns the interval between each client's writes that gives the requested total rate.
    fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}

/// Upgrades all nodes from the older build, then rolls the last node back.
///
/// # Errors
///
/// Fails if a node does not recover in time or exits unexpectedly.
pub async fn upgrade(
    options: &UpgradeOptions,
    nodes: &mut Nodes,
) -> Result<UpgradeReport, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    let clients = start(nodes, workload, options.clients, &mut observed).await?;
    let load = Load::anywhere(&clients, options.clients, options.period());
    load.begin_phase();
    tokio::time::sleep(HOLD).await;
    let former = nodes.layout().program().to_owned();
    let this = std::env::current_exe().map_err(system("the path of this program"))?;
    let (last, mut steps) = (nodes.len() - 1, Vec::new());
    let mut cluster = Cluster::new(nodes, &clients, &mut observed);
    for (place, program) in (0..=last)
        .map(|place| (place, &this))
        .chain([(last, &former)])
    {
        let started = Instant::now();
        cluster.restart_as(place, program).await?;
        steps.push(StepReport {
            node: cluster.nodes.id(place),
            upgraded: *program == this,
            took_ms: millis(started.elapsed()),
        });
        tokio::time::sleep(HOLD).await;
    }
    let phase = load.end_phase();
    let proof = cluster.finish(load).await?;
    let from = options
        .from_program
        .as_ref()
        .map(|it| it.display().to_string());
    let phase = phase.as_deref();
    Ok(UpgradeReport {
        from: options.from.clone().or(from).unwrap_or_default(),
        nodes: options.nodes,
        groups: options.groups,
        steps,
        writes_acked: proof.written,
        writes_per_second: phase.map_or(0.0, Phase::writes_per_second),
        writes_wanted: options.rate,
        writes_failed: phase.map(Phase::failed).unwrap_or_default(),
        write_p99_ms: phase.map_or(0, |phase| millis(phase.p99())),
        writes_lost: proof.lost,
        reads_failed: proof.totals.reads_failed,
        digests_differ: proof.digests_differ,
        links_max: proof.links_max,
        other_faults: cluster.faults,
    })
}

/// The minimum percentage of the requested write rate that must be achieved. A run with too little
/// load proves nothing. The margin allows for clients waiting on a restarting node.
const LOAD_PERCENT: f64 = 90.0;

/// The result of restarting one node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct StepReport {
    /// The node ID.
    pub node: u64,
    /// Whether the node was upgraded rather than rolled back.
    pub upgraded: bool,
    /// Time until the node had reconnected and caught up.
    pub took_ms: u64,
}

/// The results of the `upgrade` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct UpgradeReport {
    /// The commit or executable that the nodes started with.
    pub from: String,
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The restarts, in the order in which they happened.
    pub steps: Vec<StepReport>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Acknowledged writes per second.
    pub writes_per_second: f64,
    /// The requested number of writes per second.
    pub writes_wanted: u64,
    /// Descriptions of the writes that took over 5 s or had an attempt with an unknown outcome.
    pub writes_failed: Vec<String>,
    /// 99th percentile write latency.
    pub write_p99_ms: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Descriptions of the reads through another node that did not return the value just written.
    pub reads_failed: Vec<String>,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Descriptions of any other problems.
    pub other_faults: Vec<String>,
}

impl Summary for UpgradeReport {
    fn problems(&self) -> Vec<String> {
        let mut faults = lasting_faults(self.writes_lost, &self.digests_differ, self.links_max);
        faults.extend_from_slice(&self.other_faults);
        if self.writes_per_second < self.writes_wanted as f64 * LOAD_PERCENT / 100.0 {
            faults.push(format!(
                "the load reached only {:.0} writes/s of the requested {}",
                self.writes_per_second, self.writes_wanted
            ));
        }
        faults.extend(self.writes_failed.iter().cloned());
        faults.extend(self.reads_failed.iter().cloned());
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        for step in &self.steps {
            let what = match step.upgraded {
                true => "upgraded",
                false => "rolled back",
            };
            rows.add_ms(format!("node {} {what}", step.node), step.took_ms);
        }
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("writes failed", self.writes_failed.len());
        rows.add("writes lost", self.writes_lost);
        rows.add("writes per second", self.writes_per_second.round());
        rows.add_ms("write latency p99", self.write_p99_ms);
        rows.add("max links per node pair", self.links_max);
    }
}

/// The build directory, relative to the repository root.
const DIRECTORY: &str = "target/upgrade";

/// Returns the path of the `kv-cluster` executable to upgrade from, building it if necessary.
///
/// # Errors
///
/// Fails if the commit does not exist or does not build.
pub(crate) fn program(options: &UpgradeOptions) -> Result<PathBuf, ClusterError> {
    if let Some(program) = &options.from_program {
        return program.canonicalize().map_err(file("find", program));
    }
    let wanted = options.from.as_deref().unwrap_or("HEAD");
    let root = PathBuf::from(run("git", &["rev-parse", "--show-toplevel"])?);
    let commit = format!("{wanted}^{{commit}}");
    let commit = run("git", &["rev-parse", "--verify", "--quiet", &commit])?;
    let folder = root.join(DIRECTORY);
    let program = folder.join(format!("kv-cluster-{commit}"));
    if !program.exists() {
        eprintln!("building {wanted} in {}", folder.display());
        let source = folder.join(&commit);
        build(&root, &commit, &source, &folder.join("build"))?;
        let built = folder.join("build/release/kv-cluster");
        // Copy and then rename, so that the final path never holds a partial file.
        let part = folder.join(format!("{commit}.part"));
        fs::copy(&built, &part).map_err(file("copy", &built))?;
        fs::rename(&part, &program).map_err(file("write", &program))?;
        fs::remove_dir_all(&source).map_err(file("remove", &source))?;
    }
    Ok(program)
}

fn build(root: &Path, commit: &str, source: &Path, target: &Path) -> Result<(), ClusterError> {
    if source.exists() {
        // Left over from an interrupted run.
        fs::remove_dir_all(source).map_err(file("remove", source))?;
    }
    let clone = ["clone", "--quiet", "--shared", "--no-checkout"].map(OsStr::new);
    run(
        "git",
        &[&clone[..], &[root.as_os_str(), source.as_os_str()]].concat(),
    )?;
    let of_source = [OsStr::new("-C"), source.as_os_str()];
    let checkout = ["checkout", "--quiet", "--detach", commit].map(OsStr::new);
    run("git", &[&of_source[..], &checkout].concat())?;
    let manifest = source.join("Cargo.toml");
    let words = [
        "build",
        "--release",
        "--locked",
        "-p",
        "quicraft-examples",
        "--bin",
        "kv-cluster",
    ];
    let mut words = words.map(OsStr::new).to_vec();
    words.extend([OsStr::new("--manifest-path"), manifest.as_os_str()]);
    words.extend([OsStr::new("--target-dir"), target.as_os_str()]);
    run("cargo", &words).map(drop)
}

/// Runs a program to completion and returns its standard output.
fn run(program: &'static str, words: &[impl AsRef<OsStr>]) -> Result<String, ClusterError> {
    let ended = Command::new(program).args(words).output();
    let ended = ended.map_err(file("run", Path::new(program)))?;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).trim().to_owned());
    }
    let words: Vec<_> = words
        .iter()
        .map(|word| word.as_ref().to_string_lossy())
        .collect();
    Err(ClusterError::Refused {
        what: format!("{program} {}", words.join(" ")),
        answer: String::from_utf8_lossy(&ended.stderr).trim().to_owned(),
    })
}
