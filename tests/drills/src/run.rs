//! Runs a job from start to finish, then cleans up its processes and files.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::bad_days::{BadDaysOptions, bad_days};
use crate::change::check;
use crate::error::{ClusterError, one_line, system};
use crate::failover::{Options, failover_demo};
use crate::fire::{FireOptions, fire};
use crate::killed_changes::{FOUNDERS, KilledChangesOptions, killed_changes};
use crate::layout::{Layout, Tuning};
use crate::nodes::Nodes;
use crate::power_on::{PowerOnOptions, power_on};
use crate::report::Outcome;
use crate::rotate::{RotateOptions, rotate};
use crate::soak::{SoakOptions, soak};
use crate::upgrade::{UpgradeOptions, program, upgrade};

/// A job to run on a cluster of node processes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Job {
    /// The failover demo: writes under load and optionally kills a leader.
    Main(Options),
    /// Randomly kills, stops, pauses and restarts nodes.
    BadDays(BadDaysOptions),
    /// Injects process, disk and network faults.
    Fire(FireOptions),
    /// Aborts nodes while they drive a membership change.
    KilledChanges(KilledChangesOptions),
    /// Starts all nodes simultaneously.
    PowerOn(PowerOnOptions),
    /// Rotates certificates under load.
    Rotate(RotateOptions),
    /// Runs a long mixed load with occasional faults.
    Soak(SoakOptions),
    /// Performs a rolling upgrade from an older commit to this build.
    Upgrade(UpgradeOptions),
}

impl Job {
    fn nodes(&self) -> Result<Nodes, ClusterError> {
        match self {
            Self::Main(options) if options.kill_leader && options.nodes < 3 => {
                Err(ClusterError::TooFewNodes)
            }
            Self::Main(options) => {
                check(options)?;
                let layout = Layout::new(options.nodes, options.groups)?.running(options.openraft);
                Nodes::laid_out(layout.mixed_with(options.mixed_with.clone()))
            }
            Self::BadDays(options) => Nodes::prepare(options.nodes, options.groups),
            Self::Fire(options) => Nodes::laid_out(options.layout()?),
            Self::KilledChanges(options) => {
                Nodes::laid_out(Layout::new(FOUNDERS, options.groups)?.drilling_changes())
            }
            // This job tests only links and makes no writes, so one group is enough.
            Self::PowerOn(options) => Nodes::prepare(options.nodes, 1),
            Self::Rotate(options) => Nodes::laid_out(
                Layout::new(options.nodes, options.groups)?
                    .calling(options.calls_per_node())
                    .tuned(Tuning::patient()),
            ),
            Self::Soak(options) => Nodes::laid_out(options.layout()?),
            Self::Upgrade(options) => {
                let former = program(options)?;
                Nodes::laid_out(Layout::new(options.nodes, options.groups)?.run_by(former))
            }
        }
    }

    async fn work(&self, nodes: &mut Nodes) -> Result<Box<dyn Outcome>, ClusterError> {
        Ok(match self {
            Self::Main(options) => Box::new(failover_demo(options, nodes).await?),
            Self::BadDays(options) => Box::new(bad_days(options, nodes).await?),
            Self::Fire(options) => Box::new(fire(options, nodes).await?),
            Self::KilledChanges(options) => Box::new(killed_changes(options, nodes).await?),
            Self::PowerOn(options) => Box::new(power_on(options, nodes).await?),
            Self::Rotate(options) => Box::new(rotate(options, nodes).await?),
            Self::Soak(options) => Box::new(soak(options, nodes).await?),
            Self::Upgrade(options) => Box::new(upgrade(options, nodes).await?),
        })
    }

    const fn keep(&self) -> bool {
        match self {
            Self::Main(options) => options.keep,
            Self::BadDays(options) => options.keep,
            _ => false,
        }
    }

    const fn json(&self) -> bool {
        match self {
            Self::Main(options) => options.json,
            Self::BadDays(options) => options.json,
            Self::Fire(options) => options.json,
            Self::KilledChanges(options) => options.json,
            Self::PowerOn(options) => options.json,
            Self::Rotate(options) => options.json,
            Self::Soak(options) => options.json,
            Self::Upgrade(options) => options.json,
        }
    }
}

/// Runs a job and prints its results to standard output.
///
/// Problems are printed to standard error and cause a non-zero exit code. No process is left
/// running, and no files remain unless `--keep` is set.
pub fn run(job: &Job) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(system("to start threads"));
    let result = runtime.and_then(|runtime| runtime.block_on(supervise(job)));
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("kv-cluster: {}", one_line(&error));
            ExitCode::FAILURE
        }
    }
}

/// Runs the job until it finishes or is interrupted, and always cleans up. Returns whether all
/// checks passed.
async fn supervise(job: &Job) -> Result<bool, ClusterError> {
    let mut asked_to_stop = stop_signals().map_err(system("to install signal handlers"))?;
    let mut nodes = job.nodes()?;
    let result = tokio::select! {
        result = job.work(&mut nodes) => result,
        () = asked_to_stop() => Err(ClusterError::Interrupted),
    };
    let report = match result {
        Ok(report) => report,
        Err(error) => {
            nodes.kill_all().await;
            if !matches!(error, ClusterError::Interrupted) {
                eprint!("{}", nodes.logs());
                print_faults(&nodes.panics());
            }
            return Err(error);
        }
    };
    show(&*report, job, &nodes);
    if job.keep() {
        eprintln!("the nodes are still running; press Ctrl-C to stop them");
        asked_to_stop().await;
    }
    let mut faults = report.faults();
    tokio::select! {
        stopped = nodes.stop() => faults.extend(stopped),
        () = asked_to_stop() => {}
    }
    nodes.kill_all().await;
    faults.extend(nodes.panics());
    if !faults.is_empty() {
        eprint!("{}", nodes.logs());
    }
    print_faults(&faults);
    if job.keep() {
        eprintln!("the nodes' files were kept in {}", nodes.keep().display());
    }
    Ok(faults.is_empty())
}

/// Installs handlers for Ctrl-C and SIGTERM, which would otherwise kill this process. Returns a
/// function that waits for the next signal.
#[cfg(unix)]
fn stop_signals() -> io::Result<impl AsyncFnMut()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Returns a function that waits for Ctrl-C, on platforms without SIGTERM.
#[cfg(not(unix))]
fn stop_signals() -> io::Result<impl AsyncFnMut()> {
    Ok(async || {
        if tokio::signal::ctrl_c().await.is_err() {
            // The handler could not be installed, so the process can only be stopped by killing it.
            std::future::pending::<()>().await;
        }
    })
}

fn print_faults(faults: &[String]) {
    for fault in faults {
        eprintln!("kv-cluster: {fault}");
    }
}

/// Prints the results. The JSON, if requested, is on the last line.
fn show(report: &dyn Outcome, job: &Job, nodes: &Nodes) {
    let mut out = String::new();
    if job.keep() {
        for url in nodes.urls() {
            out.push_str(&format!("{url}/status\n"));
        }
    }
    out.push_str(&report.table());
    out.push('\n');
    if job.json() {
        match report.json() {
            Ok(json) => out.push_str(&json),
            Err(error) => eprintln!("kv-cluster: cannot format the results as JSON: {error}"),
        }
        out.push('\n');
    }
    let mut stdout = std::io::stdout().lock();
    // Ignore write errors: a reader that closed the pipe does not want the results.
    drop(
        stdout
            .write_all(out.as_bytes())
            .and_then(|()| stdout.flush()),
    );
}
