//! Tests that each operator mistake yields the right exit code and a one-line error with the fix.

use quicraft_certs::internal::AuthorityOptions;
use quicraft_certs::{Authority, WallClock};

use super::workdir::{CA, DAY, Workdir, at, authority_of, issued, now, prod};

const ISSUE: &str =
    "node issue --cluster prod.example --id 2 --ca certs --ca-key safe/ca.key --out two";

#[test]
fn invalid_command_lines_exit_2() {
    let dir = Workdir::empty();
    for (words, text) in [
        ("", "run `quicraft-certs --help`"),
        ("node", "run `quicraft-certs node --help`"),
        ("nodes", "'node'"),
        ("ca", "quicraft-certs ca --help"),
        ("node issue", "--cluster <NAME>"),
        (
            "revoke --ca a --ca-key b",
            "--id <N>|--cert <FILE>|--serial <HEX>",
        ),
        (
            "revoke --ca a --ca-key b --id 1 --serial 2A",
            "cannot be used with",
        ),
        (
            "revoke --ca a --ca-key b --serial xyz",
            "1 to 20 bytes in hexadecimal",
        ),
        ("crl --ca a --ca-key b --days 0", "1..=3650"),
        (
            "ca init --cluster a --out b --ca-key c/d --days 36501",
            "1..=36500",
        ),
        ("bundle --out d", "--ca <FILE>"),
        ("inspect", "<FILE>"),
        ("doctor", "<DIR>"),
        ("verify --ca c", "--cert <FILE>"),
        ("fingerprint --no", "unexpected argument '--no'"),
    ] {
        dir.fails(words, 2, text);
    }
    for (id, text) in [
        ("0", "use a number from 1"),
        ("01", "leading zero"),
        ("+1", "decimal digits"),
        ("18446744073709551616", "larger than"),
        ("x", "decimal digits"),
    ] {
        dir.fails(&ISSUE.replace("--id 2", &format!("--id {id}")), 2, text);
    }
    for (cluster, text) in [
        ("Prod", "upper-case"),
        ("a..b", "use lower-case DNS labels"),
        ("10.1", "number"),
    ] {
        dir.fails(&ISSUE.replace("prod.example", cluster), 2, text);
    }
    assert!(dir.names(".").is_empty());
}

#[test]
fn help_and_version_succeed() {
    let dir = Workdir::empty();
    assert!(dir.ok("--help").contains("Exit codes: 0 success"));
    assert!(dir.ok("node issue --help").contains("--cluster"));
    assert!(
        dir.ok("needs-renewal --help")
            .contains("exit 0 renew now, 1 not yet, 2 error")
    );
    assert!(dir.ok("--version").starts_with("quicraft-certs 0."));
}

#[test]
fn ca_key_must_be_outside_the_certificate_directory() {
    let dir = Workdir::empty();
    for (out, key) in [
        ("certs", "certs/ca.key"),
        ("certs", "./certs/ca.key"),
        ("./certs", "certs/ca.key"),
        (".", "ca.key"),
    ] {
        dir.fails(
            &format!("ca init --cluster prod.example --out {out} --ca-key {key}"),
            2,
            "--ca-key in another directory",
        );
    }
    assert!(dir.names(".").is_empty());
    // The same directory is also detected through an indirect path.
    dir.write("certs/placeholder", "");
    dir.fails(
        "ca init --cluster prod.example --out certs --ca-key certs/../certs/ca.key",
        2,
        "--ca-key in another directory",
    );
    assert_eq!(dir.names("certs"), ["placeholder"]);
}

