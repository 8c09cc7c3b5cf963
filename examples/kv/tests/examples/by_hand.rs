//! Runs the README's walkthrough as a new user would type it: issuing certificates, starting three
//! nodes, renewing and revoking. Only the ports are changed.

use std::process::{Command, Stdio};

use quicraft_drills::client::Clients;
use quicraft_drills::cluster::Observed;
use quicraft_drills::pause::terminate;
use quicraft_drills::ports::Ports;
use quicraft_drills::status::{Status, missing, not_one_link};
use quicraft_drills::workload::Workload;
use tempfile::TempDir;

use crate::support::{LONG, Running, search_path, wait_for};

const README: &str = include_str!("../../README.md");

/// A run of the README's shell blocks, with the ports replaced by free ones.
struct Walk {
    nodes: Vec<Running>,
    folder: TempDir,
    readme: String,
    clients: Clients,
    _ports: Ports,
}

impl Walk {
    fn new() -> Self {
        let mut ports = Ports::default();
        let mut readme = README.to_owned();
        let mut urls = Vec::new();
        for (node, raft) in [(8001, 7001), (8002, 7002), (8003, 7003)] {
            for of_readme in [node, raft] {
                let (old, new) = (format!("127.0.0.1:{of_readme}"), ports.take().unwrap());
                assert!(readme.matches(&old).count() >= 3, "{old}");
                readme = readme.replace(&old, &format!("127.0.0.1:{new}"));
                if of_readme == node {
                    urls.push(format!("http://127.0.0.1:{new}"));
                }
            }
        }
        Self {
            folder: tempfile::tempdir().unwrap(),
            readme,
            // The README uses the default of 16 groups.
            clients: Clients::new(urls, 16, 1, Workload::new(0, 16, 0)).unwrap(),
            nodes: Vec::new(),
            _ports: ports,
        }
    }

    fn blocks(&self, mark: &str) -> Vec<String> {
        let start = format!("```{mark}\n");
        let blocks = self.readme.split(&start).skip(1);
        let blocks = blocks.map(|block| block.split("```").next().unwrap());
        blocks.map(str::to_owned).collect()
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell
            .args(["-e", "-u", "-c", script])
            .env("PATH", search_path())
            .env_remove("RUST_LOG")
            .current_dir(self.folder.path())
            .stdin(Stdio::null());
        shell
    }

    /// Runs a block and returns its output, skipping lines whose program is not installed.
    fn type_in(&self, block: &str) -> String {
        let skipped = ["openssl", "curl"]
            .into_iter()
            .filter(|program| !self.has(program));
        let skipped: Vec<&str> = skipped.collect();
        let is_here = |line: &&str| {
            let missing = skipped.iter().find(|program| line.starts_with(*program));
            missing.inspect(|program| {
                eprintln!("skipped, because {program} is not installed: {line}")
            });
            missing.is_none()
        };
        let lines: Vec<&str> = block.lines().filter(is_here).collect();
        let output = self.shell(&lines.join("\n")).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}{errors}");
        said
    }

    fn has(&self, program: &str) -> bool {
        let looked = self.shell(&format!("command -v {program}")).output();
        looked.unwrap().status.success()
    }

    /// Starts a node in the background, as a user would in another terminal.
    fn start(&mut self, block: &str) {
        let log = self
            .folder
            .path()
            .join(format!("log-{}", self.nodes.len() + 1));
        let log = std::fs::File::create(log).unwrap();
        let mut node = self.shell(&format!("exec {block}"));
        self.nodes.push(Running(node.stderr(log).spawn().unwrap()));
    }

    /// Runs the only block that has this mark.
    fn type_in_the(&self, mark: &str) {
        let blocks = self.blocks(mark);
        let [block] = blocks.as_slice() else {
            panic!("{} blocks {mark}", blocks.len());
        };
        self.type_in(block);
    }

    /// Starts the three nodes and waits until they form a cluster.
    async fn start_all(&mut self) {
        let nodes = self.blocks("sh node");
        assert_eq!(nodes.len(), 3);
        for node in &nodes {
            self.start(node);
        }
        self.until("a cluster", apart).await;
    }

    /// Stops all nodes gracefully, as Ctrl-C would.
    async fn stop_all(&mut self) {
        for node in &self.nodes {
            terminate(node.0.id()).await.unwrap();
        }
        for mut node in self.nodes.drain(..) {
            let ended = tokio::task::spawn_blocking(move || node.0.wait());
            let ended = tokio::time::timeout(LONG, ended).await;
            assert!(ended.unwrap().unwrap().unwrap().success());
        }
    }

    /// Waits until `lacking` returns `None` for the nodes' statuses.
    async fn until(
        &self,
        what: &'static str,
        lacking: impl Fn(&[Status]) -> Option<String>,
    ) -> Vec<Status> {
        wait_for(what, async || {
            let all = Observed::default().ask_all(&self.clients, 3).await?;
            lacking(&all).map_or(Ok(all), Err)
        })
        .await
    }
}

