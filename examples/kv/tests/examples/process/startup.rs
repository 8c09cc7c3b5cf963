//! Invalid input to `kv` produces one line that says how to fix it and changes nothing on disk, and
//! a running node stops gracefully.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use quicraft_certs::{CredentialFiles, IssueOptions, UnixTime};
use quicraft_examples::kv::DataFolder;

use super::nodes::{Node, Site};
use crate::support::{CLUSTER, contents};

/// Returns a valid configuration, which each test breaks in one way.
fn valid() -> (Site, Node) {
    let mut site = Site::new(2);
    let node = site.node(1);
    (site, node)
}

fn use_certificate(node: &mut Node, files: &CredentialFiles) {
    node.set("cert", files.cert.display());
    node.set("key", files.key.display());
}

/// Asserts that the node refuses to start with one line that contains all of `words`, and changes
/// no file. Returns the exit code.
async fn assert_refused(site: &Site, node: &Node, words: &[&str]) -> Option<i32> {
    let before = contents(&site.path(""));
    let output = node.command(&[]).output().await.unwrap();
    let line = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "it did not fail: {line}");
    assert_eq!(line.lines().count(), 1, "not one line: {line}");
    assert!(output.stdout.is_empty());
    for word in words {
        assert!(line.contains(word), "{word:?} is missing in: {line}");
    }
    assert_eq!(contents(&site.path("")), before, "changed by: {line}");
    output.status.code()
}

#[tokio::test]
async fn a_missing_key_file_is_named_in_the_error() {
    let (site, mut node) = valid();
    node.set("key", site.path("no.key").display());
    assert_refused(&site, &node, &["no.key cannot be read", "--key"]).await;
}

/// Mode 440 matches a Kubernetes Secret with `fsGroup`. The key belongs to another certificate, so
/// the last error proves that it was read.
#[cfg(unix)]
#[tokio::test]
async fn a_key_that_others_can_read_is_accepted_only_with_the_flag() {
    use std::os::unix::fs::PermissionsExt as _;
    let flag = "allow-insecure-key-permissions";
    let (site, mut node) = valid();
    let key = site.issue(1, &IssueOptions::default()).key;
    node.set("key", key.display());
    for mode in [0o640, 0o440] {
        fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
        assert_refused(&site, &node, &[&format!("{mode:o}"), "chmod 600", flag]).await;
    }
    node.set(flag, true);
    assert_refused(&site, &node, &["does not belong to"]).await;
}

#[tokio::test]
async fn the_key_of_another_certificate_is_refused() {
    let (site, mut node) = valid();
    node.set("key", site.issue(1, &IssueOptions::default()).key.display());
    assert_refused(&site, &node, &["does not belong to", "certificate"]).await;
}

#[tokio::test]
async fn the_certificate_of_another_node_is_refused() {
    let (site, mut node) = valid();
    use_certificate(&mut node, &site.issue(2, &IssueOptions::default()));
    assert_refused(&site, &node, &["belongs to node 2", "node 1 was expected"]).await;
}

#[tokio::test]
async fn an_expired_certificate_is_refused() {
    let (site, mut node) = valid();
    let at = |seconds| Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
    let mut options = IssueOptions::default();
    options.not_before = at(1_000_000_000);
    options.not_after = at(1_000_003_600);
    use_certificate(&mut node, &site.issue(1, &options));
    assert_refused(&site, &node, &["expired"]).await;
}

#[tokio::test]
async fn a_udp_port_in_use_is_named_and_has_its_own_exit_code() {
    let (site, node) = valid();
    let _held = UdpSocket::bind(&node.raft).unwrap();
    let code = assert_refused(&site, &node, &[&node.raft, "UDP", "--listen"]).await;
    assert_eq!(code, Some(3));
}

#[tokio::test]
async fn a_tcp_port_in_use_is_named() {
    let (site, node) = valid();
    let _held = TcpListener::bind(&node.http).unwrap();
    assert_refused(&site, &node, &[&node.http, "TCP", "--http"]).await;
}

