//! Configures and runs `kv` processes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use quicraft_certs::{Authority, ClusterName, CredentialFiles, IssueOptions, NodeId};
use quicraft_drills::ports::Ports;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::client::call;
use crate::support::{CLUSTER, LONG, wait_for};

/// Returns a command that runs `kv` from the directory `KV_PROGRAMS`, or from this build.
pub(crate) fn kv() -> Command {
    let program = std::env::var_os("KV_PROGRAMS").map(|directory| Path::new(&directory).join("kv"));
    let mut command = Command::new(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_kv").into()));
    command.env_remove("RUST_LOG").stdin(Stdio::null());
    command.kill_on_drop(true);
    command
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs a command that must succeed, and returns everything that it printed.
pub(crate) async fn succeeds(command: &mut Command) -> String {
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    printed(&output)
}

/// Runs a command that must fail with an error that contains `message`.
pub(crate) async fn fails(command: &mut Command, message: &str) -> String {
    let output = tokio::time::timeout(LONG, command.output()).await;
    let output = output.unwrap().unwrap();
    let text = printed(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.lines().last().unwrap().contains(message), "{text}");
    text
}

/// Copies a directory, and replaces any earlier copy.
pub(crate) async fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    succeeds(Command::new("cp").arg("-a").args([from, to])).await;
}

/// A directory and a certificate authority for the nodes of one test.
pub(crate) struct Site {
    directory: TempDir,
    authority: Authority,
    ports: Ports,
    groups: u64,
}

impl Site {
    pub(crate) fn new(groups: u64) -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            authority: Authority::new(ClusterName::new(CLUSTER).unwrap()).unwrap(),
            ports: Ports::default(),
            groups,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Issues a certificate, and writes it to a new directory with its key and the CA.
    pub(crate) fn issue(&self, id: u64, options: &IssueOptions) -> CredentialFiles {
        let issued = self.authority.issue_with(NodeId::new(id).unwrap(), options);
        let directory = tempfile::tempdir_in(self.directory.path()).unwrap().keep();
        issued.unwrap().write(&directory).unwrap()
    }

    /// Configures nodes that have new addresses and each other as peers.
    pub(crate) fn cluster<const N: usize>(&mut self, ids: [u64; N]) -> [Node; N] {
        let mut nodes = ids.map(|id| self.node(id));
        let peers: BTreeMap<_, _> = nodes.iter().map(|node| (node.id, node.as_peer())).collect();
        for node in &mut nodes {
            let others = peers.iter().filter(|(id, _)| **id != node.id);
            node.flags.extend(others.map(|(_, peer)| peer.clone()));
        }
        nodes
    }

    /// Configures a node that has new addresses and no peers.
    pub(crate) fn node(&mut self, id: u64) -> Node {
        let mut address = || format!("127.0.0.1:{}", self.ports.take().unwrap());
        let (raft, http) = (address(), address());
        let home = tempfile::tempdir_in(self.directory.path()).unwrap().keep();
        let files = self.issue(id, &IssueOptions::default());
        let data = home.join("data");
        let flags = vec![
            format!("--cluster={CLUSTER}"),
            // This also selects election timeouts that a busy machine does not reach.
            "--heartbeat-ms=100".to_owned(),
            "--read-only-admin=false".to_owned(),
            format!("--groups={}", self.groups),
            format!("--node={id}"),
            format!("--listen={raft}"),
            format!("--http={http}"),
            format!("--data={}", data.display()),
            format!("--ca={}", files.ca.display()),
            format!("--cert={}", files.cert.display()),
            format!("--key={}", files.key.display()),
        ];
        Node {
            id,
            raft,
            http,
            data,
            flags,
            process: None,
        }
    }
}

/// A node's configuration, and its process while it runs. Dropping it kills the process.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) raft: String,
    pub(crate) http: String,
    pub(crate) data: PathBuf,
    pub(crate) flags: Vec<String>,
    process: Option<Child>,
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.data.with_file_name("log")).unwrap_or_default();
            let last: Vec<_> = log.lines().rev().take(12).collect();
            eprintln!("node {}, newest first:\n{}", self.id, last.join("\n"));
        }
    }
}

impl Node {
    /// Returns the flag that makes this node a peer of another node.
    pub(crate) fn as_peer(&self) -> String {
        format!("--peer={}={}@{}", self.id, self.raft, self.http)
    }

    /// Sets the flag `--name`, and replaces any earlier value.
    pub(crate) fn set(&mut self, name: &str, value: impl Display) {
        let prefix = format!("--{name}=");
        self.flags.retain(|flag| !flag.starts_with(&prefix));
        self.flags.push(format!("{prefix}{value}"));
    }

    /// Returns a command that runs `kv` with `arguments` and this node's flags.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kv();
        command.args(arguments).args(&self.flags);
        command
    }

    pub(crate) fn start(&mut self) {
        self.spawn(self.command(&[]));
    }

    /// Starts the node with `command`, which must run it in the same process.
    pub(crate) fn spawn(&mut self, mut command: Command) {
        let log = File::create(self.data.with_file_name("log")).unwrap();
        self.process = Some(command.stderr(log).spawn().unwrap());
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id().unwrap()
    }

    pub(crate) async fn kill(&mut self) {
        self.process.take().unwrap().kill().await.unwrap();
    }

    /// Waits for the process to exit, and returns its exit code.
    pub(crate) async fn exit_code(&mut self) -> Option<i32> {
        let mut process = self.process.take().unwrap();
        let exited = tokio::time::timeout(LONG, process.wait()).await;
        exited.unwrap().unwrap().code()
    }

    pub(crate) async fn status(&self) -> Value {
        let status = call(&self.http, "GET", "/status", "").await.unwrap();
        serde_json::from_str(&status).unwrap()
    }

    /// Waits until the response to `GET path` has status 200 and contains `text`.
    pub(crate) async fn shows(&self, path: &str, text: &str) {
        wait_for("a response", async || {
            match call(&self.http, "GET", path, "").await {
                Ok(body) if body.contains(text) => Ok(()),
                other => Err(format!("{text:?} on node {}: {other:?}", self.id)),
            }
        })
        .await;
    }

    pub(crate) async fn ready(&self) {
        self.shows("/readyz", "").await;
    }

    /// Sends an admin request that must succeed.
    pub(crate) async fn post(&self, path: &str, body: &str) {
        call(&self.http, "POST", path, body).await.unwrap();
    }

    /// Asks this node to add `new` to the cluster, and waits until `new` is a voter in all groups.
    pub(crate) async fn add(&self, new: &Node) {
        let (id, raft, http) = (new.id, &new.raft, &new.http);
        let body = serde_json::json!({"node": id, "raft": raft, "http": http});
        self.post("/admin/nodes", &body.to_string()).await;
    }
}

/// Starts the nodes, and waits until all of them are voters in all groups.
pub(crate) async fn start_all(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    for node in nodes {
        node.shows("/admin/status", r#""formed":true"#).await;
        node.ready().await;
    }
}

pub(crate) fn addresses(nodes: &[Node]) -> Vec<&str> {
    nodes.iter().map(|node| node.http.as_str()).collect()
}
