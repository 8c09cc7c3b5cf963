//! Git ignores every key that a command writes, and none of the user's own files.

use std::process::Command;

use super::workdir::{CA, Outcome, Workdir};

fn git(dir: &Workdir, words: &str) -> String {
    let outcome: Outcome = Command::new("git")
        .args(words.split(' '))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .current_dir(dir.root())
        .output()
        .unwrap()
        .into();
    assert_eq!(outcome.exit, Some(0), "{outcome:?}");
    outcome.out
}

fn staged_files(dir: &Workdir) -> Vec<String> {
    git(dir, "add --all");
    git(dir, "ls-files").lines().map(str::to_owned).collect()
}

#[test]
fn new_directories_are_ignored_by_a_repository_that_is_created_later() {
    let dir = Workdir::empty();
    dir.ok("init --cluster prod.example --nodes 1");
    dir.ok(&format!(
        "node issue --cluster prod.example --id 2 {CA} --out two"
    ));
    dir.ok("node csr --cluster prod.example --id 3 --out three");
    dir.ok("ca init --cluster prod.example --out other --ca-key vault/ca.key");
    git(&dir, "init --quiet");
    assert_eq!(
        staged_files(&dir),
        ["certs/ca.crt", "certs/crl.pem", "other/ca.crt"]
    );
}

#[test]
fn keys_among_the_files_of_a_user_are_ignored_by_name() {
    let dir = Workdir::empty();
    git(&dir, "init --quiet");
    dir.write(".gitignore", "/target");
    dir.write("target", "");
    dir.write("deploy/notes.txt", "");
    let authority = "--ca certs --ca-key ca[1].key";
    dir.ok("ca init --cluster prod.example --out certs --ca-key ca[1].key");
    let issue = format!("node issue --cluster prod.example --id 1 {authority} --out deploy");
    dir.ok(&issue);
    dir.warned(&format!("{issue} --overwrite"), "another valid certificate");

    assert_eq!(dir.read("deploy/.gitignore"), "/node-1.key\n");
    assert_eq!(
        staged_files(&dir),
        [
            ".gitignore",
            "ca[1].record.lock",
            "certs/ca.crt",
            "deploy/.gitignore",
            "deploy/ca.crt",
            "deploy/node-1.crt",
            "deploy/notes.txt"
        ]
    );
}

#[test]
fn existing_directory_outside_a_repository_gets_no_gitignore() {
    let dir = Workdir::empty();
    dir.write("deploy/notes.txt", "");
    dir.ok("node csr --cluster prod.example --id 1 --out deploy");
    assert_eq!(
        dir.names("deploy"),
        ["node-1.csr", "node-1.key", "notes.txt"]
    );
}
