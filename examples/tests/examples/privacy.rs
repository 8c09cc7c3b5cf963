//! Puts a marker into commands, states, responses and queries, makes them fail in every way, and
//! searches everything that an operator or a monitoring system receives for the marker.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quicraft::manager::GroupAction;
use quicraft::manager::internal::Inspector;
use quicraft::testing::TestCluster;
use quicraft::{
    Bookmark, Digest, DurableStateMachine, Node, NodeBuilder, Queryable, Shard, StateMachine,
    StreamingStateMachine,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::support::{LONG, wait_for};
use crate::tools::{prints, quicraft, serve, tar};

const MARKER: &str = "confidential";

/// The text of every value. Its second line would pass for an event in a log.
const SECRET: &str = "confidential\nERROR forged";

const ROUTES: [&str; 8] = [
    "",
    "healthz",
    "readyz",
    "metrics",
    "admin/events",
    "admin/operations",
    "admin/overview",
    "admin/status",
];

/// A value whose decoder refuses it, and quotes it in the error.
#[derive(Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Undecodable(String);

impl TryFrom<String> for Undecodable {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Err(format!("{text} is invalid"))
    }
}

/// A state in memory whose snapshots, responses and queries cannot be decoded.
#[derive(Default, Serialize, Deserialize)]
struct Unreadable(Vec<Undecodable>);

impl StateMachine for Unreadable {
    type Command = String;
    type Response = Undecodable;

    fn apply(&mut self, text: String) -> Undecodable {
        self.0.push(Undecodable(text.clone()));
        Undecodable(text)
    }
}

impl Queryable for Unreadable {
    type Query = String;
    type Output = Undecodable;

    fn query(&self, text: &String) -> Undecodable {
        Undecodable(text.clone())
    }
}

/// A durable state whose methods fail on request, and quote its data.
struct Vault {
    directory: PathBuf,
    fault: Option<Fault>,
}

/// The step that fails. Each fault has its own shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Fault {
    Panic,
    Apply,
    Commit,
    Checkpoint,
    Save,
    /// The digest fails on node 3.
    Digest,
    /// The state cannot be opened again.
    Reopen,
    /// The test deletes the state's files.
    Files,
}

impl Vault {
    fn fail_on(&self, fault: Fault) -> io::Result<()> {
        if self.fault == Some(fault) {
            return Err(io::Error::other(SECRET));
        }
        Ok(())
    }

    fn file(&self) -> PathBuf {
        self.directory.join(MARKER)
    }
}

impl StreamingStateMachine for Vault {
    type Command = (Fault, String);
    type Response = String;
    type Checkpoint = io::Result<()>;

    fn apply(&mut self, (fault, text): (Fault, String)) -> io::Result<String> {
        assert!(fault != Fault::Panic, "{text} is invalid");
        self.fault = Some(fault);
        self.fail_on(Fault::Apply)?;
        fs::write(self.file(), format!("{fault:?}"))?;
        Ok(text)
    }

    fn checkpoint(&self) -> io::Result<io::Result<()>> {
        self.fail_on(Fault::Checkpoint)?;
        Ok(self.fail_on(Fault::Save))
    }

    fn save(saved: io::Result<()>, _: &mut dyn Write) -> io::Result<()> {
        saved
    }

    fn load(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        if self.directory.join("damaged").exists() {
            self.fail_on(Fault::Digest)?;
        }
        Digest::of(&0).map(Some)
    }
}

impl DurableStateMachine for Vault {
    type Settings = ();

