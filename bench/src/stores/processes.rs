//! The three child processes of a store, with their ports and their directory.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quicraft_drills::ports::Ports;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::Failure;

/// The time between two attempts to reach a cluster that is not serving.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// The peer and client ports of a node.
pub(super) struct Member {
    pub(super) peers: u16,
    pub(super) clients: u16,
}

impl Member {
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.clients)
    }
}

/// The nodes of one cluster. Dropping this kills them.
pub(crate) struct Processes {
    directory: tempfile::TempDir,
    pub(super) members: Vec<Member>,
    children: Vec<Child>,
    _ports: Ports,
}

impl Processes {
    /// Chooses the ports and creates the directory, but starts no node.
    pub(super) fn new() -> Result<Self, Failure> {
        let mut ports = Ports::default();
        let mut members = Vec::new();
        for _ in 0..3 {
            let (peers, clients) = (ports.take()?, ports.take()?);
            members.push(Member { peers, clients });
        }
        Ok(Self {
            directory: tempfile::tempdir()?,
            members,
            children: Vec::new(),
            _ports: ports,
        })
    }

    /// Starts one command for each member. Node `N` logs to the file `log-N`.
    pub(super) fn start(&mut self, commands: Vec<Command>) -> Result<(), Failure> {
        for (id, mut command) in (1..).zip(commands) {
            let log = self.directory().join(format!("log-{id}"));
            let log = fs::File::options().create(true).append(true).open(log)?;
            command.stdout(Stdio::null()).stderr(log).kill_on_drop(true);
            self.children.push(command.spawn()?);
        }
        Ok(())
    }

    /// Kills all nodes, and returns the time at which the last one had exited.
    pub(super) async fn kill(&mut self) -> Result<Instant, Failure> {
        for mut child in self.children.drain(..) {
            child.kill().await?;
        }
        Ok(Instant::now())
    }

    /// Kills the member at `index`, forgets it, and returns the time at which it had exited.
    pub(super) async fn kill_one(&mut self, index: usize) -> Result<Instant, Failure> {
        self.members.remove(index);
        self.children.remove(index).kill().await?;
        Ok(Instant::now())
    }

    /// Repeats `attempt` until it succeeds. Fails if a node exits, or once `limit` has passed.
    pub(super) async fn retry(
        &mut self,
        limit: Duration,
        attempt: impl AsyncFn(&[Member]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let has_exited = |child: &mut Child| !matches!(child.try_wait(), Ok(None));
        let error = loop {
            if self.children.iter_mut().any(has_exited) {
                break "a node has exited".into();
            }
            match attempt(&self.members).await {
                Ok(()) => return Ok(()),
                Err(error) if started.elapsed() > limit => break error,
                Err(_) => sleep(POLL).await,
            }
        };
        let log = fs::read_to_string(self.directory().join("log-1"))?;
        Err(format!("the cluster did not start: {error}; node 1 logged:\n{log}").into())
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.children.iter().filter_map(Child::id).collect()
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }
}
