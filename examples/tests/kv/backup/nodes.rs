//! Configures and runs `kv` processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use quicraft_certs::{Authority, ClusterName, NodeId};
use quicraft_drills::ports::Ports;
use quicraft_drills::wait::{Look, until};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::client::call;

pub(super) const LONG: Duration = Duration::from_secs(120);

/// Waits until `check` succeeds.
pub(super) async fn wait_for(what: &'static str, check: impl AsyncFn() -> Result<(), String>) {
    let waiting = until(what, LONG, async || {
        Ok(Look::unless(check().await.err(), ()))
    });
    waiting.await.unwrap();
}

/// Returns a command that runs `kv` from the directory `KV_PROGRAMS`, or from this build.
pub(super) fn kv() -> Command {
    let program = std::env::var_os("KV_PROGRAMS").map(|it| Path::new(&it).join("kv"));
    let mut command = Command::new(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_kv").into()));
    command.env_remove("RUST_LOG").stdin(Stdio::null());
    command.kill_on_drop(true);
    command
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs a command that must succeed, and returns everything that it printed.
pub(super) async fn succeeds(command: &mut Command) -> String {
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    printed(&output)
}

/// Runs a command that must fail with an error that contains `message`.
pub(super) async fn fails(command: &mut Command, message: &str) -> String {
    let output = tokio::time::timeout(LONG, command.output()).await;
    let output = output.unwrap().unwrap();
    let text = printed(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.lines().last().unwrap().contains(message), "{text}");
    text
}

/// Copies a directory, and replaces any earlier copy.
pub(super) async fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    succeeds(Command::new("cp").arg("-a").args([from, to])).await;
}

/// A directory and a certificate authority for the nodes of one test.
pub(super) struct Site {
    directory: TempDir,
    authority: Authority,
    ports: Ports,
    groups: u64,
}

impl Site {
    pub(super) fn new(groups: u64) -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            authority: Authority::new(ClusterName::new("kv.example").unwrap()).unwrap(),
            ports: Ports::default(),
            groups,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Configures nodes that have new addresses and each other as peers.
    pub(super) fn cluster<const N: usize>(&mut self, ids: [u64; N]) -> [Node; N] {
        let mut nodes = ids.map(|id| self.node(id));
        let peers: BTreeMap<_, _> = nodes.iter().map(|it| (it.id, it.as_peer())).collect();
        for node in &mut nodes {
            let others = peers.iter().filter(|(id, _)| **id != node.id);
            node.flags.extend(others.map(|(_, peer)| peer.clone()));
        }
        nodes
    }

    /// Configures a node that has new addresses and no peers.
    pub(super) fn node(&mut self, id: u64) -> Node {
        let mut address = || format!("127.0.0.1:{}", self.ports.take().unwrap());
        let (raft, http) = (address(), address());
        let home = tempfile::tempdir_in(self.directory.path()).unwrap().keep();
        let issued = self.authority.issue(NodeId::new(id).unwrap()).unwrap();
        let files = issued.write(&home).unwrap();
        let data = home.join("data");
        let flags = vec![
            "--cluster=kv.example".to_owned(),
            // This also selects election timeouts that a busy machine does not reach.
            "--heartbeat-ms=100".to_owned(),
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
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) raft: String,
    pub(super) http: String,
    pub(super) data: PathBuf,
    pub(super) flags: Vec<String>,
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
    pub(super) fn as_peer(&self) -> String {
        format!("--peer={}={}@{}", self.id, self.raft, self.http)
    }

    /// Returns a command that runs `kv` with `arguments` and this node's flags.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kv();
        command.args(arguments).args(&self.flags);
        command
    }

    pub(super) fn start(&mut self) {
        let log = File::create(self.data.with_file_name("log")).unwrap();
        self.process = Some(self.command(&[]).stderr(log).spawn().unwrap());
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id().unwrap()
    }

    pub(super) async fn kill(&mut self) {
        self.process.take().unwrap().kill().await.unwrap();
    }

    /// Waits until the response to `GET path` has status 200 and contains `text`.
    pub(super) async fn shows(&self, path: &str, text: &str) {
        wait_for("a response", async || {
            match call(&self.http, "GET", path, "").await {
                Ok(body) if body.contains(text) => Ok(()),
                other => Err(format!("{text:?} on node {}: {other:?}", self.id)),
            }
        })
        .await;
    }

    pub(super) async fn ready(&self) {
        self.shows("/readyz", "").await;
    }

    /// Sends an admin request that must succeed.
    pub(super) async fn post(&self, path: &str, body: &str) {
        call(&self.http, "POST", path, body).await.unwrap();
    }

    /// Asks this node to add `new` to the cluster, and waits until `new` is a voter in all groups.
    pub(super) async fn add(&self, new: &Node) {
        let (id, raft, http) = (new.id, &new.raft, &new.http);
        let body = serde_json::json!({"node": id, "raft": raft, "http": http});
        self.post("/admin/nodes", &body.to_string()).await;
    }
}

/// Starts the nodes, and waits until all of them are voters in all groups.
pub(super) async fn start_all(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    for node in nodes {
        node.shows("/admin/status", r#""formed":true"#).await;
        node.ready().await;
    }
}

pub(super) fn addresses(nodes: &[Node]) -> Vec<&str> {
    nodes.iter().map(|node| node.http.as_str()).collect()
}
