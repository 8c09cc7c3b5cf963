//! Manages nodes as operating system processes: creates their files, and starts, kills and stops
//! them.
//!
//! A node is the current executable run with a hidden subcommand, so the demo needs no other
//! binary. This process holds the pipe to each node's standard input. However this process exits,
//! the pipes close and the nodes stop.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use quicraft_certs::{Authority, ClusterName, CredentialFiles, NodeId};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::copy::copy;
use crate::error::{ClusterError, file, system};
use crate::kv::ADDRESS_IN_USE;
use crate::layout::{CLUSTER, Layout};
use crate::limits::{KILL, LOG_LINES, PANIC_LINES, POLL, STOP};
use crate::pause::{Pause, terminate};

/// The data that a second process with an existing node's ID starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TwinData {
    /// No data, as after losing the disk or moving to another machine.
    None,
    /// A copy of the node's current data.
    Copied,
    /// The node's own data directory.
    Same,
}

/// All node processes, ordered by ID. Dropping this kills the running nodes and removes their
/// directory.
#[derive(Debug)]
pub struct Nodes {
    nodes: Vec<NodeProcess>,
    layout: Layout,
    authority: Arc<Authority>,
    // Dropped last because the processes write to it.
    folder: TempDir,
}

impl Nodes {
    /// Creates certificates and configurations for `nodes` nodes on free ports, without starting
    /// them.
    ///
    /// # Errors
    ///
    /// Fails if the ports or files cannot be created. Nothing is left on disk in that case.
    pub fn prepare(nodes: u64, groups: u64) -> Result<Self, ClusterError> {
        Self::laid_out(Layout::new(nodes, groups)?)
    }

    /// Creates certificates and configurations for the nodes of `layout`, without starting them.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be created. Nothing is left on disk in that case.
    pub fn laid_out(layout: Layout) -> Result<Self, ClusterError> {
        let folder = temp_dir_for_nodes()?;
        let authority = Arc::new(Authority::new(ClusterName::new(CLUSTER)?)?);
        let ids: Vec<u64> = layout.ids().collect();
        let mut nodes = Self {
            nodes: Vec::new(),
            layout,
            authority,
            folder,
        };
        for id in ids {
            nodes.create(id)?;
        }
        Ok(nodes)
    }

    /// Creates the directory, the certificate and the configuration of a node in the layout.
    fn create(&mut self, id: u64) -> Result<(), ClusterError> {
        let folder = self.folder.path().join(format!("node-{id}"));
        fs::create_dir(&folder).map_err(file("create", &folder))?;
        let certificates = self.authority.issue(NodeId::new(id)?)?.write(&folder)?;
        let data = folder.join("data");
        self.layout.write(id, &folder, &data, &certificates)?;
        self.nodes
            .push(NodeProcess::new(id, folder, data, certificates));
        Ok(())
    }

    /// Prepares a second process for the node at index `node`, with the same certificate but on
    /// ports that no other node knows. The result contains only that process, which is not started.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist or the ports or files cannot be created. Nothing is left on
    /// disk in that case.
    pub fn twin(&self, node: usize, data: TwinData) -> Result<Self, ClusterError> {
        let id = self.id(node);
        let layout = self.layout.with_twin(id)?;
        let folder = temp_dir_for_nodes()?;
        let own = folder.path().join(format!("node-{id}"));
        fs::create_dir(&own).map_err(file("create", &own))?;
        let Some(first) = self.nodes.get(node) else {
            return Err(ClusterError::NoSuchNode { place: node });
        };
        let data = match data {
            TwinData::None => own.join("data"),
            TwinData::Same => first.data.clone(),
            TwinData::Copied => copy(&first.data, &own.join("data"))?,
        };
        let certificates = first.certificates.clone();
        layout.write(id, &own, &data, &certificates)?;
        Ok(Self {
            nodes: vec![NodeProcess::new(id, own, data, certificates)],
            layout,
            authority: Arc::clone(&self.authority),
            folder,
        })
    }

