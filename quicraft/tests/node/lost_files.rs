//! Deletes, empties or protects each kind of file that a running node has.
//!
//! The kinds are those that a running cluster has, so a new one is covered without a change here. Either
//! the status names the damaged file, or the cluster survives a crash of all its nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use quicraft::testing::TestCluster;
use quicraft::{Node, NodeBuilder, Shard};

use crate::configuration::Site;
use crate::sqlite::Database;
use crate::{PATIENCE, count, counters, diagnosis_when, increment, snapshot, warns_of};

/// The number of clusters that run concurrently. They spend most of their time waiting for elections.
const CONCURRENT_CASES: usize = 4;

const NODES: [u64; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug)]
enum Damage {
    Delete,
    Empty,
    /// Removes all permissions, which the superuser does not need.
    Protect,
}

impl Damage {
    const ALL: [Self; 3] = [Self::Delete, Self::Empty, Self::Protect];

    /// Damages the file or directory at `path`. A running node may have deleted it in the meantime.
    fn apply(self, path: &Path) {
        let result = match self {
            Self::Delete if path.is_dir() => fs::remove_dir_all(path),
            Self::Delete => fs::remove_file(path),
            Self::Empty if path.is_dir() => {
                children(path)
                    .iter()
                    .for_each(|child| Self::Delete.apply(child));
                Ok(())
            }
            Self::Empty => fs::File::options()
                .write(true)
                .truncate(true)
                .open(path)
                .map(drop),
            Self::Protect => set_mode(path, 0),
        };
        let is_gone = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        assert!(
            result.as_ref().err().is_none_or(is_gone),
            "{}: {result:?}",
            path.display()
        );
    }
}

fn set_mode(path: &Path, mode: u32) -> std::io::Result<()> {
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode))
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Returns the files and directories under `directory`.
fn descendants(directory: &Path) -> Vec<PathBuf> {
    let with_descendants = |child: PathBuf| descendants(&child).into_iter().chain([child]);
    children(directory)
        .into_iter()
        .flat_map(with_descendants)
        .collect()
}

/// Returns the relative path without its numbers, which all files of one kind share.
fn kind_of(path: &Path, root: &Path) -> String {
    let components = path.strip_prefix(root).unwrap().iter();
    let general = components.map(|component| {
        let component = component.to_str().unwrap();
        let (stem, extension) = component.split_at(component.find('.').unwrap_or(component.len()));
        let is_number = stem.chars().all(|letter| letter.is_ascii_hexdigit());
        format!("{}{extension}", if is_number { "N" } else { stem })
    });
    general.collect::<Vec<_>>().join("/")
}

fn database(node: &Node) -> Shard<Database> {
    node.shards("sql")
        .unwrap()
        .for_key("")
        .with_timeout(PATIENCE)
}

/// Runs a script, and returns the number of rows in the result of its last statement.
async fn execute(node: &Node, script: &str) -> usize {
    let outcome = database(node)
        .propose((script.to_owned(), Vec::new()))
        .await;
    outcome.unwrap().unwrap().pop().unwrap().rows.len()
}

/// Starts a cluster whose shards have data both in their snapshots and in their logs.
async fn cluster_with_data() -> TestCluster {
    let declare = |node: NodeBuilder| {
        let node = counters(node).durable_shards::<Database>("sql", 1, 1_024);
        node.snapshot_after_bytes(1 << 20)
    };
    let cluster = TestCluster::start(3, declare).await.unwrap();
    let first = cluster.node(1);
    increment(first, "a").await;
    execute(first, "CREATE TABLE t (v); INSERT INTO t VALUES (1)").await;
    for node in cluster.nodes() {
        count(node, "a").await;
        database(node).read(|_| ()).await.unwrap();
        snapshot(node).await;
    }
    crate::purge_logs(&cluster, |node| crate::shard(node, "a"), 0).await;
    crate::purge_logs(&cluster, database, 0).await;
    increment(first, "a").await;
    execute(first, "INSERT INTO t VALUES (2)").await;
    cluster
}

/// Runs the periodic check now. Returns a file that it reports as lost.
async fn check_files(node: &Node) -> Option<PathBuf> {
    let disk = node.disk().clone();
    let check = move || {
        // Some losses are reported only when they are seen for the second time.
        disk.restart_checks().run();
        disk.restart_checks().run();
        disk.restart_checks().losses().pop()
    };
    let loss = tokio::task::spawn_blocking(check).await.unwrap();
    loss.map(|(_, lost)| lost.path)
}