#[tokio::test]
async fn node_ids_and_addresses_are_checked() {
    let (site, mut node) = valid();
    node.set("node", 0);
    assert_refused(&site, &node, &["node id 0", "number the nodes from 1"]).await;
    // Each peer is given as its ID and its Raft port.
    for (peers, words) in [
        (vec![(0, 5)], ["node id 0", "--peer"]),
        (vec![(1, 5)], ["own id 1", "only the other nodes"]),
        (vec![(2, 5), (2, 7)], ["node id 2", "twice"]),
        (vec![(2, 5), (3, 5)], ["nodes 2 and 3", "127.0.0.1:5"]),
    ] {
        let (site, mut node) = valid();
        for ((id, raft), http) in peers.into_iter().zip([6, 8]) {
            let peer = format!("--peer={id}=127.0.0.1:{raft}@127.0.0.1:{http}");
            node.flags.push(peer);
        }
        assert_refused(&site, &node, &words).await;
    }
}

#[tokio::test]
async fn a_file_with_an_unknown_setting_is_refused() {
    let (site, mut node) = valid();
    fs::write(site.path("node.toml"), "nodee = 1\n").unwrap();
    node.set("config", site.path("node.toml").display());
    assert_refused(&site, &node, &["node.toml", "nodee"]).await;
}

#[tokio::test]
async fn the_data_directory_of_another_node_or_cluster_is_refused() {
    for (cluster, id) in [(CLUSTER, 2), ("other.example", 1)] {
        let (site, node) = valid();
        drop(DataFolder::open(&node.data, cluster, id).unwrap());
        let owner = format!("belongs to node {id} of cluster {cluster:?}");
        assert_refused(&site, &node, &[&owner, "--data"]).await;
    }
}

#[tokio::test]
async fn a_directory_with_unrelated_files_is_refused() {
    let (site, node) = valid();
    fs::create_dir(&node.data).unwrap();
    fs::write(node.data.join("letter.txt"), "dear").unwrap();
    assert_refused(&site, &node, &["not empty", "--data"]).await;
}

#[cfg(unix)]
#[tokio::test]
async fn a_node_stops_gracefully_and_keeps_its_data() {
    use super::client::call;

    /// Starts the node, and returns the Raft terms once all groups have a leader.
    async fn start(node: &mut Node) -> Vec<u64> {
        node.start();
        node.shows("/healthz", r#""groups_with_leader":2"#).await;
        let status = node.status().await;
        let groups = status["groups"].as_array().unwrap().iter();
        groups
            .map(|group| group["term"].as_u64().unwrap())
            .collect()
    }

    let (_site, mut node) = valid();
    // Use the default timing.
    node.flags
        .retain(|flag| !flag.starts_with("--heartbeat-ms"));
    let before = start(&mut node).await;
    call(&node.http, "PUT", "/kv/greeting", "hello")
        .await
        .unwrap();
    // A second process would corrupt the data directory. It fails even earlier, on the ports.
    assert!(!node.command(&[]).output().await.unwrap().status.success());
    quicraft_drills::pause::terminate(node.pid()).await.unwrap();
    assert_eq!(node.exit_code().await, Some(0));

    let after = start(&mut node).await;
    let read = call(&node.http, "GET", "/kv/greeting", "").await;
    assert_eq!(read.unwrap(), "hello");
    // The node was the leader, but must not resume its old term. Its disk may lack entries that its
    // followers have, and it would reuse their log IDs.
    let is_newer = before.iter().zip(&after).all(|(old, new)| new > old);
    assert!(is_newer, "{before:?}, then {after:?}");
}

#[tokio::test]
async fn until_stdin_ends_stops_the_node_when_stdin_closes() {
    let (_site, mut node) = valid();
    // Standard input is already closed when the node starts.
    node.spawn(node.command(&["--until-stdin-ends"]));
    assert_eq!(node.exit_code().await, Some(0));
}
