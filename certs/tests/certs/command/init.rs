//! Tests of `init`, which sets up a new cluster with one command.

use super::workdir::{CA, Workdir};

const INIT: &str = "init --cluster prod.example";

#[test]
fn init_creates_three_nodes_without_the_ca_key() {
    let dir = Workdir::empty();
    dir.ok(INIT);
    let expected = ["certs", "node-1", "node-2", "node-3", "safe"];
    assert_eq!(dir.names("."), expected);
    assert_eq!(dir.names("certs"), ["ca.crt", "crl.pem"]);
    for id in 1..=3 {
        let node = format!("node-{id}");
        let (certificate, key) = (format!("{node}.crt"), format!("{node}.key"));
        assert_eq!(
            dir.names(&node),
            [".gitignore", "ca.crt", "crl.pem", &certificate, &key]
        );
        dir.ok(&format!("doctor {node} --cluster prod.example"));
    }
    #[cfg(unix)]
    for (path, mode) in [
        ("safe", 0o700),
        ("safe/ca.key", 0o600),
        ("node-1", 0o700),
        ("node-1/node-1.key", 0o600),
    ] {
        assert_eq!(dir.mode(path), mode, "{path}");
    }
}

#[test]
fn init_records_its_certificates_for_the_other_commands() {
    let dir = Workdir::empty();
    dir.ok(INIT);
    let (exit, revoked) = dir.json(&format!("revoke --id 2 {CA}"));
    assert_eq!((exit, &revoked["crl_number"]), (0, &2.into()), "{revoked}");
    dir.copy("certs/crl.pem", "node-2/crl.pem");
    assert_eq!(dir.run("doctor node-2").exit, Some(1));
}

#[test]
fn init_reports_the_nodes_in_a_new_parent_directory() {
    let dir = Workdir::empty();
    let (exit, report) = dir.json(&format!("{INIT} --nodes 2 --out=-a/b"));
    assert_eq!(exit, 0, "{report}");
    assert_eq!(dir.names("-a/b"), ["certs", "node-1", "node-2", "safe"]);
    let node = &report["nodes"][1];
    assert_eq!(node["node"], 2);
    for (object, fields) in [
        (&report, ["ca_key", "record", "not_after", "next_update"]),
        (node, ["directory", "serial", "not_after", "key_hash"]),
    ] {
        for field in fields {
            assert!(!object[field].as_str().unwrap().is_empty(), "{field}");
        }
    }
}

#[test]
fn init_changes_nothing_if_a_directory_exists() {
    for taken in ["safe", "certs", "node-3"] {
        let dir = Workdir::empty();
        let file = format!("{taken}/file");
        dir.write(&file, "kept");
        dir.fails(INIT, 1, &format!("{taken} exists; use a different --out"));
        assert_eq!(dir.names("."), [taken]);
        assert_eq!(dir.names(taken), ["file"]);
        assert_eq!(dir.read(&file), "kept");
    }
}

#[test]
fn concurrent_inits_create_one_cluster() {
    let dir = Workdir::empty();
    let mut exits = std::thread::scope(|scope| {
        let runs = [(); 2].map(|()| scope.spawn(|| dir.run(INIT).exit));
        runs.map(|run| run.join().unwrap())
    });
    exits.sort_unstable();
    assert_eq!(exits, [Some(0), Some(1)]);
    dir.ok("verify --cert node-3/node-3.crt --ca certs --id 3");
}

/// The directories fit into Linux's limit of 4,096 bytes for a path, but the CA's files do not.
#[cfg(target_os = "linux")]
#[test]
fn init_removes_its_directories_after_a_failed_write() {
    let dir = Workdir::empty();
    let out = vec!["d".repeat(203); 20].join("/");
    dir.fails(&format!("{INIT} --out {out}"), 1, "cannot be written");
    assert!(dir.names(".").is_empty());
}

#[test]
fn init_refuses_invalid_options() {
    let dir = Workdir::empty();
    dir.write("file", "");
    dir.fails(&format!("{INIT} --nodes 0"), 2, "1..=1024");
    dir.fails(&format!("{INIT} --nodes 1025"), 2, "1..=1024");
    dir.fails(&format!("{INIT} --out file"), 1, "file cannot be created");
    assert_eq!(dir.names("."), ["file"]);
    assert!(dir.ok("init --help").contains("keep it off the nodes"));
}