/// Returns the reason why the nodes do not form a complete cluster yet, if any.
fn apart(all: &[Status]) -> Option<String> {
    missing(all).or_else(|| not_one_link(all))
}

/// Returns the reason why node 3 is not fully evicted yet, if any.
fn not_evicted(all: &[Status]) -> Option<String> {
    let mut ends = all.iter().flat_map(|status| {
        let links = status.links.iter();
        links.filter(|link| status.node == 3 || link.peer == 3)
    });
    let wrong = ends.find(|link| link.connected || link.last_code.as_deref() != Some("REVOKED"));
    let parked = all.get(2).is_some_and(|third| {
        let mut links = third.links.iter();
        links.all(|link| link.state == "parked")
    });
    wrong
        .map(|link| format!("no link and REVOKED: {link:?}"))
        .or_else(|| (!parked).then(|| "node 3 backing off on all links".to_owned()))
}

#[tokio::test]
async fn a_new_user_brings_up_a_cluster_by_hand() {
    let mut walk = Walk::new();
    let blocks = walk.blocks("sh");
    let [make, ask, renew] = blocks.as_slice() else {
        panic!("{} blocks", blocks.len());
    };
    let said = walk.type_in(make);
    if walk.has("openssl") {
        assert!(said.contains("node-1/node-1.crt: OK"), "{said}");
    }
    walk.start_all().await;
    let said = walk.type_in(ask);
    if walk.has("curl") {
        assert!(said.contains("hello"), "{said}");
    }
    for node in 1..=3 {
        let log = walk.folder.path().join(format!("log-{node}"));
        let log = std::fs::read_to_string(log).unwrap();
        let first = log
            .lines()
            .find(|line| line.contains("the node has started"));
        assert!(
            first.is_some_and(|line| line.contains(&format!("node={node}"))),
            "{log}"
        );
    }

    let before = walk.until("a cluster", apart).await;
    walk.type_in(renew);
    walk.until("links with the new certificate", |all| {
        let shown = all[0].credentials.certificate.as_str();
        let seen = all[1].links.iter().find(|link| link.peer == 1);
        let seen = seen.and_then(|link| link.certificate.as_deref());
        let old = before[0].credentials.certificate.as_str();
        let renewed = shown != old && seen == Some(shown);
        (!renewed).then(|| format!("{shown} instead of {seen:?}"))
    })
    .await;

    for block in walk.blocks("sh revoke") {
        walk.type_in(&block);
    }
    walk.until("node 3 alone", not_evicted).await;
    for block in walk.blocks("sh again") {
        walk.type_in(&block);
    }
    walk.until("a cluster with node 3 again", apart).await;
}

/// When the peers are down, have moved or are firewalled, the log alone must make that clear.
#[tokio::test]
async fn unreachable_peers_are_logged_as_warnings() {
    let mut walk = Walk::new();
    walk.type_in(&walk.blocks("sh")[0]);
    walk.start(&walk.blocks("sh node")[0]);
    let log = walk.folder.path().join("log-1");
    let said = wait_for("a warning for each peer", async || {
        let log = std::fs::read_to_string(&log).unwrap();
        let told = |peer| {
            let what = format!("node {peer} cannot be reached at 127.0.0.1:");
            log.lines()
                .any(|line| line.contains("WARN") && line.contains(&what))
        };
        if told(2) && told(3) {
            Ok(log)
        } else {
            Err(log)
        }
    });
    let said = said.await;
    assert!(
        said.contains("no answer; the node is down or at another address"),
        "{said}"
    );
}

#[tokio::test]
async fn a_cluster_restored_from_a_backup_keeps_working() {
    let mut walk = Walk::new();
    walk.type_in(&walk.blocks("sh")[0]);
    walk.start_all().await;
    walk.clients.put("kept", b"old", 0).await.unwrap();
    walk.stop_all().await;
    walk.type_in_the("sh backup");

    walk.start_all().await;
    walk.clients.put("kept", b"new", 1).await.unwrap();
    walk.clients.put("later", b"lost", 2).await.unwrap();
    walk.stop_all().await;
    walk.type_in_the("sh restore");

    walk.start_all().await;
    let kept = walk.clients.get("kept", 1, LONG).await.unwrap();
    assert_eq!(kept.as_deref(), Some(b"old".as_slice()));
    assert_eq!(walk.clients.get("later", 2, LONG).await.unwrap(), None);
    walk.clients.put("kept", b"newer", 2).await.unwrap();
    let kept = walk.clients.get("kept", 0, LONG).await.unwrap();
    assert_eq!(kept.as_deref(), Some(b"newer".as_slice()));
}
