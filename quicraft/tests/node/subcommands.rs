//! The subcommands that read a backup or a log. A task ends its process, so each one runs in a child
//! process of this executable, which has neither credentials nor members.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;
use std::{env, fs};

use quicraft::testing::TestCluster;
use quicraft::{Node, NodeBuilder, Task};
use serde_json::{Value, json};

use crate::reader::{Texts, backed_up, create_tenant, every_kind, tenants};
use crate::{Counters, counters, increment, shard};

/// The variable that makes [`CHILD`] run a task. Its lines are the data directory, the name of the
/// program, and the task's arguments.
const ARGUMENTS: &str = "QUICRAFT_TEST_TASK";
const CHILD: &str = "subcommands::check_names_each_shard_that_a_restore_would_refuse";

/// A name that would clear the screen, and reverse the rest of the line.
const HOSTILE: &str = "\u{1b}[2J\u{9b}2J\u{202e}\n\"";

fn declare(program: &str, node: NodeBuilder) -> NodeBuilder {
    match program {
        "current" => every_kind(node),
        "older" => every_kind(node).release(1),
        "only-counters" => counters(node).release(2),
        "other-count" => node.shards::<Counters>("counters", 3).release(2),
        "other-type" => node.shards::<Texts>("counters", 2).release(2),
        "tenants" => tenants(node),
        "numbered-tenants" => node.shards::<Counters>("tenants", 2).release(2),
        _ => panic!("{program} is unknown"),
    }
}

async fn run_task_if_child() {
    let Ok(arguments) = env::var(ARGUMENTS) else {
        return;
    };
    let (task, mut own) = Task::split(arguments.lines().map(str::to_owned));
    let node = Node::builder(own.next().unwrap());
    let node = declare(&own.next().unwrap(), node);
    node.start_or_run(task).await.unwrap();
}

/// Prepares `line`, which is a program and a task, to run in the directory `current`.
fn command(current: &Path, data: &Path, line: &str) -> Command {
    let arguments = format!("{}\n{}", data.display(), line.replace(' ', "\n"));
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", CHILD, "--nocapture", "--quiet"])
        .current_dir(current)
        .env("TMPDIR", current)
        .env(ARGUMENTS, arguments);
    command
}

/// The first output of the test harness.
const BANNER: &str = "\nrunning 1 test\n";

#[derive(Debug)]
struct Ended {
    code: i32,
    output: String,
    error: String,
}

impl Ended {
    fn of(mut command: Command) -> Self {
        let ended = command.output().unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        Self {
            code: ended.status.code().unwrap(),
            output: output.strip_prefix(BANNER).unwrap().to_owned(),
            error: String::from_utf8(ended.stderr).unwrap(),
        }
    }

    #[track_caller]
    fn assert(&self, code: i32, text: &str) {
        let has_text = self.output.contains(text) || self.error.contains(text);
        assert!(self.code == code && has_text, "{self:#?}");
    }