#[test]
fn existing_files_are_replaced_only_with_overwrite() {
    let dir = Workdir::with_node();
    let again = "ca init --cluster prod.example --out certs --ca-key safe/ca.key";
    let issue = format!("node issue --cluster prod.example --id 1 {CA} --out one");
    dir.ok("node csr --cluster prod.example --id 3 --out three");
    let files = [
        "certs/ca.crt",
        "safe/ca.key",
        "safe/ca.record.json",
        "one/node-1.crt",
        "one/node-1.key",
        "three/node-3.key",
        "three/node-3.csr",
    ];
    let contents = |dir: &Workdir| files.map(|name| dir.read(name));
    let before = contents(&dir);
    for words in [
        issue.as_str(),
        "node csr --cluster prod.example --id 3 --out three",
        &format!("renew --cert one/node-1.crt {CA}"),
        &format!("renew --cert one/node-1.crt {CA} --new-key"),
        &format!("renew --cert one/node-1.crt {CA} --out one"),
        "bundle --ca certs/ca.crt --out certs",
    ] {
        dir.fails(
            words,
            1,
            "exists; use a different --out, or add --overwrite",
        );
    }
    dir.fails(again, 1, "exists; use a different --ca-key");
    assert_eq!(contents(&dir), before);
    // The command also fails if only the certificate or only the key exists.
    for missing in ["one/node-1.crt", "one/node-1.key"] {
        let kept = dir.read(missing);
        std::fs::remove_file(dir.path(missing)).unwrap();
        dir.fails(&issue, 1, "exists");
        assert!(!dir.path(missing).exists());
        dir.write(missing, &kept);
    }
    assert_eq!(
        dir.read("safe/ca.record.json"),
        before[2],
        "nothing was issued"
    );

    dir.warned(&format!("{issue} --overwrite"), "another valid certificate");
    dir.ok("node csr --cluster prod.example --id 3 --out three --overwrite");
    dir.ok("doctor one");
    dir.ok(&format!("{again} --overwrite"));
    let after = contents(&dir);
    for (index, name) in files.iter().enumerate() {
        assert_ne!(before[index], after[index], "{name}");
    }
    #[cfg(unix)]
    assert_eq!(dir.mode("one/node-1.key"), 0o600);
    assert!(dir.names("one").iter().all(|name| !name.ends_with(".new")));
}

#[test]
fn missing_or_damaged_ca_files_are_reported() {
    let dir = Workdir::with_ca();
    dir.fails(
        &ISSUE.replace("--ca certs", "--ca cert"),
        1,
        "ca init --out",
    );
    dir.fails(
        &ISSUE.replace("safe/ca.key", "safe/key"),
        1,
        "safe/key is missing",
    );
    dir.fails(
        &format!("{ISSUE} --record none.json"),
        1,
        "none.json is missing",
    );
    // Use the key or the record of another CA.
    dir.ok("ca init --cluster prod.example --out certs2 --ca-key safe/ca2.key");
    dir.fails(
        &ISSUE.replace("safe/ca.key", "safe/ca2.key"),
        1,
        "safe/ca2.key does not match certs/ca.crt; pass this CA's key as --ca-key",
    );
    dir.fails(
        &format!("{ISSUE} --record safe/ca2.record.json"),
        1,
        "the record of another CA",
    );
    // A bundle directory cannot be used as the CA's own directory.
    dir.ok("bundle --ca certs/ca.crt --ca certs2/ca.crt --out both");
    dir.fails(
        &ISSUE.replace("--ca certs", "--ca both"),
        1,
        "not one with a bundle",
    );
    dir.write("broken/ca.crt", "nonsense");
    dir.fails(
        &ISSUE.replace("--ca certs", "--ca broken"),
        1,
        "broken/ca.crt",
    );
    dir.write("safe/ca.record.json", "{}");
    dir.fails(ISSUE, 1, "restore it from a backup");
    dir.write("safe/ca.key", "nonsense");
    dir.fails(ISSUE, 1, "safe/ca.key contains no usable key");
    assert!(!dir.path("two").exists());
}

#[cfg(unix)]
#[test]
fn keys_readable_by_other_users_are_refused() {
    let dir = Workdir::with_node();
    dir.set_mode("safe/ca.key", 0o640);
    dir.fails(ISSUE, 1, "run `chmod 600` on it");
    dir.set_mode("safe/ca.key", 0o600);
    dir.set_mode("one/node-1.key", 0o604);
    dir.fails("fingerprint one/node-1.key", 1, "has mode 604");
    dir.fails(
        "node csr --cluster prod.example --id 1 --key one/node-1.key --out x",
        1,
        "has mode 604",
    );
    dir.fails(
        "verify --cert one/node-1.crt --key one/node-1.key --ca certs",
        1,
        "has mode 604",
    );
}

