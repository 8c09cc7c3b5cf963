//! Reading the shards of a backup without a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use quicraft::testing::TestCluster;
use quicraft::{Backup, BackupShard, ErrorKind, Node, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::file_state::FileState;
use crate::sqlite::Database;
use crate::{Counters, PATIENCE, assert_error, counters, increment};

/// The size of the streaming state, which needs many frames of a backup.
const FILE_BYTES: u64 = 3 << 20;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

pub(crate) fn every_kind(node: NodeBuilder) -> NodeBuilder {
    counters(node)
        .shards::<FileState>("files", 1)
        .durable_shards::<Database>("sql", 1, 1_024)
        .release(2)
}

/// Returns a running node with data in every kind of state, and a backup of it.
pub(crate) async fn backed_up() -> (TestCluster, TempDir, PathBuf) {
    let cluster = TestCluster::start(1, every_kind).await.unwrap();
    let node = cluster.node(1);
    for key in KEYS {
        increment(node, key).await;
    }
    let file = node.shards::<FileState>("files").unwrap().for_key("");
    let file = file.with_timeout(PATIENCE);
    file.propose((7, FILE_BYTES)).await.unwrap();
    let sql = node.shards::<Database>("sql").unwrap().for_key("");
    let script = "CREATE TABLE t (v); INSERT INTO t VALUES (42)".to_owned();
    let outcome = sql
        .with_timeout(PATIENCE)
        .propose((script, Vec::new()))
        .await;
    outcome.unwrap().unwrap();

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    node.backup(&path).await.unwrap();
    (cluster, directory, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_state_is_loaded_as_it_was_at_the_backup() {
    let (cluster, directory, path) = backed_up().await;
    increment(cluster.node(1), "a").await;
    cluster.shutdown().await.unwrap();

    let backup = Backup::open(path).await.unwrap();
    let groups: Vec<_> = backup
        .shards()
        .map(|shard| shard.group().to_string())
        .collect();
    assert_eq!(groups, ["counters/0", "counters/1", "files/0", "sql/0"]);
    for key in KEYS {
        let shard = backup.for_key("counters", key).unwrap();
        assert_eq!(shard.load::<Counters>().await.unwrap().0[key], 1);
        assert_eq!(shard.release().await.unwrap(), 2);
    }

    let files = backup.get("files", 0).unwrap();
    let target = directory.path().join("new/files");
    let state: FileState = files.load_streaming(&target).await.unwrap();
    let bytes = fs::read(state.path).unwrap();
    assert!(bytes.len() as u64 == FILE_BYTES && bytes.iter().all(|&byte| byte == 7));
    let again = files.load_streaming::<FileState>(&target).await;
    assert_error(&again.err().unwrap(), ErrorKind::Rejected, "is not empty");

    let sql = backup.get("sql", 0).unwrap();
    let target = directory.path().join("sql");
    drop(sql.load_durable::<Database>(&target, 1_024).await.unwrap());
    let mut files = fs::read_dir(target)
        .unwrap()
        .map(|file| file.unwrap().path());
    let file = files.find(|file| file.extension().unwrap() == "sqlite");
    let database = rusqlite::Connection::open(file.unwrap()).unwrap();
    let value = database.query_row("SELECT v FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(value.unwrap(), 42);
}

/// A type that would decode any map, and ignore all of its entries.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Lenient {
    other: u64,
}

impl StateMachine for Lenient {
    type Command = ();
    type Response = ();
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Texts(BTreeMap<String, String>);

impl StateMachine for Texts {
    type Command = (String, String);
    type Response = ();
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_types_unknown_shards_and_exports_are_refused() {
    let (mut cluster, directory, path) = backed_up().await;
    let backup = Backup::open(path).await.unwrap();
    let shard = backup.for_key("counters", "a").unwrap();
    let error = shard.load::<Texts>().await.err().unwrap();
    assert_error(&error, ErrorKind::Config, "as a node::reader::Texts");
    let error = shard.load::<Lenient>().await.err().unwrap();
    assert_error(&error, ErrorKind::Config, "would lose a field");
    let error = backup
        .get("files", 0)
        .unwrap()
        .load::<Counters>()
        .await
        .err();
    assert_error(&error.unwrap(), ErrorKind::Config, "shard files/0");

    for (found, text) in [
        (backup.get("counters", 2), "no shard counters/2"),
        (backup.get("count", 0), "no shards named \"count\""),
        (backup.for_key("meta", "a"), "no shards named \"meta\""),
        (backup.for_key("A/\n", "a"), "no shards named \"A/\\n\""),
        (backup.named("counters", "a"), "with the name \"a\""),
    ] {
        assert_error(&found.unwrap_err(), ErrorKind::Rejected, text);
    }

    cluster.stop(1).await.unwrap();
    let export = directory.path().join("export");
    cluster.builder(1).export(&export).await.unwrap();
    let error = Backup::open(export).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "is an export");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_found_when_the_file_is_opened_and_again_in_the_shard_that_is_loaded() {
    let (cluster, directory, path) = backed_up().await;
    let backup = Backup::open(&path).await.unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;

    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let error = Backup::open(&path).await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "is truncated");

    bytes[middle] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let error = Backup::open(&path).await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "is damaged");
    let files = backup.get("files", 0).unwrap();
    let loaded = files.load_streaming::<FileState>(directory.path().join("files"));
    assert_error(
        &loaded.await.err().unwrap(),
        ErrorKind::Storage,
        "is damaged",
    );
    // This shard follows the damaged one, which is not read again.
    let sql = backup.get("sql", 0).unwrap();
    let loaded = sql.load_durable::<Database>(directory.path().join("sql"), 1_024);
    loaded.await.unwrap();

    cluster.node(1).backup(&path).await.unwrap();
    let error = sql.release().await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "the file was replaced");
    cluster.shutdown().await.unwrap();
}

pub(crate) fn tenants(node: NodeBuilder) -> NodeBuilder {
    node.named_shards::<Counters>("tenants").release(2)
}

/// Creates the tenant `name`, with one counter called `counter`.
pub(crate) async fn create_tenant(node: &Node, name: &str, counter: &str) {
    let tenants = node.named_shards::<Counters>("tenants").unwrap();
    let shard = tenants.with_timeout(PATIENCE).create(name).await.unwrap();
    shard.propose(counter.to_owned()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_tenant_is_found_by_its_name_and_restored() {
    let cluster = TestCluster::start(1, tenants).await.unwrap();
    let node = cluster.node(1);
    let tenants = node.named_shards::<Counters>("tenants").unwrap();
    let tenants = tenants.with_timeout(PATIENCE);
    create_tenant(node, "zoë", "earlier").await;
    tenants.delete("zoë").await.unwrap();
    create_tenant(node, "acme", "other").await;
    create_tenant(node, "zoë", "later").await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    node.backup(&path).await.unwrap();
    tenants.delete("zoë").await.unwrap();

    let backup = Backup::open(path).await.unwrap();
    let shards: Vec<_> = backup.shards().collect();
    let names: Vec<_> = shards.iter().map(BackupShard::name).collect();
    assert_eq!(names, [Some("acme"), Some("zoë")]);
    let by_key = backup.for_key("tenants", "acme").unwrap_err();
    assert_error(&by_key, ErrorKind::Rejected, "use a shard's name");

    let shard = backup.named("tenants", "zoë").unwrap();
    let state = shard.load().await.unwrap();
    let release = shard.release().await.unwrap();
    let restored = tenants.create_from("zoë", state, release).await.unwrap();
    let counters = restored.read(|state| state.0.clone()).await.unwrap();
    assert_eq!(counters, [("later".to_owned(), 1)].into());
    cluster.shutdown().await.unwrap();
}
