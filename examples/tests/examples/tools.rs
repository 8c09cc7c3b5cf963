//! The operator's tools on a cluster of `Node`s. The runbook's test covers the commands that change
//! the cluster's members, and those for backups and recovery.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Output, Stdio};

use futures_util::future::select_all;
use quicraft::testing::TestCluster;
use quicraft::{Node, NodeBuilder, StateMachine};
use quicraft_drills::ports::Ports;
use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::{program, search_path, wait_for};

/// Metrics from each crate that a node consists of.
const METRICS: [&str; 8] = [
    "quicraft_build_info{version=",
    "quicraft_groups_under_replicated",
    "quicraft_log_sync_seconds_bucket",
    "quicraft_ca_seconds_left",
    "quicraft_apply_seconds",
    "quicraft_log_bytes",
    "quicraft_ready",
    "quicraft_state_bytes",
];

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Names(Vec<String>);

impl StateMachine for Names {
    type Command = String;
    type Response = ();

    fn apply(&mut self, name: String) {
        assert!(!name.contains('<'), "the name {name} is invalid");
        self.0.push(name);
    }
}

pub(crate) fn names(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Names>("names", 3).admin()
}

/// Serves the read-only routes of `node` on a port of its own.
pub(crate) async fn serve(node: &Node) -> quicraft::admin::Server {
    let any_port = ([127, 0, 0, 1], 0).into();
    node.admin().unwrap().serve_http(any_port).await.unwrap()
}

/// Prepares the `quicraft` command for node 1, with nothing to read on standard input.
pub(crate) fn quicraft(cluster: &TestCluster, arguments: &str) -> Command {
    let mut command = Command::new("quicraft");
    command.args(arguments.split(' ')).stdin(Stdio::null());
    command.env("PATH", search_path());
    command.env("QUICRAFT_DATA", cluster.directory(1));
    command
}

