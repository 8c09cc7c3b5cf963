//! Runs the shell commands in README.md and the project's SECURITY.md exactly as written.

use std::process::Command;

use super::workdir::{CA, Outcome, Workdir, command};

const README: &str = include_str!("../../../README.md");

/// Concatenates the contents of all `sh` code blocks.
fn lines(text: &str) -> String {
    let blocks = text.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split("```").next().unwrap())
        .collect()
}

#[cfg(unix)]
#[test]
fn readme_commands_succeed() {
    let lines = lines(README);
    assert!(lines.matches("quicraft-certs ").count() >= 15, "{lines}");
    run_in_shell(&Workdir::empty(), &lines);
}

/// The commands in SECURITY.md assume an existing cluster of three nodes.
#[cfg(unix)]
#[test]
fn security_md_commands_succeed() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../SECURITY.md");
    let lines = lines(&std::fs::read_to_string(file).unwrap());
    assert!(lines.matches("quicraft-certs ").count() >= 15, "{lines}");
    let dir = Workdir::with_ca();
    for node in 1..=3 {
        dir.ok(&format!(
            "node issue --cluster prod.example --id {node} {CA} --out node-{node}"
        ));
    }
    run_in_shell(&dir, &lines);
}

/// Runs `lines` in a shell, and asserts that every command succeeds and nothing is written to
/// stderr.
#[cfg(unix)]
fn run_in_shell(dir: &Workdir, lines: &str) {
    let own = command();
    let path = std::env::join_paths(
        std::iter::once(own.parent().unwrap().to_path_buf())
            .chain(std::env::split_paths(&std::env::var_os("PATH").unwrap())),
    )
    .unwrap();
    let outcome: Outcome = Command::new("sh")
        .args(["-e", "-u", "-c", lines])
        .env("PATH", path)
        .current_dir(dir.root())
        .output()
        .unwrap()
        .into();
    assert_eq!(outcome.exit, Some(0), "{outcome:?}");
    assert_eq!(outcome.err, "", "{outcome:?}");
}

#[test]
fn every_command_is_in_the_readme() {
    let dir = Workdir::empty();
    let help = dir.ok("--help");
    let commands = help
        .split("Commands:")
        .nth(1)
        .unwrap()
        .split("Options:")
        .next()
        .unwrap();
    let names: Vec<&str> = commands
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split_whitespace().next())
        .filter(|name| *name != "help")
        .collect();
    assert_eq!(names.len(), 14, "{names:?}");
    for name in names {
        assert!(README.contains(&format!("quicraft-certs {name}")), "{name}");
    }
}
