//! Runs the small example programs as a user would.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use quicraft_certs::{Authority, ClusterName, NodeId};
use quicraft_drills::ports::Ports;
use tempfile::TempDir;

use crate::support::{LONG, Running};

/// Runs a program until it exits successfully, and returns its output.
fn output_of(program: &mut Command) -> String {
    let output = program.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Uses fewer groups than the default, because this is a debug build.
#[test]
fn the_counter_counts_in_many_groups() {
    assert_eq!(
        output_of(Command::new(env!("CARGO_BIN_EXE_counter")).arg("12")),
        "1000 visits were counted in 12 groups\nnode 3 reads a total of 1000\nand has 2 links\n"
    );
}

#[test]
fn two_nodes_keep_writing_after_a_change_of_leader() {
    let output = output_of(&mut Command::new(env!("CARGO_BIN_EXE_two_nodes")));
    let expected = [(1, 2), (2, 1)].map(|(before, after)| {
        format!(
            "node {before} has replicated \"hello\"\nnode {after} has replicated \"hello again\"\n"
        )
    });
    assert!(expected.contains(&output), "{output}");
}

#[cfg(feature = "openraft-09")]
#[test]
fn a_log_is_replicated_by_openraft_0_9_after_its_leader_stops() {
    let output = output_of(&mut Command::new(env!("CARGO_BIN_EXE_replicated_log")));
    let has = r#"has ["a line", "another line", "the last line"]"#;
    let expected = [(1, 2, 3), (2, 1, 3), (3, 1, 2)].map(|(leader, first, second)| {
        format!("the leader, node {leader}, has stopped\nnode {first} {has}\nnode {second} {has}\n")
    });
    assert!(expected.contains(&output), "{output}");
}

/// Creates certificates with the commands in docs/spiffe.md, or with this project's CA if openssl
/// is not installed.
fn certificates(folder: &Path) {
    let page = include_str!("../../../docs/spiffe.md");
    let block = page.split("```sh\n").nth(1).unwrap();
    let block = block.split("```").next().unwrap();
    if Command::new("openssl").arg("version").output().is_ok() {
        let mut shell = Command::new("sh");
        let made = shell.args(["-e", "-u", "-c", block]).current_dir(folder);
        let made = made.output().unwrap();
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        return;
    }
    eprintln!("openssl is not installed: skipping the commands in docs/spiffe.md");
    let authority = Authority::new(ClusterName::new("prod.example").unwrap()).unwrap();
    for id in [1, 2] {
        let issued = authority.issue(NodeId::new(id).unwrap()).unwrap();
        let here = folder.join(format!("node-{id}"));
        let files = issued.write(&here).unwrap();
        for (from, to) in [
            (files.ca, "bundle.pem"),
            (files.cert, "svid.pem"),
            (files.key, "svid_key.pem"),
        ] {
            std::fs::rename(from, here.join(to)).unwrap();
        }
    }
}

fn start(folder: &TempDir, id: u64) -> Running {
    let mut node = Command::new(env!("CARGO_BIN_EXE_own_pki"));
    let log = std::fs::File::create(folder.path().join(format!("log-{id}"))).unwrap();
    node.arg(format!("node-{id}"))
        .arg("nodes")
        .env("TMPDIR", folder.path())
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .stderr(log);
    Running(node.spawn().unwrap())
}

#[test]
fn own_pki_runs_with_external_certificates_and_a_node_list() {
    let folder = tempfile::tempdir().unwrap();
    certificates(folder.path());
    let mut ports = Ports::default();
    let list = [1, 2].map(|id| format!("{id} 127.0.0.1:{}\n", ports.take().unwrap()));
    std::fs::write(folder.path().join("nodes"), list.concat()).unwrap();

    let mut nodes = [1, 2].map(|id| start(&folder, id));
    let said = nodes.each_mut().map(|node| {
        let (say, said) = mpsc::channel();
        let output = BufReader::new(node.0.stdout.take().unwrap());
        // The thread exits after the first line, or when the node exits.
        thread::spawn(move || output.lines().next().map(|line| say.send(line.unwrap())));
        said
    });
    let lines = said.map(|said| said.recv_timeout(LONG));
    let [Ok(first), Ok(second)] = lines else {
        let log = std::fs::read_to_string(folder.path().join("log-1")).unwrap();
        panic!("{lines:?}: {log}");
    };
    assert!(first.starts_with("in the log: node "), "{first}");
    assert_eq!(first, second);
}