    /// Kills all nodes and recreates them on new ports with no data.
    ///
    /// # Errors
    ///
    /// Fails if the ports or files cannot be created. No node is running in that case.
    pub async fn redraw(&mut self) -> Result<(), ClusterError> {
        self.kill_all().await;
        *self = Self::laid_out(self.layout.redrawn()?)?;
        Ok(())
    }

    /// Returns the addresses and settings of the nodes.
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the CA that issued the nodes' certificates.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Returns the credential files of the node at index `node`. A running node reloads them when
    /// they change.
    pub fn certificates(&self, node: usize) -> Option<&CredentialFiles> {
        Some(&self.nodes.get(node)?.certificates)
    }

    /// Returns the base URL of each node, as `http://host:port`.
    pub fn urls(&self) -> Vec<String> {
        self.layout.urls()
    }

    /// Returns the base URL of the node at index `node`.
    pub fn url(&self, node: usize) -> Option<String> {
        self.layout.url(self.id(node))
    }

    /// Returns the data directory of the node at index `node`.
    pub fn data(&self, node: usize) -> Option<&Path> {
        Some(&self.nodes.get(node)?.data)
    }

    /// Returns the directory that contains the files of all nodes.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the number of nodes.
    pub const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns whether there are no nodes.
    pub const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the ID of the node at index `node`, or 0 if there is none.
    pub fn id(&self, node: usize) -> u64 {
        self.nodes.get(node).map_or(0, |node| node.id)
    }

