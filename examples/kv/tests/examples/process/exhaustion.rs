//! Tests of a `kv` process that runs out of disk space or file descriptors. The pages in
//! docs/runbook, which are executed too, cover a lost quorum and a hung disk.

use std::path::Path;
use std::process::Stdio;

use bytes::Bytes;
use quicraft_examples::kv::store::limits::{COMPACTION_BYTES_MIN, LOG_BYTES, VALUE_BYTES};
use reqwest::{Method, StatusCode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use super::nodes::{Node, Site};
use crate::support::{LONG, wait_for};

/// A cluster of one process, and a client that keeps its connection open.
struct Process {
    node: Node,
    client: reqwest::Client,
    _site: Site,
}

impl Process {
    /// Starts a node with the extra `flags`, and waits until it is ready. `launcher` is a shell
    /// command that runs its arguments, `"$@"`, in the same process. It starts in the parent of the
    /// data directory.
    async fn start(launcher: &str, groups: u64, flags: &[&str]) -> Self {
        let mut site = Site::new(groups);
        let mut node = site.node(1);
        node.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        std::fs::create_dir(&node.data).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", launcher, "sh", env!("CARGO_BIN_EXE_kv")]);
        shell
            .args(&node.flags)
            .current_dir(node.data.parent().unwrap());
        shell.stdin(Stdio::null()).kill_on_drop(true);
        node.spawn(shell);
        let process = Self {
            node,
            client: client(),
            _site: site,
        };
        let is_ready = async || process.ask(Method::GET, "readyz", "").await.0 == StatusCode::OK;
        eventually("readiness", is_ready).await;
        process
    }

    async fn restart(&mut self) {
        self.node.kill().await;
        self.node.start();
        self.node.ready().await;
    }

    /// Sends a request, and returns the status and body of the response. A failed connection is
    /// reported as 502.
    async fn ask(&self, method: Method, path: &str, body: impl Into<Bytes>) -> (StatusCode, Bytes) {
        let url = format!("http://{}/{path}", self.node.http);
        let request = self.client.request(method, url).body(body.into());
        match request.header("x-deadline-ms", "60000").send().await {
            Ok(response) => (response.status(), response.bytes().await.unwrap()),
            Err(error) => (StatusCode::BAD_GATEWAY, error.to_string().into()),
        }
    }

    /// Writes a value of the largest allowed size.
    async fn put(&self, key: usize) -> (StatusCode, Bytes) {
        let path = format!("kv/{key}");
        self.ask(Method::PUT, &path, vec![7; VALUE_BYTES]).await
    }

    async fn delete(&self, key: usize) {
        let deleted = self.ask(Method::DELETE, &format!("kv/{key}"), "").await;
        assert_eq!(deleted.0, StatusCode::OK, "{deleted:?}");
    }

    /// Returns whether the log of the first group has been purged down to `entries` entries.
    async fn keeps_at_most(&self, entries: u64) -> bool {
        let group = &self.node.status().await["groups"][0];
        let ends = group["last_log"].as_u64().zip(group["purged"].as_u64());
        ends.is_some_and(|(last, purged)| last - purged <= entries)
    }
}

fn client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

async fn eventually(what: &'static str, holds: impl AsyncFn() -> bool) {
    wait_for(what, async || {
        holds().await.then_some(()).ok_or(what.into())
    })
    .await;
}

fn size(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder).unwrap().flatten();
    files
        .flat_map(|file| file.metadata())
        .map(|metadata| metadata.len())
        .sum()
}

const PLAIN: &str = r#"exec "$@""#;