    #[track_caller]
    fn json(&self, code: i32) -> Vec<Value> {
        let is_plain = |byte: u8| byte == b'\n' || (b' '..=b'~').contains(&byte);
        assert!(
            self.code == code && self.output.bytes().all(is_plain),
            "{self:#?}"
        );
        let lines = self.output.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

/// Returns the contents and the time of the last change of each file under `directory`.
fn files_in(directory: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            let modified = path.metadata().unwrap().modified().unwrap();
            files.insert(path.clone(), (fs::read(path).unwrap(), modified));
        }
    }
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn check_names_each_shard_that_a_restore_would_refuse() {
    run_task_if_child().await;
    let (cluster, directory, _) = backed_up().await;
    cluster.shutdown().await.unwrap();
    let run = |line| Ended::of(command(directory.path(), Path::new("data"), line));

    run("current check-backup backup").assert(0, "4 of 4 shards load with release 2");
    run("older check-backup backup").assert(1, "sql/0: FAILED: cannot load shard sql/0");
    run("other-count check-backup backup").assert(1, "this node declares 3");
    let other_type = run("other-type check-backup backup --discard sql --discard files");
    other_type.assert(1, "2 of 4 shards cannot be restored");
    let dropped = run("only-counters check-backup backup --discard files/0");
    dropped.assert(1, "--discard sql");
    dropped.assert(1, "counters/1: ok\nfiles/0: discarded\n");
    run("only-counters check-backup backup --discard sql --discard files").assert(0, "2 of 4");

    let left: Vec<_> = fs::read_dir(directory.path()).unwrap().collect();
    assert_eq!(left.len(), 1, "only the backup is left: {left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_listed_and_printed_without_control_characters() {
    let (cluster, directory, path) = backed_up().await;
    increment(cluster.node(1), HOSTILE).await;
    let group = shard(cluster.node(1), HOSTILE).name().clone();
    cluster.node(1).backup(&path).await.unwrap();
    cluster.shutdown().await.unwrap();
    let run = |line: &str| Ended::of(command(directory.path(), Path::new("data"), line));

    let listed = run("current print-backup backup").json(0);
    let shards: Vec<_> = listed.iter().map(|line| &line["shard"]).collect();
    assert_eq!(shards, ["counters/0", "counters/1", "files/0", "sql/0"]);
    assert_eq!(
        run(&format!("current print-backup backup {group}")).json(0)[0][HOSTILE],
        1
    );
    assert_eq!(
        run("current print-backup backup counters --key b").json(0)[0]["b"],
        1
    );

    run("current print-backup backup counters").assert(1, "does not select one shard");
    run("current print-backup backup files/0").assert(1, "does not implement `write_json`");
    run("current print-backup missing").assert(1, "cannot use missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_pipe_ends_printing_quietly_but_does_not_hide_a_failed_check() {
    let (cluster, directory, path) = backed_up().await;
    cluster.shutdown().await.unwrap();
    for (line, code) in [
        ("current print-backup - counters/0", 0),
        ("current check-backup -", 0),
        ("older check-backup -", 1),
    ] {
        let mut command = command(directory.path(), Path::new("data"), line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        assert_eq!(output.lines().take(2).count(), BANNER.lines().count());

        let backup = fs::read(&path).unwrap();
        child.stdin.take().unwrap().write_all(&backup).unwrap();
        let ended = child.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), Some(code), "{line}: {ended:?}");
        assert_eq!(ended.stderr.is_empty(), code == 0, "{line}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_printed_only_while_the_node_is_stopped_and_no_file_changes() {
    let mut cluster = TestCluster::start(1, counters).await.unwrap();
    let data = cluster.directory(1);
    let run = |line: &str| Ended::of(command(&data, &data, line));
    let node = cluster.node(1);
    increment(node, "a").await;
    increment(node, HOSTILE).await;
    shard(node, "a")
        .propose_once("id", "once".to_owned())
        .await
        .unwrap();
    let group = shard(node, "a").name().to_string();
    run("only-counters print-log").assert(1, "the node is running");

    cluster.stop(1).await.unwrap();
    // A start would truncate this torn write.
    let segment = data.join("raft/log/0000000001.log");
    let mut segment = fs::OpenOptions::new().append(true).open(segment).unwrap();
    segment.write_all(b"torn").unwrap();
    let before = files_in(&data);

    let all = run("only-counters print-log").json(0);
    assert_eq!(all.len(), 3, "{all:#?}");
    assert!(all.iter().any(|line| line["command"] == HOSTILE));
    let mut lines = run("only-counters print-log counters --key a").json(0);
    assert!(lines.iter().all(|line| line["shard"] == group));
    lines.retain(|line| line["command"] != HOSTILE);
    let [first, second] = &lines[..] else {
        panic!("{lines:#?}");
    };
    assert_eq!(
        (&first["command"], &first["committed"]),
        (&json!("a"), &json!(true))
    );
    assert!(first["request"].is_null() && second["request"].is_string());
    assert!(first["index"].as_u64() < second["index"].as_u64());
    assert!(first["time_micros"].as_u64().unwrap() <= second["time_micros"].as_u64().unwrap());
    assert_ne!(first["id"], second["id"]);

    let other_type = run("other-type print-log");
    other_type.assert(1, "3 commands cannot be shown");
    assert!(
        other_type
            .json(1)
            .iter()
            .all(|line| line["error"].is_string())
    );
    let missing = Ended::of(command(&data, Path::new("missing"), "current print-log"));
    missing.assert(1, "missing");
    assert!(files_in(&data) == before);

    cluster.restart(1).await.unwrap();
    assert_eq!(increment(cluster.node(1), "a").await, 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn named_shard_is_selected_by_its_name_and_its_set_can_be_discarded() {
    let mut cluster = TestCluster::start(1, |node| counters(tenants(node)))
        .await
        .unwrap();
    let name = "-ann@example.com\u{202e}";
    create_tenant(cluster.node(1), "acme", "a").await;
    create_tenant(cluster.node(1), name, "b").await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    cluster.node(1).backup(&path).await.unwrap();
    cluster.stop(1).await.unwrap();
    let data = cluster.directory(1);
    let run = |line: &str| Ended::of(command(directory.path(), &data, line));

    assert_eq!(run("tenants print-backup backup").json(0)[3]["name"], name);
    let state = run(&format!(
        "tenants print-backup backup tenants --name {name}"
    ));
    assert_eq!(state.json(0), [json!({"b": 1})]);
    let log = run(&format!("tenants print-log tenants --name {name}")).json(0);
    assert_eq!(
        (&log[0]["name"], &log[0]["command"]),
        (&json!(name), &json!("b"))
    );
    run("tenants check-backup backup --discard counters").assert(0, "tenants/1 \"acme\": ok");
    run("numbered-tenants check-backup backup --discard counters").assert(1, "\"tenants\"");

    fs::remove_dir_all(&data).unwrap();
    cluster.reconfigure(|node| counters(node).release(2));
    let builder = cluster
        .builder(1)
        .discard_shards(["tenants".parse().unwrap()]);
    builder.restore(&path).await.unwrap();
    cluster.restart(1).await.unwrap();
    let summary = cluster.node(1).backup(&path).await.unwrap();
    assert_eq!(summary.groups.len(), 3, "{summary:?}");
    cluster.shutdown().await.unwrap();
}