#[test]
fn ca_outside_its_validity_period_is_refused() {
    let dir = Workdir::empty();
    dir.put_authority(&authority_of(now() - 3651 * DAY));
    dir.fails(ISSUE, 1, "has expired");
    dir.fails(ISSUE, 1, "quicraft-certs ca init");
    dir.fails("bundle --ca certs/ca.crt --out both", 1, "leave it out");
    dir.put_authority(&authority_of(now() + DAY));
    dir.fails(ISSUE, 1, "set the clock of this machine");
}

#[test]
fn certificate_that_nodes_would_refuse_is_not_written() {
    let dir = Workdir::empty();
    // Create a valid intermediate whose root CA has expired.
    let mut options = AuthorityOptions::default();
    options.clock = WallClock::manual(at(now() - 100 * DAY));
    options.not_after = Some(at(now() - 10));
    let root = Authority::with_options(prod(), options).unwrap();
    dir.put_authority(&root.intermediate().unwrap());
    dir.warned(&format!("ca adopt {CA}"), "--cert");
    dir.fails(
        ISSUE,
        1,
        "nodes would refuse the new certificate: a certificate in the chain expired",
    );
    assert!(!dir.path("two").exists());
    assert!(!dir.read("safe/ca.record.json").contains("serial"));
}

#[test]
fn intermediate_ca_can_issue_certificates() {
    let dir = Workdir::empty();
    let root = authority_of(now());
    dir.put_authority(&root.intermediate().unwrap());
    dir.warned(&format!("ca adopt {CA}"), "--cert");
    dir.ok(ISSUE);
    dir.write("root.crt", root.root_pem());
    dir.ok("verify --cert two/node-2.crt --key two/node-2.key --ca root.crt");
    dir.ok("doctor two");
}

#[test]
fn wrong_cluster_or_node_is_refused() {
    let dir = Workdir::with_node();
    dir.fails(
        &ISSUE.replace("prod.example", "test.example"),
        1,
        "use --cluster prod.example",
    );
    dir.ok("node csr --cluster prod.example --id 7 --out seven");
    let sign =
        format!("node sign --csr seven/node-7.csr --cluster prod.example --id 8 {CA} --out x");
    dir.fails(&sign, 1, "use --id 7 --cluster prod.example");
    dir.fails(
        &sign
            .replace("--id 8", "--id 7")
            .replace("seven/node-7.csr", "one/node-1.crt"),
        1,
        "quicraft-certs node csr",
    );
    dir.fails(
        &sign.replace("seven/node-7.csr", "none.csr"),
        1,
        "none.csr cannot be read",
    );
    dir.fails(
        &format!("node issue --cluster prod.example --id 9 {CA} --out x --dns other.example"),
        1,
        "not a valid DNS name within cluster prod.example",
    );
    // A directory that trusts another CA is left unchanged.
    dir.ok("ca init --cluster prod.example --out certs2 --ca-key safe/ca2.key");
    dir.fails(
        &format!("{} --overwrite", ISSUE.replace("--out two", "--out certs2")),
        1,
        "quicraft-certs bundle",
    );
    assert_eq!(dir.names("certs2"), ["ca.crt"]);
}

#[test]
fn foreign_invalid_or_revoked_certificates_are_not_renewed() {
    let dir = Workdir::with_node();
    let foreign = authority_of(now());
    dir.write(
        "foreign/node-1.crt",
        issued(&foreign, now() - 10, now() + DAY).certificate_pem(),
    );
    dir.fails(
        &format!("renew --cert foreign/node-1.crt {CA} --overwrite"),
        1,
        "not issued by this CA",
    );
    dir.fails(
        &format!("renew --cert certs/ca.crt {CA} --out x"),
        1,
        "not a node certificate",
    );
    dir.fails(
        &format!("renew --cert none.crt {CA} --out x"),
        1,
        "none.crt",
    );
    dir.fails(
        &format!("renew --cert one/node-1.key {CA} --out x"),
        1,
        "no certificate",
    );
    dir.ok("node csr --cluster prod.example --id 1 --key one/node-1.key --out one");
    dir.ok(&format!("revoke --id 1 {CA}"));
    for words in [
        format!("renew --cert one/node-1.crt {CA} --overwrite"),
        format!("renew --cert one/node-1.crt {CA} --overwrite --new-key"),
        format!("node sign --csr one/node-1.csr --cluster prod.example --id 1 {CA} --out x"),
    ] {
        dir.fails(&words, 1, "revoked");
        dir.fails(&words, 1, "quicraft-certs node issue");
    }
}