async fn damage_is_reported_or_harmless(kind: &str, damage: Damage, nodes: &[u64]) {
    let mut cluster = cluster_with_data().await;
    let mut damaged = Vec::new();
    for &node in nodes {
        assert_eq!(check_files(cluster.node(node)).await, None);
        let root = cluster.directory(node);
        let paths = descendants(&root).into_iter();
        damaged.extend(paths.filter(|path| kind_of(path, &root) == kind));
    }
    damaged.iter().for_each(|path| damage.apply(path));
    let losses = join_all(nodes.iter().map(|&node| check_files(cluster.node(node)))).await;
    let lost = losses.into_iter().flatten().next();
    if let Some(lost) = lost {
        let is_related = |path: &PathBuf| lost.starts_with(path) || path.starts_with(&lost);
        assert!(damaged.iter().any(is_related), "{kind}: {}", lost.display());
        let name = lost.to_str().unwrap();
        diagnosis_when(cluster.node(1), |diagnosis| warns_of(diagnosis, name)).await;
        for path in &damaged {
            drop(set_mode(path, 0o700));
        }
        return;
    }
    for node in NODES {
        // A node whose whole log directory is gone stops, and names a file in it.
        if let Err(error) = cluster.kill(node).await {
            let error = error.to_string();
            let is_named = |path: &PathBuf| error.contains(path.to_str().unwrap());
            assert!(
                Path::new("raft/log").starts_with(kind) && damaged.iter().any(is_named),
                "{kind}: {error}"
            );
            return;
        }
    }
    for node in NODES {
        let started = cluster.restart(node).await;
        started.unwrap_or_else(|error| panic!("{damage:?} {kind} on {nodes:?}: {error:#}"));
    }
    for node in cluster.nodes() {
        let ready = node.wait_until_ready(PATIENCE).await;
        ready.unwrap_or_else(|error| panic!("{damage:?} {kind} on {nodes:?}: {error:#}"));
        assert_eq!(count(node, "a").await, 2, "{damage:?} {kind}");
    }
    assert_eq!(
        execute(cluster.node(1), "SELECT * FROM t").await,
        2,
        "{damage:?} {kind}"
    );
    cluster.shutdown().await.unwrap();
}

async fn damage_every_kind(damages: &[Damage], nodes: &[u64]) {
    let cluster = cluster_with_data().await;
    let root = cluster.directory(1);
    let paths = descendants(&root).into_iter();
    // The admin socket is neither a file nor a directory, and is created by each start.
    let paths = paths.filter(|path| path.is_file() || path.is_dir());
    let mut kinds: BTreeSet<_> = paths.map(|path| kind_of(&path, &root)).collect();
    // Only the application knows which of its files it needs, so just their directory is checked.
    kinds.retain(|kind| !kind.contains(".durable/"));
    assert!(kinds.contains("state/N.durable"), "{kinds:?}");
    assert!(kinds.contains("raft/snapshots/N.snapshot"), "{kinds:?}");
    cluster.shutdown().await.unwrap();

    let cases = kinds
        .iter()
        .flat_map(|kind| damages.iter().map(move |&damage| (kind, damage)));
    let run = |(kind, damage): (&String, Damage)| {
        let kind = kind.clone();
        async move { damage_is_reported_or_harmless(&kind, damage, nodes).await }
    };
    stream::iter(cases)
        .for_each_concurrent(CONCURRENT_CASES, run)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_that_is_deleted_on_all_nodes_is_reported_or_not_needed() {
    damage_every_kind(&[Damage::Delete], &NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts about a hundred clusters"]
async fn file_that_is_damaged_in_any_other_way_is_reported_or_not_needed() {
    damage_every_kind(&[Damage::Empty, Damage::Protect], &NODES).await;
    damage_every_kind(&Damage::ALL, &[2]).await;
}

async fn credential_damage_is_reported_or_harmless(name: &Path, damage: Damage) {
    let site = Site::new();
    let node = site.node(1).start().await.unwrap();
    node.wait_until_ready(PATIENCE).await.unwrap();
    let credentials = site.0.path().join("node-1");
    damage.apply(&credentials.join(name));
    let other_site = Site::new();
    match other_site.node(1).credentials(&credentials).start().await {
        Ok(twin) => twin.shutdown().await.unwrap(),
        Err(_) => {
            let name = name.to_str().unwrap();
            diagnosis_when(&node, |diagnosis| warns_of(diagnosis, name)).await;
        }
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_credential_file_is_reported_or_not_needed() {
    let site = Site::new();
    let files = children(&site.0.path().join("node-1"));
    assert!(!files.is_empty());
    let cases = files.iter().flat_map(|path| {
        let name = Path::new(path.file_name().unwrap());
        Damage::ALL.map(|damage| credential_damage_is_reported_or_harmless(name, damage))
    });
    join_all(cases).await;
}