    /// Returns the index of the node with this ID.
    pub fn place(&self, id: u64) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    /// Starts the node at index `node`, appending its output to its log.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be opened or the process cannot be spawned.
    pub fn start(&mut self, node: usize) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        let program = self.layout.program_of(node.id);
        let path = node.log();
        let log = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(file("open", &path))?;
        let errors = log.try_clone().map_err(file("open", &path))?;
        let child = node
            .command(program)
            .arg(self.layout.openraft().node_command())
            .arg("--config")
            .arg(node.folder.join("node.toml"))
            .arg("--until-stdin-ends")
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(errors)
            .kill_on_drop(true)
            .spawn()
            .map_err(file("start", program))?;
        node.child = Some(child);
        node.stopping = false;
        Ok(())
    }

    /// Starts all nodes.
    ///
    /// # Errors
    ///
    /// Fails if a process cannot be spawned.
    pub fn start_all(&mut self) -> Result<(), ClusterError> {
        (0..self.len()).try_for_each(|node| self.start(node))
    }

    /// Returns the process ID of the node at index `node` if it is running.
    pub fn pid(&self, node: usize) -> Option<u32> {
        self.nodes.get(node)?.child.as_ref()?.id()
    }

    /// Returns whether the node at index `node` is paused.
    pub fn is_paused(&self, node: usize) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|node| node.pause.is_some())
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NodeEnded`] for the first node that has.
    pub fn check(&mut self) -> Result<(), ClusterError> {
        for node in &mut self.nodes {
            let Some(child) = node.child.as_mut().filter(|_| !node.stopping) else {
                continue;
            };
            let ended = child
                .try_wait()
                .map_err(system("the state of a node's process"))?;
            if let Some(status) = ended {
                node.child = None;
                let node = node.id;
                return Err(ClusterError::NodeEnded { node, status });
            }
        }
        Ok(())
    }

    /// Kills the node at index `node` with SIGKILL, even if it is paused, and waits for it to exit.
    /// Returns the time of the signal.
    ///
    /// # Errors
    ///
    /// Fails if the signal cannot be sent or the process does not exit.
    pub async fn kill(&mut self, node: usize) -> Result<Instant, ClusterError> {
        let killed = Instant::now();
        if let Some(child) = self
            .nodes
            .get_mut(node)
            .and_then(|node| node.child.as_mut())
        {
            child.start_kill().map_err(system("to kill a node"))?;
        }
        // End any pause before reaping the process, because its PID can be reused afterwards.
        self.go_on(node).await?;
        self.ended(node, KILL).await?;
        Ok(killed)
    }

    /// Sends SIGTERM to the node at index `node` to request a graceful shutdown. Use
    /// [`Nodes::ended`] to wait for it.
    ///
    /// # Errors
    ///
    /// Fails if the signal cannot be sent.
    pub async fn terminate(&mut self, node: usize) -> Result<(), ClusterError> {
        let Some(pid) = self.pid(node) else {
            return Ok(());
        };
        if let Some(node) = self.nodes.get_mut(node) {
            node.stopping = true;
        }
        terminate(pid).await
    }

    /// Waits for the node at index `node` to exit, and returns its exit status if it was running.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] after `limit`, or [`ClusterError::System`] if waiting
    /// fails.
    pub async fn ended(
        &mut self,
        node: usize,
        limit: Duration,
    ) -> Result<Option<ExitStatus>, ClusterError> {
        let id = self.id(node);
        let Some(node) = self.nodes.get_mut(node) else {
            return Ok(None);
        };
        let Some(child) = &mut node.child else {
            return Ok(None);
        };
        let ended = timeout(limit, child.wait()).await;
        let ended = ended.map_err(|_| ClusterError::NotInTime {
            what: "a process to exit",
            limit,
            missing: format!("node {id}"),
        })?;
        node.child = None;
        Ok(Some(ended.map_err(system("to wait for a node"))?))
    }

    /// Waits for a node to exit on its own. Returns its exit status, or `None` if it is still
    /// running after `limit`.
    ///
    /// Unlike [`Nodes::ended`], this keeps the node's standard input open, since closing it stops
    /// the node.
    ///
    /// # Errors
    ///
    /// Fails if the state of the process cannot be queried.
    pub async fn ends_by_itself(
        &mut self,
        node: usize,
        limit: Duration,
    ) -> Result<Option<ExitStatus>, ClusterError> {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            let Some(process) = self.nodes.get_mut(node) else {
                return Ok(None);
            };
            let Some(child) = process.child.as_mut() else {
                return Ok(None);
            };
            let ended = child
                .try_wait()
                .map_err(system("the state of a node's process"))?;
            if let Some(status) = ended {
                process.child = None;
                return Ok(Some(status));
            }
            sleep(POLL).await;
        }
        Ok(None)
    }

    /// Pauses the node at index `node` with SIGSTOP if it is running.
    ///
    /// # Errors
    ///
    /// Fails if the signal cannot be sent.
    pub async fn pause(&mut self, node: usize) -> Result<(), ClusterError> {
        if let Some(pid) = self.pid(node)
            && let Some(node) = self.nodes.get_mut(node)
        {
            node.pause = Some(Pause::begin(pid).await?);
        }
        Ok(())
    }

    /// Resumes a paused node with SIGCONT and returns the time at which it resumed.
    ///
    /// # Errors
    ///
    /// Fails if the signal cannot be sent.
    pub async fn go_on(&mut self, node: usize) -> Result<Instant, ClusterError> {
        match self.nodes.get_mut(node).and_then(|node| node.pause.take()) {
            Some(pause) => pause.end().await,
            None => Ok(Instant::now()),
        }
    }

    /// Shuts all nodes down gracefully and kills any that take too long. Returns the problems
    /// found.
    pub async fn stop(&mut self) -> Vec<String> {
        // A paused node cannot react to the shutdown request.
        for node in &mut self.nodes {
            node.pause = None;
        }
        let mut children: Vec<(u64, Child)> = self
            .nodes
            .iter_mut()
            .filter_map(|node| Some((node.id, node.child.take()?)))
            .collect();
        for (_, child) in &mut children {
            drop(child.stdin.take());
        }
        let deadline = Instant::now() + STOP;
        let mut faults = Vec::new();
        for (id, mut child) in children {
            match timeout_at(deadline, child.wait()).await {
                Ok(Ok(status)) if status.success() => {}
                Ok(Ok(status)) => {
                    faults.push(format!("node {id} did not shut down cleanly ({status})"))
                }
                Ok(Err(error)) => faults.push(format!("cannot wait for node {id}: {error}")),
                Err(_) => {
                    faults.push(format!(
                        "node {id} did not stop within {} s",
                        STOP.as_secs()
                    ));
                    kill_now(&mut child).await;
                }
            }
        }
        faults
    }

    /// Kills all running nodes and waits for them to exit.
    pub async fn kill_all(&mut self) {
        let children = self.nodes.iter_mut().filter_map(|node| node.child.take());
        for mut child in children {
            kill_now(&mut child).await;
        }
    }

    /// Returns the log of the node at index `node`.
    pub fn log(&self, node: usize) -> String {
        let text = self
            .nodes
            .get(node)
            .map(|node| fs::read_to_string(node.log()));
        text.and_then(Result::ok).unwrap_or_default()
    }

    /// Returns a message for each node whose log mentions a panic, with the first matching lines.
    pub fn panics(&self) -> Vec<String> {
        panics(self.all_logs())
    }

    /// Returns the last lines of every node's log.
    pub fn logs(&self) -> String {
        last_lines(self.all_logs())
    }

    fn all_logs(&self) -> impl Iterator<Item = (u64, String)> {
        self.nodes.iter().map(|node| {
            let text = fs::read_to_string(node.log()).unwrap_or_default();
            (node.id, text)
        })
    }

    /// Keeps the nodes' directory on disk and returns its path.
    pub fn keep(self) -> PathBuf {
        self.folder.keep()
    }

    /// Prepares a node with the next ID on free ports, configured with the existing nodes as peers.
    /// Returns its index, which is the last. The node is not started.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the node's files cannot be written.
    pub fn add(&mut self) -> Result<usize, ClusterError> {
        let id = self.layout.add()?;
        self.create(id)?;
        Ok(self.nodes.len() - 1)
    }

    /// Gracefully stops the node at index `node` and removes it, which decreases later indices by
    /// one. Returns its exit status if it was running.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] if the node does not exit.
    pub async fn retire(&mut self, node: usize) -> Result<Option<ExitStatus>, ClusterError> {
        self.terminate(node).await?;
        let ended = self.ended(node, STOP).await?;
        if node < self.nodes.len() {
            let gone = self.nodes.remove(node);
            self.layout.remove(gone.id);
        }
        Ok(ended)
    }

    /// Sets the executable, such as another release, that runs the node at index `node` from its
    /// next start.
    pub fn run_by(&mut self, node: usize, program: &Path) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.program = Some(program.to_owned());
        }
    }

    /// Sets a wrapper command for the node at index `node`, for example to run it in a namespace.
    /// The node's command line is appended to `prefix`. The wrapper must not fork. Call this before
    /// starting the node.
    pub fn start_with(&mut self, node: usize, prefix: Vec<String>) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.prefix = prefix;
        }
    }

    /// Sets the data directory of the node at index `node`, which must not be running.
    ///
    /// # Errors
    ///
    /// Fails if the node's configuration cannot be written.
    pub fn keep_data_in(&mut self, node: usize, data: PathBuf) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        node.data = data;
        self.layout
            .write(node.id, &node.folder, &node.data, &node.certificates)
    }

    /// Moves a stopped node to a new Raft address without updating the other nodes.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the node's configuration cannot be written.
    pub fn relocate(&mut self, node: usize) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get(node) else {
            return Ok(());
        };
        self.layout.relocate(node.id)?;
        self.layout
            .write(node.id, &node.folder, &node.data, &node.certificates)
    }
}

/// Creates a temporary directory for the files of a set of nodes.
fn temp_dir_for_nodes() -> Result<TempDir, ClusterError> {
    tempfile::Builder::new()
        .prefix("kv-cluster-")
        .tempdir()
        .map_err(file("create a directory in", &std::env::temp_dir()))
}

/// Returns whether a node exited because one of its ports was in use.
pub fn lost_its_port(status: ExitStatus) -> bool {
    status.code() == Some(ADDRESS_IN_USE)
}

/// Kills a process. A failure to wait for it is ignored because nothing can be done about it.
async fn kill_now(child: &mut Child) {
    drop(timeout(KILL, child.kill()).await);
}

#[derive(Debug)]
struct NodeProcess {
    id: u64,
    folder: PathBuf,
    data: PathBuf,
    certificates: CredentialFiles,
    /// Declared before `child`, so that on drop a paused process is resumed before it is killed.
    pause: Option<Pause>,
    child: Option<Child>,
    /// Whether the node was asked to stop, in which case its exit is expected.
    stopping: bool,
    /// The wrapper command that precedes the node's own command line, if any.
    prefix: Vec<String>,
    /// The node's executable, if it differs from that of the other nodes.
    program: Option<PathBuf>,
}

impl NodeProcess {
    const fn new(id: u64, folder: PathBuf, data: PathBuf, certificates: CredentialFiles) -> Self {
        Self {
            id,
            folder,
            data,
            certificates,
            child: None,
            pause: None,
            stopping: false,
            prefix: Vec::new(),
            program: None,
        }
    }

    /// Builds the command that starts the node, without the node's arguments.
    fn command(&self, program: &Path) -> Command {
        let program = self.program.as_deref().unwrap_or(program);
        match self.prefix.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
            None => Command::new(program),
        }
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }
}

/// Formats the last lines of each log. `logs` yields pairs of node ID and log text.
fn last_lines(logs: impl Iterator<Item = (u64, String)>) -> String {
    let mut all = String::new();
    for (node, text) in logs {
        let lines: Vec<&str> = text.lines().collect();
        let last = lines.get(lines.len().saturating_sub(LOG_LINES)..);
        all.push_str(&format!("--- the end of node {node}'s log\n"));
        for line in last.unwrap_or_default() {
            all.push_str(line);
            all.push('\n');
        }
    }
    all
}

/// Returns a message for each node whose log mentions a panic, with the first matching lines.
///
/// A panic stops one group on that node permanently while the process and its other groups keep
/// running. It therefore counts as a failure even if nothing else went wrong.
fn panics(logs: impl Iterator<Item = (u64, String)>) -> Vec<String> {
    logs.filter_map(|(node, text)| {
        let matching: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("panicked"))
            .take(PANIC_LINES)
            .collect();
        (!matching.is_empty())
            .then(|| format!("node {node} has panicked:\n{}", matching.join("\n")))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assigns the texts to nodes 1, 2 and so on.
    fn logs(texts: &[String]) -> impl Iterator<Item = (u64, String)> {
        (1..).zip(texts.iter().cloned())
    }

    #[test]
    fn panic_is_found_early_in_a_long_log() {
        let panic = "ERROR quicraft::panic: panicked place=a.rs:7:1 message_of_panic=\"x\"";
        let later = "ERROR openraft: AppendEntries: error: panicked\n".repeat(PANIC_LINES + 5);
        let text = format!(
            "started\n{panic}\n{later}{}",
            "other\n".repeat(LOG_LINES * 2)
        );
        let found = panics(logs(&["well\n".to_owned(), text, String::new()]));
        let [one] = found.as_slice() else {
            panic!("{found:?}");
        };
        let lines: Vec<&str> = one.lines().collect();
        assert_eq!(lines[..2], ["node 2 has panicked:", panic]);
        assert_eq!(lines.len(), 1 + PANIC_LINES);
    }
}
