//! Starts nodes from certificate files, and checks the messages for common mistakes.

use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quicraft::{CredentialFiles, ErrorKind, Node, NodeBuilder};
use quicraft_certs::{Authority, ClusterName, NodeId};
use tempfile::TempDir;

use crate::file_state::FileState;
use crate::{Counters, assert_error, cluster, count, counters, increment, shard};

/// A directory with the certificates of nodes 1 and 2.
pub(crate) struct Site(pub(crate) TempDir, Authority);

impl Site {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let authority = Authority::new(ClusterName::new("site.test").unwrap()).unwrap();
        for (id, name) in [(1, "node-1"), (2, "node-2")] {
            let issued = authority.issue(NodeId::new(id).unwrap()).unwrap();
            let path = directory.path().join(name);
            std::fs::create_dir_all(&path).unwrap();
            issued.write(&path).unwrap();
        }
        let both = directory.path().join("both");
        std::fs::create_dir(&both).unwrap();
        for name in ["node-1.crt", "node-2.crt"] {
            std::fs::write(both.join(name), "").unwrap();
        }
        Self(directory, authority)
    }

    /// Returns the settings of a node that forms a cluster on its own.
    pub(crate) fn node(&self, id: u64) -> NodeBuilder {
        counters(Node::builder(self.0.path().join("data")))
            .credentials(self.0.path().join(format!("node-{id}")))
            .members([(id, "127.0.0.1:7001")])
            .bind("127.0.0.1:0".parse().unwrap())
            .configure_manager(|config| config.disk_reserve_bytes = Some(0))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_settings_are_refused_before_anything_is_written() {
    let site = Site::new();
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let node = || site.node(1);
    for (builder, text) in [
        (
            Node::builder(site.0.path().join("data")),
            "call credentials()",
        ),
        (
            node().credentials(site.0.path()),
            "quicraft-certs node issue",
        ),
        (node().credentials(site.0.path().join("both")), "node-2.crt"),
        (node().members([(2, "a:1")]), "for node 1, which is not in"),
        (node().members([(1, "no-port")]), "write host:port"),
        (node().shards::<Counters>("counters", 1), "already in use"),
        (node().shards::<Counters>("meta", 1), "already in use"),
        (
            node().shards::<Counters>("Other", 1),
            "not a valid group name",
        ),
        (node().shards::<Counters>("other", 0), "1 to 65536"),
        (node().shards::<Counters>("other", 65_537), "1 to 65536"),
        (node().bind(taken.local_addr().unwrap()), "cannot bind"),
    ] {
        assert_error(&builder.start().await.unwrap_err(), ErrorKind::Config, text);
    }
    assert!(!site.0.path().join("data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn crl_that_appears_after_the_start_is_loaded_in_every_layout() {
    let site = Site::new();
    let file = |name| site.0.path().join("node-1").join(name);
    let files = CredentialFiles::new(file("ca.crt"), file("node-1.crt"), file("node-1.key"));
    for builder in [site.node(1), site.node(1).credential_files(files)] {
        let node = builder.start().await.unwrap();
        let deadline = tokio::time::Instant::now() + crate::PATIENCE;
        let crls = async || node.manager().vitals_of(1, deadline).await.unwrap().crls;
        assert_eq!(crls().await, Some(Vec::new()));
        let mut events = node.transport().events();
        let revoked = site.1.crl(&["4A".parse().unwrap()]).unwrap();
        std::fs::write(file("crl.pem"), revoked).unwrap();
        while !crls().await.unwrap().iter().any(|it| it.revoked == 1) {
            let event = tokio::time::timeout_at(deadline, events.recv()).await;
            drop(event.expect("the CRL is loaded in time"));
        }
        node.shutdown().await.unwrap();
        std::fs::remove_file(file("crl.pem")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_belongs_to_one_node_and_one_process() {
    let site = Site::new();
    let node = site.node(1).start().await.unwrap();
    increment(&node, "a").await;
    let error = site.node(1).start().await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "data");
    let error = node.shards::<FileState>("counters").unwrap_err();
    assert_error(&error, ErrorKind::Config, "hold a node::Counters");
    let error = node.shards::<Counters>("other").unwrap_err();
    assert_error(&error, ErrorKind::Config, "no shards named \"other\"");
    node.shutdown().await.unwrap();

    let error = site.node(2).start().await.unwrap_err();
    assert_error(&error, ErrorKind::Config, "use another data directory");
    let node = site.node(1).start().await.unwrap();
    assert_eq!(count(&node, "a").await, 1);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn request_before_the_cluster_has_formed_says_what_is_missing() {
    let site = Site::new();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let peer = silent.local_addr().unwrap().to_string();
    let builder = site.node(1).members([(1, "127.0.0.1:7001"), (2, &peer)]);
    let node = builder.start().await.unwrap();
    let shard = shard(&node, "a").with_timeout(Duration::from_millis(50));
    let error = shard.propose("a".to_owned()).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "start all members");
    let error = node.wait_until_ready(Duration::ZERO).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "node 2");
    assert!(!node.health().is_ready());
    // The cause is known once the first attempt to reach the peer has failed.
    let named = async {
        let error = async || shard.propose("a".to_owned()).await.unwrap_err();
        while !error().await.to_string().contains("; node 2: ") {}
    };
    tokio::time::timeout(crate::PATIENCE, named).await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_number_of_shards_is_refused() {
    let mut cluster = cluster(1).await;
    increment(cluster.node(1), "a").await;
    for declared in [1, 3] {
        cluster.reconfigure(move |node| node.shards::<Counters>("counters", declared));
        cluster.restart(1).await.unwrap();
        let node = cluster.node(1);
        for shard in node.shards::<Counters>("counters").unwrap().iter() {
            let error = shard.propose("a".to_owned()).await.unwrap_err();
            assert_error(&error, ErrorKind::Config, "the cluster has 2 shards");
        }
        assert_error(&node.failed().await, ErrorKind::Config, "cannot change");
    }
    cluster.reconfigure(counters);
    cluster.restart(1).await.unwrap();
    assert_eq!(count(cluster.node(1), "a").await, 1);
    cluster.shutdown().await.unwrap();
}

/// Runs git in `directory`, and returns its output.
fn git(directory: &Path, words: &str) -> String {
    let mut git = Command::new("git");
    git.args(words.split(' ')).current_dir(directory);
    git.env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap());
    let output = git.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn git_ignores_the_data_and_the_backups() {
    for has_own_files in [false, true] {
        let site = Site::new();
        let root = site.0.path();
        git(root, "init --quiet");
        if has_own_files {
            std::fs::create_dir(root.join("data")).unwrap();
            std::fs::write(root.join("data/notes.txt"), "").unwrap();
        }
        let node = site.node(1).start().await.unwrap();
        increment(&node, "a").await;
        node.backup(root.join("monday.backup")).await.unwrap();
        node.shutdown().await.unwrap();

        let seen = git(root, "ls-files --others --exclude-standard data *.backup");
        if has_own_files {
            assert_eq!(seen, "data/.gitignore\ndata/notes.txt\n");
        } else {
            assert_eq!(seen, "");
        }
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn directories_with_the_data_are_private() {
    use std::os::unix::fs::PermissionsExt as _;

    let cluster = cluster(1).await;
    for name in ["incarnation", "raft", "raft/log", "state"] {
        let metadata = cluster.directory(1).join(name).metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o700, "{name}");
    }
    cluster.shutdown().await.unwrap();
}