pub(crate) async fn prints(cluster: &TestCluster, arguments: &str) -> String {
    let output = quicraft(cluster, arguments).output().await.unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn prints_json(cluster: &TestCluster, arguments: &str) -> Value {
    serde_json::from_str(&prints(cluster, &format!("{arguments} --json")).await).unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, text: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && error.contains(text),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn command_shows_and_changes_the_cluster() {
    let cluster = TestCluster::start(3, names).await.unwrap();
    let status = prints(&cluster, "status").await;
    assert!(status.contains("4 of 4 groups have a leader"), "{status}");
    for (id, zone) in [(1, "a"), (2, "b"), (3, "c")] {
        prints(&cluster, &format!("zones set {id} {zone}")).await;
    }
    assert_eq!(prints_json(&cluster, "members").await[2]["zone"], "c");
    assert_eq!(prints(&cluster, "zones").await.lines().count(), 4);
    assert_eq!(
        prints(&cluster, "compare").await.matches("equal").count(),
        4
    );

    prints(&cluster, "rebalance pause").await;
    prints(&cluster, "drain 2").await;
    let groups = prints_json(&cluster, "groups").await;
    let mut leaders = groups.as_array().unwrap().iter();
    assert!(leaders.all(|group| group["leader"] != 2), "{groups}");

    prints(&cluster, "upgrade hold").await;
    assert_eq!(prints_json(&cluster, "upgrade").await["held"], true);
    prints(&cluster, "upgrade activate --yes").await;
    assert_eq!(prints_json(&cluster, "upgrade").await["held"], false);

    prints(&cluster, "replicas names 1 --yes").await;
    let paused = quicraft(&cluster, "rebalance wait").output().await.unwrap();
    assert_fails(&paused, "6 planned. Rebalancing is paused");
    prints(&cluster, "rebalance resume").await;
    prints(&cluster, "rebalance wait").await;
    let shards = cluster.node(1).shards::<Names>("names").unwrap();
    assert!(shards.iter().all(|shard| shard.replicas().len() == 1));
    assert!(prints(&cluster, "events").await.contains("names/"));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn status_fits_one_screen_and_has_exit_codes_for_monitoring() {
    let cluster = TestCluster::start(5, |node| {
        node.shards::<Names>("names", 10)
            .replicas("names", 3)
            .admin()
    });
    let mut cluster = cluster.await.unwrap();
    let shows = async |cluster: &TestCluster, code, start: &str| {
        let text = wait_for("a status", async || {
            let output = quicraft(cluster, "status --check").output().await.unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            if output.status.code() == Some(code) && text.starts_with(start) {
                Ok(text)
            } else {
                Err(text)
            }
        });
        let text = text.await;
        assert!(
            text.lines().count() <= 25 && text.lines().all(|line| line.len() <= 100),
            "{text}"
        );
        text
    };
    shows(
        &cluster,
        0,
        "OK: All 11 groups are served by 5 nodes.\nAny 1 node can fail",
    )
    .await;
    let shard = cluster
        .node(1)
        .shards::<Names>("names")
        .unwrap()
        .for_key("");
    let doomed: Vec<_> = shard
        .replicas()
        .into_iter()
        .filter(|&node| node != 1)
        .collect();
    cluster.kill(doomed[0]).await.unwrap();
    let text = shows(&cluster, 1, "WARNING: All 11 groups are served, but").await;
    assert!(
        text.contains(&format!("quicraft replace {}", doomed[0])),
        "{text}"
    );
    cluster.kill(doomed[1]).await.unwrap();
    let text = shows(&cluster, 2, "CRITICAL").await;
    assert_eq!(text.matches("not responding").count(), 1, "{text}");
    cluster.kill(1).await.unwrap();
    shows(&cluster, 3, "").await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_a_panic_and_does_not_blame_a_restarting_node() {
    let mut cluster = TestCluster::start(3, names).await.unwrap();
    let shard = cluster
        .node(1)
        .shards::<Names>("names")
        .unwrap()
        .for_key("");
    shard.propose("<".to_owned()).await.unwrap_err();
    // The last replica may never learn that the command is committed, because it has no leader.
    let (asked, stopped) = wait_for("two failed replicas", async || {
        let has_failed = |id: &u64| !cluster.node(*id).failed_shards().is_empty();
        let (failed, running): (Vec<_>, Vec<_>) = (1..=3).partition(has_failed);
        match (&failed[..], &running[..]) {
            (&[asked, _, last], []) | (&[asked, _], &[last]) => Ok((asked, last)),
            _ => Err(format!("the shard has failed only on {failed:?}")),
        }
    })
    .await;
    drop(cluster.stop(stopped).await);
    let mut status = quicraft(&cluster, "status --check");
    status.env("QUICRAFT_DATA", cluster.directory(asked));
    let text = String::from_utf8(status.output().await.unwrap().stdout).unwrap();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        text.starts_with("CRITICAL: 1 of 4 groups is unavailable"),
        "{text}"
    );
    assert!(
        text.contains("it panicked (the node's log has the details)") && !text.contains("LogId"),
        "{text}"
    );
    assert!(!text.contains("the name < is invalid"), "{text}");
    assert!(
        text.contains(&format!("Node {stopped} has shut down")) && !text.contains("quicraft rep"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn command_reports_a_cancellation_and_does_not_ask_again() {
    let cluster = TestCluster::start(3, names).await.unwrap();
    let mut adding = quicraft(&cluster, "add 4 127.0.0.1:9");
    let cancel = async {
        let id = wait_for("the operation", async || {
            let mut operations = cluster.node(1).operations().unwrap().into_iter();
            let adding = operations.find(|operation| operation.intent.to_string() == "add node 4");
            adding.map(|operation| operation.id).ok_or_else(String::new)
        });
        cluster.node(2).cancel_operation(id.await).await.unwrap();
    };
    let (output, ()) = tokio::join!(adding.output(), cancel);
    assert_fails(&output.unwrap(), "was cancelled");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_checks_names_and_changes_shards_leaders_and_addresses() {
    let mut cluster = TestCluster::start(2, names).await.unwrap();
    for (arguments, reason) in [
        ("transfer nmaes/0 2", "has no group nmaes/0"),
        ("rebuild names/0 3 --yes", "node 3 has no replica"),
        ("zones prefer wset", "No node is in the zone wset"),
        ("replicas nmaes 3", "no shards named \"nmaes\""),
        ("shards retire nmaes --yes", "it has meta, names"),
        ("shards retire names --yes", "this node uses them"),
        ("shards create more", "no shards named \"more\""),
        ("address 2 https://127.0.0.1:1", "it is a URL"),
    ] {
        assert_fails(
            &quicraft(&cluster, arguments).output().await.unwrap(),
            reason,
        );
    }
    prints(&cluster, "rebalance pause").await;
    assert_eq!(
        prints(&cluster, "transfer names/0 2").await,
        "Node 2 now leads names/0.\n"
    );
    let address = prints_json(&cluster, "members").await[1]["raft"].take();
    let address = address.as_str().unwrap().replace("127.0.0.1", "localhost");
    prints(&cluster, &format!("address 2 {address}")).await;
    assert_eq!(prints_json(&cluster, "members").await[1]["raft"], address);

    let upgrade = cluster.upgrade(|node| node.shards::<Names>("more", 2).release(1).admin());
    upgrade.await.unwrap();
    for arguments in [
        "upgrade activate --yes",
        "shards create more",
        "shards retire names --yes",
    ] {
        prints(&cluster, arguments).await;
    }
    let state = cluster.node(1).manager().cluster_state().unwrap();
    let groups: Vec<_> = state.groups.keys().map(ToString::to_string).collect();
    assert_eq!(groups, ["meta", "more/0", "more/1"]);
    cluster.shutdown().await.unwrap();
}

/// Runs `tar` with `flags` on `archive`, and returns its output.
pub(crate) async fn tar(flags: &str, archive: &Path) -> String {
    let output = Command::new("tar").arg(flags).arg(archive).output();
    let output = output.await.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn report_covers_the_reachable_nodes_and_holds_no_data_even_after_a_panic() {
    let mut cluster = TestCluster::start(3, names).await.unwrap();
    let shards = cluster.node(1).shards::<Names>("names").unwrap();
    let shard = shards.for_key("");
    shard.propose("confidential".to_owned()).await.unwrap();
    cluster.kill(3).await.unwrap();
    let invalid = shard.propose("<confidential".to_owned());
    let failed = select_all([1, 2].map(|id| Box::pin(cluster.node(id).failed())));
    drop(tokio::join!(invalid, failed));
    let status = quicraft(&cluster, "status --json").output().await.unwrap();
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("panicked") && !status.contains("confidential"));

    let archive = cluster.directory(1).with_file_name("report.tar.gz");
    let command = format!("report --out {}", archive.display());
    let result = prints_json(&cluster, &command).await;
    let missing = result["missing"].as_array().unwrap();
    assert!(
        missing.len() == 1 && missing[0].as_str().unwrap().starts_with("node-3"),
        "{result}"
    );

    let listing = tar("-tzf", &archive).await.replace("quicraft-report/", "");
    let expected = "status.txt versions.txt overview.json status.json operations.json \
                    node-1/events.json node-1/metrics.txt node-1/settings.txt \
                    node-2/events.json node-2/metrics.txt node-2/settings.txt missing.txt";
    assert!(listing.lines().eq(expected.split(' ')), "{listing}");
    let contents = tar("-xzOf", &archive).await;
    for present in ["panicked", "requests_max", "tools::Names", "quicraft_ready"] {
        assert!(contents.contains(present), "{present}");
    }
    let leak = contents
        .lines()
        .find(|line| line.contains("confidential") || line.contains("PRIVATE KEY"));
    assert_eq!(leak, None);

    let refused = quicraft(&cluster, &command).output().await.unwrap();
    assert_fails(&refused, "already exists");
}

#[tokio::test]
async fn both_commands_complete_their_subcommands_in_bash() {
    for (name, typed, completed) in [
        ("quicraft", "repo", "report"),
        ("quicraft-certs", "revo", "revoke"),
    ] {
        let script = format!(
            r#"source <({name} completions bash)
            function=$(complete -p {name} | sed 's/.* -F //; s/ .*//')
            COMP_WORDS=({name} {typed}) COMP_CWORD=1
            $function {name} {typed} {name}
            echo "${{COMPREPLY[@]}}""#
        );
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-c", &script])
            .env("PATH", search_path())
            .output();
        let output = output.await.unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).trim(),
            completed,
            "{output:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthorised_or_unconfirmed_caller_changes_nothing() {
    let cluster = TestCluster::start(2, names).await.unwrap();
    let server = serve(cluster.node(1)).await;
    let address = server.local_addr().unwrap();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let status = async |method, path: &str| {
        let request = client.request(method, format!("http://{address}{path}"));
        let response = request.json(&json!({ "node": 2 })).send().await;
        response.unwrap().status()
    };
    wait_for("readiness", async || {
        match status(Method::GET, "/readyz").await {
            StatusCode::OK => Ok(()),
            other => Err(other.to_string()),
        }
    })
    .await;
    for path in ["/", "/healthz", "/metrics", "/admin/overview"] {
        assert_eq!(status(Method::GET, path).await, StatusCode::OK, "{path}");
    }
    let changes = "nodes replace address zone zone-policy place forget finish-restore transfer \
                   balance drain replicas rebalancing release compare rebuild";
    let changes = changes.split(' ').map(|route| (Method::POST, route));
    for (method, route) in changes.chain([
        (Method::DELETE, "nodes/2"),
        (Method::DELETE, "operations/1"),
        (Method::GET, "backup"),
        (Method::GET, "report/2/settings.txt"),
    ]) {
        let refused = status(method, &format!("/admin/{route}")).await;
        assert_eq!(refused, StatusCode::FORBIDDEN, "{route}");
    }
    let over_http = format!("remove 2 --yes --url {address}");
    let refused = quicraft(&cluster, &over_http).output().await.unwrap();
    assert_fails(&refused, "read-only");
    let over_http = format!("report --out - --url {address}");
    let refused = quicraft(&cluster, &over_http).output().await.unwrap();
    assert_fails(&refused, "read-only");

    for destructive in [
        "remove 2",
        "replace 2 3 127.0.0.1:1",
        "replicas names 1",
        "rebuild names/0 2",
        "upgrade activate",
        "forget 2",
        "finish-restore",
    ] {
        let refused = quicraft(&cluster, destructive).output().await.unwrap();
        assert_fails(&refused, "not confirmed");
    }

    let directory = cluster.directory(1);
    let socket = directory.join(quicraft::admin::SOCKET).metadata().unwrap();
    assert_eq!(socket.mode() & 0o777, 0o600);
    if socket.uid() == 0 {
        // Only the socket's own permissions stand between the other user and the node.
        let copy = directory.with_file_name("quicraft");
        // If this process wrote the copy, a child that another test forks meanwhile would inherit
        // the open file, and the copy could not be run ("Text file busy").
        let copied = Command::new("cp")
            .arg(program("quicraft"))
            .arg(&copy)
            .status();
        assert!(copied.await.unwrap().success());
        for path in [directory.parent().unwrap(), &directory] {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        let mut nobody = Command::new("setpriv");
        nobody.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        let nobody = nobody.arg(copy).args(["remove", "2", "--yes", "--data"]);
        let refused = nobody.arg(&directory).output().await.unwrap();
        assert_fails(&refused, "Permission denied");
    }
    let members = prints_json(&cluster, "members").await;
    assert_eq!(members[1]["standing"], "member", "{members}");
    assert_eq!(members[1]["replicas"], 3, "{members}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_its_metrics_on_the_configured_port() {
    let start_on =
        |address: SocketAddr| TestCluster::start(1, move |node| names(node).admin_http(address));
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let refused = start_on(address).await.unwrap_err();
    assert!(refused.to_string().contains(&address.to_string()));

    let mut ports = Ports::default();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take().unwrap()));
    let cluster = start_on(address).await.unwrap();
    let shard = cluster
        .node(1)
        .shards::<Names>("names")
        .unwrap()
        .for_key("a");
    shard.propose("a".to_owned()).await.unwrap();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    wait_for("the metrics", async || {
        let response = client.get(format!("http://{address}/metrics")).send().await;
        let text = response.unwrap().text().await.unwrap();
        let has_process = text.contains("\nprocess_start_time_seconds ");
        let has_all = METRICS.iter().all(|name| text.contains(name))
            && has_process == cfg!(target_os = "linux");
        has_all.then_some(()).ok_or(text)
    })
    .await;
    cluster.shutdown().await.unwrap();
}