#[tokio::test]
async fn a_full_disk_refuses_values_until_keys_are_deleted() {
    let probe = ["-rm", "mount", "-t", "tmpfs", "tmpfs", "/tmp"];
    let probe = Command::new("unshare").args(probe).status().await;
    if !probe.is_ok_and(|status| status.success()) {
        eprintln!("skipped: this user cannot mount a small file system in a private namespace");
        return;
    }
    let launcher = r#"exec unshare -rm sh -c '
        mount -t tmpfs -o size=128m tmpfs data && exec "$@"' sh "$@""#;
    let kv = Process::start(launcher, 4, &[]).await;
    let mut keys = 0;
    let status = loop {
        let (status, body) = kv.put(keys).await;
        if status == StatusCode::OK {
            keys += 1;
            continue;
        }
        let body = String::from_utf8_lossy(&body);
        assert_eq!(status, StatusCode::INSUFFICIENT_STORAGE, "{body}");
        assert!(keys > 8 && body.contains("node 1"), "{keys} keys: {body}");
        // The first refusals are brief if the node can release space by itself.
        let status = kv.node.status().await;
        if !status["reasons"][0].is_null() {
            break status;
        }
    };
    assert_eq!(status["ready"], true);
    assert_eq!(status["reasons"][0]["reason"], "low_disk_space");
    let (_, value) = kv.ask(Method::GET, "kv/0", "").await;
    assert_eq!(value.len(), VALUE_BYTES);

    for key in 0..keys {
        kv.delete(key).await;
    }
    eventually("room", async || kv.put(0).await.0 == StatusCode::OK).await;
}

#[tokio::test]
async fn overwriting_a_large_value_keeps_the_log_short() {
    let kv = Process::start(PLAIN, 1, &[]).await;
    let entries = LOG_BYTES / VALUE_BYTES as u64;
    for _ in 0..entries {
        assert_eq!(kv.put(0).await.0, StatusCode::OK);
    }
    let is_purged = async || kv.keeps_at_most(entries / 4).await;
    eventually("a purged log", is_purged).await;
}

#[tokio::test]
async fn deleting_keys_releases_their_snapshot_and_a_restart_shrinks_the_database() {
    let flags = ["--snapshot-every=18", "--keep-entries=0"];
    let mut kv = Process::start(PLAIN, 1, &flags).await;
    let (data, value) = (kv.node.data.clone(), VALUE_BYTES as u64);
    let snapshots = || size(&data.join("snapshots"));
    for key in 0..20 {
        assert_eq!(kv.put(key).await.0, StatusCode::OK);
    }
    eventually("a snapshot", async || snapshots() > 12 * value).await;
    for key in 0..19 {
        kv.delete(key).await;
    }
    // The purge comes last, and shows that the deletes are durable in the database.
    eventually("a purged log", async || kv.keeps_at_most(1).await).await;
    eventually("a small snapshot", async || snapshots() < 3 * value).await;

    kv.restart().await;
    let database = std::fs::metadata(data.join("kv.redb")).unwrap().len();
    assert!(database <= COMPACTION_BYTES_MIN, "{database}");
    let (_, kept) = kv.ask(Method::GET, "kv/19", "").await;
    assert_eq!(kept, vec![7; VALUE_BYTES]);
}

#[tokio::test]
async fn clients_cannot_use_up_the_file_descriptors_and_idle_ones_are_closed() {
    let flags = ["--snapshot-every=1", "--idle-timeout-ms=3000"];
    let mut kv = Process::start(r#"ulimit -n 128 && exec "$@""#, 1, &flags).await;
    let mut clients = Vec::new();
    for _ in 0..128 {
        clients.push(TcpStream::connect(&kv.node.http).await.unwrap());
    }
    // Incomplete headers do not count as a request.
    clients[0].write_all(b"GET /status HT").await.unwrap();
    // The snapshot after this write needs a file descriptor.
    assert_eq!(kv.put(0).await.0, StatusCode::OK);
    let open = std::fs::read_dir(format!("/proc/{}/fd", kv.node.pid()));
    assert!(open.unwrap().count() < 100);

    let mut refused = 0;
    for mut stream in clients {
        let mut response = String::new();
        let closed = timeout(LONG, stream.read_to_string(&mut response)).await;
        closed.unwrap().unwrap();
        refused += usize::from(response.contains("limit of connections"));
    }
    // 64 descriptors are kept for storage, and the test's HTTP client has one connection.
    assert!((1..=65).contains(&refused), "{refused}");
    // The node may be closing the idle connection of the HTTP client at this moment.
    kv.client = client();
    let (status, body) = kv.put(1).await;
    assert_eq!(status, StatusCode::OK, "{body:?}");
}
