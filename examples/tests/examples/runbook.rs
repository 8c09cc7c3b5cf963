//! Runs the shell blocks of every page in `docs/runbook`.
//!
//! Each page runs as one script in an empty directory, after the blocks of `README.md`, which start
//! a cluster. The script consists of the `sh` blocks and of the HTML comments that start with the
//! line `<!-- test`. Those comments check results. A reader does not see them, so each page must also
//! work without them. Only the ports are changed.

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Stdio;

use futures_util::stream::{self, StreamExt as _};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{LONG, search_path, top};

const INDEX: &str = "README.md";

/// The number of pages that run concurrently.
const PARALLELISM: usize = 3;

/// Returns a page as a reader sees it, without the comments that contain commands.
fn visible_text(page: &str) -> String {
    let mut parts = page.split("<!-- test\n");
    let first = parts.next();
    let others = parts.map(|part| part.split_once("-->").unwrap().1);
    first.into_iter().chain(others).collect()
}

/// Returns the commands in the blocks of a page.
fn script(page: &str) -> String {
    let mut script = String::new();
    let mut end = None;
    for line in page.lines() {
        match (end, line.trim()) {
            (None, "```sh") => end = Some("```"),
            (None, "<!-- test") => end = Some("-->"),
            (None, other) => {
                let is_missed = other.starts_with("```bash") || other.starts_with("```sh");
                assert!(!is_missed, "mark the block `sh`, so that it runs: {line}");
            }
            (Some(mark), other) if mark == other => end = None,
            (Some(_), _) => script.extend([line, "\n"]),
        }
    }
    assert_eq!(end, None, "a block has no end");
    script
}

/// Reserves the 100 ports that start with three digits, and returns those digits. They are below
/// the ephemeral ports and above the ports of other tests. The listener holds the reservation.
fn reserve_ports() -> (u16, TcpListener) {
    let mut reserved = (300..327).filter_map(|digits| {
        let listener = TcpListener::bind(("127.0.0.1", digits * 100)).ok()?;
        let mut ports = (1..100).map(|last| ("127.0.0.1", digits * 100 + last));
        let is_free = |port| TcpListener::bind(port).is_ok() && UdpSocket::bind(port).is_ok();
        ports.all(is_free).then_some((digits, listener))
    });
    let Some(reservation) = reserved.next() else {
        panic!("no block of 100 ports from 30000 to 32699 is free; stop any leftover nodes");
    };
    reservation
}

/// Runs `commands` on the runbook's cluster of three nodes.
pub(crate) async fn run_on_practice_cluster(commands: &str) {
    let index = fs::read_to_string(top("docs/runbook").join(INDEX)).unwrap();
    if let Err(error) = run(&(script(&index) + commands)).await {
        panic!("{error}");
    }
}

/// Runs a script. If it fails, returns the end of its output and of each node's log.
async fn run(script: &str) -> Result<(), String> {
    let directory = tempfile::tempdir().unwrap();
    let ((raft, _raft), (http, _http)) = (reserve_ports(), reserve_ports());
    let script = script.replace("127.0.0.1:70", &format!("127.0.0.1:{raft}"));
    let script = script.replace("127.0.0.1:80", &format!("127.0.0.1:{http}"));
    let output = File::create(directory.path().join("output")).unwrap();
    let mut bash = Command::new("bash");
    bash.args(["-euxo", "pipefail", "-c", &script])
        .current_dir(directory.path())
        .envs([("PATH", search_path()), ("no_proxy", "127.0.0.1".into())])
        .env_remove("RUST_LOG")
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .process_group(0);
    let mut bash = bash.spawn().unwrap();
    let group = format!("kill -KILL -- -{}", bash.id().unwrap());
    let ended = timeout(LONG, bash.wait()).await;
    // This stops the nodes that the script has left running, and fails if there are none.
    drop(Command::new("bash").args(["-c", &group]).output().await);
    if matches!(&ended, Ok(Ok(status)) if status.success()) {
        return Ok(());
    }
    let logs = "tail -n 8 node-*/log; echo '==> output <=='; tail -n 40 output";
    let mut tail = Command::new("bash");
    let tail = tail.args(["-c", logs]).current_dir(directory.path());
    let output = tail.output().await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    Err(format!("{ended:?}\n{printed}"))
}

#[tokio::test]
async fn the_commands_on_every_page_work() {
    run_every_page(str::to_owned).await;
}

#[tokio::test]
#[ignore = "slow: runs every page of the runbook a second time"]
async fn every_page_can_be_rehearsed_from_its_visible_text() {
    run_every_page(visible_text).await;
}

/// Runs the commands in the part of each page that `select` returns.
async fn run_every_page(select: fn(&str) -> String) {
    let runbook = top("docs/runbook");
    let read = |name: &str| fs::read_to_string(runbook.join(name)).unwrap();
    let index = read(INDEX);
    let files = fs::read_dir(&runbook).unwrap();
    let mut pages: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    pages.retain(|name| {
        name != INDEX
            && Path::new(name)
                .extension()
                .is_some_and(|extension| extension == "md")
    });
    assert!(pages.len() >= 2, "{pages:?}");
    let runs = stream::iter(&pages).map(async |name| {
        let name = name.to_str().unwrap();
        let page = script(&select(&read(name)));
        assert!(!page.is_empty(), "{name} has no commands");
        assert!(
            index.contains(&format!("]({name})")),
            "{INDEX} omits {name}"
        );
        let ran = run(&(script(&index) + &page)).await;
        ran.err().map(|error| format!("{name}: {error}"))
    });
    let failures: Vec<_> = runs.buffer_unordered(PARALLELISM).collect().await;
    let failures: Vec<_> = failures.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[tokio::test]
async fn a_failing_command_in_a_hidden_block_fails_the_page() {
    let page = "```text\nfalse\n```\n```sh\ntrue\n```\n";
    assert_eq!(run(&script(page)).await, Ok(()));
    let page = format!("{page}<!-- test\nfalse | cat\ntrue\n-->\n");
    assert!(run(&script(&page)).await.is_err());
}

/// The repository's README has a session in several terminals, which `tests/readme/follow` types. The
/// page is part of the script, so that its ports are changed too.
#[tokio::test]
async fn readme_leads_to_a_cluster_that_survives_a_kill() {
    let page = fs::read_to_string(top("README.md")).unwrap();
    let follow = top("tests/readme/follow");
    let follow = follow.display();
    let script = format!("cat >page <<'END_OF_PAGE'\n{page}END_OF_PAGE\n'{follow}' page\n");
    if let Err(error) = run(&script).await {
        panic!("{error}");
    }
}
