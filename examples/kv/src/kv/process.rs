//! Runs a node as a process: reads settings from flags and a file, sets up logging, prints errors
//! to standard error as a single line, and returns an exit code.
//!
//! The `kv` binary only calls this module. `kv-cluster` also uses it to run copies of itself as
//! nodes, so the failover demo needs no second binary.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use quicraft_admin::logging::{self, Log};
pub use quicraft_admin::one_line;
use tokio::sync::oneshot;

use super::config::Settings;
use super::config::{Config, ConfigError};
use super::metrics;
use super::node::{Node, NodeError};
use super::stop::StopSignal;

/// The exit code when one of the node's addresses is already in use. All other failures exit with
/// 1.
pub const ADDRESS_IN_USE: u8 = 3;

/// The timeout of the whole shutdown. It is longer than the timeouts of all shutdown steps
/// combined.
const STOP: Duration = Duration::from_secs(25);

/// How long to wait for blocking tasks after everything else has stopped.
const REST: Duration = Duration::from_secs(2);

/// The command-line arguments of a node.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct NodeArgs {
    /// TOML file with the same setting names as the flags; flags override the file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Stop when standard input closes, which means that the parent process has exited
    #[arg(long, hide = true)]
    pub until_stdin_ends: bool,
    /// The node's settings.
    #[command(flatten)]
    pub settings: Settings,
}

impl NodeArgs {
    /// Returns the validated configuration from the flags and the file.
    pub(super) fn into_config(self) -> Result<Config, ConfigError> {
        let settings = match &self.config {
            Some(path) => self.settings.or(Settings::from_file(path)?),
            None => self.settings,
        };
        Config::new(settings)
    }
}

/// The reason why the process exits with a failure.
#[derive(Debug, thiserror::Error)]
enum ProcessError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("cannot create threads or signal handlers; raise the operating system's limits")]
    System(#[source] std::io::Error),
    #[error("the node did not stop within {} s and was aborted; no data is lost", STOP.as_secs())]
    StopTimeout,
}

/// A node implementation that a process can run.
pub trait Runs: Sized {
    /// Starts the node.
    fn start(config: Config) -> impl Future<Output = Result<Self, NodeError>>;

    /// Serves until `stop` completes, then shuts down gracefully.
    fn run(
        self,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = Result<(), NodeError>>;
}

impl Runs for Node {
    fn start(config: Config) -> impl Future<Output = Result<Self, NodeError>> {
        Self::start(config)
    }

    fn run(
        self,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = Result<(), NodeError>> {
        Self::run(self, stop)
    }
}

/// Runs a node until SIGTERM or Ctrl-C. On failure, prints one line that says how to fix the
/// problem and returns a non-zero exit code.
pub fn run(args: NodeArgs) -> ExitCode {
    run_as::<Node>(args)
}

/// Runs a node like [`run`] for a drill, which changes the cluster through the HTTP port.
///
/// The drills cannot put that setting into the node's file, because they also run versions that
/// refuse it as unknown.
pub fn run_in_drill(mut args: NodeArgs) -> ExitCode {
    args.settings.read_only_admin = Some(false);
    run(args)
}

/// Like [`run`], but runs the node implementation `N`.
pub fn run_as<N: Runs>(args: NodeArgs) -> ExitCode {
    let log = start_log();
    metrics::start();
    let served = serve::<N>(args);
    if let Err(error) = &served {
        log.write_line(one_line(error));
    }
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(ProcessError::Node(error)) if error.is_address_in_use() => {
            ExitCode::from(ADDRESS_IN_USE)
        }
        Err(_) => ExitCode::FAILURE,
    }
}

/// Starts the log. With the default filter, a node that fails to start logs nothing, so its one-line
/// error message is the only output.
pub(super) fn start_log() -> Log {
    logging::start("quicraft=info,openraft=error")
}

fn serve<N: Runs>(args: NodeArgs) -> Result<(), ProcessError> {
    let until_stdin_ends = args.until_stdin_ends;
    let config = args.into_config()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(ProcessError::System)?;
    let result = runtime.block_on(until_stopped::<N>(config, until_stdin_ends));
    runtime.shutdown_timeout(REST);
    result
}

async fn until_stopped<N: Runs>(
    config: Config,
    until_stdin_ends: bool,
) -> Result<(), ProcessError> {
    let mut signal = StopSignal::listen().map_err(ProcessError::System)?;
    let stdin = if until_stdin_ends {
        Some(stdin_ends().map_err(ProcessError::System)?)
    } else {
        None
    };
    let stop_requested = async move {
        let stdin_closed = async {
            match stdin {
                Some(ends) => drop(ends.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = signal.next() => {}
            () = stdin_closed => {}
        }
    };
    tokio::pin!(stop_requested);
    let node = tokio::select! {
        node = N::start(config) => node?,
        () = &mut stop_requested => return Ok(()),
    };
    let (stop, stopping) = oneshot::channel::<()>();
    let running = node.run(async move { drop(stopping.await) });
    tokio::pin!(running);
    tokio::select! {
        ended = &mut running => return Ok(ended?),
        // Dropping the sender completes `stopping`.
        () = stop_requested => drop(stop),
    }
    match tokio::time::timeout(STOP, running).await {
        Ok(ended) => Ok(ended?),
        Err(_) => Err(ProcessError::StopTimeout),
    }
}

/// Returns a receiver that completes when standard input closes. A background thread reads standard
/// input until it closes or the process exits.
fn stdin_ends() -> std::io::Result<oneshot::Receiver<()>> {
    let (ended, ends) = oneshot::channel();
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(move || {
            let mut ignored = [0; 64];
            let mut stdin = std::io::stdin().lock();
            while let Ok(length) = stdin.read(&mut ignored) {
                if length == 0 {
                    break;
                }
            }
            drop(ended);
        })?;
    Ok(ends)
}