#[test]
fn errors_are_one_object_with_json() {
    let dir = Workdir::with_node();
    for (words, exit, reason) in [
        ("node", 2, "usage"),
        ("node issue --id 0", 2, "usage"),
        (ISSUE.replace("--ca certs", "--ca x").as_str(), 1, "no_ca"),
        (ISSUE.replace("safe/ca.key", "x").as_str(), 1, "no_ca_key"),
        (ISSUE.replace("prod", "test").as_str(), 1, "wrong_cluster"),
        (
            ISSUE
                .replace("two", "one")
                .replace("--id 2", "--id 1")
                .as_str(),
            1,
            "path_exists",
        ),
        ("inspect none", 1, "read"),
        ("needs-renewal --cert none", 2, "read"),
        ("doctor none", 1, "no_folder"),
        (&format!("revoke --id 77 {CA}"), 1, "unknown_certificate"),
    ] {
        let (code, object) = dir.json(words);
        assert_eq!(code, exit, "{words}: {object}");
        assert_eq!(object["ok"], false, "{words}");
        assert_eq!(object["reason"], reason, "{words}: {object}");
        assert_eq!(object["exit"], exit, "{words}");
        assert!(!object["error"].as_str().unwrap().is_empty(), "{words}");
    }
}

/// A CA is needed for as long as any node uses one of its certificates.
#[test]
fn init_does_not_replace_an_existing_ca() {
    let dir = Workdir::with_ca();
    let init = |out: &str, key: &str| {
        format!("ca init --cluster prod.example --out {out} --ca-key safe/{key}")
    };
    for (out, key, text) in [
        (
            "new",
            "ca.key",
            "safe/ca.record.json exists; use a different --ca-key:",
        ),
        (
            "certs",
            "new.key",
            "certs/ca.crt exists; use a different --out:",
        ),
    ] {
        dir.fails(&init(out, key), 1, text);
        dir.fails(
            &init(out, key),
            1,
            "--overwrite would destroy the existing CA",
        );
    }
    assert_eq!(
        dir.names("safe"),
        [".gitignore", "ca.key", "ca.record.json"]
    );
    dir.fails(&format!("ca adopt {CA}"), 1, "the CA already has a record");
    // Keys that differ only in their extension get separate records.
    for year in ["2025", "2026"] {
        dir.ok(&init(year, &format!("prod.{year}")));
        assert!(dir.path(&format!("safe/prod.{year}.record.json")).exists());
    }
    dir.ok("crl --ca 2025 --ca-key safe/prod.2025");
    dir.ok(&init("pem", "old.pem"));
    assert!(dir.path("safe/old.record.json").exists());
}

/// There is no other copy of the key, and the node could not restart without it.
#[test]
fn csr_does_not_replace_a_key_in_use() {
    let dir = Workdir::with_node();
    let key = dir.read("one/node-1.key");
    let request = "node csr --cluster prod.example --id 1 --out one";
    let replacing = format!("{request} --overwrite");
    for words in [request, &replacing] {
        dir.fails(
            words,
            1,
            "one/node-1.key is the key of one/node-1.crt and will not be replaced; use a \
             different --out",
        );
    }
    dir.ok(&format!("{request} --key one/node-1.key"));
    assert_eq!(dir.read("one/node-1.key"), key);
    // A key that does not match the certificate is useless and may be replaced.
    dir.ok("node csr --cluster prod.example --id 1 --out other");
    dir.copy("other/node-1.key", "one/node-1.key");
    dir.ok(&replacing);
}