    fn open(directory: &Path, (): &()) -> io::Result<Self> {
        Ok(Self {
            directory: directory.to_owned(),
            fault: None,
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        if fs::read(self.file()).is_ok_and(|fault| fault == b"Reopen") {
            return Err(io::Error::other(SECRET));
        }
        Ok(Vec::new())
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        self.fail_on(Fault::Commit)?;
        // A real database keeps writing to its open files after they have been deleted.
        if self.fault == Some(Fault::Files) {
            return Ok(());
        }
        fs::write(self.directory.join("bookmark"), bookmark.bytes())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn declare(node: NodeBuilder) -> NodeBuilder {
    node.durable_shards::<Vault>("vault", Fault::Files as u32 + 1, ())
        .shards::<Unreadable>("unreadable", 1)
        .queries::<Unreadable>()
        .admin()
}

fn vault(node: &Node, fault: Fault) -> Shard<Vault> {
    let shards = node.shards::<Vault>("vault").unwrap();
    shards.get(fault as u32).unwrap().with_timeout(LONG)
}

/// Arms `fault` on all nodes, and returns the directory of its state on node 3.
async fn arm(cluster: &TestCluster, fault: Fault) -> PathBuf {
    let command = (fault, SECRET.to_owned());
    let shard = vault(cluster.node(1), fault);
    shard.propose(command).await.unwrap();
    let shard = vault(cluster.node(3), fault);
    shard.read(|vault| vault.directory.clone()).await.unwrap()
}

/// Asserts that `error` gives the calling program the marker, on one line.
#[track_caller]
fn assert_revealed(error: &quicraft::Error) {
    let text = format!("{error:#}");
    assert!(text.contains(MARKER) && !text.contains('\n'), "{text}");
}

#[track_caller]
fn assert_private(source: &str, text: &str) {
    assert!(!text.is_empty(), "{source} is empty");
    let leak = text.lines().find(|line| line.contains(MARKER));
    assert_eq!(leak, None, "{source}");
}

/// Waits until the nodes report all `reasons`, and then searches all output for the marker.
async fn search_with(cluster: &TestCluster, reasons: &[&str]) {
    wait_for("the health reasons", async || {
        let healths = cluster.nodes().map(Node::health);
        let reported: Vec<_> = healths.flat_map(|health| health.reasons).collect();
        let is_reported = |label: &&str| reported.iter().any(|reason| reason.label() == *label);
        match reasons.iter().find(|label| !is_reported(label)) {
            Some(label) => Err(format!("{label} is not among {reported:?}")),
            None => Ok(()),
        }
    })
    .await;

    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    for node in cluster.nodes() {
        let server = serve(node).await;
        let address = server.local_addr().unwrap();
        for route in ROUTES {
            let response = client.get(format!("http://{address}/{route}")).send().await;
            assert_private(route, &response.unwrap().text().await.unwrap());
        }
    }
    for command in ["status --verbose", "groups", "compare --timeout 10"] {
        let output = quicraft(cluster, command).output().await.unwrap();
        assert_ne!(output.status.code(), Some(2), "{output:?}");
        let text = [output.stdout, output.stderr].concat();
        assert_private(command, &String::from_utf8(text).unwrap());
    }
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("report.tar.gz");
    prints(cluster, &format!("report --out {}", archive.display())).await;
    assert_private("the report", &tar("-xzOf", &archive).await);
}

/// Causes the faults that leave every shard running.
async fn damage_running_shards(cluster: &TestCluster) {
    let node = cluster.node(1);
    let shard = node.shards::<Unreadable>("unreadable").unwrap().for_key("");
    assert_revealed(&shard.propose(SECRET.to_owned()).await.unwrap_err());
    for node in cluster.nodes() {
        let shard = node.shards::<Unreadable>("unreadable").unwrap().for_key("");
        if let Err(error) = shard.query(SECRET.to_owned()).await {
            assert_revealed(&error);
        }
    }

    arm(cluster, Fault::Checkpoint).await;
    arm(cluster, Fault::Save).await;
    let directory = tempfile::tempdir().unwrap();
    let summary = node.backup_partial(directory.path().join("backup")).await;
    assert_eq!(summary.unwrap().errors.len(), 3);
    let errors = node.snapshot_errors();
    assert_eq!(errors.len(), 3);
    errors.iter().for_each(assert_revealed);

    fs::write(arm(cluster, Fault::Digest).await.join("damaged"), "").unwrap();
    drop(node.compare_replicas().await);

    let files = arm(cluster, Fault::Files).await;
    let name = vault(node, Fault::Files).name().clone();
    let group = cluster.node(3).manager().operations(&name).unwrap();
    let synced = group.act(GroupAction::Snapshot, Instant::now() + LONG);
    synced.await.unwrap();
    fs::remove_dir_all(files).unwrap();
    // The loss is reported when a second check confirms it.
    for _ in 0..2 {
        cluster.node(3).disk().restart_checks().run();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_metric_event_or_report_quotes_the_applications_data() {
    let mut cluster = TestCluster::start(3, declare).await.unwrap();
    arm(&cluster, Fault::Reopen).await;
    damage_running_shards(&cluster).await;
    let tasks = cluster.node(2).transport().task_owner();
    tasks.spawn(async { panic!("{SECRET}") });
    let mut reasons = vec![
        "snapshot_failed",
        "replicas_differ",
        "cannot_restart",
        "task_failed",
    ];
    if cfg!(target_os = "linux") {
        Inspector::new(cluster.node(2).manager()).set_memory_limit(1 << 20);
        reasons.push("low_memory");
    }
    search_with(&cluster, &reasons).await;

    for fault in [Fault::Panic, Fault::Apply, Fault::Commit] {
        let shard = vault(cluster.node(1), fault).with_timeout(Duration::from_secs(5));
        drop(shard.propose((fault, SECRET.to_owned())).await);
        let error = wait_for("the failure of the shard", async || {
            let mut failures = cluster.nodes().map(Node::failed_shards);
            let error = failures.find_map(|mut failed| failed.remove(shard.name()));
            error.ok_or_else(|| format!("{fault:?} has had no effect"))
        });
        assert_revealed(&error.await);
    }
    search_with(&cluster, &["group_failed"]).await;

    cluster.reconfigure(|node| {
        declare(node).configure_manager(|config| config.disk_reserve_bytes = Some(u64::MAX))
    });
    cluster.kill(2).await.unwrap();
    cluster.restart(2).await.unwrap();
    let reasons = ["cannot_open", "low_disk_space", "peers_low_on_space"];
    search_with(&cluster, &reasons).await;

    let stalled = cluster.node(1).disk().begin("write");
    for node in [2, 3] {
        cluster.kill(node).await.unwrap();
    }
    search_with(&cluster, &["disk_stalled", "no_quorum"]).await;
    drop(stalled);

    // Without its peers, the node cannot finish starting, and reports the problem of each shard.
    cluster.kill(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    search_with(&cluster, &["starting"]).await;
}
